//! Finds the destinations of a fleet, under a prefix or in a file.

use disk::regular_file::{decode_text, read_small};
use offsite::format::ROOT;
use offsite::store::{StoreSettings, StoreUrl};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};

const MAX_FILE_BYTES: u64 = 1 << 20;
/// Each directory takes one request, and a bucket can hold anything.
const MAX_DIRECTORIES: usize = 10_000;

/// Where one cluster is expected to upload. Unset fields default to the command's flags.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FleetDestination {
    pub url: String,
    pub name: Option<String>,
    /// A directory with one file per environment variable.
    pub credentials: Option<PathBuf>,
    /// The file with the private key.
    pub key: Option<PathBuf>,
    pub etcd: Option<PathBuf>,
    pub max_age: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FleetFile {
    clusters: Vec<FleetDestination>,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot use {place}: {problem}")]
pub struct FleetError {
    place: String,
    problem: String,
}

/// Returns at least one destination. `place` is a URL, or the path of a file.
pub fn find(place: &str) -> Result<Vec<FleetDestination>, FleetError> {
    let found = if restore::BackupSource::is_url(place) {
        search(place)
    } else {
        read_file(Path::new(place))
    };
    let problem = match found {
        Ok(found) if !found.is_empty() => return Ok(found),
        Ok(_) => "no clusters found".into(),
        Err(error) => error.to_string(),
    };
    // A URL can contain a password or a token by mistake.
    let place = if restore::BackupSource::is_url(place) {
        "the given URL"
    } else {
        place
    }
    .into();
    Err(FleetError { place, problem })
}

fn read_file(path: &Path) -> Result<Vec<FleetDestination>, Box<dyn Error>> {
    let text = decode_text(read_small(path, MAX_FILE_BYTES)?);
    let file: FleetFile =
        serde_saphyr::from_str(text.trim_start_matches('\u{feff}')).map_err(|error| {
            // The rest quotes the file, which may be a private key that was passed by mistake.
            let message = error
                .without_snippet()
                .render_with_formatter(&serde_saphyr::UserMessageFormatter);
            // Text that was pasted from a web page can look correct and still be invalid.
            match text.lines().position(|line| line.contains('\u{a0}')) {
                Some(index) => format!(
                    "{message}; replace the non-breaking space on line {} with a space",
                    index + 1
                ),
                None => message,
            }
        })?;
    let (mut clusters, mut seen) = (file.clusters, BTreeSet::new());
    let absolute = std::path::absolute(path)?;
    for cluster in &mut clusters {
        cluster.url = cluster.url.parse::<StoreUrl>()?.to_string();
        if !seen.insert((cluster.url.clone(), cluster.credentials.clone())) {
            return Err(format!("{} is listed twice", cluster.url).into());
        }
        for path in [
            &mut cluster.credentials,
            &mut cluster.key,
            &mut cluster.etcd,
        ]
        .into_iter()
        .flatten()
        {
            *path = absolute.with_file_name(&path);
        }
    }
    Ok(clusters)
}

fn search(url: &str) -> Result<Vec<FleetDestination>, Box<dyn Error>> {
    let url: StoreUrl = url.parse()?;
    let store = url.open(&StoreSettings::default())?;
    let (mut pending, mut found) = (vec![String::new()], Vec::new());
    for _ in 0..MAX_DIRECTORIES {
        let Some(dir) = pending.pop() else {
            return Ok(found);
        };
        for child in store.list_dirs(&dir)? {
            match child.rsplit('/').next() {
                Some(ROOT) => {
                    let url = format!("{}/{dir}", url.to_string().trim_end_matches('/'))
                        .trim_end_matches('/')
                        .into();
                    found.push(FleetDestination {
                        url,
                        name: Some(dir.clone()).filter(|dir| !dir.is_empty()),
                        ..FleetDestination::default()
                    });
                }
                Some("lost+found") => {}
                _ => pending.push(child.trim_start_matches('/').into()),
            }
        }
    }
    Err(
        format!("it has more than {MAX_DIRECTORIES} directories; use a longer prefix or a file")
            .into(),
    )
}
