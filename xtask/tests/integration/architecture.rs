//! Tests the architecture rules: crates, folders and files have no dependency cycles, and pure code
//! does no I/O.

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

type Module = Vec<String>;
type Graph = BTreeMap<Module, BTreeSet<Module>>;

/// The paths that a source file refers to, and its re-exports.
#[derive(Default)]
struct SourceFile {
    paths: Vec<Module>,
    /// Keyed by the exported name, which is `*` for a glob.
    reexports: Vec<(String, Module)>,
}

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

pub(crate) fn sources() -> Vec<PathBuf> {
    let mut all: Vec<_> = std::fs::read_dir(root().join("crates"))
        .unwrap()
        .map(|entry| entry.unwrap().path().join("src"))
        .collect();
    all.extend(["xtask/src", "xtask-cluster/src"].map(|src| root().join(src)));
    all.sort();
    all
}

pub(crate) fn files_below(dir: &Path, files: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files_below(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files.sort();
}

/// Returns a file's module path, or `None` for unit tests, which are exempt.
fn module_of(path: &Path) -> Option<Module> {
    let mut module: Module = path
        .with_extension("")
        .iter()
        .map(|part| part.to_str().unwrap().to_string())
        .collect();
    match module.last().map(String::as_str) {
        Some("lib" | "main" | "mod") => drop(module.pop()),
        Some("tests") => return None,
        _ => {}
    }
    Some(module)
}

pub(crate) fn is_punct(token: Option<&TokenTree>, char: char) -> bool {
    matches!(token, Some(TokenTree::Punct(punct)) if punct.as_char() == char)
}

fn ident(token: Option<&TokenTree>) -> Option<String> {
    match token {
        Some(TokenTree::Ident(ident)) => Some(ident.to_string()),
        _ => None,
    }
}

/// Parses the path that starts at `at`, and returns it with the position after it.
fn path_at(tokens: &[TokenTree], mut at: usize) -> (Module, usize) {
    let mut path = Vec::new();
    while let Some(name) = ident(tokens.get(at)) {
        path.push(name);
        at += 1;
        if !(is_punct(tokens.get(at), ':') && is_punct(tokens.get(at + 1), ':')) {
            break;
        }
        at += 2;
    }
    (path, at)
}

/// Collects the name and path of everything that a `use` imports.
fn imports(tokens: &[TokenTree], before: &[String], out: &mut Vec<(String, Module)>) {
    for tree in tokens.split(|token| is_punct(Some(token), ',')) {
        let (path, end) = path_at(tree, 0);
        let mut path = [before, &path].concat();
        match tree.get(end) {
            Some(TokenTree::Group(group)) => {
                let inner: Vec<_> = group.stream().into_iter().collect();
                imports(&inner, &path, out);
            }
            Some(token) if is_punct(Some(token), '*') => out.push(("*".into(), path)),
            // A trailing comma imports nothing.
            _ if path.is_empty() || tree.is_empty() => {}
            rest => {
                if path.last().is_some_and(|last| last == "self") {
                    path.pop();
                }
                let renamed = ident(rest).filter(|word| word == "as");
                let name = renamed.and_then(|_| ident(tree.get(end + 1)));
                out.push((name.or(path.last().cloned()).unwrap_or_default(), path));
            }
        }
    }
}

pub(crate) fn is_test_attribute(tokens: &[TokenTree], at: usize) -> bool {
    is_punct(tokens.get(at), '#')
        && matches!(tokens.get(at + 1), Some(TokenTree::Group(group))
            if group.delimiter() == Delimiter::Bracket && group.to_string().replace(' ', "") == "[cfg(test)]")
}

fn read(stream: TokenStream, file: &mut SourceFile) {
    let tokens: Vec<_> = stream.into_iter().collect();
    let mut at = 0;
    let mut public = false;
    while let Some(token) = tokens.get(at) {
        if is_test_attribute(&tokens, at) {
            // Skip the item that the attribute applies to.
            while let Some(token) = tokens.get(at) {
                at += 1;
                let is_body = matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace);
                if is_body || is_punct(Some(token), ';') {
                    break;
                }
            }
            continue;
        }
        match token {
            TokenTree::Ident(word) if *word == "use" => {
                let end = (at..tokens.len())
                    .find(|end| is_punct(tokens.get(*end), ';'))
                    .unwrap_or(tokens.len());
                let mut names = Vec::new();
                imports(&tokens[at + 1..end], &[], &mut names);
                if public {
                    file.reexports.extend(names.clone());
                }
                file.paths.extend(names.into_iter().map(|(_, path)| path));
                (at, public) = (end + 1, false);
            }
            TokenTree::Ident(word) if *word == "pub" => {
                public = true;
                at += 1;
                if matches!(tokens.get(at), Some(TokenTree::Group(group)) if group.delimiter() == Delimiter::Parenthesis)
                {
                    at += 1;
                }
            }
            TokenTree::Ident(_) => {
                let (path, end) = path_at(&tokens, at);
                if path.len() > 1 {
                    file.paths.push(path);
                }
                (at, public) = (end, false);
            }
            TokenTree::Group(group) => {
                read(group.stream(), file);
                (at, public) = (at + 1, false);
            }
            _ => (at, public) = (at + 1, false),
        }
    }
}

/// Resolves a path from the crate root. Returns `None` for paths into other crates.
fn absolute(
    path: &[String],
    module: &Module,
    all: &BTreeMap<Module, SourceFile>,
) -> Option<Module> {
    let mut base = module.clone();
    let mut rest = path;
    match path.first()?.as_str() {
        "crate" => {
            base.clear();
            rest = &path[1..];
        }
        "self" => rest = &path[1..],
        "super" => {
            while rest.first().is_some_and(|word| word == "super") {
                base.pop()?;
                rest = &rest[1..];
            }
        }
        child => {
            let mut module = base.clone();
            module.push(child.into());
            if !all.contains_key(&module) {
                return None;
            }
        }
    }
    Some([base.as_slice(), rest].concat())
}

/// Returns the module that defines the item at `path`, following re-exports.
fn file_of(path: &[String], all: &BTreeMap<Module, SourceFile>, depth: usize) -> Module {
    let mut module: Module = Vec::new();
    let mut rest = path;
    while let Some((first, more)) = rest.split_first() {
        let mut inner = module.clone();
        inner.push(first.clone());
        if !all.contains_key(&inner) {
            break;
        }
        (module, rest) = (inner, more);
    }
    if let (Some(name), true) = (rest.first(), depth < 8) {
        let reexports = &all[&module].reexports;
        let named = reexports.iter().find(|(known, _)| known == name);
        if let Some(path) = named.and_then(|(_, path)| absolute(path, &module, all)) {
            return file_of(&[path.as_slice(), &rest[1..]].concat(), all, depth + 1);
        }
    }
    module
}

/// Maps each file of a crate to the files that it uses.
fn file_graph(src: &Path) -> Graph {
    let mut paths = Vec::new();
    files_below(src, &mut paths);
    let mut all: BTreeMap<Module, SourceFile> = BTreeMap::new();
    for path in &paths {
        let Some(module) = module_of(path.strip_prefix(src).unwrap()) else {
            continue;
        };
        let text = std::fs::read_to_string(path).unwrap();
        let stream = text
            .parse()
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let mut file = SourceFile::default();
        read(stream, &mut file);
        all.insert(module, file);
    }
    all.iter()
        .map(|(module, file)| {
            let named = file.paths.iter();
            let used = named
                .filter_map(|path| absolute(path, module, &all))
                .map(|path| file_of(&path, &all, 0))
                .filter(|used| used != module);
            (module.clone(), used.collect())
        })
        .collect()
}

/// Lifts each dependency to the two sibling folders or files at which the paths diverge.
fn folder_graph(files: &Graph) -> Graph {
    let mut folders = Graph::new();
    for (from, used) in files {
        for to in used {
            if let Some(depth) = from.iter().zip(to).position(|(a, b)| a != b) {
                let siblings = folders.entry(from[..=depth].to_vec()).or_default();
                siblings.insert(to[..=depth].to_vec());
            }
        }
    }
    folders
}

fn cycles(uses: &Graph) -> Vec<Vec<String>> {
    let reached = |from: &Module| {
        let mut seen: BTreeSet<Module> = BTreeSet::new();
        let mut next: Vec<Module> = uses[from].iter().cloned().collect();
        while let Some(module) = next.pop() {
            if seen.insert(module.clone()) {
                next.extend(uses.get(&module).into_iter().flatten().cloned());
            }
        }
        seen
    };
    let all_reached: BTreeMap<&Module, BTreeSet<Module>> = uses
        .keys()
        .map(|module| (module, reached(module)))
        .collect();
    let reaches =
        |from: &Module, to: &Module| all_reached.get(from).is_some_and(|seen| seen.contains(to));
    let mut found: BTreeSet<Vec<String>> = BTreeSet::new();
    for (module, seen) in &all_reached {
        if seen.contains(*module) {
            let cycle = seen
                .iter()
                .filter(|other| reaches(other, module))
                .map(|other| {
                    let direct = uses[other]
                        .iter()
                        .filter(|used| seen.contains(*used) && reaches(used, module));
                    let direct: Vec<_> = direct.map(|used| used.join("::")).collect();
                    format!("{} uses {}", other.join("::"), direct.join(", "))
                });
            found.insert(cycle.collect());
        }
    }
    found.into_iter().collect()
}

#[test]
fn files_and_folders_have_no_dependency_cycles() {
    let mut found = Vec::new();
    for src in sources() {
        let files = file_graph(&src);
        for cycle in [cycles(&files), cycles(&folder_graph(&files))].concat() {
            found.push(format!("{}:\n  {}", src.display(), cycle.join("\n  ")));
        }
    }
    assert!(found.is_empty(), "dependency cycles:\n{}", found.join("\n"));
}

/// The crates in the order of the table in ARCHITECTURE.md.
fn documented_crates() -> Vec<String> {
    let page = std::fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let (_, table) = page.split_once("| Crate |").unwrap();
    let rows = table.lines().take_while(|line| !line.is_empty());
    rows.filter_map(|row| Some(row.strip_prefix("| `")?.split_once('`')?.0.to_owned()))
        .collect()
}

#[test]
fn each_crate_is_documented_and_depends_only_on_earlier_ones() {
    let documented = documented_crates();
    for entry in std::fs::read_dir(root().join("crates")).unwrap() {
        let dir = entry.unwrap().path();
        let name = dir.file_name().unwrap().to_str().unwrap();
        let position = documented.iter().position(|known| known == name);
        let position = position.unwrap_or_else(|| panic!("{name} is not in ARCHITECTURE.md"));
        let manifest = std::fs::read_to_string(dir.join("Cargo.toml")).unwrap();
        let (_, dependencies) = manifest.split_once("\n[dependencies]\n").unwrap();
        for line in dependencies.split("\n[").next().unwrap().lines() {
            let used = line.split(['.', ' ']).next().unwrap();
            assert!(
                !documented[position..].iter().any(|later| later == used),
                "{name} depends on {used}, which ARCHITECTURE.md lists after it"
            );
        }
    }
}

#[test]
fn only_the_os_crate_depends_on_the_operating_system_or_architecture() {
    let mut files = Vec::new();
    for src in sources() {
        if src.starts_with(root().join("crates"))
            && !src.ends_with("os/src")
            && !src.ends_with("test-support/src")
        {
            files_below(&src, &mut files);
        }
    }
    assert!(!files.is_empty());
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        for condition in [
            "target_os",
            "target_arch",
            "cfg(unix",
            "cfg(windows",
            "cfg!(unix",
            "cfg!(windows",
        ] {
            assert!(
                !text.contains(condition),
                "{}: move the code that uses `{condition}` to crates/os",
                file.display()
            );
        }
    }
}

#[test]
fn pure_code_uses_no_files_network_or_clock() {
    const PURE: [&str; 42] = [
        "backup/src/quota/forecast.rs",
        "change-log/src",
        "cluster-api/src",
        "drill/src/schedule.rs",
        "etcd-file/src",
        "etcd-space/src/plan",
        "kubernetes-objects/src",
        "object-restore/src/plan",
        "offsite/src/catalog/cluster_history.rs",
        "offsite/src/catalog/node_history.rs",
        "offsite/src/catalog/prune_rules.rs",
        "offsite/src/catalog/resolve.rs",
        "offsite/src/catalog/segment.rs",
        "offsite/src/changes/chain.rs",
        "offsite/src/changes/inspect.rs",
        "offsite/src/changes/recovery_point.rs",
        "offsite/src/changes/retention.rs",
        "offsite/src/changes/schedule.rs",
        "offsite/src/changes/selection.rs",
        "offsite/src/format",
        "platform/src",
        "policy/src",
        "recovery/src/backup_compatibility.rs",
        "recovery/src/coordinator",
        "recovery/src/decision",
        "recovery/src/diagnosis",
        "recovery/src/instructions",
        "recovery/src/journal",
        "repository/src/logbook/daily_summary.rs",
        "repository/src/logbook/audit.rs",
        "repository/src/logbook/cadence.rs",
        "repository/src/logbook/drill_event.rs",
        "repository/src/logbook/event.rs",
        "repository/src/logbook/format.rs",
        "repository/src/logbook/resource_sizes.rs",
        "restore/src/etcd_fatal_log.rs",
        "restore/src/new_cluster",
        "restore/src/recovery_options/ranking.rs",
        "text/src",
        "ui/src/index",
        "ui/src/verdict.rs",
        "upgrade-check/src",
    ];
    let is_forbidden = |path: &Module| {
        let path: Vec<_> = path.iter().map(String::as_str).collect();
        // `ReadAt` is implemented for files that others open.
        if path == ["std", "fs", "File"] || path.starts_with(&["os", "fs", "FileExt"]) {
            return false;
        }
        matches!(
            path.as_slice(),
            ["std", "fs" | "env" | "process", ..]
                | [.., "File" | "OpenOptions", _]
                | ["std", "net", "TcpStream" | "TcpListener" | "UdpSocket", ..]
                | ["os" | "tokio" | "rustix", ..]
                | [.., "Timestamp" | "Instant" | "SystemTime", "now"]
        )
    };
    let mut found = Vec::new();
    for name in PURE {
        let mut paths = Vec::new();
        let path = root().join("crates").join(name);
        if path.is_dir() {
            files_below(&path, &mut paths);
        } else {
            paths.push(path);
        }
        for path in paths {
            let mut file = SourceFile::default();
            read(
                std::fs::read_to_string(&path).unwrap().parse().unwrap(),
                &mut file,
            );
            let forbidden = file.paths.iter().filter(|path| is_forbidden(path));
            found.extend(forbidden.map(|used| format!("{}: {}", path.display(), used.join("::"))));
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn detects_a_cycle_through_a_reexport() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    };
    write("lib.rs", "mod a; mod b; pub use b::inner::Thing;");
    write(
        "a.rs",
        "use crate::Thing as Other; #[cfg(test)] mod tests { use crate::b; }",
    );
    write("b/mod.rs", "pub mod inner;");
    write(
        "b/inner.rs",
        "pub struct Thing; fn go() { println!(\"{}\", crate::c()); }",
    );
    assert_eq!(
        cycles(&file_graph(dir.path())),
        [["b::inner uses ", " uses b::inner"].map(String::from)].map(|mut cycle| {
            cycle.sort();
            cycle.to_vec()
        })
    );
    write("b/inner.rs", "pub struct Thing;");
    assert_eq!(cycles(&file_graph(dir.path())), Vec::<Vec<String>>::new());
    write(
        "b/inner.rs",
        "pub struct Thing; fn go() { super::super::a::x(); }",
    );
    assert_eq!(cycles(&file_graph(dir.path())).len(), 1);
}

#[test]
fn detects_a_cycle_between_folders_whose_files_have_none() {
    let module = |path: &str| path.split('/').map(String::from).collect::<Module>();
    let edge = |from, to| (module(from), BTreeSet::from([module(to)]));
    let files = Graph::from([edge("a/x", "b/x"), edge("b/y", "a/y")]);
    assert_eq!(cycles(&files), Vec::<Vec<String>>::new());
    assert_eq!(cycles(&folder_graph(&files)), [["a uses b", "b uses a"]]);
}
