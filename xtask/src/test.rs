//! Implements `cargo xtask test`, which runs the lints and one of four test suites.

use crate::{dist, image, plugins};
use anyhow::{Context, Result, anyhow, bail};
use std::io::Write;
use std::process::Command;
use std::time::Instant;
use test_support::etcd_binaries::{ETCD_VERSION_ENV, EtcdMinorVersion, VERSIONS};
use test_support::requirement::{IMAGE, SKIPS_FILE, WINDOWS_PLUGIN};
use test_support::store_programs::OTHER_STORE;
use xtask::command::{cargo, output, root, run as run_command, target_dir};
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
    /// Run only the unit tests and the fast integration tests
    #[arg(long, conflicts_with_all = ["full", "all", "require_all"])]
    quick: bool,
    /// Also run the slow tests that CI omits, and audit the operator's permissions
    #[arg(long, conflicts_with = "all")]
    full: bool,
    /// Fail if a test cannot run on this machine (also with CI=true)
    #[arg(long)]
    require_all: bool,
    /// Run every test, with the release binary, the minimum supported Rust version, and all etcd
    /// and Kubernetes versions (takes hours)
    #[arg(long)]
    all: bool,
}

/// Runs the selected suite, and then lists the tests that this machine cannot run.
pub(crate) fn run(args: &Args) -> Result<()> {
    let start = Instant::now();
    let runner = Runner::find();
    println!("test runner: {}", runner.name());
    let skips = tempfile::NamedTempFile::new().context("create the list of skipped tests")?;
    if args.quick {
        quick(&runner, &skips)?;
        println!("\nquick tests passed in {} s", start.elapsed().as_secs());
        return report_skipped(&skipped(&skips)?, false);
    }
    lint_web_ui()?;
    // Later steps reuse this build. Selecting fewer packages would change features and rebuild.
    run_command(cargo().args(["build", "--workspace", "--all-targets", "--quiet"]))?;
    let mut missing = etcd::provide();
    let mut kubernetes = Command::new(target_dir().join("debug/xtask-cluster"));
    kubernetes
        .arg("kubernetes")
        .args(args.all.then_some("--all"));
    if let Err(error) = run_command(&mut kubernetes) {
        missing.push(format!("cannot build Kubernetes: {error:#}"));
    }
    // The tests record their API requests for the permission audit. Only this run may count.
    let _ = std::fs::remove_dir_all(target_dir().join("tmp/asked"));
    if args.all {
        lint()?;
        all(&runner, &skips)?;
    } else if matches!(runner, Runner::Nextest) {
        test_while_linting(if args.full { "default" } else { "ci" }, &skips)?;
    } else {
        lint()?;
        run_tests(runner.tests(&["--workspace"]), &skips)?;
    }
    // The audit needs the requests of every cluster test.
    if args.full || args.all {
        run_tests(runner.permission_audit(), &skips)?;
    }
    println!(
        "\nall tests that can run on this machine passed in {} s",
        start.elapsed().as_secs()
    );
    missing.extend(skipped(&skips)?);
    let require_all = args.require_all || std::env::var("CI").is_ok_and(|ci| ci == "true");
    report_skipped(&missing, require_all)
}

fn run_tests(mut tests: Command, skips: &tempfile::NamedTempFile) -> Result<()> {
    // etcd and its tools are short-lived in tests, so trade memory for less garbage collection.
    tests.env("GOGC", "400");
    run_command(tests.env(SKIPS_FILE, skips.path()))
}

/// Runs the tests of a nextest profile. The lints use the CPU time that waiting tests leave idle.
fn test_while_linting(profile: &str, skips: &tempfile::NamedTempFile) -> Result<()> {
    // Given a list of binaries, nextest does not need Cargo's build lock, which the lints hold.
    let mut list = cargo();
    list.args(["nextest", "list", "--workspace"])
        .args(["--list-type=binaries-only", "--message-format=json"]);
    let binaries = tempfile::NamedTempFile::new().context("create the list of test binaries")?;
    std::fs::write(&binaries, output(&mut list)?)?;
    let mut tests = Runner::Nextest.tests(&["--profile", profile]);
    tests.arg("--binaries-metadata").arg(binaries.path());

    let lints = std::thread::spawn(|| {
        // On Linux, this affects only the calling thread and the processes that it starts.
        rustix::process::nice(19).context("lower the priority of the lints")?;
        lint()
    });
    let tested = run_tests(tests, skips);
    let linted = lints.join().map_err(|_| anyhow!("the lints panicked"))?;
    match (tested, linted) {
        (Err(tests), Err(lints)) => bail!("{tests:#}\n{lints:#}"),
        (tested, linted) => tested.and(linted),
    }
}

fn quick(runner: &Runner, skips: &tempfile::NamedTempFile) -> Result<()> {
    etcd::provide_one()?;
    let mut integration = runner.tests(&["--workspace", "--test", "node", "--test", "integration"]);
    if matches!(runner, Runner::Nextest) {
        // These tests spend most of their time waiting.
        integration.arg("--test-threads=12");
    }
    integration.arg("--").args(QUICK);
    // These come first because they build the binary that xtask's unit tests run. The one that the
    // demo leaves behind has no Kubernetes support.
    run_tests(integration, skips)?;
    run_tests(runner.tests(&["--workspace", "--lib", "--bins"]), skips)?;
    // The tests build only the default features.
    run_command(cargo().args(CLIPPY_NODE_ONLY).args(DENY_WARNINGS))
}

const DENY_WARNINGS: [&str; 4] = ["--quiet", "--", "-D", "warnings"];
/// The build without Kubernetes support contains all architecture-specific code.
const CLIPPY_NODE_ONLY: [&str; 4] = ["clippy", "-p", "lifeboat", "--no-default-features"];

fn lint() -> Result<()> {
    run_command(cargo().args(["fmt", "--all", "--check"]))?;
    deny()?;
    let all = ["clippy", "--workspace", "--all-targets"];
    run_command(cargo().args(all).args(DENY_WARNINGS))?;
    // This checks cheaply that a release can be built for the other architecture.
    let mut clippy = cargo();
    clippy.args(CLIPPY_NODE_ONLY);
    if let Err(error) = dist::compile_for_the_other(&mut clippy) {
        println!("skipping the cross-compilation check: {error:#}");
        clippy = cargo();
        clippy.args(CLIPPY_NODE_ONLY);
    }
    run_command(clippy.args(DENY_WARNINGS))?;
    match plugins::type_check() {
        Ok(mut check) => run_command(&mut check)?,
        Err(error) => println!("skipping the macOS and Windows check: {error:#}"),
    }
    let mut doc = cargo();
    doc.args(["doc", "--workspace", "--no-deps", "--quiet"]);
    run_command(doc.env("RUSTDOCFLAGS", "-D warnings"))
}

/// Runs every test, including those that are ignored because they are slow.
fn all(runner: &Runner, skips: &tempfile::NamedTempFile) -> Result<()> {
    minimum_rust_version()?;
    let image = image::for_this_machine()?;
    let mut tests = runner.all_tests();
    tests.env(IMAGE, image);
    tests.env(WINDOWS_PLUGIN, plugins::build_for_wine()?);
    run_tests(tests, skips)?;
    // Repeat the backup tests with each of the other etcd versions.
    for version in VERSIONS
        .into_iter()
        .filter(|version| *version != EtcdMinorVersion(3, 6))
    {
        println!("with etcd {version}:");
        let mut tests = runner.tests(&["-p", "lifeboat", "--test", "node", "--"]);
        tests.args([
            "server::scheduled_backups::",
            "backup::on_demand::",
            "backup::crashes::",
        ]);
        tests.env(ETCD_VERSION_ENV, version.to_string());
        run_tests(tests, skips)?;
    }
    other_object_stores(runner, skips)?;
    // This test takes an hour in a debug build.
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

/// Tests off-site backups against other S3 servers, if they are installed.
fn other_object_stores(runner: &Runner, skips: &tempfile::NamedTempFile) -> Result<()> {
    for (store, program) in [("minio", "minio"), ("seaweedfs", "weed")] {
        if Command::new(program).arg("--help").output().is_err() {
            let skip = format!("off-site backups in {store}: {program} is not on the PATH\n");
            std::fs::OpenOptions::new()
                .append(true)
                .open(skips.path())?
                .write_all(skip.as_bytes())?;
            continue;
        }
        println!("with {store}:");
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
            "{} tests were skipped, but all tests are required",
            skipped.len()
        );
    }
    Ok(())
}

/// Lints and type-checks the web UI's script. This also installs the packages for the browser test.
fn lint_web_ui() -> Result<()> {
    if Command::new("npm").arg("--version").output().is_err() {
        println!("skipping the web UI's lints: npm is not installed");
        return Ok(());
    }
    for args in [["ci", "--no-audit"], ["run", "lint"]] {
        run_command(
            Command::new("npm")
                .args(args)
                .current_dir(root().join("crates/ui")),
        )?;
    }
    Ok(())
}

/// Checks the dependencies' licenses, sources and duplicates, if cargo-deny is installed.
fn deny() -> Result<()> {
    if !has("deny") {
        println!("skipping the dependency check: cargo-deny is not installed");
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

/// Checks the build with the minimum supported Rust version. This recompiles every dependency, so
/// ordinary runs rely on Clippy to find library items that are too new.
fn minimum_rust_version() -> Result<()> {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml"))?;
    let version = manifest
        .lines()
        .find_map(|line| line.strip_prefix("rust-version = \"")?.strip_suffix('"'))
        .context("Cargo.toml has no rust-version")?;
    let toolchain = ["toolchain", "install", version, "--profile", "minimal"];
    let installed = Command::new("rustup").args(toolchain).output();
    if !installed.is_ok_and(|output| output.status.success()) {
        println!("skipping the Rust {version} check: rustup cannot install it");
        return Ok(());
    }
    let mut check = Command::new("rustup");
    check
        .args(["run", version, "cargo", "check", "--quiet", "--locked"])
        .args(["-p", "lifeboat", "--target-dir"])
        .arg(target_dir().join("oldest-rust"))
        .current_dir(root())
        // These are inherited from the cargo process that runs this task.
        .env_remove("RUSTUP_TOOLCHAIN")
        .env_remove("CARGO");
    run_command(&mut check)
}

fn has(subcommand: &str) -> bool {
    let version = cargo().args([subcommand, "--version"]).output();
    version.is_ok_and(|output| output.status.success())
}

/// The test runner. Only nextest runs test binaries in parallel and can select the CI subset.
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
            Runner::Cargo => "cargo test (install cargo-nextest for faster runs)",
        }
    }

    fn tests(&self, which: &[&str]) -> Command {
        let mut tests = cargo();
        match self {
            Runner::Nextest => tests.args(["nextest", "run"]),
            Runner::Cargo => tests.args(["test", "--quiet"]),
        };
        tests.arg("--no-fail-fast").args(which);
        tests
    }

    /// Includes ignored tests, except those that other tests start (`holds_…`) or that run later.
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
