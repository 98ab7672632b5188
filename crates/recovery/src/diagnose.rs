//! Collects the facts on which the advice for a node is based.

use super::console::Console;
use super::node::LocalNode;
use crate::diagnosis::{CorruptAlarm, MemberState, NodeFacts, needs_options};
use crate::inspect::survey::{name_or_id, survey};
use crate::inspect::{component_logs, recovery_options};
use crate::preflight::checks::{check_disk, without_reassurance};
use etcd_client::{AlarmKind, MemberClient, MemberError};
use restore::options::ranking::best_recovery_option;

/// Inspects the node. Changes nothing apart from temporary files, which are removed afterward.
pub async fn diagnose(node: &LocalNode, console: &dyn Console) -> NodeFacts {
    let mut facts = survey(node).await.facts;
    let has_quorum = matches!(facts.member, MemberState::Quorum { .. });
    if has_quorum {
        match corrupt_alarms(node).await {
            Ok(alarms) => facts.corrupt_alarms = alarms,
            Err(error) => console.report(&format!("warning: cannot list etcd alarms: {error}")),
        }
    }
    if matches!(facts.member, MemberState::Silent { .. }) {
        facts.etcd_error = node
            .etcd_component()
            .ok()
            .and_then(component_logs::last_fatal_error);
    }
    if needs_options(&facts) {
        let latest = facts.backup.as_ref().map(|backup| backup.name.as_str());
        let member = (!has_quorum).then(|| node.old_data_dirs());
        let accepted = recovery_options::source_check_options(node, None);
        facts.options = recovery_options::find(node, latest, member, accepted, console).all;
    }
    // A lack of space or quota can be fixed, so it is no reason to propose older data.
    let own = best_recovery_option(&facts.options).filter(|best| best.source.backup().is_none());
    if let Some(Err(obstacle)) = own.map(|own| check_disk(node, own)) {
        console.report(&format!(
            "warning: --newest will fail until this is resolved: {}",
            without_reassurance(&obstacle)
        ));
    }
    facts
}

async fn corrupt_alarms(node: &LocalNode) -> Result<Vec<CorruptAlarm>, MemberError> {
    let own = MemberClient::connect(&node.local_connection()).await?;
    let (alarms, members) = (own.alarms().await?, own.members().await?);
    let is_only_member = members.iter().filter(|member| !member.learner).count() == 1;
    let corrupt = alarms.iter().filter(|one| one.kind == AlarmKind::Corrupt);
    let described = corrupt.map(|alarm| {
        let member = members.iter().find(|member| member.id == alarm.member_id);
        CorruptAlarm {
            member_id: format!("{:x}", alarm.member_id),
            member: member.map(|member| name_or_id(member.name.clone(), member.id)),
            is_only_member: is_only_member
                && member.map_or(alarm.member_id == 0, |member| !member.learner),
        }
    });
    Ok(described.collect())
}
