//! Implements `kubectl get -o jsonpath=…` templates: literal text with paths in braces
//! (kubernetes/client-go: `util/jsonpath`).
//!
//! kubectl's syntax predates RFC 9535: `$` is optional, and names may contain characters that the
//! RFC allows only in quotes.

use jsonpath_rust::JsonPath;
use serde_json::Value;

/// Maximum nesting depth of `range`.
const MAX_DEPTH: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum JsonPathError {
    #[error("{{range}} cannot be nested more than {MAX_DEPTH} levels deep")]
    TooDeep,
    #[error("missing }} after {{{0}")]
    MissingBrace(String),
    #[error("missing ] in {0}")]
    MissingBracket(String),
    #[error("{{end}} without a matching {{range …}}")]
    UnmatchedEnd,
    #[error("{{range …}} without a matching {{end}}")]
    UnmatchedRange,
    #[error("{0} is not a valid quoted string")]
    InvalidString(String),
    #[error(
        "{0:?} is not a valid path; use a path such as {{.metadata.name}} or \
         {{.items[*].metadata.name}}"
    )]
    InvalidPath(String),
}

#[derive(Debug, Clone, PartialEq)]
pub struct JsonPathTemplate(Vec<TemplatePart>);

#[derive(Debug, Clone, PartialEq)]
enum TemplatePart {
    Text(String),
    /// An RFC 9535 query.
    Path(String),
    /// A query, and the body to render for each match.
    Range(String, Vec<TemplatePart>),
}

impl JsonPathTemplate {
    pub fn parse(text: &str) -> Result<Self, JsonPathError> {
        // Treat input without braces as a single path.
        let path = if text.contains('{') {
            text.to_string()
        } else {
            format!("{{{text}}}")
        };
        let mut rest = path.as_str();
        parse_parts(&mut rest, 0).map(JsonPathTemplate)
    }

    /// Renders the template. As in kubectl, a missing field renders as empty.
    pub fn render(&self, value: &Value) -> String {
        let mut text = String::new();
        render_parts(&self.0, value, &mut text);
        text
    }
}

fn parse_parts(rest: &mut &str, depth: usize) -> Result<Vec<TemplatePart>, JsonPathError> {
    if depth > MAX_DEPTH {
        return Err(JsonPathError::TooDeep);
    }
    let mut parts = Vec::new();
    while let Some((text, after)) = rest.split_once('{') {
        if !text.is_empty() {
            parts.push(TemplatePart::Text(text.into()));
        }
        let end =
            find_unquoted(after, '}').ok_or_else(|| JsonPathError::MissingBrace(after.into()))?;
        let (inside, after) = after.split_at(end);
        *rest = after.strip_prefix('}').unwrap_or_default();
        let inside = inside.trim();
        if inside == "end" {
            return match depth {
                0 => Err(JsonPathError::UnmatchedEnd),
                _ => Ok(parts),
            };
        }
        parts.push(match inside.strip_prefix("range ") {
            Some(path) => TemplatePart::Range(
                translate_path(path.trim())?,
                self::parse_parts(rest, depth + 1)?,
            ),
            None if inside.starts_with(['"', '\'']) => TemplatePart::Text(unquote(inside)?),
            None => TemplatePart::Path(translate_path(inside)?),
        });
    }
    if depth > 0 {
        return Err(JsonPathError::UnmatchedRange);
    }
    if !rest.is_empty() {
        parts.push(TemplatePart::Text(std::mem::take(rest).into()));
    }
    Ok(parts)
}

/// Returns the offset of the first unquoted, unescaped `target`.
fn find_unquoted(text: &str, target: char) -> Option<usize> {
    let mut quote = None;
    let mut is_escaped = false;
    for (offset, character) in text.char_indices() {
        match (quote, character) {
            _ if is_escaped => is_escaped = false,
            (_, '\\') => is_escaped = true,
            (Some(open), _) if open == character => quote = None,
            (Some(_), _) => {}
            (None, '"' | '\'') => quote = Some(character),
            (None, _) if character == target => return Some(offset),
            (None, _) => {}
        }
    }
    None
}

/// Decodes a string literal such as `"\n"`.
fn unquote(text: &str) -> Result<String, JsonPathError> {
    let invalid = || JsonPathError::InvalidString(text.into());
    let quote = text.chars().next().unwrap_or('"');
    let inside = text
        .strip_prefix(quote)
        .and_then(|text| text.strip_suffix(quote));
    let inside = inside.ok_or_else(invalid)?;
    let json = match quote {
        '\'' => inside.replace("\\'", "'").replace('"', "\\\""),
        _ => inside.into(),
    };
    serde_json::from_str(&format!("\"{json}\"")).map_err(|_| invalid())
}

/// Translates a kubectl path into an RFC 9535 query.
fn translate_path(text: &str) -> Result<String, JsonPathError> {
    // Inside a `range`, both `$` and `@` refer to the current element.
    let mut rest = text.strip_prefix(['$', '@']).unwrap_or(text);
    let mut query = String::from("$");
    while !rest.is_empty() {
        if rest.starts_with('[') {
            let end = find_unquoted(rest, ']')
                .ok_or_else(|| JsonPathError::MissingBracket(text.into()))?;
            let (selector, after) = rest.split_at(end + 1);
            query += selector;
            rest = after;
            continue;
        }
        let after = rest.strip_prefix('.').unwrap_or(rest);
        let is_deep = after.starts_with('.');
        let after = after.strip_prefix('.').unwrap_or(after);
        let mut name = String::new();
        let mut characters = after.char_indices();
        let mut end = after.len();
        while let Some((offset, character)) = characters.next() {
            match character {
                '.' | '[' => {
                    end = offset;
                    break;
                }
                // `foo\.bar` is one name.
                '\\' => name.extend(characters.next().map(|(_, next)| next)),
                _ => name.push(character),
            }
        }
        rest = after.split_at(end).1;
        query += match (is_deep, name.as_str()) {
            (true, "") => "..",
            // `{.}` is the value itself.
            (false, "") => continue,
            (true, "*") => "..*",
            (false, "*") => ".*",
            (_, name) => {
                let name = name.replace('\\', "\\\\").replace('\'', "\\'");
                query += if is_deep { ".." } else { "" };
                query += &format!("['{name}']");
                continue;
            }
        };
    }
    // Any value will do for a syntax check.
    if Value::Null.query(&query).is_err() {
        return Err(JsonPathError::InvalidPath(text.into()));
    }
    Ok(query)
}

fn render_parts(parts: &[TemplatePart], value: &Value, text: &mut String) {
    let values = |path: &str| value.query(path).unwrap_or_default();
    for part in parts {
        match part {
            TemplatePart::Text(literal) => text.push_str(literal),
            TemplatePart::Path(path) => {
                let rendered = values(path).into_iter().map(|value| match value {
                    Value::String(text) => text.clone(),
                    other => other.to_string(),
                });
                text.push_str(&rendered.collect::<Vec<_>>().join(" "));
            }
            TemplatePart::Range(path, parts) => {
                for value in values(path) {
                    render_parts(parts, value, text);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The expected values are from kubectl 1.37: `kubectl label --local -f pod.json my-label=1
    /// --overwrite -o jsonpath=…`.
    #[test]
    fn rendering_matches_kubectl() {
        let pod = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": "a", "labels": {"app.kubernetes.io/name": "web", "my-label": "1"}},
            "spec": {"containers": [{"name": "x", "image": "i:1", "ports": [{"containerPort": 80}]}, {"name": "y", "image": "i:2"}]},
        });
        for (template, expected) in [
            ("{.spec.containers[*].name}", "x y"),
            ("{$.spec.containers[0].name}", "x"),
            ("{.spec.containers[-1].name}", "y"),
            ("{.spec.containers[0:1].name}", "x"),
            ("{.metadata.labels.app\\.kubernetes\\.io/name}", "web"),
            ("{.metadata.labels.my-label}", "1"),
            ("{.metadata.labels['my-label']}", "1"),
            ("{.spec.containers[0].ports[0].containerPort}", "80"),
            ("{.missing.field}", ""),
            (
                "{range .spec.containers[*]}{.name}{\"\\t\"}{$.kind}{'\\n'}{end}",
                "x\t\ny\t\n",
            ),
            (
                "{range .spec.containers[*]}{.name}={.image} {end}",
                "x=i:1 y=i:2 ",
            ),
            ("{.spec.containers[?(@.name==\"y\")].image}", "i:2"),
            ("names: {.spec.containers[*].name}!", "names: x y!"),
            (
                "{.spec.containers[1]}",
                "{\"image\":\"i:2\",\"name\":\"y\"}",
            ),
            ("{@.metadata.name}", "a"),
            // kubectl treats this as literal text.
            (".metadata.name", "a"),
        ] {
            let filled = JsonPathTemplate::parse(template).unwrap().render(&pod);
            assert_eq!(filled, expected, "{template}");
        }
    }

    #[test]
    fn invalid_templates_are_rejected() {
        for (template, reason) in [
            ("{.a", "missing }"),
            ("{range .items[*]}{.a}", "{end}"),
            ("{end}", "{range"),
            ("{.a[}", "missing ]"),
            ("{.a[?(]}", "is not a valid path"),
            ("{\"a}", "missing }"),
        ] {
            let problem = JsonPathTemplate::parse(template).unwrap_err().to_string();
            assert!(problem.contains(reason), "{template}: {problem}");
        }
        assert!(JsonPathTemplate::parse(&"{range .a}".repeat(10_000)).is_err());
    }
}
