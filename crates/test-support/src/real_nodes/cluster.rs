//! Creates a cluster with kubeadm on namespaced nodes.

use super::network::{MAX_NODES, PREFIX, Switch};
use super::node::RealNode;
use super::{NodeFilesystem, NodeKit, cgroups, kubeadm};
use crate::requirement::scaled_timeout;
use crate::scratch_dir::TestDir;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// The prefix of each cluster's temporary directory.
pub const CLUSTER_DIR_PREFIX: &str = "lifeboat-nodes-";
const READY_WITHIN: Duration = Duration::from_secs(240);

#[derive(Debug, Clone)]
pub struct KubeadmOptions {
    pub kit: NodeKit,
    /// Number of control-plane nodes.
    pub nodes: usize,
    pub filesystem: NodeFilesystem,
}

/// A running cluster, stopped on drop.
#[derive(Debug)]
pub struct KubeadmCluster {
    pub(super) nodes: Vec<RealNode>,
    pub(super) switch: Switch,
    dir: TestDir,
    options: KubeadmOptions,
}

impl KubeadmCluster {
    /// Starts the nodes and runs `kubeadm init` and `kubeadm join --control-plane`, calling
    /// `on_step` after each step.
    pub fn start(
        options: KubeadmOptions,
        on_step: &dyn Fn(&str),
    ) -> Result<KubeadmCluster, String> {
        if let Some(missing) = super::missing_prerequisite(options.filesystem) {
            return Err(missing);
        }
        let switch = Switch::create()?;
        let dir = TestDir::create(CLUSTER_DIR_PREFIX);
        cgroups::remove_stale(CLUSTER_DIR_PREFIX);
        let mut cluster = KubeadmCluster {
            nodes: Vec::new(),
            switch,
            dir,
            options,
        };
        for _ in 0..cluster.options.nodes {
            cluster.add_node()?;
        }
        for node in &mut cluster.nodes {
            node.wait_until_ready()?;
        }
        on_step("the container runtime runs on each node");
        cluster.init(on_step)?;
        cluster.wait_until_ready()?;
        on_step("all nodes and static pods are ready");
        Ok(cluster)
    }

    #[must_use]
    pub fn nodes(&self) -> &[RealNode] {
        &self.nodes
    }

    pub fn node(&self, name: &str) -> Result<&RealNode, String> {
        let found = self.nodes.iter().find(|node| node.name() == name);
        found.ok_or_else(|| self.no_such_node(name))
    }

    pub(super) fn node_mut(&mut self, name: &str) -> Result<&mut RealNode, String> {
        let unknown = self.no_such_node(name);
        let found = self.nodes.iter_mut().find(|node| node.name() == name);
        found.ok_or(unknown)
    }

    fn no_such_node(&self, name: &str) -> String {
        let names: Vec<_> = self.nodes.iter().map(RealNode::name).collect();
        format!("there is no node {name}: there are {}", names.join(", "))
    }

    /// Returns kubectl's listing of nodes and pods.
    #[must_use]
    pub fn status(&self) -> String {
        let Some(node) = self.nodes.iter().find(|node| node.is_on()) else {
            return "all nodes are switched off\n".into();
        };
        let get = |what: &[&str]| {
            let words = [&["kubectl", "--request-timeout=10s", "get"], what].concat();
            node.run_ok(&words).unwrap_or_else(|problem| problem)
        };
        let (nodes, pods) = (get(&["nodes"]), get(&["pods", "-A", "-o", "wide"]));
        format!("{nodes}\n{pods}")
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns what a host process needs to reach a node's API server: a PID whose network to
    /// enter, and an admin kubeconfig.
    pub fn api_access(&self, node: &RealNode) -> Result<(u32, PathBuf), String> {
        let pid = node.first_process();
        let pid = pid.ok_or_else(|| format!("{} is switched off", node.name()))?;
        let config = node.run_ok(&["cat", "/etc/kubernetes/admin.conf"])?;
        // The host cannot resolve the names of nodes.
        let address = format!("https://{}:6443", node.address());
        let config = config.replace(&format!("https://{}:6443", kubeadm::ENDPOINT), &address);
        let path = self.dir().join(format!("kubeconfig-{}", node.name()));
        std::fs::write(&path, config).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok((pid, path))
    }

    /// Returns a host command that can reach the API server of the first running node.
    pub fn command(&self, program: &Path) -> Result<Command, String> {
        let on = self.nodes.iter().find(|node| node.is_on());
        self.command_for_node(on.ok_or("all nodes are switched off")?, program)
    }

    /// Returns a host command that can reach the API server of `node`.
    pub fn command_for_node(&self, node: &RealNode, program: &Path) -> Result<Command, String> {
        let (pid, kubeconfig) = self.api_access(node)?;
        Ok(command_in_network(pid, &kubeconfig, program))
    }

    /// Returns a host command that can reach all nodes, but runs on none of them.
    #[must_use]
    pub fn workstation_command(&self, program: &Path) -> Command {
        self.switch.command(program)
    }

    /// Adds a control-plane node and waits until it is ready.
    pub fn join(&mut self) -> Result<&RealNode, String> {
        let Some(first) = self.nodes.iter().find(|node| node.is_on()) else {
            return Err("no node is switched on".into());
        };
        // The certificates that `kubeadm init` uploaded expire after two hours.
        first.run_ok(&[
            "kubeadm",
            "init",
            "phase",
            "upload-certs",
            "--upload-certs",
            &format!("--certificate-key={}", kubeadm::CERTIFICATE_KEY),
        ])?;
        join(self.add_blank_node()?)?;
        self.wait_until_ready()?;
        self.nodes.last().ok_or_else(|| "no node".into())
    }

    /// Loads an archive from `cargo xtask image` or `docker save` on all nodes. `name` is used if
    /// the archive has only a tag.
    pub fn load_image(&self, file: &Path, name: &str) -> Result<(), String> {
        for node in self.nodes.iter().filter(|node| node.is_on()) {
            node.load_image(file, name)?;
        }
        Ok(())
    }

    /// Adds a machine that has a container runtime, kubeadm and a kubelet, but is in no cluster.
    pub fn add_blank_node(&mut self) -> Result<&RealNode, String> {
        self.add_node()?;
        let node = self.nodes.last_mut().ok_or("no node")?;
        node.wait_until_ready()?;
        Ok(node)
    }

    /// Returns the configuration for `kubeadm init`.
    #[must_use]
    pub fn init_config(&self, node: &RealNode) -> String {
        kubeadm::init(
            node,
            &self.options.kit.kubernetes,
            &self.options.kit.etcd_tag,
        )
    }

    fn add_node(&mut self) -> Result<(), String> {
        let number = self.nodes.len() + 1;
        if number > MAX_NODES {
            return Err(format!("a cluster has at most {MAX_NODES} nodes"));
        }
        let name = self.dir.path().file_name().unwrap_or_default();
        let name = name.to_string_lossy();
        let place = self.dir.path().join(format!("node{number}"));
        let options = &self.options;
        let mut node = RealNode::new(number, &name, place, &options.kit.dir, options.filesystem);
        node.start(&self.switch)?;
        self.nodes.push(node);
        Ok(())
    }

    fn init(&self, on_step: &dyn Fn(&str)) -> Result<(), String> {
        let Some((first, others)) = self.nodes.split_first() else {
            return Ok(());
        };
        let config = self.init_config(first);
        first.write("root/kubeadm.yaml", config.as_bytes())?;
        let init = ["kubeadm", "init", "--config", "/root/kubeadm.yaml"];
        // No CoreDNS image is built, and nothing here needs DNS.
        let flags = ["--upload-certs", "--skip-phases=addon/coredns"];
        first.run_ok(&[&init[..], &flags].concat())?;
        on_step("kubeadm init");
        for node in others {
            join(node)?;
            on_step(&format!("kubeadm join, {}", node.name()));
        }
        Ok(())
    }

    /// Waits until all running nodes and their static pods are ready.
    pub fn wait_until_ready(&self) -> Result<(), String> {
        self.wait_until_ready_with(1)
    }

    /// Like [`KubeadmCluster::wait_until_ready`], for an etcd pod with this many containers.
    pub fn wait_until_ready_with(&self, etcd_containers: usize) -> Result<(), String> {
        let on: Vec<_> = self.nodes.iter().filter(|node| node.is_on()).collect();
        let Some(first) = on.first() else {
            return Ok(());
        };
        let deadline = Instant::now() + scaled_timeout(READY_WITHIN);
        let lines = |command: &[&str]| {
            let printed = first.run(command).stdout;
            String::from_utf8_lossy(&printed).into_owned()
        };
        let get_nodes = ["kubectl", "get", "nodes", "--no-headers"];
        let get_pods = "kubectl get pods -n kube-system -l tier=control-plane --no-headers -o wide";
        let get_pods: Vec<_> = get_pods.split(' ').collect();
        loop {
            let (nodes, pods) = (lines(&get_nodes), lines(&get_pods));
            let ready = |node: &&RealNode| {
                let name = format!("{} ", node.name());
                let is_ready = |line: &str| line.starts_with(&name) && line.contains(" Ready ");
                let is_running = |line: &&str| {
                    let all = if line.starts_with("etcd-") {
                        format!("{etcd_containers}/{etcd_containers} ")
                    } else {
                        "1/1 ".into()
                    };
                    line.contains(&format!(" {name}")) && line.contains(&all)
                };
                nodes.lines().any(is_ready) && pods.lines().filter(is_running).count() == 4
            };
            if on.iter().all(ready) {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(format!("the cluster does not get ready:\n{nodes}\n{pods}"));
            }
            std::thread::sleep(Duration::from_millis(500));
        }
    }
}

/// Returns a host command that runs in the network namespace of `pid`.
#[must_use]
pub fn command_in_network(pid: u32, kubeconfig: &Path, program: &Path) -> Command {
    let mut command = Command::new("nsenter");
    command
        .arg(format!("--net=/proc/{pid}/ns/net"))
        .arg(program)
        .env("KUBECONFIG", kubeconfig)
        // kubectl caches discovery by address, and all clusters use the same addresses.
        .env("KUBECACHEDIR", kubeconfig.with_extension("cache"));
    command
}

fn join(node: &RealNode) -> Result<(), String> {
    node.write("root/kubeadm.yaml", kubeadm::join(node).as_bytes())?;
    node.run_ok(&["kubeadm", "join", "--config", "/root/kubeadm.yaml"])?;
    // Point the node at its own API server.
    let hosts = node.run_ok(&["cat", "/etc/hosts"])?;
    let endpoint = kubeadm::ENDPOINT;
    let own = format!("{} {endpoint}", node.address());
    let hosts = hosts.replace(&format!("{PREFIX}.11 {endpoint}"), &own);
    node.write("etc/hosts", hosts.as_bytes())
}
