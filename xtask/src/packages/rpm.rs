//! Writes an RPM v4 package: a lead, two headers with tagged values, and a compressed `cpio`
//! archive. The constants come from rpm's manual (`format_v4.md`, `format_header.md` and
//! `tags.md`).

use super::package::{
    Content, DESCRIPTION, MAINTAINER, NAME, Package, PackedFile, RELEASE, Role, SUMMARY,
    from_sources,
};
use crate::archive::gzip;
use crate::dist::sha256;
use anyhow::{Result, bail};
use std::collections::{BTreeMap, BTreeSet};

const CHANGELOG: &str = "/usr/share/doc/etcd-lifeboat/CHANGELOG.md";

const REGULAR: u16 = 0o100_000;
const DIRECTORY: u16 = 0o040_000;
const LINK: u16 = 0o120_000;

/// Flag bits for version comparisons.
const LESS: u32 = 1 << 1;
const EQUAL: u32 = 1 << 3;
/// A dependency on a feature of rpm itself.
const OF_RPM: u32 = 1 << 24;
const SHA256: u32 = 8;

/// Returns the package's file name and contents.
pub(super) fn write(package: &Package) -> Result<(String, Vec<u8>)> {
    let architecture = match package.architecture {
        "amd64" => "x86_64",
        "arm64" => "aarch64",
        other => bail!("no RPM architecture name for {other}"),
    };
    let own = own_files(package.licenses)?;
    let files = Files::of(package.files.iter().copied().chain(&own));
    let archive = files.archive(package.time);
    let payload = gzip(&archive)?;
    let header = header(package, architecture, &files, &payload)?.write(tag::IMMUTABLE);

    let mut signatures = Header::default();
    signatures.text(tag::SHA256_OF_HEADER, &sha256(&header));
    signatures.numbers(
        tag::SIGNED_SIZE,
        [u32::try_from(header.len() + payload.len())?],
    );
    signatures.numbers(tag::SIGNED_PAYLOAD_SIZE, [u32::try_from(archive.len())?]);
    let mut signatures = signatures.write(tag::SIGNATURES);
    signatures.resize(signatures.len().next_multiple_of(8), 0);

    let name = format!("{NAME}-{}-{RELEASE}", package.version);
    let bytes = [lead(&name), signatures, header, payload].concat();
    Ok((format!("{name}.{architecture}.rpm"), bytes))
}

/// Returns the files that are specific to RPM.
fn own_files(licenses: &str) -> Result<[PackedFile; 3]> {
    Ok([
        PackedFile::text(
            format!("/usr/share/licenses/{NAME}/LICENSE"),
            Role::License,
            from_sources("LICENSE")?,
        ),
        PackedFile::text(
            format!("/usr/share/licenses/{NAME}/LICENSES.txt"),
            Role::License,
            licenses,
        ),
        PackedFile::text(
            CHANGELOG,
            Role::Documentation,
            from_sources("CHANGELOG.md")?,
        ),
    ])
}

/// Builds the lead, which only old tools read to recognize a package.
fn lead(name: &str) -> Vec<u8> {
    let mut lead = vec![0xed, 0xab, 0xee, 0xdb, 3, 0, 0, 0, 0, 1];
    lead.extend(name.bytes().take(65));
    lead.resize(76, 0);
    // The OS is Linux, and the signatures are in a header.
    lead.extend([0, 1, 0, 5]);
    lead.resize(96, 0);
    lead
}

fn header(package: &Package, architecture: &str, files: &Files, payload: &[u8]) -> Result<Header> {
    let version = format!("{}-{RELEASE}", package.version);
    let mut header = Header::default();
    header.texts(tag::I18N_TABLE, ["C"]);
    header.text(tag::NAME, NAME);
    header.text(tag::VERSION, package.version);
    header.text(tag::RELEASE, &RELEASE.to_string());
    header.translated(tag::SUMMARY, SUMMARY);
    header.translated(tag::DESCRIPTION, DESCRIPTION);
    header.numbers(tag::BUILD_TIME, [package.time]);
    header.text(tag::BUILD_HOST, "reproducible");
    header.numbers(tag::SIZE, [files.bytes()?]);
    header.text(tag::LICENSE, "Apache-2.0");
    header.text(tag::PACKAGER, MAINTAINER);
    header.translated(tag::GROUP, "System/Tools");
    header.text(tag::OS, "linux");
    header.text(tag::ARCH, architecture);
    // Without this tag, rpm treats the package as a source package.
    header.text(tag::SOURCE_RPM, &format!("{NAME}-{version}.src.rpm"));

    header.numbers(tag::CHANGELOG_TIME, [package.time]);
    header.texts(tag::CHANGELOG_NAME, [format!("{MAINTAINER} - {version}")]);
    header.texts(
        tag::CHANGELOG_TEXT,
        [format!("- The changes are in {CHANGELOG}.")],
    );

    for (script, text, program) in [
        ("post", tag::POST_IN, tag::POST_IN_PROG),
        ("preun", tag::PRE_UN, tag::PRE_UN_PROG),
        ("postun", tag::POST_UN, tag::POST_UN_PROG),
    ] {
        header.text(
            text,
            &from_sources(&format!("deploy/packages/rpm/{script}"))?,
        );
        header.text(program, "/bin/sh");
    }

    header.texts(tag::PROVIDE_NAME, [NAME]);
    header.numbers(tag::PROVIDE_FLAGS, [EQUAL]);
    header.texts(tag::PROVIDE_VERSION, [version.as_str()]);
    let needed = [
        ("/bin/sh", "", 0),
        (
            "rpmlib(CompressedFileNames)",
            "3.0.4-1",
            OF_RPM | LESS | EQUAL,
        ),
        ("rpmlib(FileDigests)", "4.6.0-1", OF_RPM | LESS | EQUAL),
        (
            "rpmlib(PayloadFilesHavePrefix)",
            "4.0-1",
            OF_RPM | LESS | EQUAL,
        ),
    ];
    header.texts(tag::REQUIRE_NAME, needed.map(|(name, _, _)| name));
    header.texts(tag::REQUIRE_VERSION, needed.map(|(_, version, _)| version));
    header.numbers(tag::REQUIRE_FLAGS, needed.map(|(_, _, flags)| flags));

    files.describe(&mut header, package.time);
    header.text(tag::PAYLOAD_FORMAT, "cpio");
    header.text(tag::PAYLOAD_COMPRESSOR, "gzip");
    header.text(tag::PAYLOAD_FLAGS, "9");
    header.text(tag::ENCODING, "utf-8");
    header.texts(tag::PAYLOAD_DIGEST, [sha256(payload).as_str()]);
    header.numbers(tag::PAYLOAD_DIGEST_ALGO, [SHA256]);
    Ok(header)
}

/// A file, as the header and the archive describe it.
struct File<'a> {
    /// Ends with `/`.
    directory: &'a str,
    name: &'a str,
    mode: u16,
    flags: u32,
    bytes: &'a [u8],
}

/// The files, sorted by path as rpm requires.
struct Files<'a>(Vec<File<'a>>);

impl<'a> Files<'a> {
    fn of(packed: impl Iterator<Item = &'a PackedFile>) -> Self {
        let mut all = BTreeMap::new();
        for file in packed {
            let (mode, bytes) = match &file.content {
                Content::Program(bytes) => (REGULAR | 0o755, bytes.as_slice()),
                Content::Text(bytes) => (REGULAR | 0o644, bytes.as_slice()),
                Content::Link(to) => (LINK | 0o777, to.as_bytes()),
            };
            let flags = match file.role {
                Role::Usual => 0,
                // `%config(noreplace)`.
                Role::Settings => 1 | 1 << 4,
                Role::Documentation => 1 << 1,
                Role::License => 1 << 7,
            };
            all.insert(file.path.as_str(), (mode, flags, bytes));
            // The package owns the directories that are named after it.
            let directory = file.path.rsplit_once('/').map_or("", |(before, _)| before);
            if directory.ends_with(&format!("/{NAME}")) {
                all.insert(directory, (DIRECTORY | 0o755, 0, &[]));
            }
        }
        let file = |(path, (mode, flags, bytes)): (&'a str, (u16, u32, &'a [u8]))| {
            let (directory, name) = path.split_at(path.rfind('/').map_or(0, |at| at + 1));
            File {
                directory,
                name,
                mode,
                flags,
                bytes,
            }
        };
        Files(all.into_iter().map(file).collect())
    }

    fn bytes(&self) -> Result<u32> {
        let bytes: usize = self.0.iter().map(|file| file.bytes.len()).sum();
        Ok(bytes.try_into()?)
    }

    /// Adds each file's metadata to the header.
    fn describe(&self, header: &mut Header, time: u32) {
        let files = || self.0.iter();
        let is_regular = |file: &File| file.mode & 0o170_000 == REGULAR;
        let directories: BTreeSet<_> = files().map(|file| file.directory).collect();
        let directory = |file: &File| directories.range(..file.directory).count() as u32;
        let sha256 = |file: &File| {
            if is_regular(file) {
                sha256(file.bytes)
            } else {
                String::new()
            }
        };
        let link = |file: &File| {
            if file.mode & 0o170_000 == LINK {
                String::from_utf8_lossy(file.bytes).into_owned()
            } else {
                String::new()
            }
        };
        header.numbers(tag::FILE_SIZES, files().map(|file| file.bytes.len() as u32));
        header.short_numbers(tag::FILE_MODES, files().map(|file| file.mode));
        header.short_numbers(tag::FILE_RDEVS, files().map(|_| 0));
        header.numbers(tag::FILE_MTIMES, files().map(|_| time));
        header.texts(tag::FILE_DIGESTS, files().map(sha256));
        header.texts(tag::FILE_LINK_TOS, files().map(link));
        header.numbers(tag::FILE_FLAGS, files().map(|file| file.flags));
        header.texts(tag::FILE_USER_NAME, files().map(|_| "root"));
        header.texts(tag::FILE_GROUP_NAME, files().map(|_| "root"));
        // `rpm -V` checks everything.
        header.numbers(tag::FILE_VERIFY_FLAGS, files().map(|_| u32::MAX));
        header.numbers(tag::FILE_DEVICES, files().map(|_| 1));
        header.numbers(tag::FILE_INODES, (1..).take(self.0.len()));
        header.texts(tag::FILE_LANGS, files().map(|_| ""));
        header.numbers(tag::DIR_INDEXES, files().map(directory));
        header.texts(tag::BASE_NAMES, files().map(|file| file.name));
        header.texts(tag::DIR_NAMES, &directories);
        header.numbers(tag::FILE_DIGEST_ALGO, [SHA256]);
    }

    /// Builds the `cpio` archive in the "newc" format, whose magic is 070701.
    fn archive(&self, time: u32) -> Vec<u8> {
        let mut archive = Vec::new();
        let mut add = |inode: usize, mode: u16, name: &str, bytes: &[u8]| {
            let links = 1;
            let numbers = [
                inode,
                mode.into(),
                0,
                0,
                links,
                time as usize,
                bytes.len(),
                0,
                0,
                0,
                0,
                name.len() + 1,
                0,
            ];
            archive.extend(b"070701");
            archive.extend(
                numbers
                    .map(|number| format!("{number:08x}"))
                    .concat()
                    .bytes(),
            );
            archive.extend(name.bytes());
            archive.push(0);
            archive.resize(archive.len().next_multiple_of(4), 0);
            archive.extend(bytes);
            archive.resize(archive.len().next_multiple_of(4), 0);
        };
        for (file, inode) in self.0.iter().zip(1..) {
            let name = format!(".{}{}", file.directory, file.name);
            add(inode, file.mode, &name, file.bytes);
        }
        add(0, 0, "TRAILER!!!", &[]);
        archive
    }
}

/// Values by tag, each with its type, its number of values, and its bytes.
#[derive(Default)]
struct Header(BTreeMap<u32, (Type, u32, Vec<u8>)>);

#[derive(Clone, Copy)]
enum Type {
    ShortNumber = 3,
    Number = 4,
    Text = 6,
    Bytes = 7,
    Texts = 8,
    Translated = 9,
}

impl Header {
    fn text(&mut self, tag: u32, text: &str) {
        self.0.insert(tag, (Type::Text, 1, ended(text)));
    }

    fn translated(&mut self, tag: u32, text: &str) {
        self.0.insert(tag, (Type::Translated, 1, ended(text)));
    }

    fn texts(&mut self, tag: u32, texts: impl IntoIterator<Item = impl AsRef<str>>) {
        let texts: Vec<_> = texts.into_iter().map(|text| ended(text.as_ref())).collect();
        let entry = (Type::Texts, texts.len() as u32, texts.concat());
        self.0.insert(tag, entry);
    }

    fn numbers(&mut self, tag: u32, numbers: impl IntoIterator<Item = u32>) {
        let numbers: Vec<_> = numbers.into_iter().map(u32::to_be_bytes).collect();
        let entry = (Type::Number, numbers.len() as u32, numbers.concat());
        self.0.insert(tag, entry);
    }

    fn short_numbers(&mut self, tag: u32, numbers: impl IntoIterator<Item = u16>) {
        let numbers: Vec<_> = numbers.into_iter().map(u16::to_be_bytes).collect();
        let entry = (Type::ShortNumber, numbers.len() as u32, numbers.concat());
        self.0.insert(tag, entry);
    }

    /// Serializes the index and then the data. The region marks all values as signed together.
    fn write(&self, region: u32) -> Vec<u8> {
        let entries = self.0.len() as u32 + 1;
        let mut data = Vec::new();
        let mut index = Vec::new();
        for (tag, (kind, count, bytes)) in &self.0 {
            let aligned = match kind {
                Type::ShortNumber => 2,
                Type::Number => 4,
                _ => 1,
            };
            data.resize(data.len().next_multiple_of(aligned), 0);
            index.extend(entry(*tag, *kind, data.len() as u32, *count));
            data.extend(bytes);
        }
        let region_at = data.len() as u32;
        // The region ends with an entry that points back to the start of the index.
        data.extend(entry(
            region,
            Type::Bytes,
            (entries * 16).wrapping_neg(),
            16,
        ));
        let start = [0x8e, 0xad, 0xe8, 1, 0, 0, 0, 0];
        let sizes = [entries, data.len() as u32].map(u32::to_be_bytes).concat();
        let region = entry(region, Type::Bytes, region_at, 16);
        [&start[..], &sizes, &region, &index, &data].concat()
    }
}

/// Returns the text with a NUL terminator.
fn ended(text: &str) -> Vec<u8> {
    [text.as_bytes(), &[0]].concat()
}

fn entry(tag: u32, kind: Type, offset: u32, count: u32) -> Vec<u8> {
    [tag, kind as u32, offset, count]
        .map(u32::to_be_bytes)
        .concat()
}

/// rpm's tag numbers. The signature header reuses some of them with other meanings.
mod tag {
    pub(super) const SIGNATURES: u32 = 62;
    pub(super) const IMMUTABLE: u32 = 63;
    pub(super) const SHA256_OF_HEADER: u32 = 273;
    pub(super) const SIGNED_SIZE: u32 = 1000;
    pub(super) const SIGNED_PAYLOAD_SIZE: u32 = 1007;

    pub(super) const I18N_TABLE: u32 = 100;
    pub(super) const NAME: u32 = 1000;
    pub(super) const VERSION: u32 = 1001;
    pub(super) const RELEASE: u32 = 1002;
    pub(super) const SUMMARY: u32 = 1004;
    pub(super) const DESCRIPTION: u32 = 1005;
    pub(super) const BUILD_TIME: u32 = 1006;
    pub(super) const BUILD_HOST: u32 = 1007;
    pub(super) const SIZE: u32 = 1009;
    pub(super) const LICENSE: u32 = 1014;
    pub(super) const PACKAGER: u32 = 1015;
    pub(super) const GROUP: u32 = 1016;
    pub(super) const OS: u32 = 1021;
    pub(super) const ARCH: u32 = 1022;
    pub(super) const POST_IN: u32 = 1024;
    pub(super) const PRE_UN: u32 = 1025;
    pub(super) const POST_UN: u32 = 1026;
    pub(super) const FILE_SIZES: u32 = 1028;
    pub(super) const FILE_MODES: u32 = 1030;
    pub(super) const FILE_RDEVS: u32 = 1033;
    pub(super) const FILE_MTIMES: u32 = 1034;
    pub(super) const FILE_DIGESTS: u32 = 1035;
    pub(super) const FILE_LINK_TOS: u32 = 1036;
    pub(super) const FILE_FLAGS: u32 = 1037;
    pub(super) const FILE_USER_NAME: u32 = 1039;
    pub(super) const FILE_GROUP_NAME: u32 = 1040;
    pub(super) const SOURCE_RPM: u32 = 1044;
    pub(super) const FILE_VERIFY_FLAGS: u32 = 1045;
    pub(super) const PROVIDE_NAME: u32 = 1047;
    pub(super) const REQUIRE_FLAGS: u32 = 1048;
    pub(super) const REQUIRE_NAME: u32 = 1049;
    pub(super) const REQUIRE_VERSION: u32 = 1050;
    pub(super) const CHANGELOG_TIME: u32 = 1080;
    pub(super) const CHANGELOG_NAME: u32 = 1081;
    pub(super) const CHANGELOG_TEXT: u32 = 1082;
    pub(super) const POST_IN_PROG: u32 = 1086;
    pub(super) const PRE_UN_PROG: u32 = 1087;
    pub(super) const POST_UN_PROG: u32 = 1088;
    pub(super) const FILE_DEVICES: u32 = 1095;
    pub(super) const FILE_INODES: u32 = 1096;
    pub(super) const FILE_LANGS: u32 = 1097;
    pub(super) const PROVIDE_FLAGS: u32 = 1112;
    pub(super) const PROVIDE_VERSION: u32 = 1113;
    pub(super) const DIR_INDEXES: u32 = 1116;
    pub(super) const BASE_NAMES: u32 = 1117;
    pub(super) const DIR_NAMES: u32 = 1118;
    pub(super) const PAYLOAD_FORMAT: u32 = 1124;
    pub(super) const PAYLOAD_COMPRESSOR: u32 = 1125;
    pub(super) const PAYLOAD_FLAGS: u32 = 1126;
    pub(super) const FILE_DIGEST_ALGO: u32 = 5011;
    pub(super) const ENCODING: u32 = 5062;
    pub(super) const PAYLOAD_DIGEST: u32 = 5092;
    pub(super) const PAYLOAD_DIGEST_ALGO: u32 = 5093;
}
