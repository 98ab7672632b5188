//! Builds the command line for each query. Older backup servers must accept these arguments.

use crate::query::{BEFORE_DELETION, DiffQuery, GetQuery, LogQuery, ObjectSelector};
use repository::timeline::PointInTime;
use upgrade_check::KubernetesVersion;

pub fn get(query: &GetQuery) -> Vec<String> {
    let mut command = base_command("get");
    command.extend(match query.at {
        PointInTime::Newest => None,
        PointInTime::Time(time) => Some(format!("--at={time}")),
        PointInTime::BeforeDeletion => Some(format!("--at={BEFORE_DELETION}")),
        PointInTime::Revision(revision) | PointInTime::Logged { revision, .. } => {
            Some(format!("--at-revision={revision}"))
        }
    });
    with_objects(command, &query.objects)
}

pub fn log(query: &LogQuery) -> Vec<String> {
    let mut command = base_command("log");
    command.push(format!("--limit={}", query.limit));
    command.extend(query.since.map(|since| format!("--since={since}")));
    command.extend(query.status.then(|| "--status".into()));
    command.extend(query.sum.then(|| "--sum".into()));
    command.extend(query.until.map(|until| format!("--until={until}")));
    with_objects(command, &query.objects)
}

pub(super) fn diff(query: &DiffQuery) -> Vec<String> {
    let mut command = base_command("log");
    command.push("--sum".into());
    command.extend(query.since.map(|since| format!("--since={since}")));
    command.extend(query.until.map(|until| format!("--until={until}")));
    with_objects(command, &query.objects)
}

pub fn top() -> Vec<String> {
    base_command("top")
}

pub(super) fn upgrade_check(to: Option<KubernetesVersion>) -> Vec<String> {
    let mut command = base_command("upgrade-check");
    command.extend(to.map(|version| format!("--to={version}")));
    command
}

fn base_command(subcommand: &str) -> Vec<String> {
    vec![subcommand.into(), "--output=lines".into()]
}

fn with_objects(mut command: Vec<String>, objects: &ObjectSelector) -> Vec<String> {
    command.push(match &objects.namespace {
        Some(namespace) => format!("--namespace={namespace}"),
        None => "--all-namespaces".into(),
    });
    if let Some(selector) = &objects.selector {
        command.push(format!("--selector={selector}"));
    }
    command.push("--".into());
    command.extend(objects.resources.iter().cloned());
    command
}
