//! Tests that values reach printed commands only through `ShellCommand`, which quotes them.

use crate::architecture::{files_below, is_punct, is_test_attribute, root, sources};
use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// Programs that messages tell an administrator to run. Others are recognized by their options or
/// by the backticks around them.
const PROGRAMS: &str = "{COMMAND} age aws az bash cat chmod chown cluster-restore cp crictl ctr \
    curl echo etcd-lifeboat etcd-manager-ctl etcdctl etcdutl export gcloud helm install journalctl \
    k0s k3s kops kubeadm kubectl mc mkdir mv oc printf rke2 rm scp sed ssh sudo systemctl tar";

/// The beginnings of literals that only look like commands.
const PROSE: [&str; 3] = [
    "etcd-lifeboat created the CRD",
    "etcd-lifeboat {}, {now",
    "k0s stores its data",
];

/// Stands for a placeholder whose value is only known at run time.
const VALUE: char = '\u{1}';

/// Replaces the placeholders of a format string by [`VALUE`]. Upper-case names are constants.
fn mark_values(format: &str) -> String {
    let format = format.replace("{{", "\u{2}").replace("${", "\u{2}");
    let mut pieces = format.split('{');
    let mut marked = pieces.next().unwrap_or_default().to_string();
    for piece in pieces {
        let placeholder = piece.split_once('}').filter(|(inside, _)| {
            let name = inside.split(':').next().unwrap_or_default();
            let is_in_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
            name.chars().all(is_in_name)
        });
        match placeholder {
            Some((_, rest)) => marked += &format!("{VALUE}{rest}"),
            None => marked += &format!("{{{piece}"),
        }
    }
    marked
}

/// The words of the command at the start of `text`, up to the end of its sentence or clause.
fn command_at(text: &str) -> Option<&str> {
    let (program, _) = text.split_once(' ')?;
    let ends = ["`", "\n", ". ", ", ", ": ", "; "];
    let end = ends.iter().filter_map(|end| text.find(end)).min();
    let is_program = PROGRAMS.split_whitespace().any(|known| known == program);
    is_program.then(|| &text[..end.unwrap_or(text.len())])
}

fn interpolates_into_command(literal: &str) -> bool {
    let text = mark_values(literal);
    let leads = ["`", "\n", ": ", "(", "run ", "Run ", "&& ", "| "];
    let starts = leads.iter().flat_map(|lead| text.match_indices(lead));
    let starts = starts.map(|(at, lead)| at + lead.len()).chain([0]);
    let mut commands = starts.filter_map(|at| command_at(text[at..].trim_start()));
    // A command that ends with a space is about to get a value by concatenation.
    let in_command = commands.any(|command| {
        command.contains(VALUE) || command.ends_with(' ') && text.ends_with(command)
    });
    // Only a complete command may stand between backticks.
    let mut code = text.split('`').skip(1).step_by(2);
    let in_code = code.any(|code| code.contains(VALUE) && code.contains(' '));
    // At the very start, an option is an element of argv or the subject of an error message.
    let words: Vec<_> = text.split(' ').collect();
    let in_option = words.iter().enumerate().skip(1).any(|(at, word)| {
        let name = word.trim_start_matches('-');
        let is_option = name != *word && name.starts_with(|c: char| c.is_ascii_lowercase());
        let takes_next = name.chars().all(|c| c.is_ascii_lowercase() || c == '-');
        let next = words.get(at + 1).copied().unwrap_or_default();
        let next = next.trim_start_matches(['\'', '"']);
        is_option && (name.contains(&format!("={VALUE}")) || takes_next && next.starts_with(VALUE))
    });
    in_command || in_code || in_option
}

/// Joins the lines of a literal that is continued with backslashes.
fn unwrapped(source: &str) -> String {
    let mut lines = source.split("\\\n");
    let first = lines.next().unwrap_or_default().to_string();
    lines.fold(first, |text, line| text + line.trim_start())
}

/// Collects the string literals, except those of tests and doc comments.
fn collect_literals(stream: TokenStream, literals: &mut Vec<String>) {
    let tokens: Vec<_> = stream.into_iter().collect();
    let mut in_test = false;
    for (at, token) in tokens.iter().enumerate() {
        in_test |= is_test_attribute(&tokens, at);
        match token {
            TokenTree::Group(group) if in_test => in_test = group.delimiter() != Delimiter::Brace,
            _ if in_test => in_test = !is_punct(Some(token), ';'),
            TokenTree::Group(group) => {
                let first = group.stream().into_iter().next();
                if !matches!(first, Some(TokenTree::Ident(name)) if name == "doc") {
                    collect_literals(group.stream(), literals);
                }
            }
            TokenTree::Literal(literal) => {
                let source = literal.to_string();
                let inside = source
                    .split_once('"')
                    .and_then(|(_, rest)| rest.rsplit_once('"'));
                literals.extend(inside.map(|(text, _)| unwrapped(text).replace("\\n", "\n")));
            }
            _ => {}
        }
    }
}

#[test]
fn values_reach_printed_commands_only_through_shell_command() {
    let mut files = Vec::new();
    let crates = root().join("crates");
    let is_product = |src: &&std::path::PathBuf| {
        src.starts_with(&crates) && !src.starts_with(crates.join("test-support"))
    };
    for src in sources().iter().filter(is_product) {
        files_below(src, &mut files);
    }
    let mut found = Vec::new();
    for path in files {
        let name = path.strip_prefix(&crates).unwrap();
        if name.with_extension("").iter().any(|part| part == "tests") {
            continue;
        }
        let mut literals = Vec::new();
        let source = std::fs::read_to_string(&path).unwrap();
        collect_literals(source.parse().unwrap(), &mut literals);
        literals.retain(|literal| !PROSE.iter().any(|prose| literal.starts_with(prose)));
        literals.retain(|literal| interpolates_into_command(literal));
        found.extend(
            literals
                .iter()
                .map(|text| format!("{}: {text:?}", name.display())),
        );
    }
    assert!(
        found.is_empty(),
        "build these commands with text::shell::ShellCommand, which quotes their values:\n{}",
        found.join("\n")
    );
}

#[test]
fn interpolated_commands_are_distinguished_from_prose() {
    for command in [
        "kubectl delete node {name}",
        "Restore it first: kubectl lifeboat restore {} --yes",
        "{COMMAND} {source}",
        "run `unknown-tool check {path}` there",
        "unknown-tool --file '{path}'",
        "set it with --node-directory={dir}",
        " -n {namespace}",
        "kubectl delete node ",
    ] {
        assert!(interpolates_into_command(command), "{command}");
    }
    for text in [
        "run `{command}` on {node}",
        "run `etcd-lifeboat list`, and look at {name}",
        "{name} was written by etcd-lifeboat {version}",
        "--schedule {text:?} is never due",
        "export KUBECONFIG={KUBECONFIG}",
        r#"kubeadm token create --certificate-key "${key:?}""#,
    ] {
        assert!(!interpolates_into_command(text), "{text}");
    }
}
