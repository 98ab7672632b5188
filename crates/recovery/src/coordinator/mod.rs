//! Recovers a cluster through a session on each of its nodes.
//!
//! The coordinator surveys the nodes, asks [`decide`] for one step, runs it, and starts over. It
//! remembers only what the administrator has confirmed, so any run can be interrupted and repeated
//! from another machine. It does no I/O of its own.

mod interfaces;
pub mod protocol;
#[cfg(test)]
mod tests;

pub use interfaces::{Activity, Administrator, Failure, Outcome, Proposal, Report, Sessions};

use crate::decision::facts::NodeFacts;
use crate::decision::{Decision, Request, Step, decide, endpoint_for, running_cluster};
use crate::journal::plan::RecoveryPlan;
use protocol::{Command, NodeIdentity, Reply, SourceQuery};

/// How often to survey again while waiting for a step to take effect. A static pod can take a
/// minute to start.
const MAX_VERIFICATIONS: u32 = 120;
/// How often to retry the lock while an abandoned session finishes its operation.
const MAX_LOCK_ATTEMPTS: u32 = 600;

pub struct Settings {
    pub request: Request,
    pub query: SourceQuery,
    pub dry_run: bool,
    /// Shown to a second administrator.
    pub administrator: String,
    /// Random. The IDs of new plans are derived from it.
    pub run_id: String,
}

pub struct Coordinator<'c> {
    settings: &'c Settings,
    sessions: &'c mut dyn Sessions,
    administrator: &'c mut dyn Administrator,
    /// The latest facts, in the order of the sessions.
    nodes: Vec<NodeFacts>,
    /// What was last confirmed.
    confirmed: Option<Proposal>,
    /// The steps since then. Repeating one could undo a healthy member's join forever.
    done: Vec<Step>,
    plans: usize,
    has_changed: bool,
}

impl<'c> Coordinator<'c> {
    pub fn new(
        settings: &'c Settings,
        sessions: &'c mut dyn Sessions,
        administrator: &'c mut dyn Administrator,
    ) -> Self {
        Coordinator {
            settings,
            sessions,
            administrator,
            nodes: Vec::new(),
            confirmed: None,
            done: Vec::new(),
            plans: 0,
            has_changed: false,
        }
    }

    pub fn run(mut self) -> Report {
        Report {
            outcome: self.run_to_end(),
            nodes: self.nodes,
            confirmed: self.confirmed,
            has_changed: self.has_changed,
        }
    }

    fn run_to_end(&mut self) -> Result<Outcome, Failure> {
        if let Some(outcome) = self.open()? {
            return Ok(outcome);
        }
        let mut verifications = 0;
        loop {
            let decision = self.survey_and_decide()?;
            if self.is_unexpected(&decision) {
                verifications += 1;
                match decision {
                    _ if verifications == 1 => self.administrator.report(Activity::Verifying),
                    _ if verifications < MAX_VERIFICATIONS => {}
                    Decision::Refuse(refusal) => return Ok(Outcome::Refused(refusal)),
                    _ => return Ok(Outcome::Unexpected),
                }
                self.administrator.wait();
                continue;
            }
            verifications = 0;
            if let Some(outcome) = self.act(decision)? {
                return Ok(outcome);
            }
        }
    }

    /// Identifies and locks the nodes.
    fn open(&mut self) -> Result<Option<Outcome>, Failure> {
        let identify = Command::Identify(self.settings.query.clone());
        let mut managed = Vec::new();
        for (host, reply) in self.run_everywhere(&identify)?.into_iter().enumerate() {
            match reply {
                Reply::Identity(NodeIdentity::Member(name)) => self.nodes.push(NodeFacts {
                    name,
                    ..NodeFacts::default()
                }),
                Reply::Identity(NodeIdentity::Managed(node)) => managed.push((host, node)),
                Reply::Identity(NodeIdentity::Blank) => return Ok(Some(Outcome::Blank(host))),
                _ => return Err(unexpected_reply(host)),
            }
        }
        if !managed.is_empty() {
            self.nodes.clear();
            return Ok(Some(Outcome::Managed(managed)));
        }
        // With one order for everybody, one of two administrators gets all the locks. A host that
        // is listed twice must not wait for itself; the decision refuses it.
        let names = self.nodes.iter().map(|node| node.name.clone());
        let mut order: Vec<_> = names.zip(0..).collect();
        order.sort();
        order.dedup_by(|one, other| one.0 == other.0);
        for (node, host) in order.into_iter().filter(|_| !self.settings.dry_run) {
            for attempt in 1.. {
                let lock = Command::Lock(self.settings.administrator.clone());
                match self.run_on(host, lock)? {
                    Reply::Busy(None) if attempt < MAX_LOCK_ATTEMPTS => {
                        if attempt == 1 {
                            self.administrator.report(Activity::WaitingForLock(&node));
                        }
                        self.administrator.wait();
                    }
                    Reply::Busy(holder) => return Ok(Some(Outcome::Busy { node, holder })),
                    _ => break,
                }
            }
        }
        Ok(None)
    }

    fn survey_and_decide(&mut self) -> Result<Decision, Failure> {
        let replies = self.run_everywhere(&Command::Survey)?;
        for (host, (node, reply)) in self.nodes.iter_mut().zip(replies).enumerate() {
            let Reply::Facts(facts) = reply else {
                return Err(unexpected_reply(host));
            };
            let options = node.options.take();
            *node = NodeFacts { options, ..*facts };
        }
        let decision = decide(&self.nodes, &self.settings.request);
        match &decision {
            Decision::NeedsOptions(names) if !self.is_past_fencing() => self.validate(names)?,
            _ => return Ok(decision),
        }
        Ok(decide(&self.nodes, &self.settings.request))
    }

    fn validate(&mut self, names: &[String]) -> Result<(), Failure> {
        self.administrator.report(Activity::Validating);
        let hosts = self.hosts(names);
        let validate = Command::Validate(self.settings.query.clone());
        let commands = hosts.iter().map(|host| (*host, validate.clone()));
        for (host, reply) in hosts.iter().zip(self.run_all(commands.collect())?) {
            match (self.nodes.get_mut(*host), reply) {
                (Some(node), Reply::Options(options)) => node.options = Some(options),
                _ => return Err(unexpected_reply(*host)),
            }
        }
        Ok(())
    }

    /// Returns whether it is too late for this run to propose other data.
    fn is_past_fencing(&self) -> bool {
        let is_rejoin = matches!(self.confirmed, Some(Proposal::Rejoin(_)));
        let mut done = self.done.iter();
        done.any(|step| is_rejoin || !matches!(step, Step::Fence(_)))
    }

    /// Returns whether a decision does not follow from the steps so far. That is normal while
    /// components start, or a member that has just joined elects a leader.
    fn is_unexpected(&self, decision: &Decision) -> bool {
        if self.done.is_empty() {
            return false;
        }
        match decision {
            Decision::Healthy => false,
            Decision::Restore(_) => self.is_past_fencing(),
            Decision::NeedsOptions(_) | Decision::Refuse(_) => true,
            Decision::Rejoin { next, .. } | Decision::Resume { next, .. } => {
                !self.is_confirmed(decision) || self.done.iter().any(|done| repeats(done, next))
            }
        }
    }

    fn is_confirmed(&self, decision: &Decision) -> bool {
        match (&self.confirmed, decision) {
            (Some(Proposal::Restore(confirmed)), Decision::Restore(plan)) => confirmed.covers(plan),
            (Some(Proposal::Resume(confirmed)), Decision::Resume { plan, .. }) => {
                confirmed.id == plan.id
            }
            (Some(Proposal::Rejoin(confirmed)), Decision::Rejoin { members, .. }) => {
                members.iter().all(|member| confirmed.contains(member))
            }
            _ => false,
        }
    }

    /// Returns the outcome if the run is over.
    fn act(&mut self, decision: Decision) -> Result<Option<Outcome>, Failure> {
        match (self.is_confirmed(&decision), decision) {
            (_, Decision::Healthy) => Ok(Some(Outcome::Healthy)),
            (_, Decision::Refuse(refusal)) => Ok(Some(Outcome::Refused(refusal))),
            (_, Decision::NeedsOptions(_)) => Ok(Some(Outcome::Unexpected)),
            // The nodes are surveyed again after a confirmation, which can take a long time.
            (false, Decision::Restore(plan)) => self.ask(Proposal::Restore(plan)),
            (false, Decision::Resume { plan, .. }) => self.ask(Proposal::Resume(plan)),
            (false, Decision::Rejoin { members, .. }) => self.ask(Proposal::Rejoin(members)),
            (true, Decision::Restore(plan)) => self.record(plan).map(|()| None),
            (true, Decision::Resume { plan, next }) => self.run_step(next, Some(plan)),
            (true, Decision::Rejoin { next, .. }) => self.run_step(next, None),
        }
    }

    fn ask(&mut self, proposal: Proposal) -> Result<Option<Outcome>, Failure> {
        let warnings = self.preflight(&proposal)?;
        self.administrator
            .propose(&self.nodes, &proposal, &warnings);
        if self.settings.dry_run {
            return Ok(Some(Outcome::Proposed));
        }
        if !self.administrator.confirm(&proposal) {
            return Ok(Some(Outcome::NotConfirmed));
        }
        if let Proposal::Restore(plan) = &proposal
            && plan.running.is_some()
        {
            self.back_up_running_cluster(plan)?;
        }
        self.confirmed = Some(proposal);
        self.done.clear();
        Ok(None)
    }

    /// Runs every check that needs nothing to be stopped. Returns the warnings.
    fn preflight(&mut self, proposal: &Proposal) -> Result<Vec<String>, Failure> {
        let running = running_cluster(&self.nodes).ok().flatten();
        let check = |node: &NodeFacts| match proposal {
            Proposal::Restore(plan) if plan.node == node.name => {
                Some(Command::CheckRestore(plan.clone()))
            }
            Proposal::Restore(_) => Some(Command::CheckJoin(None)),
            Proposal::Rejoin(members) if members.contains(&node.name) => {
                let quorum = running.as_ref().filter(|quorum| !quorum.includes(node))?;
                Some(Command::CheckJoin(endpoint_for(node, quorum).ok()))
            }
            Proposal::Rejoin(_) | Proposal::Resume(_) => None,
        };
        let nodes = self.nodes.iter().enumerate();
        let commands = nodes.filter_map(|(host, node)| Some((host, check(node)?)));
        let mut warnings = Vec::new();
        for reply in self.run_all(commands.collect())? {
            if let Reply::Warnings(more) = reply {
                warnings.extend(more);
            }
        }
        Ok(warnings)
    }

    fn back_up_running_cluster(&mut self, plan: &RecoveryPlan) -> Result<(), Failure> {
        let running = running_cluster(&self.nodes).ok().flatten();
        let is_working = |node: &&NodeFacts| running.as_ref().is_some_and(|one| one.includes(node));
        let working = self.nodes.iter().filter(is_working);
        let node = working.min_by_key(|node| node.name != plan.node);
        match node.map(|node| node.name.clone()) {
            Some(node) => self.back_up(&node),
            None => Ok(()),
        }
    }

    /// A failure does not stop the recovery, because every member's data is kept anyway.
    fn back_up(&mut self, node: &str) -> Result<(), Failure> {
        self.administrator.report(Activity::BackingUp(node));
        let host = self.host(node);
        if let Some(Reply::Failed(problem)) =
            self.sessions.run(vec![(host, Command::BackUp)])?.pop()
        {
            let problem = &problem;
            self.administrator
                .report(Activity::BackupFailed { node, problem });
        }
        Ok(())
    }

    fn record(&mut self, mut plan: Box<RecoveryPlan>) -> Result<(), Failure> {
        self.plans += 1;
        plan.id = format!("{}-{}", self.settings.run_id, self.plans);
        self.has_changed = true;
        self.run_on(self.host(&plan.node), Command::Record(plan.clone()))?;
        self.confirmed = Some(Proposal::Resume(plan));
        Ok(())
    }

    fn run_step(
        &mut self,
        step: Step,
        plan: Option<Box<RecoveryPlan>>,
    ) -> Result<Option<Outcome>, Failure> {
        if let Step::Release(node) = &step
            && !self.may_release(node)?
        {
            return Ok(Some(Outcome::Paused(node.clone())));
        }
        // If the data is lost again, only a backup tells this node that it has peers.
        if let Step::Finish(node) = &step
            && self.nodes.len() > 1
        {
            self.back_up(node)?;
        }
        self.administrator.report(Activity::Step(&step));
        self.has_changed = true;
        let command = match &step {
            Step::Fence(_) => Command::Fence(plan),
            Step::Restore { without, .. } => Command::Restore(without.clone()),
            Step::Resume { endpoint, .. } => Command::Resume(endpoint.clone()),
            Step::Wait(_) => Command::Resume(None),
            Step::Release(_) | Step::Continue(_) => Command::Continue,
            Step::Join { target, .. } => Command::Join(target.clone()),
            Step::Finish(_) => Command::Finish,
        };
        let hosts = self.hosts(nodes_of(&step)).into_iter();
        self.run_all(hosts.map(|host| (host, command.clone())).collect())?;
        match &step {
            // The members may have written more before they stopped.
            Step::Fence(_) => self.nodes.iter_mut().for_each(|node| node.options = None),
            // Until then, one disk has the only copy of the restored cluster.
            Step::Release(node) => self.back_up(node)?,
            // Deciding again would treat the request as a new one.
            Step::Finish(_) => return Ok(Some(Outcome::Healthy)),
            _ => {}
        }
        self.done.push(step);
        Ok(None)
    }

    fn may_release(&mut self, node: &str) -> Result<bool, Failure> {
        let host = self.host(node);
        if self.nodes.get(host).is_some_and(|one| !one.has_controllers) {
            return Ok(true);
        }
        match self.run_on(host, Command::ListContents)? {
            Reply::Contents(contents) => Ok(self.administrator.release(node, &contents)),
            _ => Err(unexpected_reply(host)),
        }
    }

    fn host(&self, name: &str) -> usize {
        let position = self.nodes.iter().position(|node| node.name == name);
        position.unwrap_or(self.nodes.len())
    }

    fn hosts(&self, names: &[String]) -> Vec<usize> {
        names.iter().map(|name| self.host(name)).collect()
    }

    fn run_on(&mut self, host: usize, command: Command) -> Result<Reply, Failure> {
        let reply = self.run_all(vec![(host, command)])?.pop();
        reply.ok_or_else(|| unexpected_reply(host))
    }

    fn run_everywhere(&mut self, command: &Command) -> Result<Vec<Reply>, Failure> {
        let hosts = 0..self.sessions.count();
        self.run_all(hosts.map(|host| (host, command.clone())).collect())
    }

    /// Fails if any command does.
    fn run_all(&mut self, commands: Vec<(usize, Command)>) -> Result<Vec<Reply>, Failure> {
        let hosts: Vec<_> = commands.iter().map(|(host, _)| *host).collect();
        let replies = hosts.into_iter().zip(self.sessions.run(commands)?);
        replies
            .map(|(host, reply)| match reply {
                Reply::Failed(problem) => Err(Failure { host, problem }),
                reply => Ok(reply),
            })
            .collect()
    }
}

fn nodes_of(step: &Step) -> &[String] {
    match step {
        Step::Fence(nodes) => nodes,
        Step::Restore { node, .. }
        | Step::Resume { node, .. }
        | Step::Release(node)
        | Step::Join { node, .. }
        | Step::Wait(node)
        | Step::Continue(node)
        | Step::Finish(node) => std::slice::from_ref(node),
    }
}

/// Returns whether `next` would do the same as `done` to some node, or fence one that has since
/// been restored or has joined.
fn repeats(done: &Step, next: &Step) -> bool {
    let is_same_kind = std::mem::discriminant(done) == std::mem::discriminant(next);
    (is_same_kind || matches!(next, Step::Fence(_)))
        && nodes_of(next)
            .iter()
            .any(|node| nodes_of(done).contains(node))
}

fn unexpected_reply(host: usize) -> Failure {
    let problem = "unexpected reply; make sure that --node-binary is the same build".into();
    Failure { host, problem }
}
