//! Provides a fake clock for backup servers, based on libfaketime.

use super::BackupServerProcess;
use jiff::Timestamp;
use std::path::{Path, PathBuf};
use std::process::Command;
use test_support::etcd_server::TestEtcd;
use test_support::kubernetes::image::FakeImage;
use test_support::requirement::skip;

pub(crate) const HALF_AN_HOUR: i64 = 1800;
const OTHER_SETTINGS: [(&str, &str); 2] = [
    ("FAKETIME_NO_CACHE", "1"),
    ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
];

pub(crate) struct Clock {
    library: PathBuf,
    offset: PathBuf,
    seconds: i64,
}

impl Clock {
    pub(crate) fn new(dir: &Path) -> Option<Clock> {
        let libraries = std::fs::read_dir("/usr/lib").unwrap().flatten();
        let mut libraries = libraries.map(|entry| entry.path().join("faketime/libfaketime.so.1"));
        let Some(library) = libraries.find(|path| path.exists()) else {
            skip("no library to change a clock: install Debian's faketime");
            return None;
        };
        // Start at a full hour, so that the first backup of each hour is predictable.
        let now = unix_seconds();
        let mut clock = Clock {
            library,
            offset: dir.join("offset"),
            seconds: 2 * HALF_AN_HOUR - now % (2 * HALF_AN_HOUR),
        };
        clock.move_by(0);
        Some(clock)
    }

    pub(crate) fn move_by(&mut self, seconds: i64) {
        self.seconds += seconds;
        // Replace the file atomically, so that the server never reads a partial offset.
        let new = self.offset.with_extension("new");
        std::fs::write(&new, format!("{:+}\n", self.seconds)).unwrap();
        std::fs::rename(&new, &self.offset).unwrap();
    }

    pub(crate) fn now(&self) -> Timestamp {
        Timestamp::from_second(unix_seconds() + self.seconds).unwrap()
    }

    /// Configures a simulated node's image to use this clock.
    pub(crate) fn in_image(&self, image: FakeImage) -> FakeImage {
        const AT: &str = "/clock";
        let name = self.offset.file_name().unwrap().to_str().unwrap();
        let image = image
            .with_directory(self.offset.parent().unwrap(), AT)
            // The library has a semaphore there.
            .with_directory(Path::new("/dev/shm"), "/dev/shm")
            .with_env("FAKETIME_TIMESTAMP_FILE", &format!("{AT}/{name}"))
            .with_env("LD_PRELOAD", self.library.to_str().unwrap());
        let flags = OTHER_SETTINGS.iter();
        flags.fold(image, |image, (name, value)| image.with_env(name, value))
    }

    /// Starts a backup server on this clock.
    pub(crate) fn start(
        &self,
        server: &TestEtcd,
        repository: &Path,
        logs: &Path,
        more: &[&str],
    ) -> BackupServerProcess {
        let mut flags = more.to_vec();
        if !more.contains(&"--schedule") {
            flags.extend(["--schedule", "@every 1s"]);
        }
        let on_this_clock = |command: &mut Command| self.show_to(command);
        BackupServerProcess::start_as(on_this_clock, server, repository, logs, &flags)
    }

    /// Lets a command see this clock.
    pub(crate) fn show_to(&self, command: &mut Command) {
        command
            .env("LD_PRELOAD", &self.library)
            .env("FAKETIME_TIMESTAMP_FILE", &self.offset)
            .envs(OTHER_SETTINGS);
    }
}

fn unix_seconds() -> i64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.unwrap().as_secs() as i64
}
