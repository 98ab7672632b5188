//! Converts the user's selection of objects into queries for the backup servers.

use crate::commands::objects::which::WhichArgs;
use kubernetes_objects::selection::{ALL, Named, VOLUMES, named};
use serde_json::Value;

const NAMESPACES: [&str; 3] = ["namespace", "namespaces", "ns"];

/// Expands a selection: a namespace includes its contents, and claims need their volumes.
pub(super) fn widened(which: &WhichArgs) -> anyhow::Result<WhichArgs> {
    let all = named(&which.what).map_err(anyhow::Error::msg)?;
    let is_namespace = |one: &&Named| NAMESPACES.contains(&one.kind.to_lowercase().as_str());
    let namespaces = all.iter().filter(is_namespace);
    let namespaces: Vec<_> = namespaces.filter_map(|one| one.name.clone()).collect();
    anyhow::ensure!(
        namespaces.len() < 2 && (namespaces.is_empty() || all.len() == 1),
        "cannot restore a namespace together with other namespaces or objects; run a \
         separate command for each namespace"
    );
    if let Some(name) = namespaces.into_iter().next() {
        return Ok(WhichArgs {
            all_namespaces: false,
            what: vec![format!("namespace/{name}"), ALL.into(), VOLUMES.into()],
            namespace: Some(name),
            ..which.clone()
        });
    }
    let (names, mut kinds): (Vec<_>, Vec<_>) = all.into_iter().partition(|one| one.name.is_some());
    let names = names.into_iter().filter_map(|one| {
        let name = one.name?;
        Some(format!("{}/{name}", one.kind))
    });
    let mut what: Vec<_> = names.collect();
    if what.is_empty() {
        kinds.retain(|one| one.kind != VOLUMES);
        let kinds = kinds.into_iter().map(|one| one.kind);
        let kinds: Vec<_> = kinds.chain([VOLUMES.into()]).collect();
        what.push(kinds.join(","));
    } else {
        what.push(VOLUMES.into());
    }
    Ok(WhichArgs {
        what,
        ..which.clone()
    })
}

pub(super) fn namespace_of(which: &WhichArgs) -> Option<String> {
    let mut all = named(&which.what).ok()?.into_iter();
    let namespace = all.find(|one| NAMESPACES.contains(&one.kind.to_lowercase().as_str()));
    namespace?.name
}

/// Returns whether the selection names kinds or objects rather than a whole namespace.
pub(super) fn is_named(which: &WhichArgs) -> bool {
    let all = named(&which.what).unwrap_or_default();
    let is_wide = |one: &Named| one.kind == ALL || NAMESPACES.contains(&one.kind.as_str());
    !all.iter().any(is_wide)
}

pub(super) fn named_volumes(which: &WhichArgs) -> Vec<String> {
    const KINDS: [&str; 3] = ["pv", "persistentvolume", "persistentvolumes"];
    let all = named(&which.what).unwrap_or_default().into_iter();
    let volumes = all.filter(|one| KINDS.contains(&one.kind.to_lowercase().as_str()));
    volumes.filter_map(|one| one.name).collect()
}

/// Splits a selection of several named objects into one query per object.
pub(super) fn one_by_one(which: &WhichArgs) -> Vec<WhichArgs> {
    let all = named(&which.what).unwrap_or_default();
    if all.len() < 2 || all.iter().any(|one| one.name.is_none()) {
        return vec![which.clone()];
    }
    let questions = all.into_iter().map(|one| WhichArgs {
        what: vec![format!("{}/{}", one.kind, one.name.unwrap_or_default())],
        ..which.clone()
    });
    questions.collect()
}

/// Returns the requested names that are not in `past`.
pub(super) fn missing(which: &WhichArgs, past: &[Value]) -> Vec<String> {
    let all = named(&which.what).unwrap_or_default().into_iter();
    let missing = all.filter_map(|one| {
        let name = one.name?;
        let is_there = past
            .iter()
            .any(|object| object.pointer("/metadata/name") == Some(&Value::from(name.as_str())));
        (!is_there).then(|| format!("{}/{name}", one.kind))
    });
    missing.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn which(what: &[&str]) -> WhichArgs {
        WhichArgs {
            what: what.iter().map(|one| (*one).to_string()).collect(),
            namespace: Some("shop".into()),
            all_namespaces: false,
            selector: None,
        }
    }

    #[test]
    fn names_mean_the_same_with_and_without_a_slash() {
        for (what, wider) in [
            (&["all"][..], &["all,persistentvolumes"][..]),
            (&["pvc"], &["pvc,persistentvolumes"]),
            (&["pvc", "data"], &["pvc/data", "persistentvolumes"]),
            (&["pvc/data"], &["pvc/data", "persistentvolumes"]),
            (
                &["cm,secret", "web"],
                &["cm/web", "secret/web", "persistentvolumes"],
            ),
        ] {
            assert_eq!(widened(&which(what)).unwrap().what, wider, "{what:?}");
        }
        for what in [&["namespace", "new"][..], &["ns/new"]] {
            let wider = widened(&which(what)).unwrap();
            assert_eq!(wider.what, ["namespace/new", "all", "persistentvolumes"]);
            assert_eq!(wider.namespace.as_deref(), Some("new"));
        }
        let mut everywhere = which(&["ns/new"]);
        everywhere.all_namespaces = true;
        assert!(!widened(&everywhere).unwrap().all_namespaces);
        for wrong in [&["cm/"][..], &["ns/a", "ns/b"], &["ns/a", "cm/b"]] {
            assert!(widened(&which(wrong)).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_name_that_never_existed_is_named() {
        let past = [json!({"metadata": {"name": "web"}})];
        assert_eq!(missing(&which(&["cm", "web", "typo"]), &past), ["cm/typo"]);
        assert!(missing(&which(&["all"]), &[]).is_empty());
    }
}
