//! Tests that the plugin connects to the API server with the same configurations as kubectl.
//!
//! Go never uses a proxy from the environment for a loopback address. So the cluster runs in a
//! network namespace in which the API server also has a name and an address of its own.

use super::proxies::{Kind, Proxy, USERINFO};
use crate::plugin::kubeconfigs;
use crate::plugin::kubeconfigs::{CLUSTER, Case, Expected};
use crate::support::cluster::{OperatorCluster, cluster_of_images, installed, kept};
use crate::support::node::{told, wait_until};
use crate::support::operator::Operator;
use base64::Engine;
use serde_json::json;
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use test_support::http_server::{HttpServer, http_response};
use test_support::kubernetes::binaries;
use test_support::kubernetes::image::FakeImage;
use test_support::private_network::PrivateNetwork;
use test_support::requirement::skip;

const PROGRAM: &str = env!("CARGO_BIN_EXE_etcd-lifeboat");
/// Both are in the API server's certificate.
const NAME: &str = "kubernetes.default.svc";
const ADDRESS: &str = "10.96.0.1";
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long `hold` is silent in this cluster's pods.
const SILENCE: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Client {
    Kubectl,
    Plugin,
}

/// An administrator's machine.
struct Laptop {
    dir: PathBuf,
    values: Vec<(&'static str, String)>,
    proxies: [Proxy; 3],
}

impl Laptop {
    fn new(cluster: &OperatorCluster) -> Self {
        let (dir, pki) = (cluster.dir().join("laptop"), cluster.dir().join("pki"));
        let read = |path: &Path| std::fs::read_to_string(path).unwrap();
        let admin = read(cluster.kubeconfig());
        let api = admin.split("https://").nth(1).unwrap().split('\'').next();
        let api: SocketAddr = api.unwrap().parse().unwrap();
        let balancer = |idle| Proxy::start(cluster, Kind::LoadBalancer(idle), ADDRESS, api).address;
        let front = balancer(Duration::MAX);
        let proxies = [Kind::Http, Kind::Https, Kind::Socks5]
            .map(|kind| Proxy::start(cluster, kind, "127.0.0.1", front));

        let _ = cluster.kubectl_ok(&["create", "serviceaccount", "admin"]);
        let binding = [
            "--clusterrole=cluster-admin",
            "--serviceaccount=default:admin",
        ];
        let _ =
            cluster.kubectl_ok(&[&["create", "clusterrolebinding", "a"][..], &binding].concat());
        let token = |account| {
            cluster
                .kubectl_ok(&["create", "token", account])
                .trim()
                .to_string()
        };
        create_version_1_certificate(&pki);
        let ca = read(&pki.join("ca.crt"));
        let mut ca_base64 = base64::engine::general_purpose::STANDARD.encode(&ca);
        ca_base64.insert_str(76, "\\n");
        let values = vec![
            ("$SERVER", format!("https://{NAME}:{}", front.port())),
            ("$BALANCER", format!("https://{}", balancer(IDLE_TIMEOUT))),
            ("$IP", ADDRESS.into()),
            ("$PORT", front.port().to_string()),
            ("$API_PORT", api.port().to_string()),
            ("$USERINFO", USERINFO.into()),
            ("$HTTPS", proxies[1].address.to_string()),
            ("$HTTP", proxies[0].address.to_string()),
            ("$SOCKS", proxies[2].address.to_string()),
            ("$PKI", pki.display().to_string()),
            ("$CA_PEM", ca),
            ("$CA_BASE64", ca_base64),
            ("$V1_CRT", json!(read(&pki.join("v1.crt"))).to_string()),
            ("$V1_KEY", json!(read(&pki.join("v1.key"))).to_string()),
            ("$TOKEN", token("admin")),
            ("$NOBODY", token("default")),
        ];
        std::fs::create_dir(&dir).unwrap();
        let hosts = format!("127.0.0.1 localhost\n{ADDRESS} {NAME}\n");
        std::fs::write(dir.join("hosts"), hosts).unwrap();
        symlink(PROGRAM, dir.join("kubectl-lifeboat")).unwrap();
        Laptop {
            dir,
            values,
            proxies,
        }
    }

    fn expand(&self, text: &str) -> String {
        let values = self.values.iter();
        values.fold(text.into(), |text, (name, value)| text.replace(name, value))
    }

    fn home(&self, case: &Case) -> TempDir {
        let home = TempDir::new_in(&self.dir).unwrap();
        std::fs::create_dir(home.path().join(".kube")).unwrap();
        for (path, content) in &case.files {
            let path = home.path().join(path);
            std::fs::write(&path, self.expand(content)).unwrap();
            std::fs::set_permissions(&path, PermissionsExt::from_mode(0o700)).unwrap();
        }
        home
    }

    fn run(&self, client: Client, case: &Case, home: &Path, args: &str) -> Output {
        let mut script = format!("mount --bind {}/hosts /etc/hosts", self.dir.display());
        if case.is_in_pod {
            script += &self.expand(
                " && mount -t tmpfs tmpfs /var/run && dir=/var/run/secrets/kubernetes.io/serviceaccount \
                 && mkdir -p $dir && cp $PKI/ca.crt $dir && printf $TOKEN > $dir/token \
                 && printf default > $dir/namespace \
                 && export KUBERNETES_SERVICE_HOST=$IP KUBERNETES_SERVICE_PORT=$PORT",
            );
        }
        let program = match client {
            Client::Kubectl => binaries::require().unwrap().program("kubectl"),
            Client::Plugin => self.dir.join("kubectl-lifeboat"),
        };
        Command::new("unshare")
            .args([
                "--mount",
                "sh",
                "-c",
                &format!("{script} && exec \"$@\""),
                "sh",
            ])
            .arg(program)
            .args(
                self.expand(&format!("{args} {}", case.flags))
                    .split_whitespace(),
            )
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .env("HOME", home)
            .envs(
                case.env
                    .iter()
                    .map(|(name, value)| (name, self.expand(value))),
            )
            .current_dir(home)
            .stdin(Stdio::null())
            .output()
            .unwrap()
    }

    fn proxied_connections(&self) -> usize {
        self.proxies.iter().map(Proxy::connections).sum()
    }

    /// Describes how the client deviates from what the case expects.
    fn check(&self, client: Client, case: &Case, args: &str) -> Option<String> {
        let (home, before) = (self.home(case), self.proxied_connections());
        let output = self.run(client, case, home.path(), args);
        let said = told(&output);
        let is_kubectl = client == Client::Kubectl;
        // Older versions of kubectl lack some of the flags.
        if is_kubectl && said.contains("unknown flag") {
            return None;
        }
        let runs = std::fs::read(home.path().join("runs"))
            .unwrap_or_default()
            .len();
        let is_expected = match case.expected {
            Expected::Works => output.status.success(),
            Expected::User(name) => said.contains(&format!("User \"{name}\" cannot")),
            Expected::Fails(message) => {
                output.status.code() == Some(1) && (is_kubectl || said.contains(message))
            }
        };
        let problem = if !is_expected {
            format!("expected {:?}", case.expected)
        } else if (self.proxied_connections() > before) != case.uses_proxy {
            format!("expected uses_proxy to be {}", case.uses_proxy)
        } else if !is_kubectl && runs != case.plugin_runs {
            format!("the credential plugin ran {runs} times")
        } else if !is_kubectl && said.contains("hunter2") {
            "a secret is printed".into()
        } else {
            return None;
        };
        Some(format!("{client:?}, {}: {problem}: {said:.400}", case.name))
    }
}

/// Creates an X.509 v1 certificate, as `openssl x509 -req` does in OpenSSL 3.0, with a key file
/// that begins with EC PARAMETERS.
fn create_version_1_certificate(pki: &Path) {
    let script = "openssl ecparam -name prime256v1 -genkey -out v1.key \
        && openssl req -new -key v1.key -subj /CN=v1 \
        | openssl x509 -req -CA ca.crt -CAkey ca.key -set_serial 1 -days 1 -out v1.crt";
    let output = Command::new("sh")
        .args(["-c", script])
        .current_dir(pki)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", told(&output));
}

/// Returns the usual image, except that `hold` prints nothing at first, like a defragmentation.
fn image_with_slow_hold(dir: &Path) -> FakeImage {
    let (wrapper, seconds) = (dir.join("wrapper"), SILENCE.as_secs());
    let script = format!(
        "#!/bin/sh\n[ \"$1\" = hold ] && /bin/sleep {seconds}\nexec /real/etcd-lifeboat \"$@\"\n"
    );
    std::fs::write(&wrapper, script).unwrap();
    std::fs::set_permissions(&wrapper, PermissionsExt::from_mode(0o755)).unwrap();
    let image = FakeImage::from_binary(&wrapper).with_system();
    image.with_directory(Path::new(PROGRAM).parent().unwrap(), "/real")
}

#[test]
fn the_plugin_connects_wherever_kubectl_does() {
    let Some(network) = PrivateNetwork::with_route() else {
        skip("no network namespace: run as root, with iproute2");
        return;
    };
    network.enter();
    network.add_address(&format!("{ADDRESS}/32"));
    let dir = TempDir::new().unwrap();
    let image = image_with_slow_hold(dir.path());
    let Some(cluster) = cluster_of_images(1, None, &|_| image.clone()) else {
        return;
    };
    let cluster = installed(cluster, &[]);
    let laptop = Laptop::new(&cluster);
    let _operator = Operator::start_yearly(&cluster);
    let backup = wait_until("a backup", || kept(&cluster)[0].pop());
    let direct = Case::admin("no proxy");
    wait_until("the server's pod", || {
        let problem = laptop.check(Client::Plugin, &direct, "get namespaces");
        problem.is_none().then_some(())
    });

    let mut problems = Vec::new();
    std::thread::scope(|scope| {
        let silent = scope.spawn(|| {
            let balanced = CLUSTER.replace("$SERVER", "$BALANCER");
            let case = Case::new("a load balancer", &balanced, "token: $TOKEN");
            let home = laptop.home(&case);
            let hold = format!("hold node-1/{backup}");
            laptop.run(Client::Plugin, &case, home.path(), &hold)
        });
        for case in kubeconfigs::all() {
            problems.extend(laptop.check(Client::Kubectl, &case, "get --raw /api/v1/nodes"));
            problems.extend(laptop.check(Client::Plugin, &case, "list"));
        }
        let silent = silent.join().unwrap();
        if !silent.status.success() {
            problems.push(format!(
                "a silent command behind a load balancer: {}",
                told(&silent)
            ));
        }
    });

    // `export` runs a command in a pod, and verifies the data that arrives.
    for url in [
        "http://$USERINFO@$HTTP",
        "https://$USERINFO@$HTTPS",
        "socks5://$USERINFO@$SOCKS",
    ] {
        let case = Case::admin(url).env("HTTPS_PROXY", url).proxied();
        let exec =
            "-n etcd-lifeboat exec daemonset/backup-server-daemon-set -- /etcd-lifeboat list";
        problems.extend(laptop.check(Client::Kubectl, &case, exec));
        problems.extend(laptop.check(Client::Plugin, &case, "export node-1 --to ."));
    }
    // Unlike kubectl: the proxy of a pod is for off-site storage.
    let pod = Case::admin("a proxy in a pod")
        .in_pod()
        .env("HTTPS_PROXY", "http://$HTTP");
    problems.extend(laptop.check(Client::Plugin, &pod, "list"));
    problems.extend(laptop.check(Client::Plugin, &kubeconfigs::renewal(), "list"));
    for client in [Client::Kubectl, Client::Plugin] {
        problems.extend(check_oidc_refresh(&laptop, client));
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// After a refresh by one client, both must still be logged in. The provider accepts each refresh
/// token once. Its ID token is that of a service account, which the API server accepts.
fn check_oidc_refresh(laptop: &Laptop, first: Client) -> Option<String> {
    let (id_token, refreshes) = (laptop.expand("$TOKEN"), Arc::new(AtomicUsize::new(0)));
    let counter = refreshes.clone();
    let provider = HttpServer::start(move |request| {
        let form = String::from_utf8(request.body()).unwrap();
        let body = if request
            .what
            .starts_with("GET /.well-known/openid-configuration")
        {
            json!({"token_endpoint": format!("http://{}/token", request.headers["host"])})
        } else if form.contains("refresh_token=old")
            && form.contains("client_secret=hunter2")
            && counter.fetch_add(1, Ordering::SeqCst) == 0
        {
            json!({"access_token": "a", "id_token": id_token, "refresh_token": "rotated"})
        } else {
            return http_response(400, "");
        };
        let answer = String::from_utf8(http_response(200, &body.to_string())).unwrap();
        answer
            .replacen("\r\n", "\r\nContent-Type: application/json\r\n", 1)
            .into()
    });
    let expired = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(r#"{"exp":1}"#);
    let user = format!(
        "auth-provider: {{name: oidc, config: {{idp-issuer-url: 'http://{}', client-id: old, \
         client-secret: hunter2, id-token: a.{expired}.b, refresh-token: old}}}}",
        provider.address
    );
    let case = Case::new("OIDC", CLUSTER, &user);
    let home = laptop.home(&case);
    for client in [first, Client::Kubectl, Client::Plugin] {
        let args = match client {
            Client::Kubectl => "get --raw /api/v1/nodes",
            Client::Plugin => "list",
        };
        let output = laptop.run(client, &case, home.path(), args);
        if !output.status.success() {
            return Some(format!(
                "OIDC, {first:?} first: {client:?}: {}",
                told(&output)
            ));
        }
    }
    let saved = std::fs::read_to_string(home.path().join(".kube/config")).unwrap();
    let is_saved = saved.contains("refresh-token: rotated") && saved.contains("client-id: old");
    let refreshes = refreshes.load(Ordering::SeqCst);
    (!is_saved || refreshes != 1)
        .then(|| format!("OIDC, {first:?}: {refreshes} refreshes: {saved}"))
}
