//! Measures the time, CPU, memory and writes of a process.

use anyhow::{Context, Result, bail};
use std::process::{Command, Stdio};

/// The resource usage of one run.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    pub(super) wall_s: f64,
    pub(super) cpu_s: f64,
    pub(super) peak_mib: f64,
    /// Includes writes that have not reached the disk yet.
    pub(super) written_mib: f64,
}

/// Runs a program and reads its cost from GNU time.
pub(super) fn measure(command: &mut Command) -> Result<Cost> {
    let report = tempfile::NamedTempFile::new()?;
    let said = tempfile::NamedTempFile::new()?;
    let status = Command::new("/usr/bin/time")
        .args(["-f", "%e %U %S %M %O", "-o"])
        .arg(report.path())
        .arg(command.get_program())
        .args(command.get_args())
        .envs(
            command
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        )
        .stdout(Stdio::null())
        .stderr(said.reopen()?)
        .status()
        .context("run /usr/bin/time (Debian package time)")?;
    if !status.success() {
        let said = std::fs::read(said.path())?;
        let said = String::from_utf8_lossy(&said);
        bail!("{command:?} failed: {status}\n{said}");
    }
    let text = std::fs::read_to_string(report.path())?;
    let numbers: Vec<f64> = text
        .split_whitespace()
        .map(str::parse)
        .collect::<Result<_, _>>()?;
    let [wall_s, user_s, system_s, peak_kib, written_sectors] = numbers.as_slice() else {
        bail!("GNU time printed {text:?}");
    };
    Ok(Cost {
        wall_s: *wall_s,
        cpu_s: user_s + system_s,
        peak_mib: peak_kib / 1024.0,
        written_mib: written_sectors / 2048.0,
    })
}

pub(super) fn median(costs: &[Cost]) -> Cost {
    let of = |field: fn(&Cost) -> f64| {
        let mut sorted: Vec<_> = costs.iter().map(field).collect();
        sorted.sort_by(f64::total_cmp);
        sorted.get(sorted.len() / 2).copied().unwrap_or(f64::NAN)
    };
    Cost {
        wall_s: of(|cost| cost.wall_s),
        cpu_s: of(|cost| cost.cpu_s),
        peak_mib: of(|cost| cost.peak_mib),
        written_mib: of(|cost| cost.written_mib),
    }
}

/// Prints the median of each, and its ratio to the first.
pub(super) fn print_medians(costs: Vec<(&str, Vec<Cost>)>) {
    let medians: Vec<_> = costs
        .into_iter()
        .map(|(name, all)| (name, median(&all)))
        .collect();
    let Some((_, base)) = medians.first().copied() else {
        return;
    };
    println!(
        "{:34} {:>8} {:>8} {:>10} {:>12}   ratios",
        "median", "wall s", "CPU s", "peak MiB", "written MiB"
    );
    for (name, cost) in medians {
        println!(
            "{name:34} {:8.3} {:8.2} {:10.1} {:12.2}   {:.3} {:.2} {:.3}",
            cost.wall_s,
            cost.cpu_s,
            cost.peak_mib,
            cost.written_mib,
            cost.wall_s / base.wall_s,
            cost.cpu_s / base.cpu_s,
            cost.peak_mib / base.peak_mib
        );
    }
}

/// The CPU time that a process has used since this value was created.
pub(super) struct ProcessCpu {
    pid: u32,
    ticks: f64,
}

impl ProcessCpu {
    pub(super) fn of(pid: u32) -> Result<Self> {
        Ok(ProcessCpu {
            pid,
            ticks: Self::ticks(pid)?,
        })
    }

    /// Returns the CPU time in seconds.
    pub(super) fn used(&self) -> Result<f64> {
        const TICKS_PER_S: f64 = 100.0;
        Ok((Self::ticks(self.pid)? - self.ticks) / TICKS_PER_S)
    }

    /// User and system time, fields 14 and 15 of `/proc/PID/stat`.
    fn ticks(pid: u32) -> Result<f64> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let (_, fields) = stat.rsplit_once(") ").context("malformed stat line")?;
        let field = |index: usize| -> Result<f64> {
            let field = fields.split(' ').nth(index).context("missing stat field")?;
            Ok(field.parse()?)
        };
        Ok(field(11)? + field(12)?)
    }
}
