//! Simulates a platform's node, with its file layout and a real etcd.

use super::node::{command, text};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};
use test_support::node_trees::NodeTreeKind;
use test_support::private_network::PrivateNetwork;

/// `setpriv` flags that mimic the operator's pods: root without capabilities, so file permissions
/// apply.
const IN_POD: [&str; 7] = [
    "--reuid=0",
    "--regid=0",
    "--clear-groups",
    "--inh-caps=-all",
    "--bounding-set=-all",
    "--no-new-privs",
    "--",
];

/// A node with its etcd, in a network where etcd's own port is free.
pub(crate) struct Node {
    pub network: Arc<PrivateNetwork>,
    pub server: TestEtcd,
}

pub(crate) fn own_network() -> Option<Arc<PrivateNetwork>> {
    let network = PrivateNetwork::create().map(Arc::new);
    if network.is_none() {
        test_support::requirement::skip(
            "no network of one's own: run as root, with iproute2 and util-linux",
        );
    }
    network
}

impl Node {
    pub(crate) fn start(kind: NodeTreeKind) -> Option<Node> {
        Node::start_with(kind, Vec::new())
    }

    pub(crate) fn start_with(kind: NodeTreeKind, flags: Vec<String>) -> Option<Node> {
        let binaries = require_default()?;
        let network = own_network()?;
        let options = TestEtcdOptions {
            tls: true,
            data_dir: Some(kind.data_dir()),
            network: Some(network.clone()),
            flags,
            ..TestEtcdOptions::default()
        };
        let server = TestEtcd::start_with(&binaries, &options);
        kind.lay_out(server.dir(), &server.endpoint, server.pki.as_ref().unwrap());
        Some(Node { network, server })
    }

    pub(crate) fn root(&self) -> &Path {
        self.server.dir()
    }

    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.root().join(path.trim_start_matches('/'))
    }

    /// Takes a backup, relying on etcd discovery.
    pub(crate) fn backup(&self, repository: &Path, more: &[&str]) -> Output {
        let flags = ["cluster-backup", "--min-free", "1", "--backup-dir"];
        self.lifeboat(&[&flags[..], &[text(repository)], more].concat())
    }

    /// Runs a command on the node.
    pub(crate) fn lifeboat(&self, args: &[&str]) -> Output {
        self.run(&[], &[args, &["--host-root", text(self.root())]].concat())
    }

    /// Runs a command as it runs in a pod.
    pub(crate) fn in_pod(&self, args: &[&str]) -> Output {
        self.run(&[&["setpriv"][..], &IN_POD].concat(), args)
    }

    fn run(&self, by: &[&str], args: &[&str]) -> Output {
        let own = command(args);
        let mut words = by
            .iter()
            .map(|word| (*word).to_string())
            .collect::<Vec<_>>();
        words.push(own.get_program().to_string_lossy().into_owned());
        let mut on_node: Command = self.network.command(Path::new(&words[0]));
        on_node.args(&words[1..]).args(own.get_args());
        for name in ["ENDPOINTS", "CACERT", "CERT", "KEY"] {
            on_node.env_remove(format!("ETCDCTL_{name}"));
        }
        on_node.output().unwrap()
    }
}
