//! Defines the retention flags, with upstream's spellings as aliases.

use clap::ValueEnum;
use policy::retention::rules::RetentionLimit;
use policy::size_parser::GIB;
use text::shell::ShellCommand;

pub(crate) const DEFAULT_MAX_BACKUPS: u64 = 15;
const DEFAULT_MAX_SIZE_GIB: u64 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "PascalCase")]
pub(crate) enum RetentionTypeArg {
    /// Keep the most recent backups, up to --max-number-of-backups.
    RetentionNumber,
    /// Keep the most recent backups that fit within --max-size-of-backups-gb.
    RetentionSize,
    /// Keep all backups.
    None,
}

/// Flags of the retention policy.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Retention")]
pub(crate) struct RetentionArgs {
    /// Number of backups to keep; requires --type RetentionNumber
    #[arg(long, alias = "maxNumberOfBackups", value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    max_number_of_backups: Option<u64>,
    /// Maximum total size of all backups, in GiB or with a unit. Data shared between backups is
    /// counted once. Requires --type RetentionSize
    #[arg(id = "max_size_of_backups_gb", long = "max-size-of-backups-gb", alias = "maxSizeOfBackupsGb", value_name = "SIZE", value_parser = super::parse_size_limit::<GIB>)]
    max_size_bytes: Option<u64>,
}

impl RetentionArgs {
    /// Builds the policy. Fails if a limit does not apply to the policy type.
    pub(crate) fn policy(
        &self,
        kind: RetentionTypeArg,
        default_number: u64,
    ) -> Result<RetentionLimit, String> {
        let misplaced = |flag: &str, kind: &str| {
            Err(format!(
                "{flag} requires {}: remove the flag or change --type",
                ShellCommand::fragment().option("--type", kind)
            ))
        };
        if self.max_number_of_backups.is_some() && kind != RetentionTypeArg::RetentionNumber {
            return misplaced("--max-number-of-backups", "RetentionNumber");
        }
        if self.max_size_bytes.is_some() && kind != RetentionTypeArg::RetentionSize {
            return misplaced("--max-size-of-backups-gb", "RetentionSize");
        }
        match kind {
            RetentionTypeArg::RetentionNumber => Ok(RetentionLimit::Number(
                self.max_number_of_backups.unwrap_or(default_number),
            )),
            RetentionTypeArg::RetentionSize => Ok(RetentionLimit::SizeBytes(
                self.max_size_bytes.unwrap_or(DEFAULT_MAX_SIZE_GIB * GIB),
            )),
            RetentionTypeArg::None => Ok(RetentionLimit::None),
        }
    }
}
