//! Derives the CEL expression that recognizes a drill Job from the Job itself, so that the two
//! cannot drift apart.

use crate::workloads::drill_job::{DrillImages, drill_pod};
use serde_json::{Value, json};

/// The node varies, and the worker's image has its own rule.
const VARIABLE_FIELDS: [&str; 2] = ["pod.affinity", "pod.containers[0].image"];

#[derive(Debug, thiserror::Error)]
#[error("expected an image reference such as registry.k8s.io/etcd:3.6.6-0")]
pub struct InvalidImage;

pub fn parse_image(text: &str) -> Result<String, InvalidImage> {
    let is_valid = |char: char| char.is_ascii_alphanumeric() || "._-/:@".contains(char);
    (!text.is_empty() && text.chars().all(is_valid))
        .then(|| text.into())
        .ok_or(InvalidImage)
}

/// Returns CEL that is true only for a drill Job with this etcd image.
pub fn is_drill_job(etcd_image: Option<&str>) -> String {
    let Some(etcd) = etcd_image else {
        return "false".into();
    };
    let pod = equals("pod", &drill_pod(&DrillImages { etcd, worker: "" }, ""));
    format!(
        "object.kind == 'Job' && [dyn(object).spec].all(job, job.?parallelism.orValue(1) == 1 && job.?completions.orValue(1) == 1 && job.?backoffLimit.orValue(6) == 0) && [variables.pod].all(pod, {pod})"
    )
}

/// Compares field by field, because a CEL literal cannot mix types.
fn equals(path: &str, expected: &Value) -> String {
    let mut terms = Vec::new();
    match expected {
        _ if VARIABLE_FIELDS.contains(&path) => return "true".into(),
        Value::Object(fields) if !fields.values().all(Value::is_string) => {
            let names = json!(fields.keys().collect::<Vec<_>>());
            terms.push(format!(
                "size({path}) == {} && {path}.all(field, field in {names})",
                fields.len()
            ));
            terms.extend(
                fields
                    .iter()
                    .map(|(name, value)| equals(&format!("{path}.{name}"), value)),
            );
        }
        Value::Array(items) if !items.iter().all(Value::is_string) => {
            terms.push(format!("size({path}) == {}", items.len()));
            terms.extend(
                items
                    .iter()
                    .enumerate()
                    .map(|(index, item)| equals(&format!("{path}[{index}]"), item)),
            );
        }
        literal => terms.push(format!("{path} == {literal}")),
    }
    terms.join(" && ")
}
