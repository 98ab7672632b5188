//! Handles cluster IPs and node ports that have been allocated to another Service.

use super::kinds::remove_field;
use crate::plan::object_id::str_at;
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
    let mut other = service.clone();
    for field in fields {
        if field.starts_with("spec.clusterIP") {
            let address = str_at(service, "/spec/clusterIP").to_string();
            for field in ["clusterIP", "clusterIPs"] {
                remove_field(&mut other, "/spec", field);
            }
            if other != *service {
                let says =
                    format!("cluster IP {address} is already in use; a new IP will be allocated");
                return Some((other, says));
            }
        }
        if field == "spec.healthCheckNodePort" {
            remove_field(&mut other, "/spec", "healthCheckNodePort");
            if other != *service {
                return Some((
                    other,
                    "the health check node port is already in use; a new port will be allocated"
                        .into(),
                ));
            }
        }
        let number = field
            .strip_prefix("spec.ports[")
            .and_then(|rest| rest.strip_suffix("].nodePort"));
        let Some(place) = number.map(|number| format!("/spec/ports/{number}")) else {
            continue;
        };
        let Some(taken) = other
            .pointer_mut(&place)
            .and_then(Value::as_object_mut)
            .and_then(|port| port.remove("nodePort"))
        else {
            continue;
        };
        let own = live.and_then(|live| node_port(live, other.pointer(&place)?));
        let gets = match own.filter(|own| *own != taken) {
            Some(own) => {
                let says = format!("keeping the current port ({own})");
                if let Some(port) = other.pointer_mut(&place).and_then(Value::as_object_mut) {
                    port.insert("nodePort".into(), own);
                }
                says
            }
            None => "a new port will be allocated".into(),
        };
        return Some((other, format!("nodePort {taken} is already in use; {gets}")));
    }
    None
}

fn node_port(service: &Value, port: &Value) -> Option<Value> {
    let mut ports = service.pointer("/spec/ports")?.as_array()?.iter();
    let is_same = |own: &&Value| {
        ["port", "protocol"]
            .iter()
            .all(|field| own.get(field) == port.get(field))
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
                .map(|(own, port)| json!({"port": port, "nodePort": own}))
                .collect();
            json!({"kind": "Service", "spec": {"clusterIP": "10.0.0.9", "ports": ports}})
        };
        let old = service([30080, 30443]);
        let fields = ["spec.ports[1].nodePort".to_string()];
        let (other, says) = drop_conflicting_allocation(&old, &fields, None).unwrap();
        assert_eq!(other["spec"]["ports"][0], old["spec"]["ports"][0]);
        assert_eq!(other["spec"]["ports"][1], json!({"port": 443}));
        assert_eq!(
            says,
            "nodePort 30443 is already in use; a new port will be allocated"
        );
        let live = service([31080, 31443]);
        let (other, says) = drop_conflicting_allocation(&old, &fields, Some(&live)).unwrap();
        assert_eq!(other, service([30080, 31443]));
        assert_eq!(
            says,
            "nodePort 30443 is already in use; keeping the current port (31443)"
        );
        let fields = ["spec.clusterIPs[0]".to_string()];
        let (other, _) = drop_conflicting_allocation(&old, &fields, None).unwrap();
        assert_eq!(other["spec"]["ports"], old["spec"]["ports"]);
        assert_eq!(drop_conflicting_allocation(&other, &fields, None), None);
    }
}
