//! The runbook as a document: what to do when etcd of this cluster is lost.

mod markdown;
mod page;

pub(crate) use markdown::markdown;
pub(crate) use page::html;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cli;
    use clap::Parser;
    use cluster_client::status::runbook::{RunbookFacts, RunbookNode};
    use platform::Platform;

    fn facts(platform: Platform) -> RunbookFacts {
        let node = |number| RunbookNode {
            name: format!("node{number}"),
            address: format!("10.0.0.{number}"),
            version: "v1.34.2".into(),
            system: "a | b `c` <script>alert(1)</script> [d](javascript:e)\n# f".into(),
            ..RunbookNode::default()
        };
        RunbookFacts {
            platform,
            namespace: "etcd-lifeboat".into(),
            nodes: (1..=3).map(node).collect(),
            volumes: Vec::new(),
            copies: vec!["s3://backups/etcd".into()],
            image: Some("registry.example/etcd-lifeboat:0.1.0".into()),
        }
    }

    /// What the program gets of a line, without the rest of the shell's.
    fn own_words(line: &str) -> Option<Vec<&str>> {
        let (before, own) = line.split_once("etcd-lifeboat ")?;
        if !before.chars().all(|c| c == ' ') && !before.ends_with('(') {
            return None;
        }
        let own = own.split(['|', ')', '#', '&']).next()?;
        Some(
            std::iter::once("etcd-lifeboat")
                .chain(own.split_whitespace())
                .collect(),
        )
    }

    #[test]
    fn each_command_on_the_page_is_one_that_the_program_takes() {
        let now = "2026-12-20T20:00:00Z".parse().unwrap();
        for platform in [
            Platform::Kubeadm,
            Platform::Kubespray,
            Platform::MicroShift,
            Platform::K3s,
            Platform::Rke2,
            Platform::OpenShift,
            Platform::Kops,
            Platform::Talos,
        ] {
            let text = markdown(&facts(platform), "https://10.0.0.9:6443", now);
            let blocks = text.split("```").skip(1).step_by(2);
            let lines: Vec<_> = blocks.flat_map(str::lines).collect();
            let own: Vec<_> = lines.iter().filter_map(|line| own_words(line)).collect();
            assert!(!own.is_empty(), "{text}");
            for words in own {
                if let Err(error) = Cli::try_parse_from(&words) {
                    panic!("{platform:?}: {words:?}: {error}");
                }
            }
        }
    }

    #[test]
    fn names_of_a_cluster_are_only_text() {
        let now = "2026-12-20T20:00:00Z".parse().unwrap();
        let page = html(&markdown(&facts(Platform::Kubeadm), "<b>", now));
        for bad in ["<script", "<b>", "href", "<h1># f", "<code>c</code>"] {
            assert!(!page.contains(bad), "{bad}: {page}");
        }
        assert!(page.contains("a | b `c` &lt;script&gt;"), "{page}");
        assert!(page.contains("<td>10.0.0.2</td>"), "{page}");
    }
}
