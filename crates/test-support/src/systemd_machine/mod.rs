//! Simulates a machine with real systemd as PID 1.
//!
//! Each machine has its own root directory, processes and cgroups, and uses the host's binaries.
//! Machines can share a private network.

use crate::private_network::PrivateNetwork;
use crate::scratch_dir::TestDir;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

const BOOT: &str = include_str!("boot.sh");
const CGROUPS: &str = "/sys/fs/cgroup";
const SYSTEMD: &str = "/lib/systemd/systemd";
const BOOTS_WITHIN: Duration = Duration::from_secs(60);

/// A simulated machine whose files persist across power cycles.
pub struct SystemdMachine {
    dir: TestDir,
    network: Arc<PrivateNetwork>,
    programs: PathBuf,
    cgroups: Vec<PathBuf>,
    process: Option<Child>,
}

impl SystemdMachine {
    /// Creates a powered-off machine. Each of `mounts` is a separate filesystem, and `programs` is
    /// mounted at `/programs`.
    ///
    /// Skips the test and returns `None` if the host has no systemd.
    #[must_use]
    pub fn create(
        network: &Arc<PrivateNetwork>,
        programs: &Path,
        mounts: &[&str],
    ) -> Option<SystemdMachine> {
        if !Path::new(SYSTEMD).exists() {
            crate::requirement::skip("no systemd: install Debian's package systemd");
            return None;
        }
        let dir = TestDir::create("lifeboat-systemd-");
        std::fs::write(dir.path().join("boot.sh"), BOOT).unwrap();
        let mounts: String = mounts.iter().map(|place| format!("{place}\n")).collect();
        std::fs::write(dir.path().join("mounts"), mounts).unwrap();
        let name = dir.path().file_name().unwrap();
        Some(SystemdMachine {
            cgroups: own_cgroups().iter().map(|own| own.join(name)).collect(),
            dir,
            network: network.clone(),
            programs: programs.into(),
            process: None,
        })
    }

    /// Returns the host path of the root directory, which does not show the machine's mounts.
    #[must_use]
    pub fn root(&self) -> PathBuf {
        self.dir.path().join("root")
    }

    /// Writes a file, creating its parent directories.
    pub fn write(&self, path: &str, content: &[u8]) {
        let path = self.root().join(path.trim_start_matches('/'));
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }

    /// Boots the machine and waits for systemd.
    pub fn power_on(&mut self) {
        let mut enter = String::new();
        for cgroup in &self.cgroups {
            std::fs::create_dir_all(cgroup).unwrap();
            enter += &format!("echo $$ > {}/cgroup.procs && ", cgroup.display());
        }
        let script = format!(
            "{enter}exec setpriv --pdeathsig KILL unshare -C -m -p -u -i --fork --kill-child bash {} {} {}",
            self.dir.path().join("boot.sh").display(),
            self.dir.path().display(),
            self.programs.display(),
        );
        let log = std::fs::File::create(self.dir.path().join("log")).unwrap();
        let child = self
            .network
            .command(Path::new("setpriv"))
            .args(["--pdeathsig", "KILL", "bash", "-c", &script])
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .expect("start nsenter (Debian package util-linux)");
        self.process = Some(child);
        let deadline = Instant::now() + crate::requirement::scaled_timeout(BOOTS_WITHIN);
        loop {
            let state = self
                .first_process()
                .map(|_| self.run("systemctl is-system-running"));
            let state = state.map(|state| String::from_utf8_lossy(&state.stdout).into_owned());
            if state.is_some_and(|state| ["running", "degraded"].contains(&state.trim())) {
                return;
            }
            let ended = self.process.as_mut().unwrap().try_wait().unwrap();
            let log = std::fs::read(self.dir.path().join("log")).unwrap();
            assert!(
                ended.is_none() && Instant::now() < deadline,
                "the machine does not boot: {}",
                String::from_utf8_lossy(&log)
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Kills all processes at once, as in a power failure.
    pub fn lose_power(&mut self) {
        let Some(mut process) = self.process.take() else {
            return;
        };
        if let Some(first) = self.first_of(process.id()) {
            let _ = Command::new("kill")
                .args(["-9", &first.to_string()])
                .status();
        }
        let _ = process.kill();
        let _ = process.wait();
        let deadline = Instant::now() + Duration::from_secs(10);
        // The kernel takes a moment to end them.
        while self.cgroups.iter().any(|cgroup| cgroup.exists()) && Instant::now() < deadline {
            let _ = Command::new("find")
                .args(&self.cgroups)
                .args(["-depth", "-type", "d", "-exec", "rmdir", "{}", "+"])
                .stderr(Stdio::null())
                .status();
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Runs a bash script on the machine.
    #[must_use]
    pub fn run(&self, script: &str) -> Output {
        let first = self.first_process().expect("the machine is switched on");
        let mut command = Command::new("nsenter");
        command
            .args(["-a", "-t", &first.to_string(), "env", "-i", "HOME=/root"])
            .args(["PATH=/programs:/usr/sbin:/usr/bin", "bash", "-uc", script])
            .stdin(Stdio::null());
        command.output().expect("run nsenter")
    }

    fn first_process(&self) -> Option<u32> {
        let first = self.first_of(self.process.as_ref()?.id())?;
        let name = std::fs::read_to_string(format!("/proc/{first}/comm")).ok()?;
        (name.trim() == "systemd").then_some(first)
    }

    /// Returns the child of `unshare`, which replaced the process `outer` through exec.
    fn first_of(&self, outer: u32) -> Option<u32> {
        let children = std::fs::read_to_string(format!("/proc/{outer}/task/{outer}/children"));
        children.ok()?.split_whitespace().next()?.parse().ok()
    }
}

impl Drop for SystemdMachine {
    fn drop(&mut self) {
        self.lose_power();
    }
}

/// The cgroups of this process in the hierarchies in which systemd tracks its units.
///
/// On a host with both cgroup versions, these are two. If machines shared either, one could remove
/// the cgroup of a unit that another is just starting, which then fails with status 219/CGROUP.
fn own_cgroups() -> Vec<PathBuf> {
    let root = Path::new(CGROUPS);
    if root.join("cgroup.controllers").exists() {
        return vec![root.into()];
    }
    let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let cgroup = |(hierarchy, controller): (&str, &str)| {
        let line = own.lines().find_map(|line| line.split_once(controller));
        let path = line.map_or("", |(_, path)| path.trim_start_matches('/'));
        root.join(hierarchy).join(path)
    };
    let mut hierarchies = vec![("systemd", ":name=systemd:")];
    hierarchies.extend(root.join("unified").exists().then_some(("unified", "0::")));
    hierarchies.into_iter().map(cgroup).collect()
}

/// Adds a binary to a machine's programs. Prefers a hard link, because a debug build is large, so
/// the result must not be modified in place.
pub fn install_program(program: &Path, destination: &Path) {
    let program = program.canonicalize().unwrap();
    if std::fs::hard_link(&program, destination).is_err() {
        std::fs::copy(program, destination).unwrap();
    }
}
