//! Tests an air-gapped installation of a release on a kubeadm node that pulls from a local
//! registry.

use crate::support::kubeadm::{KubeadmFixture, NAMESPACE, wait_until};
use crate::support::node::{text, told};
use std::path::{Path, PathBuf};
use test_support::kubernetes::binaries;
use test_support::real_nodes::{NodeFilesystem, NodeKit};
use test_support::registry::{RegistryAccess, TestRegistry};
use test_support::requirement::skip;
use test_support::tools::{HELM, REGISTRY, require_tool};

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const VERSION: &str = env!("CARGO_PKG_VERSION");
const PAGE: &str = "how-to/air-gapped.md";

/// Returns the commands of the page's blocks that are fenced with `sh PLACE`.
fn commands(page: &str, place: &str) -> String {
    let text = std::fs::read_to_string(format!("{REPOSITORY}/docs/{page}")).unwrap();
    let blocks = text.split("```sh").skip(1).filter_map(|block| {
        let (of, rest) = block.split_once('\n')?;
        (of.trim() == place).then(|| rest.split("```").next())?
    });
    blocks.collect()
}

/// A registry next to the node, and the working directory and shell setup of the installing user.
struct AirGappedSite<'n> {
    nodes: &'n KubeadmFixture,
    registry: TestRegistry,
    dir: PathBuf,
    typed: String,
}

impl<'n> AirGappedSite<'n> {
    fn new(nodes: &'n KubeadmFixture, users: RegistryAccess, archive: &Path) -> AirGappedSite<'n> {
        let dir = nodes.cluster.dir().join(format!("site-{users:?}"));
        let (bin, files) = (dir.join("bin"), dir.join("registry"));
        std::fs::create_dir_all(&bin).unwrap();
        std::fs::create_dir_all(&files).unwrap();
        let kubectl = binaries::require().unwrap().program("kubectl");
        for (name, program) in [("kubectl", kubectl), ("helm", require_tool(HELM).unwrap())] {
            std::os::unix::fs::symlink(program, bin.join(name)).unwrap();
        }
        std::os::unix::fs::symlink(archive, dir.join(archive.file_name().unwrap())).unwrap();
        let node = nodes.node("node1");
        let program = require_tool(REGISTRY).unwrap();
        let program = nodes.cluster.command(&program).unwrap();
        let registry = TestRegistry::start(program, &node.address(), &files, users);
        let ca = "/etc/containerd/registry.crt";
        node.write(ca, &std::fs::read(&registry.ca).unwrap())
            .unwrap();
        let address = &registry.address;
        let trust = format!("[host.\"https://{address}\"]\nca = \"{ca}\"\n");
        let hosts = format!("/etc/containerd/certs.d/{address}/hosts.toml");
        node.write(&hosts, trust.as_bytes()).unwrap();
        let typed = commands(PAGE, "").replace("registry.example/", &format!("{address}/"));
        let mut site = AirGappedSite {
            nodes,
            registry,
            dir,
            typed: String::new(),
        };
        site.run(&typed);
        // Keep only the directory change and the exports, which later commands need.
        let lines = typed.lines().map(str::trim_start);
        let exports = lines.filter(|line| line.starts_with("export "));
        site.typed = format!("cd etcd-lifeboat-{VERSION}\n");
        site.typed.extend(exports.map(|line| format!("{line}\n")));
        site
    }

    fn run(&self, commands: &str) -> String {
        let mut bash = self.nodes.cluster.command(Path::new("bash")).unwrap();
        let path = std::env::var("PATH").unwrap();
        let script = format!("{}{commands}", self.typed);
        bash.args(["-e", "-o", "pipefail", "-c", &script])
            .current_dir(&self.dir)
            .env("PATH", format!("{}:{path}", text(&self.dir.join("bin"))))
            .env("SSL_CERT_FILE", &self.registry.ca)
            .env("REGISTRY_AUTH_FILE", &self.registry.login);
        let output = bash.output().unwrap();
        assert!(output.status.success(), "{commands}\n{}", told(&output));
        told(&output)
    }

    /// Waits for a new verified backup, and asserts that all pods run this registry's image.
    fn works(&self, how: &str) {
        self.nodes.edit("@every 10s", "");
        self.nodes.wait_for_newer_backup("node1");
        self.nodes.wait_until_well(1);
        let images = "jsonpath={.items[*].spec.containers[*].image}";
        let pods = ["-n", NAMESPACE, "get", "pods", "-o", images];
        let images = self.nodes.kubectl_ok(&pods);
        let own = format!("{}/tools/etcd-lifeboat:{VERSION}", self.registry.address);
        let is_own = |image: &str| image.starts_with(&own);
        assert!(images.split(' ').all(is_own), "{images}");
        self.nodes.step(how);
    }

    fn is_gone(&self) {
        wait_until("the end of its namespace", || {
            self.nodes
                .get(&["namespace", NAMESPACE])
                .is_none()
                .then_some(())
        });
    }
}

#[test]
#[ignore = "takes several minutes and requires the artifacts from `cargo xtask release`"]
fn a_release_is_installed_from_the_registry_of_a_site_without_internet() {
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(
        || PathBuf::from(REPOSITORY).join("target"),
        |dir| Path::new(REPOSITORY).join(dir),
    );
    let archive = format!("release-{VERSION}/etcd-lifeboat-{VERSION}-offline.tar");
    let Ok(archive) = target.join(archive).canonicalize() else {
        skip("no release: run `cargo xtask release`");
        return;
    };
    if require_tool(REGISTRY).is_none() || require_tool(HELM).is_none() {
        return;
    }
    let Some(kit) = NodeKit::require() else {
        return;
    };
    let nodes = KubeadmFixture::start_empty(kit, 1, NodeFilesystem::Ext4);
    let site = AirGappedSite::new(&nodes, RegistryAccess::Everyone, &archive);
    nodes.step("the image is in the registry");

    // Like Argo CD, apply all objects at once, and again later.
    let prepare = format!(
        "sed \"s|registry.example/etcd-lifeboat|$MIRROR/etcd-lifeboat|g\" etcd-lifeboat-{VERSION}.yaml > all.yaml"
    );
    site.run(&prepare);
    let sync = "kubectl apply --server-side --field-manager=argocd-controller -f all.yaml";
    site.run(sync);
    site.works("applied as Argo CD does it, and all is well");
    let versions = "kubectl get -f all.yaml -o jsonpath='{range .items[*]}{.kind}/{.metadata.name} {.metadata.resourceVersion}{\"\\n\"}{end}'";
    let differences = sync.replace("kubectl apply", "kubectl diff");
    wait_until("a second sync that changes nothing", || {
        let before = site.run(versions);
        assert_eq!(site.run(&differences), "");
        site.run(sync);
        let after = site.run(versions);
        // The status of a Deployment may still change.
        (before == after && before.lines().count() > 20).then_some(())
    });
    nodes.step("a second sync changes nothing");
    site.run("etcd-lifeboat manifests --image \"$MIRROR/etcd-lifeboat\" | kubectl delete -f -");
    site.is_gone();

    site.run(&commands(PAGE, "manifests"));
    site.works("installed by the manifests");
    site.run("kubectl delete -f all.yaml");
    site.is_gone();

    // A registry that asks for a password.
    let site = AirGappedSite::new(&nodes, RegistryAccess::WithPassword, &archive);
    let install = commands(PAGE, "helm");
    let with_secret = "--set 'imagePullSecrets[0].name=registry' --set registry=";
    site.run(&install.replace("--set registry=", with_secret));
    let (user, password) = test_support::registry::USER;
    site.run(&format!(
        "kubectl -n {NAMESPACE} create secret docker-registry registry --docker-server={} --docker-username={user} --docker-password={password}",
        site.registry.address
    ));
    site.works("installed by Helm, with a pull secret");
}
