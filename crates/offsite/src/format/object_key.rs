//! Formats and parses object names.

use crate::format::retention::Class;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use std::fmt;
use std::str::FromStr;

/// The top-level directory of this format. A later format gets another one.
pub const ROOT: &str = "lifeboat1";

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// Formats a time for use in an object name.
#[must_use]
pub fn time_text(time: Timestamp) -> String {
    let time = time.to_zoned(TimeZone::UTC).strftime(TIME_FORMAT);
    time.to_string()
}

/// Parses a time from an object name.
#[must_use]
pub fn time_of(text: &str) -> Option<Timestamp> {
    let time = jiff::civil::DateTime::strptime(TIME_FORMAT, text).ok()?;
    Some(time.to_zoned(TimeZone::UTC).ok()?.timestamp())
}

/// Identifies a lineage: the backups that one node uploads for as long as its upload state exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LineageId(pub u64);

/// A lineage, with the cluster and node that own it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Holder {
    /// The ID of the etcd cluster.
    pub cluster: u64,
    /// The node name, sanitized by [`Holder::of`].
    pub node: String,
    pub lineage: LineageId,
}

impl Holder {
    #[must_use]
    pub fn of(cluster: u64, node: &str, lineage: LineageId) -> Self {
        let is_plain = |char: &char| char.is_ascii_alphanumeric() || ".-_".contains(*char);
        let plain = node
            .chars()
            .take(253)
            .map(|char| if is_plain(&char) { char } else { '_' });
        let node: String = plain.collect();
        Holder {
            cluster,
            // A path segment must not be empty, `.` or `..`.
            node: if node.chars().all(|char| char == '.') {
                "_".into()
            } else {
                node
            },
            lineage,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Pack {
        id: u64,
    },
    Manifest {
        /// The name of the backup.
        backup: String,
        revision: i64,
    },
}

/// The name of an object, relative to the destination's prefix.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub class: Class,
    pub holder: Holder,
    pub expires: Timestamp,
    pub kind: Kind,
    pub encrypted: bool,
}

impl Key {
    #[must_use]
    pub fn is_manifest(&self) -> bool {
        matches!(self.kind, Kind::Manifest { .. })
    }

    /// Returns the name relative to `ROOT`, as manifests store it.
    #[must_use]
    pub fn short(&self) -> String {
        let Holder {
            cluster,
            node,
            lineage: LineageId(lineage),
        } = &self.holder;
        let expires = time_text(self.expires);
        let (kind, name) = match &self.kind {
            Kind::Pack { id } => ("data", format!("{id:016x}")),
            Kind::Manifest { backup, revision } => ("manifest", format!("{backup}-r{revision}")),
        };
        let class = self.class.letter();
        let ending = if self.encrypted { "age" } else { "zst" };
        format!("{class}/{kind}/{cluster:016x}/{node}-{lineage:016x}/{expires}/{name}.{ending}")
    }

    /// Parses a name relative to `ROOT`.
    #[must_use]
    pub fn parse_short(text: &str) -> Option<Self> {
        let mut parts = text.split('/');
        let mut next = || parts.next();
        let class = Class::from_letter(next()?)?;
        let kind = next()?;
        let cluster = digits(next()?)?;
        let (node, lineage) = next()?.rsplit_once('-')?;
        let expires = time_of(next()?)?;
        let (name, ending) = next()?.rsplit_once('.')?;
        if parts.next().is_some() {
            return None;
        }
        let kind = match kind {
            "data" => Kind::Pack { id: digits(name)? },
            "manifest" => {
                let (backup, revision) = name.rsplit_once("-r")?;
                Kind::Manifest {
                    backup: backup.into(),
                    revision: revision.parse().ok()?,
                }
            }
            _ => return None,
        };
        let key = Key {
            class,
            holder: Holder {
                cluster,
                node: node.into(),
                lineage: LineageId(digits(lineage)?),
            },
            expires,
            kind,
            encrypted: match ending {
                "age" => true,
                "zst" => false,
                _ => return None,
            },
        };
        // Accept only the canonical form, so that names and keys map one to one.
        (key.short() == text).then_some(key)
    }

    /// Returns the directories of a lineage, one per class.
    pub fn dirs(kind: &'static str, holder: &Holder) -> impl Iterator<Item = String> {
        let holder = holder.clone();
        Class::ALL
            .into_iter()
            .map(move |class| Key::dir(class, kind, &holder))
    }

    #[must_use]
    pub fn dir(class: Class, kind: &str, holder: &Holder) -> String {
        let Holder {
            cluster,
            node,
            lineage: LineageId(lineage),
        } = holder;
        let class = class.letter();
        format!("{ROOT}/{class}/{kind}/{cluster:016x}/{node}-{lineage:016x}")
    }
}

fn digits(text: &str) -> Option<u64> {
    (text.len() == 16)
        .then(|| u64::from_str_radix(text, 16).ok())
        .flatten()
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{ROOT}/{}", self.short())
    }
}

impl FromStr for Key {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let short = text
            .strip_prefix(ROOT)
            .and_then(|rest| rest.strip_prefix('/'));
        short.and_then(Key::parse_short).ok_or(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(node: &str, kind: Kind) -> Key {
        Key {
            class: Class::Hour,
            holder: Holder::of(0xcdf8_1818_e322_6d85, node, LineageId(7)),
            expires: "2027-01-02T15:04:05Z".parse().unwrap(),
            kind,
            encrypted: true,
        }
    }

    #[test]
    fn a_name_is_read_as_it_was_written() {
        let manifest = Kind::Manifest {
            backup: "2026-11-22_031500".into(),
            revision: 411,
        };
        let text = key("node-1", manifest.clone()).to_string();
        assert_eq!(
            text,
            "lifeboat1/h/manifest/cdf81818e3226d85/node-1-0000000000000007/20270102T150405Z/2026-11-22_031500-r411.age"
        );
        for node in ["node-1", "a.b", "", "..", "ä/../x y", &"n".repeat(999)] {
            for kind in [manifest.clone(), Kind::Pack { id: u64::MAX }] {
                let key = key(node, kind);
                assert_eq!(key.to_string().parse(), Ok(key));
            }
        }
    }

    #[test]
    fn names_of_others_are_not_ours() {
        let good = key("node-1", Kind::Pack { id: 1 }).to_string();
        assert!(good.parse::<Key>().is_ok());
        for (from, to) in [
            ("lifeboat1", "lifeboat2"),
            ("/h/", "/x/"),
            ("/data/", "/other/"),
            ("20270102", "20271302"),
            (".age", ".age.tmp"),
            (".age", "/x.age"),
            ("cdf81818e3226d85", "CDF81818E3226D85"),
            ("cdf81818e3226d85", "+df81818e3226d85"),
            ("node-1-", "node-1"),
        ] {
            let bad = good.replace(from, to);
            assert!(bad != good && bad.parse::<Key>().is_err(), "{bad}");
        }
    }
}
