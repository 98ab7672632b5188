//! Tests that complete plans rerun no task and start no workload without its data.

use super::{
    ObjectAction, ObjectId, ObjectRestoreOptions, ObjectRestorePlan, PlanItem, build_restore_plan,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

fn object(api_version: &str, kind: &str, name: &str, rest: Value) -> Value {
    let mut object = rest;
    object["apiVersion"] = api_version.into();
    object["kind"] = kind.into();
    object["metadata"]["name"] = name.into();
    if kind != "PersistentVolume" {
        object["metadata"]["namespace"] = "shop".into();
    }
    object
}

fn volume(policy: &str) -> Value {
    let claim = json!({"namespace": "shop", "name": "data-db-0", "uid": "old"});
    let spec = json!({"persistentVolumeReclaimPolicy": policy, "claimRef": claim, "nfs": {"server": "files", "path": "/a"}});
    let rest = json!({"spec": spec, "status": {"phase": "Bound"}});
    object("v1", "PersistentVolume", "pv-1", rest)
}

fn claim(volume: &str) -> Value {
    let rest = json!({"spec": {"volumeName": volume}});
    object("v1", "PersistentVolumeClaim", "data-db-0", rest)
}

fn database() -> Value {
    let spec = json!({"replicas": 3, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
    object("apps/v1", "StatefulSet", "db", json!({"spec": spec}))
}

fn scaler() -> Value {
    let spec = json!({"scaleTargetRef": {"kind": "StatefulSet", "name": "db"}});
    object(
        "keda.sh/v1alpha1",
        "ScaledObject",
        "db",
        json!({"spec": spec}),
    )
}

fn planned(past: &[Value], live: &[Value], include: &[&str], overwrite: bool) -> ObjectRestorePlan {
    let live: BTreeMap<_, _> = live
        .iter()
        .map(|one| (ObjectId::from_object(one), one.clone()))
        .collect();
    let options = ObjectRestoreOptions {
        overwrite,
        include: include.iter().map(ToString::to_string).collect(),
        ..ObjectRestoreOptions::default()
    };
    build_restore_plan(past.to_vec(), &live, &options)
}

fn item<'p>(plan: &'p ObjectRestorePlan, kind: &str) -> &'p PlanItem {
    plan.items.iter().find(|item| item.id.kind == kind).unwrap()
}

fn is_left_out(item: &PlanItem) -> bool {
    matches!(item.action, ObjectAction::Skip(_))
}

#[test]
fn one_shot_requests_are_skipped_with_include_hint() {
    let restore = object("db.example/v1", "Restore", "of-monday", json!({}));
    let done = json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}});
    let past = [restore, object("batch/v1", "Job", "migrate", done)];
    let without = planned(&past, &[], &[], false);
    for (kind, command) in [
        (
            "Restore",
            "lifeboat restore restore.db.example/of-monday -n shop --include Restore",
        ),
        (
            "Job",
            "lifeboat restore job.batch/migrate -n shop --include Job",
        ),
    ] {
        let left = item(&without, kind);
        assert!(
            is_left_out(left) && left.notes[0].contains(command),
            "{left:?}"
        );
        assert_eq!(
            item(&planned(&past, &[], &[kind], false), kind).action,
            ObjectAction::Create
        );
    }
}

#[test]
fn autoscalers_do_not_start_paused_workloads() {
    let hpa = json!({"spec": {"minReplicas": 0, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db"}}});
    let hpa = object("autoscaling/v2", "HorizontalPodAutoscaler", "db", hpa);
    let past = [database(), claim("pv-1"), volume("Delete"), scaler(), hpa];
    let all_gone = planned(&past, &[], &[], false);
    assert_eq!(item(&all_gone, "StatefulSet").object["spec"]["replicas"], 0);
    let paused = &item(&all_gone, "ScaledObject").object["metadata"]["annotations"];
    assert_eq!(paused["autoscaling.keda.sh/paused-replicas"], "0");
    let least = &item(&all_gone, "HorizontalPodAutoscaler").object["spec"]["minReplicas"];
    assert_eq!(*least, 1);
    // An existing autoscaler would act immediately, so it is paused first.
    let with_scaler = planned(&past[..3], &[scaler()], &[], false);
    let place = |kind: &str| with_scaler.items.iter().position(|one| one.id.kind == kind);
    assert!(place("ScaledObject") < place("StatefulSet"));
    assert!(matches!(
        item(&with_scaler, "ScaledObject").action,
        ObjectAction::Patch(_)
    ));
    // If the data is retained, nothing is paused.
    let kept = planned(
        &[database(), claim("pv-1"), volume("Retain"), scaler()],
        &[],
        &[],
        false,
    );
    assert_eq!(item(&kept, "StatefulSet").object["spec"]["replicas"], 3);
    assert!(item(&kept, "ScaledObject").notes.is_empty());
}

#[test]
fn statefulset_waits_for_absent_claims() {
    let alone = planned(
        &[database(), volume("Retain")],
        &[volume("Retain")],
        &[],
        false,
    );
    let set = item(&alone, "StatefulSet");
    assert_eq!(set.object["spec"]["replicas"], 0);
    assert!(
        set.notes[0].contains("lifeboat restore pvc/data-db-0 -n shop"),
        "{:?}",
        set.notes
    );
    let with_claim = planned(
        &[database(), volume("Retain")],
        &[volume("Retain"), claim("pv-1")],
        &[],
        false,
    );
    assert_eq!(
        item(&with_claim, "StatefulSet").object["spec"]["replicas"],
        3
    );
}

#[test]
fn recreated_claim_is_never_overwritten() {
    let past = [database(), claim("pv-1"), volume("Retain")];
    for overwrite in [false, true] {
        let plan = planned(&past, &[claim("new"), volume("Retain")], &[], overwrite);
        let claim = item(&plan, "PersistentVolumeClaim");
        assert!(
            is_left_out(claim) && claim.notes[0].contains("volume pv-1"),
            "{claim:?}"
        );
        assert_eq!(item(&plan, "StatefulSet").object["spec"]["replicas"], 0);
    }
    // The old disk is gone, so the claim keeps the new one.
    let plan = planned(
        &[claim("pv-1"), volume("Delete")],
        &[claim("new")],
        &[],
        true,
    );
    let claim = item(&plan, "PersistentVolumeClaim");
    assert_eq!(claim.action, ObjectAction::Skip("unchanged".into()));
}

#[test]
fn disk_of_terminating_claim_is_retained() {
    let mut going = claim("pv-1");
    going["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    let plan = planned(
        &[claim("pv-1"), volume("Delete")],
        &[going, volume("Delete")],
        &[],
        false,
    );
    assert!(is_left_out(item(&plan, "PersistentVolumeClaim")));
    let patch = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    assert_eq!(
        item(&plan, "PersistentVolume").action,
        ObjectAction::Patch(patch)
    );
}

#[test]
fn operators_adopt_retained_disks() {
    let kafka = object(
        "kafka.strimzi.io/v1",
        "Kafka",
        "events",
        json!({"status": {"clusterId": "abc"}}),
    );
    let mut owned = claim("pv-1");
    owned["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "postgresql.cnpg.io/v1", "kind": "Cluster", "name": "db"}]);
    let plan = planned(&[kafka, owned, volume("Retain")], &[], &[], false);
    let kafka = item(&plan, "Kafka");
    assert_eq!(kafka.status, Some(json!({"clusterId": "abc"})));
    let annotations = &kafka.object["metadata"]["annotations"];
    assert_eq!(annotations["strimzi.io/pause-reconciliation"], "true");
    assert!(item(&plan, "PersistentVolumeClaim").owners.is_empty());
}

#[test]
fn inferred_owner_waits_for_data() {
    let fields = json!({"f:spec": {"f:template": {}}});
    let by = |manager: &str| json!({"managedFields": [{"manager": manager, "fieldsV1": fields}]});
    let resource = |manager: &str| {
        let metadata = json!({"metadata": by(manager)});
        object("acid.zalan.do/v1", "postgresql", "db", metadata)
    };
    let mut made = database();
    made["metadata"]["managedFields"] = by("postgres-operator")["managedFields"].clone();
    let past = |manager: &str| {
        [
            resource(manager),
            made.clone(),
            claim("pv-1"),
            volume("Delete"),
        ]
    };
    let waits = planned(&past("postgres-operator"), &[], &[], false);
    assert!(waits.items.iter().all(is_left_out));
    // A matching name alone does not imply ownership.
    let other = planned(&past("kubectl-create"), &[], &[], false);
    assert_eq!(item(&other, "postgresql").action, ObjectAction::Create);
}

#[test]
fn ephemeral_claims_are_skipped() {
    let mut scratch = claim("pv-1");
    scratch["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Pod", "name": "db", "controller": true}]);
    assert!(is_left_out(item(
        &planned(&[scratch], &[], &[], false),
        "PersistentVolumeClaim"
    )));
}

#[test]
fn terminating_objects_are_skipped_with_retry_hint() {
    let service = || object("v1", "Service", "web", json!({"spec": {}}));
    let mut going = service();
    going["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    let plan = planned(&[service()], &[going], &[], false);
    let service = item(&plan, "Service");
    assert!(is_left_out(service) && service.notes[0].contains("run this command again"));
}

#[test]
fn workload_does_not_start_on_different_volume() {
    let mut stopped = database();
    stopped["spec"]["replicas"] = 0.into();
    let past = [database(), claim("pv-1"), volume("Delete")];
    let plan = planned(&past, &[stopped, claim("new")], &[], true);
    let database = item(&plan, "StatefulSet");
    assert!(is_left_out(database) && database.notes[0].contains("a different volume"));
}

/// Returns the claim or the volume of the second replica.
fn second_replica(kind: &str) -> Value {
    let mut object = match kind {
        "claim" => claim("pv-2"),
        _ => volume("Retain"),
    };
    match kind {
        "claim" => object["metadata"]["name"] = "data-db-1".into(),
        _ => {
            object["metadata"]["name"] = "pv-2".into();
            object["spec"]["claimRef"]["name"] = "data-db-1".into();
            object["spec"]["nfs"]["path"] = "/b".into();
        }
    }
    object
}

#[test]
fn paused_statefulset_lists_all_absent_claims() {
    let past = [database(), volume("Retain"), second_replica("volume")];
    let plan = planned(&past, &[], &[], false);
    let note = &item(&plan, "StatefulSet").notes[0];
    let command = "lifeboat restore pvc/data-db-0 pvc/data-db-1 -n shop";
    assert!(note.contains(command), "{note}");
}

#[test]
fn no_scale_up_with_absent_claim() {
    let mut scaled = database();
    scaled["spec"]["replicas"] = 1.into();
    let past = [
        database(),
        claim("pv-1"),
        volume("Retain"),
        second_replica("volume"),
    ];
    let live = [
        scaled,
        claim("pv-1"),
        volume("Retain"),
        second_replica("volume"),
    ];
    let plan = planned(&past, &live, &[], true);
    let set = item(&plan, "StatefulSet");
    assert!(is_left_out(set), "{set:?}");
    assert!(
        set.notes[0].contains("lifeboat restore pvc/data-db-1"),
        "{set:?}"
    );
}

#[test]
fn recreated_claim_warns_of_lost_data() {
    let past = [claim("pv-1"), volume("Delete")];
    let plan = planned(&past, &[claim("pv-9")], &[], false);
    let claim = item(&plan, "PersistentVolumeClaim");
    assert!(
        claim.notes[0].contains("without its original data"),
        "{claim:?}"
    );
}

#[test]
fn recreated_deployment_skips_old_replica_sets() {
    let owner =
        json!([{"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "controller": true}]);
    let metadata = json!({"metadata": {"ownerReferences": owner}});
    let old = object("apps/v1", "ReplicaSet", "web-1", metadata);
    let web = object(
        "apps/v1",
        "Deployment",
        "web",
        json!({"spec": {"replicas": 1}}),
    );
    let with_it = planned(&[web.clone(), old.clone()], &[], &[], false);
    assert_eq!(item(&with_it, "ReplicaSet").action, ObjectAction::Create);
    let made_again = planned(&[web.clone(), old], &[web], &[], true);
    assert!(is_left_out(item(&made_again, "ReplicaSet")));
}

#[test]
fn no_scale_up_on_recreated_claim() {
    let mut stopped = database();
    stopped["spec"]["replicas"] = 0.into();
    let past = [database(), volume("Retain")];
    let plan = planned(&past, &[stopped, claim("new")], &[], true);
    let set = item(&plan, "StatefulSet");
    assert!(is_left_out(set) && set.notes[0].contains("a different volume"));
}

#[test]
fn disk_of_terminating_volume_is_retained() {
    let mut going = volume("Delete");
    going["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    let options = ObjectRestoreOptions {
        volumes: vec!["pv-1".into()],
        ..ObjectRestoreOptions::default()
    };
    let live = BTreeMap::from([(ObjectId::from_object(&going), going)]);
    let plan = build_restore_plan(vec![volume("Delete")], &live, &options);
    let patch = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    assert_eq!(
        item(&plan, "PersistentVolume").action,
        ObjectAction::Patch(patch)
    );
}
