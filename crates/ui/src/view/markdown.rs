//! Formats a finding as Markdown for an incident report.

use super::context::PageContext;
use maud::{Markup, html};
use queries::browse::FieldExcerpt;
use text::escape::one_line;

/// Formats text from the cluster as a code span, in which it cannot become a link or markup.
pub(crate) fn code(text: &str) -> String {
    let longest = text
        .split(|char| char != '`')
        .map(str::len)
        .max()
        .unwrap_or_default();
    let (fence, padding) = (
        "`".repeat(longest + 1),
        if longest > 0 || text.is_empty() {
            " "
        } else {
            ""
        },
    );
    format!("{fence}{padding}{}{padding}{fence}", one_line(text))
}

pub(crate) fn field_line(excerpt: &FieldExcerpt) -> String {
    let value = |value: &Option<String>| value.as_deref().map_or("not set".into(), code);
    format!(
        "{}: {} → {}",
        code(&excerpt.field),
        value(&excerpt.from),
        value(&excerpt.to)
    )
}

/// Renders a button that copies a heading and a list, which must already be Markdown.
pub(crate) fn copy_button(
    context: &PageContext,
    heading: &str,
    items: impl IntoIterator<Item = String>,
) -> Markup {
    let list: String = items
        .into_iter()
        .map(|item| format!("- {item}\n"))
        .collect();
    let text = format!(
        "### {heading}\n\n{list}\nSource: etcd-lifeboat, {}, {}\n",
        code(&context.source.target.name),
        context.now.strftime("%F %T (UTC%:z)")
    );
    html! { button type="button" data-copy=(text) { "Copy as Markdown" } }
}

#[cfg(test)]
mod tests {
    #[test]
    fn text_cannot_leave_its_code_span() {
        assert_eq!(super::code("a``\n\n![](x)`"), "``` a``\\n\\n![](x)` ```");
        assert_eq!(super::code("web"), "`web`");
    }
}
