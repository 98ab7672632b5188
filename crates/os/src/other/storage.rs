//! Behaves like a Linux filesystem without optional features, which callers already handle. Reads
//! can come from the page cache.

use crate::{Extent, Filesystem, fs, unsupported};
use std::fs::File;
use std::io;
use std::path::Path;

pub fn evict_from_cache(_file: &File) {}

pub fn disable_readahead(_file: &File) {}

pub fn open_direct(_path: &Path) -> io::Result<File> {
    unsupported("direct I/O")
}

pub fn is_always_direct(_file: &File) -> bool {
    false
}

pub fn filesystem(_path: &Path) -> Option<Filesystem> {
    None
}

pub fn extents(_file: &File) -> impl Iterator<Item = io::Result<Extent>> {
    std::iter::once(unsupported("listing extents"))
}

pub fn next_data(_file: &File, offset: u64) -> Option<u64> {
    Some(offset)
}

pub fn next_hole(_file: &File, _offset: u64) -> Option<u64> {
    None
}

pub fn try_reflink(_file: &File, _source: &File) -> io::Result<bool> {
    Ok(false)
}

pub fn copy_in_kernel(_file: &File, _source: &File, start: u64, _end: u64) -> io::Result<u64> {
    Ok(start)
}

pub fn punch_hole(_file: &File, _offset: u64, _bytes: u64) -> io::Result<()> {
    unsupported("punching a hole")
}

pub fn preallocate(_file: &File, _bytes: u64) -> io::Result<()> {
    Ok(())
}

pub fn try_rename_no_replace(_from: &Path, _to: &Path) -> io::Result<bool> {
    Ok(false)
}

pub fn is_mount(dir: &Path) -> io::Result<bool> {
    Ok(fs::device(dir)? != fs::device(&dir.join(".."))?)
}

pub fn selinux_label(_path: &Path) -> io::Result<Option<Vec<u8>>> {
    Ok(None)
}

pub fn set_selinux_label(_path: &Path, _label: &[u8]) -> io::Result<()> {
    unsupported("SELinux")
}

pub fn is_bad_sector(error: &io::Error) -> bool {
    error.raw_os_error() == Some(fs::IO_ERROR)
}

pub fn read_random(bytes: &mut [u8]) -> io::Result<usize> {
    getrandom::fill(bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(bytes.len())
}

pub fn is_local(_path: &Path) -> bool {
    false
}

pub fn is_whole_filesystem(_dir: &Path) -> bool {
    false
}
