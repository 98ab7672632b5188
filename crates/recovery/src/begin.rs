//! Begins a restore or a join, and goes on with what was begun.

use super::attachments;
use super::checks::{
    check_backup, check_certificates, check_disk, check_node, check_not_begun, check_peers,
    check_space_for_member,
};
use super::console::{Console, Shown};
use super::etcd_program;
use super::logged::log;
use super::loss;
use super::node::Node;
use super::plan::plan_of;
use super::signs;
use super::steps::Work;
use super::survey::{Survey, chosen_backup, survey, survey_with};
use super::what_next::{pause_text, text_for_others};
use crate::error::{Result, bail, failed, problem};
use backup_plan::platform::control_plane::Component;
use backup_plan::printable::{one_line, size};
use backup_plan::restore::diagnosis::{MemberState, PeerState};
use backup_plan::restore::journal::{Journal, LaterMoment, Operation, Step, Together};
use backup_store::member::MemberClient;
use backup_store::node::own_address::host_of;
use backup_store::restore::{FoundPoint, LATEST, Plan, Wanted, choose, find_point, random_id};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use shell_command::ShellCommand;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// What a person decides about a restore.
pub struct RestoreOptions {
    /// Name of a backup, `latest`, or a path.
    pub backup: String,
    /// A later moment, to which the change log leads. `latest` is then the newest backup before it.
    pub moment: Option<Wanted>,
    /// Members that are stood down or destroyed.
    pub without: Vec<String>,
    /// Several members that begin together from this backup.
    pub together: Option<Together>,
    /// Only show what would be done.
    pub is_plan: bool,
}

/// Restores a backup on this node, up to the point at which a person has to look.
pub async fn restore(mut node: Node, options: RestoreOptions, console: &dyn Console) -> Result<()> {
    check_node(&node)?;
    let mut journal = begin(&node, Operation::Restore)?;
    let found = match options.moment {
        None => None,
        Some(moment) => Some(point_of(&node, &options.backup, moment)?),
    };
    let backup = match &found {
        None => chosen_backup(&node, &options.backup, console)?,
        Some(found) => found.backup.clone(),
    };
    let point = found.as_ref().and_then(|found| found.point.as_ref());
    journal.later = point.map(|point| LaterMoment {
        life: point.life,
        revision: point.revision,
    });
    let backup = std::path::absolute(&backup).map_err(failed("cannot find the backup"))?;
    journal.backup = Some(
        backup
            .to_str()
            .ok_or_else(|| problem!("the path of the backup is not UTF-8"))?
            .into(),
    );
    journal.without = options.without;
    journal.together = options.together;
    let plan = plan_of(&node, &journal, &backup, false)?;
    if let (Some(together), Some(id)) = (&mut journal.together, &plan.restore_id) {
        together.restore_id = id.as_str().into();
        together.revision = Some(plan.revision());
        journal.cluster_id = Some(format!("{:x}", plan.cluster_id));
    }
    let members = plan.facts.membership.as_ref();
    let survey = survey_with(&node, members.map_or(&[], |all| &all.members)).await;
    check_peers(&survey, &journal)?;
    if journal.together.is_some() {
        check_not_begun(&node, &survey, plan.cluster_id).await?;
    }
    if let Some(target) = &plan.facts.downgrade {
        bail!(
            "nothing was changed: the cluster of this backup was in a downgrade to etcd {target}, which etcd would go on with: use a backup from before it"
        );
    }
    check_space_for_member(&node, plan.needed_bytes)?;
    let warnings = check_backup(&node, &survey, plan.source(), Timestamp::now()).await?;
    let is_plan = options.is_plan;
    let mut rows = plan_for_people(&node, &survey, &plan, &journal, &warnings, is_plan);
    if let Some(found) = &found {
        rows.splice(1..1, found.rows(&TimeZone::system()));
    }
    console.show(Shown::Plan(&rows));
    let at = found.as_ref().and_then(|found| found.at);
    let disk = &survey.facts.disk;
    loss::show(&node, disk, plan.source(), at, is_plan, console);
    if options.is_plan {
        return Ok(());
    }
    let members = match journal.together {
        None => "with this one member begins from the backup.",
        Some(_) => {
            "with these members begins from the backup, as soon as more than half of them are restored."
        }
    };
    console.confirm(
        node.name(),
        &format!(
            "{}The control plane of this node stops, and a new cluster {members}{}",
            danger_of(&survey),
            for_other_api_servers(&node)
        ),
    )?;
    node.lock()?;
    node.journal_file.write(&journal)?;
    work(&node, journal, console).await
}

/// What a moment is restored from.
fn point_of(node: &Node, backup: &str, moment: Wanted) -> Result<FoundPoint> {
    let root = &node.backup_path;
    let named = match backup {
        LATEST => None,
        backup => Some(choose(backup, root)?.path),
    };
    let can_be_of = |backup: &Path| signs::can_be_of(node, backup);
    Ok(find_point(root, named.as_deref(), moment, &can_be_of)?)
}

/// What a person should think of once more: members that do not answer may be at work.
fn danger_of(survey: &Survey) -> String {
    let peers = &survey.facts.peers;
    let silent = peers
        .iter()
        .filter(|peer| peer.state == PeerState::Unreachable);
    let silent: Vec<_> = silent.map(|peer| peer.name.as_str()).collect();
    let all = peers.len() + 1;
    match silent.len() > all / 2 {
        true => format!(
            "{} do not answer, and together they are a quorum of the old cluster. If they are only cut off from here, two clusters will be at work, and one of them will be lost. ",
            silent.join(", ")
        ),
        false => String::new(),
    }
}

/// Where etcd has machines of its own, nothing waits for `--continue`.
fn for_other_api_servers(node: &Node) -> &'static str {
    match node.control_plane.part(Component::KubeApiserver) {
        Some(_) => "",
        None => {
            " No API server runs on this node. Those on other machines connect as soon as etcd serves, and controllers act at once: stop them first if you want to look at the data before. Restart each API server afterwards."
        }
    }
}

/// Restores what the member of this node has on its own disk.
pub async fn restore_from_this_disk(
    mut node: Node,
    without: Vec<String>,
    is_plan: bool,
    console: &dyn Console,
) -> Result<()> {
    check_node(&node)?;
    let mut journal = begin(&node, Operation::RestoreFromDisk)?;
    let survey = survey(&node).await;
    journal.without = without;
    check_peers(&survey, &journal)?;
    check_disk(&node, &survey, console)?;
    for warning in check_certificates(&node, Timestamp::now())? {
        console.report(&format!("warning: {warning}"));
    }
    etcd_program::check(&node)?;
    if is_plan {
        console.print(
            "The control plane of this node would stop, and a new cluster with this one member would begin from the data on this disk. The old member would stay beside it.\nAll checks that can be made while etcd is not stopped have passed. Nothing was changed.\n",
        );
        return Ok(());
    }
    console.confirm(
        node.name(),
        &format!(
            "{}The control plane of this node stops, and a new cluster with this one member begins from the data on this disk. The old member stays beside it.{}",
            danger_of(&survey),
            for_other_api_servers(&node)
        ),
    )?;
    node.lock()?;
    node.journal_file.write(&journal)?;
    work(&node, journal, console).await
}

/// Lets this node join a cluster that has a quorum, with an empty member.
pub async fn join(mut node: Node, endpoint: Option<String>, console: &dyn Console) -> Result<()> {
    check_node(&node)?;
    let mut journal = begin(&node, Operation::Join)?;
    let survey = survey(&node).await;
    if let MemberState::Quorum { learner: false, .. } = survey.facts.member {
        bail!(
            "the member of this node works, with a quorum: it does not have to join. Nothing was changed"
        );
    }
    let endpoint = match endpoint {
        Some(endpoint) => endpoint,
        None => only_cluster(&survey)?,
    };
    let old = check_cluster(&node, &endpoint, &mut journal).await?;
    for warning in check_certificates(&node, Timestamp::now())? {
        console.report(&format!("warning: {warning}"));
    }
    // Whether it has the form that is changed later, when there is no way back.
    let sample = format!("{}=https://127.0.0.1:2380", node.name());
    node.let_etcd_join(&sample, true)
        .map_err(failed("nothing was changed"))?;
    let removed = match old {
        true => " Its old member is removed from the cluster, which cannot be undone.",
        false => "",
    };
    console.confirm(
        node.name(),
        &format!(
            "This node joins the cluster {} at {endpoint} with an empty member, and receives all data from it. What is on its disk now is moved aside.{removed}",
            journal.cluster_id.as_deref().unwrap_or_default()
        ),
    )?;
    node.lock()?;
    journal.endpoint = Some(endpoint);
    node.journal_file.write(&journal)?;
    work(&node, journal, console).await
}

/// A member of the only cluster that has a quorum. After a restore, the old cluster may have one, too.
fn only_cluster(survey: &Survey) -> Result<String> {
    let mut endpoints = survey.with_quorum();
    let Some(first) = endpoints.next() else {
        bail!(
            "no other member with a quorum answers: restore one node first, or give the address of a member with --endpoint, such as https://10.0.0.1:2379"
        );
    };
    match endpoints.find(|other| other.cluster_id != first.cluster_id) {
        None => Ok(first.url.clone()),
        Some(other) => bail!(
            "nothing was changed: two clusters have a quorum, {:x} at {} and {:x} at {}. Stand down the nodes of the one that should not go on, or choose with --endpoint",
            first.cluster_id,
            first.url,
            other.cluster_id,
            other.url
        ),
    }
}

/// Whether the cluster can take this member. Says whether it has an old one of this node.
async fn check_cluster(node: &Node, endpoint: &str, journal: &mut Journal) -> Result<bool> {
    let cluster = MemberClient::connect(&node.member_at(endpoint)).await?;
    let members = cluster.agreed_members().await?;
    let cluster_id = cluster.status().await?.cluster_id;
    let own_urls = node.peer_urls();
    let name = node.name();
    let has_name = |peer: &&backup_store::member::Peer| peer.name == name;
    let has_url = |peer: &&backup_store::member::Peer| {
        peer.peer_urls.iter().any(|url| own_urls.contains(url))
    };
    let half = members.iter().find(|peer| {
        let is_named = has_name(peer) || peer.name.is_empty();
        (has_name(peer) && !has_url(peer)) || (has_url(peer) && !is_named)
    });
    if let Some(peer) = half {
        bail!(
            "nothing was changed: the cluster has a member {} with the peer URL {}, but this node is {name} with {}. If that member is this node's old one, remove it by `{}`",
            peer.name,
            peer.peer_urls.join(", "),
            own_urls.join(", "),
            ShellCommand::new("etcdctl member remove").arg(format!("{:x}", peer.id))
        );
    }
    let others: Vec<_> = members
        .iter()
        .filter(|peer| !has_name(peer) && !has_url(peer))
        .collect();
    if let Some(learner) = others.iter().find(|peer| peer.learner) {
        bail!(
            "nothing was changed: {} joins the cluster at this moment. Wait until it has its vote: only one member can join at a time",
            learner.name
        );
    }
    let is_loopback = |url: &&String| {
        let host = host_of(url);
        host == "localhost" || host.starts_with("127.") || host == "::1"
    };
    let has_no_address =
        |peer: &&&backup_store::member::Peer| peer.peer_urls.iter().all(|url| is_loopback(&url));
    // Old versions of kubeadm gave the first member such a URL.
    if let Some(peer) = others.iter().find(has_no_address)
        && !own_urls.iter().all(|url| is_loopback(&url))
    {
        bail!(
            "nothing was changed: the member {} has the peer URL {}, at which no other member can reach it. Give it its address first: {}",
            peer.name,
            peer.peer_urls.join(", "),
            ShellCommand::new("etcdctl member update")
                .arg(format!("{:x}", peer.id))
                .flag("--peer-urls=https://ADDRESS-OF-ITS-NODE:2380")
        );
    }
    // etcd itself lets the removal of a member that is down pass.
    let mut healthy = BTreeSet::new();
    for peer in &others {
        for url in &peer.client_urls {
            let Ok(member) = MemberClient::connect(&node.member_at(url)).await else {
                continue;
            };
            if let Ok(status) = member.status().await
                && (status.cluster_id, status.member_id) == (cluster_id, peer.id)
                && status.leader != 0
            {
                healthy.insert(peer.id);
            }
        }
    }
    let needed = others.len() / 2 + 1;
    if healthy.len() < needed {
        bail!(
            "nothing was changed: {} of the {} other members answer, but {needed} must, so that the cluster keeps its quorum while this member joins",
            healthy.len(),
            others.len()
        );
    }
    journal.cluster_id = Some(format!("{cluster_id:x}"));
    Ok(others.len() < members.len())
}

/// The journal of something new. What was begun before must have ended, or be a stand-down.
pub(super) fn begin(node: &Node, operation: Operation) -> Result<Journal> {
    let before = node.journal.as_ref();
    if let Some(before) = before
        && (before.operation, before.next, before.is_undone)
            != (Operation::StandDown, Step::Done, false)
    {
        bail!(
            "a {} was begun on this node and did not end: run `etcd-lifeboat cluster-restore` to see what comes next",
            before.operation.name()
        );
    }
    let id = random_id()?;
    let (parts, now) = (&node.control_plane.parts, Timestamp::now());
    Ok(Journal::begin(operation, parts, before, id.as_str(), now))
}

/// Goes on after a crash, or after an error whose cause was removed. `endpoint` is another member of the cluster that is joined.
pub async fn resume(mut node: Node, endpoint: Option<String>, console: &dyn Console) -> Result<()> {
    let Some(mut journal) = node.journal.clone() else {
        bail!("nothing was begun on this node. `etcd-lifeboat cluster-restore` shows its state");
    };
    if journal.is_undone {
        bail!(
            "this {} was being undone. Go on with that: etcd-lifeboat cluster-restore --rollback",
            journal.operation.name()
        );
    }
    if (journal.operation, journal.next) == (Operation::StandDown, Step::Done) {
        bail!(
            "this node is stood down, and nothing else was begun. `etcd-lifeboat cluster-restore` says what comes next"
        );
    }
    // Its end would be reported as if everything served.
    if journal.next == Step::Continue
        && let Err(error) = MemberClient::connect(&node.own_member()).await
        && !error.needs_user()
    {
        bail!(
            "etcd has served, but does not answer now: {error}. Look at its log. If it cannot be repaired, stand this node down: etcd-lifeboat cluster-restore --stand-down"
        );
    }
    node.lock()?;
    if endpoint.is_some() {
        journal.endpoint = endpoint;
    }
    console.report(&format!(
        "going on with the {}: {}",
        journal.operation.name(),
        journal.next.name()
    ));
    work(&node, journal, console).await
}

pub(super) async fn work(node: &Node, journal: Journal, console: &dyn Console) -> Result<()> {
    let mut work = Work {
        node,
        journal,
        console,
    };
    work.go_on().await?;
    let journal = work.journal.clone();
    if matches!(
        journal.operation,
        Operation::Restore | Operation::RestoreFromDisk
    ) {
        let old = work.dirs().old_data_dir();
        let data = journal.backup.as_ref().map_or(old, PathBuf::from);
        let attachments = attachments::of_lost_nodes(&data, &journal.without);
        if !attachments.is_empty() {
            console.show(Shown::Attachments(&attachments));
        }
    }
    match (journal.operation, journal.next) {
        (Operation::StandDown, _) => {
            log(node, &journal, false, console);
            console.print(
                "This node is stood down.\nNext: restore one node, this one or another. `etcd-lifeboat cluster-restore` prints the command. If it was another one, run here when it serves: etcd-lifeboat cluster-restore --join\n",
            );
            Ok(())
        }
        (Operation::Join, Step::Continue) if !journal.was_stood_down => finish(&mut work),
        (_, Step::Continue) if !waits_for_person(&journal) => finish(&mut work),
        _ => {
            console.print(&pause_text(node, &journal));
            Ok(())
        }
    }
}

/// Starts what waited for a person, and ends.
pub fn go_on(mut node: Node, console: &dyn Console) -> Result<()> {
    let journal = node.journal.clone().filter(|journal| {
        // One whose API server serves, but cannot be asked from here, must not keep the others stopped for ever.
        matches!(journal.next, Step::Continue | Step::StartApiServer) && !journal.is_undone
    });
    let Some(journal) = journal else {
        bail!(
            "nothing waits for --continue on this node. `etcd-lifeboat cluster-restore` shows its state"
        );
    };
    node.lock()?;
    let server = node.control_plane.part(Component::KubeApiserver);
    if journal.next == Step::StartApiServer
        && let Some(server) = server
        && !node.parts.can_start(&server.started_by)
    {
        bail!("the API server was not started yet: run `etcd-lifeboat cluster-restore --resume`");
    }
    finish(&mut Work {
        node: &node,
        journal,
        console,
    })
}

/// Whether the node has something that must not go on before a person has looked.
fn waits_for_person(journal: &Journal) -> bool {
    let mut stopped = journal.stopped.iter();
    stopped.any(|stopped| {
        matches!(
            stopped.component,
            Component::KubeControllerManager | Component::KubeScheduler
        )
    })
}

fn finish(work: &mut Work<'_>) -> Result<()> {
    work.start_others()?;
    let ended = work.node.journal_file.end(&work.journal)?;
    log(work.node, &work.journal, false, work.console);
    let aside = work.dirs();
    let mut text = match waits_for_person(&work.journal) {
        true => String::from(
            "Done: the whole control plane of this node is started. If you have not restarted its kubelet yet: systemctl restart kubelet\n",
        ),
        false => format!(
            "Done: etcd of {} serves. API servers that use it have connected already.\n{}",
            work.node.name(),
            text_for_others(work.node, &work.journal)
        ),
    };
    if aside.has_old() {
        text += &format!(
            "The old member stays in {}. Remove it when you are sure that you do not need it.\n",
            aside.old_data_dir().display()
        );
    }
    text += &format!("What was done is in {}.\n", ended.display());
    work.console.print(&text);
    Ok(())
}

fn plan_for_people(
    node: &Node,
    survey: &Survey,
    plan: &Plan,
    journal: &Journal,
    warnings: &[String],
    is_plan: bool,
) -> Vec<[String; 2]> {
    let source = plan.source();
    let (backup, made) = match (&source.record, source.path.parent()) {
        (Some(record), Some(dir)) => (
            dir,
            format!(
                "{:.0}, revision {}",
                record.finished_at, record.snapshot.revision
            ),
        ),
        _ => (source.path.as_path(), "unknown: it has no record".into()),
    };
    let old = match node.old_data().0.join("member").symlink_metadata() {
        Ok(_) => node
            .dirs(&journal.own_dir())
            .old_data_dir()
            .display()
            .to_string(),
        Err(_) => "this node has none".into(),
    };
    let mut rows = vec![
        ["node".to_string(), node.name().to_string()],
        ["backup".into(), backup.display().to_string()],
        ["complete at".into(), made],
        [
            "data directory".into(),
            node.data_dir().display().to_string(),
        ],
        ["old member goes to".into(), old],
        [
            "cluster begins at".into(),
            format!("revision {}", plan.revision()),
        ],
        [
            "space".into(),
            format!(
                "needs {}, {} are free",
                size(plan.needed_bytes),
                size(plan.free_bytes)
            ),
        ],
    ];
    for peer in &survey.facts.peers {
        let state = match peer.state {
            PeerState::Quorum => peer.state.text().into(),
            _ if journal.begins_with(&peer.name, &peer.urls) => {
                "to be restored from the same backup (--members)".into()
            }
            PeerState::Stopped | PeerState::Unreachable => {
                format!(
                    "{}; you say that it is stood down or destroyed",
                    peer.state.text()
                )
            }
            state => state.text().into(),
        };
        rows.push([format!("member {}", peer.name), state]);
    }
    if let Some(together) = &journal.together
        && !is_plan
    {
        let without = (!journal.without.is_empty()).then(|| journal.without.join(","));
        let command = ShellCommand::new("etcd-lifeboat cluster-restore PATH-OF-THE-COPY")
            .options("--to-revision", journal.later.map(|later| later.revision))
            .option("--members", &together.members)
            .option("--restore-id", &together.restore_id)
            .option("--bump-to-revision", plan.revision())
            .options("--without", without);
        rows.push(["run on the other nodes".into(), command.into()]);
    }
    let target = plan.target.iter().flat_map(|target| &target.warnings);
    for warning in warnings.iter().chain(target) {
        rows.push(["warning".into(), one_line(warning)]);
    }
    rows
}
