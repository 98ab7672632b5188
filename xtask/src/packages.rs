//! Builds reproducible Debian and RPM packages.
//!
//! Both formats are written directly, so neither distribution tools nor root are needed. The
//! maintainer scripts are in `deploy/packages`.

mod deb;
mod package;
mod rpm;

use crate::archive::gzip;
use crate::dist::{self, ReleaseBinary};
use crate::source::CheckoutInfo;
use crate::{licenses, manual};
use anyhow::{Context, Result};
use package::{Content, NAME, Package, PackedFile, Role, ZSH, from_sources};
use std::path::{Path, PathBuf};

pub(crate) fn run() -> Result<()> {
    let programs = dist::run()?;
    for path in make(&programs, &licenses::of(&programs)?, &dist::dist_dir())? {
        println!("{}", path.display());
    }
    Ok(())
}

/// Writes both packages for each binary to `out`, and returns their paths.
pub(crate) fn make(programs: &[ReleaseBinary], licenses: &str, out: &Path) -> Result<Vec<PathBuf>> {
    let texts = texts(programs)?;
    let mut made = Vec::new();
    for program in programs {
        let version = env!("CARGO_PKG_VERSION");
        made.extend(pack(version, program, &texts, licenses, out)?);
    }
    Ok(made)
}

fn pack(
    version: &str,
    built: &ReleaseBinary,
    texts: &[PackedFile],
    licenses: &str,
    out: &Path,
) -> Result<[PathBuf; 2]> {
    let program = std::fs::read(&built.path).with_context(|| built.path.display().to_string())?;
    let program = Content::Program(program);
    let program = PackedFile::new("/usr/bin/etcd-lifeboat", Role::Usual, program);
    let time: jiff::Timestamp = CheckoutInfo::read()?.time.parse()?;
    let package = Package {
        // In both formats `~` sorts first, so a release candidate precedes its release.
        version: &version.replace('-', "~"),
        architecture: built.target.architecture,
        time: time.as_second().try_into()?,
        files: texts.iter().chain([&program]).collect(),
        licenses,
    };
    let write = |(name, bytes): (String, Vec<u8>)| {
        let path = out.join(name);
        std::fs::write(&path, bytes).with_context(|| path.display().to_string())?;
        anyhow::Ok(path)
    };
    Ok([write(deb::write(&package)?)?, write(rpm::write(&package)?)?])
}

/// Returns all files except the binary. They are the same for every architecture.
fn texts(programs: &[ReleaseBinary]) -> Result<Vec<PackedFile>> {
    // `/usr/local` is reserved for manual installations.
    let unit = from_sources("deploy/systemd/etcd-lifeboat.service")?;
    let unit = unit.replace("/usr/local/bin/", "/usr/bin/");
    let unit_path = "/usr/lib/systemd/system/etcd-lifeboat.service";
    let settings = from_sources("deploy/systemd/etcd-lifeboat.default")?;
    let page = Content::Link("etcd-lifeboat.1.gz");
    let page_path = "/usr/share/man/man1/kubectl-lifeboat.1.gz";
    let mut files = vec![
        PackedFile::new(
            "/usr/bin/kubectl-lifeboat",
            Role::Usual,
            Content::Link(NAME),
        ),
        PackedFile::text(unit_path, Role::Usual, unit),
        PackedFile::text("/etc/default/etcd-lifeboat", Role::Settings, settings),
        PackedFile::new(page_path, Role::Documentation, page),
    ];
    for (name, page) in manual::pages(programs)? {
        let path = format!("/usr/share/man/man1/{name}.gz");
        files.push(PackedFile::text(path, Role::Documentation, gzip(&page)?));
    }
    for (name, script) in manual::completions(programs)? {
        let dir = match name.as_str() {
            "_etcd-lifeboat" => ZSH,
            "etcd-lifeboat.fish" => "/usr/share/fish/vendor_completions.d",
            _ => "/usr/share/bash-completion/completions",
        };
        files.push(PackedFile::text(
            format!("{dir}/{name}"),
            Role::Usual,
            script,
        ));
    }
    Ok(files)
}

#[cfg(test)]
mod tests;
