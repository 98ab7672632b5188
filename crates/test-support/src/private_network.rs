//! Creates network namespaces in which servers can use their standard ports.

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::io::{BufRead, BufReader};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A network namespace. The kernel removes it when its last process exits.
#[derive(Debug)]
pub struct PrivateNetwork {
    holder: Child,
}

impl PrivateNetwork {
    /// Creates a network. Returns `None` if this machine does not allow that.
    #[must_use]
    pub fn create() -> Option<PrivateNetwork> {
        PrivateNetwork::create_with("true")
    }

    /// Creates a network with an address and a default route that lead nowhere. Kubernetes does not
    /// start without them.
    #[must_use]
    pub fn with_route() -> Option<PrivateNetwork> {
        PrivateNetwork::create_with(
            "ip link add eth0 type veth peer name eth1 && ip address add 192.0.2.1/24 dev eth0 && \
             ip link set eth0 up && ip link set eth1 up && ip route add default dev eth0",
        )
    }

    /// Creates a network and runs a shell command in it.
    pub(crate) fn create_with(setup: &str) -> Option<PrivateNetwork> {
        let script = format!("ip link set lo up && {setup} && echo up && exec sleep infinity");
        let mut holder = Command::new("setpriv")
            .args([
                "--pdeathsig",
                "KILL",
                "unshare",
                "--net",
                "sh",
                "-c",
                &script,
            ])
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .ok()?;
        let mut line = String::new();
        let stdout = holder.stdout.take()?;
        let up = BufReader::new(stdout).read_line(&mut line);
        let network = PrivateNetwork { holder };
        (up.is_ok() && line == "up\n").then_some(network)
    }

    /// Moves the current thread, and everything it later spawns, into the network.
    pub fn enter(&self) {
        let path = format!("/proc/{}/ns/net", self.holder.id());
        let namespace = std::fs::File::open(path).unwrap();
        let kind = Some(LinkNameSpaceType::Network);
        move_into_link_name_space(namespace.as_fd(), kind).unwrap();
    }

    /// Links the network to the current thread's. Both addresses are in CIDR form, such as
    /// `10.0.0.1/24`.
    pub fn connect(&self, here: &str, there: &str) {
        let pid = self.holder.id();
        let script = format!(
            "ip link add own{pid} type veth peer name eth0 netns {pid} && ip address add {here} dev own{pid} && ip link set own{pid} up && \
             nsenter --net=/proc/{pid}/ns/net sh -c 'ip address add {there} dev eth0 && ip link set eth0 up'"
        );
        let status = Command::new("sh").args(["-c", &script]).status();
        assert!(status.unwrap().success(), "{script}");
    }

    /// Adds an address in CIDR form, such as `192.0.2.2/24`.
    pub fn add_address(&self, address: &str) {
        let mut ip = self.command(Path::new("ip"));
        let status = ip.args(["address", "add", address, "dev", "eth0"]).status();
        assert!(status.unwrap().success(), "{address}");
    }

    /// Returns a command that runs in the network.
    #[must_use]
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/proc/{}/ns/net", self.holder.id()))
            .arg(program);
        command
    }
}

impl Drop for PrivateNetwork {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
