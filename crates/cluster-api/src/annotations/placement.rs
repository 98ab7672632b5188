//! Parses the `Backup/default` annotations that choose the storage and the kind of backup server.

use super::{InvalidSetting, parse_annotation, truncate};
use policy::size_parser::{MIB, parse_size};
use std::collections::BTreeMap;
use std::fmt;

/// Annotation: where backups are stored.
pub const STORAGE: &str = "lifeboat.etcd.io/storage";
/// Annotation: the StorageClass of the volumes.
pub const STORAGE_CLASS: &str = "lifeboat.etcd.io/storage-class";
/// Annotation: the size of each volume.
pub const VOLUME_SIZE: &str = "lifeboat.etcd.io/volume-size";
/// Annotation: how backup servers are deployed.
pub const SERVERS: &str = "lifeboat.etcd.io/servers";
const SIDECAR: &str = "sidecar";
pub const DEFAULT_VOLUME_SIZE: &str = "20Gi";

/// Where backups are stored. Every mode includes the nodes' local disks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum StorageMode {
    /// Local disks only, which works on every cluster.
    #[default]
    Auto,
    /// Also on volumes, if the cluster runs in a cloud and has a default StorageClass.
    AutoPvc,
    /// Local disks only.
    HostPath,
    /// Also on a volume for each node.
    Pvc,
}

impl StorageMode {
    /// All values, in the order in which messages list them.
    pub const ALL: [StorageMode; 4] = [
        StorageMode::Auto,
        StorageMode::AutoPvc,
        StorageMode::HostPath,
        StorageMode::Pvc,
    ];

    /// Returns the name used in flags and annotations.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            StorageMode::Auto => "auto",
            StorageMode::AutoPvc => "auto-pvc",
            StorageMode::HostPath => "hostPath",
            StorageMode::Pvc => "pvc",
        }
    }

    pub fn parse(name: &str) -> Result<Self, InvalidSetting> {
        let mut all = Self::ALL.into_iter();
        all.find(|storage| storage.name() == name).ok_or_else(|| {
            InvalidSetting(format!(
                "unknown storage type {:?}: use one of {}",
                truncate(name),
                Self::ALL.map(StorageMode::name).join(", ")
            ))
        })
    }
}

impl fmt::Display for StorageMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// How backup servers are deployed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ServerDeploymentMode {
    #[default]
    DaemonSet,
    /// Containers that an administrator has added to etcd's static pods.
    Sidecar,
}

/// The parsed placement annotations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlacementAnnotations {
    pub storage: Option<StorageMode>,
    /// `None` selects the default StorageClass.
    pub storage_class: Option<String>,
    pub volume_size: Option<String>,
    pub servers: ServerDeploymentMode,
}

impl PlacementAnnotations {
    pub fn from_annotations(
        annotations: &BTreeMap<String, String>,
    ) -> Result<Self, InvalidSetting> {
        let servers = parse_annotation(annotations, SERVERS, parse_servers)?;
        Ok(PlacementAnnotations {
            storage: parse_annotation(annotations, STORAGE, StorageMode::parse)?,
            storage_class: parse_annotation(annotations, STORAGE_CLASS, parse_storage_class)?,
            volume_size: parse_annotation(annotations, VOLUME_SIZE, parse_volume_size)?,
            servers: servers.unwrap_or_default(),
        })
    }
}

/// Returns whether the operator runs the backup servers. An invalid annotation counts as yes.
pub fn has_server_pods(annotations: &BTreeMap<String, String>) -> bool {
    annotations
        .get(SERVERS)
        .is_none_or(|servers| servers != SIDECAR)
}

fn parse_servers(text: &str) -> Result<ServerDeploymentMode, InvalidSetting> {
    match text {
        "daemon-set" => Ok(ServerDeploymentMode::DaemonSet),
        SIDECAR => Ok(ServerDeploymentMode::Sidecar),
        _ => Err(InvalidSetting(format!(
            "unknown value {:?}: use daemon-set or sidecar",
            truncate(text)
        ))),
    }
}

fn parse_storage_class(name: &str) -> Result<String, InvalidSetting> {
    if policy::metadata::is_valid_origin(name) {
        return Ok(name.into());
    }
    Err(InvalidSetting(format!(
        "{:?} is not a valid StorageClass name: choose one from `kubectl get storageclasses`",
        truncate(name)
    )))
}

/// Converts a size to a Kubernetes quantity, rounding up to a whole MiB.
fn parse_volume_size(text: &str) -> Result<String, InvalidSetting> {
    const MIN_MIB: u64 = 100;
    let mib = parse_size(text, None).ok().map(|bytes| bytes.div_ceil(MIB));
    let Some(mib) = mib.filter(|mib| *mib >= MIN_MIB) else {
        return Err(InvalidSetting(format!(
            "{:?} is not a valid volume size: use a number with a unit, such as \
             {DEFAULT_VOLUME_SIZE} (minimum {MIN_MIB}Mi)",
            truncate(text)
        )));
    };
    let mut quantity = format!("{mib}Mi");
    for (unit, unit_mib) in [("Gi", 1 << 10), ("Ti", 1 << 20)] {
        // A quantity keeps its spelling, so that existing workloads do not change.
        if quantity != text && mib.is_multiple_of(unit_mib) {
            quantity = format!("{}{unit}", mib / unit_mib);
        }
    }
    Ok(quantity)
}

/// The properties of the cluster that decide whether backup volumes are provisioned.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterStorageInfo {
    /// OpenShift's infrastructure type, or `None` on other distributions.
    pub infrastructure: Option<String>,
    /// Whether OpenShift reports a single-node control plane.
    pub single_node: bool,
    /// The name of the default StorageClass.
    pub default_class: Option<String>,
}

/// Infrastructure types that are not backed by a cloud.
const NO_CLOUD: [&str; 7] = [
    "",
    "None",
    "BareMetal",
    "EquinixMetal",
    "External",
    "Libvirt",
    "oVirt",
];

/// Whether each node gets a backup volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupVolumeDecision {
    /// No volumes, with the reason.
    None(String),
    /// Volumes of this StorageClass.
    Class(String),
}

/// Decides whether to provision volumes. Fails if [`StorageMode::Pvc`] has no StorageClass to use.
pub fn decide_volumes(
    mode: StorageMode,
    class: Option<&str>,
    cluster: &ClusterStorageInfo,
) -> Result<BackupVolumeDecision, InvalidSetting> {
    let class = class.or(cluster.default_class.as_deref());
    let none = |reason: &str| Ok(BackupVolumeDecision::None(reason.into()));
    match mode {
        StorageMode::Auto | StorageMode::HostPath => none(&format!(
            "backup volumes are disabled: storage type {mode} uses the nodes' local disks"
        )),
        StorageMode::Pvc => match class {
            Some(class) => Ok(BackupVolumeDecision::Class(class.into())),
            None => Err(InvalidSetting(format!(
                "cannot provision backup volumes: the cluster has no default StorageClass. \
                 Specify a StorageClass with the {STORAGE_CLASS} annotation"
            ))),
        },
        StorageMode::AutoPvc => match (&cluster.infrastructure, class) {
            (None, _) => none(
                "backup volumes are disabled: storage type auto-pvc requires OpenShift on a \
                 cloud platform",
            ),
            (Some(kind), _) if NO_CLOUD.contains(&kind.as_str()) => {
                none("backup volumes are disabled: storage type auto-pvc requires a cloud platform")
            }
            (Some(_), _) if cluster.single_node => none(
                "backup volumes are disabled: storage type auto-pvc requires more than one \
                 control-plane node",
            ),
            (Some(_), None) => none(
                "backup volumes are disabled: storage type auto-pvc requires a default \
                 StorageClass",
            ),
            (Some(_), Some(class)) => Ok(BackupVolumeDecision::Class(class.into())),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pairs: &[(&str, &str)]) -> Result<PlacementAnnotations, InvalidSetting> {
        let own = |(key, value): &(&str, &str)| (key.to_string(), value.to_string());
        PlacementAnnotations::from_annotations(&pairs.iter().map(own).collect())
    }

    #[test]
    fn parses_annotations_and_explains_invalid_values() {
        let all = read(&[
            (STORAGE, "pvc"),
            (STORAGE_CLASS, "fast"),
            (VOLUME_SIZE, "5 GiB"),
            (SERVERS, "sidecar"),
        ])
        .unwrap();
        assert_eq!(
            all,
            PlacementAnnotations {
                storage: Some(StorageMode::Pvc),
                storage_class: Some("fast".into()),
                volume_size: Some("5Gi".into()),
                servers: ServerDeploymentMode::Sidecar,
            }
        );
        assert_eq!(read(&[]).unwrap(), PlacementAnnotations::default());
        for (key, values, expected) in [
            (
                STORAGE,
                ["", "PVC", "hostpath", "auto ", "pvc,auto"],
                "use one of auto, auto-pvc, hostPath, pvc",
            ),
            (
                STORAGE_CLASS,
                ["", "Fast", "a b", "../x", "a/b"],
                "kubectl get storageclasses",
            ),
            (VOLUME_SIZE, ["", "5", "5Gb", "-5Gi", "0Gi"], "such as 20Gi"),
            (
                VOLUME_SIZE,
                ["99Mi", "5,5Gi", "500m", "100MB", "99999999999999999999Ti"],
                "minimum 100Mi",
            ),
            (
                SERVERS,
                ["", "DaemonSet", "none", "sidecars", "\u{1b}[2J"],
                "use daemon-set or sidecar",
            ),
        ] {
            for value in values {
                let problem = read(&[(key, value)]).unwrap_err().to_string();
                assert!(problem.contains(key), "{problem}");
                assert!(problem.contains(expected), "{problem}");
                assert!(!problem.contains('\u{1b}'), "{problem:?}");
            }
        }
    }

    #[test]
    fn auto_pvc_requires_cloud_and_default_class() {
        let cloud = ClusterStorageInfo {
            infrastructure: Some("AWS".into()),
            single_node: false,
            default_class: Some("gp3".into()),
        };
        let with = |change: &dyn Fn(&mut ClusterStorageInfo)| {
            let mut cluster = cloud.clone();
            change(&mut cluster);
            cluster
        };
        let class = |name: &str| Ok(BackupVolumeDecision::Class(name.into()));
        assert_eq!(
            decide_volumes(StorageMode::AutoPvc, None, &cloud),
            class("gp3")
        );
        assert_eq!(
            decide_volumes(StorageMode::AutoPvc, Some("io2"), &cloud),
            class("io2")
        );
        assert_eq!(decide_volumes(StorageMode::Pvc, None, &cloud), class("gp3"));
        let plain = ClusterStorageInfo::default();
        assert_eq!(
            decide_volumes(StorageMode::Pvc, Some("local"), &plain),
            class("local")
        );
        assert!(decide_volumes(StorageMode::Pvc, None, &plain).is_err());
        for cluster in [
            plain.clone(),
            with(&|cluster| cluster.infrastructure = Some("BareMetal".into())),
            with(&|cluster| cluster.infrastructure = Some("None".into())),
            with(&|cluster| cluster.single_node = true),
            with(&|cluster| cluster.default_class = None),
        ] {
            let decided = decide_volumes(StorageMode::AutoPvc, None, &cluster);
            assert!(
                matches!(decided, Ok(BackupVolumeDecision::None(_))),
                "{cluster:?}"
            );
        }
        for mode in [StorageMode::Auto, StorageMode::HostPath] {
            let decided = decide_volumes(mode, Some("gp3"), &cloud);
            assert!(
                matches!(decided, Ok(BackupVolumeDecision::None(_))),
                "{mode}"
            );
        }
    }
}
