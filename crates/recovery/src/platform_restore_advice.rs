//! Chooses a backup and builds instructions for platforms that restore etcd with their own tools.
//!
//! These platforms would undo etcd-lifeboat's changes: k3s and RKE2 decrypt their bootstrap data
//! with the server token, and OpenShift's operator owns the manifests, certificates and members.
//! The commands are printed rather than run, because the tests do not cover these platforms.

use super::new_machine_instructions;
use super::peer_probe::{PeerEndpoint, endpoints_with_quorum, peer_urls_by_name};
use crate::error::{PlatformRestoreAdvice, Result};
use crate::instructions::{cluster_restore, kops, openshift, rancher};
use disk::regular_file::read_small;
use etcd_client::{ConnectionConfig, MemberClient};
use host::host_root::HostRoot;
use platform::control_plane::MANIFESTS_DIR;
use platform::rancher::{RancherServerConfig, bootstrap_key, read_server};
use platform::{LocatedEtcd, Platform};
use repository::directory::{DEFAULT_ROOT, RepositoryEntry};
use restore::{
    RecoveryTarget, RestoreSource, StoppedMemberState, cluster_uid, find_latest_backup, is_locked,
    read_stored_value, resolve_snapshot,
};
use std::path::{Path, PathBuf};
use text::manual_steps::{ManualStep, format_numbered};
use text::shell::ShellCommand;

/// The directory for a backup that is reconstructed at a point in time.
const POINT_IN_TIME_DIR: &str = "/root/etcd-then";
const MAX_TOKEN_BYTES: u64 = 4096;
const MAX_CERTIFICATE_BYTES: u64 = 1 << 20;
const MAX_TEXT_BYTES: u64 = 1 << 20;
/// Exists on two-node OpenShift clusters, where Pacemaker starts etcd.
const COROSYNC_CONFIG: &str = "/etc/corosync/corosync.conf";
const OPENSHIFT_CERTIFICATES: &str = "/etc/kubernetes/static-pod-resources/etcd-certs";

/// Returns whether this is an OpenShift control-plane node, even if etcd's manifest is missing.
pub(super) fn is_openshift() -> bool {
    Path::new(OPENSHIFT_CERTIFICATES).exists()
}

/// Detects the platform from what is installed, for a node that has no trace of etcd left.
pub(super) fn platform_without_etcd() -> Option<Platform> {
    if is_openshift() {
        return Some(Platform::OpenShift);
    }
    let config = [Platform::Rke2, Platform::K3s];
    config.into_iter().find(|platform| {
        read_server(&HostRoot(Path::new("/")), *platform)
            .is_ok_and(|server| server.is_some_and(|config| config.is_installed))
    })
}

/// Builds the instructions for a platform on which `cluster-restore` makes no changes.
pub(super) async fn platform_restore_advice(
    etcd: &LocatedEtcd,
    backups: &Path,
    (requested, target): (Option<&str>, Option<RecoveryTarget>),
    own_member: &ConnectionConfig,
) -> Result<PlatformRestoreAdvice> {
    let has_quorum = has_quorum(own_member).await;
    if !has_quorum && requested.is_none() && target.is_none() {
        let others = others_with_quorum(etcd, backups, own_member).await;
        if !others.is_empty() {
            let text = repair_member_instructions(etcd, &others)?;
            return Ok(PlatformRestoreAdvice {
                text,
                has_quorum,
                is_new_machine: false,
            });
        }
    }
    let text = instructions(etcd, backups, (requested, target), has_quorum)?;
    let is_new_machine = etcd.platform == Platform::Plain
        && !has_quorum
        && new_machine_instructions::is_supported(backups, requested);
    Ok(PlatformRestoreAdvice {
        text,
        has_quorum,
        is_new_machine,
    })
}

/// Returns the members in the newest backup that have quorum without this node.
async fn others_with_quorum(
    etcd: &LocatedEtcd,
    backups: &Path,
    own_member: &ConnectionConfig,
) -> Vec<PeerEndpoint> {
    let best = best_backup_of_cluster(etcd, backups);
    match best.as_ref().and_then(|best| best.metadata()) {
        Some(record) => endpoints_with_quorum(&peer_urls_by_name(record), own_member).await,
        None => Vec::new(),
    }
}

fn url_host(url: &str) -> Option<String> {
    let (host, _port) = url.split_once("://")?.1.rsplit_once(':')?;
    Some(host.into())
}

/// Explains how to repair only this member. A full restore would lose all changes since the backup.
fn repair_member_instructions(etcd: &LocatedEtcd, others: &[PeerEndpoint]) -> Result<String> {
    let names: Vec<_> = others.iter().map(|peer| peer.name.as_str()).collect();
    let mut lines = vec![format!(
        "etcd is unhealthy on this node, but the cluster still has quorum (responding members: \
         {}). No changes were made. Only the etcd member on this node needs to be repaired. Do \
         not restore the cluster, or you will lose everything written since the backup.",
        names.join(", ")
    )];
    let steps = match read_server(&HostRoot(Path::new("/")), etcd.platform)? {
        Some(server) => {
            // The server has to join a healthy peer, not its own address.
            let address = others.first().and_then(|peer| url_host(&peer.url));
            rancher::replace_member(&RancherServerConfig { address, ..server })
        }
        None => vec![ManualStep::new(
            "Follow the platform's documentation to repair or replace this node's etcd member.",
            &[],
        )],
    };
    lines.extend(format_numbered(&steps));
    lines.push(format!(
        "To restore the whole cluster anyway, specify a backup: {} BACKUP-NAME",
        cluster_restore::COMMAND
    ));
    Ok(lines.join("\n"))
}

fn instructions(
    etcd: &LocatedEtcd,
    backups: &Path,
    (requested, target): (Option<&str>, Option<RecoveryTarget>),
    has_quorum: bool,
) -> Result<String> {
    let requested = requested.filter(|requested| *requested != "latest");
    let name = etcd.platform.name();
    let mut lines = Vec::new();
    if has_quorum {
        lines.push(format!(
            "etcd is running on this node (platform: {name}) and the cluster has quorum, so no \
             restore is needed. No changes were made."
        ));
    } else if etcd.platform == Platform::Plain {
        lines.push(
            "cannot determine how etcd is started on this node: no static pod or systemd \
             unit found. No changes were made."
                .into(),
        );
    } else {
        lines.push(format!(
            "this node runs {name}, which has its own etcd restore tools. No changes were \
             made. Try restarting the failed members before you resort to a restore."
        ));
    }
    if etcd.platform == Platform::Plain {
        lines.extend(new_machine_instructions::instructions(
            backups, requested, target,
        )?);
        lines.push(
            "To restore a backup to a data directory manually, see `etcd-lifeboat restore \
             --help` and docs/runbooks/manual-restore.md"
                .into(),
        );
        return Ok(lines.join("\n"));
    }
    if has_quorum && requested.is_none() && target.is_none() {
        // The newest backup probably contains the mistake too.
        lines.push(
            "If objects were deleted or changed by mistake, you can restore them without \
             restoring the whole cluster. For a preview, run this on your workstation: \
             kubectl lifeboat restore namespace/NAME"
                .into(),
        );
        lines.push(
            "To revert the whole cluster instead, first back up its current state. Then choose \
             an older backup and pass its name to cluster-restore, which will print the restore \
             steps:"
                .into(),
        );
        for command in ["etcd-lifeboat backup", "etcd-lifeboat list"] {
            let command = ShellCommand::new(command).option("--backup-dir", backups.display());
            lines.push(format!("   {command}"));
        }
        lines.push("   etcd-lifeboat cluster-restore BACKUP-NAME".into());
        return Ok(lines.join("\n"));
    }
    let mut best = match requested {
        Some(requested) => BackupToRestore::from_name(requested, backups)?,
        None => BackupToRestore::find_latest(etcd, backups),
    };
    if target.is_some() && requested.is_none() && best.revision.is_none() {
        lines.push(best.describe(backups));
        return Ok(lines.join("\n"));
    }
    let server = read_server(&HostRoot(Path::new("/")), etcd.platform)?;
    let mut use_disk = false;
    match requested {
        _ if target.is_some() => {}
        Some(_) => lines.push(format!("Using backup {}.", best.path.display())),
        None => {
            lines.push(best.describe(backups));
            if let Some((text, is_newer)) = describe_disk(etcd, &best) {
                lines.push(text);
                use_disk = is_newer;
            }
        }
    }
    if let Some(server) = server.as_ref().filter(|_| !use_disk) {
        lines.push(describe_token(server, &best));
    }
    let mut steps = Vec::new();
    if let Some(target) = target {
        let restored = requested.unwrap_or("latest");
        steps.push(best.point_in_time_step(restored, target.flag(), backups));
        best.path = POINT_IN_TIME_DIR.into();
    }
    let of_platform = match (server, etcd.platform) {
        (Some(server), _) => rancher_steps(&server, &best, use_disk),
        (None, Platform::OpenShift) if Path::new(COROSYNC_CONFIG).exists() => {
            lines.push(
                "cluster-restore does not support two-node clusters in which Pacemaker manages \
                 etcd. Follow the \"two-node with fencing\" documentation for your OpenShift \
                 version. These clusters have their own variant of \
                 /usr/local/bin/cluster-restore.sh, which calls pcs."
                    .into(),
            );
            return Ok(lines.join("\n"));
        }
        (None, Platform::OpenShift) => {
            let scripts = openshift_scripts();
            if use_disk && !scripts.has_quorum_restore {
                lines.push(
                    "This OpenShift version cannot restore etcd from the data on disk, so \
                     changes made after the backup will be lost."
                        .into(),
                );
                use_disk = false;
            }
            let path = best.path.display().to_string();
            let source = if use_disk {
                openshift::OpenShiftRestoreSource::Disk
            } else {
                openshift::OpenShiftRestoreSource::Backup(&path)
            };
            openshift::restore(scripts, source, best.members == Some(1))
        }
        (None, Platform::Kops) => kops_steps(&best),
        _ => Vec::new(),
    };
    steps.extend(of_platform);
    if use_disk {
        lines.push(
            "If no other node has newer data on disk, follow the steps below to restore etcd \
             from this node's disk."
                .into(),
        );
        if let (Some(_), Some(name)) = (best.revision, best.path.file_name()) {
            lines.push(format!(
                "To get the steps for restoring the backup instead, run: {}",
                ShellCommand::new(cluster_restore::COMMAND).arg(name.display())
            ));
        }
    }
    if !steps.is_empty() {
        lines.push("Steps from the platform's documentation:".into());
        lines.extend(format_numbered(&steps));
    }
    Ok(lines.join("\n"))
}

fn best_backup_of_cluster(etcd: &LocatedEtcd, backups: &Path) -> Option<RepositoryEntry> {
    let is_same_cluster = |backup: &Path| matches_etcd_ca(etcd, backup);
    let latest = find_latest_backup(backups, is_same_cluster, cluster_uid);
    Some(latest.ok()??.entry)
}

/// Returns false only if the backup's archive has a different etcd CA than this node.
fn matches_etcd_ca(etcd: &LocatedEtcd, backup: &Path) -> bool {
    let Some(ca) = &etcd.cacert else { return true };
    let name = ca.trim_start_matches('/');
    let archived = RestoreSource::open(backup)
        .and_then(|source| source.read_archived_files(&|path| path == name));
    let own = read_small(Path::new(ca), MAX_CERTIFICATE_BYTES);
    match (archived.ok().and_then(|mut files| files.remove(name)), own) {
        (Some(archived), Ok(own)) => archived.trim_ascii() == own.trim_ascii(),
        _ => true,
    }
}

async fn has_quorum(own_member: &ConnectionConfig) -> bool {
    let Ok(member) = MemberClient::connect(own_member).await else {
        return false;
    };
    matches!(member.linearizable_revision().await, Ok(Some(_)))
}

struct BackupToRestore {
    path: PathBuf,
    revision: Option<i64>,
    members: Option<usize>,
}

impl BackupToRestore {
    fn find_latest(etcd: &LocatedEtcd, backups: &Path) -> Self {
        let best = best_backup_of_cluster(etcd, backups);
        let record = best.as_ref().and_then(|best| best.metadata());
        BackupToRestore {
            revision: record.map(|record| record.snapshot.revision),
            members: record.map(|record| record.members.len()),
            path: backups.join(best.map_or("BACKUP-NAME".into(), |best| best.name)),
        }
    }

    fn from_name(requested: &str, backups: &Path) -> Result<Self> {
        let path = resolve_snapshot(requested, backups)?.path;
        let source = RestoreSource::open(&path)?;
        let record = source.record.as_ref();
        Ok(BackupToRestore {
            revision: record.map(|record| record.snapshot.revision),
            members: record.map(|record| record.members.len()),
            path,
        })
    }

    /// Returns the step that reconstructs a backup at a point in time, reusing this backup's
    /// archive.
    fn point_in_time_step(
        &self,
        restored: &str,
        target: ShellCommand,
        backups: &Path,
    ) -> ManualStep {
        let other_path = (backups != Path::new(DEFAULT_ROOT)).then(|| backups.display());
        let restore = ShellCommand::new("etcd-lifeboat restore")
            .arg(restored)
            .append(target)
            .option(
                "--to-snapshot",
                format!("{POINT_IN_TIME_DIR}/snapshot_then.db"),
            )
            .options("--backup-dir", other_path);
        ManualStep {
            text: "On this node, reconstruct a backup as of the requested point in time:".into(),
            commands: vec![
                format!("install -d -m 0700 {POINT_IN_TIME_DIR}"),
                restore.into(),
                ShellCommand::new("cp")
                    .arg(self.path.display())
                    .suffix("/static_kuberesources_*.tar.gz")
                    .arg(format!("{POINT_IN_TIME_DIR}/"))
                    .into(),
            ],
        }
    }

    fn describe(&self, backups: &Path) -> String {
        match self.revision {
            Some(revision) => format!(
                "The most recent verified backup on this node is {} (revision {revision}). Check \
                 whether another node has a more recent one.",
                self.path.display()
            ),
            None => format!(
                "No verified backup of this cluster was found in {}. Check the other nodes.",
                backups.display()
            ),
        }
    }
}

/// Describes the member's on-disk data, and returns whether it is newer than the backup.
fn describe_disk(etcd: &LocatedEtcd, best: &BackupToRestore) -> Option<(String, bool)> {
    let data_dir = etcd.data_dir.as_deref().map(Path::new)?;
    if is_locked(data_dir) {
        let text = format!(
            "Cannot compare the data in {} with the backup while etcd is running.",
            data_dir.display()
        );
        return Some((text, false));
    }
    let old = StoppedMemberState::read(data_dir, None).ok()?;
    let is_newer = best.revision.is_none_or(|revision| old.revision > revision);
    let comparison = match best.revision {
        None => "",
        Some(_) if is_newer => " and is newer than the backup",
        Some(_) => " and is no newer than the backup",
    };
    let text = format!(
        "The etcd data on this node's disk is at revision {}{comparison}.",
        old.revision
    );
    Some((text, is_newer))
}

fn rancher_steps(
    server: &RancherServerConfig,
    best: &BackupToRestore,
    use_disk: bool,
) -> Vec<ManualStep> {
    let path = best.path.display().to_string();
    let backup = rancher::RancherRestoreSource::Backup(&path);
    let (source, first) = if use_disk {
        let disk = rancher::RancherRestoreSource::Disk;
        (disk, "the server with the most recent data on disk")
    } else if best.path == Path::new(POINT_IN_TIME_DIR) {
        (backup, "this server")
    } else {
        (backup, "the server that has the chosen backup")
    };
    rancher::restore(server, source, first, "every other server")
}

/// Describes whether this node's token can decrypt the backup's bootstrap data.
fn describe_token(server: &RancherServerConfig, best: &BackupToRestore) -> String {
    let file = format!("{}/server/token", server.data_dir);
    let token = read_small(Path::new(&file), MAX_TOKEN_BYTES).ok();
    let key = token.map(|token| bootstrap_key(&String::from_utf8_lossy(&token)));
    let from_backup = format!(
        "Extract the original token from the backup: {}",
        ShellCommand::new("tar")
            .option("-xzOf", best.path.display())
            .suffix("/static_kuberesources_*.tar.gz")
            .arg(file.trim_start_matches('/'))
    );
    match key {
        _ if best.revision.is_none() => {
            format!("Restoring a backup requires the cluster token, which is stored in {file}.")
        }
        None => format!(
            "Cannot read the cluster token from {file}. The backup cannot be restored without \
             this token. {from_backup}"
        ),
        Some(key) if read_stored_value(&best.path, &key).is_some() => {
            format!("The token in {file} matches the backup.")
        }
        Some(_) => format!(
            "The token in {file} does not match the backup and cannot be used to restore it. \
             {from_backup}"
        ),
    }
}

fn read_text(path: &Path) -> Option<String> {
    let text = read_small(path, MAX_TEXT_BYTES).ok()?;
    Some(String::from_utf8_lossy(&text).into_owned())
}

fn openshift_scripts() -> openshift::OpenShiftScriptCapabilities {
    let read = |name: &str| read_text(&Path::new(openshift::SCRIPTS_DIR).join(name));
    let restore = read("cluster-restore.sh").unwrap_or_default();
    let quorum_restore = read("quorum-restore.sh");
    openshift::OpenShiftScriptCapabilities::from_contents(&restore, quorum_restore.as_deref())
}

fn kops_steps(best: &BackupToRestore) -> Vec<ManualStep> {
    let manifests = std::fs::read_dir(MANIFESTS_DIR).into_iter().flatten();
    let texts = manifests.filter_map(|file| read_text(&file.ok()?.path()));
    let texts: Vec<_> = texts.collect();
    let mut steps = kops::restore(&kops::backup_stores(&texts));
    if best.revision.is_some() {
        steps.push(kops::scratch_restore_step(&best.path.display().to_string()));
    }
    steps
}
