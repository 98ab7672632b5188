//! Writes a Debian package: an `ar` archive with two `tar` archives, as deb(5) describes.

use super::package::{
    Content, DESCRIPTION, MAINTAINER, NAME, Package, PackedFile, RELEASE, Role, SUMMARY, ZSH,
    from_sources,
};
use crate::archive::gzip;
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use std::path::Path;
use tar::{EntryType, Header};

const CHANGELOG: &str = "/usr/share/doc/etcd-lifeboat/changelog.gz";

/// Returns the package's file name and contents.
pub(super) fn write(package: &Package) -> Result<(String, Vec<u8>)> {
    let version = format!("{}-{RELEASE}", package.version);
    let own = own_files(package, &version)?;
    let mut files: Vec<&PackedFile> = package.files.iter().copied().chain(&own).collect();
    files.sort_by_key(|file| &file.path);
    let mut data = Archive::new(package.time);
    for file in &files {
        let path = file.path.replace(ZSH, "/usr/share/zsh/vendor-completions");
        let name = format!(".{path}");
        match &file.content {
            Content::Program(bytes) => data.file(&name, 0o755, bytes)?,
            Content::Text(bytes) => data.file(&name, 0o644, bytes)?,
            Content::Link(to) => data.link(&name, to)?,
        }
    }
    let data = data.finish()?;
    let control = format!(
        "Package: {NAME}\nVersion: {version}\nArchitecture: {}\nMaintainer: {MAINTAINER}\n\
         Installed-Size: {}\nSection: admin\nPriority: optional\nDescription: {SUMMARY}\n {}\n",
        package.architecture,
        data.len().div_ceil(1024),
        DESCRIPTION.replace('\n', "\n "),
    );
    let settings = files.iter().filter(|file| file.role == Role::Settings);
    let settings: String = settings.map(|file| format!("{}\n", file.path)).collect();
    let mut about = Archive::new(package.time);
    about.file("./control", 0o644, control.as_bytes())?;
    about.file("./conffiles", 0o644, settings.as_bytes())?;
    for script in ["postinst", "prerm", "postrm"] {
        let text = from_sources(&format!("deploy/packages/debian/{script}"))?;
        about.file(&format!("./{script}"), 0o755, text.as_bytes())?;
    }
    let mut bytes = b"!<arch>\n".to_vec();
    add_member(&mut bytes, "debian-binary", package, b"2.0\n");
    add_member(
        &mut bytes,
        "control.tar.gz",
        package,
        &gzip(&about.finish()?)?,
    );
    add_member(&mut bytes, "data.tar.gz", package, &gzip(&data)?);
    let name = format!("{NAME}_{version}_{}.deb", package.architecture);
    Ok((name, bytes))
}

/// Returns the files that are specific to Debian.
fn own_files(package: &Package, version: &str) -> Result<Vec<PackedFile>> {
    let documentation = |name: &str, text: Vec<u8>| {
        let path = format!("/usr/share/doc/{NAME}/{name}");
        PackedFile::text(path, Role::Documentation, text)
    };
    let time = jiff::Timestamp::from_second(package.time.into())?;
    let changes = format!(
        "{NAME} ({version}) stable; urgency=medium\n\n  * The changes are in {CHANGELOG}.\n\n -- {MAINTAINER}  {}\n",
        time.strftime("%a, %d %b %Y %H:%M:%S +0000"),
    );
    Ok(vec![
        documentation(
            "copyright",
            from_sources("deploy/packages/debian/copyright")?.into(),
        ),
        documentation(
            "changelog.gz",
            gzip(from_sources("CHANGELOG.md")?.as_bytes())?,
        ),
        documentation("changelog.Debian.gz", gzip(changes.as_bytes())?),
        documentation("LICENSES.txt.gz", gzip(package.licenses.as_bytes())?),
        PackedFile::text(
            format!("/usr/share/lintian/overrides/{NAME}"),
            Role::Usual,
            from_sources("deploy/packages/debian/lintian-overrides")?,
        ),
    ])
}

fn add_member(archive: &mut Vec<u8>, name: &str, package: &Package, bytes: &[u8]) {
    // Name, time, user, group, mode and size, each with a fixed width.
    let (time, size) = (package.time, bytes.len());
    let header = format!("{name:<16}{time:<12}0     0     100644  {size:<10}`\n");
    archive.extend(header.as_bytes());
    archive.extend(bytes);
    if !size.is_multiple_of(2) {
        archive.push(b'\n');
    }
}

/// A `tar` archive as dpkg writes it: names begin with `./`, and each directory comes before its files.
struct Archive {
    tar: tar::Builder<Vec<u8>>,
    time: u32,
    directories: BTreeSet<String>,
}

impl Archive {
    fn new(time: u32) -> Self {
        Archive {
            tar: tar::Builder::new(Vec::new()),
            time,
            directories: BTreeSet::new(),
        }
    }

    fn file(&mut self, name: &str, mode: u32, bytes: &[u8]) -> Result<()> {
        self.directories_of(name)?;
        let mut header = Header::new_gnu();
        header.set_mode(mode);
        self.append(name, header, bytes)
    }

    fn link(&mut self, name: &str, to: &str) -> Result<()> {
        self.directories_of(name)?;
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Symlink);
        header.set_mode(0o777);
        header.set_link_name(to)?;
        self.append(name, header, &[])
    }

    fn directories_of(&mut self, name: &str) -> Result<()> {
        let mut above: Vec<_> = Path::new(name).ancestors().skip(1).collect();
        above.reverse();
        for directory in above.iter().filter(|path| !path.as_os_str().is_empty()) {
            let name = format!("{}/", directory.display());
            if self.directories.insert(name.clone()) {
                let mut header = Header::new_gnu();
                header.set_entry_type(EntryType::Directory);
                header.set_mode(0o755);
                self.append(&name, header, &[])?;
            }
        }
        Ok(())
    }

    fn append(&mut self, name: &str, mut header: Header, bytes: &[u8]) -> Result<()> {
        // `set_path` would remove the `./`.
        let field = &mut header.as_old_mut().name;
        ensure!(name.len() < field.len(), "{name}: file name is too long");
        for (to, from) in field.iter_mut().zip(name.bytes()) {
            *to = from;
        }
        header.set_uid(0);
        header.set_gid(0);
        header.set_username("root")?;
        header.set_groupname("root")?;
        header.set_mtime(self.time.into());
        header.set_size(bytes.len() as u64);
        header.set_cksum();
        Ok(self.tar.append(&header, bytes)?)
    }

    fn finish(self) -> Result<Vec<u8>> {
        Ok(self.tar.into_inner()?)
    }
}
