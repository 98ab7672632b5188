//! The document as one page to print: it needs no other file and no network.

use pulldown_cmark::{Event, Options, Parser, html::push_html};

const STYLE: &str = "body{font:11pt/1.4 sans-serif;max-width:50em;margin:2em auto;padding:0 1em}
h2{break-after:avoid;border-top:1px solid #999;padding-top:.6em}
li{break-inside:avoid;margin:.5em 0}
pre{background:#eee;padding:.5em;white-space:pre-wrap;overflow-wrap:anywhere}
table{border-collapse:collapse;width:100%}
th,td{border:1px solid #999;padding:.3em .5em;text-align:left;overflow-wrap:anywhere}
@media print{body{margin:0;font-size:9pt}pre{border:1px solid #999;background:none}}";

/// Turns the Markdown of the document into HTML. HTML in it stays text: names in a cluster are anyone's.
pub(crate) fn html(markdown: &str) -> String {
    let options = Options::ENABLE_TABLES;
    let events = Parser::new_ext(markdown, options).map(|event| match event {
        Event::Html(text) | Event::InlineHtml(text) => Event::Text(text),
        event => event,
    });
    let mut body = String::new();
    push_html(&mut body, events);
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n<title>etcd \
         disaster recovery \
         runbook</title>\n<style>\n{STYLE}\n</style>\n</head>\n<body>\n{body}</body>\n</html>\n"
    )
}
