//! Implements `etcd-lifeboat offsite keygen`.

use crate::cli::{exit_code, output};
use disk::durable_file;
use offsite::encryption::{generate_key_pair, public_keys};
use std::path::PathBuf;

/// Generate a key pair for encrypting off-site backups
///
/// Writes the private key to FILE and prints the public key, which you install on the nodes.
/// Backups cannot be decrypted without the private key, so store it outside the cluster. To guard
/// against losing it, generate a second key pair, install both public keys, and store the private
/// keys in separate locations. The keys are compatible with `age-keygen`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat offsite keygen backup.key > backup.pub")]
pub(super) struct Args {
    /// Path for the private key. If the file already exists, print its public key instead of
    /// generating a new one
    file: PathBuf,
}

pub(super) fn run(args: Args) -> anyhow::Result<u8> {
    // On a rerun, shell redirection has already truncated the public key file, so print it again.
    if args.file.exists() {
        let keys = public_keys(&args.file)?;
        anyhow::ensure!(
            !keys.is_empty(),
            "{} does not contain a private key",
            args.file.display()
        );
        output::note(&format!(
            "{} already exists; printing its public key instead of generating a new key",
            args.file.display()
        ));
        output::print(&format!("{}\n", keys.join("\n")));
        return Ok(exit_code::SUCCESS);
    }
    let (private, public) = generate_key_pair();
    let text = format!("# public key: {public}\n{private}\n");
    durable_file::write(&args.file, text.as_bytes())
        .map_err(|error| anyhow::anyhow!("cannot write {}: {error}", args.file.display()))?;
    output::print(&format!("{public}\n"));
    Ok(exit_code::SUCCESS)
}
