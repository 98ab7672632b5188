//! Returns field ownership to the tools that use server-side apply. Otherwise their next apply
//! would conflict with etcd-lifeboat and fail.

use super::json_fields::array_items;
use serde_json::{Map, Value, json};

type FieldSet = Map<String, Value>;

/// Makes the implicit `.` of a leaf field explicit.
fn normalize(fields: &FieldSet) -> FieldSet {
    if fields.is_empty() {
        Map::from_iter([(".".to_string(), json!({}))])
    } else {
        fields.clone()
    }
}

/// Applies `combine` to each child of `left` and the matching child of `right`.
fn combine_children(
    left: &FieldSet,
    right: &FieldSet,
    combine: &dyn Fn(&FieldSet, Option<&FieldSet>) -> Option<FieldSet>,
) -> FieldSet {
    let steps = left.iter().filter_map(|(step, children)| {
        let right = right.get(step).and_then(Value::as_object);
        let children = combine(children.as_object()?, right)?;
        Some((step.clone(), children.into()))
    });
    steps.collect()
}

fn intersect_fields(left: &FieldSet, right: &FieldSet) -> FieldSet {
    combine_children(left, right, &|left, right| {
        let (left, right) = (normalize(left), normalize(right?));
        if left.contains_key(".") && left.len() == 1 {
            return right.contains_key(".").then(Map::new);
        }
        let children = intersect_fields(&left, &right);
        (!children.is_empty()).then_some(children)
    })
}

fn subtract_fields(left: &FieldSet, right: &FieldSet) -> FieldSet {
    combine_children(left, right, &|left, right| {
        let Some(right) = right else {
            return Some(left.clone());
        };
        let (mut left, right) = (normalize(left), normalize(right));
        if right.contains_key(".") {
            left.remove(".");
        }
        let children = subtract_fields(&left, &right);
        (!children.is_empty()).then_some(children)
    })
}

fn extend_fields(to: &mut FieldSet, more: &FieldSet) {
    for (step, children) in more {
        let more = children.as_object().cloned().unwrap_or_default();
        match to.get_mut(step).and_then(Value::as_object_mut) {
            None => {
                to.insert(step.clone(), children.clone());
            }
            Some(own) if *own != more => {
                *own = normalize(own);
                extend_fields(own, &normalize(&more));
            }
            Some(_) => {}
        }
    }
}

fn is_same_manager(left: &Value, right: &Value) -> bool {
    ["manager", "operation", "subresource", "apiVersion"]
        .iter()
        .all(|part| left.get(part) == right.get(part))
}

/// Returns new `managedFields` for an object that `writer` has just reverted, in which the managers
/// that had applied a field own it again. Returns `None` if there are none.
#[must_use]
pub fn reassign_applied_fields(
    old: &[Value],
    current: &[Value],
    writer: &str,
) -> Option<Vec<Value>> {
    let fields_of = |entry: &Value| entry.get("fieldsV1").and_then(Value::as_object).cloned();
    let mut entries = current.to_vec();
    let existing = entries.iter().position(|entry| {
        entry["manager"] == writer
            && entry["operation"] == "Update"
            && entry.get("subresource").is_none()
    })?;
    let mut entry = entries.remove(existing);
    let (written, time) = (fields_of(&entry)?, entry.get("time").cloned());
    let mut rest = written.clone();
    for applier in old.iter().filter(|entry| entry["operation"] == "Apply") {
        let returned = intersect_fields(&written, &fields_of(applier)?);
        if returned.is_empty() {
            continue;
        }
        rest = subtract_fields(&rest, &returned);
        let mut owner = applier.clone();
        let mut fields = returned;
        if let Some(at) = entries
            .iter()
            .position(|entry| is_same_manager(entry, applier))
        {
            owner = entries.remove(at);
            let mut existing = fields_of(&owner)?;
            extend_fields(&mut existing, &fields);
            fields = existing;
        }
        let owner = owner.as_object_mut()?;
        owner.insert("fieldsV1".into(), fields.into());
        // The latest timestamp records when the object was written.
        if let Some(time) = &time {
            owner.insert("time".into(), time.clone());
        }
        entries.push(owner.clone().into());
    }
    if rest == written {
        return None;
    }
    if !rest.is_empty() {
        let existing = entry.as_object_mut()?;
        existing.insert("fieldsV1".into(), rest.into());
        entries.push(entry);
    }
    Some(entries)
}

/// Returns `managedFields` for a recreated object: its old managers plus any that have written
/// since, except `own_manager`, which restored it.
#[must_use]
pub fn merge_old_managers(old: &[Value], live: &Value, own_manager: &str) -> Vec<Value> {
    let mut entries: Vec<_> = array_items(live, "/metadata/managedFields")
        .filter(|entry| entry["manager"] != own_manager)
        .cloned()
        .collect();
    for entry in old {
        let Some(existing) = entries.iter_mut().find(|own| is_same_manager(own, entry)) else {
            entries.push(entry.clone());
            continue;
        };
        if let Some(Value::Object(fields)) = existing.get_mut("fieldsV1")
            && let Some(Value::Object(old)) = entry.get("fieldsV1")
        {
            extend_fields(fields, old);
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(manager: &str, operation: &str, fields: Value) -> Value {
        json!({"manager": manager, "operation": operation, "apiVersion": "v1", "fieldsV1": fields})
    }

    #[test]
    fn applied_fields_return_to_their_manager() {
        let list = |name: &str, fields: Value| json!({"f:list": {name: fields}});
        let old = [
            entry(
                "flux",
                "Apply",
                json!({"f:data": {"f:a": {}, "f:b": {}}, "f:list": {"k:1": {".": {}, "f:image": {}}}}),
            ),
            entry("kubectl-edit", "Update", json!({"f:data": {"f:c": {}}})),
        ];
        let now = [
            entry("flux", "Apply", json!({"f:data": {"f:b": {}}})),
            entry(
                "us",
                "Update",
                json!({"f:data": {"f:a": {}, "f:c": {}}, "f:list": {"k:1": {"f:image": {}}}}),
            ),
        ];
        let given = reassign_applied_fields(&old, &now, "us").unwrap();
        let mut expected = json!({"f:data": {"f:a": {}, "f:b": {}}});
        let image = list("k:1", json!({"f:image": {}}));
        expected["f:list"] = image["f:list"].clone();
        assert_eq!(given[0], entry("flux", "Apply", expected));
        let rest = json!({"f:data": {"f:c": {}}});
        assert_eq!(given[1], entry("us", "Update", rest));
        assert_eq!(given.len(), 2);
        assert_eq!(reassign_applied_fields(&old[1..], &now, "us"), None);
    }
}
