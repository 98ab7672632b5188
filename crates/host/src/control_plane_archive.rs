//! Writes and reads the archive of a node's manifests, certificates, keys and encryption
//! configuration. A snapshot alone is not enough to restore a cluster.

use disk::regular_file::{RegularFile, read_small};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io::{self, Read, Write};
use std::path::{Component, Path, PathBuf};
use std::time::UNIX_EPOCH;

/// Manifests, certificates and keys are small. A larger file is there by mistake.
pub(crate) const MAX_FILE_BYTES: u64 = 8 << 20;
const MAX_TOTAL_BYTES: u64 = 128 << 20;
const MAX_ENTRIES: u64 = 100_000;
const MAX_LISTED_FILES: usize = 20;
/// Skipped directly below an archived directory, because kubeadm keeps copies of etcd's data there.
const EXCLUDED_DIR: &str = "tmp";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ControlPlaneArchiveSummary {
    /// Number of files, directories and links in the archive.
    pub entries: u64,
    /// Missing files that need no attention, such as a file that was removed in the meantime.
    pub warnings: Vec<String>,
    /// Missing files and why they are missing. The archive is complete if this is empty.
    pub missing: Vec<String>,
    missing_files: usize,
    removed_files: usize,
    bytes: u64,
}

impl ControlPlaneArchiveSummary {
    fn add_missing(&mut self, path: &Path, reason: impl std::fmt::Display) {
        self.missing_files += 1;
        if self.missing_files <= MAX_LISTED_FILES {
            self.missing.push(format!("{}: {reason}", path.display()));
        } else if self.missing_files == MAX_LISTED_FILES + 1 {
            self.missing
                .push("additional missing files are not listed".into());
        }
    }
}

/// Writes a gzipped tar of `dirs`, sorted by name, with paths relative to `root`. Owners, modes and
/// symlinks are preserved. Unreadable and oversized files are skipped and reported as missing.
///
/// `before_entry` is called before each entry. If it fails, the archive ends there but remains readable.
pub fn create_archive(
    root: &Path,
    dirs: &[PathBuf],
    out: impl Write,
    before_entry: &mut dyn FnMut() -> io::Result<()>,
) -> io::Result<ControlPlaneArchiveSummary> {
    let mut summary = ControlPlaneArchiveSummary::default();
    let mut tar = tar::Builder::new(GzEncoder::new(out, Compression::default()));
    tar.mode(tar::HeaderMode::Complete);
    tar.follow_symlinks(false);
    // A stack of the paths still to add.
    let mut pending: Vec<PathBuf> = dirs.iter().rev().cloned().collect();
    while let Some(path) = pending.pop() {
        let allowed = before_entry().and_then(|()| {
            if summary.entries < MAX_ENTRIES {
                Ok(())
            } else {
                Err(io::Error::other(format!(
                    "exceeded the limit of {MAX_ENTRIES} files"
                )))
            }
        });
        if let Err(reason) = allowed {
            summary.add_missing(
                &path,
                format!("{reason}; this file and all remaining files were skipped"),
            );
            break;
        }
        let Some(metadata) = ok_or_record(&path, std::fs::symlink_metadata(&path), &mut summary)
        else {
            continue;
        };
        let name = path.strip_prefix(root).unwrap_or(&path).to_path_buf();
        if metadata.is_dir() {
            let children: io::Result<Vec<_>> = std::fs::read_dir(&path)
                .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
            let Some(mut children) = ok_or_record(&path, children, &mut summary) else {
                continue;
            };
            let is_top_level = dirs.contains(&path);
            children.retain(|path| !(is_top_level && path.ends_with(EXCLUDED_DIR)));
            children.sort_by(|left, right| right.cmp(left));
            pending.extend(children);
            let mut header = tar_header(&metadata, 0);
            header.set_entry_type(tar::EntryType::Directory);
            tar.append_data(&mut header, &name, io::empty())?;
        } else if metadata.is_symlink() {
            let Some(target) = ok_or_record(&path, std::fs::read_link(&path), &mut summary) else {
                continue;
            };
            let resolved = resolve_link_target(root, &path, &target);
            if !dirs.iter().any(|dir| resolved.starts_with(dir)) {
                let target = target.display();
                summary.add_missing(
                    &path,
                    format!("symlink target {target} is not in the archive"),
                );
            }
            let mut header = tar_header(&metadata, 0);
            header.set_entry_type(tar::EntryType::Symlink);
            tar.append_link(&mut header, &name, target)?;
        } else if metadata.is_file() {
            let remaining_bytes = MAX_TOTAL_BYTES.saturating_sub(summary.bytes);
            let content = read_small(&path, MAX_FILE_BYTES.min(remaining_bytes));
            let Some(content) = ok_or_record(&path, content, &mut summary) else {
                continue;
            };
            summary.bytes += content.len() as u64;
            let mut header = tar_header(&metadata, content.len() as u64);
            tar.append_data(&mut header, &name, content.as_slice())?;
        } else {
            continue;
        }
        summary.entries += 1;
    }
    tar.into_inner()?.finish()?.flush()?;
    Ok(summary)
}

/// Reads the files whose paths match `name_matches`. Oversized files are skipped.
pub fn read_archive(
    archive: &Path,
    name_matches: &dyn Fn(&str) -> bool,
) -> io::Result<BTreeMap<String, Vec<u8>>> {
    select_from_archive(archive, name_matches, &|_| true)
}

/// Reads the files that contain `text`.
pub fn search_archive(archive: &Path, text: &str) -> io::Result<BTreeMap<String, Vec<u8>>> {
    let contains = |content: &[u8]| {
        content
            .windows(text.len())
            .any(|window| window == text.as_bytes())
    };
    select_from_archive(archive, &|_| true, &contains)
}

pub(crate) fn open_archive(archive: &Path) -> io::Result<tar::Archive<impl Read>> {
    let file = RegularFile::open(archive).map_err(io::Error::other)?;
    let bytes = io::BufReader::new(file.into_file());
    // Guard against decompression bombs.
    let unpacked = GzDecoder::new(bytes).take(MAX_TOTAL_BYTES + MAX_ENTRIES * 1024);
    Ok(tar::Archive::new(unpacked))
}

fn select_from_archive(
    archive: &Path,
    name_matches: &dyn Fn(&str) -> bool,
    content_matches: &dyn Fn(&[u8]) -> bool,
) -> io::Result<BTreeMap<String, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in open_archive(archive)?.entries()? {
        let mut entry = entry?;
        let name = entry.path()?.to_string_lossy().into_owned();
        if name_matches(&name) && entry.size() <= MAX_FILE_BYTES {
            let mut content = Vec::new();
            entry.read_to_end(&mut content)?;
            if content_matches(&content) {
                files.insert(name, content);
            }
        }
    }
    Ok(files)
}

/// Resolves a symlink target lexically. Absolute targets are relative to `root`, as on the node.
pub(crate) fn resolve_link_target(root: &Path, link: &Path, target: &Path) -> PathBuf {
    let mut resolved = match target.strip_prefix("/") {
        Ok(_) => root.to_path_buf(),
        Err(_) => link.parent().unwrap_or(root).to_path_buf(),
    };
    for part in target.components() {
        match part {
            Component::ParentDir => drop(resolved.pop()),
            Component::Normal(name) => resolved.push(name),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    resolved
}

fn tar_header(metadata: &Metadata, size: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_metadata_in_mode(metadata, tar::HeaderMode::Complete);
    header.set_size(size);
    // The tar format has no times before 1970.
    let modified = metadata.modified().unwrap_or(UNIX_EPOCH);
    let since_epoch = modified.duration_since(UNIX_EPOCH).unwrap_or_default();
    header.set_mtime(since_epoch.as_secs());
    header
}

/// Returns the value, or records in `summary` that the file was removed or is unreadable.
fn ok_or_record<T>(
    path: &Path,
    result: io::Result<T>,
    summary: &mut ControlPlaneArchiveSummary,
) -> Option<T> {
    match result {
        Ok(value) => Some(value),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            summary.removed_files += 1;
            match summary.removed_files {
                count if count <= MAX_LISTED_FILES => summary.warnings.push(format!(
                    "{} was removed while the archive was being written",
                    path.display()
                )),
                // A few files may be replaced at any time, but more suggest a removed directory.
                count if count == MAX_LISTED_FILES + 1 => {
                    summary.add_missing(
                        path,
                        "this file and several others were removed while the archive was \
                         being written",
                    );
                }
                _ => {}
            }
            None
        }
        Err(error) => {
            summary.add_missing(path, error);
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_is_sorted_and_reports_removed_files() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["b", "a", "c/e", "c/d"] {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, name).unwrap();
        }
        let names = ["gone", "c", "a", "b"].map(|name| dir.path().join(name));
        let mut bytes = Vec::new();
        let summary = create_archive(dir.path(), &names, &mut bytes, &mut || Ok(())).unwrap();
        assert_eq!(summary.warnings.len(), 1);
        assert!(summary.warnings[0].contains("gone was removed"));
        let mut tar = tar::Archive::new(flate2::read::GzDecoder::new(bytes.as_slice()));
        let files: Vec<_> = tar
            .entries()
            .unwrap()
            .map(|entry| entry.unwrap().path().unwrap().display().to_string())
            .collect();
        assert_eq!(files, ["c", "c/d", "c/e", "a", "b"]);
        let file = dir.path().join("archive");
        std::fs::write(&file, &bytes).unwrap();
        let read = read_archive(&file, &|name| ["c/d", "gone"].contains(&name)).unwrap();
        assert_eq!(
            read.into_iter().collect::<Vec<_>>(),
            [("c/d".into(), b"c/d".to_vec())]
        );
        std::fs::write(&file, &bytes[..bytes.len() / 2]).unwrap();
        assert!(read_archive(&file, &|name| name == "b").is_err());
        assert_eq!(summary.entries, 5);
        let mut again = Vec::new();
        create_archive(dir.path(), &names, &mut again, &mut || Ok(())).unwrap();
        assert_eq!(bytes, again);
    }

    fn names_in(archive: &[u8]) -> Vec<String> {
        tar::Archive::new(flate2::read::GzDecoder::new(archive))
            .entries()
            .unwrap()
            .map(|entry| entry.unwrap().path().unwrap().display().to_string())
            .collect()
    }

    #[test]
    fn skips_oversized_special_and_tmp_files() {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("kubernetes");
        for name in ["tmp/etcd/db", "pki/ca.key", "pki/tmp/kept", "z.yaml"] {
            let path = config.join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, name).unwrap();
        }
        let large = std::fs::File::create(config.join("snapshot.db")).unwrap();
        large.set_len(MAX_FILE_BYTES + 1).unwrap();
        rustix::fs::mknodat(
            rustix::fs::CWD,
            config.join("pipe"),
            rustix::fs::FileType::Fifo,
            rustix::fs::Mode::RUSR,
            0,
        )
        .unwrap();
        let mut bytes = Vec::new();
        let dirs = [config];
        let summary = create_archive(dir.path(), &dirs, &mut bytes, &mut || Ok(())).unwrap();
        let files: Vec<_> = names_in(&bytes)
            .into_iter()
            .filter(|name| dir.path().join(name).is_file())
            .collect();
        assert_eq!(
            files,
            [
                "kubernetes/pki/ca.key",
                "kubernetes/pki/tmp/kept",
                "kubernetes/z.yaml"
            ]
        );
        assert_eq!(summary.missing.len(), 1, "{summary:?}");
        assert!(
            summary.missing[0]
                .contains("snapshot.db: the file is too large: 8388609 bytes (limit 8388608)")
        );
    }

    #[test]
    fn interrupted_archive_stays_readable() {
        let dir = tempfile::tempdir().unwrap();
        for number in 0..9 {
            std::fs::write(dir.path().join(format!("f{number}")), [7; 1000]).unwrap();
        }
        let mut left = 5;
        let mut before_entry = || {
            left -= 1;
            if left > 0 {
                Ok(())
            } else {
                Err(io::Error::other("not enough space"))
            }
        };
        let mut bytes = Vec::new();
        let dirs = [dir.path().to_path_buf()];
        let summary = create_archive(
            dir.path().parent().unwrap(),
            &dirs,
            &mut bytes,
            &mut before_entry,
        )
        .unwrap();
        assert_eq!(names_in(&bytes).len(), 4);
        assert_eq!(summary.missing.len(), 1);
        assert!(
            summary.missing[0].contains("f3: not enough space; this file and all remaining files")
        );
    }
}
