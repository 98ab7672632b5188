//! Selects and downloads an off-site backup, with prompts, warnings and a progress bar.

use crate::cli::progress_bar::TerminalProgress;
use crate::cli::signal_guard::SignalGuard;
use crate::cli::{output, prompt};
use anyhow::{Context, bail};
use backup::stop_signal::StopSignalMonitor;
use offsite::catalog::backups::OffsiteBackup;
use offsite::catalog::resolve::{BackupRequest, CatalogEntry, Resolution};
use offsite::changes::download::WantedChanges;
use offsite::download::backup::load_metadata;
use offsite::download::error::FetchError;
use offsite::select::changes::DownloadedChanges;
use offsite::select::downloader::{
    BackupDownloader, DownloadOptions, DownloadedBackup, first_restorable,
};
use offsite::select::load_catalog::load_catalog;
use offsite::select::notice::list_command;
use offsite::select::replaced_histories;
use offsite::store::Store;
use repository::timeline::PointInTime;
use restore::describe_backup;
use text::shell::ShellCommand;

/// Describing a choice in full takes a download of its manifest.
const MAX_DESCRIBED_CHOICES: usize = 30;

/// Downloads the requested backup. `argument` is the name or URL on the command line. With
/// `changes`, also downloads those that are wanted and stores the outcome, even for a backup that
/// was already downloaded.
pub(crate) fn download(
    argument: &str,
    request: &BackupRequest<'_>,
    store: &dyn Store,
    options: &DownloadOptions<'_>,
    changes: (Option<WantedChanges>, &mut DownloadedChanges),
) -> anyhow::Result<DownloadedBackup> {
    let loaded = load_catalog(store, &request.filter, options.identities)?;
    let (catalog, list) = (&loaded.catalog, list_command(&store.name()));
    let describe = |choices: &[CatalogEntry<'_>]| -> Vec<_> {
        let described = choices.iter().enumerate().map(|(index, choice)| {
            let order = catalog.download_order(request, *choice);
            let is_described = index < MAX_DESCRIBED_CHOICES;
            let restorable = is_described.then(|| first_restorable(store, &order));
            let backup = restorable
                .flatten()
                .or(order.first())
                .unwrap_or(choice)
                .backup;
            let record =
                is_described.then(|| load_metadata(store, &backup.key, options.identities));
            let details = match record.flatten() {
                Some(record) => describe_backup(&record),
                None => format!("revision {}, contents unknown", backup.reached),
            };
            let status = if choice.history.is_previous() {
                ", previous"
            } else {
                ""
            };
            // In a menu, a history's number would be mistaken for the one to enter.
            let origin = if prompt::is_interactive() {
                format!("lineage {}", backup.key.lineage.id)
            } else {
                format!("history {}", choice.history.number)
            };
            let (name, node) = (&backup.backup, backup.node());
            let text = format!("{name} from {node} ({origin}{status}): {details}");
            (
                output::one_line(&text),
                rerun_command(argument, &backup.exact_name()),
            )
        });
        described.collect()
    };
    let resolution = replaced_histories::resolve(store, catalog, request, &|notice| {
        output::note(&notice.to_string())
    });
    let chosen = match resolution {
        Resolution::NotFound => None,
        Resolution::Answer(entry) => Some(entry),
        Resolution::RecentlyReplaced(choices) => {
            let problem = if choices.iter().any(|choice| choice.history.is_previous()) {
                "etcd was reset or restored between these backups, so they may contain very \
                 different data."
            } else {
                "a node lost its upload state between these backups, so it is unknown whether etcd \
                 was also reset or restored."
            };
            choices
                .get(choose(problem, &describe(&choices), true)?)
                .copied()
        }
        Resolution::Ambiguous(choices) => {
            let problem = format!(
                "{} contains matching backups from several clusters or cluster histories.",
                store.name()
            );
            choices
                .get(choose(&problem, &describe(&choices), false)?)
                .copied()
        }
    };
    let Some(chosen) = chosen else {
        let is_too_early = request.not_after.is_some() && request.name.is_none();
        let all = catalog.entries(&request.filter);
        let earliest = earliest_point(
            all.iter()
                .filter(|_| is_too_early)
                .map(|entry| entry.backup),
        );
        bail!(
            "no matching backup found in {}; run `{list}` to see the available backups{earliest}",
            store.name()
        );
    };
    let order = catalog.download_order(request, chosen);
    let Some((best, fallbacks)) = order.split_first() else {
        bail!(
            "cannot use {}: it is newer than the requested revision, and the same cluster history \
             has no backup at or before that revision. Run `{list}` to find another backup, then \
             specify it as URL#NAME{}",
            chosen.backup.backup,
            earliest_point(chosen.history.backups())
        );
    };
    let bar = TerminalProgress::new();
    let guard = SignalGuard::new()?;
    let downloader = BackupDownloader {
        store,
        loaded: &loaded,
        request,
        options,
        monitor: &StopSignalMonitor(guard.stop.clone(), bar.clone()),
        notify: &|notice| {
            bar.finish();
            output::note(&notice.to_string());
        },
    };
    let downloaded = downloader.download(*best, fallbacks);
    let path = match &downloaded {
        Ok(backup) if backup.report.ok => Some(&backup.path),
        Err(FetchError::AlreadyDownloaded { path }) => Some(path),
        _ => None,
    };
    if let (Some(path), (wanted, outcome)) = (path, changes) {
        *outcome = downloader.add_changes(chosen, path, wanted)?;
    }
    bar.finish();
    // An interrupted verification looks like corruption, and the command must not continue.
    anyhow::ensure!(!guard.stop.is_requested(), "interrupted");
    match downloaded {
        // A cluster that replaced a lost one may use a different key.
        Err(error) if error.needs_other_key() && request.name.is_none() => bail!(
            "{error}. Your key may still decrypt older backups; choose one from `{list}` and \
             download it by name"
        ),
        downloaded => Ok(downloaded?),
    }
}

/// Returns a sentence that names the first recovery point of `backups`, if there is one.
fn earliest_point<'b>(backups: impl Iterator<Item = &'b OffsiteBackup>) -> String {
    let first = backups.map(|backup| backup.created).min();
    first.map_or_else(String::new, |time| {
        format!(
            ". The earliest recovery point is {}",
            PointInTime::Time(time).flag()
        )
    })
}

/// Returns the last revision for `--newest`. Stopping at a gap needs the user's consent.
pub(crate) fn accept_newest(changes: DownloadedChanges) -> anyhow::Result<Option<i64>> {
    if let Some(gap) = changes.gap {
        let revision = gap.last.revision;
        let flag = PointInTime::Revision(revision).flag();
        anyhow::ensure!(
            prompt::is_interactive(),
            "{gap}. To accept the loss, restore with {flag} instead of --newest"
        );
        let options = [format!("continue with revision {revision}"), "abort".into()];
        let choice = prompt::choose_by_number(&format!("warning: {gap}."), &options)?;
        anyhow::ensure!(choice == 0, "aborted; no changes were made");
    }
    Ok(changes.end)
}

/// Returns the index of the chosen description. Without a terminal, prints each choice's command,
/// and either takes the first choice or fails.
fn choose(
    problem: &str,
    choices: &[(String, ShellCommand)],
    has_default: bool,
) -> anyhow::Result<usize> {
    if prompt::is_interactive() {
        let texts: Vec<_> = choices.iter().map(|(text, _)| text.clone()).collect();
        let question = format!("warning: {problem}\nWhich backup do you want to use?");
        return prompt::choose_by_number(&question, &texts);
    }
    let with_commands = |choices: &[(String, ShellCommand)]| {
        let lines = choices
            .iter()
            .map(|(text, command)| format!("  {text}\n    {command}"));
        lines.collect::<Vec<_>>().join("\n")
    };
    if !has_default {
        bail!(
            "{problem}\nRun one of these commands:\n{}",
            with_commands(choices)
        );
    }
    let ((default, _), others) = choices.split_first().context("nothing to choose from")?;
    output::note(&format!(
        "warning: {problem}\nDefaulting to {default}.\nTo use another backup, run its command:\n{}",
        with_commands(others)
    ));
    Ok(0)
}

fn rerun_command(argument: &str, exact_name: &str) -> ShellCommand {
    let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    replace_argument(words, argument, exact_name)
}

/// Returns a command line that selects `exact_name` instead of `argument`. It omits `--yes`, which
/// confirmed another backup, and passwords.
fn replace_argument(
    mut words: impl Iterator<Item = String>,
    argument: &str,
    exact_name: &str,
) -> ShellCommand {
    let is_url = restore::BackupSource::is_url(argument);
    let url = argument.split_once('#').map_or(argument, |(url, _)| url);
    let mut exact = Some(if is_url {
        format!("{url}#{exact_name}")
    } else {
        exact_name.into()
    });
    let program = ShellCommand::from_program(words.next().unwrap_or_default());
    let mut args: Vec<String> = Vec::new();
    for word in words.filter(|word| word != "--yes" && word != "-y") {
        let before = args.last().map_or("", String::as_str);
        let is_user = before == "--user" || word.starts_with("--user=");
        let is_value = before.starts_with("--") && before.len() > 2 && !before.contains('=');
        let prefix = word.strip_suffix(argument);
        let prefix = prefix.filter(|prefix| is_url || prefix.is_empty() && !is_value);
        args.push(match (prefix, word.split_once(':')) {
            (_, Some((user, _))) if is_user => user.into(),
            (Some(prefix), _) => prefix.to_string() + exact.take().as_deref().unwrap_or(argument),
            _ => word,
        });
    }
    program.append(ShellCommand::from_argv("", args))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_command_differs_only_in_the_backup() {
        let rerun = |line: &str, argument| {
            replace_argument(line.split(' ').map(String::from), argument, "NAME").to_string()
        };
        assert_eq!(
            rerun("./l offsite fetch --to latest s3://b latest", "latest"),
            "./l offsite fetch --to latest s3://b NAME"
        );
        assert_eq!(
            rerun(
                "l verify --user root:secret --yes s3://b#n1 a;b",
                "s3://b#n1"
            ),
            "l verify --user root s3://b#NAME 'a;b'"
        );
    }
}
