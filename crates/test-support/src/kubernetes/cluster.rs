//! Runs a Kubernetes cluster that tests can inspect, break and repair.

use super::binaries::{KubernetesInstallation, STREAMS, tool};
use super::container::Spawner;
use super::image::FakeImageStore;
use super::kubelet::FakeKubelet;
use super::link::CuttableProxy;
use super::node;
use super::node_context::FakeNodeContext;
use super::openshift::{self, OpenShiftFlavor};
use super::part::ComponentProcess;
use super::pki::{ApiUser, ClusterPki, SERVICE_RANGE};
use crate::etcd_binaries::EtcdInstallation as EtcdBinaries;
use crate::etcd_server::{TestEtcd, TestEtcdOptions as EtcdOptions};
use crate::node_trees::NodeTreeKind;
use crate::reserved_port::ReservedPort;
use crate::scratch_dir::TestDir;
use k8s_openapi::api::core::v1::{Node, ServiceAccount};
use kube::api::{Api, GetParams, ListParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::Request;
use serde_json::Value;
use std::collections::BTreeMap;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

pub(super) const READY_WITHIN: Duration = Duration::from_secs(180);
pub(super) const APISERVER: &str = "kube-apiserver";
const CONTROLLER_MANAGER: &str = "kube-controller-manager";
const SCHEDULER: &str = "kube-scheduler";

#[derive(Debug, Clone)]
pub struct TestClusterOptions {
    /// The number of control-plane nodes, each with an etcd member.
    pub nodes: usize,
    pub kubernetes: KubernetesInstallation,
    pub etcd: EtcdBinaries,
    /// The OpenShift APIs to imitate, if any.
    pub openshift: Option<OpenShiftFlavor>,
    /// The images that its nodes have.
    pub images: FakeImageStore,
    /// Additional flags for each etcd member.
    pub etcd_flags: Vec<String>,
}

#[derive(Debug, Clone)]
pub struct TestClusterNode {
    /// Name of the Node object, such as `node-1`.
    pub name: String,
    /// The directory that stands in for the node's root.
    pub root: PathBuf,
    /// URL for clients of the node's etcd member.
    pub etcd_endpoint: String,
}

/// A running cluster. Dropping it stops everything and removes its files.
pub struct TestCluster {
    // Fields are in drop order, so that no component writes to one that has stopped.
    pub(super) kubelets: BTreeMap<String, FakeKubelet>,
    pub(super) parts: BTreeMap<&'static str, ComponentProcess>,
    pub(super) members: BTreeMap<String, TestEtcd>,
    pub(super) links: BTreeMap<String, CuttableProxy>,
    pub(super) contexts: BTreeMap<String, Arc<FakeNodeContext>>,
    // The ports stay reserved while their servers are down.
    ports: Vec<ReservedPort>,
    pub(super) kubeconfig: PathBuf,
    pub(super) kubectl: PathBuf,
    pki: ClusterPki,
    client: kube::Client,
    images: Arc<Mutex<FakeImageStore>>,
    started_in: Duration,
    version: String,
    runtime: Runtime,
    dir: TestDir,
}

impl TestCluster {
    /// Starts a cluster and waits until it is ready.
    #[must_use]
    pub fn start(options: &TestClusterOptions) -> TestCluster {
        let start = Instant::now();
        let dir = TestDir::create("lifeboat-cluster-");
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let etcd_options = EtcdOptions {
            tls: true,
            flags: options.etcd_flags.clone(),
            ..EtcdOptions::default()
        };
        let servers = TestEtcd::start_cluster(&options.etcd, &etcd_options, options.nodes);
        let members: BTreeMap<_, _> = (1..)
            .zip(servers)
            .map(|(number, server)| (format!("node-{number}"), server))
            .collect();
        let pki = ClusterPki::create(&dir.path().join("pki"));
        let reserved = ReservedPort::new();
        let api_port = reserved.number();
        let mut links = BTreeMap::new();
        let etcd_urls: Vec<_> = members
            .iter()
            .map(|(name, server)| {
                let link = runtime.block_on(CuttableProxy::to(port_of(&server.endpoint)));
                let url = format!("https://127.0.0.1:{}", link.port());
                links.insert(format!("etcd/{name}"), link);
                url
            })
            .collect();
        for name in [CONTROLLER_MANAGER, SCHEDULER, "outside"] {
            links.insert(name.into(), runtime.block_on(CuttableProxy::to(api_port)));
        }
        for name in members.keys() {
            for user in ["kubelet", "pods"] {
                let link = runtime.block_on(CuttableProxy::to(api_port));
                links.insert(format!("{user}/{name}"), link);
            }
        }
        let parts = start_parts(options, &dir, &pki, api_port, &etcd_urls, &links, &members);
        // The connection of the tests themselves is never cut.
        let kubeconfig = pki.kubeconfig(&ApiUser::admin(), api_port);
        let client = runtime.block_on(client_from_kubeconfig(&kubeconfig));
        let mut cluster = TestCluster {
            kubelets: BTreeMap::new(),
            contexts: BTreeMap::new(),
            ports: vec![reserved],
            images: Arc::new(Mutex::new(options.images.clone())),
            kubectl: options.kubernetes.program("kubectl"),
            parts,
            members,
            links,
            kubeconfig,
            pki,
            client,
            started_in: Duration::ZERO,
            version: format!("v{}.0", options.kubernetes.version),
            runtime,
            dir,
        };
        cluster.start_api_server();
        for part in cluster
            .parts
            .values_mut()
            .filter(|part| part.pid().is_none())
        {
            part.restart();
        }
        let names: Vec<_> = cluster.members.keys().cloned().collect();
        for name in &names {
            cluster.add_node(name);
        }
        if let Some(flavour) = options.openshift {
            let made = openshift::make(&cluster.client, flavour);
            cluster
                .runtime
                .block_on(made)
                .expect("OpenShift's kinds and objects");
        }
        cluster.wait_until_ready();
        cluster.started_in = start.elapsed();
        cluster
    }

    /// Starts the API server unless it is running, and waits until it is ready. An API server exits
    /// if its post-start hooks time out, so this restarts it, as the kubelet would.
    pub fn start_api_server(&mut self) {
        let deadline = Instant::now() + READY_WITHIN;
        // Readiness implies that the built-in roles exist, which the other components need.
        while !self.is_ready() {
            assert!(
                Instant::now() < deadline,
                "the API server did not start: {}",
                self.log_tail(APISERVER)
            );
            let api_server = self.parts.get_mut(APISERVER).unwrap();
            if !api_server.is_running() {
                api_server.restart();
            }
            std::thread::sleep(Duration::from_millis(300));
        }
    }

    fn is_ready(&self) -> bool {
        let request = Request::new("").get("readyz", &GetParams::default());
        let answer = self.client.request_text(request.unwrap());
        let limit = Duration::from_secs(5);
        let answer = async { tokio::time::timeout(limit, answer).await };
        self.runtime.block_on(answer).is_ok_and(|text| text.is_ok())
    }

    /// Returns the last 20 lines of a component's log.
    #[must_use]
    pub fn log_tail(&self, part: &str) -> String {
        const LINES: usize = 20;
        let log = self.parts.get(part).map(|part| part.log().to_path_buf());
        let text = log
            .and_then(|log| std::fs::read_to_string(log).ok())
            .unwrap_or_default();
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(LINES)..].join("\n")
    }

    fn add_node(&mut self, name: &str) {
        let server = &self.members[name];
        NodeTreeKind::Kubeadm.lay_out(server.dir(), &server.endpoint, server.pki.as_ref().unwrap());
        self.runtime
            .block_on(node::register(&self.client, name))
            .expect("a Node object");
        let link = &self.links[&format!("kubelet/{name}")];
        let kubeconfig = self.pki.kubeconfig(&ApiUser::node(name), link.port());
        let client = self.runtime.block_on(client_from_kubeconfig(&kubeconfig));
        let reserved = ReservedPort::new();
        let streams_port = reserved.number();
        self.ports.push(reserved);
        let context = Arc::new(FakeNodeContext {
            node: name.into(),
            version: self.version.clone(),
            root: server.dir().into(),
            pods: self.dir.path().join("pods").join(name),
            client,
            images: self.images.clone(),
            spawner: Spawner::start(),
            only_ipv6: AtomicBool::new(false),
            pod_address: Mutex::new("127.0.0.1".into()),
            api_port: self.links[&format!("pods/{name}")].port(),
            streams_port,
        });
        self.contexts.insert(name.into(), context.clone());
        self.start_kubelet(context);
    }

    pub(super) fn start_kubelet(&mut self, context: Arc<FakeNodeContext>) {
        let [cert, key] = self.pki.serving(&context.node);
        let args = [
            ("listen", format!("127.0.0.1:{}", context.streams_port)),
            ("pods", context.pods.display().to_string()),
            ("ca", self.pki.path("ca.crt").display().to_string()),
            ("cert", cert.display().to_string()),
            ("key", key.display().to_string()),
        ];
        let log = self
            .dir
            .path()
            .join(format!("{}.streams.log", context.node));
        let streams = ComponentProcess::new(tool(STREAMS), flags(&args), log);
        let _inside = self.runtime.enter();
        self.kubelets
            .insert(context.node.clone(), FakeKubelet::start(context, streams));
    }

    fn wait_until_ready(&mut self) {
        let deadline = Instant::now() + READY_WITHIN;
        loop {
            let accounts: Api<ServiceAccount> = Api::namespaced(self.client.clone(), "default");
            let account = self.runtime.block_on(accounts.get("default")).is_ok();
            if account && self.ready_nodes() == self.members.len() {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "the cluster did not become ready: {}",
                self.log_tail(CONTROLLER_MANAGER)
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    #[must_use]
    pub fn ready_nodes(&self) -> usize {
        let nodes: Api<Node> = Api::all(self.client.clone());
        let Ok(nodes) = self.runtime.block_on(nodes.list(&ListParams::default())) else {
            return 0;
        };
        let ready = |node: &&Node| {
            let conditions = node
                .status
                .iter()
                .flat_map(|status| status.conditions.iter().flatten());
            conditions
                .filter(|condition| condition.type_ == "Ready")
                .any(|condition| condition.status == "True")
        };
        nodes.iter().filter(ready).count()
    }

    #[must_use]
    pub fn startup_duration(&self) -> Duration {
        self.started_in
    }

    /// Returns the directory with the cluster's certificates, logs and pods.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns an admin kubeconfig whose connection is never cut.
    #[must_use]
    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// Returns an admin kubeconfig whose connection can be cut with the target `outside`.
    #[must_use]
    pub fn outside_kubeconfig(&self) -> PathBuf {
        let mut identity = ApiUser::admin();
        identity.file = "outside".into();
        self.pki.kubeconfig(&identity, self.links["outside"].port())
    }

    /// Like [`TestCluster::outside_kubeconfig`], but with the token of a service account.
    #[must_use]
    pub fn account_kubeconfig(&self, namespace: &str, account: &str) -> PathBuf {
        let token = self.kubectl_ok(&["-n", namespace, "create", "token", account]);
        let port = self.links["outside"].port();
        self.pki.token_kubeconfig(account, token.trim(), port)
    }

    /// Like [`TestCluster::outside_kubeconfig`], but with a token.
    #[must_use]
    pub fn kubeconfig_with_token(&self, token: &str) -> PathBuf {
        let port = self.links["outside"].port();
        self.pki.token_kubeconfig("with-token", token, port)
    }

    /// Returns an admin client.
    #[must_use]
    pub fn client(&self) -> kube::Client {
        self.client.clone()
    }

    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.runtime.block_on(future)
    }

    /// All nodes, in the order of their names.
    #[must_use]
    pub fn nodes(&self) -> Vec<TestClusterNode> {
        let place = |(name, server): (&String, &TestEtcd)| TestClusterNode {
            name: name.clone(),
            root: server.dir().into(),
            etcd_endpoint: server.endpoint.clone(),
        };
        self.members.iter().map(place).collect()
    }

    /// Returns the etcd member on a node.
    #[must_use]
    pub fn member(&self, node: &str) -> &TestEtcd {
        &self.members[node]
    }

    /// Returns the audit events for a service account's requests so far.
    #[must_use]
    pub fn audit_events(&self, namespace: &str, account: &str) -> Vec<Value> {
        let user = format!("system:serviceaccount:{namespace}:{account}");
        let log = std::fs::read_to_string(audit_log(self.dir.path())).unwrap_or_default();
        log.lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok())
            .filter(|event| event["user"]["username"] == *user)
            .collect()
    }

    /// Makes an image available on all nodes.
    pub fn add_image(&self, name: &str, image: super::image::FakeImage) {
        let mut images = self.images.lock().unwrap();
        *images = std::mem::take(&mut *images).with(name, image);
    }

    /// Returns a container's output since its last start, or `None` if the container is gone.
    #[must_use]
    pub fn logs(&self, namespace: &str, pod: &str, container: &str) -> Option<String> {
        let pods: Api<k8s_openapi::api::core::v1::Pod> =
            Api::namespaced(self.client.clone(), namespace);
        let pod = self.runtime.block_on(pods.get(pod)).ok()?;
        let node = pod.spec?.node_name?;
        let dir = self
            .contexts
            .get(&node)?
            .pods
            .join(pod.metadata.uid?)
            .join(container);
        let logs = std::fs::read_dir(dir).ok()?.flatten();
        let newest = logs
            .filter_map(|entry| {
                let path = entry.path();
                let number = path.file_stem()?.to_str()?.parse::<u32>().ok()?;
                (path.extension()? == "log").then_some((number, path))
            })
            .max()?;
        std::fs::read_to_string(newest.1).ok()
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        for kubelet in self.kubelets.values_mut() {
            kubelet.crash();
        }
        // Let the containers exit and release their directories.
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn port_of(url: &str) -> u16 {
    url.rsplit(':').next().unwrap().parse().unwrap()
}

pub async fn client_from_kubeconfig(kubeconfig: &Path) -> kube::Client {
    let kubeconfig = Kubeconfig::read_from(kubeconfig).unwrap();
    let options = KubeConfigOptions::default();
    let mut config = kube::Config::from_custom_kubeconfig(kubeconfig, &options)
        .await
        .unwrap();
    config.connect_timeout = Some(Duration::from_secs(2));
    kube::Client::try_from(config).unwrap()
}

fn audit_log(dir: &Path) -> PathBuf {
    dir.join("audit.log")
}

/// Writes an audit policy that logs only requests from pods.
fn audit_policy(dir: &Path) -> String {
    let path = dir.join("audit-policy.yaml");
    let policy = "apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- {level: None, userGroups: ['system:serviceaccounts:kube-system']}
- {level: Metadata, userGroups: ['system:serviceaccounts']}
- {level: None}
";
    std::fs::write(&path, policy).unwrap();
    path.display().to_string()
}

fn flags(flags: &[(&str, String)]) -> Vec<String> {
    flags
        .iter()
        .map(|(flag, value)| format!("--{flag}={value}"))
        .collect()
}

/// Creates the control-plane components and starts only the API server.
fn start_parts(
    options: &TestClusterOptions,
    dir: &TestDir,
    pki: &ClusterPki,
    api_port: u16,
    etcd_urls: &[String],
    links: &BTreeMap<String, CuttableProxy>,
    members: &BTreeMap<String, TestEtcd>,
) -> BTreeMap<&'static str, ComponentProcess> {
    let file = |name: &str| pki.path(name).display().to_string();
    let etcd_pki = members
        .values()
        .find_map(|server| server.pki.as_ref())
        .unwrap();
    let plugins = if options.openshift.is_some() {
        "NodeRestriction,OwnerReferencesPermissionEnforcement"
    } else {
        "NodeRestriction"
    };
    let apiserver = [
        ("etcd-servers", etcd_urls.join(",")),
        ("etcd-cafile", etcd_pki.ca.display().to_string()),
        ("etcd-certfile", etcd_pki.client_cert.display().to_string()),
        ("etcd-keyfile", etcd_pki.client_key.display().to_string()),
        ("bind-address", "127.0.0.1".into()),
        ("secure-port", api_port.to_string()),
        ("tls-cert-file", file("apiserver.crt")),
        ("tls-private-key-file", file("apiserver.key")),
        ("client-ca-file", file("ca.crt")),
        (
            "service-account-issuer",
            "https://kubernetes.default.svc".into(),
        ),
        ("service-account-key-file", file("service-accounts.crt")),
        (
            "service-account-signing-key-file",
            file("service-accounts.key"),
        ),
        (
            "kubelet-client-certificate",
            file("apiserver-kubelet-client.crt"),
        ),
        ("kubelet-client-key", file("apiserver-kubelet-client.key")),
        ("kubelet-certificate-authority", file("ca.crt")),
        ("kubelet-preferred-address-types", "InternalIP".into()),
        ("authorization-mode", "Node,RBAC".into()),
        ("service-cluster-ip-range", SERVICE_RANGE.into()),
        // Nothing uses the Service address: pods get the port from their environment.
        ("endpoint-reconciler-type", "none".into()),
        ("allow-privileged", "true".into()),
        ("enable-admission-plugins", plugins.into()),
        ("profiling", "false".into()),
        // Tests do not overload the API server.
        ("enable-priority-and-fairness", "false".into()),
        ("audit-policy-file", audit_policy(dir.path())),
        (
            "audit-log-path",
            audit_log(dir.path()).display().to_string(),
        ),
    ];
    let client = |identity: &ApiUser, link: &str| {
        pki.kubeconfig(identity, links[link].port())
            .display()
            .to_string()
    };
    let manager_config = client(&ApiUser::controller_manager(), CONTROLLER_MANAGER);
    let manager = [
        ("kubeconfig", manager_config.clone()),
        ("authentication-kubeconfig", manager_config.clone()),
        ("authorization-kubeconfig", manager_config),
        // Nothing connects to it, and a port could be taken before it binds.
        ("secure-port", "0".into()),
        ("root-ca-file", file("ca.crt")),
        (
            "service-account-private-key-file",
            file("service-accounts.key"),
        ),
        ("use-service-account-credentials", "true".into()),
        ("cluster-signing-cert-file", file("ca.crt")),
        ("cluster-signing-key-file", file("ca.key")),
        ("leader-elect", "false".into()),
        ("profiling", "false".into()),
        // A node without a heartbeat for this time is not ready. The default is 50 s.
        ("node-monitor-grace-period", "20s".into()),
    ];
    let scheduler_config = client(&ApiUser::scheduler(), SCHEDULER);
    let scheduler = [
        ("kubeconfig", scheduler_config.clone()),
        ("authentication-kubeconfig", scheduler_config.clone()),
        ("authorization-kubeconfig", scheduler_config),
        // Nothing connects to it, and a port could be taken before it binds.
        ("secure-port", "0".into()),
        ("leader-elect", "false".into()),
        ("profiling", "false".into()),
    ];
    let part = |name: &'static str, flags: &[(&str, String)]| {
        let log = dir.path().join(format!("{name}.log"));
        let program = options.kubernetes.program(name);
        (
            name,
            ComponentProcess::new(program, self::flags(flags), log),
        )
    };
    let mut parts = BTreeMap::from([
        part(APISERVER, &apiserver),
        part(CONTROLLER_MANAGER, &manager),
        part(SCHEDULER, &scheduler),
    ]);
    if let Some(apiserver) = parts.get_mut(APISERVER) {
        apiserver.restart();
    }
    parts
}
