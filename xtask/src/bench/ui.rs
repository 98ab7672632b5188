//! Benchmarks the web UI against the commands that answer the same questions.

use super::objects::{BackupServer, wait_for_log, wait_until_it_is};
use super::programs::{self, Programs};
use super::week_of_changes::{self, WEEK_S, key, value};
use anyhow::{Context, Result, bail, ensure};
use change_log::{Segment, SegmentName};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;
use test_support::etcd_client::TxnOperation;
use test_support::etcd_server::{PreparedMember, TestEtcd};
use test_support::peak_memory::PeakMemory;
use test_support::web_ui::RunningUi;
use xtask::command::{output, target_dir};

const RUNS: usize = 9;

#[derive(clap::Args)]
pub(super) struct Args {
    /// Number of objects
    #[arg(long, default_value = "100000", value_parser = clap::value_parser!(i64).range(100..10_000_000))]
    objects: i64,
    /// Number of changes per second
    #[arg(long, default_value = "5", value_parser = clap::value_parser!(i64).range(1..1000))]
    per_second: i64,
    /// Backup directory to use; created and kept if it does not exist
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Measure this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

fn milliseconds(start: Instant) -> f64 {
    start.elapsed().as_secs_f64() * 1000.0
}

pub(super) fn run(args: &Args) -> Result<()> {
    let programs = programs::provide(args.program.as_deref())?;
    let scratch = tempfile::tempdir_in(target_dir())?;
    let dir = args.dir.clone().unwrap_or(scratch.path().join("backups"));
    if !dir.exists() {
        create_backups(args, &programs, &dir)?;
    }

    let start = Instant::now();
    let ui = RunningUi::start(Command::new(&programs.lifeboat).arg("ui").arg(&dir));
    let memory = PeakMemory::watch(ui.child.id());
    ui.get("/");
    println!("first page: {:.0} ms", milliseconds(start));
    ui.wait_for("/changes", "recorded changes");
    println!(
        "all names and the last hour indexed: {:.0} ms",
        milliseconds(start)
    );
    ui.wait_for("/objects?q=none", "No objects found");
    println!("whole week indexed: {:.0} ms", milliseconds(start));

    let time =
        |offset_s| Timestamp::from_second(Timestamp::now().as_second() - WEEK_S / 2 + offset_s);
    let (at, since, until) = (time(0)?, time(-300)?, time(300)?);
    let (object, pod) = (
        format!("/object?key={}", key(42)),
        "pod/app-0000042 -n team-0000",
    );
    for (name, path, expected, command) in [
        (
            "search",
            "/objects?q=app-0000042".into(),
            "1 object",
            Some("get all -A".into()),
        ),
        ("list all objects", "/objects".into(), "Page 1 of", None),
        ("changes in the last hour", "/changes".into(), "<ins>", None),
        (
            "changes in ten minutes",
            format!("/changes?at={at}"),
            "<ins>",
            Some(format!(
                "history all -A --sum --since {since} --until {until}"
            )),
        ),
        (
            "versions of an object",
            object.clone(),
            "Restore version A",
            Some(format!("history {pod} -p")),
        ),
        (
            "object at a time",
            format!("{object}&at={at}"),
            "apiVersion",
            Some(format!("get {pod} -o yaml --at {at}")),
        ),
        ("deletions", "/deleted".into(), "--at-revision", None),
    ] {
        let mut times = [0.0; RUNS];
        for time in &mut times {
            let start = Instant::now();
            let page = ui.get(&path);
            *time = milliseconds(start);
            ensure!(page.contains(expected), "{path}: {page}");
        }
        times.sort_by(f64::total_cmp);
        let (median, slowest) = (times[RUNS / 2], times[RUNS - 1]);
        println!("{name}: median {median:.0} ms, slowest {slowest:.0} ms");
        if let Some(command) = command {
            let start = Instant::now();
            output(
                Command::new(&programs.lifeboat)
                    .args(command.split(' '))
                    .arg("--backup-dir")
                    .arg(&dir),
            )?;
            println!(
                "  {:.3}× the time of `{command}`",
                median / milliseconds(start)
            );
        }
    }
    println!("memory of the UI: {:.0} MiB", memory.finish_mib());
    println!(
        "memory on the node: {:.0} MiB",
        session_memory_mib(&programs.lifeboat, &dir)?
    );
    Ok(())
}

fn segments(log: &Path) -> Result<Vec<SegmentName>> {
    Ok(log
        .read_dir()?
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect())
}

fn create_backups(args: &Args, programs: &Programs, dir: &Path) -> Result<()> {
    println!(
        "creating {} objects and {} changes",
        args.objects,
        WEEK_S * args.per_second
    );
    // The revision bump leaves room for the generated week.
    let (empty, member) = (
        TestEtcd::start(&programs.binaries),
        PreparedMember::new(&programs.binaries),
    );
    empty.client().put(key(0).as_bytes(), &value(0, 1));
    output(
        Command::new(&programs.etcdutl)
            .args([
                "snapshot",
                "restore",
                "--bump-revision=1000000000",
                "--mark-compacted",
            ])
            .arg(empty.snapshot("empty.db", &[]))
            .arg("--data-dir")
            .arg(member.data_dir())
            .args(member.flags()),
    )?;
    let etcd = PreparedMember::start(vec![member])
        .pop()
        .context("etcd did not start")?;
    let client = etcd.client();
    let put = |pod| TxnOperation::Put(key(pod).into(), value(pod, 1), 0);
    client.transact_many(
        (0..args.objects)
            .step_by(100)
            .map(|first| (first..args.objects.min(first + 100)).map(put).collect()),
    );
    client.compact(client.transact([put(0)]));
    client.transact([put(1)]);
    let (server, log) = (
        BackupServer::start(&programs.lifeboat, &etcd, dir)?,
        dir.join(".changes"),
    );
    wait_until_it_is(&log.join("places"), Path::exists)?;
    wait_for_log(&log, &etcd)?;
    drop(server);
    let first = segments(&log)?
        .into_iter()
        .min_by_key(SegmentName::sort_key)
        .context("no change log")?;
    let first = Segment::open(
        &first,
        Box::new(std::fs::File::open(log.join(first.to_string()))?),
    )?;
    week_of_changes::prepend(&log, first.head(), args.objects, args.per_second)
}

/// Indexes everything through the command that the UI runs in a backup server's pod.
fn session_memory_mib(program: &Path, dir: &Path) -> Result<f64> {
    let mut child = Command::new(program)
        .args(["ui-session", "--backup-path"])
        .arg(dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let memory = PeakMemory::watch(child.id());
    let mut replies = BufReader::new(child.stdout.take().context("no output")?).lines();
    let input = child.stdin.as_mut().context("no input")?;
    let mut ask = |request: Value, wanted: &str| {
        writeln!(input, "{request}")?;
        let mut found = None;
        for line in replies.by_ref() {
            let line = line?;
            match line.split('"').nth(1) {
                Some("done") => return Ok(found),
                Some("failed") => bail!("{line}"),
                Some(name) if name == wanted => {
                    found = serde_json::from_str::<Value>(&line)?.get(name).cloned()
                }
                _ => {}
            }
        }
        bail!("the session ended")
    };
    ask(json!("names"), "")?;
    let summary = ask(json!("summary"), "summary")?.context("no summary")?;
    for span in summary
        .get("spans")
        .and_then(Value::as_array)
        .context("no spans")?
    {
        let mut next = Some(json!(""));
        while let Some(key) = next {
            next = ask(
                json!({"changes": {"span": span, "first_key": key}}),
                "resume-at",
            )?;
        }
    }
    ask(
        json!({"state": {"key": key(42), "at": summary.pointer("/spans/0/until")}}),
        "",
    )?;
    let peak = memory.finish_mib();
    child.wait()?;
    Ok(peak)
}
