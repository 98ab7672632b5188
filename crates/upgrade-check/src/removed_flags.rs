//! Finds flags and feature gates that the target version has removed, which keep a component from
//! starting (kubernetes/component-base: `featuregate/feature_gate.go`).
//!
//! Only settings that survive an upgrade count: kubeadm regenerates the manifests and the kubelet
//! configuration from ConfigMaps, while k3s and RKE2 keep their own files.

use crate::finding::{ETCD_FLAGS, FEATURE_GATES, FLAGS, UpgradeFailurePhase, UpgradeFinding};
use crate::observed_object::ObservedObject;
use crate::release_removals::releases;
use crate::upgrade_path::{Distribution, InstallsEtcd, Upgrade};
use crate::version::{EtcdVersion, KubernetesVersion};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use text::shell::ShellCommand;

/// kubeadm removes this flag itself (kubernetes/kubernetes:
/// `cmd/kubeadm/app/cmd/phases/upgrade/postupgrade.go` of 1.35).
const REMOVED_BY_KUBEADM: &str = "pod-infra-container-image";
pub(crate) const KUBELET_FLAGS: &str = "var/lib/kubelet/kubeadm-flags.env";
const ETCD: &str = "etcd";
const KUBELET: &str = "kubelet";

/// Where a flag is set, and the command to edit it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SettingLocation {
    /// Such as `apiServer.extraArgs in the kubeadm-config ConfigMap`.
    name: String,
    command: String,
    /// Edits to a file are seen only after the next backup.
    is_file: bool,
}

impl SettingLocation {
    fn advice(&self) -> String {
        let hint = if self.is_file {
            " This check reads the file from the most recent backup, so run `kubectl \
             lifeboat backup` after editing it."
        } else {
            ""
        };
        format!("Remove these settings from {}.{hint}", self.name)
    }
}

/// The flags and feature gates of one component.
#[derive(Debug, Clone)]
struct ComponentArgs {
    component: String,
    location: SettingLocation,
    flags: Vec<(String, String)>,
    /// Gates from a configuration file, in addition to those in `--feature-gates`.
    gates: BTreeMap<String, bool>,
}

#[derive(Debug, Default)]
pub(crate) struct Flags {
    kubeadm: Option<Value>,
    kubelet: Option<Value>,
    proxy: Option<Value>,
    /// Whether the `kubeadm-config` ConfigMap exists but is invalid.
    is_damaged: bool,
}

impl Flags {
    pub(crate) fn observe(&mut self, object: &ObservedObject<'_>) {
        let read = |field: &str| serde_saphyr::from_str::<Value>(object.text(field)?).ok();
        match object.name {
            "kubeadm-config" => {
                self.kubeadm = read("/data/ClusterConfiguration").filter(Value::is_object);
                self.is_damaged = self.kubeadm.is_none();
            }
            "kubelet-config" => self.kubelet = read("/data/kubelet"),
            "kube-proxy" => self.proxy = read("/data/config.conf"),
            _ => {}
        }
    }

    pub(crate) fn distribution(&self) -> Option<Distribution> {
        let kubeadm = self.kubeadm.as_ref()?;
        let has_etcd = kubeadm.pointer("/etcd/external").is_none();
        Some(Distribution::Kubeadm { has_etcd })
    }

    /// Returns the etcd version that the user has pinned, which kubeadm keeps across upgrades
    /// (kubernetes/kubernetes: `cmd/kubeadm/app/images/images.go`).
    pub(crate) fn pinned_etcd(&self) -> Option<EtcdVersion> {
        let tag = self.kubeadm.as_ref()?.pointer("/etcd/local/imageTag")?;
        EtcdVersion::parse(tag.as_str()?)
    }

    /// Returns the version that kubeadm last installed.
    pub(crate) fn version(&self) -> Option<KubernetesVersion> {
        let version = self.kubeadm.as_ref()?.get("kubernetesVersion")?;
        version.as_str()?.parse().ok()
    }

    /// Returns whether kubelets allow cgroup v1. A flag on this node is assumed to be set on all.
    pub(crate) fn may_use_cgroup_v1(&self, files: &BTreeMap<String, String>, node: &str) -> bool {
        let allowed = self
            .kubelet
            .as_ref()
            .and_then(|config| config.get("failCgroupV1"));
        let is_flag =
            |(name, value): &(String, String)| name == "fail-cgroupv1" && value == "false";
        allowed == Some(&Value::Bool(false))
            || parse_files(files, node)
                .iter()
                .any(|args| args.component == KUBELET && args.flags.iter().any(is_flag))
    }

    /// `files` maps archive paths, without the leading slash, to contents.
    pub(crate) fn findings(
        &self,
        upgrade: &Upgrade,
        files: &BTreeMap<String, String>,
        node: &str,
        out: &mut Vec<UpgradeFinding>,
    ) {
        if self.is_damaged {
            out.push(invalid_kubeadm_config_finding());
        }
        let mut components = self.kubeadm_args();
        components.extend(parse_files(files, node));
        for args in &components {
            out.extend(args.flags_finding(upgrade));
            out.extend(args.versions_finding(upgrade));
            if args.component != ETCD {
                out.extend(args.gates_finding(upgrade));
            }
        }
    }

    fn kubeadm_args(&self) -> Vec<ComponentArgs> {
        const COMPONENTS: [(&str, &str); 4] = [
            ("apiServer", "kube-apiserver"),
            ("controllerManager", "kube-controller-manager"),
            ("scheduler", "kube-scheduler"),
            ("etcd/local", ETCD),
        ];
        let in_config_map = |name: String, map: &str| SettingLocation {
            name: format!("{name} in the {map} ConfigMap"),
            command: ShellCommand::new("kubectl -n kube-system edit configmap")
                .arg(map)
                .into(),
            is_file: false,
        };
        let mut components = Vec::new();
        for (field, component) in COMPONENTS {
            let path = format!("/{field}/extraArgs");
            let arguments = self.kubeadm.as_ref().and_then(|all| all.pointer(&path));
            let name = format!("{}.extraArgs", field.replace('/', "."));
            components.push(ComponentArgs {
                component: component.into(),
                location: in_config_map(name, "kubeadm-config"),
                flags: arguments.map(extra_arguments).unwrap_or_default(),
                gates: BTreeMap::new(),
            });
        }
        // kubeadm preserves the user's edits to these ConfigMaps.
        for (component, map, configuration) in [
            (KUBELET, "kubelet-config", &self.kubelet),
            ("kube-proxy", "kube-proxy", &self.proxy),
        ] {
            let gates = configuration
                .as_ref()
                .and_then(|config| config.get("featureGates"));
            let gates = gates.and_then(Value::as_object).into_iter().flatten();
            components.push(ComponentArgs {
                component: component.into(),
                location: in_config_map("featureGates".into(), map),
                flags: Vec::new(),
                gates: gates
                    .filter_map(|(name, value)| Some((name.clone(), value.as_bool()?)))
                    .collect(),
            });
        }
        components
    }
}

fn invalid_kubeadm_config_finding() -> UpgradeFinding {
    UpgradeFinding {
        problem: "The configuration in the kubeadm-config ConfigMap is missing or is not valid \
             YAML. kubeadm cannot upgrade the cluster without it. The control-plane flags \
             and feature gates could not be checked either."
            .into(),
        advice:
            "Repair the ConfigMap. Use `kubectl lifeboat history` to see its previous versions."
                .into(),
        commands: vec![
            "kubectl -n kube-system edit configmap kubeadm-config".into(),
            "kubectl lifeboat history configmap/kubeadm-config -n kube-system -p".into(),
        ],
        ..UpgradeFinding::blocker(FLAGS, "kubeadm-config")
    }
}

fn parse_files(files: &BTreeMap<String, String>, node: &str) -> Vec<ComponentArgs> {
    let mut components = Vec::new();
    for (path, text) in files {
        if path == KUBELET_FLAGS {
            components.extend(parse_kubelet_flags(path, text, node));
        } else if is_rancher_config(path) {
            components.extend(parse_rancher_config(path, text, node));
        }
    }
    components
}

/// `extraArgs` is a map up to `kubeadm.k8s.io/v1beta3`, and a list afterward.
fn extra_arguments(arguments: &Value) -> Vec<(String, String)> {
    let text = |value: &Value| match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    match arguments {
        Value::Object(map) => map
            .iter()
            .map(|(name, value)| (name.clone(), text(value)))
            .collect(),
        Value::Array(list) => {
            let entry =
                |entry: &Value| Some((entry["name"].as_str()?.to_string(), text(&entry["value"])));
            list.iter().filter_map(entry).collect()
        }
        _ => Vec::new(),
    }
}

fn file_location(path: &str, node: &str) -> SettingLocation {
    SettingLocation {
        name: format!("/{path} on {node}"),
        command: ShellCommand::new("sudo vi").arg(format!("/{path}")).into(),
        is_file: true,
    }
}

/// Parses a line such as `KUBELET_KUBEADM_ARGS="--node-ip=10.0.0.1 --feature-gates=A=true"`.
fn parse_kubelet_flags(path: &str, text: &str, node: &str) -> Option<ComponentArgs> {
    let (_, arguments) = text.split_once("KUBELET_KUBEADM_ARGS=")?;
    let arguments = arguments
        .lines()
        .next()?
        .trim_matches('"')
        .split_whitespace();
    let flag = |word: &str| {
        let flag = word.strip_prefix("--")?;
        let (name, value) = flag.split_once('=').unwrap_or((flag, ""));
        Some((name.to_string(), value.to_string()))
    };
    let flags = arguments.filter_map(flag);
    Some(ComponentArgs {
        component: KUBELET.into(),
        location: file_location(path, node),
        flags: flags
            .filter(|(name, _)| name != REMOVED_BY_KUBEADM)
            .collect(),
        gates: BTreeMap::new(),
    })
}

/// Matches `etc/rancher/*/config.yaml` and the files in `config.yaml.d`.
pub(crate) fn is_rancher_config(path: &str) -> bool {
    let rest = path.strip_prefix("etc/rancher/");
    let rest = rest
        .and_then(|rest| rest.split_once('/'))
        .map(|(_, rest)| rest);
    rest.is_some_and(|rest| rest == "config.yaml" || rest.starts_with("config.yaml.d/"))
}

/// Parses entries such as `kube-apiserver-arg: [feature-gates=A=true]`.
fn parse_rancher_config(path: &str, text: &str, node: &str) -> Vec<ComponentArgs> {
    const COMPONENTS: [(&str, &str); 5] = [
        ("kube-apiserver-arg", "kube-apiserver"),
        ("kube-controller-manager-arg", "kube-controller-manager"),
        ("kube-scheduler-arg", "kube-scheduler"),
        ("kubelet-arg", KUBELET),
        ("etcd-arg", ETCD),
    ];
    let config: Value = serde_saphyr::from_str(text).unwrap_or_default();
    let flag = |word: &Value| {
        let (name, value) = word.as_str()?.split_once('=')?;
        Some((name.trim_start_matches('-').to_string(), value.to_string()))
    };
    let args = |(key, component): (&str, &str)| {
        // A `+` suffix appends to the values from other files.
        let values = [config.get(key), config.get(format!("{key}+"))];
        let words = values.into_iter().flatten().flat_map(|value| match value {
            Value::Array(all) => all.as_slice(),
            single => std::slice::from_ref(single),
        });
        ComponentArgs {
            component: component.into(),
            location: file_location(path, node),
            flags: words.filter_map(flag).collect(),
            gates: BTreeMap::new(),
        }
    };
    COMPONENTS.into_iter().map(args).collect()
}

impl ComponentArgs {
    /// Starts a finding that is fixed by editing these settings.
    fn blocker(&self, check: &str, subject: &str) -> UpgradeFinding {
        UpgradeFinding {
            advice: self.location.advice(),
            commands: vec![self.location.command.clone()],
            ..UpgradeFinding::blocker(check, format!("{subject}: {}", self.location.name))
        }
    }

    fn flags_finding(&self, upgrade: &Upgrade) -> Option<UpgradeFinding> {
        let is_etcd = self.component == ETCD;
        let removed_in = |name: &str| {
            if is_etcd {
                let since = releases().etcd_flags.get(name)?;
                let is_installed = upgrade.installs_etcd(*since) == InstallsEtcd::Yes;
                is_installed.then(|| format!("{}.{}", since.0, since.1))
            } else {
                let flag = format!("{name} {}", self.component);
                let since = releases().flags.get(flag.as_str())?;
                upgrade.crosses(*since).then(|| format!("1.{since}"))
            }
        };
        let mut removed = BTreeSet::new();
        let mut may_have_v2_data = false;
        for (name, value) in &self.flags {
            if let Some(since) = removed_in(name) {
                removed.insert(format!("--{name} (removed in {since})"));
                may_have_v2_data |= name == "enable-v2" && value != "false";
            }
        }
        let mut advice = self.location.advice();
        if may_have_v2_data {
            advice += " Because --enable-v2 is set, the legacy v2 store may contain application \
                 data, which would prevent etcd 3.6 from starting. Check with `etcdutl check \
                 v2store`.";
        }
        // k3s and RKE2 pass etcd flags in a configuration file, where etcd ignores unknown keys
        // (k3s-io/k3s: `pkg/daemons/executor/executor.go`, etcd-io/etcd: `server/embed/config.go`).
        let is_in_file =
            is_etcd && matches!(upgrade.distribution, Distribution::K3s | Distribution::Rke2);
        let component = &self.component;
        let names = Vec::from_iter(removed).join(", ");
        (!names.is_empty()).then(|| UpgradeFinding {
            blocks: !is_in_file,
            breaks: if is_in_file {
                UpgradeFailurePhase::After
            } else {
                UpgradeFailurePhase::During
            },
            problem: if is_in_file {
                format!(
                    "The target version of {component} no longer supports these flags and \
                     will ignore them: {names}."
                )
            } else {
                format!(
                    "The target version of {component} will fail to start because it no longer \
                     supports these flags: {names}."
                )
            },
            advice,
            ..self.blocker(if is_etcd { ETCD_FLAGS } else { FLAGS }, component)
        })
    }

    /// Reports removed API versions in `--runtime-config`, which keep the API server from starting
    /// (kubernetes/apiserver: `pkg/server/resourceconfig/helpers.go`).
    fn versions_finding(&self, upgrade: &Upgrade) -> Option<UpgradeFinding> {
        let mut flags = self.flags.iter();
        let (_, value) = flags.rfind(|(name, _)| name == "runtime-config")?;
        let mut removed = BTreeSet::new();
        for key in value.split(',') {
            let key = key.split('=').next().unwrap_or_default().trim();
            let mut parts = key.split('/');
            let version = parts.next().zip(parts.next());
            let version = version.map(|(group, version)| format!("{group}/{version}"));
            let since = version.and_then(|version| releases().versions.get(version.as_str()));
            if let Some(since) = since.filter(|since| upgrade.crosses(**since)) {
                removed.insert(format!("{key} (removed in 1.{since})"));
            }
        }
        let names = Vec::from_iter(removed).join(", ");
        (!names.is_empty()).then(|| UpgradeFinding {
            problem: format!(
                "The target version of {} will fail to start because it no longer supports \
                 these API versions in --runtime-config: {names}.",
                self.component
            ),
            ..self.blocker(FLAGS, &format!("{} --runtime-config", self.component))
        })
    }

    fn gates_finding(&self, upgrade: &Upgrade) -> Option<UpgradeFinding> {
        let mut gates = self.gates.clone();
        for (_, value) in self
            .flags
            .iter()
            .filter(|(name, _)| name == "feature-gates")
        {
            let flag_gates = value.split(',').filter_map(|gate| {
                let (name, value) = gate.split_once('=')?;
                Some((name.trim().to_string(), value.trim().parse().ok()?))
            });
            gates.extend(flag_gates);
        }
        let mut rejected = Vec::new();
        for (name, value) in &gates {
            let removed = releases().gates.get(name.as_str());
            let locked = releases().locked.get(name.as_str());
            if let Some(since) = removed.filter(|since| upgrade.crosses(**since)) {
                rejected.push(format!("{name} (removed in 1.{since})"));
            } else if let Some(locked) = locked
                && locked.value != *value
                && upgrade.crosses(locked.since)
            {
                rejected.push(format!(
                    "{name}={value} (locked to {} as of 1.{})",
                    locked.value, locked.since
                ));
            }
        }
        (!rejected.is_empty()).then(|| UpgradeFinding {
            problem: format!(
                "The target version of {} will fail to start because it no longer accepts these \
                 feature gate settings: {}.",
                self.component,
                rejected.join(", ")
            ),
            ..self.blocker(FEATURE_GATES, &self.component)
        })
    }
}
