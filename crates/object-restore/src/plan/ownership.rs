//! Returns field ownership to the tools that use server-side apply. Otherwise their next apply
//! would conflict with etcd-lifeboat and fail.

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

/// Applies `combine` to each child of `one` and the matching child of `other`.
fn combine_children(
    one: &FieldSet,
    other: &FieldSet,
    combine: &dyn Fn(&FieldSet, Option<&FieldSet>) -> Option<FieldSet>,
) -> FieldSet {
    let steps = one.iter().filter_map(|(step, below)| {
        let other = other.get(step).and_then(Value::as_object);
        let below = combine(below.as_object()?, other)?;
        Some((step.clone(), below.into()))
    });
    steps.collect()
}

fn intersect_fields(one: &FieldSet, other: &FieldSet) -> FieldSet {
    combine_children(one, other, &|one, other| {
        let (one, other) = (normalize(one), normalize(other?));
        if one.contains_key(".") && one.len() == 1 {
            return other.contains_key(".").then(Map::new);
        }
        let below = intersect_fields(&one, &other);
        (!below.is_empty()).then_some(below)
    })
}

fn subtract_fields(one: &FieldSet, other: &FieldSet) -> FieldSet {
    combine_children(one, other, &|one, other| {
        let Some(other) = other else {
            return Some(one.clone());
        };
        let (mut one, other) = (normalize(one), normalize(other));
        if other.contains_key(".") {
            one.remove(".");
        }
        let below = subtract_fields(&one, &other);
        (!below.is_empty()).then_some(below)
    })
}

fn extend_fields(to: &mut FieldSet, more: &FieldSet) {
    for (step, below) in more {
        let more = below.as_object().cloned().unwrap_or_default();
        match to.get_mut(step).and_then(Value::as_object_mut) {
            None => {
                to.insert(step.clone(), below.clone());
            }
            Some(own) if *own != more => {
                *own = normalize(own);
                extend_fields(own, &normalize(&more));
            }
            Some(_) => {}
        }
    }
}

/// Returns new `managedFields` for an object that `writer` has just reverted, in which the managers
/// that had applied a field own it again. Returns `None` if there are none.
#[must_use]
pub fn reassign_applied_fields(old: &[Value], now: &[Value], writer: &str) -> Option<Vec<Value>> {
    let fields_of = |entry: &Value| entry.get("fieldsV1").and_then(Value::as_object).cloned();
    let is_same = |one: &Value, other: &Value| {
        ["manager", "operation", "subresource", "apiVersion"]
            .iter()
            .all(|part| one.get(part) == other.get(part))
    };
    let mut all = now.to_vec();
    let own = all.iter().position(|entry| {
        entry["manager"] == writer
            && entry["operation"] == "Update"
            && entry.get("subresource").is_none()
    })?;
    let mut entry = all.remove(own);
    let (written, time) = (fields_of(&entry)?, entry.get("time").cloned());
    let mut rest = written.clone();
    for had in old.iter().filter(|entry| entry["operation"] == "Apply") {
        let back = intersect_fields(&written, &fields_of(had)?);
        if back.is_empty() {
            continue;
        }
        rest = subtract_fields(&rest, &back);
        let mut owner = had.clone();
        let mut fields = back;
        if let Some(at) = all.iter().position(|entry| is_same(entry, had)) {
            owner = all.remove(at);
            let mut own = fields_of(&owner)?;
            extend_fields(&mut own, &fields);
            fields = own;
        }
        let owner = owner.as_object_mut()?;
        owner.insert("fieldsV1".into(), fields.into());
        // The latest timestamp records when the object was written.
        if let Some(time) = &time {
            owner.insert("time".into(), time.clone());
        }
        all.push(owner.clone().into());
    }
    if rest == written {
        return None;
    }
    if !rest.is_empty() {
        let own = entry.as_object_mut()?;
        own.insert("fieldsV1".into(), rest.into());
        all.push(entry);
    }
    Some(all)
}

/// Returns `managedFields` for a recreated object: its old managers plus any that have written
/// since, except `us`, the manager that restored it.
#[must_use]
pub fn merge_old_managers(old: &[Value], live: &Value, us: &str) -> Vec<Value> {
    let fields = live.pointer("/metadata/managedFields");
    let fields = fields.and_then(Value::as_array).into_iter().flatten();
    let mut all: Vec<_> = fields
        .filter(|entry| entry["manager"] != us)
        .cloned()
        .collect();
    let same = |one: &Value, other: &Value| {
        ["manager", "operation", "subresource", "apiVersion"]
            .iter()
            .all(|part| one.get(part) == other.get(part))
    };
    for entry in old {
        match all.iter_mut().find(|one| same(one, entry)) {
            None => all.push(entry.clone()),
            Some(one) => {
                let old = entry.get("fieldsV1").and_then(Value::as_object);
                if let (Some(fields), Some(old)) =
                    (one.get_mut("fieldsV1").and_then(Value::as_object_mut), old)
                {
                    extend_fields(fields, old);
                }
            }
        }
    }
    all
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
