//! Edits a node's etcd configuration so that an empty member joins the existing cluster. With the
//! settings from its installation, it would bootstrap a new cluster.

use crate::control_plane::ControlPlaneComponent;
use crate::etcd_settings::FlagSettings;
use crate::located_etcd::{PlatformError, read_node_file};
use crate::node_files::{InvalidComponentConfig, NodeFiles};
use crate::static_pod::StaticPod;
use crate::systemd_etcd::EtcdService;

const CLUSTER: &str = "initial-cluster";
const STATE: &str = "initial-cluster-state";
const EXISTING: &str = "existing";

/// A file on the node, with its new content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EditedConfigFile {
    pub path: String,
    pub text: String,
}

/// Rewrites etcd's static pod manifest to join `initial_cluster`.
pub fn edit_manifest_to_join(
    manifest: &str,
    initial_cluster: &str,
) -> Result<String, InvalidComponentConfig> {
    let joined = set_join_lines(manifest, "- --", "=", initial_cluster);
    // The edit is textual, so validate the parsed result.
    let words = |text: &str| {
        StaticPod::parse(text, ControlPlaneComponent::Etcd.name()).map(|pod| pod.command_line())
    };
    let (before, after) = (words(manifest)?, words(&joined)?);
    let is_same = without_cluster(&before) == without_cluster(&after);
    if joins(&FlagSettings::from_words(&after), initial_cluster) && is_same {
        Ok(joined)
    } else {
        Err(InvalidComponentConfig(format!(
            "the etcd command has no `- --{CLUSTER}=…` line that can be edited automatically"
        )))
    }
}

/// Rewrites the environment file, configuration file or unit that sets the etcd service's initial
/// cluster, so that it joins `initial_cluster`.
pub fn edit_service_to_join(
    files: &dyn NodeFiles,
    initial_cluster: &str,
) -> Result<EditedConfigFile, PlatformError> {
    let unit = ControlPlaneComponent::Etcd.name();
    let unsupported = || PlatformError::CannotJoin {
        path: format!("{unit}.service"),
        problem: format!(
            "cannot configure etcd to rejoin the cluster: no unit, environment or configuration \
             file sets {CLUSTER} in a supported format"
        ),
    };
    let service = EtcdService::from_unit(files, unit)?.ok_or_else(unsupported)?;
    // Later files override earlier ones.
    for path in service.found_in.iter().rev() {
        let Some(text) = read_node_file(files, path)? else {
            continue;
        };
        for joined in candidate_edits(&text, initial_cluster) {
            let changed = FileOverlay {
                files,
                path,
                text: &joined,
            };
            let after = EtcdService::from_unit(&changed, unit)?.ok_or_else(unsupported)?;
            if joins(&after.settings, initial_cluster) && is_otherwise_same(&service, &after) {
                let (path, text) = (path.clone(), joined);
                return Ok(EditedConfigFile { path, text });
            }
        }
    }
    Err(unsupported())
}

/// Returns one edited version of `text` per supported syntax. Lines that do not match are
/// unchanged.
fn candidate_edits(text: &str, initial_cluster: &str) -> [String; 4] {
    [
        // An environment file, such as kubespray's.
        set_join_lines(text, "ETCD_", "=", initial_cluster),
        // etcd's configuration file.
        set_join_lines(text, "", ": ", initial_cluster),
        // A unit with a flag on each line.
        set_join_lines(text, "--", "=", initial_cluster),
        set_join_lines(text, "--", " ", initial_cluster),
    ]
}

/// Sets both settings in lines of the form `PREFIX NAME SEPARATOR VALUE`, adding the cluster state
/// if it is missing.
fn set_join_lines(text: &str, prefix: &str, separator: &str, initial_cluster: &str) -> String {
    let line_start = |name: &str| match prefix {
        "ETCD_" => format!("{}{separator}", variable_name(name)),
        _ => format!("{prefix}{name}{separator}"),
    };
    let (cluster_start, state_start) = (line_start(CLUSTER), line_start(STATE));
    let is_state = |line: &str| line.trim_start().starts_with(&state_start);
    let has_state = text.lines().any(is_state);
    let mut changed = String::with_capacity(text.len() + initial_cluster.len());
    for line in text.lines() {
        let indent: String = line.chars().take_while(|char| *char == ' ').collect();
        let continuation = if line.trim_end().ends_with('\\') {
            " \\"
        } else {
            ""
        };
        let cluster = format!("{indent}{cluster_start}{initial_cluster}{continuation}\n");
        let state = format!("{indent}{state_start}{EXISTING}");
        changed += &if is_state(line) {
            format!("{state}{continuation}\n")
        } else if !line.trim_start().starts_with(&cluster_start) {
            format!("{line}\n")
        } else if has_state {
            cluster
        } else if continuation.is_empty() && prefix == "--" {
            // A line that ends the command must remain last.
            format!("{state} \\\n{cluster}")
        } else {
            format!("{cluster}{state}{continuation}\n")
        };
    }
    changed
}

fn variable_name(setting: &str) -> String {
    format!("ETCD_{}", setting.to_uppercase().replace('-', "_"))
}

/// Removes both settings and their values from a command line.
fn without_cluster(words: &[String]) -> Vec<&String> {
    let mut kept = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let flag = word.trim_start_matches('-');
        let is_flag = |name: &str| word.starts_with('-') && flag == name;
        let has_value = |name: &str| word.starts_with('-') && flag.starts_with(&format!("{name}="));
        if is_flag(CLUSTER) || is_flag(STATE) {
            words.next();
        } else if !has_value(CLUSTER) && !has_value(STATE) {
            kept.push(word);
        }
    }
    kept
}

/// Checks that only the two settings changed, since an edited line may have contained others.
fn is_otherwise_same(before: &EtcdService, after: &EtcdService) -> bool {
    let settings = |service: &EtcdService| service.settings.clone().without(&[CLUSTER, STATE]);
    let variables = |service: &EtcdService| {
        let names = [CLUSTER, STATE].map(variable_name);
        let mut all = service.variables.clone();
        all.retain(|(name, _)| !names.contains(name));
        all
    };
    settings(before) == settings(after)
        && variables(before) == variables(after)
        && without_cluster(&before.command) == without_cluster(&after.command)
}

fn joins(settings: &FlagSettings, initial_cluster: &str) -> bool {
    let has = |name: &str, value: &str| settings.get(name).is_some_and(|actual| actual == value);
    has(CLUSTER, initial_cluster) && has(STATE, EXISTING)
}

/// A node's files, with the content of one replaced.
struct FileOverlay<'f> {
    files: &'f dyn NodeFiles,
    path: &'f str,
    text: &'f str,
}

impl NodeFiles for FileOverlay<'_> {
    fn read(&self, path: &str) -> std::io::Result<Option<String>> {
        if path == self.path {
            Ok(Some(self.text.into()))
        } else {
            self.files.read(path)
        }
    }

    fn exists(&self, path: &str) -> bool {
        self.files.exists(path)
    }

    fn resolve_file(&self, path: &str) -> Option<String> {
        self.files.resolve_file(path)
    }

    fn list_dir(&self, path: &str) -> Vec<String> {
        self.files.list_dir(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::io;

    const ETCD: &str = "apiVersion: v1\nkind: Pod\nspec:\n  containers:\n  - command:\n    - etcd\n    - --initial-cluster=node1=https://10.0.0.1:2380\n    - --name=node1\n    name: etcd\n";

    struct Files(BTreeMap<&'static str, &'static str>);

    impl NodeFiles for Files {
        fn read(&self, path: &str) -> io::Result<Option<String>> {
            Ok(self.0.get(path).map(ToString::to_string))
        }

        fn exists(&self, path: &str) -> bool {
            self.0.contains_key(path)
        }

        fn resolve_file(&self, path: &str) -> Option<String> {
            self.exists(path).then(|| path.to_string())
        }

        fn list_dir(&self, _: &str) -> Vec<String> {
            Vec::new()
        }
    }

    #[test]
    fn manifest_is_edited_to_join() {
        let all = "node1=https://10.0.0.1:2380,node2=https://10.0.0.2:2380";
        let joined = edit_manifest_to_join(ETCD, all).unwrap();
        assert!(joined.contains(&format!(
            "    - --initial-cluster={all}\n    - --initial-cluster-state=existing\n"
        )));
        // Edit the result again, with different members.
        let again = edit_manifest_to_join(&joined, "node1=https://10.0.0.1:2380").unwrap();
        assert_eq!(again.matches("--initial-cluster-state=existing").count(), 1);
        assert!(!again.contains("node2"));
        let error = edit_manifest_to_join("spec: {containers: []}", all)
            .unwrap_err()
            .0;
        assert!(error.contains("no container named etcd"), "{error}");
        let after = ETCD.replace(
            "    - --initial-cluster=",
            "    - \"--initial-cluster\"\n    - ",
        );
        assert!(
            edit_manifest_to_join(&after, all)
                .unwrap_err()
                .to_string()
                .contains("has no `- --initial-cluster=…` line")
        );
    }

    #[test]
    fn service_is_edited_to_join_in_every_syntax() {
        const UNIT: &str = "/etc/systemd/system/etcd.service";
        let all = "m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380";
        let changed = |files: &[(&'static str, &'static str)]| {
            edit_service_to_join(&Files(files.iter().copied().collect()), all)
        };
        let in_environment = [
            (
                UNIT,
                "[Service]\nEnvironmentFile=/etc/etcd.env\nExecStart=/usr/local/bin/etcd\n",
            ),
            (
                "/etc/etcd.env",
                "ETCD_INITIAL_CLUSTER_STATE=new\nETCD_INITIAL_CLUSTER_TOKEN=k8s_etcd\nETCD_INITIAL_CLUSTER=m1=https://10.0.0.1:2380\n",
            ),
        ];
        let joined = changed(&in_environment).unwrap();
        assert_eq!(joined.path, "/etc/etcd.env");
        assert_eq!(
            joined.text,
            format!(
                "ETCD_INITIAL_CLUSTER_STATE=existing\nETCD_INITIAL_CLUSTER_TOKEN=k8s_etcd\nETCD_INITIAL_CLUSTER={all}\n"
            )
        );
        let in_config = [
            (
                UNIT,
                "[Service]\nExecStart=/usr/bin/etcd --config-file /etc/etcd/etcd.yml\n",
            ),
            (
                "/etc/etcd/etcd.yml",
                "name: m1\ninitial-cluster: m1=https://10.0.0.1:2380\n",
            ),
        ];
        let joined = changed(&in_config).unwrap();
        assert_eq!(
            joined.text,
            format!("name: m1\ninitial-cluster: {all}\ninitial-cluster-state: existing\n")
        );
        for separator in ["=", " "] {
            let unit = format!(
                "[Service]\nExecStart=/usr/local/bin/etcd \\\n  --initial-cluster-state{separator}new \\\n  --initial-cluster{separator}m1=https://10.0.0.1:2380\n"
            );
            let unit: &'static str = unit.leak();
            let joined = changed(&[(UNIT, unit)]).unwrap();
            assert!(
                joined.text.contains(&format!("--initial-cluster-state{separator}existing \\\n  --initial-cluster{separator}{all}\n")),
                "{joined:?}"
            );
        }
        let last = "[Service]\nExecStart=/usr/local/bin/etcd \\\n  --initial-cluster m1=https://10.0.0.1:2380\nRestart=always\n";
        let joined = changed(&[(UNIT, last)]).unwrap();
        assert!(joined.text.ends_with("Restart=always\n"), "{joined:?}");
        // Other flags on the same line would be lost.
        let two = "[Service]\nExecStart=/usr/local/bin/etcd \\\n  --initial-cluster m1=https://10.0.0.1:2380 --client-cert-auth \\\n  --name m1\n";
        assert!(changed(&[(UNIT, two)]).is_err());
        let quoted = [
            (
                UNIT,
                "[Service]\nEnvironmentFile=/etc/default/etcd\nExecStart=/usr/bin/etcd $DAEMON_ARGS\n",
            ),
            (
                "/etc/default/etcd",
                "DAEMON_ARGS=\"--name m1 \\\n--initial-cluster m1=https://10.0.0.1:2380\"\nOTHER=1\n",
            ),
        ];
        assert!(changed(&quoted).is_err());
        // A flag in the middle of a line is not edited.
        let one_line = "[Service]\nExecStart=/usr/bin/etcd --initial-cluster m1=https://10.0.0.1:2380 --name m1\n";
        let error = changed(&[(UNIT, one_line)]).unwrap_err().to_string();
        assert!(
            error.contains("cannot configure etcd to rejoin the cluster"),
            "{error}"
        );
        let error =
            edit_service_to_join(&Files(BTreeMap::new()), "m1=x\nETCD_DATA_DIR=/").unwrap_err();
        assert!(error.to_string().contains("etcd.service"));
        let injected = edit_service_to_join(&Files(in_environment.into()), "m1=x\nETCD_DATA_DIR=/");
        assert!(injected.is_err(), "{injected:?}");
    }
}
