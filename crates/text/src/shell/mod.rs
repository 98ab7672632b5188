//! Builds command lines that are printed for an administrator to run.
//!
//! Names in a cluster, in a backup or in a bucket can be chosen by someone with fewer permissions
//! than the administrator who pastes the command. [`ShellCommand`] therefore accepts shell syntax
//! only as `&'static str`, and quotes every other value for a POSIX shell.
//!
//! ```
//! use text::shell::ShellCommand;
//!
//! let delete = |name| ShellCommand::new("kubectl delete pvc").arg(name).option("-n", "shop");
//! assert_eq!(delete("data").to_string(), "kubectl delete pvc data -n shop");
//! assert_eq!(delete("a; b").to_string(), "kubectl delete pvc 'a; b' -n shop");
//! assert_eq!(delete("--all").to_string(), "kubectl delete pvc -n shop -- --all");
//! ```

mod quoting;

pub use quoting::quote;
use std::fmt::{self, Display};

/// A command line that is safe to print and to paste into a shell. It is always a single line
/// without control characters.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct ShellCommand {
    /// The program and its fixed words, after any earlier commands of a pipeline or list.
    head: String,
    parts: Vec<CommandWord>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct CommandWord {
    role: WordRole,
    /// Shell text, in which values are already quoted.
    text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WordRole {
    Option,
    Operand,
    /// An operand that begins with `-`, which the program would parse as an option.
    AmbiguousOperand,
}

impl ShellCommand {
    /// Starts a command with its program and subcommands, such as `kubectl lifeboat put-back`.
    pub fn new(program: &'static str) -> Self {
        Self::from_head(program.to_string())
    }

    /// Starts a command whose program is only known at run time, such as the path of a script.
    pub fn from_program(program: impl Display) -> Self {
        Self::from_head(quoting::quote_program(&program.to_string()))
    }

    /// Shows a command that was executed, with its arguments exactly as they were passed.
    pub fn from_argv(program: &'static str, args: impl IntoIterator<Item: Display>) -> Self {
        let push = |command: Self, arg| command.push(WordRole::Operand, quote(arg));
        args.into_iter().fold(Self::new(program), push)
    }

    /// Starts a list of arguments without a program, for advice such as "add `--node NAME`".
    pub fn fragment() -> Self {
        Self::new("")
    }

    fn from_head(head: String) -> Self {
        let parts = Vec::new();
        Self { head, parts }
    }

    fn push(mut self, role: WordRole, text: String) -> Self {
        self.parts.push(CommandWord { role, text });
        self
    }

    /// Adds a positional argument. If it begins with `-`, the command is printed with its options
    /// first and its positional arguments after `--`.
    pub fn arg(self, value: impl Display) -> Self {
        let value = value.to_string();
        let role = if value.starts_with('-') {
            WordRole::AmbiguousOperand
        } else {
            WordRole::Operand
        };
        self.push(role, quote(value))
    }

    /// Adds each value as with [`arg`](Self::arg).
    pub fn args(self, values: impl IntoIterator<Item: Display>) -> Self {
        values.into_iter().fold(self, Self::arg)
    }

    /// Adds fixed options, such as `--yes` or `-o yaml`.
    pub fn flag(self, text: &'static str) -> Self {
        self.push(WordRole::Option, text.to_string())
    }

    /// Adds fixed options if the condition holds.
    pub fn flag_if(self, condition: bool, text: &'static str) -> Self {
        if condition { self.flag(text) } else { self }
    }

    /// Adds an option with its value. They are joined by `=` if the name ends with it, as in
    /// `--replicas=`, or if the value begins with `-`. Pass a JSON patch as a serialized value, so
    /// that the serializer escapes the strings in it.
    pub fn option(self, name: &'static str, value: impl Display) -> Self {
        let value = value.to_string();
        let separator = if name.ends_with('=') {
            ""
        } else if value.starts_with('-') {
            "="
        } else {
            " "
        };
        self.push(
            WordRole::Option,
            format!("{name}{separator}{}", quote(value)),
        )
    }

    /// Adds the option once for each value. With an `Option`, it is added if there is a value.
    pub fn options(self, name: &'static str, values: impl IntoIterator<Item: Display>) -> Self {
        let values = values.into_iter();
        values.fold(self, |command, value| command.option(name, value))
    }

    /// Adds fixed shell text among the positional arguments, such as a placeholder or `"$@"`. The
    /// text must not leave a quotation open.
    pub fn literal(self, text: &'static str) -> Self {
        self.push(WordRole::Operand, text.to_string())
    }

    /// Appends fixed shell text to the last argument without a space, such as the glob `/*.db`.
    pub fn suffix(mut self, text: &'static str) -> Self {
        match self.parts.last_mut() {
            Some(part) => part.text.push_str(text),
            None => self.head.push_str(text),
        }
        self
    }

    /// Adds the words of another command, such as a [`fragment`](Self::fragment).
    pub fn append(mut self, other: Self) -> Self {
        self = self.push(WordRole::Operand, other.head);
        self.parts.extend(other.parts);
        self
    }

    /// Builds `self | next`. Further arguments go to `next`.
    pub fn pipe(self, next: Self) -> Self {
        self.join("|", next)
    }

    /// Builds `self && next`. Further arguments go to `next`.
    pub fn and(self, next: Self) -> Self {
        self.join("&&", next)
    }

    /// Builds `self > file`.
    pub fn redirect(self, file: impl Display) -> Self {
        Self::from_head(format!("{self} > {}", quote(file)))
    }

    fn join(self, operator: &str, mut next: Self) -> Self {
        next.head = format!("{self} {operator} {}", next.head);
        next
    }
}

impl Display for ShellCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = || self.parts.iter();
        let mut words = vec![self.head.as_str()];
        if parts().any(|part| part.role == WordRole::AmbiguousOperand) {
            let (options, operands): (Vec<_>, Vec<_>) =
                parts().partition(|part| part.role == WordRole::Option);
            words.extend(options.iter().map(|part| part.text.as_str()));
            words.push("--");
            words.extend(operands.iter().map(|part| part.text.as_str()));
        } else {
            words.extend(parts().map(|part| part.text.as_str()));
        }
        words.retain(|word| !word.is_empty());
        f.write_str(&words.join(" "))
    }
}

impl From<ShellCommand> for String {
    fn from(command: ShellCommand) -> Self {
        command.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::quoting::quote;
    use crate::shell::ShellCommand;
    use proptest::prelude::*;
    use std::process::Command;

    /// Prints its arguments, each followed by NUL.
    const PRINT: &str = r"printf '%s\0' start";

    fn received(shell: &str, command: &ShellCommand) -> Vec<String> {
        let script = command.to_string();
        let output = Command::new(shell).args(["-c", &script]).output().unwrap();
        assert!(
            output.status.success() && output.stderr.is_empty(),
            "{shell}: {script}: {output:?}"
        );
        let printed = String::from_utf8(output.stdout).unwrap();
        let words = printed.split_terminator('\0').skip(1);
        words.map(String::from).collect()
    }

    fn values() -> impl Strategy<Value = Vec<String>> {
        let value = prop_oneof![
            r"[ -~]{0,8}",
            r#"[-'"\\$`!#=~%*?{},;&|<>() a0\n\t\r\x1b]{0,8}"#,
            r"[^\x00]{0,6}",
            r"[a\n\x01\x7f\u{9b}\u{202e}\u{200b}ä日]{0,6}",
        ];
        prop::collection::vec(value, 1..12)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn real_shells_pass_every_argument_unchanged(values in values()) {
            let command = ShellCommand::new(PRINT).options("--value=", &values).args(&values);
            let mut expected: Vec<_> = values.iter().map(|value| format!("--value={value}")).collect();
            if values.iter().any(|value| value.starts_with('-')) {
                expected.push("--".into());
            }
            expected.extend(values);
            for shell in ["sh", "bash"] {
                prop_assert_eq!(&received(shell, &command), &expected, "{}: {}", shell, command);
            }
        }

        #[test]
        fn only_visible_characters_reach_the_terminal(values in values()) {
            let line = ShellCommand::new("ls").args(&values).to_string();
            let is_hidden = |c: char| c.is_control() || matches!(c, '\u{200b}'..='\u{202e}');
            prop_assert!(!line.contains(is_hidden), "{:?}", line);
        }
    }

    #[test]
    fn ordinary_values_are_not_quoted() {
        for value in [
            "deployment.apps/web-1",
            "/var/lib/etcd_backup",
            "s3://bucket/prefix#node1",
            "a=https://10.0.0.1:2380,b=https://10.0.0.2:2380",
            "2026-01-02T03:04:05+01:00",
        ] {
            assert_eq!(quote(value), value);
        }
    }

    #[test]
    fn other_values_remain_readable() {
        assert_eq!(quote(""), "''");
        assert_eq!(quote("/mnt/größe 2"), "'/mnt/größe 2'");
        assert_eq!(quote("it's"), r"'it'\''s'");
        assert_eq!(
            quote(r#"{"spec":{"a":"$(b)"}}"#),
            r#"'{"spec":{"a":"$(b)"}}'"#
        );
        assert_eq!(quote("a\u{1b}b"), r#""$(printf 'a\033b')""#);
    }

    #[test]
    fn nul_is_replaced_not_dropped() {
        let command = ShellCommand::new(PRINT).arg("admin\0");
        assert_eq!(received("sh", &command), ["admin\u{fffd}"]);
    }

    #[test]
    fn leading_dash_is_never_an_option() {
        let command = ShellCommand::new("kubectl annotate")
            .arg("--all")
            .option("-n", "--server=x")
            .arg("key-")
            .flag("--overwrite");
        assert_eq!(
            command.to_string(),
            "kubectl annotate -n=--server=x --overwrite -- --all key-"
        );
    }

    #[test]
    fn each_command_of_a_list_has_its_own_arguments() {
        let get = ShellCommand::new("kubectl get").arg("-x").flag("-o yaml");
        let delete = ShellCommand::new("kubectl delete").arg("a b");
        let list = get.redirect("a b.yaml").and(delete).flag("--all");
        assert_eq!(
            list.pipe(ShellCommand::new("head")).to_string(),
            "kubectl get -o yaml -- -x > 'a b.yaml' && kubectl delete 'a b' --all | head"
        );
    }

    #[test]
    fn fragments_and_fixed_text_are_joined_without_extra_spaces() {
        let target = ShellCommand::fragment().options("-t", Some("/a b"));
        assert_eq!(target.to_string(), "-t '/a b'");
        let copy = ShellCommand::new("cp").arg("/c d").suffix("/*.db");
        assert_eq!(
            copy.append(target).flag_if(false, "-f").to_string(),
            "cp '/c d'/*.db -t '/a b'"
        );
    }

    #[test]
    fn a_program_is_never_an_assignment() {
        assert_eq!(ShellCommand::from_program("a=b").to_string(), "'a=b'");
    }
}
