//! Finds the Linux binary to run on a node.

use anyhow::{Context, bail};
use etcd_file::snapshot_trailer::sha256;
use std::fs::File;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use text::display::hex;

pub(super) struct NodeBinary {
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
    /// The SHA-256 in hexadecimal.
    pub(super) digest: String,
}

/// The names of an architecture in `uname -m` and in the release, and its ELF machine number.
const ARCHITECTURES: [(&str, &str, u8); 2] = [("x86_64", "amd64", 62), ("aarch64", "arm64", 183)];

impl NodeBinary {
    /// Returns the first binary for `machine` among `given` or, if that is empty, this executable
    /// and the Linux binaries that are shipped next to it.
    pub(super) fn find(machine: &str, given: &[PathBuf]) -> anyhow::Result<Self> {
        let known = ARCHITECTURES.iter().find(|(name, ..)| *name == machine);
        let (_, architecture, number) =
            known.with_context(|| format!("unsupported architecture {machine:?}"))?;
        let shipped = format!("etcd-lifeboat-linux-{architecture}");
        let mut candidates = given.to_vec();
        if given.is_empty() {
            // krew installs the plugin as a link.
            let own = std::env::current_exe().and_then(|own| own.canonicalize());
            let own = own.context("cannot locate this executable")?;
            candidates = vec![own.clone(), own.with_file_name(&shipped)];
            candidates.retain(|path| path.exists());
        }
        for path in candidates {
            let context = || format!("cannot read {}", path.display());
            if let Some(binary) = Self::read(&path, *number).with_context(context)? {
                return Ok(binary);
            }
        }
        bail!(
            "found no Linux binary for {machine}. Put {shipped} from the release archive next to \
             this executable, or pass its path to --node-binary"
        )
    }

    /// Returns `None` unless the file is an ELF executable for this machine number.
    fn read(path: &Path, machine: u8) -> anyhow::Result<Option<Self>> {
        use std::io::Read;
        let (file, mut header) = (File::open(path)?, Vec::new());
        (&file).take(20).read_to_end(&mut header)?;
        if !header.starts_with(b"\x7fELF") || header.get(18..) != Some(&[machine, 0]) {
            return Ok(None);
        }
        let bytes = file.metadata()?.len();
        let digest = sha256(&file, bytes, &mut |_| ControlFlow::Continue(()))?;
        Ok(Some(NodeBinary {
            path: path.into(),
            bytes,
            digest: hex(&digest),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_the_binary_for_the_architecture() {
        let dir = tempfile::tempdir().unwrap();
        let elf = |machine| [b"\x7fELF".as_slice(), &[0; 14], &[machine, 0]].concat();
        let files = [b"MZ".to_vec(), elf(183), elf(62)].map(|bytes| {
            let path = dir.path().join(hex(&bytes));
            std::fs::write(&path, bytes).unwrap();
            path
        });
        assert_eq!(NodeBinary::find("aarch64", &files).unwrap().path, files[1]);
        assert_eq!(NodeBinary::find("x86_64", &files).unwrap().path, files[2]);
        assert!(NodeBinary::find("x86_64", &files[..2]).is_err());
        assert!(NodeBinary::find("riscv64", &files).is_err());
    }
}
