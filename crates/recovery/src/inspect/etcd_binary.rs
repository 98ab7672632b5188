//! Locates the node's own etcd binary, in a container image or through its systemd unit.
//!
//! Anyone who can start a container can run a binary named etcd with any command line on this node.
//! The binary is therefore taken only from the process that has the member's database open, or from
//! the image in the manifest.

use crate::console::Console;
use crate::control_plane::{MemberDirs, processes};
use crate::error::{Result, bail, error_context, problem};
use crate::local_node::LocalNode;
use disk::durable_file;
use disk::regular_file::RegularFile;
use platform::control_plane::ComponentLauncher;
use platform::etcd_version::EtcdVersion;
use restore::DB_FILE;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use text::shell::ShellCommand;

/// Where containerd mounts the image.
const IMAGE_MOUNT_DIR: &str = "/run/etcd-lifeboat-image";
const VERSION_TIMEOUT: Duration = Duration::from_secs(5);
const BINARY_PATH_IN_IMAGE: &str = "usr/local/bin/etcd";

/// Returns the binary, after copying it to `destination` if it is not installed on the node.
pub fn locate_or_extract(node: &LocalNode, destination: &Path) -> Result<PathBuf> {
    // This comes first because the service's user can write to the data directory.
    let installed = systemd_unit_binary(node);
    if let Ok(Some(installed)) = installed {
        return Ok(installed);
    }
    let saved = node.journal.as_ref();
    let saved = saved.map(|journal| node.dirs(&journal.work_dir_name()).saved_etcd_binary());
    let mut copies = [destination.to_path_buf()].into_iter().chain(saved);
    if let Some(found) = copies.find(|copy| copy.exists()) {
        return Ok(found);
    }
    match running_binary(node)? {
        Some(program) => copy(&program, destination)?,
        None => installed.and_then(|_| copy_from_image(node, destination))?,
    }
    Ok(destination.into())
}

fn copy_from_image(node: &LocalNode, destination: &Path) -> Result<()> {
    let image = image(node)?;
    durable_file::create_dir_all(Path::new(IMAGE_MOUNT_DIR))
        .map_err(error_context(format!("cannot create {IMAGE_MOUNT_DIR}")))?;
    // An earlier run may have been killed before it unmounted the image.
    let _ = run_ctr(&["images", "unmount", "--rm", IMAGE_MOUNT_DIR]);
    run_ctr(&["images", "mount", image, IMAGE_MOUNT_DIR]).map_err(error_context(format!(
        "cannot extract the etcd binary: etcd is not running, and containerd cannot mount image \
         {image}"
    )))?;
    let copied = copy(
        &Path::new(IMAGE_MOUNT_DIR).join(BINARY_PATH_IN_IMAGE),
        destination,
    );
    run_ctr(&["images", "unmount", "--rm", IMAGE_MOUNT_DIR])?;
    copied
}

/// Saves the binary of a running etcd that is not installed on the node. Once etcd is stopped, it
/// can be extracted only from containerd, not from other runtimes.
pub(crate) fn save_if_running(node: &LocalNode, dirs: &MemberDirs, console: &dyn Console) {
    let destination = dirs.saved_etcd_binary();
    if !matches!(systemd_unit_binary(node), Ok(Some(_)))
        && destination.symlink_metadata().is_err()
        && let Ok(Some(program)) = running_binary(node)
        && let Err(error) = copy(&program, &destination)
    {
        console.warn(&format!(
            "cannot save a copy of the etcd binary: {error}. Restoring from this \
             node's etcd data directory may not be possible, but you can still restore a backup"
        ));
    }
}

/// Returns the executable of the process that has the database open.
fn running_binary(node: &LocalNode) -> Result<Option<PathBuf>> {
    let db = node.data_dir().join(DB_FILE);
    let mut pids = node.etcd_processes()?.into_iter();
    let owner = pids.find(|pid| processes::has_file_open(*pid, &db));
    Ok(owner.map(|pid| format!("/proc/{pid}/exe").into()))
}

/// Returns the binary that systemd starts. Rejects scripts, which may run etcd in a container.
fn systemd_unit_binary(node: &LocalNode) -> Result<Option<PathBuf>> {
    let etcd = node.etcd_component()?;
    let ComponentLauncher::Unit(unit) = &etcd.started_by else {
        return Ok(None);
    };
    let program = etcd.command.first().map(PathBuf::from);
    let program = program.filter(|program| program.is_absolute() && is_elf(program));
    let program = program.ok_or_else(|| {
        problem!(
            "cannot locate the etcd binary: etcd is not running, and ExecStart in {unit}.service \
             is not an absolute path to the binary"
        )
    })?;
    Ok(Some(program))
}

fn is_elf(program: &Path) -> bool {
    let mut start = [0; 4];
    let read = std::fs::File::open(program).and_then(|mut file| file.read_exact(&mut start));
    read.is_ok() && start == *b"\x7fELF"
}

/// Returns the etcd version that will start, from the image tag or else from the binary.
pub(crate) fn version(node: &LocalNode) -> Option<EtcdVersion> {
    if let Some(version) = node.control_plane.member.version {
        return Some(version);
    }
    // An image pinned by digest has no version tag, so ask the binary that will be restarted.
    let program = match systemd_unit_binary(node) {
        Ok(Some(program)) => program,
        _ => running_binary(node).ok()??,
    };
    binary_version(&program)
}

/// Asks an etcd binary for its version.
pub fn binary_version(program: &Path) -> Option<EtcdVersion> {
    let mut child = Command::new(program)
        .arg("--version")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .ok()?;
    let deadline = Instant::now() + VERSION_TIMEOUT;
    while child.try_wait().ok()?.is_none() {
        if Instant::now() > deadline {
            let _ = child.kill();
            let _ = child.wait();
            return None;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    // The output is short enough to fit in the pipe buffer.
    let mut text = String::new();
    child.stdout.take()?.read_to_string(&mut text).ok()?;
    let version = text
        .lines()
        .find_map(|line| line.strip_prefix("etcd Version: "))?;
    version.trim().parse().ok()
}

fn image(node: &LocalNode) -> Result<&str> {
    let image = node.etcd_component()?.image.as_deref();
    // The image name must not be parsed as a flag of `ctr`.
    let image = image.filter(|image| !image.starts_with('-'));
    image.ok_or_else(|| problem!("the etcd manifest does not specify an image"))
}

fn run_ctr(args: &[&str]) -> Result<()> {
    let mut ctr = Command::new("ctr");
    ctr.args(["--namespace", "k8s.io"]).args(args);
    let output = ctr
        .output()
        .map_err(error_context("cannot run ctr (the containerd CLI)"))?;
    if !output.status.success() {
        let problem = String::from_utf8_lossy(&output.stderr);
        bail!(
            "{} failed: {}",
            ShellCommand::from_argv("ctr", args),
            problem.trim()
        );
    }
    Ok(())
}

fn copy(program: &Path, destination: &Path) -> Result<()> {
    if let Some(dir) = destination.parent() {
        durable_file::create_dir_all(dir)
            .map_err(error_context(format!("cannot create {}", dir.display())))?;
    }
    durable_file::copy_executable(&RegularFile::open(program)?, destination)
        .map_err(error_context(format!("cannot copy {}", program.display())))
}
