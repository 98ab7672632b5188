//! Implements `kubectl lifeboat support-bundle`.

use crate::cli::flags::kubectl_connection::ClusterArgs;
use crate::cli::process_setup::runtime;
use crate::cli::{exit_code, output};
use cluster_client::support_bundle::SupportBundle;
use jiff::Timestamp;
use std::path::PathBuf;
use text::escape::counted;

/// Collect custom resources, pods, events and logs for troubleshooting
///
/// The bundle is a new directory of text files. The command does not read Secrets, other
/// applications' ConfigMaps or files on the nodes. Anything that cannot be collected is listed in
/// problems.txt.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  kubectl lifeboat support-bundle
  kubectl lifeboat support-bundle --to /tmp

Exit codes: 0 success, 1 incomplete bundle, 2 usage error.")]
pub(crate) struct Args {
    /// Directory in which to create the bundle
    #[arg(long, value_name = "DIR", default_value = ".")]
    to: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    output::require_directory(&args.to)?;
    let now = Timestamp::now();
    let runtime = runtime()?;
    let client = runtime.block_on(args.cluster.client())?;
    let bundle = runtime.block_on(SupportBundle::create(&client, &args.to, now))?;
    let files = counted(bundle.files, "file");
    output::print(&format!("{}: {files}\n", bundle.path.display()));
    if bundle.problems.is_empty() {
        return Ok(exit_code::SUCCESS);
    }
    bundle.write_problems()?;
    for problem in &bundle.problems {
        output::error(&problem.to_string());
    }
    Ok(exit_code::FAILURE)
}
