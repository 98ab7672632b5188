//! Blocks system calls that node commands never need and that would let an attacker take over the
//! node. The filter is installed at startup.
//!
//! With `CAP_DAC_READ_SEARCH`, `open_by_handle_at` opens any file on a mounted filesystem, so one
//! writable host directory would expose the node's root filesystem. These commands also never
//! execute other programs.
//!
//! The filter is a denylist: the calls that Rust's standard library makes vary by version and
//! machine, so an allowlist would eventually break backups. Landlock is used only in pods, where
//! the backup directory is a mount that cannot be replaced under a running server.

use landlock::{
    ABI, AccessFs, CompatLevel, Compatible, PathBeneath, PathFd, Ruleset, RulesetAttr,
    RulesetCreatedAttr,
};
use libc::c_long;
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, TargetArch};
use std::collections::BTreeMap;
use std::path::Path;

const DENIED_SYSCALLS: &[c_long] = &[
    libc::SYS_open_by_handle_at,
    libc::SYS_name_to_handle_at,
    libc::SYS_execve,
    libc::SYS_execveat,
    libc::SYS_ptrace,
    libc::SYS_process_vm_readv,
    libc::SYS_process_vm_writev,
    libc::SYS_pidfd_getfd,
    libc::SYS_mount,
    libc::SYS_umount2,
    libc::SYS_move_mount,
    libc::SYS_open_tree,
    libc::SYS_fsopen,
    libc::SYS_fsconfig,
    libc::SYS_fsmount,
    libc::SYS_fspick,
    libc::SYS_mount_setattr,
    libc::SYS_pivot_root,
    libc::SYS_chroot,
    libc::SYS_unshare,
    libc::SYS_setns,
    libc::SYS_bpf,
    libc::SYS_perf_event_open,
    libc::SYS_userfaultfd,
    libc::SYS_io_uring_setup,
    libc::SYS_io_uring_enter,
    libc::SYS_io_uring_register,
    libc::SYS_kexec_load,
    libc::SYS_init_module,
    libc::SYS_finit_module,
    libc::SYS_delete_module,
    libc::SYS_add_key,
    libc::SYS_request_key,
    libc::SYS_keyctl,
    libc::SYS_mknodat,
];
/// On x86-64, each system call has a second number for the x32 ABI.
#[cfg(target_arch = "x86_64")]
const X32_SYSCALL_BIT: c_long = 0x4000_0000;

#[derive(Debug, thiserror::Error)]
pub enum SandboxError {
    #[error(transparent)]
    BuildFilter(#[from] seccompiler::BackendError),
    #[error(transparent)]
    ApplyFilter(#[from] seccompiler::Error),
    #[error(transparent)]
    Ruleset(#[from] landlock::RulesetError),
    #[error(transparent)]
    OpenDir(#[from] landlock::PathFdError),
}

/// Installs the seccomp filter for this thread and all threads that it spawns.
pub fn install_seccomp_filter() -> Result<(), SandboxError> {
    let program = build_filter()?;
    Ok(seccompiler::apply_filter(&program)?)
}

fn build_filter() -> Result<BpfProgram, seccompiler::BackendError> {
    let mut rules: BTreeMap<i64, _> = BTreeMap::new();
    for call in DENIED_SYSCALLS {
        rules.insert(*call, Vec::new());
        #[cfg(target_arch = "x86_64")]
        rules.insert(*call | X32_SYSCALL_BIT, Vec::new());
    }
    let refuse = SeccompAction::Errno(libc::EPERM.unsigned_abs());
    let arch = TargetArch::try_from(std::env::consts::ARCH)?;
    SeccompFilter::new(rules, SeccompAction::Allow, refuse, arch)?.try_into()
}

/// Denies writes outside `dir`, including to mounted host directories. Does nothing outside a pod
/// or if the kernel lacks Landlock.
pub fn restrict_writes_to(dir: &Path) -> Result<(), SandboxError> {
    if std::env::var_os("KUBERNETES_SERVICE_HOST").is_none() {
        return Ok(());
    }
    let writes = AccessFs::from_write(ABI::V3);
    let ruleset = Ruleset::default()
        .set_compatibility(CompatLevel::BestEffort)
        .handle_access(writes)?
        .create()?
        .add_rule(PathBeneath::new(PathFd::new(dir)?, writes))?;
    // Writes to /dev/null are harmless.
    let ruleset = match PathFd::new("/dev/null") {
        Ok(null) => ruleset.add_rule(PathBeneath::new(null, AccessFs::WriteFile))?,
        Err(_) => ruleset,
    };
    ruleset.restrict_self()?;
    Ok(())
}
