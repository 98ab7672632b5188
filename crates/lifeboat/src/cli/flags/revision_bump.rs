//! Defines the flags that set a restored cluster's starting revision.

use restore::new_cluster::revision_bump::RevisionBump;

#[derive(Debug, clap::Args)]
pub(crate) struct BumpArgs {
    /// Increase the restored revision by N. This forces watch clients to resync. `auto`
    /// picks a revision well above the highest one in the snapshot or any verified backup
    #[arg(long, value_name = "N|auto", conflicts_with = "bump_to_revision")]
    bump_revision: Option<String>,
    /// Bump the revision to exactly this value
    #[arg(long, value_name = "REVISION")]
    bump_to_revision: Option<i64>,
    /// Mark all earlier revisions as compacted. Required with --bump-revision N, as in etcdutl.
    /// Implied by --bump-revision auto
    #[arg(long)]
    mark_compacted: bool,
}

/// Parses the flags, rejecting the same combinations as `etcdutl`.
pub(crate) fn parse_bump(args: &BumpArgs) -> Result<RevisionBump, String> {
    if let Some(revision) = args.bump_to_revision {
        return Ok(RevisionBump::Absolute(revision));
    }
    let number = match args.bump_revision.as_deref() {
        Some("auto") => return Ok(RevisionBump::Auto),
        None => 0,
        Some(text) => text.parse::<u64>().map_err(|_| {
            format!("--bump-revision {text:?} is invalid: expected a number or auto")
        })?,
    };
    match (number, args.mark_compacted) {
        (0, false) => Ok(RevisionBump::None),
        (0, true) => Err("--mark-compacted requires --bump-revision".into()),
        (_, false) => Err(
            "--bump-revision requires --mark-compacted; without it, watch clients would not \
             notice the restore"
                .into(),
        ),
        (number, true) => i64::try_from(number)
            .map(RevisionBump::Relative)
            .map_err(|_| format!("--bump-revision {number} is too large")),
    }
}
