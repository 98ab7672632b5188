//! Translates NetworkPolicies into nftables rules for one pod, as a network plugin would.

use serde_json::Value;
use std::fmt::Write;

/// Returns the rules for a pod with these labels, given all policies in its namespace.
///
/// Other pods have no addresses here, so a rule that allows only pods allows nothing. Denied TCP
/// connections are reset, so that tests need not wait for a timeout.
#[must_use]
pub fn nftables(policies: &[Value], labels: &Value) -> String {
    let own: Vec<_> = policies
        .iter()
        .filter(|policy| selects(&policy["spec"]["podSelector"], labels))
        .collect();
    let mut text =
        String::from("table inet policies {}\nflush table inet policies\ntable inet policies {\n");
    for (kind, rules, peers, hook, device, address) in [
        ("Ingress", "ingress", "from", "input", "iif", "saddr"),
        ("Egress", "egress", "to", "output", "oif", "daddr"),
    ] {
        let _ = writeln!(
            text,
            "chain {hook} {{ type filter hook {hook} priority 0; policy accept;"
        );
        let _ = writeln!(
            text,
            "{device} lo accept; ct state established,related accept;"
        );
        let deciding: Vec<_> = own.iter().filter(|policy| has_type(policy, kind)).collect();
        for policy in &deciding {
            for rule in policy["spec"][rules].as_array().into_iter().flatten() {
                for peer in all_or(&rule[peers], |peer| peer_match(peer, address)) {
                    for port in all_or(&rule["ports"], |port| Some(port_match(port))) {
                        let _ = writeln!(text, "{peer} {port} accept;");
                    }
                }
            }
        }
        if !deciding.is_empty() {
            text.push_str("meta l4proto tcp reject with tcp reset; drop;\n");
        }
        text.push_str("}\n");
    }
    text + "}\n"
}

/// Returns a match for each entry, or a match-all if the list is missing or empty.
fn all_or(list: &Value, to_match: impl Fn(&Value) -> Option<String>) -> Vec<String> {
    match list.as_array() {
        Some(list) if !list.is_empty() => list.iter().filter_map(to_match).collect(),
        _ => vec![String::new()],
    }
}

fn has_type(policy: &Value, kind: &str) -> bool {
    match policy["spec"]["policyTypes"].as_array() {
        Some(types) => types.iter().any(|type_| type_ == kind),
        None => kind == "Ingress" || !policy["spec"]["egress"].is_null(),
    }
}

fn peer_match(peer: &Value, address: &str) -> Option<String> {
    let block = peer["ipBlock"].as_object()?;
    assert!(!block.contains_key("except"), "not known here: {peer}");
    let cidr = block["cidr"].as_str()?;
    let family = if cidr.contains(':') { "ip6" } else { "ip" };
    Some(format!("{family} {address} {cidr}"))
}

fn port_match(port: &Value) -> String {
    let protocol = port["protocol"].as_str().unwrap_or("TCP").to_lowercase();
    let Some(first) = port["port"].as_u64() else {
        assert!(port["port"].is_null(), "names are not known here: {port}");
        return format!("meta l4proto {protocol}");
    };
    let last = port["endPort"].as_u64().unwrap_or(first);
    format!("{protocol} dport {first}-{last}")
}

fn selects(selector: &Value, labels: &Value) -> bool {
    let wanted = selector["matchLabels"].as_object().into_iter().flatten();
    let expressions = selector["matchExpressions"]
        .as_array()
        .into_iter()
        .flatten();
    let holds = |expression: &Value| {
        let value = &labels[expression["key"].as_str().unwrap_or_default()];
        let values = expression["values"].as_array();
        let is_one = values.is_some_and(|values| values.contains(value));
        match expression["operator"].as_str() {
            Some("In") => is_one,
            Some("NotIn") => !is_one,
            Some("Exists") => !value.is_null(),
            Some("DoesNotExist") => value.is_null(),
            other => panic!("not an operator: {other:?}"),
        }
    };
    wanted.into_iter().all(|(key, value)| labels[key] == *value)
        && expressions.into_iter().all(holds)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn policies_are_additive_for_selected_pods() {
        let policy = |spec: Value| json!({"spec": spec});
        let all = policy(json!({"podSelector": {}, "policyTypes": ["Egress"]}));
        let others =
            json!({"matchExpressions": [{"key": "app", "operator": "In", "values": ["b"]}]});
        let others =
            policy(json!({"podSelector": others, "egress": [{}], "policyTypes": ["Egress"]}));
        let own = json!([{"to": [{"ipBlock": {"cidr": "10.0.0.0/8"}}, {"podSelector": {}}], "ports": [{"port": 443}]}]);
        let own = policy(
            json!({"podSelector": {"matchLabels": {"app": "a"}}, "egress": own, "policyTypes": ["Egress"]}),
        );
        let rules = nftables(&[all, others, own], &json!({"app": "a"}));
        let (input, output) = rules.split_once("chain output").unwrap();
        assert!(!input.contains("reject"), "{rules}");
        let allowed: Vec<_> = output
            .lines()
            .skip(1)
            .filter(|line| line.ends_with(" accept;"))
            .collect();
        assert_eq!(
            allowed,
            [
                "oif lo accept; ct state established,related accept;",
                "ip daddr 10.0.0.0/8 tcp dport 443-443 accept;"
            ]
        );
        assert!(output.contains("reject"), "{rules}");
    }
}
