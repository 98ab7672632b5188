//! Runs a real etcd on loopback for the duration of a test.

use crate::etcd_binaries::{EtcdInstallation, require_default};
use crate::etcd_client::BlockingEtcdClient;
use crate::pki::{CertificateAuthority, Pki};
use crate::private_network::PrivateNetwork;
use crate::reserved_port::ReservedPort;
use crate::scratch_dir::TestDir;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The default data directory, relative to the server's directory, which stands in for a node's
/// root.
const DATA_DIR: &str = "/var/lib/etcd";

/// Only a hung server takes this long to change its state, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A running server. Dropping it kills the process and removes its data.
pub struct TestEtcd {
    /// The binaries of the running version, which `restart` can change.
    pub binaries: EtcdInstallation,
    /// The client URL, which is stable across restarts.
    pub endpoint: String,
    /// Certificates of the server and of its clients, or `None` without TLS.
    pub pki: Option<Pki>,
    place: MemberSetup,
    child: Child,
}

/// The addresses, directories and flags of a member.
struct MemberSetup {
    endpoint: String,
    peer: String,
    name: String,
    dir: TestDir,
    data_dir: &'static str,
    disk: Option<PathBuf>,
    network: Option<Arc<PrivateNetwork>>,
    flags: Vec<String>,
    // The ports stay reserved while the server is down.
    _ports: Option<[ReservedPort; 2]>,
}

impl MemberSetup {
    fn new(options: &TestEtcdOptions) -> Self {
        let dir = TestDir::create("lifeboat-etcd-");
        let scheme = if options.tls { "https" } else { "http" };
        // In a separate network, etcd's usual ports are free.
        let reserved = match options.network {
            Some(_) => None,
            None => Some([(); 2].map(|()| ReservedPort::new())),
        };
        let ports = match &reserved {
            Some(ports) => ports.each_ref().map(ReservedPort::number),
            None => [2379, 2380],
        };
        MemberSetup {
            endpoint: format!("{scheme}://127.0.0.1:{}", ports[0]),
            peer: format!("http://127.0.0.1:{}", ports[1]),
            // The unique name identifies the server as ours.
            name: dir
                .path()
                .file_name()
                .unwrap()
                .to_string_lossy()
                .into_owned(),
            data_dir: options.data_dir.unwrap_or(DATA_DIR),
            disk: options.disk.clone(),
            network: options.network.clone(),
            flags: options.flags.clone(),
            _ports: reserved,
            dir,
        }
    }

    fn data_dir(&self) -> PathBuf {
        let root = match &self.disk {
            Some(disk) => disk.as_path(),
            None => self.dir.path(),
        };
        root.join(self.data_dir.trim_start_matches('/'))
    }

    /// Returns a command that runs in the member's network.
    fn command(&self, program: &Path) -> Command {
        match &self.network {
            Some(network) => network.command(program),
            None => Command::new(program),
        }
    }

    fn spawn(&self, binaries: &EtcdInstallation, pki: Option<&Pki>) -> Child {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.dir.path().join("log"))
            .unwrap();
        // Kills the server even if the test is killed.
        let mut command = self.command(Path::new("setpriv"));
        command
            .args(["--pdeathsig", "KILL"])
            .arg(&binaries.etcd)
            .arg("--data-dir")
            .arg(self.data_dir())
            .args(["--name", &self.name])
            .args(["--listen-client-urls", &self.endpoint])
            .args(["--advertise-client-urls", &self.endpoint])
            .args(["--listen-peer-urls", &self.peer])
            .args(["--initial-advertise-peer-urls", &self.peer])
            .args(&self.flags);
        if let Some(pki) = pki {
            command
                .arg("--client-cert-auth")
                .arg("--trusted-ca-file")
                .arg(&pki.ca)
                .arg("--cert-file")
                .arg(&pki.server_cert)
                .arg("--key-file")
                .arg(&pki.server_key);
        }
        // Only the parent directory: etcd creates its data directory.
        std::fs::create_dir_all(self.data_dir().parent().unwrap()).unwrap();
        command
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .stdin(Stdio::null())
            .spawn()
            .expect("start setpriv (Debian package util-linux) with etcd")
    }

    fn start(self, binaries: &EtcdInstallation, pki: Option<Pki>) -> TestEtcd {
        TestEtcd {
            child: self.spawn(binaries, pki.as_ref()),
            binaries: binaries.clone(),
            endpoint: self.endpoint.clone(),
            pki,
            place: self,
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct TestEtcdOptions {
    /// Serve TLS and require client certificates.
    pub tls: bool,
    /// Additional etcd flags.
    pub flags: Vec<String>,
    /// The data directory relative to the server's directory. Defaults to `/var/lib/etcd`.
    pub data_dir: Option<&'static str>,
    /// A directory on another disk to hold the data. It outlives the server.
    pub disk: Option<PathBuf>,
    /// A network in which to listen on etcd's standard ports. `None` uses free loopback ports.
    pub network: Option<Arc<PrivateNetwork>>,
    /// Existing certificates to use instead of new ones.
    pub pki: Option<Pki>,
}

/// A member that has not started yet, so that a test can create its data directory.
pub struct PreparedMember {
    place: MemberSetup,
    binaries: EtcdInstallation,
    pki: Option<Pki>,
}

impl PreparedMember {
    pub fn new(binaries: &EtcdInstallation) -> PreparedMember {
        PreparedMember::with(binaries, &TestEtcdOptions::default())
    }

    pub fn with(binaries: &EtcdInstallation, options: &TestEtcdOptions) -> PreparedMember {
        PreparedMember {
            place: MemberSetup::new(options),
            binaries: binaries.clone(),
            pki: options.pki.clone(),
        }
    }

    pub fn name(&self) -> &str {
        &self.place.name
    }

    pub fn endpoint(&self) -> &str {
        &self.place.endpoint
    }

    pub fn peer_url(&self) -> &str {
        &self.place.peer
    }

    /// Returns the restore flags for a cluster with only this member.
    pub fn flags(&self) -> [String; 3] {
        let (name, url) = (self.name(), self.peer_url());
        [
            format!("--name={name}"),
            format!("--initial-cluster={name}={url}"),
            format!("--initial-advertise-peer-urls={url}"),
        ]
    }

    /// Returns the data directory, creating only its parent.
    pub fn data_dir(&self) -> PathBuf {
        let dir = self.place.data_dir();
        std::fs::create_dir_all(dir.parent().unwrap()).unwrap();
        dir
    }

    pub fn flag(&mut self, flag: &str) {
        self.place.flags.push(flag.into());
    }

    /// Starts the members of one cluster.
    pub fn start(members: Vec<PreparedMember>) -> Vec<TestEtcd> {
        let mut servers: Vec<_> = members
            .into_iter()
            .map(|member| member.place.start(&member.binaries, member.pki))
            .collect();
        for server in &mut servers {
            server.wait_until_ready();
        }
        servers
    }

    /// Starts the member alone, and does not wait for it.
    pub fn start_without_waiting(self) -> TestEtcd {
        self.place.start(&self.binaries, self.pki)
    }
}

impl TestEtcd {
    /// Starts the default version with mutual TLS. Skips the test and returns `None` if etcd is
    /// missing.
    pub fn start_default_with_tls() -> Option<TestEtcd> {
        let options = TestEtcdOptions {
            tls: true,
            ..TestEtcdOptions::default()
        };
        Some(TestEtcd::start_with(&require_default()?, &options))
    }

    /// Starts a server with an empty data dir.
    pub fn start(binaries: &EtcdInstallation) -> TestEtcd {
        TestEtcd::start_with(binaries, &TestEtcdOptions::default())
    }

    pub fn start_with(binaries: &EtcdInstallation, options: &TestEtcdOptions) -> TestEtcd {
        TestEtcd::start_cluster(binaries, options, 1).remove(0)
    }

    /// Starts the members of one cluster. With TLS, they share a certificate authority.
    pub fn start_cluster(
        binaries: &EtcdInstallation,
        options: &TestEtcdOptions,
        members: usize,
    ) -> Vec<TestEtcd> {
        let mut places: Vec<_> = (0..members).map(|_| MemberSetup::new(options)).collect();
        let ca = options.tls.then(CertificateAuthority::new);
        let cluster: Vec<_> = places
            .iter()
            .map(|member| format!("{}={}", member.name, member.peer))
            .collect();
        for place in &mut places {
            place
                .flags
                .push(format!("--initial-cluster={}", cluster.join(",")));
        }
        let mut servers: Vec<_> = places
            .into_iter()
            .map(|place| {
                let own = || Some(Pki::signed_by(ca.as_ref()?, place.dir.path()));
                let pki = options.pki.clone().or_else(own);
                place.start(binaries, pki)
            })
            .collect();
        for server in &mut servers {
            server.wait_until_ready();
        }
        servers
    }

    /// Waits until the client port is open or the server has exited. If etcdctl ran earlier, it
    /// would back off for a second before it reconnects.
    fn wait_until_listening(&mut self, deadline: Instant) {
        let address = self.endpoint.rsplit('/').next().unwrap().to_owned();
        // Entering a network namespace is permanent, so use a separate thread.
        std::thread::scope(|scope| {
            scope.spawn(|| {
                if let Some(network) = &self.place.network {
                    network.enter();
                }
                while TcpStream::connect(&address).is_err()
                    && self.is_running()
                    && Instant::now() < deadline
                {
                    std::thread::sleep(Duration::from_millis(10));
                }
            });
        });
    }

    fn wait_until_ready(&mut self) {
        let deadline = Instant::now() + TIMEOUT;
        self.wait_until_listening(deadline);
        while Instant::now() < deadline && self.is_running() {
            let members = self.etcdctl(&["member", "list"]);
            if members.status.success() {
                let members = String::from_utf8_lossy(&members.stdout);
                assert!(members.contains(&self.place.name), "not ours: {members}");
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        panic!(
            "etcd did not become ready: {}",
            std::fs::read_to_string(self.place.dir.path().join("log")).unwrap_or_default()
        );
    }

    /// Runs etcdctl against the server.
    pub fn etcdctl(&self, args: &[&str]) -> std::process::Output {
        let mut command = self.place.command(&self.binaries.etcdctl);
        command
            .env("ETCDCTL_API", "3")
            .args(["--endpoints", &self.endpoint])
            .args(["--dial-timeout", "2s"]);
        if let Some(pki) = &self.pki {
            command
                .arg("--cacert")
                .arg(&pki.ca)
                .arg("--cert")
                .arg(&pki.client_cert)
                .arg("--key")
                .arg(&pki.client_key);
        }
        command.args(args).output().expect("run etcdctl")
    }

    /// Runs etcdctl and fails the test if that fails.
    pub fn etcdctl_ok(&self, args: &[&str]) -> String {
        // Nothing retries this command, so it must outlast a stall. Later flags take precedence.
        let timeouts = ["--dial-timeout=1m", "--command-timeout=5m"];
        let output = self.etcdctl(&[&timeouts[..], args].concat());
        assert!(
            output.status.success(),
            "etcdctl {args:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Saves a snapshot with etcdctl.
    pub fn snapshot(&self, name: &str, more_flags: &[&str]) -> PathBuf {
        let path = self.place.dir.path().join(name);
        let args = [more_flags, &["snapshot", "save", path.to_str().unwrap()]].concat();
        self.etcdctl_ok(&args);
        path
    }

    pub fn client(&self) -> BlockingEtcdClient {
        BlockingEtcdClient::connect_with(&self.endpoint, self.pki.as_ref())
    }

    /// Returns the server's directory, which is removed on drop.
    pub fn dir(&self) -> &Path {
        self.place.dir.path()
    }

    pub fn data_dir(&self) -> PathBuf {
        self.place.data_dir()
    }

    pub fn db(&self) -> PathBuf {
        self.place.data_dir().join("member/snap/db")
    }

    /// Writes a key and waits until etcd, which batches its writes, next commits to its database.
    pub fn put_and_wait_for_commit(&self, key: &[u8], value: &[u8]) {
        use std::os::unix::fs::FileExt;
        // Each commit rewrites one of the two meta pages, which hold the transaction ID.
        let meta_pages = || {
            let mut pages = [0; 2 * 4096];
            let db = std::fs::File::open(self.db()).unwrap();
            db.read_exact_at(&mut pages, 0).unwrap();
            pages
        };
        let before = meta_pages();
        self.client().put(key, value);
        let deadline = Instant::now() + TIMEOUT;
        while meta_pages() == before {
            assert!(Instant::now() < deadline, "etcd did not commit");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal, named as for `kill`, such as `-STOP`.
    pub fn signal(&self, name: &str) {
        let pid = self.child.id().to_string();
        let sent = Command::new("kill").args([name, &pid]).status();
        assert!(sent.unwrap().success(), "{name} was not sent");
        // A process stops some time after the signal was sent.
        let is_stopped = || {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            stat.rsplit_once(')')
                .is_none_or(|(_, state)| state.trim_start().starts_with('T'))
        };
        let deadline = Instant::now() + TIMEOUT;
        while name == "-STOP" && !is_stopped() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Returns whether the process exists. A frozen server counts as running.
    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().is_ok_and(|status| status.is_none())
    }

    /// Starts a learner in the cluster of `of`.
    pub fn start_learner(of: &TestEtcd) -> TestEtcd {
        let mut place = MemberSetup::new(&TestEtcdOptions {
            tls: of.pki.is_some(),
            ..TestEtcdOptions::default()
        });
        let add = [
            "member",
            "add",
            &place.name,
            "--learner",
            "--peer-urls",
            &place.peer,
        ];
        let printed = of.etcdctl_ok(&add);
        let cluster = printed
            .lines()
            .find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER=\""))
            .and_then(|line| line.strip_suffix('"'))
            .expect("etcdctl says the new cluster");
        place.flags = vec![
            format!("--initial-cluster={cluster}"),
            "--initial-cluster-state=existing".into(),
        ];
        let mut learner = place.start(&of.binaries, of.pki.clone());
        let deadline = Instant::now() + TIMEOUT;
        learner.wait_until_listening(deadline);
        // A learner does not serve the member list, so poll its status instead.
        while !learner.etcdctl(&["endpoint", "status"]).status.success() {
            assert!(Instant::now() < deadline, "the learner did not start");
            std::thread::sleep(Duration::from_millis(50));
        }
        learner
    }

    /// Promotes a learner as soon as it has caught up.
    pub fn promote(&self, learner: &TestEtcd) {
        let (id, _) = learner.client().member_id_and_revision();
        let deadline = Instant::now() + TIMEOUT;
        while !self
            .etcdctl(&["member", "promote", &format!("{id:x}")])
            .status
            .success()
        {
            assert!(Instant::now() < deadline, "the learner was not promoted");
            std::thread::sleep(Duration::from_millis(100));
        }
        // The learner rejects this read until it has applied its own promotion.
        while !learner.etcdctl(&["get", "x"]).status.success() {
            assert!(Instant::now() < deadline, "the learner has no vote");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Adds flags that take effect at the next restart.
    pub fn add_flags(&mut self, flags: Vec<String>) {
        self.place.flags.extend(flags);
    }

    /// Restarts a stopped server, with any version.
    pub fn restart(&mut self, binaries: &EtcdInstallation) {
        self.binaries = binaries.clone();
        self.child = self.place.spawn(binaries, self.pki.as_ref());
        self.wait_until_ready();
    }

    /// Wipes and restarts all members of a cluster. The same flags yield the same IDs.
    pub fn rebuild_cluster(mut members: Vec<&mut TestEtcd>) {
        members.iter_mut().for_each(|member| member.crash());
        for member in &mut members {
            std::fs::remove_dir_all(member.data_dir()).unwrap();
            member.child = member.place.spawn(&member.binaries, member.pki.as_ref());
        }
        members.into_iter().for_each(TestEtcd::wait_until_ready);
    }

    /// Kills the server with SIGKILL.
    pub fn crash(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Stops the server with SIGTERM and keeps its data until the value is dropped.
    pub fn stop(&mut self) {
        let pid = self.child.id().to_string();
        let killed = Command::new("kill").arg(&pid).status();
        let deadline = Instant::now() + TIMEOUT;
        while killed.is_ok() && Instant::now() < deadline {
            if self.child.try_wait().unwrap().is_some() {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        panic!("etcd did not stop");
    }
}

impl Drop for TestEtcd {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
