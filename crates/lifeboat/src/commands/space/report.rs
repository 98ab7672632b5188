//! Builds and renders the report of `space`.

use crate::cli::exit_code;
use crate::cli::output::{self, one_line};
use etcd_space::plan::{
    ClusterSpaceUsage, DefragSafetyLimits, MemberAvailability, MemberDbStatus, ReclaimProgress,
    ReclaimRefusal, ReclaimStep, caveats, check_deletable, refusals, remaining_steps,
};
use jiff::Timestamp;
use policy::quota::cleanup_advice;
use queries::result_line::ResourceStorageUsage;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use text::display::format_local;
use text::escape::counted;
use text::shell::ShellCommand;

const MAX_LISTED_RESOURCES: usize = 8;

/// The command's output. Scripts depend on its JSON.
#[derive(Serialize, Deserialize)]
pub(super) struct SpaceReport {
    pub(super) takes_writes: bool,
    #[serde(flatten)]
    pub(super) facts: ClusterSpaceUsage,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) refusals: Vec<String>,
    /// Whether members are restarting, so that `--free` waits for all refusals to clear.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) refusals_can_pass: bool,
    /// Conditions that cannot be checked from this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) caveats: Vec<String>,
    pub(super) steps: Vec<DescribedStep>,
    /// The kinds to delete first, because live objects alone fill etcd.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) delete_first: Vec<String>,
    /// The kinds that may be deleted, according to the most recent backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) deletable: Vec<DeletableKind>,
    /// Space usage by resource, according to the most recent backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) objects: Vec<ResourceStorageUsage>,
    /// The time that `objects` describes, if etcd has changed since the most recent backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) objects_at: Option<Timestamp>,
}

/// A kind whose deletion loses only historical records.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct DeletableKind {
    /// The kind as kubectl accepts it.
    pub(super) kind: String,
    pub(super) objects: u64,
    pub(super) bytes: u64,
}

/// Returns the deletable kinds, largest first.
fn deletable_kinds(objects: &[ResourceStorageUsage]) -> Vec<DeletableKind> {
    let mut all: Vec<DeletableKind> = Vec::new();
    for usage in objects {
        let Ok(deletion) = check_deletable(&usage.resource) else {
            continue;
        };
        let kind = deletion.kind();
        match all.iter_mut().find(|entry| entry.kind == kind) {
            Some(known) => {
                known.objects += usage.objects;
                known.bytes += usage.bytes;
            }
            None => all.push(DeletableKind {
                kind,
                objects: usage.objects,
                bytes: usage.bytes,
            }),
        }
    }
    all.sort_by_key(|entry| std::cmp::Reverse(entry.bytes));
    all
}

/// Returns the kinds that take up at least 5% of the live data.
fn large_kinds<'d>(
    space: &ClusterSpaceUsage,
    deletable: &'d [DeletableKind],
) -> impl Iterator<Item = &'d String> + use<'d> {
    let all = space.live.map_or(0, |live| live.bytes);
    let large = deletable
        .iter()
        .filter(move |entry| entry.bytes >= all / 20);
    large.map(|entry| &entry.kind)
}

/// A step with its description, so that steps added by newer versions can still be displayed.
#[derive(Serialize, Deserialize)]
pub(super) struct DescribedStep {
    #[serde(flatten)]
    fields: Map<String, Value>,
    text: String,
}

impl DescribedStep {
    fn from_step(step: &ReclaimStep) -> Self {
        let fields = match serde_json::to_value(step) {
            Ok(Value::Object(fields)) => fields,
            _ => Map::new(),
        };
        DescribedStep {
            fields,
            text: step.describe(),
        }
    }
}

impl SpaceReport {
    pub(super) fn new(
        space: ClusterSpaceUsage,
        mut objects: Vec<ResourceStorageUsage>,
        progress: &ReclaimProgress,
        limits: DefragSafetyLimits,
    ) -> Self {
        let deletable = deletable_kinds(&objects);
        objects.truncate(MAX_LISTED_RESOURCES);
        let takes_writes = space.revision.is_some() && space.alarms.is_empty();
        let steps = remaining_steps(&space, progress);
        let refusals = if takes_writes && steps.is_empty() {
            Vec::new()
        } else {
            refusals(&space, progress, limits)
        };
        let is_forbidden = refusals.iter().any(ReclaimRefusal::forbids_deletion);
        // Deletion needs the Kubernetes client.
        let can_delete = cfg!(feature = "kubernetes") && !is_forbidden;
        let must_delete = !steps.is_empty() && space.is_full_of_objects() && can_delete;
        let large = large_kinds(&space, &deletable).filter(|_| must_delete);
        SpaceReport {
            takes_writes,
            delete_first: large.cloned().collect(),
            refusals_can_pass: refusals.iter().any(ReclaimRefusal::is_restart)
                && refusals.iter().all(ReclaimRefusal::is_transient),
            caveats: caveats(&space, &steps),
            refusals: refusals.iter().map(ReclaimRefusal::to_string).collect(),
            facts: space,
            steps: steps.iter().map(DescribedStep::from_step).collect(),
            deletable,
            objects,
            objects_at: None,
        }
    }

    /// Returns whether etcd accepts writes and no steps remain.
    pub(super) fn is_healthy(&self) -> bool {
        self.takes_writes && self.steps.is_empty()
    }

    pub(super) fn exit_code(&self) -> u8 {
        exit_code::success_if(self.is_healthy())
    }

    pub(super) fn caveats_text(&self) -> String {
        let lines = self
            .caveats
            .iter()
            .map(|caveat| ["\n", &one_line(caveat), ".\n"].concat());
        lines.collect()
    }

    /// Renders the space usage and next steps. `free` is the command to suggest.
    pub(super) fn render(&self, free: &'static str) -> String {
        let mut text = String::new();
        if !self.objects.is_empty() {
            text += &format!("\n{}", objects_table(&self.objects));
            if let Some(at) = self.objects_at {
                text += &format!("Object statistics are as of {}.\n", format_local(at));
            }
        }
        if !self.steps.is_empty() {
            text += "\nTo free space:\n";
            for (number, step) in (1..).zip(&self.steps) {
                text += &format!("  {number}. {}\n", one_line(&step.text));
            }
        }
        text += &self.caveats_text();
        if !self.delete_first.is_empty() {
            text += "\nThe database is full of live objects, so compaction alone will not free \
                enough space. To also delete nonessential objects, such as events or policy \
                reports, run the following (you will be asked to confirm):\n";
            let command = ShellCommand::new(free).options("--delete", &self.delete_first);
            text += &format!("  {command}\n");
            return text;
        }
        if !self.refusals.is_empty() {
            text += "\nResolve these problems first:\n";
            for refusal in &self.refusals {
                text += &format!("  - {}\n", one_line(refusal));
            }
        } else if !self.steps.is_empty() {
            text += &format!("\nNext:\n  {free}\n");
        }
        if self.facts.is_nearly_full() && self.facts.is_nearly_full_of_objects() {
            text += "\nMost of the space is used by live objects, so etcd will remain nearly full \
             until you delete some of them or raise the quota.\n";
            let kinds: Vec<_> = large_kinds(&self.facts, &self.deletable).collect();
            if cfg!(feature = "kubernetes") && !kinds.is_empty() {
                let command = ShellCommand::new(free).options("--delete", kinds);
                text += &format!(
                    "Events, policy reports and scan reports are usually safe to delete. To \
                     delete them, run:\n  {command}\n"
                );
            }
        }
        text
    }
}

/// Renders the cluster's state and its members' sizes. `via` is the node or endpoint queried.
pub(super) fn overview(space: &ClusterSpaceUsage, via: &str) -> String {
    let members = counted(space.members.len(), "member");
    format!(
        "Cluster {:x}: {members}, queried via {}\n{}\n\n{}",
        space.cluster_id,
        one_line(via),
        describe_state(space),
        members_table(space)
    )
}

fn describe_state(space: &ClusterSpaceUsage) -> String {
    if space.revision.is_none() {
        return "The cluster has no quorum and is rejecting all writes.".into();
    }
    if let Some(alarm) = space.alarms.first() {
        let member = one_line(&space.member_name(alarm.member_id));
        let kind = one_line(&alarm.kind);
        return if space.is_out_of_space() {
            format!(
                "etcd is full and is rejecting all writes: member {member} has an active \
                 {kind} alarm."
            )
        } else {
            format!("Member {member} has an active {kind} alarm.")
        };
    }
    let mut serving = space.responding_members();
    let is_any_unknown = space.responding_members().count() < space.members.len();
    if space.is_nearly_full() {
        "etcd is nearly full and may soon start rejecting writes.".into()
    } else if is_any_unknown || serving.any(|(_, serving)| serving.quota_bytes.is_none()) {
        "etcd is accepting writes, but its free space could not be determined.".into()
    } else {
        "etcd is accepting writes and has enough free space.".into()
    }
}

fn members_table(space: &ClusterSpaceUsage) -> String {
    let rows = space.members.iter().map(|member| {
        let mut name = one_line(&space.member_name(member.id));
        if member.is_here {
            name += " (local)";
        }
        match &member.state {
            MemberAvailability::Serves(serving) => member_row(name, serving),
            MemberAvailability::Away { problem, .. } => {
                let mut row = [const { String::new() }; 7];
                let [first, second, ..] = &mut row;
                (*first, *second) = (name, format!("not responding: {}", one_line(problem)));
                row
            }
        }
    });
    let header = [
        "MEMBER",
        "ROLE",
        "VERSION",
        "SIZE",
        "IN USE",
        "QUOTA",
        "DISK FREE",
    ];
    output::table(header, rows)
}

fn member_row(name: String, serving: &MemberDbStatus) -> [String; 7] {
    let or_unknown = |bytes: Option<u64>| bytes.map_or_else(|| "unknown".into(), output::size);
    let role = match (serving.is_leader, serving.is_learner) {
        (true, _) => "leader",
        (_, true) => "learner",
        _ => "follower",
    };
    [
        name,
        role.into(),
        one_line(&serving.version),
        output::size(serving.size_bytes),
        output::size(serving.in_use_bytes),
        match serving.quota_bytes {
            Some(u64::MAX) => "none".into(),
            quota => or_unknown(quota),
        } + if serving.is_quota_assumed {
            " (assumed)"
        } else {
            ""
        },
        or_unknown(serving.free_disk_bytes),
    ]
}

fn objects_table(all: &[ResourceStorageUsage]) -> String {
    let rows = all.iter().take(MAX_LISTED_RESOURCES).map(|usage| {
        [
            one_line(&kubernetes_objects::kubectl_name(&usage.resource)),
            output::or_dash(usage.namespace.as_ref()),
            usage.objects.to_string(),
            output::size(usage.bytes),
            output::size(usage.changed_bytes),
            cleanup_advice(&usage.resource).unwrap_or("-").into(),
        ]
    });
    let header = [
        "RESOURCE",
        "NAMESPACE",
        "OBJECTS",
        "SIZE",
        "WRITTEN",
        "ADVICE",
    ];
    output::table(header, rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn report_from_newer_node_is_rendered() {
        let serving = json!({
            "id": "a1", "name": "m1", "is_here": true, "endpoint": "https://m1:2379",
            "version": "3.9.0", "size_bytes": 95, "in_use_bytes": 95, "quota_bytes": 100,
            "free_disk_bytes": null, "is_leader": true, "is_learner": false, "is_behind": false,
            "is_defragmenting": false, "new": 1,
        });
        let answer = json!({
            "takes_writes": false, "cluster_id": "c1", "platform": "new", "defragments_itself": false,
            "revision": 7, "alarms": [{"member_id": "a1", "kind": "NOSPACE"}],
            "members": [serving, {"id": "a2", "name": "m2", "is_here": false, "problem": "refused"}],
            "steps": [{"step": "new", "text": "do something new"}], "new": {},
        });
        let report: SpaceReport = serde_json::from_value(answer).unwrap();
        let text = overview(&report.facts, "node-1") + &report.render("free");
        for told in [
            "Cluster c1: 2 members, queried via node-1",
            "refused",
            "1. do something new",
        ] {
            assert!(text.contains(told), "{told}: {text}");
        }
        let again = serde_json::to_value(&report).unwrap();
        assert_eq!(again["members"][0]["id"], "a1");
        assert_eq!(again["steps"][0]["step"], "new");
    }
}
