//! Writes benchmark results as JSON and as an SVG chart.

use super::cost::Cost;
use anyhow::{Context, Result};
use jiff::Timestamp;
use serde::Serialize;
use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

/// The results, and the machine that produced them.
#[derive(Serialize)]
pub(super) struct Report {
    pub(super) date: String,
    pub(super) processor: String,
    pub(super) processors: usize,
    pub(super) kernel: String,
    pub(super) filesystem: String,
    pub(super) size_mib: u64,
    pub(super) keys: u64,
    pub(super) runs: usize,
    /// Put latencies while no backup is running.
    pub(super) idle_puts: PutLatencies,
    /// The first entry is the baseline.
    pub(super) programs: Vec<Measured>,
}

/// The medians of one program's runs.
#[derive(Serialize)]
pub(super) struct Measured {
    pub(super) name: String,
    pub(super) wall_s: f64,
    /// The CPU time of client and server together.
    pub(super) cpu_s: f64,
    pub(super) peak_mib: f64,
    pub(super) written_mib: f64,
    pub(super) puts: PutLatencies,
}

/// Put latencies.
#[derive(Clone, Copy, Serialize)]
pub(super) struct PutLatencies {
    pub(super) number: usize,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) p999_ms: f64,
    pub(super) worst_ms: f64,
}

impl PutLatencies {
    pub(super) fn of(mut took: Vec<Duration>) -> Self {
        took.sort_unstable();
        let at = |part: f64| {
            let index = (took.len().saturating_sub(1)) as f64 * part;
            took.get(index as usize).map_or(0.0, Duration::as_secs_f64) * 1000.0
        };
        PutLatencies {
            number: took.len(),
            p50_ms: at(0.5),
            p99_ms: at(0.99),
            p999_ms: at(0.999),
            worst_ms: at(1.0),
        }
    }
}

impl Measured {
    pub(super) fn of(name: &str, median: Cost, puts: PutLatencies) -> Self {
        Measured {
            name: name.into(),
            wall_s: median.wall_s,
            cpu_s: median.cpu_s,
            peak_mib: median.peak_mib,
            written_mib: median.written_mib,
            puts,
        }
    }
}

/// Returns the processor model, the number of processors and the kernel version.
pub(super) fn machine() -> Result<(String, usize, String)> {
    let cpus = std::fs::read_to_string("/proc/cpuinfo")?;
    let name = cpus
        .lines()
        .find_map(|line| line.strip_prefix("model name"));
    let name = name.and_then(|name| Some(name.split_once(':')?.1.trim().to_string()));
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    Ok((
        name.unwrap_or_else(|| std::env::consts::ARCH.into()),
        processors,
        // Drop the build suffix.
        kernel.trim().split('-').next().unwrap_or_default().into(),
    ))
}

impl Report {
    pub(super) fn today() -> String {
        Timestamp::now().strftime("%Y-%m-%d").to_string()
    }

    pub(super) fn write(&self, json: &Path, svg: &Path) -> Result<()> {
        let text = serde_json::to_string_pretty(self)? + "\n";
        std::fs::write(json, text).with_context(|| json.display().to_string())?;
        std::fs::write(svg, self.chart()).with_context(|| svg.display().to_string())?;
        println!("{}\n{}", json.display(), svg.display());
        Ok(())
    }

    /// Draws a group of bars for each quantity, scaled to its largest value.
    fn chart(&self) -> String {
        const WIDTH: f64 = 760.0;
        const LEFT: f64 = 250.0;
        const FULL: f64 = 400.0;
        const BAR: f64 = 18.0;
        const COLORS: [&str; 4] = ["#9aa0a6", "#4c8bf5", "#1a9c5b", "#e8a33d"];
        type Quantity = (&'static str, &'static str, fn(&Measured) -> f64);
        let quantities: [Quantity; 4] = [
            ("time until verified", "s", |one| one.wall_s),
            ("CPU time, client and etcd", "s", |one| one.cpu_s),
            ("written", "MiB", |one| one.written_mib),
            ("concurrent put latency, p99", "ms", |one| one.puts.p99_ms),
        ];
        let mut body = String::new();
        let mut y = 46.0;
        for (what, unit, value) in quantities {
            let most = self
                .programs
                .iter()
                .map(value)
                .fold(f64::MIN_POSITIVE, f64::max);
            let _ = writeln!(
                body,
                r##"<text x="10" y="{:.0}" font-weight="bold">{what}</text>"##,
                y + 13.0
            );
            y += 20.0;
            for (program, color) in self.programs.iter().zip(COLORS.iter().cycle()) {
                let own = value(program);
                let length = (own / most * FULL).max(1.0);
                let _ = writeln!(
                    body,
                    r##"<text x="{:.0}" y="{:.0}" text-anchor="end">{}</text><rect x="{LEFT}" y="{y:.0}" width="{length:.1}" height="{:.0}" fill="{color}"/><text x="{:.0}" y="{:.0}">{own:.2} {unit}</text>"##,
                    LEFT - 8.0,
                    y + 13.0,
                    program.name,
                    BAR - 3.0,
                    LEFT + length + 6.0,
                    y + 13.0,
                );
                y += BAR;
            }
            y += 10.0;
        }
        format!(
            r##"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{y:.0}" viewBox="0 0 {WIDTH} {y:.0}" font-family="sans-serif" font-size="13">
<rect width="100%" height="100%" fill="#ffffff"/>
<text x="10" y="20" font-size="15">A verified backup of {} MiB under write load, {}, {}</text>
<text x="10" y="37" fill="#5f6368">{} × {}, Linux {}, medians of {}</text>
{body}</svg>
"##,
            self.size_mib,
            self.filesystem,
            self.date,
            self.processors,
            self.processor,
            self.kernel,
            self.runs,
        )
    }
}
