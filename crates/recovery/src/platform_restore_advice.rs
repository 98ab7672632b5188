//! Chooses a backup and builds instructions for platforms that restore etcd with their own tools.
//!
//! These platforms would undo etcd-lifeboat's changes: k3s and RKE2 decrypt their bootstrap data
//! with the server token, and OpenShift's operator owns the manifests, certificates and members.
//! The commands are printed rather than run, because the tests do not cover these platforms.

use super::new_machine_instructions;
use super::peer_probe::{
    PeerEndpoint, endpoints_with_quorum, peer_urls_by_name, probe_client_endpoint,
};
use crate::data_history::{self, ExpectedData};
use crate::decision::facts::BackupFacts;
use crate::error::bail;
use crate::error::{PlatformRestoreAdvice, Result};
use crate::instructions::{cluster_restore, kops, openshift, rancher};
use crate::restore_request::{ClusterRestoreOptions, RestoreFrom};
use disk::progress::NoopMonitor;
use disk::regular_file::read_small;
use etcd_client::ConnectionConfig;
use host::host_root::HostRoot;
use jiff::Timestamp;
use kubernetes_objects::cluster_namespace_keys;
use platform::control_plane::MANIFESTS_DIR;
use platform::rancher::{RancherServerConfig, bootstrap_key, read_server};
use platform::{LocatedEtcd, Platform};
use repository::directory::RepositoryEntry;
use restore::{BackupSource, ResolvedRecoveryPoint, SourceCheckOptions, newest_source};
use restore::{Resolver, point_in_time_caveats};
use restore::{
    RestoreSource, StoppedMemberState, cluster_uid, find_latest_backup, is_locked,
    read_stored_value,
};
use std::path::{Path, PathBuf};
use text::manual_steps::{ManualStep, format_numbered};
use text::shell::ShellCommand;

/// The prefix of the directory in which a backup is prepared for the platform's script.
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
    requested: Option<&ClusterRestoreOptions>,
    own_member: &ConnectionConfig,
) -> Result<PlatformRestoreAdvice> {
    let best = best_backup_of_cluster(etcd, backups);
    let record = best.as_ref().and_then(RepositoryEntry::metadata);
    let backup = best.as_ref().zip(record).map(|(entry, record)| {
        let history = data_history::of_backup(&backups.join(&entry.name), Some(record), &[]);
        (
            BackupFacts {
                history,
                revision: record.snapshot.revision,
            },
            record.snapshot.total_keys,
        )
    });
    let expected = ExpectedData {
        namespace_keys: cluster_namespace_keys().into(),
        backup,
    };
    let own = probe_client_endpoint(own_member, &expected).await;
    let has_quorum = matches!(&own, Ok((_, Some(cluster))) if !expected.is_lost_in(cluster));
    let from = restore_from(requested);
    if !has_quorum && !matches!(from, RestoreFrom::Backup(..)) {
        let members = record.map(peer_urls_by_name).unwrap_or_default();
        let others = endpoints_with_quorum(&members, own_member, &expected).await;
        if !others.is_empty() {
            let text = repair_member_instructions(etcd, &others)?;
            return Ok(PlatformRestoreAdvice {
                text,
                platform: etcd.platform,
                revision: None,
                is_member_lost: true,
                has_quorum,
                is_new_machine: false,
            });
        }
    }
    let (text, revision) = instructions(etcd, backups, requested, has_quorum)?;
    let is_new_machine = etcd.platform == Platform::Plain
        && !has_quorum
        && new_machine_instructions::is_supported(backups, from);
    Ok(PlatformRestoreAdvice {
        text,
        platform: etcd.platform,
        revision,
        is_member_lost: false,
        has_quorum,
        is_new_machine,
    })
}

/// A diagnosis recommends what `--newest` would restore.
fn restore_from(requested: Option<&ClusterRestoreOptions>) -> &RestoreFrom {
    requested.map_or(&RestoreFrom::Newest, |options| &options.from)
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

/// Also returns the revision that the instructions restore.
fn instructions(
    etcd: &LocatedEtcd,
    backups: &Path,
    requested: Option<&ClusterRestoreOptions>,
    has_quorum: bool,
) -> Result<(String, Option<i64>)> {
    let from = restore_from(requested);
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
        lines.extend(new_machine_instructions::instructions(backups, from)?);
        lines.push(
            "To restore a backup to a data directory manually, see `etcd-lifeboat restore \
             --help` and docs/runbooks/manual-restore.md"
                .into(),
        );
        return Ok((lines.join("\n"), None));
    }
    if has_quorum && !from.is_specific() {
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
        return Ok((lines.join("\n"), None));
    }
    if requested.is_some_and(|options| options.together.is_some()) {
        bail!(
            "--members is not supported on {name}; no changes were made. Omit it to restore one node"
        );
    }
    let mut best = match BackupToRestore::resolve(etcd, backups, from) {
        // The steps still apply to this node's disk, or to a backup from another node.
        Err(error) if !from.is_specific() => {
            BackupToRestore::placeholder(backups, format!("warning: {error}"))
        }
        best => best?,
    };
    let skip_hash_check = requested.is_some_and(|options| options.skip_hash_check);
    best.arguments = best.arguments.flag_if(skip_hash_check, "--skip-hash-check");
    let server = read_server(&HostRoot(Path::new("/")), etcd.platform)?;
    lines.push(best.describe(backups, from));
    let mut use_disk = matches!(from, RestoreFrom::LocalDisk);
    let mut on_disk = None;
    if !from.is_specific()
        && let Some((text, revision)) = describe_disk(etcd, &best)
    {
        lines.push(text);
        on_disk = revision;
        use_disk |= on_disk > best.revision && matches!(from, RestoreFrom::Newest);
    }
    if let Some(server) = server.as_ref().filter(|_| !use_disk) {
        lines.push(describe_token(server, &best));
    }
    let steps = match (server, etcd.platform) {
        (Some(server), _) => rancher_steps(&server, &best, use_disk),
        (None, Platform::OpenShift) if Path::new(COROSYNC_CONFIG).exists() => {
            lines.push(
                "cluster-restore does not support two-node clusters in which Pacemaker manages \
                 etcd. Follow the \"two-node with fencing\" documentation for your OpenShift \
                 version. These clusters have their own variant of \
                 /usr/local/bin/cluster-restore.sh, which calls pcs."
                    .into(),
            );
            return Ok((lines.join("\n"), None));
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
            let (dir, prepare) = best.prepare_directory();
            let (source, mut steps) = if use_disk {
                (openshift::OpenShiftRestoreSource::Disk, Vec::new())
            } else {
                (
                    openshift::OpenShiftRestoreSource::Backup(&dir),
                    vec![prepare],
                )
            };
            steps.extend(openshift::restore(scripts, source, best.members == Some(1)));
            steps
        }
        (None, Platform::Kops) => {
            lines.push(
                "warning: etcd-manager restores only its own backups, not the data described above"
                    .into(),
            );
            use_disk = false;
            kops_steps(&best)
        }
        _ => Vec::new(),
    };

    if use_disk {
        lines.push(
            "If no other node has newer data on disk, follow the steps below to restore etcd \
             from this node's disk."
                .into(),
        );
        if best.revision.is_some() {
            lines.push(format!(
                "To get the steps for restoring the backup instead, run: {}",
                ShellCommand::new(cluster_restore::COMMAND).append(best.arguments)
            ));
        }
    } else {
        lines.extend(best.notes);
    }
    if !steps.is_empty() {
        lines.push("Steps from the platform's documentation:".into());
        lines.extend(format_numbered(&steps));
    }
    let revision = if use_disk { on_disk } else { best.revision };
    Ok((lines.join("\n"), revision))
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

struct BackupToRestore {
    path: PathBuf,
    /// The arguments of `restore` that select the backup and its recovery point.
    arguments: ShellCommand,
    /// The recovery point, or `None` if there is no backup.
    revision: Option<i64>,
    is_moved: bool,
    members: Option<usize>,
    notes: Vec<String>,
}

impl BackupToRestore {
    fn resolve(etcd: &LocatedEtcd, backups: &Path, from: &RestoreFrom) -> Result<Self> {
        // The steps extract a named backup's own certificates or token.
        let is_named = !matches!(from.backup(), (BackupSource::Latest, _));
        let resolver = Resolver {
            is_same_cluster: &|backup| is_named || matches_etcd_ca(etcd, backup),
            ..Resolver::new(backups)
        };
        let is_requested = matches!(from, RestoreFrom::Backup(..));
        let mut resolved = if is_requested {
            from.resolve(&resolver)?
        } else {
            newest_valid_backup(&resolver)?
        };
        let mut source = RestoreSource::open(&resolved.backup)?;
        source.point.clone_from(&resolved.point);
        if is_requested {
            resolved
                .caveats
                .extend(point_in_time_caveats(&source, &NoopMonitor)?);
        }
        let mut notes = Vec::from_iter(
            resolved
                .reason
                .iter()
                .map(|reason| format!("note: {reason}")),
        );
        notes.extend(resolved.caveats.iter().map(ToString::to_string));
        Ok(BackupToRestore {
            arguments: from.arguments(&resolved, backups)?,
            path: std::path::absolute(&resolved.backup)?,
            revision: Some(source.facts()?.current_revision),
            is_moved: resolved.point.is_some(),
            members: source.record.as_ref().map(|record| record.members.len()),
            notes,
        })
    }

    fn placeholder(backups: &Path, note: String) -> Self {
        let path = backups.join("BACKUP-NAME");
        BackupToRestore {
            arguments: ShellCommand::fragment().arg(path.display()),
            path,
            revision: None,
            is_moved: false,
            members: None,
            notes: vec![note],
        }
    }

    /// Returns a directory, and the step that fills it with the snapshot and its backup's archive.
    /// The name is new, so that a second attempt cannot restore the data of the first.
    fn prepare_directory(&self) -> (String, ManualStep) {
        let dir = format!("{POINT_IN_TIME_DIR}-{}", Timestamp::now().as_millisecond());
        let restore = ShellCommand::new("etcd-lifeboat restore")
            .append(self.arguments.clone())
            .flag("--replaces-cluster")
            .option("--to-snapshot", format!("{dir}/snapshot_then.db"));
        let files = match self.path.parent() {
            Some(parent) if self.path.is_file() => parent,
            _ => &self.path,
        };
        let step = ManualStep {
            text: "On this node, prepare the data to restore. Stop if a command fails:".into(),
            commands: vec![
                ShellCommand::new("install -d -m 0700").arg(&dir).into(),
                restore.into(),
                ShellCommand::new("cp")
                    .arg(files.display())
                    .suffix("/static_kuberesources_*.tar.gz")
                    .arg(format!("{dir}/"))
                    .into(),
            ],
        };
        (dir, step)
    }

    fn describe(&self, backups: &Path, from: &RestoreFrom) -> String {
        let path = self.path.display();
        let with_log = if self.is_moved {
            ", with the change log"
        } else {
            ""
        };
        match self.revision {
            Some(revision) if from.is_specific() => {
                format!("Using backup {path} at revision {revision}.")
            }
            Some(revision) => format!(
                "The most recent verified backup on this node is {path}{with_log} (revision \
                 {revision}). Check whether another node has a more recent one."
            ),
            None => format!(
                "No verified backup of this cluster was found in {}. Check the other nodes.",
                backups.display()
            ),
        }
    }
}

/// Returns what `restore --newest` would restore. It skips corrupt backups and changes.
fn newest_valid_backup(resolver: &Resolver<'_>) -> Result<ResolvedRecoveryPoint> {
    let (root, latest) = (
        resolver.root,
        resolver.resolve(&BackupSource::Latest, None)?,
    );
    let options = newest_source::find_options(
        root,
        Some(&latest.backup),
        None,
        SourceCheckOptions::default(),
        &NoopMonitor,
    );
    let Some(newest) = newest_source::select_source(&options, root, None)? else {
        bail!(
            "no backup in {} is usable; run `etcd-lifeboat verify latest` for details",
            root.display()
        );
    };
    Ok(ResolvedRecoveryPoint {
        revision: newest.point.as_ref().map(|point| point.revision),
        backup: newest.path,
        point: newest.point,
        caveats: newest.caveats,
        ..latest
    })
}

/// Describes the member's on-disk data, and returns its revision if that is known.
fn describe_disk(etcd: &LocatedEtcd, best: &BackupToRestore) -> Option<(String, Option<i64>)> {
    let data_dir = etcd.data_dir.as_deref().map(Path::new)?;
    if is_locked(data_dir) {
        let text = format!(
            "Cannot compare the data in {} with the backup while etcd is running.",
            data_dir.display()
        );
        return Some((text, None));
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
    Some((text, Some(old.revision)))
}

fn rancher_steps(
    server: &RancherServerConfig,
    best: &BackupToRestore,
    use_disk: bool,
) -> Vec<ManualStep> {
    let backup = rancher::RancherRestoreSource::Backup(&best.arguments);
    let (source, first) = if use_disk {
        let disk = rancher::RancherRestoreSource::Disk;
        (disk, "the server with the most recent data on disk")
    } else if best.is_moved {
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
        steps.push(kops::scratch_restore_step(&best.arguments));
    }
    steps
}
