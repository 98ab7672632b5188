//! `cargo xtask cluster` runs a real Kubernetes control plane on this machine.
//!
//! Each cluster is owned by a background process, its holder, and ends with it. Commands reach the
//! holder through a Unix socket next to its state file.

use crate::holder::{Answer, FaultName, HolderFiles, Request, State, serve};
use crate::make::{DevClusterArgs, etcd_of, kubernetes_version};
use crate::{control_plane, kit, kubelets, kubernetes, measure, stability};
use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::fs::File;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use test_support::kubernetes::binaries;
use test_support::kubernetes::cluster::{TestCluster, TestClusterOptions};
use test_support::kubernetes::conflict::{ConflictTarget, ConflictingWriter};
use test_support::kubernetes::image::{FakeImage, FakeImageStore};
use test_support::kubernetes::openshift::OpenShiftFlavor;
use test_support::real_nodes::{self, RealNode, command_in_network};
use test_support::requirement::scaled_timeout;
use xtask::command::output;

const UP_WITHIN: Duration = Duration::from_secs(120);
const KUBELETS_UP_WITHIN: Duration = Duration::from_secs(600);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Cluster name; several clusters can run side by side
    #[arg(long, global = true, default_value = "default")]
    name: String,
    #[command(subcommand)]
    what: What,
}

#[derive(clap::Subcommand)]
enum What {
    /// Start a cluster
    Up(DevClusterArgs),
    /// Stop the cluster and delete all of its data
    Down,
    /// Show the status of each component
    Status,
    /// Print shell exports that point kubectl at the cluster: eval "$(cargo xtask cluster env)"
    Env,
    /// Run a command in a node of a cluster with kubelets
    Node {
        /// Node name, such as node2
        node: String,
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
        command: Vec<String>,
    },
    /// Run kubectl as a cluster administrator
    Kubectl {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Run a local command with access to the API server and KUBECONFIG set
    Exec {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
        command: Vec<String>,
    },
    /// Inject a fault into a component, or recover it
    Fault {
        /// Action to perform
        fault: FaultName,
        /// Target: kube-apiserver, kube-controller-manager, kube-scheduler, etcd/NODE or node/NODE.
        /// Network partitions also accept kubelet/NODE, pods/NODE, outside. With kubelets:
        /// node/NODE, disk/NODE, kubelet/NODE, containerd/NODE, CONTAINER/NODE
        part: String,
    },
    /// Add a control-plane node to a cluster with kubelets
    Join,
    /// Expire all watches with a "resource version too old" error
    ExpireWatches,
    /// Patch an object repeatedly, competing with its other writers
    Conflict {
        /// API version, such as apps/v1
        api_version: String,
        /// Kind, such as DaemonSet
        kind: String,
        object: String,
        #[arg(short, long)]
        namespace: Option<String>,
        /// Merge patch to apply; $N is replaced with a different number each time
        #[arg(
            long,
            default_value = r#"{"metadata":{"annotations":{"lifeboat.test/conflict":"$N"}}}"#
        )]
        patch: String,
        #[arg(long, default_value = "30")]
        seconds: u64,
    },
    /// Measure the resource usage of backups on node1 of a cluster with kubelets, and their impact
    /// on etcd and the API server
    Measure(measure::Args),
    /// Watch the pods of a cluster for 45 minutes, and count their restarts
    Stability(stability::Args),
    #[command(hide = true)]
    Hold(DevClusterArgs),
}

pub(crate) fn run(args: Args) -> Result<()> {
    let place = HolderFiles::of(&args.name)?;
    let cluster = args.name.clone();
    match args.what {
        What::Up(make) => up(&args.name, &place, &make),
        What::Hold(make) => hold(&place, &make),
        What::Down => {
            place.ask(&Request::Down)?;
            // The holder releases its lock once the cluster is torn down.
            File::create(&place.lock)?.lock()?;
            println!("cluster {} deleted", args.name);
            Ok(())
        }
        What::Status => place.ask(&Request::Status),
        What::Env => {
            let state = place.state()?;
            let programs = state.kubectl.parent().unwrap_or(&state.kubectl);
            println!("export KUBECONFIG='{}'", state.kubeconfig.display());
            println!("export PATH='{}':\"$PATH\"", programs.display());
            Ok(())
        }
        What::Node { node, command } => {
            let error = enter(&place, node, &command)?;
            Err(error).context("run nsenter (Debian package util-linux)")
        }
        What::Kubectl { args } => {
            let state = place.state()?;
            Err(exec(&place, &state.kubectl, &args)?).context("run kubectl")
        }
        What::Exec { command } => {
            let (program, args) = command.split_first().context("no command given")?;
            Err(exec(&place, Path::new(program), args)?).with_context(|| program.clone())
        }
        What::Measure(args) => {
            let way = place.answer(&Request::WayToApiServer)?;
            let (pid, kubeconfig) = way
                .trim()
                .split_once(' ')
                .context("expected PID and path")?;
            match args.node_process {
                Some(pid) => measure::run(&args, pid, Path::new(kubeconfig)),
                None => {
                    let again = std::env::current_exe()?;
                    let words = [
                        "cluster".into(),
                        "--name".into(),
                        cluster.clone(),
                        "measure".into(),
                    ];
                    let words = [&words[..], &args.to_args(pid)].concat();
                    Err(exec(&place, &again, &words)?).context("enter the node's network namespace")
                }
            }
        }
        What::Stability(args) => stability::run(&args, |words| {
            let state = place.state()?;
            let mut command = if state.kubelets {
                let way = place.answer(&Request::WayToApiServer)?;
                let (pid, kubeconfig) = way
                    .trim()
                    .split_once(' ')
                    .context("expected PID and path")?;
                command_in_network(pid.parse()?, Path::new(kubeconfig), &state.kubectl)
            } else {
                let mut command = Command::new(&state.kubectl);
                command.env("KUBECONFIG", &state.kubeconfig);
                command
            };
            output(command.args(words))
        }),
        What::Join => place.ask(&Request::Join),
        What::Fault { fault, part } => place.ask(&Request::Fault { fault, part }),
        What::ExpireWatches => place.ask(&Request::ExpireWatches),
        What::Conflict {
            api_version,
            kind,
            object,
            namespace,
            patch,
            seconds,
        } => {
            let object = ConflictTarget {
                api_version: &api_version,
                kind: &kind,
                namespace: namespace.as_deref(),
                name: &object,
            };
            let patch = serde_json::from_str(&patch).context("--patch is not valid JSON")?;
            conflict(&place, &object, &patch, Duration::from_secs(seconds))
        }
    }
}

fn up(name: &str, place: &HolderFiles, make: &DevClusterArgs) -> Result<()> {
    let lock = File::create(&place.lock)?;
    ensure!(
        lock.try_lock().is_ok(),
        "cluster {name} is already running: stop it with `cargo xtask cluster down --name {name}`"
    );
    drop(lock);
    let mut up_within = UP_WITHIN;
    if make.kubelets {
        if let Some(missing) = real_nodes::missing_prerequisite(make.filesystem()) {
            bail!("nodes with kubelets cannot run on this machine: {missing}");
        }
        kit::provide(kubernetes_version(make)?, &etcd_of(make)?)?;
        up_within = KUBELETS_UP_WITHIN;
    } else {
        options(make)?;
    }
    // Remove the files that a killed holder left behind.
    for path in [&place.state, &place.socket] {
        let _ = std::fs::remove_file(path);
    }
    let log = File::create(&place.log)?;
    let mut holder = Command::new("setsid")
        .arg(std::env::current_exe()?)
        .args(["cluster", "--name", name, "hold"])
        .args(make.to_args())
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .context("start setsid (Debian package util-linux)")?;
    let deadline = Instant::now() + scaled_timeout(up_within);
    while !place.state.exists() {
        if let Some(status) = holder.try_wait()? {
            let log = std::fs::read_to_string(&place.log)?;
            bail!("the cluster failed to start ({status}):\n{log}");
        }
        ensure!(
            Instant::now() < deadline,
            "the cluster failed to start: {}",
            place.log.display()
        );
        std::thread::sleep(Duration::from_millis(50));
    }
    let state = place.state()?;
    println!("cluster {name} is ready after {:.1} s", state.started_in_s);
    println!("kubeconfig {}", state.kubeconfig.display());
    for (node, etcd, root) in state.nodes {
        println!("{node}  etcd {etcd}  root {}", root.display());
    }
    Ok(())
}

/// Replaces this process with a command inside a node. Returns only on failure.
fn enter(place: &HolderFiles, node: String, command: &[String]) -> Result<std::io::Error> {
    let pid = place.answer(&Request::Enter { node })?;
    let words: Vec<&str> = command.iter().map(String::as_str).collect();
    Ok(RealNode::command_at(pid.trim(), &words).exec())
}

/// Replaces this process with a local program that can reach the API server. Returns only on
/// failure.
fn exec(place: &HolderFiles, program: &Path, args: &[String]) -> Result<std::io::Error> {
    let state = place.state()?;
    if !state.kubelets {
        let mut command = Command::new(program);
        return Ok(command
            .args(args)
            .env("KUBECONFIG", state.kubeconfig)
            .exec());
    }
    let way = place.answer(&Request::WayToApiServer)?;
    let (pid, kubeconfig) = way
        .trim()
        .split_once(' ')
        .context("expected PID and path")?;
    let mut command = command_in_network(pid.parse()?, Path::new(kubeconfig), program);
    Ok(command.args(args).exec())
}

/// Builds any missing binaries, and returns the options for the requested cluster.
fn options(make: &DevClusterArgs) -> Result<TestClusterOptions> {
    let version = kubernetes_version(make)?;
    control_plane::provide(version)?;
    if let Err(error) = kubernetes::provide_tools() {
        eprintln!("kubectl logs and exec are unavailable: {error:#}");
    }
    let mut images = FakeImageStore::default();
    for (name, program) in make.images()? {
        images = images.with(&name, FakeImage::from_binary(&program));
    }
    ensure!(
        (1..=7).contains(&make.nodes),
        "--nodes {}: must be between 1 and 7",
        make.nodes
    );
    Ok(TestClusterOptions {
        nodes: make.nodes,
        kubernetes: binaries::find(version).context("Kubernetes binaries not found")?,
        etcd: etcd_of(make)?,
        openshift: make.openshift.then_some(OpenShiftFlavor {
            upstream_backups: make.upstream_backups,
        }),
        images,
        etcd_flags: Vec::new(),
    })
}

/// Runs a cluster until a `Down` request arrives.
fn hold(place: &HolderFiles, make: &DevClusterArgs) -> Result<()> {
    let lock = File::create(&place.lock)?;
    lock.try_lock()
        .context("the cluster is locked by another process")?;
    if make.kubelets {
        return kubelets::hold(place, make);
    }
    let options = options(make)?;
    let cluster = TestCluster::start(&options);
    let listener = UnixListener::bind(&place.socket)?;
    let nodes = cluster
        .nodes()
        .into_iter()
        .map(|node| (node.name, node.etcd_endpoint, node.root));
    let state = State {
        kubeconfig: cluster.kubeconfig().into(),
        kubectl: options.kubernetes.program("kubectl"),
        started_in_s: cluster.startup_duration().as_secs_f64(),
        nodes: nodes.collect(),
        kubelets: false,
    };
    serve(place, &listener, &state, cluster, answer)
}

fn answer(cluster: &mut TestCluster, request: Request) -> Answer {
    match request {
        Request::Down => Ok(String::new()),
        Request::Status => {
            let parts = cluster.status().into_iter();
            let lines: String = parts
                .map(|(part, state)| format!("{part:<26} {state}\n"))
                .collect();
            Ok(format!("{lines}nodes ready: {}\n", cluster.ready_nodes()))
        }
        Request::Fault { fault, part } => {
            cluster.fault(fault.fault(), &part).map(|()| String::new())
        }
        Request::ExpireWatches => cluster.expire_watches().map(|()| String::new()),
        Request::Enter { .. } | Request::WayToApiServer | Request::Join => {
            Err("this requires a cluster with kubelets: `cluster up --kubelets`".into())
        }
    }
}

fn conflict(
    place: &HolderFiles,
    object: &ConflictTarget<'_>,
    patch: &Value,
    duration: Duration,
) -> Result<()> {
    let state = place.state()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let client =
            test_support::kubernetes::cluster::client_from_kubeconfig(&state.kubeconfig).await;
        let writer = ConflictingWriter::start(client, object, patch);
        tokio::time::sleep(duration).await;
        println!("{} writes", writer.writes());
        Ok(())
    })
}
