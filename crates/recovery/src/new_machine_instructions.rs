//! Builds instructions for a machine that has no control-plane files. It can either join the
//! healthy nodes or replace the whole control plane from a backup.

use crate::error::Result;
use crate::instructions::{cluster_restore, kubeadm, new_machine};
use crate::restore_request::RestoreFrom;
use platform::Platform;
use policy::metadata::BackupMetadata;
use restore::RestoreSource;
use restore::{ResolvedRecoveryPoint, Resolver};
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

pub(super) fn instructions(backups: &Path, requested: &RestoreFrom) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    if KUBEADM_PATHS.iter().any(|path| Path::new(path).exists()) {
        let hostname = one_line(&os::process::host_name().to_lowercase());
        lines.push(
            "If this machine is replacing a lost node and the other control-plane nodes are \
             healthy, join it to the cluster:"
                .into(),
        );
        let steps = kubeadm::replace_node(&hostname, "HEALTHY-NODE");
        lines.extend(format_numbered(&steps));
    }
    lines.extend(restore_instructions(backups, requested)?);
    Ok(lines)
}

/// Returns whether the requested backup can be restored onto a blank machine.
pub(super) fn is_supported(backups: &Path, requested: &RestoreFrom) -> bool {
    matches!(find_backup(backups, requested), Ok(Some((_, record))) if has_portable_files(&record))
}

fn has_portable_files(record: &BackupMetadata) -> bool {
    let platforms = [Platform::Kubeadm, Platform::Kubespray, Platform::Systemd];
    platforms
        .map(Platform::name)
        .contains(&record.platform.as_str())
}

fn find_backup(
    backups: &Path,
    requested: &RestoreFrom,
) -> Result<Option<(ResolvedRecoveryPoint, BackupMetadata)>> {
    let resolved = match requested.resolve(&Resolver::new(backups)) {
        Err(_) if !requested.is_specific() => return Ok(None),
        resolved => resolved?,
    };
    Ok(RestoreSource::open(&resolved.backup)?
        .record
        .map(|record| (resolved, record)))
}

fn restore_instructions(backups: &Path, requested: &RestoreFrom) -> Result<Vec<String>> {
    let command = ShellCommand::new(cluster_restore::COMMAND);
    let command = match find_backup(backups, requested)? {
        Some((resolved, record)) if has_portable_files(&record) => {
            command.append(requested.arguments(&resolved, backups)?)
        }
        Some((resolved, record)) if record.platform != Platform::Plain.name() => {
            let steps = new_machine::platform_steps(
                &record.platform,
                &std::path::absolute(&resolved.backup)?.to_string_lossy(),
                &requested.arguments(&resolved, backups)?,
            );
            let mut lines = vec![format!(
                "The backup is from {}, which has its own procedure for a new machine:",
                one_line(&record.platform)
            )];
            lines.extend(format_numbered(&steps));
            lines.extend(resolved.caveats.iter().map(ToString::to_string));
            return Ok(lines);
        }
        None if !requested.is_specific() => {
            command.literal("s3://BUCKET/PREFIX --newest --offsite-key KEY-FILE")
        }
        _ => {
            return Ok(vec![
                "The backup has no control-plane files from which to set up this machine.".into(),
            ]);
        }
    };
    Ok(vec!["If all control-plane nodes are lost, restore the cluster onto this machine, under its own \
         name and address. Preview the restore with:".into(), format!("   {}", command.flag("--dry-run"))])
}
