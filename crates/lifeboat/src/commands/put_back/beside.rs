//! What a plan must know beside the objects that come back: the claims and scalers of their namespaces, and whether the disks of lost volumes were kept.

use super::api::{Api, is_missing};
use super::past::Past;
use super::wanted::namespace_of;
use crate::cli::output;
use crate::commands::objects::in_cluster::NodesArgs;
use crate::commands::objects::in_cluster::{get_command, log_command};
use crate::commands::objects::which::{WhenArgs, WhichArgs};
use cluster_client::api_error_message;
use jiff::{SignedDuration, Timestamp};
use kube::Client;
use object_restore::plan::{Id, uses_claim, volumes_in_question};
use queries::BEFORE_DELETION;
use queries::line::{Event, Line};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use text::escape::counted;
use text::shell::ShellCommand;

/// What decides how many pods a workload has.
const SCALERS: [(&str, &str); 2] = [
    ("autoscaling/v2", "HorizontalPodAutoscaler"),
    ("keda.sh/v1alpha1", "ScaledObject"),
];

/// Adds the claims and scalers of the namespaces that exist and get workloads.
pub(super) async fn add_neighbours(
    api: &mut Api,
    past: &[Value],
    namespaces: &BTreeMap<String, bool>,
    live: &mut BTreeMap<Id, Value>,
) -> Result<(), kube::Error> {
    let get_workloads: BTreeSet<_> = past
        .iter()
        .filter(|object| {
            let has_pods = ["/spec/template", "/spec/jobTemplate", "/spec/containers"];
            has_pods.iter().any(|at| object.pointer(at).is_some())
        })
        .map(|object| Id::of(object).namespace)
        .collect();
    for namespace in get_workloads {
        if namespaces.get(&namespace) != Some(&true) {
            continue;
        }
        let claims = api.list_in(&namespace, "v1", "PersistentVolumeClaim");
        let mut found = claims.await?;
        for (version, kind) in SCALERS {
            match api.list_in(&namespace, version, kind).await {
                Ok(scalers) => found.extend(scalers),
                // Many people may change workloads, and not these.
                Err(error) => output::note(&format!(
                    "cannot check for {kind} objects that scale workloads in namespace \
                     {namespace}: {}",
                    api_error_message(&error)
                )),
            }
        }
        live.extend(found.into_iter().map(|object| (Id::of(&object), object)));
    }
    Ok(())
}

/// Adds the claims that custom resources had, with their volumes, and their Secrets. Without them, an operator would begin with an empty database, or with a new
/// password for the old one.
pub(super) async fn add_claims(
    nodes: &NodesArgs,
    client: &Client,
    past: &mut Past,
) -> anyhow::Result<()> {
    let (revision, at) = (past.revision, past.at);
    let past = &mut past.objects;
    let ids: BTreeSet<_> = past.iter().map(Id::of).collect();
    let namespaces: BTreeSet<_> = ids
        .iter()
        .filter(|id| id.is_custom() && !id.namespace.is_empty())
        .map(|id| id.namespace.clone())
        .collect();
    for namespace in namespaces {
        let claims = WhichArgs {
            what: vec!["statefulsets,persistentvolumeclaims,secrets,persistentvolumes".into()],
            namespace: Some(namespace),
            all_namespaces: false,
            selector: None,
        };
        // A second can decide whether a claim had its volume already.
        let exact = WhenArgs {
            at: None,
            at_revision: revision,
        };
        let about = WhenArgs {
            at: at.map(|at| at.to_string()),
            ..WhenArgs::default()
        };
        let known = match revision {
            Some(_) => nodes
                .ask(client, &get_command(&claims, &exact, "")?)
                .await
                .ok(),
            None => None,
        };
        let lines = match known {
            Some(lines) => lines,
            // Servers of older versions know only times.
            None => {
                nodes
                    .ask(client, &get_command(&claims, &about, "")?)
                    .await?
            }
        };
        let objects = lines.into_iter().filter_map(|line| match line {
            Line::Object { object, .. } => Some(object),
            _ => None,
        });
        let objects: Vec<_> = objects.collect();
        let is_owned = |object: &Value| {
            let id = Id::of(object);
            let owners = object.pointer("/metadata/ownerReferences");
            let owners = owners.and_then(Value::as_array).into_iter().flatten();
            let mut owners = owners.flat_map(|owner| id.owners(owner));
            owners.any(|owner| ids.contains(&owner))
        };
        // Their claims have no owner.
        let sets = objects
            .iter()
            .filter(|object| Id::of(object).kind == "StatefulSet" && is_owned(object));
        let sets: Vec<_> = sets.cloned().collect();
        let found = objects.into_iter().filter(|object| {
            let id = Id::of(object);
            let is_needed = match id.kind.as_str() {
                "PersistentVolume" => true,
                "PersistentVolumeClaim" if sets.iter().any(|set| uses_claim(set, &id)) => true,
                _ => is_owned(object),
            };
            is_needed && !ids.contains(&id)
        });
        past.extend(found);
    }
    Ok(())
}

/// Gives the volumes whose disks can still exist their last policy: a person may have set `Retain` after that moment. What is not known yet is left out.
pub(super) async fn add_last_volumes(
    nodes: &NodesArgs,
    client: &Client,
    past: &mut Vec<Value>,
    at: Option<Timestamp>,
    live: &BTreeMap<Id, Value>,
) -> anyhow::Result<()> {
    let names = volumes_in_question(past, live);
    let is_volume = |object: &Value, name: &str| {
        let id = Id::of(object);
        id.kind == "PersistentVolume" && id.group.is_empty() && id.name == *name
    };
    for name in &names {
        if past.iter().any(|object| is_volume(object, name)) {
            continue;
        }
        past.extend(last_state(nodes, client, name).await?);
    }
    if names.is_empty() {
        return Ok(());
    }
    let command = log_command(&which(&names));
    let lines = nodes.ask(client, &command).await?;
    let since = lines.iter().find_map(|line| match line {
        Line::Reach { since, .. } => Some(*since),
        _ => None,
    });
    let is_in_log = since.is_some_and(|since| at.is_some_and(|at| at >= since));
    for name in &names {
        let is_of_volume = |event: &&Event| event.name.rsplit(' ').next() == Some(name);
        // The newest change is the first one.
        let events = lines.iter().filter_map(|line| match line {
            Line::Event(event) => Some(event),
            _ => None,
        });
        let events: Vec<_> = events.filter(is_of_volume).collect();
        if is_in_log && !events.iter().any(|event| event.what == "deleted") {
            past.retain(|object| !is_volume(object, name));
        }
        let fields = events.iter().flat_map(|event| &event.fields);
        let mut policy = fields
            .filter(|change| change.field == "spec.persistentVolumeReclaimPolicy")
            .find_map(|change| change.to.clone());
        // The first change in the log does not say what it was.
        let is_unsure = events.iter().any(|event| event.what.contains("unknown"));
        if policy.is_none() && is_unsure {
            let last = last_state(nodes, client, name).await?;
            let last = last.and_then(|volume| {
                volume
                    .pointer("/spec/persistentVolumeReclaimPolicy")
                    .cloned()
            });
            policy = last;
        }
        let volume = past.iter_mut().find(|object| is_volume(object, name));
        let spec = volume.and_then(|one| one.get_mut("spec")?.as_object_mut());
        if let (Some(policy), Some(spec)) = (policy, spec) {
            spec.insert("persistentVolumeReclaimPolicy".into(), policy);
        }
    }
    Ok(())
}

/// A volume as it was before its deletion. `None` if nobody knows.
async fn last_state(
    nodes: &NodesArgs,
    client: &Client,
    name: &String,
) -> anyhow::Result<Option<Value>> {
    let when = WhenArgs {
        at: Some(BEFORE_DELETION.into()),
        ..WhenArgs::default()
    };
    let command = get_command(&which([name]), &when, "")?;
    let lines = nodes.ask(client, &command).await.unwrap_or_default();
    Ok(lines.into_iter().find_map(|line| match line {
        Line::Object { object, .. } => Some(object),
        _ => None,
    }))
}

fn which<'n>(volumes: impl IntoIterator<Item = &'n String>) -> WhichArgs {
    let volumes = volumes.into_iter();
    WhichArgs {
        what: volumes
            .map(|name| format!("persistentvolume/{name}"))
            .collect(),
        namespace: None,
        all_namespaces: false,
        selector: None,
    }
}

/// What a person should know who brings a namespace back that was made again and deleted again: the first deletion took more.
pub(super) async fn earlier_deletion(
    nodes: &NodesArgs,
    client: &Client,
    asked: &WhichArgs,
    at: Option<Timestamp>,
) -> Option<String> {
    let (name, at) = (namespace_of(asked)?, at?);
    let namespace = WhichArgs {
        what: vec![format!("namespace/{name}")],
        namespace: None,
        all_namespaces: false,
        selector: None,
    };
    let lines = nodes.ask(client, &log_command(&namespace)).await.ok()?;
    // The newest change is the first one.
    let marks = lines.iter().filter_map(|line| match line {
        Line::Event(event) => event.fields.iter().find_map(|change| {
            let is_mark = change.field == "metadata.deletionTimestamp";
            change
                .to
                .as_ref()?
                .as_str()?
                .parse::<Timestamp>()
                .ok()
                .filter(|_| is_mark)
        }),
        _ => None,
    });
    // That of this deletion is known to the second.
    let mut earlier = marks.filter(|mark| at.duration_since(*mark) > SignedDuration::from_secs(2));
    let before = earlier.next()?;
    let before = before.checked_sub(SignedDuration::from_secs(1)).ok()?;
    let command = ShellCommand::new("kubectl lifeboat restore")
        .arg(format!("namespace/{name}"))
        .option("--at", before);
    Some(format!(
        "namespace {name} was deleted more than once, so this plan may not include all of its \
         original objects. To restore it as it was before the earlier deletion, run: {command}"
    ))
}

/// What a person should know whose namespace was emptied before it was deleted: it comes back as it was then.
pub(super) async fn emptied_before(
    nodes: &NodesArgs,
    client: &Client,
    asked: &WhichArgs,
    past: &Past,
) -> Option<String> {
    const WITHIN: SignedDuration = SignedDuration::from_hours(1);
    const KINDS: &str =
        "deployments,statefulsets,daemonsets,services,configmaps,secrets,persistentvolumeclaims";
    let (name, at) = (namespace_of(asked)?, past.at?);
    let content = WhichArgs {
        what: vec![KINDS.into()],
        namespace: Some(name.clone()),
        all_namespaces: false,
        selector: None,
    };
    let lines = nodes.ask(client, &log_command(&content)).await.ok()?;
    let names: BTreeSet<_> = past.objects.iter().map(|one| Id::of(one).name).collect();
    let deleted = lines.iter().filter_map(|line| match line {
        Line::Event(event) if event.what == "deleted" => {
            let ago = at.duration_since(event.at?);
            let (kind, place) = event.name.split_once(' ')?;
            let object = place.rsplit('/').next()?;
            let is_near = (SignedDuration::ZERO..WITHIN).contains(&ago);
            (is_near && !names.contains(object)).then(|| kind.to_string())
        }
        _ => None,
    });
    let deleted: Vec<_> = deleted.collect();
    let kinds: BTreeSet<_> = deleted.iter().cloned().collect();
    let what = Vec::from_iter(kinds).join(",");
    let command = ShellCommand::new("kubectl lifeboat restore")
        .arg(what)
        .option("-n", name);
    (!deleted.is_empty()).then(|| {
        format!(
            "the change log shows {} in this namespace in the hour before the recovery point. \
             The deleted objects are not in this plan. To restore them as well, run: {command}",
            counted(deleted.len(), "other deletion")
        )
    })
}

/// The applications of Argo CD that the person may read.
pub(super) async fn applications(api: &mut Api) -> Vec<Value> {
    let (version, kind) = ("argoproj.io/v1alpha1", "Application");
    let all = api.list("/apis/argoproj.io/v1alpha1/applications", version, kind);
    match all.await {
        Ok(all) => all,
        Err(error) => {
            if !is_missing(&error) {
                output::note(&format!(
                    "cannot check whether Argo CD manages these objects: {}",
                    api_error_message(&error)
                ));
            }
            Vec::new()
        }
    }
}
