//! Builds the output of `--version`, and groups the commands in `--help` by task, which clap cannot
//! do for subcommands.

use clap::{Command, Parser};
use std::env::consts::ARCH;
use std::sync::LazyLock;

/// Set only by `cargo xtask dist`, so that other builds are not invalidated by every commit.
const COMMIT: Option<&str> = option_env!("ETCD_LIFEBOAT_COMMIT");

/// The version, followed by the commit and target in parentheses.
pub(crate) static VERSION: LazyLock<String> = LazyLock::new(|| {
    let commit = COMMIT.map(|commit| format!("{commit}, "));
    let commit = commit.unwrap_or_default();
    let version = env!("CARGO_PKG_VERSION");
    format!("{version} ({commit}{ARCH}-{})", os::TARGET)
});

/// A heading and the names of the commands under it.
type CommandGroup = (&'static str, &'static [&'static str]);

pub(crate) const GROUPS: &[CommandGroup] = &[
    (
        "Backup commands",
        &[
            "backup",
            "backup-server",
            "list",
            "verify",
            "drill",
            "hold",
            "prune",
            "offsite",
            "export",
        ],
    ),
    (
        "Recovery commands",
        &[
            "recover",
            "cluster-restore",
            "restore",
            "restore-keys",
            "runbook",
        ],
    ),
    ("History commands", &["get", "history", "diff", "ui"]),
    (
        "Troubleshooting commands",
        &[
            "status",
            "space",
            "top",
            "upgrade-check",
            "logbook",
            "support-bundle",
        ],
    ),
    (
        "Installation commands",
        &[
            "manifests",
            "sidecar",
            "sidecar-credential",
            "move-resources",
        ],
    ),
    (
        "Other commands",
        &["completions", "man-pages", "version", "help"],
    ),
];

#[cfg(feature = "kubernetes")]
pub(crate) const PLUGIN_GROUPS: &[CommandGroup] = &[
    (
        "Backup commands",
        &[
            "backup", "list", "verify", "hold", "offsite", "export", "report",
        ],
    ),
    ("Recovery commands", &["recover", "restore", "runbook"]),
    ("History commands", &["get", "history", "diff", "ui"]),
    (
        "Troubleshooting commands",
        &["status", "space", "top", "upgrade-check", "support-bundle"],
    ),
    ("Other commands", &["move-resources", "version", "help"]),
];

/// Adapts the examples of a command that the plugin shares with `etcd-lifeboat`.
#[cfg(feature = "kubernetes")]
pub(crate) fn with_plugin_examples(command: Command) -> Command {
    let text = command.get_after_help().cloned().unwrap_or_default();
    let text = text.to_string();
    command.after_help(text.replace("  etcd-lifeboat", "  kubectl lifeboat"))
}

/// Parses the arguments of this process, and exits after `--help` or a usage error.
pub(crate) fn parse<P: Parser>(groups: &[CommandGroup]) -> P {
    let mut command = with_grouped_help(P::command(), groups);
    let matches = command.get_matches_mut();
    P::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut command).exit())
}

/// Applies the grouped help template, omitting commands whose feature is disabled.
fn with_grouped_help(command: Command, groups: &[CommandGroup]) -> Command {
    let styles = command.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let names = groups.iter().flat_map(|(_, names)| *names);
    let width = names.map(|name| name.len()).max().unwrap_or_default();
    let mut template = String::from("{about}\n\n{usage-heading} {usage}\n\n");
    for (heading, names) in groups {
        let line = |name: &&str| {
            let about = match *name {
                // clap adds this command only when it parses.
                "help" => "Print the help for a command".into(),
                name => command.find_subcommand(name)?.get_about()?.to_string(),
            };
            Some(format!("  {literal}{name:width$}{literal:#}  {about}\n"))
        };
        let lines: String = names.iter().filter_map(line).collect();
        if !lines.is_empty() {
            template += &format!("{header}{heading}:{header:#}\n{lines}\n");
        }
    }
    template += &format!("{header}Options:{header:#}\n{{options}}{{after-help}}");
    command.help_template(template)
}
