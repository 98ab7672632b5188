//! `cargo xtask release` builds all release artifacts reproducibly into one directory.

mod chart;
mod krew;
mod offline;
mod operator_hub;
mod programs;
mod signatures;

use crate::bill_of_materials::{cyclonedx, spdx};
use crate::dependencies::linked;
use crate::dist::{self, ReleaseBinary, sha256};
use crate::plugins::{self, PluginBinary};
use crate::source::CheckoutInfo;
use crate::{image, licenses, manual, packages};
use anyhow::{Context, Result, ensure};
use signatures::{sign_file, sign_image};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use xtask::command::{output, root, target_dir};

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Repository that users will pull the image from, without a tag
    #[arg(
        long,
        value_name = "IMAGE",
        default_value = "registry.example/etcd-lifeboat"
    )]
    image: String,
    /// Base URL that users will download the release files from
    #[arg(
        long,
        value_name = "URL",
        default_value = "https://releases.example/etcd-lifeboat"
    )]
    url: String,
    /// minisign secret key for signing the checksums of all files
    #[arg(long, value_name = "FILE")]
    file_key: Option<PathBuf>,
    /// PEM-encoded P-256 private key that signs the image for `cosign verify --key`
    #[arg(long, value_name = "FILE")]
    image_key: Option<PathBuf>,
    /// Output of `cargo xtask test --all` for this commit
    #[arg(long, value_name = "FILE")]
    test_results: Option<PathBuf>,
    /// Use the `cargo xtask dist` binaries in this directory instead of building them
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Allow releasing with uncommitted changes
    #[arg(long)]
    allow_dirty: bool,
    #[command(flatten)]
    platforms: Platforms,
}

#[derive(Default, clap::Args)]
pub(crate) struct Platforms {
    /// Omit the kubectl plugin for macOS and Windows, which needs Zig and MinGW
    #[arg(long)]
    linux_only: bool,
}

impl Platforms {
    pub(crate) fn build(&self) -> Result<(Vec<ReleaseBinary>, Vec<PluginBinary>)> {
        if self.linux_only {
            return Ok((dist::run()?, Vec::new()));
        }
        plugins::require_compilers()?;
        Ok((dist::run()?, plugins::dist()?))
    }
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let changes = CheckoutInfo::read()?.changes;
    ensure!(
        changes.is_empty() || args.allow_dirty,
        "the working tree has uncommitted changes: commit them or pass --allow-dirty\n{changes}"
    );
    let (programs, plugins) = match &args.programs {
        Some(dir) if args.platforms.linux_only => (dist::built_in(dir)?, Vec::new()),
        Some(dir) => (dist::built_in(dir)?, plugins::built_in(dir)?),
        None => args.platforms.build()?,
    };
    let dir = target_dir().join(format!("release-{VERSION}"));
    if dir.exists() {
        std::fs::remove_dir_all(&dir).with_context(|| dir.display().to_string())?;
    }
    std::fs::create_dir_all(&dir).with_context(|| dir.display().to_string())?;
    make(&programs, &plugins, args, &dir)?;
    print!("{}", std::fs::read_to_string(dir.join("README.txt"))?);
    println!("\n{}", dir.display());
    Ok(())
}

/// Builds a release from these binaries in an empty directory.
fn make(
    programs: &[ReleaseBinary],
    plugins: &[PluginBinary],
    args: &Args,
    dir: &Path,
) -> Result<()> {
    let file = |name: &str| dir.join(format!("etcd-lifeboat-{VERSION}{name}"));
    let source = CheckoutInfo::read()?;
    let compiler = output(Command::new("rustc").arg("--version"))?;
    let mut notes = format!(
        "etcd-lifeboat {VERSION}, commit {} of {}, built with {compiler}\n",
        source.commit, source.time
    );
    if !source.changes.is_empty() {
        notes += "The build includes uncommitted changes.\n";
    }
    if plugins.is_empty() {
        notes += "The kubectl plugin for macOS and Windows is not included.\n";
    }
    let licenses = write_libraries(programs, plugins, &source, dir)?;
    programs::make(programs, &licenses, dir)?;
    programs::make_plugins(plugins, programs, &licenses, dir)?;
    packages::make(programs, &licenses, dir)?;
    // krew takes the name of the plugin from the name of the file.
    std::fs::write(
        dir.join("lifeboat.yaml"),
        krew::manifest(programs, plugins, dir, &args.url)?,
    )?;

    let digest = image::make(programs, &licenses, &file(".oci.tar"))?;
    let image = format!("{}:{VERSION}@{digest}", args.image);
    notes += &format!("Image: {image}\n");
    notes += &match &args.image_key {
        Some(key) => {
            let tag = sign_image(&args.image, &digest, key, &file(".oci.sig.tar"))?;
            format!("Cosign signature: {}:{tag}\n", args.image)
        }
        None => "The image is not signed.\n".into(),
    };
    std::fs::write(file(".tgz"), chart::package(&image)?)?;
    let mut manifests = manual::program(programs)?;
    manifests.args(["manifests", "--crds", "--image", &image]);
    let manifests = output(&mut manifests)?;
    let bundle = operator_hub::bundle(&manifests, &image, &source.time)?;
    std::fs::write(file(".yaml"), manifests)?;
    std::fs::write(file("-operatorhub.tar.gz"), operator_hub::package(&bundle)?)?;

    std::fs::copy(root().join("CHANGELOG.md"), dir.join("CHANGELOG.md"))?;
    notes += match &args.test_results {
        Some(results) => {
            std::fs::copy(results, dir.join("TESTS.txt"))
                .with_context(|| results.display().to_string())?;
            "TESTS.txt has the results of the long tests.\n"
        }
        None => "The results of the long tests are missing.\n",
    };
    notes += match &args.file_key {
        Some(_) => "SHA256SUMS is signed with minisign.\n",
        None => "The files are not signed.\n",
    };
    std::fs::write(dir.join("README.txt"), notes)?;
    write_checksums(dir)?;
    if let Some(key) = &args.file_key {
        sign_file(&dir.join("SHA256SUMS"), key)?;
    }
    offline::archive(dir, &file("-offline.tar"))
}

/// Writes each binary's bills of materials and the license texts, and returns the license texts.
fn write_libraries(
    programs: &[ReleaseBinary],
    plugins: &[PluginBinary],
    source: &CheckoutInfo,
    dir: &Path,
) -> Result<String> {
    let mut all = BTreeSet::new();
    let mut binaries = Vec::new();
    for built in programs {
        binaries.push((built.target.triple, &built.path, programs::file_name(built)));
    }
    for built in plugins {
        binaries.push((
            built.target.triple,
            &built.path,
            programs::plugin_name(built),
        ));
    }
    for (triple, path, name) in &binaries {
        let linked = linked(triple)?;
        let sha256 = sha256(&std::fs::read(path)?);
        let file = |format| dir.join(format!("{name}.{format}.json"));
        std::fs::write(file("cdx"), cyclonedx(triple, &linked, &sha256)?)?;
        std::fs::write(file("spdx"), spdx(triple, &linked, &sha256, source)?)?;
        all.extend(linked);
    }
    let texts = licenses::texts(&all, binaries.iter().map(|(triple, ..)| *triple))?;
    std::fs::write(dir.join("LICENSES.txt"), &texts)?;
    Ok(texts)
}

/// Writes the checksums of all files in the format that `sha256sum --check` reads.
fn write_checksums(dir: &Path) -> Result<()> {
    let mut lines = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let sum = sha256(&std::fs::read(entry.path())?);
        lines.push((entry.file_name(), sum));
    }
    lines.sort();
    let lines = lines.iter();
    let sums: String = lines
        .map(|(name, sum)| format!("{sum}  {}\n", name.to_string_lossy()))
        .collect();
    Ok(std::fs::write(dir.join("SHA256SUMS"), sums)?)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::indexing_slicing)]
mod tests;
