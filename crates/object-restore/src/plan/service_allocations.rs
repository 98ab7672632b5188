//! Handles cluster IPs and node ports that have been allocated to another Service.

use super::json_fields::{array_items, remove_field, set_field, str_at};
use serde_json::Value;

/// Returns the Service without the allocation that the API server rejected, and a note for the
/// user.
///
/// `fields` are the field paths in the error. If the Service exists (`live`), it keeps its current
/// port. Returns `None` if no allocation caused the error.
#[must_use]
pub fn drop_conflicting_allocation(
    service: &Value,
    fields: &[String],
    live: Option<&Value>,
) -> Option<(Value, String)> {
    if str_at(service, "/kind") != "Service" {
        return None;
    }
    let mut adjusted = service.clone();
    for field in fields {
        if field.starts_with("spec.clusterIP") {
            let address = str_at(service, "/spec/clusterIP").to_string();
            for field in ["clusterIP", "clusterIPs"] {
                remove_field(&mut adjusted, "/spec", field);
            }
            if adjusted != *service {
                let note =
                    format!("cluster IP {address} is already in use; a new IP will be allocated");
                return Some((adjusted, note));
            }
        }
        if field == "spec.healthCheckNodePort" {
            remove_field(&mut adjusted, "/spec", "healthCheckNodePort");
            if adjusted != *service {
                return Some((
                    adjusted,
                    "the health check node port is already in use; a new port will be allocated"
                        .into(),
                ));
            }
        }
        let number = field
            .strip_prefix("spec.ports[")
            .and_then(|rest| rest.strip_suffix("].nodePort"));
        let Some(pointer) = number.map(|number| format!("/spec/ports/{number}")) else {
            continue;
        };
        let Some(taken) = remove_field(&mut adjusted, &pointer, "nodePort") else {
            continue;
        };
        let current = live.and_then(|live| node_port(live, adjusted.pointer(&pointer)?));
        let outcome = match current.filter(|current| *current != taken) {
            Some(current) => {
                let note = format!("keeping the current port ({current})");
                set_field(&mut adjusted, &pointer, "nodePort", current);
                note
            }
            None => "a new port will be allocated".into(),
        };
        return Some((
            adjusted,
            format!("nodePort {taken} is already in use; {outcome}"),
        ));
    }
    None
}

fn node_port(service: &Value, port: &Value) -> Option<Value> {
    let mut ports = array_items(service, "/spec/ports");
    let is_same = |current: &&Value| {
        ["port", "protocol"]
            .iter()
            .all(|field| current.get(field) == port.get(field))
    };
    ports.find(is_same)?.get("nodePort").cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn drops_only_the_conflicting_allocation() {
        let service = |ports: [i32; 2]| {
            let ports = ports.iter().zip([80, 443]);
            let ports: Vec<_> = ports
                .map(|(current, port)| json!({"port": port, "nodePort": current}))
                .collect();
            json!({"kind": "Service", "spec": {"clusterIP": "10.0.0.9", "ports": ports}})
        };
        let old = service([30080, 30443]);
        let fields = ["spec.ports[1].nodePort".to_string()];
        let (adjusted, note) = drop_conflicting_allocation(&old, &fields, None).unwrap();
        assert_eq!(adjusted["spec"]["ports"][0], old["spec"]["ports"][0]);
        assert_eq!(adjusted["spec"]["ports"][1], json!({"port": 443}));
        assert_eq!(
            note,
            "nodePort 30443 is already in use; a new port will be allocated"
        );
        let live = service([31080, 31443]);
        let (adjusted, note) = drop_conflicting_allocation(&old, &fields, Some(&live)).unwrap();
        assert_eq!(adjusted, service([30080, 31443]));
        assert_eq!(
            note,
            "nodePort 30443 is already in use; keeping the current port (31443)"
        );
        let fields = ["spec.clusterIPs[0]".to_string()];
        let (adjusted, _) = drop_conflicting_allocation(&old, &fields, None).unwrap();
        assert_eq!(adjusted["spec"]["ports"], old["spec"]["ports"]);
        assert_eq!(drop_conflicting_allocation(&adjusted, &fields, None), None);
    }
}
