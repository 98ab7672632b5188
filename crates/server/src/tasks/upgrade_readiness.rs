//! Once a day, looks in the newest backup for what breaks the next upgrade, and whether a server could start from it at all.

use super::next_upgrade_state::NextUpgrade;
use super::observed::Observed;
use crate::commands::objects::upgrade_check::of_node;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How often the server asks whether it is time.
const LOOK_EVERY: Duration = Duration::from_secs(15);
const EACH: Duration = Duration::from_secs(24 * 3600);
/// After an error, what was known stays until then.
const AFTER_ERROR: Duration = Duration::from_secs(3600);
/// What a person mends must not be called broken for a day. So then it looks again after each backup, if that takes at most this part of the time.
const PART_OF_TIME: u32 = 20;
/// Each look that finds the same doubles the pause until the next one.
const MOST_DOUBLED: u32 = 16;

/// Never ends.
pub(crate) async fn watch(observed: Arc<Observed>) {
    let mut looked: Option<Look> = None;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let newest = observed.newest_backup().map(|backup| backup.name);
        let is_due = |look: &Look| look.is_over(newest.as_deref());
        let Some(name) = newest
            .clone()
            .filter(|_| looked.as_ref().is_none_or(is_due))
        else {
            continue;
        };
        if !observed.reports() {
            continue;
        }
        let looks = looked.as_ref().map_or(0, |look| look.looks);
        let began = Instant::now();
        let found = look(observed.repository().to_path_buf()).await;
        looked = Some(Look {
            backup: name,
            at: began,
            took: began.elapsed(),
            is_bad: found.as_ref().map(NextUpgrade::is_bad),
            looks: looks.saturating_add(1),
        });
        let Some(found) = found else { continue };
        if observed.next_upgrade_is(found.clone()) {
            log(&found);
            if let Some(look) = &mut looked {
                look.looks = 0;
            }
        }
    }
}

struct Look {
    backup: String,
    at: Instant,
    took: Duration,
    /// Whether something was found. `None` after an error.
    is_bad: Option<bool>,
    /// How many have found the same since then.
    looks: u32,
}

impl Look {
    fn is_over(&self, newest: Option<&str>) -> bool {
        let since = self.at.elapsed();
        match self.is_bad {
            None => since >= AFTER_ERROR,
            Some(true) if newest != Some(&self.backup) => {
                // What nobody mends in the first hours is probably known.
                let pause = self.took * PART_OF_TIME * 2u32.pow(self.looks.min(MOST_DOUBLED));
                since >= pause.min(EACH)
            }
            Some(_) => since >= EACH,
        }
    }
}

/// Reads the whole backup, on a thread that lets everything else go first.
async fn look(path: PathBuf) -> Option<NextUpgrade> {
    const LOWEST_PRIORITY: i32 = 19;
    let (done, found) = oneshot::channel();
    let looking = move || {
        // On Linux, this is the priority of the calling thread alone.
        let _ = rustix::process::setpriority_process(None, LOWEST_PRIORITY);
        let _ = done.send(of_node(&path));
    };
    std::thread::Builder::new().spawn(looking).ok()?;
    match found.await {
        Ok(Ok(answer)) => Some(NextUpgrade::of(&answer)),
        Ok(Err(error)) => {
            // Not every etcd has nodes of Kubernetes.
            tracing::debug!("cannot run the upgrade check: {error:#}");
            None
        }
        Err(_) => None,
    }
}

fn log(found: &NextUpgrade) {
    if let Some(problem) = &found.wrong_token {
        tracing::error!("{problem}");
    }
    if !found.blocked_by.is_empty() {
        tracing::warn!(
            findings = found.blocked_by.join(", "),
            "found problems that would block an upgrade to Kubernetes {}; run `etcd-lifeboat \
             upgrade-check` for details and fixes",
            found.to
        );
    }
}
