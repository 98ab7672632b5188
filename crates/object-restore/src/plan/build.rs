//! Builds the restore plan, deciding for each object whether to create, change or skip it.

use super::creation_edits::{prepare_for_create, service_account_patch, strip_metadata};
use super::creation_order::creation_rank;
use super::item::{
    ObjectAction, PlanItem, autoscaling_paused_hint, crd_contents_hint, include_command,
    namespace_contents_hint, new_plan_item, new_token_warning,
};
use super::json_fields::{array_items, contains_patch, is_being_deleted, merge_into, str_at};
use super::object_id::{ObjectId, of_core_kind};
use super::options::ObjectRestoreOptions;
use super::overwrite_policy::{MODIFIED_BY_PREFIX, OverwritePolicy};
use super::paused_workloads::{
    UnavailableClaims, WorkloadStart, autoscalers_to_pause, rebound_claims,
};
use super::pvc_data_recovery::{
    VolumeInventory, VolumeOutcome, first_used_claim, keep_binding, plan_named_volumes,
    prepare_claim, retain_patch,
};
use super::skip_rules::KnownObjects;
use super::stateful_operators::{pause_kafka, remove_bootstrap_source};
use super::{autoscalers, one_off_tasks, skip_rules, stateful_operators};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default, PartialEq)]
pub struct ObjectRestorePlan {
    pub items: Vec<PlanItem>,
    pub overwrite_policy: OverwritePolicy,
}

/// Plans the restore of `past`, the objects at the restore point plus the PersistentVolumes of
/// their claims.
///
/// `live` holds those of them that currently exist, all PersistentVolumes, and the autoscalers in
/// their namespaces.
#[must_use]
pub fn build_restore_plan(
    past: Vec<Value>,
    live: &BTreeMap<ObjectId, Value>,
    options: &ObjectRestoreOptions,
) -> ObjectRestorePlan {
    let (volumes, mut past): (Vec<_>, Vec<_>) = past
        .into_iter()
        .partition(|object| ObjectId::from_object(object).is("", "PersistentVolume"));
    let live_volumes = live.iter().filter(|(id, _)| id.is("", "PersistentVolume"));
    let volumes = VolumeInventory::new(live_volumes.map(|(_, volume)| volume), volumes.iter());
    past.sort_by_cached_key(|object| {
        let id = ObjectId::from_object(object);
        (creation_rank(&id), id)
    });
    let known = KnownObjects::new(&past, live);
    let mut outcomes = decide_volume_outcomes(&past, live, &volumes, options);
    let unavailable = UnavailableClaims::new(&outcomes, live, &volumes);
    let mut blocked = stateful_operators::blocked_by_missing_data(
        &past,
        live,
        &unavailable.without_data(),
        options,
    );
    let with_workloads = workload_owners(&past);
    let rebound = rebound_claims(&past, live);
    let mut stopped = BTreeSet::new();
    let mut plan = ObjectRestorePlan {
        overwrite_policy: OverwritePolicy::new(past.iter().chain(live.values()), options),
        ..ObjectRestorePlan::default()
    };
    for mut object in past {
        let id = ObjectId::from_object(&object);
        let current = live.get(&id);
        let reason = skip_rules::reason_to_skip(&object, &id, options, &known);
        let is_request = one_off_tasks::is_one_shot(&object, &id, with_workloads.contains(&id));
        let mut notes = Vec::new();
        let action = match (reason, current) {
            (Some(reason), _) => ObjectAction::Skip(reason.into()),
            (None, current)
                if is_request
                    && !options.includes(&id)
                    && (current.is_none() || options.overwrite) =>
            {
                notes.push(format!(
                    "one-off task that would run again if restored. To restore it anyway, run: {}",
                    include_command(&id)
                ));
                ObjectAction::Skip("would run again".into())
            }
            (None, current) => match (outcomes.get(&id), blocked.remove(&id), current) {
                (Some(VolumeOutcome::Blocked { reason, .. }), _, _) => {
                    notes.push(reason.clone());
                    ObjectAction::Skip("data must be recovered manually".into())
                }
                (_, Some(reason), _) => ObjectAction::Skip(reason),
                (_, None, None) => ObjectAction::Create,
                (_, None, Some(existing)) if is_being_deleted(existing) => {
                    notes.push(
                        "still terminating; wait for the deletion to finish, then run this \
                         command again"
                            .into(),
                    );
                    ObjectAction::Skip("still terminating".into())
                }
                (_, None, Some(_))
                    if options.overwrite
                        && !options.overwrite_all
                        && first_used_claim(&object, &id, &rebound).is_some() =>
                {
                    let claim = first_used_claim(&object, &id, &rebound).unwrap_or_default();
                    notes.push(format!(
                        "PVC {claim} is now bound to a different volume, which may not contain \
                         the original data. Check that volume, then update the workload manually \
                         or use --overwrite=all"
                    ));
                    ObjectAction::Skip("now uses a different volume".into())
                }
                (_, None, Some(existing))
                    if options.overwrite
                        && unavailable
                            .scale_up_blocker(&object, existing, &id)
                            .is_some() =>
                {
                    notes.extend(unavailable.scale_up_blocker(&object, existing, &id));
                    ObjectAction::Skip("volume data is missing".into())
                }
                (_, None, Some(account)) if id.is("", "ServiceAccount") && !options.overwrite => {
                    let patch = service_account_patch(&object);
                    if contains_patch(account, &patch) {
                        ObjectAction::Skip("unchanged".into())
                    } else {
                        ObjectAction::Patch(patch)
                    }
                }
                (_, None, Some(existing)) => {
                    let skip_reason = plan
                        .overwrite_policy
                        .reason_to_skip(&object, existing, options);
                    let by_controllers = skip_reason
                        .iter()
                        .filter(|message| message.starts_with(MODIFIED_BY_PREFIX));
                    notes.extend(by_controllers.filter(|_| options.overwrite).map(|message| {
                        format!("{message}. To revert those changes too, use --overwrite=all")
                    }));
                    skip_reason.map_or(ObjectAction::Overwrite, ObjectAction::Skip)
                }
            },
        };
        let live_claim = current.filter(|_| id.is("", "PersistentVolumeClaim"));
        notes.extend(live_claim.and_then(|claim| volumes.data_loss_warning(&object, claim)));
        let deferred = strip_metadata(&mut object);
        if current.is_none() {
            prepare_for_create(&mut object, &id, !deferred.owners.is_empty());
        }
        let mut item = new_plan_item(id, action, object);
        item.notes = notes;
        item.managed_fields = deferred.managed_fields;
        if !stateful_operators::adopts_only_unowned(&item.id, &deferred.owners) {
            item.owners = deferred.owners;
        }
        match item.action {
            ObjectAction::Create => {
                item.notes.extend(crd_contents_hint(&item));
                item.notes.extend(new_token_warning(&item));
                item.notes
                    .extend(namespace_contents_hint(&item, &known.past));
                let bootstrap_note = remove_bootstrap_source(&mut item.object, &item.id);
                item.notes.extend(bootstrap_note);
                let status = deferred.status.as_ref();
                if let Some((status, note)) = pause_kafka(&mut item.object, &item.id, status) {
                    item.status = Some(status);
                    item.notes.push(note);
                }
                match unavailable.stop_if_data_missing(&mut item.object, &item.id, options) {
                    WorkloadStart::Now => {}
                    WorkloadStart::Never(reason) => item.action = ObjectAction::Skip(reason),
                    WorkloadStart::Later(note) => {
                        item.notes.extend(note);
                        plan.items.extend(autoscalers_to_pause(&item.id, live));
                        stopped.insert(item.id.clone());
                    }
                }
            }
            ObjectAction::Overwrite => {
                if let Some(current) = live_claim {
                    keep_binding(&mut item.object, current);
                }
            }
            _ => {}
        }
        let keeps_status = options.with_status && item.id.is_custom();
        item.status = deferred.status.filter(|_| keeps_status).or(item.status);
        if matches!(item.action, ObjectAction::Create | ObjectAction::Overwrite)
            && autoscalers::scale_target(&item.object, &item.id)
                .is_some_and(|target| stopped.contains(&target))
            && let Some((patch, resume)) = autoscalers::pause_patch(&item.object, &item.id)
        {
            merge_into(&mut item.object, &patch);
            item.notes.push(autoscaling_paused_hint(&resume));
        }
        if let Some(volume) = outcomes.remove(&item.id) {
            apply_volume_outcome(&mut item, volume, &mut plan);
        }
        plan.items.push(item);
    }
    let stub = plan_named_volumes(options, &volumes, &plan.items);
    plan.items.extend(stub);
    plan
}

fn decide_volume_outcomes(
    past: &[Value],
    live: &BTreeMap<ObjectId, Value>,
    volumes: &VolumeInventory<'_>,
    options: &ObjectRestoreOptions,
) -> BTreeMap<ObjectId, VolumeOutcome> {
    let claims = of_core_kind(past, "PersistentVolumeClaim");
    let outcome = |(id, claim): (ObjectId, &Value)| {
        let current = live.get(&id);
        let outcome = match volumes.outcome_for_claim(claim, current) {
            // `--include` never gives up a disk that can still be saved.
            VolumeOutcome::Blocked { at_risk: None, .. }
                if current.is_none() && options.includes(&id) =>
            {
                VolumeOutcome::Empty("requested with --include".into())
            }
            outcome => outcome,
        };
        (id, outcome)
    };
    claims.map(outcome).collect()
}

/// Returns the owners of long-running workloads and Services.
fn workload_owners(past: &[Value]) -> BTreeSet<ObjectId> {
    const LONG_RUNNING: [&str; 5] = [
        "Deployment",
        "StatefulSet",
        "DaemonSet",
        "ReplicaSet",
        "Service",
    ];
    let mut owners = BTreeSet::new();
    for object in past {
        let id = ObjectId::from_object(object);
        if LONG_RUNNING.contains(&id.kind.as_str()) {
            let references = array_items(object, "/metadata/ownerReferences");
            owners.extend(references.flat_map(|reference| id.owner_candidates(reference)));
        }
    }
    owners
}

/// Adds the volume changes that a claim needs first, and notes what happens to its data.
fn apply_volume_outcome(item: &mut PlanItem, volume: VolumeOutcome, plan: &mut ObjectRestorePlan) {
    let mut add = |name: &str, action: ObjectAction, object: Value, note: String| {
        let mut volume = new_plan_item(ObjectId::for_volume(name), action, object);
        volume.notes.push(note);
        plan.items.push(volume);
    };
    if let VolumeOutcome::Blocked {
        at_risk: Some(name),
        ..
    } = &volume
    {
        let note = "reclaim policy will be set to Retain to preserve the data".to_string();
        add(name, ObjectAction::Patch(retain_patch()), Value::Null, note);
    }
    if item.action != ObjectAction::Create {
        return;
    }
    prepare_claim(&mut item.object, &volume);
    let volume_note = format!("holds the data for PVC {}", item.id.name);
    match volume {
        VolumeOutcome::Unbound | VolumeOutcome::Unchanged | VolumeOutcome::Blocked { .. } => {}
        VolumeOutcome::Empty(reason) => {
            item.notes
                .push(format!("warning: the volume will be empty ({reason})"));
            item.is_empty_volume = true;
        }
        VolumeOutcome::Rebind { name, patch, note } => {
            item.notes.push(note);
            if let Some(patch) = patch {
                add(&name, ObjectAction::Patch(patch), Value::Null, volume_note);
            }
        }
        VolumeOutcome::Recreate { volume } => {
            let name = str_at(&volume, "/metadata/name").to_string();
            item.notes.push(format!(
                "PersistentVolume {name} will be recreated; its reclaim policy was Retain, so its \
                 data should still exist"
            ));
            add(&name, ObjectAction::Create, volume, volume_note);
        }
    }
}

/// Strips server-assigned fields so that `kubectl create` accepts the object.
pub fn strip_server_fields(object: &mut Value) {
    let id = ObjectId::from_object(object);
    strip_metadata(object);
    // No owner will set the replica count, so keep it.
    prepare_for_create(object, &id, false);
    if id.is("", "PersistentVolumeClaim") {
        prepare_claim(object, &VolumeOutcome::Unbound);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn object(api_version: &str, kind: &str, name: &str, rest: Value) -> Value {
        let mut object = json!({
            "apiVersion": api_version, "kind": kind,
            "metadata": {"name": name, "namespace": "shop", "uid": "old", "resourceVersion": "7", "managedFields": [{"manager": "helm"}]},
        });
        for (field, value) in rest.as_object().unwrap() {
            match field.as_str() {
                "metadata" => object["metadata"]
                    .as_object_mut()
                    .unwrap()
                    .extend(value.as_object().unwrap().clone()),
                field => object[field] = value.clone(),
            }
        }
        object
    }

    fn volume(policy: &str) -> Value {
        json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pv-1", "uid": "old"},
            "spec": {"persistentVolumeReclaimPolicy": policy, "claimRef": {"namespace": "shop", "name": "data-db-0", "uid": "old"}},
        })
    }

    fn claim() -> Value {
        let annotations =
            json!({"annotations": {"pv.kubernetes.io/bind-completed": "yes", "mine": "1"}});
        object(
            "v1",
            "PersistentVolumeClaim",
            "data-db-0",
            json!({"metadata": annotations, "spec": {"volumeName": "pv-1"}}),
        )
    }

    fn database() -> Value {
        let spec = json!({"replicas": 3, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
        object("apps/v1", "StatefulSet", "db", json!({"spec": spec}))
    }

    fn live(objects: &[Value]) -> BTreeMap<ObjectId, Value> {
        objects
            .iter()
            .map(|object| (ObjectId::from_object(object), object.clone()))
            .collect()
    }

    fn item<'p>(plan: &'p ObjectRestorePlan, name: &str) -> &'p PlanItem {
        plan.items.iter().find(|item| item.id.name == name).unwrap()
    }

    #[test]
    fn statefulset_with_lost_disk_is_scaled_to_zero() {
        let plan = build_restore_plan(
            vec![database(), claim(), volume("Delete")],
            &live(&[]),
            &ObjectRestoreOptions::default(),
        );
        let claim = item(&plan, "data-db-0");
        assert!(claim.is_empty_volume);
        assert_eq!(claim.object["spec"], json!({}));
        assert_eq!(
            claim.object["metadata"],
            json!({"name": "data-db-0", "namespace": "shop", "annotations": {"mine": "1"}})
        );
        let database = item(&plan, "db");
        assert_eq!(database.object["spec"]["replicas"], 0);
        assert!(
            database.notes[0].contains("kubectl scale statefulset.apps/db -n shop --replicas=3")
        );
        assert!(
            plan.items
                .iter()
                .all(|item| item.id.kind != "PersistentVolume")
        );
    }

    #[test]
    fn other_workloads_do_not_start_on_empty_volumes() {
        let pods = json!({"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data-db-0"}}]});
        let spec = json!({"spec": {"replicas": 2, "template": {"spec": pods}}});
        let set = |kind: &str| object("apps/v1", kind, kind, spec.clone());
        let past = vec![set("ReplicaSet"), set("DaemonSet"), claim()];
        let plan = build_restore_plan(past, &live(&[]), &ObjectRestoreOptions::default());
        assert_eq!(item(&plan, "ReplicaSet").object["spec"]["replicas"], 0);
        let daemons = &item(&plan, "DaemonSet").action;
        assert!(matches!(daemons, ObjectAction::Skip(_)), "{daemons:?}");
    }

    #[test]
    fn operator_managed_database_waits_for_data() {
        let owner = |api: &str, kind: &str| json!({"ownerReferences": [{"apiVersion": api, "kind": kind, "name": "db", "controller": true}]});
        let cluster = object("postgresql.cnpg.io/v1", "Cluster", "db", json!({}));
        let mut set = database();
        set["metadata"]["ownerReferences"] =
            owner("postgresql.cnpg.io/v1", "Cluster")["ownerReferences"].clone();
        let secret = object(
            "v1",
            "Secret",
            "password",
            json!({"metadata": owner("postgresql.cnpg.io/v1", "Cluster")}),
        );
        let mut log = claim();
        log["metadata"]["name"] = "log-db-0".into();
        log["metadata"]["ownerReferences"] =
            owner("postgresql.cnpg.io/v1", "Cluster")["ownerReferences"].clone();
        let past = vec![cluster, set, secret, claim(), log, volume("Delete")];
        let gone = build_restore_plan(past.clone(), &live(&[]), &ObjectRestoreOptions::default());
        let created = |plan: &ObjectRestorePlan| -> Vec<String> {
            let items = plan.items.iter();
            let created = items.filter(|item| item.action == ObjectAction::Create);
            created.map(|item| item.id.to_string()).collect()
        };
        assert_eq!(created(&gone), ["secret/password"]);
        let reasons = gone.items.iter().filter_map(|item| match &item.action {
            ObjectAction::Skip(reason) => Some(reason.as_str()),
            _ => None,
        });
        let says = "PVCs data-db-0, log-db-0 would be empty";
        assert!(reasons.clone().any(|reason| reason.contains(says)));
        assert!(
            reasons
                .clone()
                .any(|reason| reason.contains("must be restored first"))
        );
        // The user has recovered the data.
        let with_data = live(&[claim(), past[4].clone()]);
        let with_data =
            build_restore_plan(past.clone(), &with_data, &ObjectRestoreOptions::default());
        let cluster = "cluster.postgresql.cnpg.io/db".to_string();
        assert!(created(&with_data).contains(&cluster));
        let include = ObjectRestoreOptions {
            include: vec!["Cluster".into()],
            ..ObjectRestoreOptions::default()
        };
        assert!(created(&build_restore_plan(past, &live(&[]), &include)).contains(&cluster));
    }

    #[test]
    fn retained_volume_drops_old_claim_uid() {
        let past = vec![database(), claim(), volume("Retain")];
        let released = build_restore_plan(
            past.clone(),
            &live(&[volume("Retain")]),
            &ObjectRestoreOptions::default(),
        );
        let patch = json!({"spec": {"claimRef": {"uid": null, "resourceVersion": null}}});
        assert_eq!(item(&released, "pv-1").action, ObjectAction::Patch(patch));
        assert_eq!(
            item(&released, "data-db-0").object["spec"]["volumeName"],
            "pv-1"
        );
        assert_eq!(item(&released, "db").object["spec"]["replicas"], 3);
        let gone = build_restore_plan(past, &live(&[]), &ObjectRestoreOptions::default());
        let back = item(&gone, "pv-1");
        assert_eq!(back.action, ObjectAction::Create);
        assert_eq!(
            back.object["spec"]["claimRef"],
            json!({"namespace": "shop", "name": "data-db-0"})
        );
        let place = |name: &str| gone.items.iter().position(|item| item.id.name == name);
        assert!(place("pv-1") < place("data-db-0") && place("data-db-0") < place("db"));
        // The volume is bound to another claim.
        let mut deferred = volume("Retain");
        deferred["spec"]["claimRef"]["name"] = "other".into();
        let other = build_restore_plan(
            vec![claim()],
            &live(&[deferred]),
            &ObjectRestoreOptions::default(),
        );
        assert!(item(&other, "data-db-0").is_empty_volume);
    }

    #[test]
    fn skips_controller_objects_but_restores_rollout_history() {
        let owner = |kind: &str, name: &str| {
            let version = if kind == "CronJob" {
                "batch/v1"
            } else {
                "apps/v1"
            };
            json!({"ownerReferences": [{"apiVersion": version, "kind": kind, "name": name, "uid": "old", "controller": true}]})
        };
        let past = vec![
            object(
                "apps/v1",
                "Deployment",
                "web",
                json!({"spec": {"replicas": 2}}),
            ),
            object(
                "apps/v1",
                "ReplicaSet",
                "web-1",
                json!({"metadata": owner("Deployment", "web"), "spec": {"replicas": 2}}),
            ),
            object(
                "v1",
                "Pod",
                "web-1-a",
                json!({"metadata": owner("ReplicaSet", "web-1")}),
            ),
            object(
                "v1",
                "Pod",
                "alone",
                json!({"spec": {"nodeName": "node-1"}}),
            ),
            object(
                "v1",
                "Pod",
                "orphan",
                json!({"metadata": owner("ReplicaSet", "gone")}),
            ),
            object(
                "batch/v1",
                "Job",
                "done",
                json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}}),
            ),
            object("v1", "ConfigMap", "kube-root-ca.crt", json!({})),
            object("v1", "Event", "event", json!({})),
            object(
                "v1",
                "Service",
                "web",
                json!({"spec": {"selector": {"app": "web"}}}),
            ),
            object("v1", "Endpoints", "web", json!({})),
            object("cluster.x-k8s.io/v1", "Machine", "machine", json!({})),
        ];
        let plan = build_restore_plan(past.clone(), &live(&[]), &ObjectRestoreOptions::default());
        let created = plan
            .items
            .iter()
            .filter(|item| item.action == ObjectAction::Create);
        let created: Vec<_> = created.map(|item| item.id.name.as_str()).collect();
        // The ReplicaSet is created before the Deployment that adopts it.
        assert_eq!(created, ["web", "web-1", "alone", "orphan", "web"]);
        assert_eq!(item(&plan, "web-1").object["spec"]["replicas"], 0);
        assert_eq!(item(&plan, "alone").object["spec"], json!({}));
        let include = ObjectRestoreOptions {
            include: vec!["machine".into()],
            ..ObjectRestoreOptions::default()
        };
        let plan = super::build_restore_plan(past, &live(&[]), &include);
        assert_eq!(item(&plan, "machine").action, ObjectAction::Create);
    }

    #[test]
    fn existing_objects_change_only_with_overwrite() {
        let flux = json!({"labels": {"kustomize.toolkit.fluxcd.io/name": "apps"}});
        let data = json!({"data": {"a": "1"}, "metadata": flux});
        let old = object("v1", "ConfigMap", "web", data);
        // Kubernetes creates this account in every new namespace.
        let account = object("v1", "ServiceAccount", "default", json!({}));
        let live = live(&[old.clone(), account.clone()]);
        let secrets = json!({"imagePullSecrets": [{"name": "registry"}]});
        let with_secrets = object("v1", "ServiceAccount", "default", secrets);
        let past = vec![old.clone(), with_secrets];
        let kept = build_restore_plan(past, &live, &ObjectRestoreOptions::default());
        assert!(matches!(item(&kept, "web").action, ObjectAction::Skip(_)));
        let ObjectAction::Patch(patch) = &item(&kept, "default").action else {
            panic!("{kept:?}");
        };
        assert_eq!(patch["imagePullSecrets"][0]["name"], "registry");
        let same = build_restore_plan(vec![account], &live, &ObjectRestoreOptions::default());
        assert!(matches!(
            item(&same, "default").action,
            ObjectAction::Skip(_)
        ));
        let options = ObjectRestoreOptions {
            overwrite: true,
            ..ObjectRestoreOptions::default()
        };
        let mut other = old.clone();
        other["data"]["a"] = "2".into();
        let changed = build_restore_plan(vec![other], &live, &options);
        assert_eq!(item(&changed, "web").action, ObjectAction::Overwrite);
    }
}
