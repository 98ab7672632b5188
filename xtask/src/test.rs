//! `cargo xtask test`.

use crate::{dist, image};
use anyhow::{Context, Result, bail};
use std::io::Write;
use std::process::Command;
use std::time::Instant;
use test_support::etcd_binaries::{ETCD_VERSION_ENV, EtcdMinorVersion, VERSIONS};
use test_support::requirement::{IMAGE, SKIPS_FILE};
use test_support::store_programs::OTHER_STORE;
use xtask::command::{cargo, root, run as run_command, target_dir};
use xtask::etcd;

/// The modules of integration tests that need at most one etcd member, for a few seconds.
const QUICK: [&str; 9] = [
    "backup::on_demand::",
    "cli::help::",
    "cli::spellings::",
    "discovery::",
    "repository::contents::",
    "server::scheduled_backups::",
    "verify::etcd_versions::",
    "architecture::",
    "printed_commands::",
];

#[derive(clap::Args)]
pub(crate) struct Args {
    /// A first look in about a minute, when everything is built: unit tests, and the quick tests beside one etcd
    #[arg(long, conflicts_with_all = ["all", "require_all"])]
    quick: bool,
    /// Fail if a test cannot run on this machine (also with CI=true)
    #[arg(long)]
    require_all: bool,
    /// Every test there is, with the program as it ships, the oldest Rust, and all versions of etcd and Kubernetes: hours
    #[arg(long)]
    all: bool,
}

/// Runs the tests, and names at the end the tests that this machine cannot run.
pub(crate) fn run(args: &Args) -> Result<()> {
    let start = Instant::now();
    let runner = Runner::find();
    println!("tests are run by {}", runner.name());
    let skips = tempfile::NamedTempFile::new().context("create the list of skipped tests")?;
    if args.quick {
        quick(&runner, &skips)?;
        println!(
            "\nthe quick tests passed, in {} s",
            start.elapsed().as_secs()
        );
        return report_skipped(&skipped(&skips)?, false);
    }
    run_command(cargo().args(["fmt", "--all", "--check"]))?;
    deny()?;
    // All that follows uses this build. Cargo compiles a library again for a command that needs other features of it.
    run_command(cargo().args(["build", "--workspace", "--all-targets", "--quiet"]))?;
    let mut missing = etcd::provide();
    let mut kubernetes = Command::new(target_dir().join("debug/xtask-cluster"));
    kubernetes
        .arg("kubernetes")
        .args(args.all.then_some("--all"));
    if let Err(error) = run_command(&mut kubernetes) {
        missing.push(format!("Kubernetes cannot be built: {error:#}"));
    }
    lint()?;
    // The tests write what the API server was asked. Only this run counts.
    let _ = std::fs::remove_dir_all(target_dir().join("tmp/asked"));
    if args.all {
        all(&runner, &skips)?;
    } else {
        run_tests(runner.tests(&["--workspace"]), &skips)?;
    }
    run_tests(runner.permission_audit(), &skips)?;
    println!(
        "\nall tests that can run here passed, in {} s",
        start.elapsed().as_secs()
    );
    missing.extend(skipped(&skips)?);
    let require_all = args.require_all || std::env::var("CI").is_ok_and(|ci| ci == "true");
    report_skipped(&missing, require_all)
}

fn run_tests(mut tests: Command, skips: &tempfile::NamedTempFile) -> Result<()> {
    run_command(tests.env(SKIPS_FILE, skips.path()))
}

fn quick(runner: &Runner, skips: &tempfile::NamedTempFile) -> Result<()> {
    etcd::provide_one()?;
    let mut integration = runner.tests(&["--workspace", "--test", "node", "--test", "integration"]);
    if matches!(runner, Runner::Nextest) {
        // These tests spend most of their time waiting.
        integration.arg("--test-threads=12");
    }
    integration.arg("--").args(QUICK);
    run_tests(runner.tests(&["--workspace", "--lib", "--bins"]), skips)?;
    run_tests(integration, skips)?;
    // The tests build the program with Kubernetes only.
    run_command(cargo().args(ON_A_NODE).args(STRICTLY))
}

const STRICTLY: [&str; 4] = ["--quiet", "--", "-D", "warnings"];
/// The program without Kubernetes has all that depends on the architecture.
const ON_A_NODE: [&str; 4] = ["clippy", "-p", "lifeboat", "--no-default-features"];

fn lint() -> Result<()> {
    let all = ["clippy", "--workspace", "--all-targets"];
    run_command(cargo().args(all).args(STRICTLY))?;
    // That a release can be built for the other architecture is seen here, and in a minute.
    let mut clippy = cargo();
    clippy.args(ON_A_NODE);
    if let Err(error) = dist::compile_for_the_other(&mut clippy) {
        println!("the other architecture is not checked: {error:#}");
        clippy = cargo();
        clippy.args(ON_A_NODE);
    }
    run_command(clippy.args(STRICTLY))?;
    let mut doc = cargo();
    doc.args(["doc", "--workspace", "--no-deps", "--quiet"]);
    run_command(doc.env("RUSTDOCFLAGS", "-D warnings"))
}

/// Also the tests that are ignored because they take long.
fn all(runner: &Runner, skips: &tempfile::NamedTempFile) -> Result<()> {
    oldest_rust()?;
    let image = image::for_this_machine()?;
    let mut tests = runner.all_tests();
    tests.env(IMAGE, image);
    run_tests(tests, skips)?;
    // The main job once more beside each other version.
    for version in VERSIONS
        .into_iter()
        .filter(|version| *version != EtcdMinorVersion(3, 6))
    {
        println!("beside etcd {version}:");
        let mut tests = runner.tests(&["-p", "lifeboat", "--test", "node", "--"]);
        tests.args([
            "server::scheduled_backups::",
            "backup::on_demand::",
            "backup::crashes::",
        ]);
        tests.env(ETCD_VERSION_ENV, version.to_string());
        run_tests(tests, skips)?;
    }
    beside_other_stores(runner, skips)?;
    // A debug build needs an hour for it.
    let mut year = cargo();
    year.args([
        "test",
        "--release",
        "-p",
        "offsite",
        "--test",
        "integration",
        "--",
        "year_long::",
        "--ignored",
    ]);
    run_tests(year, skips)?;
    image::run()
}

/// Copies off the node, with other servers of S3 than the usual one. Their programs are not built here.
fn beside_other_stores(runner: &Runner, skips: &tempfile::NamedTempFile) -> Result<()> {
    for (store, program) in [("minio", "minio"), ("seaweedfs", "weed")] {
        if Command::new(program).arg("--help").output().is_err() {
            let skip = format!("copies in {store}: {program} is not on the PATH\n");
            std::fs::OpenOptions::new()
                .append(true)
                .open(skips.path())?
                .write_all(skip.as_bytes())?;
            continue;
        }
        println!("beside {store}:");
        let mut tests = runner.tests(&["-p", "offsite", "--test", "integration", "stores::"]);
        tests.env(OTHER_STORE, store);
        run_tests(tests, skips)?;
    }
    Ok(())
}

fn skipped(skips: &tempfile::NamedTempFile) -> Result<Vec<String>> {
    let text = std::fs::read_to_string(skips.path())?;
    let mut skipped: Vec<_> = text.lines().map(str::to_owned).collect();
    skipped.sort();
    Ok(skipped)
}

fn report_skipped(skipped: &[String], require_all: bool) -> Result<()> {
    if skipped.is_empty() {
        println!("skipped: none");
        return Ok(());
    }
    println!("skipped: {}", skipped.len());
    for line in skipped {
        println!("  {line}");
    }
    if require_all {
        bail!(
            "{} tests were skipped, and all were required",
            skipped.len()
        );
    }
    Ok(())
}

/// Licences, sources and duplicate versions of the dependencies, if the tool is installed.
fn deny() -> Result<()> {
    if !has("deny") {
        println!("dependencies are not checked: cargo-deny is not installed");
        return Ok(());
    }
    let checks = [
        "deny",
        "check",
        "--hide-inclusion-graph",
        "bans",
        "licenses",
        "sources",
    ];
    run_command(cargo().args(checks))
}

/// The oldest Rust that Cargo.toml promises, if rustup can have it. Clippy finds what it does not have in its library, so this
/// is not in every run: it compiles all dependencies once more.
fn oldest_rust() -> Result<()> {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml"))?;
    let version = manifest
        .lines()
        .find_map(|line| line.strip_prefix("rust-version = \"")?.strip_suffix('"'))
        .context("Cargo.toml has a rust-version")?;
    let toolchain = ["toolchain", "install", version, "--profile", "minimal"];
    let installed = Command::new("rustup").args(toolchain).output();
    if !installed.is_ok_and(|output| output.status.success()) {
        println!("Rust {version} is not checked: rustup cannot install it");
        return Ok(());
    }
    let mut check = Command::new("rustup");
    check
        .args(["run", version, "cargo", "check", "--quiet", "--locked"])
        .args(["-p", "lifeboat", "--target-dir"])
        .arg(target_dir().join("oldest-rust"))
        .current_dir(root())
        // Those of the cargo that runs this.
        .env_remove("RUSTUP_TOOLCHAIN")
        .env_remove("CARGO");
    run_command(&mut check)
}

fn has(subcommand: &str) -> bool {
    let version = cargo().args([subcommand, "--version"]).output();
    version.is_ok_and(|output| output.status.success())
}

/// What runs the tests: `cargo nextest` runs tests of all files side by side, and says which are slow.
enum Runner {
    Nextest,
    Cargo,
}

impl Runner {
    fn find() -> Self {
        if has("nextest") {
            Runner::Nextest
        } else {
            Runner::Cargo
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Runner::Nextest => "cargo nextest",
            Runner::Cargo => "cargo test; with cargo-nextest installed it is faster",
        }
    }

    fn tests(&self, which: &[&str]) -> Command {
        let mut tests = cargo();
        match self {
            Runner::Nextest => tests.args(["nextest", "run"]),
            Runner::Cargo => tests.args(["test", "--quiet"]),
        };
        // A failed test hides none of the others.
        tests.arg("--no-fail-fast").args(which);
        tests
    }

    /// All tests, also those that are ignored, but for what other tests start (`holds_…`) and what comes after them.
    fn all_tests(&self) -> Command {
        let mut tests = self.tests(&["--workspace"]);
        match self {
            Runner::Nextest => tests.args(["--run-ignored", "all", "-E"]).arg(
                "not (test(/::holds_a_/) | test(/^install::permissions::/) | test(/^year_long::/))",
            ),
            Runner::Cargo => tests.args(["--", "--include-ignored"]).args([
                "--skip",
                "::holds_a_",
                "--skip",
                "install::permissions::",
                "--skip",
                "year_long::",
            ]),
        };
        tests
    }

    /// The test that compares the granted permissions with those that the other tests used.
    fn permission_audit(&self) -> Command {
        let mut tests = self.tests(&["--workspace", "--test", "cluster", "install::permissions::"]);
        match self {
            Runner::Nextest => tests.args(["--run-ignored", "only"]),
            Runner::Cargo => tests.args(["--", "--ignored"]),
        };
        tests
    }
}
