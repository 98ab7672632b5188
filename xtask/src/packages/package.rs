//! Describes a package independently of its format.

use anyhow::{Context, Result};
use xtask::command::root;

pub(super) const NAME: &str = "etcd-lifeboat";
/// Increment this when repackaging the same version.
pub(super) const RELEASE: u32 = 1;
pub(super) const MAINTAINER: &str = "etcd-lifeboat maintainers <maintainers@etcd-lifeboat.invalid>";
pub(super) const SUMMARY: &str = "Automated, verified backups and disaster recovery for etcd";
pub(super) const DESCRIPTION: &str = "\
The service backs up the local etcd member every five minutes, verifies
each backup, and stores it in /var/lib/etcd-auto-backup. It discovers etcd
automatically. The same binary restores etcd after a disaster and also
works as a kubectl plugin.";

/// Where zsh looks for completions, except on Debian.
pub(super) const ZSH: &str = "/usr/share/zsh/site-functions";

pub(super) struct Package<'a> {
    pub(super) version: &'a str,
    /// Debian's name for the architecture.
    pub(super) architecture: &'static str,
    /// The modification time of all files, in Unix seconds.
    pub(super) time: u32,
    pub(super) files: Vec<&'a PackedFile>,
    /// The license texts of the linked libraries.
    pub(super) licenses: &'a str,
}

pub(super) struct PackedFile {
    /// The absolute installation path.
    pub(super) path: String,
    pub(super) content: Content,
    pub(super) role: Role,
}

pub(super) enum Content {
    Program(Vec<u8>),
    Text(Vec<u8>),
    Link(&'static str),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Usual,
    /// A configuration file, whose local changes survive upgrades.
    Settings,
    Documentation,
    License,
}

impl PackedFile {
    pub(super) fn new(path: impl Into<String>, role: Role, content: Content) -> Self {
        let path = path.into();
        PackedFile {
            path,
            content,
            role,
        }
    }

    pub(super) fn text(path: impl Into<String>, role: Role, text: impl Into<Vec<u8>>) -> Self {
        PackedFile::new(path, role, Content::Text(text.into()))
    }
}

pub(super) fn from_sources(path: &str) -> Result<String> {
    std::fs::read_to_string(root().join(path)).with_context(|| path.to_string())
}
