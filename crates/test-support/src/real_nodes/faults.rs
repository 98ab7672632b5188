//! Injects and repairs faults on kubeadm nodes.

use super::cgroups;
use super::cluster::KubeadmCluster;
use super::node::RealNode;
use crate::kubernetes::faults::ClusterFault;

/// The node services that do not run in containers.
const SERVICES: [&str; 2] = ["kubelet", "containerd"];
const MANIFESTS: &str = "/etc/kubernetes/manifests";
/// Holds the manifests of stopped static pods.
const STOPPED: &str = "/etc/kubernetes/stopped";
/// The file that fills a disk.
const FILLER: &str = "/filler";

impl KubeadmCluster {
    /// Applies a fault to `node/NODE`, `disk/NODE`, `kubelet/NODE`, `containerd/NODE` or
    /// `CONTAINER/NODE`, such as `etcd/node1`.
    pub fn fault(&mut self, fault: ClusterFault, target: &str) -> Result<(), String> {
        let (part, name) = target
            .split_once('/')
            .ok_or_else(|| format!("{target:?}: expected a part and a node, such as etcd/node1"))?;
        match part {
            "node" => self.fault_of_node(fault, name),
            "disk" => fault_of_disk(fault, self.node(name)?),
            service if SERVICES.contains(&service) => {
                fault_of_service(fault, service, self.node(name)?)
            }
            container => fault_of_container(fault, container, self.node(name)?),
        }
    }

    fn fault_of_node(&mut self, fault: ClusterFault, name: &str) -> Result<(), String> {
        match fault {
            ClusterFault::Stop => self.node_mut(name)?.power_off(),
            ClusterFault::Start if self.node(name)?.is_on() => {
                return Err(format!("{name} is switched on already"));
            }
            ClusterFault::Start | ClusterFault::Restart => {
                self.node_mut(name)?.power_off();
                let found = self.nodes.iter_mut().find(|node| node.name() == name);
                let Some(node) = found else { return Ok(()) };
                node.start(&self.switch)?;
                node.wait_until_ready()?;
            }
            ClusterFault::Freeze | ClusterFault::Thaw => {
                cgroups::freeze(&self.node(name)?.cgroups(), fault == ClusterFault::Freeze)?;
            }
            ClusterFault::Cut | ClusterFault::Heal => {
                let number = self.node(name)?.number();
                self.switch
                    .set_connected(number, fault == ClusterFault::Heal)?;
            }
            ClusterFault::Fill | ClusterFault::MakeReadOnly => {
                return Err(format!("{fault:?} is for disk/{name}"));
            }
        }
        Ok(())
    }
}

fn fault_of_disk(fault: ClusterFault, node: &RealNode) -> Result<(), String> {
    match fault {
        ClusterFault::Fill => {
            // The last blocks are filled one by one.
            let fill = "
                free=$(df --output=avail -B1 / | tail -1)
                fallocate -l \"$free\" $1 2> /dev/null || true
                dd if=/dev/zero of=$1 bs=1M oflag=append conv=notrunc status=none 2> /dev/null
                dd if=/dev/zero of=$1 bs=4k oflag=append conv=notrunc status=none 2> /dev/null
                sync $1";
            node.run_ok(&["bash", "-c", fill, "fill", FILLER]).map(drop)
        }
        ClusterFault::Heal => node.run_ok(&["rm", "-f", FILLER]).map(drop),
        // Simulates an I/O error. Only restarting the node repairs it.
        ClusterFault::MakeReadOnly => {
            let abort = "mount -o remount,abort / || xfs_io -x -c shutdown /";
            let _ = node.run(&["sh", "-c", abort]);
            if node.run(&["touch", "/etc/try"]).status.success() {
                Err(format!("the disk of {} can still be written", node.name()))
            } else {
                Ok(())
            }
        }
        _ => Err("a disk can be filled, healed (which frees the space) or made read-only".into()),
    }
}

fn fault_of_service(fault: ClusterFault, service: &str, node: &RealNode) -> Result<(), String> {
    let signal = |signal: &str| {
        let kill = format!("kill {signal} $(cat /run/{service}.pid)");
        node.run_ok(&["sh", "-c", &kill]).map(drop)
    };
    match fault {
        ClusterFault::Stop => {
            node.run_ok(&["touch", &format!("/run/{service}.stopped")])?;
            signal("-KILL")
        }
        ClusterFault::Start => node.run_ok(&["systemctl", "start", service]).map(drop),
        ClusterFault::Restart => signal("-KILL"),
        ClusterFault::Freeze => signal("-STOP"),
        ClusterFault::Thaw => signal("-CONT"),
        _ => Err(format!(
            "{service} can be stopped, started, restarted, frozen or thawed"
        )),
    }
}

/// Applies a fault to a container. The kubelet restarts containers, so only a static pod can be
/// stopped, by moving its manifest.
fn fault_of_container(fault: ClusterFault, container: &str, node: &RealNode) -> Result<(), String> {
    let signal = |signal: &str| {
        let pids = node.container_pids(container)?;
        if pids.is_empty() {
            return Err(format!("{}: no container {container} runs", node.name()));
        }
        let words: Vec<_> = ["kill", signal]
            .into_iter()
            .chain(pids.iter().map(String::as_str))
            .collect();
        node.run_ok(&words).map(drop)
    };
    let manifest = format!("{container}.yaml");
    match fault {
        ClusterFault::Stop => {
            node.run_ok(&["mkdir", "-p", STOPPED])?;
            let from = format!("{MANIFESTS}/{manifest}");
            let moved = node.run_ok(&["mv", &from, STOPPED]).map(drop);
            moved.map_err(|problem| format!("only a static pod can be stopped: {problem}"))
        }
        ClusterFault::Start => {
            let from = format!("{STOPPED}/{manifest}");
            node.run_ok(&["mv", &from, MANIFESTS]).map(drop)
        }
        ClusterFault::Restart => signal("-KILL"),
        ClusterFault::Freeze => signal("-STOP"),
        ClusterFault::Thaw => signal("-CONT"),
        _ => Err(format!(
            "{container} can be stopped, started, restarted, frozen or thawed"
        )),
    }
}

pub struct RunningContainer {
    /// The containerd ID, which follows `containerd://` in the pod status.
    pub id: String,
    /// The PID of its first process, as seen in the node.
    pub pid: String,
}

impl RealNode {
    /// Returns the running containers with this name.
    pub fn running_containers(&self, name: &str) -> Result<Vec<RunningContainer>, String> {
        let filter = format!("labels.\"io.kubernetes.container.name\"=={name}");
        let ids = self.run_ok(&["ctr", "-n", "k8s.io", "containers", "ls", "-q", &filter])?;
        let tasks = self.run_ok(&["ctr", "-n", "k8s.io", "tasks", "ls"])?;
        let running = |line: &str| {
            let mut words = line.split_whitespace().map(String::from);
            let (id, pid, state) = (words.next()?, words.next()?, words.next()?);
            let wanted = state == "RUNNING" && ids.lines().any(|known| known == id);
            wanted.then_some(RunningContainer { id, pid })
        };
        Ok(tasks.lines().filter_map(running).collect())
    }

    /// Returns the PIDs, as seen in the node, of the running containers with this name.
    pub fn container_pids(&self, container: &str) -> Result<Vec<String>, String> {
        let found = self.running_containers(container)?;
        Ok(found.into_iter().map(|container| container.pid).collect())
    }
}
