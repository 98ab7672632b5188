//! Collects the license texts of all linked libraries from their sources into one file.

use crate::dependencies::{Dependency, linked, runtime_libraries};
use crate::dist::ReleaseBinary;
use anyhow::Result;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::Path;
use std::process::Command;
use xtask::command::output;

/// The prefixes of license file names.
const NAMES: [&str; 5] = ["license", "licence", "copying", "notice", "unlicense"];

/// Returns the license texts of everything linked into these binaries.
pub(crate) fn of(programs: &[ReleaseBinary]) -> Result<String> {
    let mut all = BTreeSet::new();
    for built in programs {
        all.extend(linked(built.target.triple)?);
    }
    texts(&all, programs.iter().map(|built| built.target.triple))
}

/// Renders each text once, below the crates that use it. Crates without a text are listed first.
pub(crate) fn texts(
    dependencies: &BTreeSet<Dependency>,
    triples: impl Iterator<Item = &'static str>,
) -> Result<String> {
    let mut by_text: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let runtimes: BTreeSet<_> = triples.flat_map(runtime_libraries).collect();
    let mut missing: Vec<_> = runtimes
        .iter()
        .map(|(name, license)| format!("{name}: {license}"))
        .collect();
    // Workspace crates are under this project's license.
    for dependency in dependencies.iter().filter(|one| one.sha256.is_some()) {
        let name = format!("{} {}", dependency.name, dependency.version);
        let texts = files(&dependency.sources)?;
        if texts.is_empty() {
            missing.push(format!("{name}: {}", dependency.license));
        }
        for text in texts {
            by_text.entry(text).or_default().push(name.clone());
        }
    }
    match standard_library() {
        Ok(text) => by_text
            .entry(text)
            .or_default()
            .push("Rust's standard library".into()),
        Err(_) => missing.push("Rust's standard library: MIT OR Apache-2.0".into()),
    }
    let mut sections: Vec<_> = by_text
        .into_iter()
        .map(|(text, names)| (names, text))
        .collect();
    sections.sort();
    let mut out = format!(
        "etcd-lifeboat {} includes the third-party libraries listed below, under their respective \
         licenses.\n\nThe following libraries declare a license but do not include its text in \
         their sources:\n",
        env!("CARGO_PKG_VERSION")
    );
    for name in missing {
        writeln!(out, "- {name}")?;
    }
    for (names, text) in sections {
        write!(
            out,
            "\n{}\n{}\n\n{text}\n",
            "=".repeat(80),
            names.join("\n")
        )?;
    }
    Ok(out)
}

fn files(dir: &Path) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let name = name.to_lowercase();
        if path.is_file() && NAMES.iter().any(|begin| name.starts_with(begin)) {
            let text = String::from_utf8_lossy(&std::fs::read(&path)?).replace('\r', "");
            texts.push(text.trim().to_string());
        }
    }
    texts.sort();
    Ok(texts)
}

/// Returns the toolchain's copyright notices for the standard library, without HTML markup.
fn standard_library() -> Result<String> {
    let sysroot = output(Command::new("rustc").args(["--print", "sysroot"]))?;
    let path = Path::new(sysroot.trim()).join("share/doc/rust/COPYRIGHT-library.html");
    let page = std::fs::read_to_string(path)?;
    let mut text = String::new();
    for part in page.split('<') {
        text += part.split_once('>').map_or(part, |(_, text)| text);
    }
    for (escaped, plain) in [
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&quot;", "\""),
        ("&#34;", "\""),
        ("&#39;", "'"),
        ("&amp;", "&"),
    ] {
        text = text.replace(escaped, plain);
    }
    let mut lines: Vec<_> = text.lines().map(str::trim_end).collect();
    lines.dedup_by(|next, line| next.trim().is_empty() && line.trim().is_empty());
    Ok(lines.join("\n").trim().to_string())
}
