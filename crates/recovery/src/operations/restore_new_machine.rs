//! Plans and starts a restore onto a blank machine, and resumes or undoes the installation of its
//! files.

use crate::console::{Console, ConsoleMessage};
use crate::control_plane::JournalFile;
use crate::data_history::name_or_id;
use crate::diagnosis::DataDirState;
use crate::error::{RecoveryError, Result, bail, problem};
use crate::journal::new_machine::NewMachineRecord;
use crate::journal::plan::RollForwardTarget;
use crate::journal::{Journal, RecoveryOperation};
use crate::local_node::LocalNode;
use crate::new_machine::install::{self, Installation, OTHER_MANIFESTS_DIR};
use crate::new_machine::machine_files::{KUBELET_KUBECONFIG, MachineFiles};
use crate::new_machine::{kubelet, old_cluster_probe};
use crate::operations::join_and_resume::{begin_journal, run_operation};
use crate::operations::new_member_plan::plan_new_member;
use crate::operations::restore::{backup_rows, external_api_server_warning, warning_row};
use crate::preflight::checks::{
    check_root, check_source, check_space_for_member, without_reassurance,
};
use crate::preflight::data_loss;
use crate::restore_request::ClusterRestoreOptions;
use disk::durable_file;
use etcd_client::EtcdCredentials;
use etcd_file::membership::StoredMember;
use host::local_address::{default_address, is_local_address};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use policy::metadata::is_valid_origin;
use repository::directory::Repository;
use restore::{Caveat, Resolver};
use restore::{ResolvedRecoveryPoint, RestoreRefusal, RestoreSource, restorable_ranges};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use text::shell::ShellCommand;

/// A machine that has no control plane yet, or only a partially installed one.
pub struct NewMachine {
    pub backup_path: PathBuf,
    pub user: Option<EtcdCredentials>,
    /// Defaults to the host name.
    pub name: Option<String>,
    /// Defaults to the source address of the default route.
    pub address: Option<IpAddr>,
}

impl NewMachine {
    /// Restores the control plane, up to the point at which the administrator inspects the cluster.
    pub async fn restore(
        self,
        options: ClusterRestoreOptions,
        console: &dyn Console,
    ) -> Result<()> {
        check_root()?;
        let (node, journal, installation) = self.plan(&options, console).map_err(|error| {
            problem!(
                "cannot restore onto this machine; no changes were made: {}",
                without_reassurance(&error)
            )
        })?;
        if options.dry_run {
            return Ok(());
        }
        console.confirm(
            node.name(),
            &format!(
                "This machine will become the only control-plane node of the restored cluster. If \
                 any of the old ones is still running behind a network partition, two clusters \
                 will act on the same workers, volumes and load balancers.{}",
                external_api_server_warning(&node)
            ),
        )?;
        // The location of the journal depends on this directory, so it must not appear later.
        if installation
            .missing()
            .iter()
            .any(|path| Path::new(path).starts_with("/etc/kubernetes"))
        {
            durable_file::create_parents(Path::new(KUBELET_KUBECONFIG))?;
        }
        let mut file = JournalFile::for_node(Path::new("/"));
        file.lock(None)?;
        file.write(&journal)?;
        install_and_run(node, file, journal, &installation, console).await
    }

    /// Resumes an interrupted installation.
    pub async fn resume(self, journal: Journal, console: &dyn Console) -> Result<()> {
        let (Some(record), Some(backup), false) =
            (&journal.new_machine, &journal.backup, journal.is_undone)
        else {
            bail!(
                "cannot resume the restore because it is being rolled back. To finish the \
                   rollback, run `etcd-lifeboat cluster-restore --rollback`"
            );
        };
        let mut file = JournalFile::for_node(Path::new("/"));
        file.lock(Some(&journal))?;
        let mut machine = MachineFiles::derive(Path::new(backup), &record.name, record.address)?;
        // These paths may be half-written, so their current state must not be checked.
        machine.record.created.clone_from(&record.created);
        install_and_run(
            self.node(&machine),
            file,
            journal,
            &Installation::new(&machine)?,
            console,
        )
        .await
    }

    /// Undoes an interrupted installation.
    pub fn roll_back(journal: &Journal, console: &dyn Console) -> Result<()> {
        let mut file = JournalFile::for_node(Path::new("/"));
        file.lock(Some(journal))?;
        uninstall(&file, journal, console)
    }

    fn node(&self, machine: &MachineFiles) -> LocalNode {
        LocalNode::new(
            machine.located.clone(),
            machine.control_plane.clone(),
            &self.backup_path,
            self.user.clone(),
        )
    }

    /// Runs all checks and shows the plan.
    fn plan(
        &self,
        options: &ClusterRestoreOptions,
        console: &dyn Console,
    ) -> Result<(LocalNode, Journal, Installation)> {
        let point = self.resolve(options, console)?;
        let backup = std::path::absolute(&point.backup)?;
        let (name, address) = self.identity()?;
        let mut machine = MachineFiles::derive(&backup, &name, address)?;
        let mut warnings =
            old_cluster_probe::check_is_gone(&machine.record, &machine.files, false)?;
        let node = self.node(&machine);
        check_is_blank(&node, &machine.record)?;
        let lost = check_without(&RestoreSource::open(&backup)?, &options.without)?;
        let software = kubelet::check_software(&machine.control_plane, &machine.files)?;
        let installation = Installation::new(&machine)?;
        machine.record.created = installation.missing();
        let path = backup
            .to_str()
            .ok_or_else(|| problem!("the backup path is not valid UTF-8"))?;
        let journal = Journal {
            backup: Some(path.into()),
            later: RollForwardTarget::from_resolved(&point),
            without: options.without.clone(),
            skip_hash_check: options.skip_hash_check,
            allow_corrupt_alarm: options.allow_corrupt_alarm,
            new_machine: Some(machine.record.clone()),
            ..begin_journal(&node, RecoveryOperation::Restore, None)?
        };
        let plan = plan_new_member(&node, &journal, &backup, false)?;
        if let Some(refusal) = RestoreRefusal::downgrade(&plan.facts) {
            bail!("{refusal}");
        }
        if let Some(record) = &plan.source().record
            && record.finished_at > Timestamp::now()
        {
            bail!(
                "the system clock is behind the backup's timestamp ({}). Correct it first, \
                   because the new certificates depend on it",
                record.finished_at
            );
        }
        check_space_for_member(&node, plan.needed_bytes)?;
        warnings.extend(machine.warnings);
        warnings.extend(check_source(&node, plan.source())?);
        warnings.extend(
            plan.target
                .iter()
                .flat_map(|target| target.warnings.clone()),
        );
        warnings.extend(installation.kept().iter().map(|path| {
            format!("{path} already exists, and is used instead of the backup's version")
        }));
        // The resolver looks only in --backup-dir, but the backup may be on a mounted disk.
        if backup.parent() != Some(&self.backup_path) {
            warnings.extend(newer_data_warning(plan.source(), &backup));
        }
        let monitor = console.progress();
        plan.verify_source(&*monitor)?;
        let caveats = restore::point_in_time_caveats(plan.source(), &*monitor)?;
        monitor.finish();

        let mut rows = backup_rows(&node, &plan, &journal);
        rows.extend(point.rows(&TimeZone::system()));
        rows.extend(point.caveats.iter().chain(&caveats).map(Caveat::row));
        rows.extend(machine_rows(&machine.record, &lost));
        rows.extend(software);
        rows.extend(warnings.iter().map(|text| warning_row(text)));
        console.show(ConsoleMessage::Plan(&rows));
        data_loss::show(
            &node,
            &DataDirState::Missing,
            plan.source(),
            point.at,
            options.dry_run,
            console,
        );
        Ok((node, journal, installation))
    }

    fn resolve(
        &self,
        options: &ClusterRestoreOptions,
        console: &dyn Console,
    ) -> Result<ResolvedRecoveryPoint> {
        if options.together.is_some() {
            bail!(
                "a new machine starts as a single member from a backup. Specify a backup name, \
                   `latest`, a path or a URL, without --members"
            );
        }
        options
            .from
            .resolve_on(console, Resolver::new(&self.backup_path))
    }

    fn identity(&self) -> Result<(String, IpAddr)> {
        let hostname = || os::process::host_name().to_lowercase();
        let name = self.name.clone().unwrap_or_else(hostname);
        if !is_valid_origin(&name) {
            bail!(
                "{name:?} is not a valid node name. Specify a lowercase DNS name with --node-name"
            );
        }
        match self.address.or_else(default_address) {
            Some(address) if is_local_address(address) && !address.is_unspecified() => {
                Ok((name, address))
            }
            Some(address) => bail!("{address} is not an address of this machine"),
            None => bail!(
                "this machine has no default route. Specify its address with --advertise-address"
            ),
        }
    }
}

async fn install_and_run(
    mut node: LocalNode,
    file: JournalFile,
    mut journal: Journal,
    installation: &Installation,
    console: &dyn Console,
) -> Result<()> {
    console.report("installing the configuration files and reissued certificates");
    if let Some(record) = &mut journal.new_machine {
        installation
            .write(&record.created)
            .map_err(|error| problem!("{error}\n{}", RecoveryError::RESUME_OR_ROLL_BACK))?;
        record.is_installed = true;
    }
    file.write(&journal)?;
    node.journal_file = file;
    run_operation(&node, journal, console).await
}

/// Returns the machine to its blank state. The caller holds the lock.
pub(super) fn uninstall(
    file: &JournalFile,
    journal: &Journal,
    console: &dyn Console,
) -> Result<()> {
    let mut journal = Journal {
        is_undone: true,
        ..journal.clone()
    };
    if let Some(record) = &mut journal.new_machine {
        record.is_installed = false;
    }
    file.write(&journal)?;
    install::uninstall(&journal)?;
    file.finish(&journal)?;
    console.print(
        "Rolled back. The files that the restore installed have been removed. The backup \
         is still on this machine, and contains the cluster's keys.\n",
    );
    Ok(())
}

/// Points out newer backups and changes that were copied along with the backup.
fn newer_data_warning(source: &RestoreSource, backup: &Path) -> Option<String> {
    let record = source.record.as_ref().filter(|_| source.point.is_none())?;
    let root = backup.parent()?;
    let repository = Repository::open(root).ok()?;
    let ranges = restorable_ranges(&repository, &repository.entries().ok()?).ok()?;
    let revision = record.snapshot.revision;
    let newest = ranges
        .iter()
        .find(|range| (range.from.revision..range.to.revision).contains(&revision))?
        .to
        .revision;
    let flags = ShellCommand::fragment()
        .option("--backup-dir", root.display())
        .option("--at-revision", newest);
    Some(format!(
        "the change log has newer data than this backup; to include it, add {flags}"
    ))
}

fn check_is_blank(node: &LocalNode, machine: &NewMachineRecord) -> Result<()> {
    if node.data_dir().join("member").exists() {
        bail!(
            "{} contains etcd data, which may be newer than the backup. To recover it, see \
               docs/runbooks/all-nodes-lost.md#restore-under-the-old-name-and-address. Otherwise, \
               move it aside",
            node.data_dir().display()
        );
    }
    let leftovers = [
        KUBELET_KUBECONFIG,
        "/etc/kubernetes/admin.conf",
        "/var/lib/kubelet/pki/kubelet-client-current.pem",
    ];
    if machine.kubernetes.is_some()
        && let Some(path) = leftovers.iter().find(|path| Path::new(path).exists())
    {
        bail!(
            "this machine is already a Kubernetes node ({path} exists). Use a new machine, or \
               run `kubeadm reset` on this one, which stops all of its pods"
        );
    }
    Ok(())
}

/// Requires the administrator to name every old member, because silence proves nothing. Returns
/// their names.
fn check_without(source: &RestoreSource, without: &[String]) -> Result<Vec<String>> {
    let members = source.members()?;
    let name = |member: &StoredMember| name_or_id(member.name.clone(), member.id);
    // A member's ID stands for its name.
    let without = without.iter().map(|given| {
        let member = members.iter().find(|one| format!("{:x}", one.id) == *given);
        member.map_or_else(|| given.clone(), name)
    });
    let without: Vec<_> = without.collect();
    let mut lost: Vec<_> = members.iter().map(name).collect();
    lost.sort();
    if let Some(unknown) = without.iter().find(|name| !lost.contains(name)) {
        bail!(
            "--without {unknown}: no such member; the backup lists {}",
            lost.join(", ")
        );
    }
    if lost.is_empty() {
        bail!("the backup has no readable member list, so the original cluster cannot be probed");
    }
    if lost.iter().any(|name| !without.contains(name)) {
        bail!(
            "the original cluster does not respond, but it could still be running behind a \
               firewall or a network partition. Make sure that all of its members are destroyed or \
               permanently powered off, then confirm this by retrying with {}",
            ShellCommand::fragment().option("--without", lost.join(","))
        );
    }
    Ok(lost)
}

fn machine_rows(machine: &NewMachineRecord, lost: &[String]) -> Vec<[String; 2]> {
    let mut rows = vec![
        [
            "address".into(),
            format!("{} (change it with --advertise-address)", machine.address),
        ],
        [
            "old members".into(),
            format!(
                "{}: not responding; you confirmed that they are gone",
                lost.join(", ")
            ),
        ],
    ];
    let parked = machine
        .created
        .iter()
        .filter(|path| Path::new(path).parent() == Some(Path::new(OTHER_MANIFESTS_DIR)));
    rows.extend(parked.map(|path| ["not started".into(), path.clone()]));
    if let Some(old) = &machine.kubernetes {
        let list = |names: Vec<&str>| {
            if names.is_empty() {
                "none".into()
            } else {
                names.join(", ")
            }
        };
        let taints = old
            .taints
            .iter()
            .filter_map(|taint| taint.get("key")?.as_str());
        rows.extend([
            [
                "Nodes to delete".into(),
                list(old.nodes.keys().map(String::as_str).collect()),
            ],
            [
                "labels".into(),
                list(old.labels.keys().map(String::as_str).collect()),
            ],
            ["taints".into(), list(taints.collect())],
        ]);
    }
    rows
}
