//! Builds the restore plan, deciding for each object whether to create, change or skip it.

use super::advice::{included, new_token, objects_of_crd, objects_of_namespace, paused};
use super::existing::{CHANGED_BY, Overwriting};
use super::item::{Action, Item, item_of};
use super::metadata::clean;
use super::named_volumes::named_volumes;
use super::order::step;
use super::volumes::{Volume, Volumes, is_being_deleted, keep_binding, prepare_claim, used_claim};
use super::{kinds, operators, scalers};
use crate::plan::database_bootstrap::without_restore;
use crate::plan::object_id::{Id, text};
use crate::plan::options::Wishes;
use crate::plan::paused_workloads::{Held, Start, moved, scalers_of};
use crate::plan::{one_shot_requests, skipped};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    /// Items in the order in which they are applied.
    pub items: Vec<Item>,
    pub overwriting: Overwriting,
}

/// Plans the restore of `past`, the objects at the restore point plus the PersistentVolumes of
/// their claims.
///
/// `live` holds those of them that currently exist, all PersistentVolumes, and the autoscalers in
/// their namespaces.
#[must_use]
pub fn plan(past: Vec<Value>, live: &BTreeMap<Id, Value>, wishes: &Wishes) -> Plan {
    let (volumes, mut past): (Vec<_>, Vec<_>) = past
        .into_iter()
        .partition(|object| Id::of(object).is("", "PersistentVolume"));
    let of_now = live.iter().filter(|(id, _)| id.is("", "PersistentVolume"));
    let volumes = Volumes::new(of_now.map(|(_, volume)| volume), volumes.iter());
    past.sort_by_cached_key(|object| {
        let id = Id::of(object);
        (step(&id), id)
    });
    let ids: BTreeSet<_> = past.iter().map(Id::of).collect();
    let comes_back = |id: &Id| ids.contains(id) || live.contains_key(id);
    let selecting: BTreeSet<_> = past
        .iter()
        .chain(live.values())
        .filter(|object| {
            Id::of(object).is("", "Service") && object.pointer("/spec/selector").is_some()
        })
        .map(|service| {
            let id = Id::of(service);
            (id.namespace, id.name)
        })
        .collect();
    let has_selector = |id: &Id| selecting.contains(&(id.namespace.clone(), id.name.clone()));
    let mut fates = fates(&past, live, &volumes, wishes);
    let held = Held::new(&fates, live, &volumes);
    let mut waiting = operators::waiting(&past, live, &held.without_data(), wishes);
    let with_workloads = owners_of_workloads(&past);
    let moved = moved(&past, live);
    let mut stopped = BTreeSet::new();
    let mut plan = Plan {
        overwriting: Overwriting::new(past.iter().chain(live.values()), wishes),
        ..Plan::default()
    };
    for mut object in past {
        let id = Id::of(&object);
        let now = live.get(&id);
        let is_live = |id: &Id| live.contains_key(id);
        let others = skipped::Others {
            has_service_selector: &has_selector,
            comes_back: &comes_back,
            is_live: &is_live,
        };
        let reason = skipped::reason(&object, &id, wishes, &others);
        let is_request = one_shot_requests::is_request(&object, &id, with_workloads.contains(&id));
        let mut notes = Vec::new();
        let action = match (reason, now) {
            (Some(reason), _) => Action::LeaveOut(reason.into()),
            (None, now)
                if is_request && !wishes.includes(&id) && (now.is_none() || wishes.overwrite) =>
            {
                notes.push(format!(
                    "one-off task that would run again if restored. To restore it anyway, run: {}",
                    included(&id)
                ));
                Action::LeaveOut("would run again".into())
            }
            (None, now) => match (fates.get(&id), waiting.remove(&id), now) {
                (Some(Volume::Waits { reason, .. }), _, _) => {
                    notes.push(reason.clone());
                    Action::LeaveOut("data must be recovered manually".into())
                }
                (_, Some(reason), _) => Action::LeaveOut(reason),
                (_, None, None) => Action::Create,
                (_, None, Some(found)) if is_being_deleted(found) => {
                    notes.push(
                        "still terminating; wait for the deletion to finish, then run this \
                         command again"
                            .into(),
                    );
                    Action::LeaveOut("still terminating".into())
                }
                (_, None, Some(_))
                    if wishes.overwrite
                        && !wishes.whole
                        && used_claim(&object, &id, &moved).is_some() =>
                {
                    let claim = used_claim(&object, &id, &moved).unwrap_or_default();
                    notes.push(format!(
                        "PVC {claim} is now bound to a different volume, which may not contain \
                         the original data. Check that volume, then update the workload manually \
                         or use --overwrite=all"
                    ));
                    Action::LeaveOut("now uses a different volume".into())
                }
                (_, None, Some(found))
                    if wishes.overwrite && held.more_pods(&object, found, &id).is_some() =>
                {
                    notes.extend(held.more_pods(&object, found, &id));
                    Action::LeaveOut("volume data is missing".into())
                }
                (_, None, Some(account)) if id.is("", "ServiceAccount") && !wishes.overwrite => {
                    let patch = kinds::account_patch(&object);
                    match kinds::has(account, &patch) {
                        true => Action::LeaveOut("unchanged".into()),
                        false => Action::Patch(patch),
                    }
                }
                (_, None, Some(found)) => {
                    let stays = plan.overwriting.reason_to_stay(&object, found, wishes);
                    let by_programs = stays.iter().filter(|why| why.starts_with(CHANGED_BY));
                    notes.extend(by_programs.filter(|_| wishes.overwrite).map(|why| {
                        format!("{why}. To revert those changes too, use --overwrite=all")
                    }));
                    stays.map_or(Action::Overwrite, Action::LeaveOut)
                }
            },
        };
        let is_claim = id.is("", "PersistentVolumeClaim");
        notes.extend(
            now.filter(|_| is_claim)
                .and_then(|now| volumes.lost_of(&object, now)),
        );
        let taken = clean(&mut object);
        if now.is_none() {
            kinds::prepare(&mut object, &id, !taken.owners.is_empty());
        }
        let mut item = Item {
            action,
            object,
            notes,
            is_empty_volume: false,
            managed_fields: taken.managed_fields,
            owners: match operators::adopts(&id, &taken.owners) {
                true => Vec::new(),
                false => taken.owners,
            },
            status: None,
            id,
        };
        match item.action {
            Action::Create => {
                item.notes.extend(objects_of_crd(&item));
                item.notes.extend(new_token(&item));
                item.notes.extend(objects_of_namespace(&item, &ids));
                let restores = without_restore(&mut item.object, &item.id);
                item.notes.extend(restores);
                if let Some((status, note)) =
                    operators::pause(&mut item.object, &item.id, taken.status.as_ref())
                {
                    item.status = Some(status);
                    item.notes.push(note);
                }
                start_later(&mut item, &held, wishes, live, &mut plan, &mut stopped);
            }
            Action::Overwrite if item.id.is("", "PersistentVolumeClaim") => {
                if let Some(now) = now {
                    keep_binding(&mut item.object, now);
                }
            }
            _ => {}
        }
        let keeps_status = wishes.with_status && item.id.is_custom();
        item.status = taken.status.filter(|_| keeps_status).or(item.status);
        if matches!(item.action, Action::Create | Action::Overwrite)
            && scalers::target(&item.object, &item.id).is_some_and(|one| stopped.contains(&one))
            && let Some((patch, end)) = scalers::hold(&item.object, &item.id)
        {
            scalers::add(&mut item.object, &patch);
            item.notes.push(paused(&end));
        }
        if let Some(volume) = fates.remove(&item.id) {
            take_volume(&mut item, volume, &mut plan);
        }
        plan.items.push(item);
    }
    let named = named_volumes(wishes, &volumes, &plan.items);
    plan.items.extend(named);
    plan
}

/// Decides what happens to the volume of each claim.
fn fates(
    past: &[Value],
    live: &BTreeMap<Id, Value>,
    volumes: &Volumes<'_>,
    wishes: &Wishes,
) -> BTreeMap<Id, Volume> {
    let claims = past.iter().map(|object| (Id::of(object), object));
    let claims = claims.filter(|(id, _)| id.is("", "PersistentVolumeClaim"));
    let fate = |(id, claim): (Id, &Value)| {
        let now = live.get(&id);
        let fate = match volumes.of(claim, now) {
            // `--include` never gives up a disk that can still be saved.
            Volume::Waits {
                endangered: None, ..
            } if now.is_none() && wishes.includes(&id) => {
                Volume::Empty("requested with --include".into())
            }
            fate => fate,
        };
        (id, fate)
    };
    claims.map(fate).collect()
}

/// Returns the owners of long-running workloads and Services.
fn owners_of_workloads(past: &[Value]) -> BTreeSet<Id> {
    let lasts = |id: &Id| {
        let kinds = [
            "Deployment",
            "StatefulSet",
            "DaemonSet",
            "ReplicaSet",
            "Service",
        ];
        kinds.contains(&id.kind.as_str())
    };
    let workloads = past.iter().map(|object| (Id::of(object), object));
    let owners = workloads
        .filter(|(id, _)| lasts(id))
        .flat_map(|(id, object)| {
            let references = object.pointer("/metadata/ownerReferences");
            let references = references.and_then(Value::as_array).into_iter().flatten();
            references
                .flat_map(|reference| id.owners(reference))
                .collect::<Vec<_>>()
        });
    owners.collect()
}

/// Pauses a workload whose data is missing, and any autoscalers that would start it.
fn start_later(
    item: &mut Item,
    held: &Held,
    wishes: &Wishes,
    live: &BTreeMap<Id, Value>,
    plan: &mut Plan,
    stopped: &mut BTreeSet<Id>,
) {
    match held.stop(&mut item.object, &item.id, wishes) {
        Start::Now => {}
        Start::Never(reason) => item.action = Action::LeaveOut(reason),
        Start::Later(note) => {
            item.notes.extend(note);
            for (id, named, patch, end) in scalers_of(&item.id, live) {
                let mut scaler = item_of(id, Action::Patch(patch), named);
                scaler.notes.push(paused(&end));
                plan.items.push(scaler);
            }
            stopped.insert(item.id.clone());
        }
    }
}

/// Adds the volume changes that a claim needs first, and notes what happens to its data.
fn take_volume(item: &mut Item, volume: Volume, plan: &mut Plan) {
    let mut add = |name: &str, action: Action, object: Value, note: String| {
        let mut volume = item_of(Id::of_volume(name), action, object);
        volume.notes.push(note);
        plan.items.push(volume);
    };
    if let Volume::Waits {
        endangered: Some(name),
        ..
    } = &volume
    {
        let patch = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
        let note = "reclaim policy will be set to Retain to preserve the data".to_string();
        add(name, Action::Patch(patch), Value::Null, note);
    }
    if item.action != Action::Create {
        return;
    }
    prepare_claim(&mut item.object, &volume);
    let of_claim = format!("holds the data for PVC {}", item.id.name);
    match volume {
        Volume::New | Volume::Own | Volume::Waits { .. } => {}
        Volume::Empty(reason) => {
            item.notes
                .push(format!("warning: the volume will be empty ({reason})"));
            item.is_empty_volume = true;
        }
        Volume::Kept { name, patch, note } => {
            item.notes.push(note);
            if let Some(patch) = patch {
                add(&name, Action::Patch(patch), Value::Null, of_claim);
            }
        }
        Volume::Back { volume } => {
            let name = text(&volume, "/metadata/name").to_string();
            item.notes.push(format!(
                "PersistentVolume {name} will be recreated; its reclaim policy was Retain, so its \
                 data should still exist"
            ));
            add(&name, Action::Create, volume, of_claim);
        }
    }
}

/// Strips server-assigned fields so that `kubectl create` accepts the object.
pub fn without_old_life(object: &mut Value) {
    let id = Id::of(object);
    clean(object);
    // No owner will set the replica count, so keep it.
    kinds::prepare(object, &id, false);
    if id.is("", "PersistentVolumeClaim") {
        prepare_claim(object, &Volume::New);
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

    fn live(objects: &[Value]) -> BTreeMap<Id, Value> {
        objects
            .iter()
            .map(|object| (Id::of(object), object.clone()))
            .collect()
    }

    fn item<'p>(plan: &'p Plan, name: &str) -> &'p Item {
        plan.items.iter().find(|item| item.id.name == name).unwrap()
    }

    #[test]
    fn a_database_whose_disk_is_gone_does_not_start_on_an_empty_one() {
        let plan = plan(
            vec![database(), claim(), volume("Delete")],
            &live(&[]),
            &Wishes::default(),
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
    fn nothing_else_starts_on_an_empty_volume_either() {
        let pods = json!({"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data-db-0"}}]});
        let spec = json!({"spec": {"replicas": 2, "template": {"spec": pods}}});
        let set = |kind: &str| object("apps/v1", kind, kind, spec.clone());
        let past = vec![set("ReplicaSet"), set("DaemonSet"), claim()];
        let plan = plan(past, &live(&[]), &Wishes::default());
        assert_eq!(item(&plan, "ReplicaSet").object["spec"]["replicas"], 0);
        let daemons = &item(&plan, "DaemonSet").action;
        assert!(matches!(daemons, Action::LeaveOut(_)), "{daemons:?}");
    }

    #[test]
    fn a_database_with_an_operator_waits_for_its_data() {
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
        let gone = plan(past.clone(), &live(&[]), &Wishes::default());
        let created = |plan: &Plan| -> Vec<String> {
            let items = plan.items.iter();
            let created = items.filter(|item| item.action == Action::Create);
            created.map(|item| item.id.to_string()).collect()
        };
        assert_eq!(created(&gone), ["secret/password"]);
        let reasons = gone.items.iter().filter_map(|item| match &item.action {
            Action::LeaveOut(reason) => Some(reason.as_str()),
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
        let with_data = plan(past.clone(), &with_data, &Wishes::default());
        let cluster = "cluster.postgresql.cnpg.io/db".to_string();
        assert!(created(&with_data).contains(&cluster));
        let include = Wishes {
            include: vec!["Cluster".into()],
            ..Wishes::default()
        };
        assert!(created(&plan(past, &live(&[]), &include)).contains(&cluster));
    }

    #[test]
    fn a_volume_that_was_kept_never_comes_back_with_the_uid_of_its_old_claim() {
        let past = vec![database(), claim(), volume("Retain")];
        let released = plan(past.clone(), &live(&[volume("Retain")]), &Wishes::default());
        let patch = json!({"spec": {"claimRef": {"uid": null, "resourceVersion": null}}});
        assert_eq!(item(&released, "pv-1").action, Action::Patch(patch));
        assert_eq!(
            item(&released, "data-db-0").object["spec"]["volumeName"],
            "pv-1"
        );
        assert_eq!(item(&released, "db").object["spec"]["replicas"], 3);
        let gone = plan(past, &live(&[]), &Wishes::default());
        let back = item(&gone, "pv-1");
        assert_eq!(back.action, Action::Create);
        assert_eq!(
            back.object["spec"]["claimRef"],
            json!({"namespace": "shop", "name": "data-db-0"})
        );
        let place = |name: &str| gone.items.iter().position(|item| item.id.name == name);
        assert!(place("pv-1") < place("data-db-0") && place("data-db-0") < place("db"));
        // The volume is bound to another claim.
        let mut taken = volume("Retain");
        taken["spec"]["claimRef"]["name"] = "other".into();
        let other = plan(vec![claim()], &live(&[taken]), &Wishes::default());
        assert!(item(&other, "data-db-0").is_empty_volume);
    }

    #[test]
    fn what_controllers_make_again_is_left_out_and_rollout_history_comes_back() {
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
        let plan = plan(past.clone(), &live(&[]), &Wishes::default());
        let created = plan
            .items
            .iter()
            .filter(|item| item.action == Action::Create);
        let created: Vec<_> = created.map(|item| item.id.name.as_str()).collect();
        // The ReplicaSet is created before the Deployment that adopts it.
        assert_eq!(created, ["web", "web-1", "alone", "orphan", "web"]);
        assert_eq!(item(&plan, "web-1").object["spec"]["replicas"], 0);
        assert_eq!(item(&plan, "alone").object["spec"], json!({}));
        let include = Wishes {
            include: vec!["machine".into()],
            ..Wishes::default()
        };
        let plan = super::plan(past, &live(&[]), &include);
        assert_eq!(item(&plan, "machine").action, Action::Create);
    }

    #[test]
    fn what_exists_stays_unless_a_person_wants_its_old_content() {
        let flux = json!({"labels": {"kustomize.toolkit.fluxcd.io/name": "apps"}});
        let data = json!({"data": {"a": "1"}, "metadata": flux});
        let old = object("v1", "ConfigMap", "web", data);
        // Kubernetes creates this account in every new namespace.
        let account = object("v1", "ServiceAccount", "default", json!({}));
        let live = live(&[old.clone(), account.clone()]);
        let secrets = json!({"imagePullSecrets": [{"name": "registry"}]});
        let with_secrets = object("v1", "ServiceAccount", "default", secrets);
        let past = vec![old.clone(), with_secrets];
        let kept = plan(past, &live, &Wishes::default());
        assert!(matches!(item(&kept, "web").action, Action::LeaveOut(_)));
        let Action::Patch(patch) = &item(&kept, "default").action else {
            panic!("{kept:?}");
        };
        assert_eq!(patch["imagePullSecrets"][0]["name"], "registry");
        let same = plan(vec![account], &live, &Wishes::default());
        assert!(matches!(item(&same, "default").action, Action::LeaveOut(_)));
        let wishes = Wishes {
            overwrite: true,
            ..Wishes::default()
        };
        let mut other = old.clone();
        other["data"]["a"] = "2".into();
        let changed = plan(vec![other], &live, &wishes);
        assert_eq!(item(&changed, "web").action, Action::Overwrite);
    }
}
