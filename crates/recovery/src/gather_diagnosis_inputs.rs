//! Collects the facts on which the advice for a node is based.

use super::console::Console;
use super::local_node::LocalNode;
use crate::data_history::name_or_id;
use crate::diagnosis::{CorruptAlarm, DiagnosisInputs, LocalMemberState, needs_options};
use crate::inspect::node_facts::survey_fully;
use crate::inspect::{component_logs, recovery_options};
use crate::preflight::checks::{check_disk, without_reassurance};
use etcd_client::{AlarmKind, MemberClient, MemberError};
use restore::recovery_options::ranking::best_recovery_option;

/// Inspects the node. Changes nothing apart from temporary files, which are removed afterward.
pub async fn diagnose(node: &LocalNode, console: &dyn Console) -> DiagnosisInputs {
    let mut inputs = survey_fully(node).await.facts;
    let has_quorum = matches!(inputs.member, LocalMemberState::Quorum { .. });
    if has_quorum {
        match corrupt_alarms(node).await {
            Ok(alarms) => inputs.corrupt_alarms = alarms,
            Err(error) => console.warn(&format!("cannot list etcd alarms: {error}")),
        }
    }
    if matches!(inputs.member, LocalMemberState::Silent { .. }) {
        inputs.etcd_error = node
            .etcd_component()
            .ok()
            .and_then(component_logs::last_fatal_error);
    }
    if needs_options(&inputs) {
        let latest = inputs.backup.as_ref().map(|backup| backup.name.as_str());
        let member = (!has_quorum).then(|| node.old_data_dirs());
        let checks = recovery_options::source_check_options(node, None);
        inputs.options = recovery_options::find(node, latest, member, checks, console).all;
    }
    // A lack of space or quota can be fixed, so it is no reason to propose older data.
    let local = best_recovery_option(&inputs.options).filter(|best| best.source.backup().is_none());
    if let Some(Err(obstacle)) = local.map(|local| check_disk(node, &local.source)) {
        console.warn(&format!(
            "--newest will fail until this is resolved: {}",
            without_reassurance(&obstacle)
        ));
    }
    inputs
}

async fn corrupt_alarms(node: &LocalNode) -> Result<Vec<CorruptAlarm>, MemberError> {
    let client = MemberClient::connect(&node.local_connection()).await?;
    let (alarms, members) = (client.alarms().await?, client.members().await?);
    let is_only_member = members.iter().filter(|member| !member.learner).count() == 1;
    let corrupt = alarms
        .iter()
        .filter(|raised| raised.kind == AlarmKind::Corrupt);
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
