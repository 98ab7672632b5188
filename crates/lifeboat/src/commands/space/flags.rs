//! What a person allows, on a node and through the API server.

#[cfg(feature = "kubernetes")]
use backup_plan::space::{Deletion, Stays, deletion};
use std::time::Duration;

#[derive(Debug, Clone, clap::Args)]
pub(super) struct HowArgs {
    /// Free space, and clear the alarm
    #[arg(long)]
    pub(super) free: bool,
    /// Also delete all objects of this kind, such as policyreports.wgpolicyk8s.io, through the API server. Only kinds of which nothing is lost but a history: reports and
    /// events. Those with finalizers stay. This also works before etcd is full
    #[cfg(feature = "kubernetes")]
    #[arg(
        long,
        value_name = "KIND",
        requires = "free",
        conflicts_with = "without_backup"
    )]
    pub(super) delete: Vec<String>,
    /// Do not ask
    #[arg(long, requires = "free")]
    pub(super) yes: bool,
    /// How long one member may stand still while it is defragmented, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    pub(super) max_pause: u64,
    /// The disk of each member has room for a defragmentation. Only an old etcd needs this, and the message says how much room
    #[arg(long)]
    pub(super) disks_have_room: bool,
    /// Go on without a new backup, for example because the disk of the backups is full. The objects stay, but their old versions are lost
    #[arg(long, requires = "free")]
    pub(super) without_backup: bool,
    /// How long to look for the alarm after the end
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = crate::cli::duration::parse, requires = "free")]
    pub(super) watch_for: Duration,
    /// Quota of each member that does not publish it, in bytes [default: the local member's quota]
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) quota: Option<u64>,
}

#[cfg(feature = "kubernetes")]
impl HowArgs {
    /// The kinds to delete.
    pub(super) fn deletions(&self) -> Result<Vec<Deletion>, Stays> {
        let mut all = Vec::new();
        for kind in &self.delete {
            let deletion = deletion(kind)?;
            if !all.contains(&deletion) {
                all.push(deletion);
            }
        }
        Ok(all)
    }

    /// The command on a node that only looks.
    pub(super) fn look_command(&self) -> Vec<String> {
        let mut command = vec![
            "space".to_string(),
            "--output=json".into(),
            format!("--max-pause={}", self.max_pause),
        ];
        if self.disks_have_room {
            command.push("--disks-have-room".into());
        }
        command.extend(self.quota.map(|bytes| format!("--quota={bytes}")));
        command
    }

    /// The command on a node that frees space, after the person has said yes here.
    pub(super) fn free_command(&self) -> Vec<String> {
        let mut command = self.look_command();
        command.extend(["--free".into(), "--yes".into()]);
        command.push(format!("--watch-for={}s", self.watch_for.as_secs()));
        if self.without_backup {
            command.push("--without-backup".into());
        }
        command
    }
}
