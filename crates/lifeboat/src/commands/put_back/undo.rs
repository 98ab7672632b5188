//! `kubectl lifeboat put-back --undo`: takes a run back by its receipt, and only what the run did.

use super::api::{Api, How};
use super::args::Args;
use super::changes::Changes;
use super::past::Past;
use super::receipt::{self, Begun, Undoing};
use super::write::{TRIES, Written, give_fields_back, status_of};
use crate::cli::ask::report_step;
use crate::cli::{exit_code, output};
use crate::commands::objects::in_cluster::NodesArgs;
use crate::commands::objects::in_cluster::get_command;
use crate::commands::objects::which::{WhenArgs, WhichArgs};
use cluster_client::api_error_message;
use kube::Client;
use kubernetes_objects::difference;
use object_restore::plan::{Action, Done, Id, Plan, needs, undone};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use text::time::local;

const KEEPS_PODS: &str = "replica count left unchanged; adjust it with kubectl scale";

/// An object that the run has changed, with its states around that.
struct Changed {
    done: Done,
    before: Value,
    after: Value,
}

/// What goes back.
#[derive(Default)]
struct Back {
    /// What the run has made. The last one comes first: it can need the others.
    delete: Vec<Done>,
    change: Vec<Changed>,
    /// What stays, and why.
    stays: Vec<(Id, String)>,
    /// What cannot be taken back, and why.
    refused: Vec<(Id, String)>,
}

/// One entry for each object, with its state before the run and after it.
fn joined(all: Vec<Done>) -> Vec<Done> {
    let mut joined: Vec<Done> = Vec::new();
    let mut places: BTreeMap<Id, usize> = BTreeMap::new();
    for mut done in all {
        let place = *places.entry(done.id()).or_insert(joined.len());
        match joined.get_mut(place) {
            None => joined.push(done),
            Some(known) => {
                if known.after.is_some() {
                    done.before = known.before;
                }
                *known = done;
            }
        }
    }
    joined
}

/// The uids of all that the garbage collector would take a claim with.
async fn owners_of_claims(
    api: &mut Api,
    namespaces: &BTreeSet<String>,
) -> Result<BTreeSet<String>, kube::Error> {
    let mut waiting = Vec::new();
    for namespace in namespaces {
        let claims = api.list_in(namespace, "v1", "PersistentVolumeClaim");
        waiting.extend(claims.await?);
    }
    let mut owners = BTreeSet::new();
    while let Some(object) = waiting.pop() {
        let namespace = object.pointer("/metadata/namespace").cloned();
        let references = object.pointer("/metadata/ownerReferences");
        for reference in references.and_then(Value::as_array).into_iter().flatten() {
            // The claim of a pod has data only for the pod.
            let uid = reference.get("uid").and_then(Value::as_str);
            let Some(uid) = uid.filter(|_| reference["kind"] != "Pod") else {
                continue;
            };
            if owners.insert(uid.to_string()) {
                let owner = json!({
                    "apiVersion": reference["apiVersion"], "kind": reference["kind"],
                    "metadata": {"name": reference["name"], "namespace": namespace},
                });
                waiting.extend(api.get(&owner).await?);
            }
        }
    }
    Ok(owners)
}

/// Which of these objects the workloads need that stay, and one that does.
async fn used_by_others(api: &mut Api, deleted: &[Done]) -> BTreeMap<Id, Id> {
    const WORKLOADS: [(&str, &str); 5] = [
        ("apps/v1", "Deployment"),
        ("apps/v1", "StatefulSet"),
        ("apps/v1", "DaemonSet"),
        ("batch/v1", "CronJob"),
        ("v1", "Pod"),
    ];
    let deleted: BTreeSet<_> = deleted.iter().map(Done::id).collect();
    let kinds = ["ConfigMap", "Secret", "ServiceAccount"];
    let needed = deleted
        .iter()
        .filter(|id| kinds.contains(&id.kind.as_str()));
    let namespaces: BTreeSet<_> = needed.map(|id| id.namespace.clone()).collect();
    let mut used = BTreeMap::new();
    for namespace in namespaces {
        for (version, kind) in WORKLOADS {
            // What the person may not read is not known.
            let workloads = api.list_in(&namespace, version, kind).await;
            for workload in workloads.unwrap_or_default() {
                let user = Id::of(&workload);
                if !deleted.contains(&user) {
                    let needs = needs(&workload).into_iter();
                    used.extend(needs.map(|id| (id, user.clone())));
                }
            }
        }
    }
    used
}

/// Decides what happens to each object of the run.
async fn look(
    args: &Args,
    client: &Client,
    api: &mut Api,
    done: Vec<Done>,
) -> anyhow::Result<Back> {
    let mut back = Back::default();
    let mut live = BTreeMap::new();
    for one in &done {
        if let Some(found) = api.get(&one.object).await.map_err(failed)? {
            live.insert(one.id(), found);
        }
    }
    let made = done.iter().filter(|one| one.before.is_none());
    let namespaces = made.map(|one| one.id().namespace);
    let namespaces = namespaces.filter(|name| !name.is_empty()).collect();
    let with_claims = owners_of_claims(api, &namespaces).await.map_err(failed)?;
    let mut changed = Vec::new();
    // A workload that stays can need all that was made with it.
    let mut staying: BTreeMap<String, Id> = BTreeMap::new();
    for one in done.into_iter().rev() {
        let id = one.id();
        let Some(now) = live.get(&id) else {
            if one.before.is_some() {
                back.refused.push((id, "no longer exists".into()));
            }
            continue;
        };
        let is_made = one.before.is_none() && one.after.is_some();
        let holds = one.holds_more();
        if id.kind == "PersistentVolume" || (is_made && holds.is_some() && !id.is_custom()) {
            back.stays.push((id, holds.unwrap_or_default().into()));
            continue;
        }
        if is_made && now.pointer("/metadata/deletionTimestamp").is_some() {
            continue;
        }
        let uid = now.pointer("/metadata/uid").and_then(Value::as_str);
        let has_claims = uid.is_some_and(|uid| with_claims.contains(uid));
        match (one.check(now), holds) {
            (Err(reason), _) => back.refused.push((id.clone(), reason)),
            _ if !is_made => {
                changed.push(one);
                continue;
            }
            (_, Some(reason)) => back.stays.push((id.clone(), reason.into())),
            _ if has_claims => {
                let reason = "deleting it would delete the volumes it owns";
                back.stays.push((id.clone(), reason.into()));
            }
            _ => {
                back.delete.push(one);
                continue;
            }
        }
        if one.needs_others() {
            staying.insert(id.namespace.clone(), id);
        }
    }
    let used = used_by_others(api, &back.delete).await;
    for one in std::mem::take(&mut back.delete) {
        let id = one.id();
        if let Some(user) = used.get(&id) {
            back.stays.push((id, format!("in use by {user}")));
            continue;
        }
        match staying.get(&id.namespace) {
            Some(other) => back.stays.push((
                id,
                format!("may be needed by {other}, which is not being deleted"),
            )),
            None => back.delete.push(one),
        }
    }
    let states = |version: &dyn Fn(&Done) -> Option<i64>| -> BTreeMap<Id, i64> {
        let all = changed.iter();
        all.filter_map(|one| Some((one.id(), version(one)?)))
            .collect()
    };
    let mut before = logged(args, client, states(&|one| one.before)).await?;
    let mut after = logged(args, client, states(&|one| one.after)).await?;
    for done in changed {
        let id = done.id();
        match (before.remove(&id), after.remove(&id)) {
            (Some(before), Some(after)) => back.change.push(Changed {
                done,
                before,
                after,
            }),
            _ => back.refused.push((
                id,
                "the object's previous state was not found in the change log. If a control-plane \
                 node is down, try again when it is back up, because its change log may contain \
                 that state"
                    .into(),
            )),
        }
    }
    Ok(back)
}

/// Objects as they were with a `resourceVersion`, by the change log.
async fn logged(
    args: &Args,
    client: &Client,
    mut open: BTreeMap<Id, i64>,
) -> anyhow::Result<BTreeMap<Id, Value>> {
    let mut found = BTreeMap::new();
    // Mostly one question: at the newest of these versions, none of the others was changed.
    while let Some(revision) = open.values().max().copied() {
        for object in states(args, client, &open, revision).await? {
            let id = Id::of(&object);
            let version = object.pointer("/metadata/resourceVersion");
            let version = version.and_then(Value::as_str);
            let wanted = open.get(&id).map(ToString::to_string);
            if wanted.is_some() && version == wanted.as_deref() {
                open.remove(&id);
                found.insert(id, object);
            }
        }
        open.retain(|_, version| *version != revision);
    }
    Ok(found)
}

/// The objects that the plan changes, and that could not be changed back, because the change log leaves them out or ends before.
pub(super) async fn without_way_back(
    args: &Args,
    client: &Client,
    plan: &Plan,
    live: &BTreeMap<Id, Value>,
) -> anyhow::Result<Vec<Id>> {
    let changed = plan
        .items
        .iter()
        .filter(|item| item.action == Action::Overwrite);
    let versions = changed.filter_map(|item| {
        let version = live.get(&item.id)?.pointer("/metadata/resourceVersion")?;
        Some((item.id.clone(), version.as_str()?.parse().ok()?))
    });
    let versions: BTreeMap<_, _> = versions.collect();
    let known = logged(args, client, versions.clone()).await?;
    let missing = versions.into_keys().filter(|id| !known.contains_key(id));
    Ok(missing.collect())
}

async fn states(
    args: &Args,
    client: &Client,
    wanted: &BTreeMap<Id, i64>,
    revision: i64,
) -> anyhow::Result<Vec<Value>> {
    let mut names: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for id in wanted.keys() {
        let names = names.entry(&id.namespace).or_default();
        names.push(id.to_string());
    }
    let when = WhenArgs {
        at: None,
        at_revision: Some(revision),
    };
    let mut answers = Vec::new();
    for (namespace, what) in names {
        let which = WhichArgs {
            what,
            namespace: Some(namespace.to_string()).filter(|name| !name.is_empty()),
            all_namespaces: false,
            selector: None,
        };
        let command = get_command(&which, &when, "default")?;
        answers.push(Past::of(args.nodes.ask(client, &command).await?));
    }
    let past = Past::joined(answers);
    for problem in &past.problems {
        output::note(problem);
    }
    Ok(past.objects)
}

pub(super) async fn undo(args: &Args, named: Option<&Path>) -> anyhow::Result<u8> {
    let (client, _) = args.nodes.connect().await?;
    let mut api = Api::new(client.clone());
    let cluster = cluster_of(&mut api, &args.nodes).await?;
    let (path, begun, done) = receipt::find(named, &cluster)?;
    let mut back = look(args, &client, &mut api, joined(done)).await?;
    let mut changes = Vec::new();
    for one in std::mem::take(&mut back.change) {
        let id = one.done.id();
        if let Some(live) = api.get(&one.done.object).await.map_err(failed)? {
            let goes = undone(&one.before, &one.after, &live);
            let replicas = |of: &Value| of.pointer("/spec/replicas").cloned();
            let reason = if goes != live {
                None
            } else if replicas(&one.before) != replicas(&live) {
                Some(KEEPS_PODS)
            } else if undone(&one.after, &one.before, &live) == live {
                // Neither what the run wrote is there, nor what was there before it.
                Some("modified by a later restore; undo that restore first")
            } else {
                None
            };
            if let Some(reason) = reason {
                back.refused.push((id, reason.into()));
                continue;
            }
            changes.push(Changes {
                id,
                fields: difference(&live, &goes),
                kept: Vec::new(),
            });
        }
        back.change.push(one);
    }
    output::print(&format!("{}\n", args.nodes.cluster.described().await));
    output::print(&shown(&begun, &back, &changes));
    match back.delete.len() + back.change.len() {
        0 => output::note("nothing to undo"),
        _ => output::note(&format!(
            "{} to delete, {} to revert",
            back.delete.len(),
            back.change.len()
        )),
    }
    if !args.yes {
        output::note("No changes were made. Run again with --yes to apply this plan.");
        return Ok(exit_code::DONE);
    }
    let mut undoing = Undoing::begin(&path)?;
    let (mut counts, mut problems) = ([0, 0], back.refused);
    let changes = back.change.iter().map(|one| (&one.done, Some(one)));
    let deletions = back.delete.iter().map(|one| (one, None));
    for (done, change) in changes.chain(deletions) {
        let what = match change {
            Some(change) => change_back(&mut api, change).await,
            None => delete(&mut api, done).await,
        };
        match what {
            Ok(Ok(())) => {
                let [deleted, changed] = &mut counts;
                let (count, did) = match change {
                    Some(_) => (changed, "reverted"),
                    None => (deleted, "deleted"),
                };
                *count += 1;
                report_step(&format!("{did} {}", done.id()));
                undoing.is_back(done)?;
            }
            Ok(Err(reason)) => problems.push((done.id(), reason)),
            Err(error) => problems.push((done.id(), api_error_message(&error))),
        }
    }
    output::print(&format!("{} deleted, {} reverted\n", counts[0], counts[1]));
    for (id, problem) in &problems {
        output::error(&format!("{}: {problem}", place(id)));
    }
    if problems.is_empty() {
        undoing.end()?;
    }
    Ok(match problems.is_empty() {
        true => exit_code::DONE,
        false => exit_code::FAILED,
    })
}

fn failed(error: kube::Error) -> anyhow::Error {
    anyhow::anyhow!(
        "cannot read live objects from the cluster: {}",
        api_error_message(&error)
    )
}

pub(super) async fn address_of(nodes: &NodesArgs) -> anyhow::Result<String> {
    let (config, _) = nodes.cluster.config_and_client().await?;
    Ok(config.cluster_url.to_string())
}

/// What tells clusters apart: the uid of `kube-system`, or the address for people who may not read it.
pub(super) async fn cluster_of(api: &mut Api, nodes: &NodesArgs) -> anyhow::Result<String> {
    let system =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-system"}});
    let system = api.get(&system).await.unwrap_or_default();
    let uid =
        system.and_then(|system| Some(system.pointer("/metadata/uid")?.as_str()?.to_string()));
    match uid {
        Some(uid) => Ok(uid),
        None => address_of(nodes).await,
    }
}

pub(super) fn place(id: &Id) -> String {
    output::one_line(&match id.namespace.as_str() {
        "" => id.to_string(),
        namespace => format!("{id} in {namespace}"),
    })
}

fn shown(begun: &Begun, back: &Back, changes: &[Changes]) -> String {
    let row = |what: &str, id: &Id, note: &str| {
        let namespace = match id.namespace.as_str() {
            "" => "-",
            namespace => namespace,
        };
        [
            what.to_string(),
            output::one_line(namespace),
            output::one_line(&id.to_string()),
            output::one_line(note),
        ]
    };
    let mut rows: Vec<_> = changes
        .iter()
        .map(|one| row("revert", &one.id, &one.summary()))
        .collect();
    rows.extend(back.delete.iter().map(|one| row("delete", &one.id(), "")));
    for (what, all) in [("keep", &back.stays), ("cannot undo", &back.refused)] {
        rows.extend(all.iter().map(|(id, reason)| row(what, id, reason)));
    }
    let mut text = format!(
        "Plan to undo the restore performed at {}:\n",
        local(begun.at)
    );
    text += &output::table(["ACTION", "NAMESPACE", "OBJECT", "NOTE"], rows);
    text + &changes.iter().map(Changes::shown).collect::<String>()
}

/// Why it was not deleted. Controllers can write to it between our look and the deletion.
async fn delete(api: &mut Api, done: &Done) -> Result<Result<(), String>, kube::Error> {
    let mut tries = 0;
    loop {
        let Some(live) = api.get(&done.object).await? else {
            return Ok(Ok(()));
        };
        if let Err(reason) = done.check(&live) {
            return Ok(Err(reason));
        }
        tries += 1;
        match api.delete(&live).await {
            Err(error) if status_of(&error) == 404 => return Ok(Ok(())),
            Err(error) if status_of(&error) == 409 && tries < TRIES => {}
            deleted => return deleted.map(Ok),
        }
    }
}

/// An object that is exactly as it was before also has its old writers. So an older run can be undone, too.
async fn restore_writers(
    api: &mut Api,
    object: &Value,
    fields: Option<&Vec<Value>>,
) -> Result<(), kube::Error> {
    let Some(fields) = fields else { return Ok(()) };
    let version = object.pointer("/metadata/resourceVersion");
    let patch = json!({"metadata": {"managedFields": fields, "resourceVersion": version}});
    match api.patch(object, &patch).await {
        // Somebody has changed it meanwhile.
        Err(error) if status_of(&error) == 409 => Ok(()),
        patched => patched.map(|_| ()),
    }
}

/// Why it was not changed back.
async fn change_back(api: &mut Api, change: &Changed) -> Result<Result<(), String>, kube::Error> {
    let mut tries = 0;
    loop {
        let Some(live) = api.get(&change.done.object).await? else {
            return Ok(Err("no longer exists".into()));
        };
        if let Err(reason) = change.done.check(&live) {
            return Ok(Err(reason));
        }
        let object = undone(&change.before, &change.after, &live);
        if object == live {
            let replicas = |of: &Value| of.pointer("/spec/replicas").cloned();
            return Ok(match replicas(&change.before) == replicas(&live) {
                true => Ok(()),
                false => Err(KEEPS_PODS.into()),
            });
        }
        tries += 1;
        match api.replace(&object, How::Write).await {
            Err(error) if status_of(&error) == 409 && tries < TRIES => {}
            Err(error) => return Err(error),
            Ok(object) => {
                let fields = change.before.pointer("/metadata/managedFields");
                let fields = fields.and_then(Value::as_array);
                if change.done.is_last(&live) {
                    return restore_writers(api, &object, fields).await.map(Ok);
                }
                let mut written = Written {
                    object,
                    before: None,
                    notes: Vec::new(),
                };
                let fields = fields.map_or(&[][..], Vec::as_slice);
                give_fields_back(api, fields, &mut written).await;
                return Ok(Ok(()));
            }
        }
    }
}
