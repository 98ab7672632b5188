//! Preprocesses list responses for `object_store`. It rejects a whole listing for one invalid name,
//! which any writer can create, and it does not report which objects are archived.

use ::object_store::path::Path;
use std::collections::BTreeSet;

/// The XML elements for objects and directories, each with the child that holds its name. The first
/// two are for S3 and Google, the others for Azure.
const ENTRIES: [(&str, &str); 4] = [
    ("Contents", "Key"),
    ("CommonPrefixes", "Prefix"),
    ("Blob", "Name"),
    ("BlobPrefix", "Name"),
];
/// The elements and values that indicate archive storage:
/// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/storage-class-intro.html>,
/// <https://learn.microsoft.com/azure/storage/blobs/access-tiers-overview>
const ARCHIVED: [(&str, &str); 3] = [
    ("StorageClass", "GLACIER"),
    ("StorageClass", "DEEP_ARCHIVE"),
    ("AccessTier", "Archive"),
];

pub(super) struct SanitizedListing {
    pub(super) text: String,
    /// The names of the objects in archive storage.
    pub(super) archived: BTreeSet<String>,
}

/// Removes the entries that `object_store` would reject.
pub(super) fn sanitize_listing(list: &str) -> SanitizedListing {
    let mut sanitized = SanitizedListing {
        text: String::with_capacity(list.len()),
        archived: BTreeSet::new(),
    };
    let mut rest = list;
    while let Some(start) = rest.find('<') {
        let (before, tag) = rest.split_at(start);
        sanitized.text.push_str(before);
        let Some((length, name)) = entry_at(tag) else {
            let (first, after) = tag.split_at(1);
            sanitized.text.push_str(first);
            rest = after;
            continue;
        };
        let (entry, after) = tag.split_at(length);
        rest = after;
        let name = element_text(entry, name).and_then(unescape_xml);
        let Some(name) = name.filter(|name| Path::parse(name).is_ok()) else {
            continue;
        };
        sanitized.text.push_str(entry);
        let mut marks = ARCHIVED.iter();
        if marks.any(|(mark, value)| element_text(entry, mark) == Some(value)) {
            sanitized.archived.insert(name);
        }
    }
    sanitized.text.push_str(rest);
    sanitized
}

/// Returns the length of the entry at the start of `text`, and the element that holds its name.
fn entry_at(text: &str) -> Option<(usize, &'static str)> {
    let (tag, _) = text.strip_prefix('<')?.split_once('>')?;
    let (_, name) = ENTRIES.iter().find(|(entry, _)| *entry == tag)?;
    let end = format!("</{tag}>");
    Some((text.find(&end)? + end.len(), name))
}

fn element_text<'t>(text: &'t str, element: &str) -> Option<&'t str> {
    let (_, rest) = text.split_once(&format!("<{element}>"))?;
    Some(rest.split_once(&format!("</{element}>"))?.0)
}

fn unescape_xml(text: &str) -> Option<String> {
    let mut plain = String::new();
    let mut parts = text.split('&');
    plain.push_str(parts.next()?);
    for part in parts {
        let (escape, rest) = part.split_once(';')?;
        plain.push(match escape {
            "amp" => '&',
            "lt" => '<',
            "gt" => '>',
            "quot" => '"',
            "apos" => '\'',
            number => {
                let number = number.strip_prefix('#')?;
                let code = match number.strip_prefix('x') {
                    Some(digits) => u32::from_str_radix(digits, 16),
                    None => number.parse(),
                };
                char::from_u32(code.ok()?)?
            }
        });
        plain.push_str(rest);
    }
    Some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(name: &str, class: &str) -> String {
        format!(
            "<Contents><Key>{name}</Key><Size>1</Size><StorageClass>{class}</StorageClass></Contents>"
        )
    }

    #[test]
    fn invalid_name_does_not_hide_other_entries() {
        let good = [
            object("k&#xf6;ln/a&amp;b", "STANDARD"),
            object("c", "GLACIER_IR"),
            "<CommonPrefixes><Prefix>d/</Prefix></CommonPrefixes>".into(),
        ];
        let bad = [
            object("a//b", "STANDARD"),
            object("a/../b", "STANDARD"),
            object("a&#13;", "STANDARD"),
            object("a&", "STANDARD"),
            "<CommonPrefixes><Prefix>a//</Prefix></CommonPrefixes>".into(),
        ];
        let list = |parts: &[String]| format!("<ListBucketResult>{}<X/>", parts.concat());
        let mixed: Vec<_> = bad.iter().zip(good.iter().cycle()).collect();
        let mixed: Vec<_> = mixed.iter().take(3).flat_map(|(b, g)| [*b, *g]).collect();
        let mixed: Vec<_> = mixed
            .into_iter()
            .cloned()
            .chain(bad[3..].to_vec())
            .collect();
        assert_eq!(sanitize_listing(&list(&mixed)).text, list(&good));
        assert_eq!(sanitize_listing("no list").text, "no list");
    }

    #[test]
    fn archived_objects_are_detected() {
        let azure =
            "<Blob><Name>z</Name><Properties><AccessTier>Archive</AccessTier></Properties></Blob>";
        let all = [
            object("a", "STANDARD"),
            object("b", "GLACIER"),
            object("c&amp;d", "DEEP_ARCHIVE"),
            azure.into(),
        ];
        let archived = sanitize_listing(&all.concat()).archived;
        assert!(archived.iter().eq(["b", "c&d", "z"]), "{archived:?}");
    }
}
