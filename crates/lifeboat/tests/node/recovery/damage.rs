//! Injects random corruption into the files of a node.

use crate::recovery::machine::{BACKUPS, DB, Machine, WAL};
use crate::recovery::workload::Random;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// An earlier copy of the database.
pub(crate) const STALE_DB: &str = "/root/stale-db";
/// An upper bound on the data in any file. The WAL is preallocated beyond it.
const MAX_USED_BYTES: usize = 2 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Truncate,
    Zero,
    Flip,
    Delete,
    /// The disk has lost the writes since an earlier state.
    Stale,
}

#[derive(Debug, Clone)]
pub(crate) struct Damage {
    /// The path on the host.
    pub(crate) file: PathBuf,
    pub(crate) kind: Kind,
    /// The bytes before this offset are intact.
    pub(crate) offset: u64,
}

pub(crate) fn files_in(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let entries = dir.read_dir().into_iter().flatten();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| {
        let name = file.file_name().unwrap().to_str().unwrap();
        name.ends_with(suffix) && !name.starts_with('.')
    });
    files.sort();
    files
}

/// A file up to its last byte that is not zero.
pub(crate) fn used_bytes(file: &Path) -> Vec<u8> {
    let mut bytes = vec![0; MAX_USED_BYTES];
    let length = std::fs::File::open(file).unwrap().read_at(&mut bytes, 0);
    bytes.truncate(length.unwrap());
    let last = bytes.iter().rposition(|byte| *byte != 0);
    bytes.truncate(last.map_or(0, |last| last + 1));
    bytes
}

/// Corrupts up to five files.
pub(crate) fn apply(machine: &Machine, random: &mut Random) -> Vec<Damage> {
    let backups = files_in(&machine.path(BACKUPS), "");
    let mut done = Vec::new();
    for _ in 0..=random.below(5) {
        let files = match random.below(10) {
            0..=2 => vec![machine.path(DB)],
            3..=5 => vec![machine.path(WAL)],
            6 => files_in(machine.path(DB).parent().unwrap(), ".snap"),
            7 => files_in(&machine.path(BACKUPS).join(".changes"), ".changes"),
            8 => files_in(backups.last().unwrap(), ""),
            _ => files_in(random.pick(&backups).unwrap(), ""),
        };
        let Some(file) = random.pick(&files).filter(|file| file.exists()) else {
            continue;
        };
        let kinds = [
            Kind::Truncate,
            Kind::Zero,
            Kind::Flip,
            Kind::Flip,
            Kind::Delete,
        ];
        let kind = if *file == machine.path(DB) && random.below(6) == 0 {
            Kind::Stale
        } else {
            *random.pick(&kinds).unwrap()
        };
        let used = used_bytes(file);
        let mut offset = random.below(used.len() as u64);
        let open = OpenOptions::new().write(true).open(file).unwrap();
        match kind {
            Kind::Truncate => open.set_len(offset).unwrap(),
            Kind::Zero => {
                let length = *random.pick(&[8, 512, 4096]).unwrap();
                offset -= offset % length;
                let length = length.min(used.len() as u64 - offset) as usize;
                open.write_all_at(&vec![0; length], offset).unwrap();
            }
            Kind::Flip => {
                let byte = used.get(offset as usize).copied().unwrap_or_default();
                let flipped = [byte ^ (1 << random.below(8))];
                open.write_all_at(&flipped, offset).unwrap();
            }
            Kind::Delete => {
                std::fs::remove_file(file).unwrap();
                offset = 0;
            }
            Kind::Stale => {
                std::fs::copy(machine.path(STALE_DB), file).unwrap();
                offset = 0;
            }
        }
        let file = file.clone();
        done.push(Damage { file, kind, offset });
    }
    done
}
