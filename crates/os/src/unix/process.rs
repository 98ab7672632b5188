//! Sets up this process's stack, limits, signals and terminal.

use rustix::process::{Resource, getrlimit, setrlimit};
use std::io;
use std::os::fd::AsFd;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// Runs `main` with the 8 MiB of stack that a main thread usually has on Unix.
pub fn with_main_stack(main: fn() -> ExitCode) -> ExitCode {
    main()
}

/// Raises the soft limit on open files. A reader keeps every change log segment open so that a
/// merge cannot remove it, and a burst of changes can exceed the usual limit of 1,024 on Linux or
/// 256 on macOS.
pub fn raise_open_files_limit() {
    /// `OPEN_MAX` in `sys/syslimits.h`. macOS can reject more, even without a hard limit.
    const MACOS_MAX: u64 = 10_240;
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = if cfg!(target_os = "macos") {
        let allowed = limit.maximum.unwrap_or(MACOS_MAX).min(MACOS_MAX);
        limit.current.map(|current| current.max(allowed))
    } else {
        limit.maximum
    };
    // If this fails, a segment that cannot be opened is reported as a gap.
    let _ = setrlimit(Resource::Nofile, limit);
}

/// Calls `handler` instead of exiting when the process is asked to stop, for example with Ctrl-C.
/// Must be called within a Tokio runtime.
pub fn on_stop_signals(handler: impl Fn() + Clone + Send + 'static) -> io::Result<()> {
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let (mut signals, handler) = (signal(kind)?, handler.clone());
        tokio::spawn(async move {
            while signals.recv().await.is_some() {
                handler();
            }
        });
    }
    Ok(())
}

/// Waits until the terminal is closed. Once polled, this overrides `nohup`.
pub async fn hangup() -> io::Result<()> {
    signal(SignalKind::hangup())?.recv().await;
    Ok(())
}

/// Prepares a stream for ANSI colors. Returns false if it is a console that cannot show them.
pub fn enable_colors(_stream: &impl AsFd) -> bool {
    true
}

pub fn host_name() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}
