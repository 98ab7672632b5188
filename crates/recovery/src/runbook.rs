//! Renders a cluster's disaster recovery runbook as Markdown or as a self-contained HTML page.

use crate::instructions::cluster_restore;
use crate::instructions::runbook_scenarios::{
    RunbookScenario, RunbookScenarioNode, failure_scenarios,
};
use cluster_client::status::runbook::{RunbookInputs, RunbookNode};
use jiff::Timestamp;
use pulldown_cmark::{Event, Options, Parser, html::push_html};
use std::net::IpAddr;
use text::escape::one_line;
use text::manual_steps::ManualStep;
use text::shell::ShellCommand;

/// A blank for the reader to fill in.
const BLANK: &str = "………………………………………………";

pub fn render_markdown(inputs: &RunbookInputs, cluster: &str, now: Timestamp) -> String {
    let mut text = format!(
        "# etcd disaster recovery runbook for {}\n\nGenerated {} UTC by etcd-lifeboat {}. \
         Regenerate this runbook with `kubectl lifeboat runbook` whenever a control-plane node \
         changes.\n\nRun all commands as root on the control-plane nodes, over SSH. Always try \
         to bring the failed machines back online before you resort to a restore. After a \
         restore, keep the failed machines powered off until you are instructed to start them; \
         otherwise, they could form a second cluster with the old data.\n\nStart by running the \
         following read-only command on each node. It shows the node's state and what to do \
         next:\n\n{}\n",
        escape_markdown(cluster),
        now.strftime("%Y-%m-%d %H:%M"),
        env!("CARGO_PKG_VERSION"),
        code_block(&[cluster_restore::COMMAND.into()], ""),
    );
    let image = inputs.image.as_deref().map(one_line);
    let image = image.as_deref().unwrap_or("ETCD-LIFEBOAT-IMAGE");
    match cluster_restore::install_binary_step(inputs.platform, image) {
        Some(step) => text += &format!("{}\n\n{}\n", step.text, code_block(&step.commands, "")),
        None => {
            text += "If `etcd-lifeboat` is not installed on the node, copy the kubectl plugin \
                there; it is the same binary. Run this on any Linux machine that has the plugin \
                and the same CPU architecture as the node: `scp $(command -v kubectl-lifeboat) \
                root@NODE:/usr/local/bin/etcd-lifeboat`\n\n"
        }
    }
    text += &nodes(&inputs.nodes);
    text += &backups_section(inputs);
    text += &format!(
        "## Access and contacts\n\n| | |\n|---|---|\n| Root SSH access to the nodes | \
         {BLANK} |\n| Console access, if SSH fails | {BLANK} |\n| Encryption key for \
         Secrets, if held in an external KMS | {BLANK} |\n| Who authorizes a restore | \
         {BLANK} |\n\n"
    );
    for (number, scenario) in (1..).zip(recovery_scenarios(inputs)) {
        text += &format!("## {number}. {}\n\n", scenario.title);
        for (number, step) in (1..).zip(&scenario.steps) {
            text += &numbered_step(number, step);
        }
    }
    text
}

fn recovery_scenarios(inputs: &RunbookInputs) -> Vec<RunbookScenario> {
    let nodes = inputs.nodes.iter().map(|node| RunbookScenarioNode {
        name: name(&node.name),
        address: node.address.parse().ok().map(|address| match address {
            IpAddr::V4(address) => address.to_string(),
            IpAddr::V6(address) => format!("[{address}]"),
        }),
    });
    let version = inputs.nodes.first().map(|node| node.version.as_str());
    let minor = version.and_then(|version| version.split('.').nth(1)?.parse().ok());
    let nodes: Vec<_> = nodes.collect();
    failure_scenarios(inputs.platform, minor.unwrap_or_default(), &nodes)
}

/// Replaces an invalid node name with a placeholder, because a shell could misinterpret it.
fn name(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.');
    if name.chars().all(is_plain) {
        name.into()
    } else {
        "NODE-NAME".into()
    }
}

fn nodes(nodes: &[RunbookNode]) -> String {
    let mut text = String::from(
        "## Control-plane nodes\n\n| Node | Address | Kubelet | Container runtime | OS \
         |\n|---|---|---|---|---|\n",
    );
    for node in nodes {
        let RunbookNode {
            name,
            address,
            version,
            runtime,
            system,
        } = node;
        let cells = [name, address, version, runtime, system].map(|cell| escape_markdown(cell));
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text + "\n"
}

fn backups_section(inputs: &RunbookInputs) -> String {
    let mut text = String::from(
        "## Backups\n\n- On each control-plane node, in `/var/lib/etcd-auto-backup`. Run \
         `etcd-lifeboat list` on the node to see them.\n",
    );
    for volume in &inputs.volumes {
        text += &format!(
            "- On volume {} (PVC {})\n",
            escape_markdown(&volume.location),
            escape_markdown(&volume.claim)
        );
    }
    if inputs.destinations.is_empty() {
        return text + &format!("- Off-site backups: {BLANK}\n\n");
    }
    text += &format!(
        "- Off-site, at the URL in the command below. Who to contact for the storage credentials \
         and private key: {BLANK}\n\nTo download a node's most recent off-site backup, log in to \
         that node. Set the storage credentials (such as `AWS_ACCESS_KEY_ID`) in the environment, \
         and save the private key as `backup.key`. Then run the following command, with `--node` \
         set to the node's name:\n\n"
    );
    let node = inputs.nodes.first().map_or("NODE", |node| &node.name);
    let commands = inputs.destinations.iter().map(|url| {
        ShellCommand::new("etcd-lifeboat offsite fetch")
            .arg(url)
            .literal("latest")
            .option("--node", node)
            .flag("--offsite-key backup.key --to /var/lib/etcd-auto-backup --newest")
            .to_string()
    });
    let commands: Vec<_> = commands.collect();
    text + &code_block(&commands, "") + "\n"
}

fn numbered_step(number: usize, step: &ManualStep) -> String {
    let mut text = format!("{number}. {}\n", step.text);
    if !step.commands.is_empty() {
        text += &format!("\n{}", code_block(&step.commands, "   "));
    }
    text + "\n"
}

fn code_block(commands: &[String], indent: &str) -> String {
    let lines = commands.iter().map(|command| one_line(command));
    let lines: String = lines.map(|line| format!("{indent}{line}\n")).collect();
    format!("{indent}```sh\n{lines}{indent}```\n")
}

/// Escapes and truncates text from the cluster, which anyone who can register a node controls.
fn escape_markdown(text: &str) -> String {
    const MAX_CHARS: usize = 200;
    let mut plain = String::new();
    for char in one_line(text).chars().take(MAX_CHARS) {
        if char.is_ascii_punctuation()
            && !matches!(char, '.' | '-' | ':' | '/' | ',' | '+' | '(' | ')')
        {
            plain.push('\\');
        }
        plain.push(char);
    }
    plain
}

const STYLE: &str = "body{font:11pt/1.4 sans-serif;max-width:50em;margin:2em auto;padding:0 1em}
h2{break-after:avoid;border-top:1px solid #999;padding-top:.6em}
li{break-inside:avoid;margin:.5em 0}
pre{background:#eee;padding:.5em;white-space:pre-wrap;overflow-wrap:anywhere}
table{border-collapse:collapse;width:100%}
th,td{border:1px solid #999;padding:.3em .5em;text-align:left;overflow-wrap:anywhere}
@media print{body{margin:0;font-size:9pt}pre{border:1px solid #999;background:none}}";

/// Converts the runbook to HTML. Embedded HTML is escaped, because cluster names are untrusted.
pub fn render_html(markdown: &str) -> String {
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

#[cfg(test)]
mod tests {
    use super::*;
    use platform::Platform;

    fn facts(platform: Platform) -> RunbookInputs {
        let node = |number| RunbookNode {
            name: format!("node{number}"),
            address: format!("10.0.0.{number}"),
            version: "v1.34.2".into(),
            system: "a | b `c` <script>alert(1)</script> [d](javascript:e)\n# f".into(),
            ..RunbookNode::default()
        };
        RunbookInputs {
            platform,
            namespace: "etcd-lifeboat".into(),
            nodes: (1..=3).map(node).collect(),
            volumes: Vec::new(),
            destinations: vec!["s3://backups/etcd".into()],
            image: Some("registry.example/etcd-lifeboat:0.1.0".into()),
        }
    }

    #[test]
    fn text_from_cluster_is_escaped() {
        let now = "2026-12-20T20:00:00Z".parse().unwrap();
        let page = render_html(&render_markdown(&facts(Platform::Kubeadm), "<b>", now));
        for bad in ["<script", "<b>", "href", "<h1># f", "<code>c</code>"] {
            assert!(!page.contains(bad), "{bad}: {page}");
        }
        assert!(page.contains("a | b `c` &lt;script&gt;"), "{page}");
        assert!(page.contains("<td>10.0.0.2</td>"), "{page}");
    }
}
