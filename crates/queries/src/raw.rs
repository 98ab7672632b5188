//! Which keys are meant, and their state at a point in time.

use super::text::shown;
use crate::cli::output;
use crate::cli::source::SourceArgs;
use crate::commands::objects::line::earlier_state;
use crate::commands::objects::now::catch_up;
use crate::commands::objects::print::local;
use crate::commands::objects::which::WhenArgs;
use anyhow::{bail, ensure};
use history::state_view::{About, Found, Past, When};
use jiff::Zoned;
use policy::point_in_time::moment;
use repository::directory::Repository;
use restore::Source;
use std::ffi::OsStr;
use std::ops::ControlFlow;
use std::path::Path;

#[derive(Debug, Clone, Copy, clap::Args)]
#[command(next_help_heading = "Raw keys")]
pub(crate) struct RawArgs {
    /// Treat the argument as an etcd key instead of a Kubernetes object
    #[arg(long)]
    pub(crate) raw: bool,
    /// With --raw, select all keys that start with the argument
    #[arg(long, requires = "raw")]
    pub(crate) prefix: bool,
}

/// One key, or all keys with a prefix.
pub(crate) struct Keys {
    pub(super) start: Vec<u8>,
    pub(super) is_prefix: bool,
}

/// The cluster's keys at a point in time.
pub(super) struct State {
    past: Past,
    /// A download is removed with this.
    _source: Option<crate::cli::source::Source>,
}

impl Keys {
    pub(crate) fn of(words: &[impl AsRef<OsStr>], is_prefix: bool) -> anyhow::Result<Self> {
        let [key] = words else {
            bail!(
                "--raw takes exactly one key; add --prefix to select all keys that start with it"
            );
        };
        let start = key.as_ref().as_encoded_bytes().to_vec();
        Ok(Keys { start, is_prefix })
    }

    pub(super) fn contain(&self, key: &[u8]) -> bool {
        // The empty key marks a revision bump, and is invisible to clients.
        !key.is_empty() && (key == self.start || self.is_prefix && key.starts_with(&self.start))
    }

    pub(super) fn described(&self) -> String {
        match self.is_prefix {
            true => format!("with the prefix {}", shown(&self.start)),
            false => format!("named {}", shown(&self.start)),
        }
    }
}

pub(crate) fn when_of(args: &WhenArgs) -> anyhow::Result<When> {
    Ok(match (&args.at, args.at_revision) {
        (Some(text), _) if text == "before-deletion" => bail!(
            "`before-deletion` is supported only for Kubernetes objects, not raw keys. Run \
             `etcd-lifeboat history --raw KEY` to find the revision that deleted the key, then \
             pass the preceding revision to --at-revision"
        ),
        (Some(text), _) => When::Time(moment(text, &Zoned::now())?),
        (None, Some(revision)) => When::Revision(revision),
        (None, None) => When::Newest,
    })
}

impl State {
    /// Reads the snapshot that `from` names, or else the backups and the change log in `root`.
    pub(super) fn open(
        keys: &Keys,
        when: When,
        root: &Path,
        from: Option<(&OsStr, &SourceArgs)>,
    ) -> anyhow::Result<Self> {
        if let Some((from, source)) = from {
            ensure!(
                when == When::Newest,
                "--at and --at-revision cannot be used with --from: a backup or snapshot \
                 contains a single point in time"
            );
            let source = source.find(from, root, &std::env::temp_dir())?;
            let record = Source::open(&source.chosen.path)
                .ok()
                .and_then(|one| one.record);
            if let Some(reason) = record.and_then(|record| record.not_restorable) {
                output::note(&output::one_line(&format!(
                    "warning: this backup is not suitable for a full restore, and the keys read \
                     from it may be incorrect: {reason}"
                )));
            }
            return Ok(State {
                past: Past::of_snapshot(&source.chosen.path)?,
                _source: Some(source),
            });
        }
        let repository = Repository::open_own(root)?;
        let until = match when {
            When::Time(time) => Some(time),
            _ => None,
        };
        catch_up(&repository, until);
        let prefixes = std::slice::from_ref(&keys.start);
        let past = Past::open(&repository, when, About::Prefixes(prefixes))?;
        if let Some(why) = past.unrecorded {
            output::note(&earlier_state(&why.to_string()));
        }
        if let Some(life) = &past.life {
            output::note(&format!(
                "warning: this data is from before etcd was reset or restored ({life})"
            ));
        }
        Ok(State {
            past,
            _source: None,
        })
    }

    pub(super) fn described(&self) -> String {
        match self.past.at {
            Some(at) => format!("revision {} ({})", self.past.revision, local(at)),
            None => "the snapshot".into(),
        }
    }

    /// Passes the keys in order. Returns a warning if the state is not known for certain.
    pub(super) fn each(
        &self,
        keys: &Keys,
        each: &mut dyn FnMut(Found<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<String>> {
        let mut result = Ok(());
        let prefixes = std::slice::from_ref(&keys.start);
        let unsure = self
            .past
            .each(prefixes, &|key| keys.contain(key), &mut |one| {
                result = each(one);
                match result {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(_) => ControlFlow::Break(()),
                }
            })?;
        result?;
        let is_certain = unsure.unknown_count == 0 && unsure.missing.is_empty();
        Ok((!is_certain).then(|| {
            format!(
                "keys may be missing or outdated because the change log has a gap near {}; \
                 use --from to read from a complete backup instead",
                self.described()
            )
        }))
    }
}
