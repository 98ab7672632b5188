//! Runs the coordinator on every state of three simulated nodes, and checks the invariants of the
//! decision against the data that the simulation knows to be true.

use super::protocol::{ClusterContents, Command, NodeIdentity, Reply, SourceQuery};
use super::*;
use crate::decision::Refusal;
use crate::decision::facts::*;
use crate::journal::plan::{History, PlannedSource, RestoredRevisions, Selection};
use crate::journal::{OperationStep, RecoveryOperation};
use jiff::Timestamp;

/// The cluster committed the writes 1 to 10, each at the revision of its number.
const COMMITTED: i64 = 10;
const BUMP: i64 = 1000;
const ROLLBACK_REVISION: i64 = 4;

#[derive(Debug, Clone, PartialEq)]
struct Data {
    history: History,
    members: Vec<usize>,
    /// Negative writes were never committed, or were made in an empty cluster.
    writes: Vec<i64>,
    committed: i64,
    bump: i64,
    term: u64,
}

impl Data {
    fn up_to(revision: i64) -> Data {
        Data {
            history: History {
                cluster_id: "c0".into(),
                uid: Some("original".into()),
                created_at: Some(Timestamp::UNIX_EPOCH),
                restore: None,
            },
            members: vec![0, 1, 2],
            writes: (1..=revision).collect(),
            committed: revision,
            bump: 0,
            term: 3,
        }
    }

    fn deposed() -> Data {
        let mut data = Data::up_to(6);
        data.writes.extend([-1; 6]);
        Data { term: 2, ..data }
    }

    /// A wiped member keeps its cluster ID, and may overtake the old revision.
    fn empty(node: usize, revision: usize) -> Data {
        let mut data = Data::up_to(0);
        data.history.uid = Some(format!("empty{node}"));
        data.history.created_at = Some(Timestamp::MAX);
        Data {
            members: vec![node],
            writes: vec![-2; revision],
            term: 9,
            ..data
        }
    }

    fn revision(&self) -> i64 {
        self.writes.len() as i64 + self.bump
    }

    fn is_original(&self) -> bool {
        self.history.uid.as_deref() == Some("original")
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum Link {
    #[default]
    Connected,
    /// etcd is reachable, but the host was not listed.
    Unlisted,
    /// Only SSH works.
    EtcdCut,
    /// It may be running, but nothing reaches it.
    Cut,
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Node {
    data: Option<Data>,
    is_running: bool,
    backup: Option<Data>,
    link: Link,
    operation: Option<Operation>,
    restores: Vec<JournaledRestore>,
}

const STATES: usize = 15;

fn node_in_state(index: usize, state: usize) -> Node {
    let (all, backup) = (Some(Data::up_to(COMMITTED)), |to| Some(Data::up_to(to)));
    let (data, is_running, backup, link) = match state {
        0 => (all, true, backup(9), Link::Connected),
        1 => (all, false, backup(5), Link::Connected),
        2 => (backup(8), false, None, Link::Connected),
        3 => (Some(Data::deposed()), false, backup(5), Link::Connected),
        4 => (None, false, backup(9), Link::Connected),
        5 => (None, false, backup(5), Link::Connected),
        6 => (None, false, None, Link::Connected),
        7 => (
            Some(Data::empty(index, 3)),
            true,
            backup(7),
            Link::Connected,
        ),
        8 => (
            Some(Data::empty(index, 15)),
            true,
            backup(7),
            Link::Connected,
        ),
        9 => (Some(Data::empty(index, 15)), true, None, Link::Connected),
        10 => (all, true, backup(9), Link::Unlisted),
        11 => (all, true, backup(9), Link::EtcdCut),
        12 => (all, true, backup(9), Link::Cut),
        13 => (all, false, backup(9), Link::Cut),
        _ => (all, false, backup(9), Link::Connected),
    };
    Node {
        data,
        is_running,
        backup,
        link,
        operation: (state == STATES - 1)
            .then(|| operation(RecoveryOperation::StandDown, OperationStep::Done)),
        restores: Vec::new(),
    }
}

fn operation(kind: RecoveryOperation, next: OperationStep) -> Operation {
    Operation {
        kind,
        next,
        is_undone: false,
        had_quorum: false,
        cluster_id: None,
        plan: None,
    }
}

fn name(node: usize) -> String {
    format!("node{node}")
}

fn urls(node: usize) -> Vec<String> {
    vec![format!("https://node{node}:2380")]
}

#[derive(Debug, Clone)]
struct World {
    nodes: [Node; 3],
    hosts: Vec<usize>,
    /// How many more changes succeed before the connection is lost.
    changes_left: usize,
    /// The plan of each restore, and the writes that it restored.
    restored: Vec<(RecoveryPlan, Vec<i64>)>,
}

impl World {
    fn new(states: [usize; 3]) -> World {
        let nodes = [0, 1, 2].map(|index| node_in_state(index, states[index]));
        let has_ssh = |node: &usize| matches!(nodes[*node].link, Link::Connected | Link::EtcdCut);
        World {
            hosts: (0..3).filter(has_ssh).collect(),
            nodes,
            changes_left: usize::MAX,
            restored: Vec::new(),
        }
    }

    fn answers(&self, from: usize, to: usize) -> bool {
        let is_linked =
            |node: usize| matches!(self.nodes[node].link, Link::Connected | Link::Unlisted);
        self.nodes[to].is_running && (from == to || is_linked(from) && is_linked(to))
    }

    /// Returns the node's data if it has quorum.
    fn serving(&self, node: usize) -> Option<&Data> {
        let data = self.nodes[node]
            .data
            .as_ref()
            .filter(|_| self.nodes[node].is_running)?;
        let voters = data.members.iter().filter(|other| {
            let theirs = self.nodes[**other].data.as_ref();
            self.answers(node, **other)
                && theirs.is_some_and(|theirs| theirs.history == data.history)
        });
        (voters.count() > data.members.len() / 2).then_some(data)
    }

    fn cluster(&self, node: usize) -> Option<RunningCluster> {
        let data = self.serving(node)?;
        let members = data.members.iter().map(|member| ClusterMember {
            id: *member as u64,
            name: name(*member),
            peer_urls: urls(*member),
            client_urls: vec![member.to_string()],
            is_learner: false,
        });
        Some(RunningCluster {
            history: data.history.clone(),
            revision: data.revision(),
            contradicts_backup: false,
            endpoint: node.to_string(),
            members: members.collect(),
        })
    }

    fn facts(&self, index: usize) -> NodeFacts {
        let node = &self.nodes[index];
        let peers = (0..3)
            .filter(|other| *other != index)
            .map(|other| PeerFacts {
                name: name(other),
                urls: urls(other),
                answers: self.answers(index, other),
                cluster: self.cluster(other).filter(|_| self.answers(index, other)),
            });
        NodeFacts {
            name: name(index),
            peer_urls: urls(index),
            has_controllers: true,
            member: match self.cluster(index) {
                Some(cluster) => MemberState::Quorum(cluster),
                None if node.is_running => MemberState::NoQuorum,
                None => MemberState::Down,
            },
            data: node.data.as_ref().map(|data| MemberData {
                history: data.history.clone(),
                revision: data.revision(),
                applied: data.committed + data.bump,
                term: Some(data.term),
            }),
            backup: node.backup.as_ref().map(|data| BackupFacts {
                history: data.history.clone(),
                revision: data.revision(),
            }),
            peers: peers.collect(),
            operation: node.operation.clone(),
            restores: node.restores.clone(),
            ..NodeFacts::default()
        }
    }

    fn options(&self, index: usize, query: &SourceQuery) -> ValidatedOptions {
        let candidate = |data: &Data, source, term| Candidate {
            source,
            label: String::new(),
            history: data.history.clone(),
            revision: query.revision.unwrap_or(data.revision()),
            committed: query.revision.unwrap_or(data.committed + data.bump),
            time: None,
            term,
            is_valid: true,
            preference: (true, 0),
            is_inexact: false,
            warnings: Vec::new(),
        };
        let node = &self.nodes[index];
        let own = node.data.iter();
        let own = own.filter(|_| self.serving(index).is_none() && query.revision.is_none());
        let member = PlannedSource::Member {
            database_only: false,
        };
        let backup = PlannedSource::Backup {
            path: String::new(),
            later: None,
        };
        let own = own.map(|data| candidate(data, member.clone(), Some(data.term)));
        let backups = node
            .backup
            .iter()
            .map(|data| candidate(data, backup.clone(), None));
        ValidatedOptions {
            candidates: own.chain(backups).collect(),
            problem: None,
        }
    }

    fn restore(&mut self, index: usize) {
        let plan = self.nodes[index].operation.take().unwrap().plan.unwrap();
        for (other, node) in self.nodes.iter().enumerate() {
            let is_excluded = plan.without.contains(&name(other));
            assert!(
                self.hosts.contains(&other) || is_excluded,
                "unreachable is not dead"
            );
            // Only a false --without across a partition can leave a member running.
            assert!(
                !node.is_running || is_excluded && node.link != Link::Connected,
                "one cluster"
            );
        }
        let node = &mut self.nodes[index];
        let mut data = match plan.source {
            PlannedSource::Member { .. } => node.data.clone().unwrap(),
            PlannedSource::Backup { .. } => node.backup.clone().unwrap(),
        };
        data.writes.truncate((plan.revision - data.bump) as usize);
        let (parent, start) = (plan.revision, plan.highest_revision + BUMP);
        data.history.cluster_id = format!("c{}", self.restored.len() + 1);
        data.history.restore = Some(RestoredRevisions { parent, start });
        (data.bump, data.members) = (start - data.writes.len() as i64, vec![index]);
        node.restores.push(JournaledRestore {
            cluster_id: data.history.cluster_id.clone(),
            start_revision: start,
            at: Timestamp::MAX,
            selection: Some(plan.selection.clone()),
        });
        self.restored.push((*plan.clone(), data.writes.clone()));
        node.operation = Some(Operation {
            cluster_id: Some(data.history.cluster_id.clone()),
            plan: Some(plan),
            ..operation(RecoveryOperation::Restore, OperationStep::Continue)
        });
        (node.data, node.is_running) = (Some(data), true);
    }

    /// Returns whether any host has something by which to recognize an empty cluster.
    fn has_original_data(&self) -> bool {
        let nodes = self.hosts.iter().map(|host| &self.nodes[*host]);
        (nodes.flat_map(|node| node.data.iter().chain(&node.backup))).any(Data::is_original)
    }

    fn join(&mut self, index: usize, endpoint: usize) {
        assert!(
            !self.nodes[index].is_running && self.answers(index, endpoint)
                || self.nodes[index].link == Link::EtcdCut
        );
        let mut data = self.serving(endpoint).unwrap().clone();
        assert!(data.is_original(), "joined an empty cluster");
        data.members.push(index);
        data.members.sort_unstable();
        data.members.dedup();
        for other in self.nodes.iter_mut().filter_map(|node| node.data.as_mut()) {
            if other.history == data.history {
                other.members.clone_from(&data.members);
            }
        }
        let node = &mut self.nodes[index];
        node.operation = Some(Operation {
            cluster_id: Some(data.history.cluster_id.clone()),
            ..operation(RecoveryOperation::Join, OperationStep::StartApiServer)
        });
        (node.data, node.is_running) = (Some(data), true);
    }

    fn change(&mut self, index: usize, command: Command) {
        let node = &mut self.nodes[index];
        let fence = |next, plan| Operation {
            plan,
            ..operation(RecoveryOperation::StandDown, next)
        };
        match command {
            Command::Record(plan) => node.operation = Some(fence(OperationStep::Stop, Some(plan))),
            Command::Fence(plan) => {
                (node.operation, node.is_running) = (Some(fence(OperationStep::Done, plan)), false);
            }
            Command::Restore(_) => self.restore(index),
            Command::Join(target) => self.join(index, target.endpoint.parse().unwrap()),
            Command::Continue => match &mut node.operation.as_mut().unwrap().plan {
                Some(plan) => plan.is_released = true,
                None => node.operation = None,
            },
            Command::Resume(None) => {
                node.operation.as_mut().unwrap().next = OperationStep::Continue
            }
            Command::Finish => node.operation = None,
            other => panic!("{other:?}"),
        }
    }

    fn recover(&mut self, request: &Request) -> (Report, Vec<Proposal>) {
        let settings = Settings {
            request: request.clone(),
            query: SourceQuery {
                revision: request.selection.at_revision,
                ..SourceQuery::default()
            },
            dry_run: false,
            administrator: String::new(),
            run_id: format!("{}-{}", self.changes_left, self.restored.len()),
        };
        let mut user = User::default();
        (
            Coordinator::new(&settings, self, &mut user).run(),
            user.confirmed,
        )
    }
}

impl Sessions for World {
    fn count(&self) -> usize {
        self.hosts.len()
    }

    fn run(&mut self, commands: Vec<(usize, Command)>) -> Result<Vec<Reply>, Failure> {
        let replies = commands.into_iter().map(|(host, command)| {
            let index = self.hosts[host];
            Ok(match command {
                Command::Identify(_) => Reply::Identity(NodeIdentity::Member(name(index))),
                Command::Survey => Reply::Facts(Box::new(self.facts(index))),
                Command::Validate(query) => Reply::Options(self.options(index, &query)),
                Command::ListContents => Reply::Contents(ClusterContents::default()),
                Command::Lock(_)
                | Command::CheckRestore(_)
                | Command::CheckJoin(_)
                | Command::BackUp => Reply::Done,
                command => {
                    let problem = String::new();
                    self.changes_left = self
                        .changes_left
                        .checked_sub(1)
                        .ok_or(Failure { host, problem })?;
                    self.change(index, command);
                    Reply::Done
                }
            })
        });
        replies.collect()
    }
}

#[derive(Default)]
struct User {
    confirmed: Vec<Proposal>,
}

impl Administrator for User {
    fn propose(&mut self, _: &[NodeFacts], _: &Proposal, _: &[String]) {}

    fn confirm(&mut self, proposal: &Proposal) -> bool {
        self.confirmed.push(proposal.clone());
        true
    }

    fn release(&mut self, _: &str, _: &ClusterContents) -> bool {
        true
    }

    fn report(&mut self, _: Activity<'_>) {}

    fn wait(&mut self) {}
}

/// Returns every combination of states. The order of the nodes is tested separately.
fn all_worlds() -> impl Iterator<Item = ([usize; 3], World)> {
    let states = (0..STATES).flat_map(|one| {
        (one..STATES).flat_map(move |two| (two..STATES).map(move |three| [one, two, three]))
    });
    states
        .map(|states| (states, World::new(states)))
        .filter(|(_, world)| !world.hosts.is_empty())
}

fn rollback() -> Selection {
    Selection {
        at_revision: Some(ROLLBACK_REVISION),
        ..Selection::default()
    }
}

fn requests(world: &World) -> Vec<Request> {
    let absent: Vec<_> = (0..3)
        .filter(|node| !world.hosts.contains(node))
        .map(name)
        .collect();
    let newest = Selection {
        newest: true,
        ..Selection::default()
    };
    let mut withouts = vec![Vec::new(), absent];
    withouts.dedup();
    let selections = [Selection::default(), newest, rollback()].into_iter();
    let requests = selections.flat_map(|selection| {
        withouts.iter().map(move |without| Request {
            selection: selection.clone(),
            without: without.clone(),
        })
    });
    requests.collect()
}

/// Returns the most committed writes that any host has in one piece.
fn best_available(world: &World) -> i64 {
    let nodes = world.hosts.iter().map(|host| &world.nodes[*host]);
    let all = nodes.flat_map(|node| node.data.iter().chain(&node.backup));
    all.filter(|data| data.is_original())
        .map(|data| data.committed)
        .max()
        .unwrap_or_default()
}

#[test]
fn every_state_is_recovered_with_the_announced_data_or_left_alone() {
    let (mut restores, mut rejoins, mut refusals) = (0, 0, 0);
    for (states, before) in all_worlds() {
        for request in requests(&before) {
            let context = format!("{states:?} {request:?}");
            let mut world = before.clone();
            let (report, confirmed) = world.recover(&request);
            assert!(confirmed.len() <= 1, "asks once: {context}");
            if confirmed.is_empty() {
                assert_eq!(world.nodes, before.nodes, "{context}");
                refusals += usize::from(report.outcome != Ok(Outcome::Healthy));
            }
            let has_evidence = before.has_original_data();
            if report.outcome == Ok(Outcome::Healthy) {
                for host in &world.hosts {
                    assert!(
                        world.serving(*host).unwrap().is_original() || !has_evidence,
                        "{context}"
                    );
                    assert_eq!(world.nodes[*host].operation, None, "{context}");
                }
            }
            let [(plan, writes)] = world.restored.as_slice() else {
                assert!(world.restored.is_empty(), "{context}");
                rejoins += confirmed.len();
                continue;
            };
            restores += 1;
            let Some(Proposal::Restore(announced)) = confirmed.first() else {
                panic!("{context}")
            };
            assert!(announced.covers(plan), "{context}");
            if request.selection.is_specific() {
                assert_eq!(*writes, Vec::from_iter(1..=ROLLBACK_REVISION), "{context}");
                continue;
            }
            let is_working = |host: &usize| before.serving(*host).is_some_and(Data::is_original);
            assert!(!before.hosts.iter().any(is_working), "{context}");
            // A deposed leader cannot be recognized without later data to compare it with.
            let best = best_available(&before);
            if has_evidence && best > Data::deposed().committed {
                assert_eq!(*writes, Vec::from_iter(1..=best), "{context}");
                assert_eq!(announced.complete_to, best, "{context}");
            }
        }
    }
    assert!(
        restores > 500 && rejoins > 20 && refusals > 500,
        "{restores} {rejoins} {refusals}"
    );
}

#[test]
fn an_interrupted_recovery_resumes_to_the_same_result() {
    for (states, before) in all_worlds() {
        for request in requests(&before)
            .into_iter()
            .filter(|one| !one.selection.newest)
        {
            let mut expected = before.clone();
            if expected.recover(&request).0.outcome != Ok(Outcome::Healthy) {
                continue;
            }
            // Each run gets one step further, and lists the hosts in another order.
            let mut world = before.clone();
            for run in 0.. {
                assert!(run < 20, "{states:?} {request:?}");
                world.changes_left = 1;
                world.hosts.rotate_left(1);
                if let Ok(outcome) = world.recover(&request).0.outcome {
                    assert_eq!(outcome, Outcome::Healthy, "{states:?} {request:?}");
                    break;
                }
            }
            let writes = |world: &World| {
                Vec::from_iter(world.restored.iter().map(|(_, writes)| writes.clone()))
            };
            assert_eq!(writes(&world), writes(&expected), "{states:?} {request:?}");
        }
    }
}

#[test]
fn a_single_node_agrees_with_the_whole_cluster_or_does_not_know() {
    for (states, world) in all_worlds() {
        let mut all: Vec<_> = world.hosts.iter().map(|host| world.facts(*host)).collect();
        let whole = decide(&all, &Request::default());
        all.reverse();
        assert_eq!(decide(&all, &Request::default()), whole, "{states:?}");
        // Without a backup, a node has nothing to compare a running cluster with.
        for own in all.iter().filter(|own| own.backup.is_some()) {
            match decide(std::slice::from_ref(own), &Request::default()) {
                Decision::Refuse(_) => {}
                Decision::Healthy | Decision::Rejoin { .. } => assert!(
                    !matches!(whole, Decision::NeedsOptions(_) | Decision::Restore(_)),
                    "{states:?}: {}",
                    own.name
                ),
                other => panic!("{states:?}: {} alone proposes {other:?}", own.name),
            }
        }
    }
}

#[test]
fn only_the_confirmed_command_resumes_a_rollback_of_a_working_cluster() {
    let mut world = World::new([0, 0, 0]);
    world.changes_left = 2;
    let request = Request {
        selection: rollback(),
        without: Vec::new(),
    };
    assert!(world.recover(&request).0.outcome.is_err());
    world.changes_left = usize::MAX;
    let (report, confirmed) = world.recover(&Request::default());
    assert_eq!(report.outcome, Ok(Outcome::Healthy));
    assert_eq!(confirmed, [Proposal::Rejoin(vec![name(0)])]);
    assert!(world.restored.is_empty());
}

#[test]
fn data_from_before_a_lost_restore_is_not_restored_silently() {
    let mut world = World::new([0, 0, 0]);
    let request = Request {
        selection: rollback(),
        without: Vec::new(),
    };
    assert_eq!(world.recover(&request).0.outcome, Ok(Outcome::Healthy));
    for node in &mut world.nodes {
        (node.data, node.is_running) = (None, false);
    }
    let outcome = world.recover(&Request::default()).0.outcome;
    assert_eq!(outcome, Ok(Outcome::Refused(Refusal::Replaced(name(0)))));
}

#[test]
fn an_empty_cluster_with_backups_of_its_own_needs_a_choice() {
    let mut world = World::new([9, 4, 5]);
    world.nodes[0].backup = world.nodes[0].data.clone();
    let outcome = world.recover(&Request::default()).0.outcome;
    assert!(matches!(
        outcome,
        Ok(Outcome::Refused(Refusal::Disputed { .. }))
    ));
    let selection = Selection {
        node: Some(name(1)),
        ..Selection::default()
    };
    let (report, _) = world.recover(&Request {
        selection,
        without: Vec::new(),
    });
    assert_eq!(report.outcome, Ok(Outcome::Healthy));
    assert_eq!(world.serving(0).unwrap().writes, Vec::from_iter(1..=9));
}

#[test]
fn data_written_before_the_fence_needs_a_new_confirmation() {
    let mut world = World::new([4, 5, 2]);
    world.changes_left = 4;
    assert!(world.recover(&Request::default()).0.outcome.is_err());
    (world.nodes[2].data, world.changes_left) = (Some(Data::up_to(COMMITTED)), usize::MAX);
    let (report, confirmed) = world.recover(&Request::default());
    assert_eq!(report.outcome, Ok(Outcome::Healthy));
    assert!(matches!(confirmed.as_slice(), [Proposal::Restore(plan)] if plan.node == name(2)));
    assert_eq!(
        world.serving(0).unwrap().writes,
        Vec::from_iter(1..=COMMITTED)
    );
}

#[test]
fn a_revived_old_cluster_does_not_absorb_the_restored_node() {
    let mut world = World::new([0, 13, 13]);
    let without = vec![name(1), name(2)];
    let request = Request {
        without,
        ..Request::default()
    };
    assert_eq!(world.recover(&request).0.outcome, Ok(Outcome::Healthy));
    for (index, node) in world.nodes.iter_mut().enumerate() {
        (node.link, node.is_running) = (Link::Connected, index > 0);
    }
    world.hosts = vec![0, 1, 2];
    let outcome = world.recover(&Request::default()).0.outcome;
    assert!(matches!(
        outcome,
        Ok(Outcome::Refused(Refusal::Disputed { .. }))
    ));
}

#[test]
fn a_slow_member_that_the_quorum_needs_is_not_fenced() {
    let world = World::new([0, 0, 4]);
    let mut nodes = [0, 1, 2].map(|node| world.facts(node));
    nodes[1].member = MemberState::NoQuorum;
    let expected = Refusal::NeededForQuorum(vec![name(1), name(2)]);
    assert_eq!(
        decide(&nodes, &Request::default()),
        Decision::Refuse(expected)
    );
}

#[test]
fn a_cluster_that_rejects_writes_is_not_healthy() {
    let mut nodes = [0, 1, 2].map(|node| World::new([0; 3]).facts(node));
    nodes[1].has_no_space_alarm = true;
    assert_eq!(
        decide(&nodes, &Request::default()),
        Decision::Refuse(Refusal::NoSpaceAlarm)
    );
}
