//! Tests that a real Prometheus can scrape the TLS metrics that `--monitoring` installs, and that
//! the API server decides who may read them.
//!
//! The cluster runs in a network namespace, so that each node can have its own address.

use crate::support::cluster::{
    IMAGE, OperatorCluster, annotate, bare_cluster, get, kept, manifests,
};
use crate::support::node::{http_get, told, wait_until};
use cluster_api::resources::REQUESTED_AT;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use test_support::kubernetes::binaries;
use test_support::kubernetes::faults::ClusterFault;
use test_support::pki::{CertificateAuthority, CertificateSubject};
use test_support::private_network::PrivateNetwork;
use test_support::requirement::skip;
use test_support::tools::{MONITORING_CRDS, require_tool};

const NAMESPACE: &str = "etcd-lifeboat";
/// The pod addresses of the two nodes.
const ADDRESSES: [&str; 2] = ["192.0.2.11", "192.0.2.12"];

/// Starts a two-node cluster with `--monitoring`, and waits for its first backups.
fn monitored(prepare: impl Fn(&OperatorCluster)) -> Option<(PrivateNetwork, OperatorCluster)> {
    for program in ["prometheus", "curl"] {
        if Command::new(program).arg("--version").output().is_err() {
            skip(&format!("no {program}: install Debian's package {program}"));
            return None;
        }
    }
    let crds = require_tool(MONITORING_CRDS)?;
    let Some(network) = PrivateNetwork::with_route() else {
        skip("no network of one's own: run as root, with iproute2");
        return None;
    };
    network.enter();
    let cluster = bare_cluster(2, None)?;
    for (node, address) in cluster.nodes().iter().zip(ADDRESSES) {
        network.add_address(&format!("{address}/24"));
        cluster.set_pod_address(&node.name, address);
    }
    let _ = cluster.kubectl_ok(&["create", "-f", crds.to_str().unwrap()]);
    let _ = cluster.kubectl_ok(&["create", "namespace", NAMESPACE]);
    prepare(&cluster);
    cluster.apply(&manifests(IMAGE, &["--monitoring"]));
    wait_until("a first backup on each node", || {
        kept(&cluster)
            .iter()
            .all(|backups| !backups.is_empty())
            .then_some(())
    });
    Some((network, cluster))
}

fn token(cluster: &OperatorCluster, namespace: &str, account: &str) -> String {
    let created = cluster.kubectl_ok(&["-n", namespace, "create", "token", account]);
    created.trim().to_string()
}

/// Returns the status and body of the response.
fn https_get(address: &str, path: &str, token: Option<&str>) -> (u16, String) {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--insecure", "--max-time", "30"])
        .args(["--write-out", "\n%{http_code}"]);
    if let Some(token) = token {
        curl.args(["--header", &format!("Authorization: Bearer {token}")]);
    }
    let output = curl.arg(format!("https://{address}{path}")).output();
    let text = String::from_utf8(output.unwrap().stdout).unwrap();
    let (body, status) = text.rsplit_once('\n').unwrap();
    (status.parse().unwrap(), body.to_string())
}

/// Emulates service discovery (prometheus/prometheus: `discovery/kubernetes`), which Debian's build
/// of Prometheus cannot do itself.
fn discovered(cluster: &OperatorCluster, is_for_pods: bool) -> Vec<Value> {
    let all = |kind: &str| {
        let all = get(cluster, &["-n", NAMESPACE, kind]).unwrap();
        all["items"].as_array().unwrap().clone()
    };
    let pods = all("pods");
    let of_pod = |pod: &Value| {
        json!({
            "__meta_kubernetes_namespace": NAMESPACE,
            "__meta_kubernetes_pod_container_name": pod["spec"]["containers"][0]["name"],
            "__meta_kubernetes_pod_ip": pod["status"]["podIP"],
            "__meta_kubernetes_pod_label_app": pod["metadata"]["labels"]["app"],
            "__meta_kubernetes_pod_name": pod["metadata"]["name"],
            "__meta_kubernetes_pod_node_name": pod["spec"]["nodeName"],
        })
    };
    let mut found = Vec::new();
    if is_for_pods {
        for pod in &pods {
            let ports = pod["spec"]["containers"][0]["ports"].as_array();
            let address = pod["status"]["podIP"].as_str().unwrap();
            // A pod without ports yields an address without a port.
            let addresses = match ports {
                None => vec![address.to_string()],
                Some(ports) => ports
                    .iter()
                    .map(|port| format!("{address}:{}", port["containerPort"]))
                    .collect(),
            };
            found.push(json!({"targets": addresses, "labels": of_pod(pod)}));
        }
        return found;
    }
    for slice in all("endpointslices") {
        for endpoint in slice["endpoints"].as_array().unwrap() {
            let pod = pods
                .iter()
                .find(|pod| pod["metadata"]["name"] == endpoint["targetRef"]["name"]);
            for port in slice["ports"].as_array().unwrap() {
                let mut labels = of_pod(pod.unwrap());
                labels["__meta_kubernetes_endpoint_port_name"] = port["name"].clone();
                labels["__meta_kubernetes_service_label_app"] =
                    slice["metadata"]["labels"]["app"].clone();
                let address = format!(
                    "{}:{}",
                    endpoint["addresses"][0].as_str().unwrap(),
                    port["port"]
                );
                found.push(json!({"targets": [address], "labels": labels}));
            }
        }
    }
    found
}

/// Converts a monitor to a scrape config as the Prometheus operator does
/// (`pkg/prometheus/promcfg.go`). Supports only the fields that our monitors use.
fn scrape_config(cluster: &OperatorCluster, monitor: &Value) -> Value {
    let spec = &monitor["spec"];
    let (kind, endpoints) = if monitor["kind"] == "PodMonitor" {
        ("pod", &spec["podMetricsEndpoints"])
    } else {
        ("service", &spec["endpoints"])
    };
    let selected = format!("__meta_kubernetes_{kind}_label_app");
    let keep = |label: &str, value: &Value| json!({"action": "keep", "source_labels": [label], "regex": value});
    let copy = |from: &str, to: &str| json!({"source_labels": [format!("__meta_kubernetes_{from}")], "target_label": to});
    let mut relabelings = vec![
        keep(&selected, &spec["selector"]["matchLabels"]["app"]),
        copy("namespace", "namespace"),
        copy("pod_container_name", "container"),
        copy("pod_name", "pod"),
    ];
    let mut config = json!({
        "static_configs": discovered(cluster, kind == "pod"),
    });
    for (field, value) in endpoints[0].as_object().unwrap() {
        match field.as_str() {
            // The real interval would slow the test down.
            "interval" => config["scrape_interval"] = "1s".into(),
            "scheme" => config["scheme"] = value.clone(),
            "tlsConfig" if *value == json!({"insecureSkipVerify": true}) => {
                config["tls_config"] = json!({"insecure_skip_verify": true});
            }
            "tlsConfig" => {
                let authority = &value["ca"]["configMap"];
                let map = get(
                    cluster,
                    &[
                        "-n",
                        NAMESPACE,
                        "configmap",
                        authority["name"].as_str().unwrap(),
                    ],
                );
                let pem = &map.unwrap()["data"][authority["key"].as_str().unwrap()];
                let path = cluster.dir().join("service-ca.crt");
                std::fs::write(&path, pem.as_str().unwrap()).unwrap();
                config["tls_config"] = json!({"server_name": value["serverName"], "ca_file": path});
            }
            "authorization" => {
                let (name, key) = (&value["credentials"]["name"], &value["credentials"]["key"]);
                let path = format!(
                    "go-template={{{{.data.{} | base64decode}}}}",
                    key.as_str().unwrap()
                );
                let secret = [
                    "-n",
                    NAMESPACE,
                    "get",
                    "secret",
                    name.as_str().unwrap(),
                    "-o",
                    &path,
                ];
                config["authorization"] = json!({"credentials": cluster.kubectl_ok(&secret)});
            }
            "port" => relabelings.push(keep("__meta_kubernetes_endpoint_port_name", value)),
            "relabelings" => {
                for relabeling in value.as_array().unwrap() {
                    let fields = relabeling.as_object().unwrap().iter();
                    let named = fields.map(|(field, value)| {
                        let name = match field.as_str() {
                            "sourceLabels" => "source_labels",
                            "targetLabel" => "target_label",
                            "regex" | "replacement" | "action" => field,
                            other => panic!("{other}"),
                        };
                        (name.to_string(), value.clone())
                    });
                    relabelings.push(Value::Object(named.collect()));
                }
            }
            other => panic!("{other}"),
        }
    }
    config["relabel_configs"] = relabelings.into();
    config
}

/// A Prometheus process that is killed on drop.
struct Prometheus {
    child: Child,
    log: PathBuf,
}

/// A fixed port is safe inside the test's network namespace.
const PROMETHEUS: &str = "127.0.0.1:9090";

impl Prometheus {
    fn start(dir: &Path, config: &Value) -> Prometheus {
        let path = dir.join("prometheus.json");
        std::fs::write(&path, config.to_string()).unwrap();
        let log = dir.join("prometheus.log");
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "prometheus"])
            .arg(format!("--config.file={}", path.display()))
            .arg(format!(
                "--storage.tsdb.path={}",
                dir.join("data").display()
            ))
            .arg(format!("--web.listen-address={PROMETHEUS}"))
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(&log).unwrap())
            .spawn()
            .unwrap();
        let prometheus = Prometheus { child, log };
        wait_until("Prometheus", || {
            TcpStream::connect(PROMETHEUS).ok()?;
            (http_get(PROMETHEUS, "/-/ready").0 == 200).then_some(())
        });
        prometheus
    }

    fn get(&self, path: &str) -> Value {
        let (status, body) = http_get(PROMETHEUS, path);
        assert_eq!(status, 200, "{body}");
        let body = &body[body.find('{').unwrap()..=body.rfind('}').unwrap()];
        serde_json::from_str(body).unwrap()
    }

    /// Returns the time series of an expression, each with its value.
    fn query(&self, expression: &str) -> Vec<(Value, String)> {
        let expression: String = expression
            .bytes()
            .map(|byte| format!("%{byte:02x}"))
            .collect();
        let answer = self.get(&format!("/api/v1/query?query={expression}"));
        let series = answer["data"]["result"].as_array().unwrap().iter();
        let value = |one: &Value| one["value"][1].as_str().unwrap().to_string();
        series
            .map(|one| (one["metric"].clone(), value(one)))
            .collect()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            println!("{}", std::fs::read_to_string(&self.log).unwrap());
        }
    }
}

/// Issues a serving certificate, as OpenShift or cert-manager would.
fn certify(cluster: &OperatorCluster) {
    let authority = CertificateAuthority::new();
    let (certificate, key) = authority.issue(CertificateSubject {
        name: "metrics",
        organization: None,
        hosts: &["etcd-lifeboat-operator.etcd-lifeboat.svc"],
    });
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": "etcd-lifeboat-metrics-tls", "namespace": NAMESPACE},
        "type": "kubernetes.io/tls",
        "stringData": {"tls.crt": certificate, "tls.key": key},
    });
    let map = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "etcd-lifeboat-service-ca", "namespace": NAMESPACE},
        "data": {"service-ca.crt": authority.pem()},
    });
    cluster.apply(&format!("{secret}\n---\n{map}"));
}

/// Returns the default monitors, and OpenShift's, which also verify the certificate.
fn monitors(cluster: &OperatorCluster) -> Vec<Value> {
    let installed = || {
        ["podmonitors", "servicemonitors"]
            .map(|kind| get(cluster, &["-n", NAMESPACE, kind]).unwrap()["items"][0].clone())
    };
    let everywhere = installed();
    let text = manifests(IMAGE, &["--openshift", "--crds", "--monitoring"]);
    let of_openshift = text
        .split("---\n")
        .filter(|object| object.contains("Monitor\n"));
    cluster.apply(&of_openshift.collect::<Vec<_>>().join("---\n"));
    [everywhere, installed()].concat()
}

#[test]
fn prometheus_finds_all_servers_and_the_operator_and_has_no_alert() {
    let Some((_network, cluster)) = monitored(certify) else {
        return;
    };
    let all = |kind: &str| {
        let all = get(&cluster, &["-n", NAMESPACE, kind]).unwrap();
        all["items"].as_array().unwrap().clone()
    };
    let monitors = monitors(&cluster);
    let configs = monitors.iter().zip(0..);
    let configs = configs.map(|(monitor, number)| {
        let mut config = scrape_config(&cluster, monitor);
        config["job_name"] = number.to_string().into();
        config
    });
    let mut configs: Vec<_> = configs.collect();
    assert_eq!(configs.len(), 4);
    // Add a node that has an IPv6 address and no server.
    let labels = json!({
        "__meta_kubernetes_pod_ip": "::1",
        "__meta_kubernetes_pod_label_app": "etcd-auto-backup",
        "__meta_kubernetes_pod_node_name": "node-6",
    });
    let found = configs[0]["static_configs"].as_array_mut().unwrap();
    found.push(json!({"targets": ["::1"], "labels": labels}));
    // Make each alert fire as soon as its condition holds.
    let mut rules = Vec::new();
    for rule in all("prometheusrules") {
        let path = cluster.dir().join(format!(
            "{}.json",
            rule["metadata"]["name"].as_str().unwrap()
        ));
        let text = rule["spec"].to_string();
        let mut without_delay: Value = serde_json::from_str(&text).unwrap();
        for rule in without_delay["groups"][0]["rules"].as_array_mut().unwrap() {
            rule.as_object_mut().unwrap().remove("for");
        }
        std::fs::write(&path, without_delay.to_string()).unwrap();
        rules.push(path);
    }
    assert_eq!(rules.len(), 2);
    let config = json!({
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": rules,
        "scrape_configs": configs,
    });
    let prometheus = Prometheus::start(cluster.dir(), &config);
    let ups = wait_until("two servers and two operators, each twice", || {
        let ups = prometheus.query("up == 1");
        (ups.len() == 8).then_some(ups)
    });
    let targets = prometheus.get("/api/v1/targets").to_string();
    for url in [
        "https://192.0.2.11:9079/metrics",
        "https://[::1]:9079/metrics",
    ] {
        assert!(targets.contains(url), "{targets}");
    }
    let instances = |series: &[(Value, String)]| {
        let mut names: Vec<_> = series
            .iter()
            .map(|(labels, _)| labels["instance"].as_str().unwrap().to_string())
            .collect();
        names.sort();
        names
    };
    let servers = prometheus.query("etcd_lifeboat_last_verified_timestamp_seconds > 0");
    assert_eq!(
        instances(&servers),
        ["node-1", "node-1", "node-2", "node-2"],
        "{ups:?}"
    );
    wait_until("what the operator says of both nodes", || {
        (prometheus
            .query("etcd_lifeboat_operator_node_fresh == 1")
            .len()
            == 4)
            .then_some(())
    });
    wait_until("no alert", || {
        prometheus.query("ALERTS").is_empty().then_some(())
    });
    let rules = prometheus.get("/api/v1/rules");
    let healthy = rules.to_string().matches(r#""health":"ok""#).count();
    assert_eq!(healthy, rules.to_string().matches(r#""health":"#).count());
    assert!(healthy > 20, "{rules}");
}

/// Runs the in-cluster commands of the monitoring guide.
fn as_documented(cluster: &OperatorCluster) {
    let page = include_str!("../../../../../docs/how-to/monitoring.md");
    let blocks = page.split("```sh monitoring\n").skip(1);
    let commands: Vec<_> = blocks
        .map(|rest| rest.split("```").next().unwrap())
        .collect();
    let expected_output = [
        "kind: PodMonitor",
        "labeled",
        "etcd_lifeboat_last_verified_timestamp_seconds ",
        "https://git.example.com/etcd-lifeboat/blob/main/docs/runbooks/alerts.md#",
    ];
    assert_eq!(commands.len(), expected_output.len(), "{commands:?}");
    let kubectl = binaries::require().unwrap().program("kubectl");
    let binary = Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
    let path = format!(
        "{}:{}:{}",
        binary.parent().unwrap().display(),
        kubectl.parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    for (command, expected) in commands.into_iter().zip(expected_output) {
        // Only print the manifests. Applying them would undo the changes that let the test's nodes
        // share one machine.
        let command = command.replace("| kubectl apply -f -", "");
        let output = Command::new("bash")
            .args(["-e", "-o", "pipefail", "-c", command.as_str()])
            .env("PATH", &path)
            .env("KUBECONFIG", cluster.kubeconfig())
            .env("IMAGE", IMAGE)
            .env("NODE", ADDRESSES[0])
            .output()
            .unwrap();
        let said = told(&output);
        assert!(output.status.success() && said.contains(expected), "{said}");
    }
}

#[test]
fn metrics_require_authorization_and_survive_hostile_clients() {
    let Some((_network, mut cluster)) = monitored(|_| {}) else {
        return;
    };
    let reader = token(&cluster, NAMESPACE, "etcd-lifeboat-metrics-reader");
    let without_right = token(&cluster, "default", "default");
    let server = format!("{}:9079", ADDRESSES[0]);
    let operators = wait_until("the operators", || {
        let pods = get(
            &cluster,
            &["-n", NAMESPACE, "pods", "-l", "app=etcd-lifeboat-operator"],
        )?;
        let pods = pods["items"].as_array()?.iter();
        let addresses =
            pods.filter_map(|pod| Some(format!("{}:8443", pod["status"]["podIP"].as_str()?)));
        let addresses: Vec<_> = addresses.collect();
        (!addresses.is_empty()).then_some(addresses)
    });
    for (address, metric) in [
        (&server, "etcd_lifeboat_backups{"),
        (&operators[0], "etcd_lifeboat_operator_leader "),
    ] {
        wait_until("the port", || TcpStream::connect(address).ok());
        let (status, body) = https_get(address, "/metrics", Some(&reader));
        assert_eq!(status, 200, "{body}");
        assert!(body.contains(metric), "{body}");
        for (path, token, expected) in [
            ("/metrics", None, 401),
            ("/metrics", Some("a guess"), 401),
            ("/metrics", Some(&*without_right), 403),
            ("/healthz", Some(&*reader), 404),
            ("/readyz", None, 404),
        ] {
            assert_eq!(https_get(address, path, token).0, expected, "{path}");
        }
    }
    as_documented(&cluster);
    // Prometheus can also use its own service account, if that is bound to the ClusterRole.
    let _ = cluster.kubectl_ok(&["create", "serviceaccount", "prometheus"]);
    let role = "--clusterrole=etcd-lifeboat-metrics-reader";
    let to = "--serviceaccount=default:prometheus";
    let _ = cluster.kubectl_ok(&["create", "clusterrolebinding", "prometheus", role, to]);
    let own = token(&cluster, "default", "prometheus");
    assert_eq!(https_get(&server, "/metrics", Some(&own)).0, 200);
    // An attacker who binds a node's metrics port gets only this token, which can do nothing else.
    let refused = cluster.kubectl_with_token(&reader, &["get", "pods", "-A"]);
    assert!(told(&refused).contains("forbidden"), "{}", told(&refused));

    // Clients that send nothing, stall in the handshake, or do not use TLS.
    let hostile: Vec<_> = (0..24u32)
        .map(|number| {
            let mut stream = TcpStream::connect(&server).unwrap();
            match number % 3 {
                0 => {}
                1 => stream.write_all(&[22, 3, 1, 255, 255, 1]).unwrap(),
                _ => stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").unwrap(),
            }
            stream
        })
        .collect();
    let before = kept(&cluster)[0].clone();
    annotate(&cluster, &[&format!("{REQUESTED_AT}={}", Timestamp::now())]);
    wait_until("a newer backup", || {
        let newest = kept(&cluster)[0].first()?.clone();
        (!before.contains(&newest)).then_some(())
    });
    // Each connection times out, which frees its slot.
    for mut stream in hostile {
        let _ = stream.set_read_timeout(Some(Duration::from_secs(120)));
        let ended = stream.read_to_end(&mut Vec::new());
        assert!(
            ended.is_ok()
                || ended.is_err_and(|error| error.kind() != std::io::ErrorKind::WouldBlock)
        );
    }
    wait_until("metrics again", || {
        (https_get(&server, "/metrics", Some(&reader)).0 == 200).then_some(())
    });

    // Without the API server, cached decisions last a minute, and a new token is rejected.
    cluster.may_be_refused = true;
    cluster.fault(ClusterFault::Stop, "kube-apiserver").unwrap();
    assert_eq!(https_get(&server, "/metrics", Some("new")).0, 500);
    assert_eq!(https_get(&server, "/metrics", Some(&reader)).0, 200);
    cluster.start_api_server();
    wait_until("the API server again", || {
        (https_get(&server, "/metrics", Some("newer")).0 == 401).then_some(())
    });
}
