//! Bundles a release and its documentation into one archive for air-gapped sites.

use crate::archive::Archive;
use anyhow::{Context, Result};
use std::io::Write;
use std::path::{Path, PathBuf};
use xtask::command::root;

/// Packs a release without compression, since its files are already compressed.
pub(crate) fn archive(release: &Path, to: &Path) -> Result<()> {
    let top = format!("etcd-lifeboat-{}", env!("CARGO_PKG_VERSION"));
    let files = files_below(release)?;
    let file = std::fs::File::create(to).with_context(|| to.display().to_string())?;
    let mut archive = Archive::new(file);
    add(&mut archive, release, &top, &files)?;
    let docs = root().join("docs");
    add(
        &mut archive,
        &docs,
        &format!("{top}/docs"),
        &files_below(&docs)?,
    )?;
    archive.finish()?.flush()?;
    Ok(())
}

fn add(
    archive: &mut Archive<std::fs::File>,
    dir: &Path,
    name: &str,
    files: &[PathBuf],
) -> Result<()> {
    for path in files {
        let below = path.strip_prefix(dir)?.display();
        archive.file(&format!("{name}/{below}"), 0o644, &std::fs::read(path)?)?;
    }
    Ok(())
}

fn files_below(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_below(&path)?);
        } else {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}
