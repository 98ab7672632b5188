//! Defines the flags shared by `etcd-lifeboat space` and `kubectl lifeboat space`.

#[cfg(feature = "kubernetes")]
use etcd_space::plan::{BulkDeleteRefusal, DeletableResource, check_deletable};
use std::time::Duration;

#[derive(Debug, Clone, clap::Args)]
pub(super) struct SpaceFlags {
    /// Reclaim space and clear the NOSPACE alarm
    #[arg(long)]
    pub(super) free: bool,
    /// Also delete all objects of this kind. Only events and reports, such as
    /// policyreports.wgpolicyk8s.io, can be deleted. Objects are deleted through the API server,
    /// and those with finalizers are skipped. This flag works even if etcd is not yet full
    #[cfg(feature = "kubernetes")]
    #[arg(
        long,
        value_name = "KIND",
        requires = "free",
        conflicts_with = "without_backup"
    )]
    pub(super) delete: Vec<String>,
    /// Skip the confirmation prompt
    #[arg(long, requires = "free")]
    pub(super) yes: bool,
    /// Refuse to defragment a member if it could be unresponsive for longer than this, in seconds or
    /// with a unit
    #[arg(long, value_name = "DURATION", default_value_t = 10, value_parser = parse_whole_seconds)]
    pub(super) max_pause: u64,
    /// Confirm that every member's disk has enough free space for defragmentation. Only needed with
    /// older etcd versions; the command tells you how much space is required
    #[arg(long)]
    pub(super) disks_have_room: bool,
    /// Do not take a backup before reclaiming space. Use this if the backup disk is full. Current
    /// objects are unaffected, but their previous revisions are lost
    #[arg(long, requires = "free")]
    pub(super) without_backup: bool,
    /// How long to watch for a new NOSPACE alarm after reclaiming space
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = crate::cli::flags::parse_duration, requires = "free")]
    pub(super) watch_for: Duration,
    /// Quota to assume for members that do not report one, in bytes or with a unit [default: the
    /// local member's quota]
    #[arg(long, value_name = "SIZE", value_parser = crate::cli::flags::parse_size_limit::<1>)]
    pub(super) quota: Option<u64>,
}

fn parse_whole_seconds(text: &str) -> anyhow::Result<u64> {
    let duration = policy::duration_parser::parse_duration_or_seconds(text)?;
    anyhow::ensure!(
        duration.subsec_nanos() == 0,
        "expected a whole number of seconds"
    );
    Ok(duration.as_secs())
}

#[cfg(feature = "kubernetes")]
impl SpaceFlags {
    pub(super) fn deletions(&self) -> Result<Vec<DeletableResource>, BulkDeleteRefusal> {
        let mut all = Vec::new();
        for kind in &self.delete {
            let deletion = check_deletable(kind)?;
            if !all.contains(&deletion) {
                all.push(deletion);
            }
        }
        Ok(all)
    }

    /// Returns the arguments for a read-only `space` on a node.
    pub(super) fn inspect_command(&self) -> Vec<String> {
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

    /// Returns the arguments for `space --free` on a node, once the user has confirmed locally.
    pub(super) fn free_command(&self) -> Vec<String> {
        let mut command = self.inspect_command();
        command.extend(["--free".into(), "--yes".into()]);
        command.push(format!("--watch-for={}s", self.watch_for.as_secs()));
        if self.without_backup {
            command.push("--without-backup".into());
        }
        command
    }
}
