//! Builds instructions for a machine that has no control-plane files. It can either join the
//! healthy nodes or take over a lost node's files from a backup.

use crate::control_plane::STATE_DIR;
use crate::error::Result;
use crate::instructions::{cluster_restore, kubeadm};
use platform::control_plane::MANIFESTS_DIR;
use restore::{RestoreSource, cluster_uid, find_latest_backup, resolve_snapshot};
use std::path::Path;
use text::escape::one_line;
use text::manual_steps::format_numbered;
use text::shell::ShellCommand;

/// The usual install locations of kubeadm.
const KUBEADM_PATHS: [&str; 3] = [
    "/usr/bin/kubeadm",
    "/usr/local/bin/kubeadm",
    "/opt/bin/kubeadm",
];

pub(super) fn instructions(backups: &Path, requested: Option<&str>) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    if KUBEADM_PATHS.iter().any(|path| Path::new(path).exists()) {
        let hostname = rustix::system::uname();
        let hostname = one_line(&hostname.nodename().to_string_lossy().to_lowercase());
        lines.push(
            "If this machine is replacing a lost node and the other control-plane nodes are \
             healthy, join it to the cluster:"
                .into(),
        );
        let steps = kubeadm::replace_node(&hostname, "HEALTHY-NODE");
        lines.extend(format_numbered(&steps));
    }
    lines.extend(extraction_instructions(backups, requested)?);
    Ok(lines)
}

/// Returns the instructions for extracting the control-plane files from a backup.
///
/// Manifests are extracted to the directory for stopped pods, because the kubelet would otherwise
/// start an empty etcd. Journals are skipped: a backup taken during a paused restore has a stale
/// one.
fn extraction_instructions(backups: &Path, requested: Option<&str>) -> Result<Vec<String>> {
    let path = match requested {
        Some(requested) => resolve_snapshot(requested, backups)?.path,
        None => match find_latest_backup(backups, |_| true, cluster_uid) {
            Ok(Some(latest)) => backups.join(latest.entry.name),
            Ok(None) | Err(_) => return Ok(Vec::new()),
        },
    };
    let Some(record) = RestoreSource::open(&path)?.record else {
        return Ok(Vec::new());
    };
    let mut files = record.sha256.keys();
    let Some(archive) = files.find(|name| name.ends_with(".tar.gz")) else {
        return Ok(Vec::new());
    };
    let archive = path.join(archive);
    let manifests = MANIFESTS_DIR.trim_start_matches('/');
    let unpack = ShellCommand::new("tar")
        .option("-xzpf", archive.display())
        .flag("-C /")
        .option("--exclude", format!("{STATE_DIR}/*.json"))
        .option(
            "--transform",
            format!("s,^{manifests}/,{STATE_DIR}/manifests/,"),
        );
    let unpack = format!("   {unpack}");
    let commands = match record.platform.as_str() {
        "kubeadm" => [unpack, "   systemctl restart kubelet".into()],
        "kubespray" | "systemd" => [unpack, "   systemctl daemon-reload".into()],
        _ => return Ok(Vec::new()),
    };
    let mut lines = vec![format!(
        "Backup {} contains the control-plane files and certificates for node {}. Use them only \
         if no other control-plane node is healthy. This machine must have the same node name \
         and IP address as the original, because the files refer to them.\nExtract the files \
         (this does not start the control plane), then run cluster-restore again:",
        path.display(),
        one_line(&record.node)
    )];
    lines.extend(commands);
    lines.push(format!("   {}", cluster_restore::COMMAND));
    Ok(lines)
}
