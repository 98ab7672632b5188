//! Sets up this process's stack, signals and console on Windows.

use std::fs::File;
use std::io;
use std::os::windows::io::AsHandle;
use std::process::ExitCode;
use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close};
use winapi_util::console;

/// The main thread has only 1 or 2 MiB, depending on the linker. Unlike a linker flag, a thread
/// works however the binary is built.
pub fn with_main_stack(main: fn() -> ExitCode) -> ExitCode {
    const STACK_BYTES: usize = 8 << 20;
    match std::thread::Builder::new()
        .stack_size(STACK_BYTES)
        .spawn(main)
    {
        Ok(thread) => thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(_) => main(),
    }
}

/// Windows has no such limit.
pub fn raise_open_files_limit() {}

pub fn on_stop_signals(handler: impl Fn() + Clone + Send + 'static) -> io::Result<()> {
    let (mut interrupt, mut quit, mut close) = (ctrl_c()?, ctrl_break()?, ctrl_close()?);
    tokio::spawn(async move {
        loop {
            tokio::select! {
                Some(()) = interrupt.recv() => handler(),
                Some(()) = quit.recv() => handler(),
                Some(()) = close.recv() => handler(),
                else => break,
            }
        }
    });
    Ok(())
}

pub async fn hangup() -> io::Result<()> {
    ctrl_close()?.recv().await;
    Ok(())
}

pub fn enable_colors(stream: &impl AsHandle) -> bool {
    /// `wincon.h`
    const ENABLE_VIRTUAL_TERMINAL_PROCESSING: u32 = 4;
    let Ok(stream) = stream.as_handle().try_clone_to_owned().map(File::from) else {
        return false;
    };
    match console::mode(&stream) {
        Ok(mode) => console::set_mode(&stream, mode | ENABLE_VIRTUAL_TERMINAL_PROCESSING).is_ok(),
        // A pipe, such as the one to Git Bash's terminal, needs no preparation.
        Err(_) => true,
    }
}

pub fn host_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_default()
}
