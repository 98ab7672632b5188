//! Rejects the operations of node commands, which are compiled but not offered on this system.

use crate::unsupported;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

const FEATURE: &str = "managing a node";

pub fn is_root() -> bool {
    false
}

pub fn path_of(_file: &File) -> io::Result<PathBuf> {
    unsupported(FEATURE)
}

pub fn resolve_in_root(_root: &Path, _path: &str) -> io::Result<PathBuf> {
    unsupported(FEATURE)
}

pub fn limit_allocations(_max_bytes: u64) -> io::Result<()> {
    unsupported(FEATURE)
}

pub fn lower_thread_priority() {}

pub fn spawn_in_new_group(_command: &mut Command) -> io::Result<Child> {
    unsupported(FEATURE)
}

pub async fn listener_pid(_socket: &Path) -> io::Result<Option<i32>> {
    unsupported(FEATURE)
}

pub fn kill(_pid: i32, _wait: impl Fn()) -> io::Result<()> {
    unsupported(FEATURE)
}

pub fn terminate_if(_pid: i32, _force: bool, _is_target: impl FnOnce() -> bool) -> io::Result<()> {
    unsupported(FEATURE)
}

pub fn is_open_elsewhere(_file: &File) -> io::Result<bool> {
    unsupported(FEATURE)
}

pub fn is_same_file(_file: &File, _path: &Path) -> io::Result<bool> {
    unsupported(FEATURE)
}
