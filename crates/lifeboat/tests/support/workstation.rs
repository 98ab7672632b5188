//! Provides an administrator's machine, which reaches test machines through a real sshd.

use super::node::{told, wait_until};
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use test_support::requirement::skip;
use test_support::scratch_dir::TestDir;

/// The password that sudo wants from the user `careful`. The user `admin` needs none.
pub(crate) const PASSWORD: &str = "it's a $ecret";

/// Creates the users and starts sshd. It runs again after a reboot.
const SERVE: &str = r#"
set -e
if [ ! -e /etc/sudoers ]; then
    mkdir -p /etc/pam.d /etc/ssh /home
    sed -i -e '/^admin:/d' -e '/^careful:/d' /etc/passwd
    echo 'root:*:20000::::::' > /etc/shadow
    id=4000
    for user in admin careful; do
        id=$((id + 1))
        echo "$user:x:$id:$id::/home/$user:/bin/bash" >> /etc/passwd
        echo "$user:$(openssl passwd -6 "$password"):20000::::::" >> /etc/shadow
        install -d -o $id /home/$user
        echo 'printf "Welcome, without a newline"' > /home/$user/.bashrc
    done
    printf '%s required pam_unix.so\n' auth account session > /etc/pam.d/sudo
    printf 'Defaults !fqdn\nadmin ALL=(ALL) NOPASSWD: ALL\ncareful ALL=(ALL) ALL\n' > /etc/sudoers
    chmod 440 /etc/sudoers
    echo "$key" > /etc/ssh/authorized_keys
    ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/host_key
fi
mkdir -p /run/sshd
/usr/sbin/sshd -f /dev/null -h /etc/ssh/host_key -o "ListenAddress $address" \
    -o 'AuthorizedKeysFile /etc/ssh/authorized_keys' -o 'PidFile none' < /dev/null > /dev/null 2>&1
until (exec 3<> "/dev/tcp/$address/22") 2> /dev/null; do sleep 0.1; done
cat /etc/ssh/host_key.pub
"#;

pub(crate) struct Workstation {
    dir: TestDir,
    /// The program and arguments that run a command in the machines' network.
    enter: Vec<String>,
}

impl Workstation {
    /// `in_network` returns a command that runs a program in the machines' network.
    pub(crate) fn create(in_network: impl Fn(&Path) -> Command) -> Option<Workstation> {
        if !["/usr/sbin/sshd", "/usr/bin/sudo"]
            .iter()
            .all(|path| Path::new(path).exists())
        {
            skip("install Debian's packages openssh-server and sudo");
            return None;
        }
        let (dir, enter) = (
            TestDir::create("lifeboat-ssh-"),
            in_network(Path::new("env")),
        );
        let enter = std::iter::once(enter.get_program()).chain(enter.get_args());
        let station = Workstation {
            dir,
            enter: enter.map(|word| word.to_str().unwrap().into()).collect(),
        };
        let mut keygen = Command::new("ssh-keygen");
        keygen
            .args(["-q", "-t", "ed25519", "-N", "", "-f"])
            .arg(station.path("key"));
        assert!(keygen.status().unwrap().success());
        let program = env!("CARGO_BIN_EXE_etcd-lifeboat");
        std::os::unix::fs::symlink(program, station.path("kubectl-lifeboat")).unwrap();
        station.configure("");
        Some(station)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn append(&self, name: &str, text: &str) {
        let file = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.path(name));
        file.unwrap().write_all(text.as_bytes()).unwrap();
    }

    /// Replaces the additional SSH settings for all hosts.
    pub(crate) fn configure(&self, more: &str) {
        let dir = self.dir.path().display();
        let config = format!(
            "{more}\nIdentityFile {dir}/key\nIdentitiesOnly yes\nUserKnownHostsFile {dir}/known_hosts\n\
             GlobalKnownHostsFile /dev/null\nUpdateHostKeys no\nUser root\nInclude {dir}/hosts\n"
        );
        std::fs::write(self.path("config"), config).unwrap();
    }

    /// Starts sshd on a machine, on which `run` runs a bash script.
    pub(crate) fn add_host(&self, name: &str, address: &str, run: impl Fn(&str) -> Output) {
        let key = std::fs::read_to_string(self.path("key.pub")).unwrap();
        let password = PASSWORD.replace('$', "\\$");
        let served = run(&format!(
            "key='{key}' address={address} password=\"{password}\"\n{SERVE}"
        ));
        assert!(served.status.success(), "{}", told(&served));
        let host_key = String::from_utf8(served.stdout).unwrap();
        self.append("known_hosts", &format!("{address} {host_key}"));
        self.append("hosts", &format!("Host {name}\n  HostName {address}\n"));
    }

    /// Returns the words of `kubectl lifeboat recover` with these arguments.
    fn words(&self, args: &str) -> Vec<String> {
        let path = |name| self.path(name).display().to_string();
        let own = [
            path("kubectl-lifeboat"),
            "recover".into(),
            "--ssh-config".into(),
            path("config"),
        ];
        let args = args.split(' ').map(String::from);
        self.enter.iter().cloned().chain(own).chain(args).collect()
    }

    fn command(&self, args: &str) -> Command {
        let words = self.words(args);
        // Without a controlling terminal, ssh cannot ask the person who runs the tests.
        let mut command = Command::new("setsid");
        command.arg("--wait").args(words).stdin(Stdio::null());
        command
    }

    /// Asserts the exit code, and returns the output.
    pub(crate) fn recover(&self, args: &str, code: i32) -> String {
        let output = self.command(args).output().unwrap();
        let text = told(&output);
        println!("$ recover {args}\n{text}");
        assert_eq!(output.status.code(), Some(code), "{args}");
        text
    }

    /// Kills the command and its connections once `has_begun`.
    pub(crate) fn interrupt(&self, args: &str, what: &str, has_begun: impl Fn() -> bool) {
        println!("$ recover {args}, until {what}");
        let mut running = Running::start(self.command(args));
        let limit = test_support::requirement::scaled_timeout(std::time::Duration::from_secs(300));
        super::node::wait_within(limit, std::time::Duration::from_millis(20), what, || {
            let has_ended = running.child.try_wait().unwrap().is_some();
            let has_begun = has_begun();
            assert!(has_begun || !has_ended, "ended before {what}");
            has_begun.then_some(())
        });
    }

    /// Starts the command in a terminal.
    pub(crate) fn start_in_terminal(&self, args: &str) -> Running {
        println!("$ recover {args}, in a terminal");
        let mut script = Command::new("script");
        script.args(["-qec", &self.words(args).join(" "), "/dev/null"]);
        script.stdin(Stdio::piped()).process_group(0);
        Running::start(script)
    }
}

/// A command that is killed on drop, with its process group.
pub(crate) struct Running {
    child: Child,
    output: Arc<Mutex<String>>,
}

impl Running {
    fn start(mut command: Command) -> Running {
        let (mut pipe, writer) = std::io::pipe().unwrap();
        command.stdout(writer.try_clone().unwrap()).stderr(writer);
        let output = Arc::new(Mutex::new(String::new()));
        let shared = output.clone();
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = pipe.read(&mut bytes) {
                *shared.lock().unwrap() += &String::from_utf8_lossy(&bytes[..count]);
            }
        });
        let child = command.spawn().unwrap();
        Running { child, output }
    }

    pub(crate) fn output(&self) -> String {
        self.output.lock().unwrap().clone()
    }

    /// Waits until the output ends with `prompt`.
    pub(crate) fn wait_for(&mut self, prompt: &str) {
        super::kubeadm::wait_until(prompt, || {
            assert!(
                self.child.try_wait().unwrap().is_none(),
                "ended before {prompt}"
            );
            self.output().trim_end().ends_with(prompt).then_some(())
        });
    }

    pub(crate) fn answer(&mut self, prompt: &str, answer: &str) {
        self.wait_for(prompt);
        writeln!(self.child.stdin.as_ref().unwrap(), "{answer}").unwrap();
    }

    /// Waits until echo is off, because turning it off discards earlier input.
    pub(crate) fn enter_password(&mut self, prompt: &str, password: &str) {
        self.wait_for(prompt);
        let pid = self.child.id();
        let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
        let terminal = format!("/proc/{}/fd/0", children.trim());
        wait_until("that echo is off", || {
            let settings = Command::new("stty").args(["-a", "-F", &terminal]).output();
            told(&settings.unwrap()).contains(" -echo ").then_some(())
        });
        let before = self.output().len();
        self.answer(prompt, password);
        wait_until("the end of the prompt", || {
            (self.output().len() > before).then_some(())
        });
    }

    pub(crate) fn exit_code(mut self) -> Option<i32> {
        super::kubeadm::wait_until("the end of the command", || self.child.try_wait().unwrap())
            .code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let group = rustix::process::Pid::from_child(&self.child);
        let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
        let _ = self.child.wait();
        println!("{}", self.output());
    }
}
