//! Parses a static pod manifest and maps container paths to host paths.

use crate::etcd_settings::FlagSettings;
use crate::node_files::{InvalidComponentConfig, parse_yaml, strip_dir};
use kubernetes_objects::null_as_default;
use serde::Deserialize;

#[derive(Deserialize)]
struct Pod {
    spec: PodSpec,
}

#[derive(Deserialize)]
struct PodSpec {
    #[serde(default, deserialize_with = "null_as_default")]
    containers: Vec<Container>,
    #[serde(default, deserialize_with = "null_as_default")]
    volumes: Vec<Volume>,
}

#[derive(Deserialize)]
struct Container {
    name: String,
    image: Option<String>,
    #[serde(default, deserialize_with = "null_as_default")]
    command: Vec<String>,
    #[serde(default, deserialize_with = "null_as_default")]
    args: Vec<String>,
    #[serde(default, deserialize_with = "null_as_default")]
    env: Vec<Variable>,
    #[serde(default, rename = "volumeMounts", deserialize_with = "null_as_default")]
    mounts: Vec<Mount>,
}

#[derive(Deserialize)]
struct Variable {
    name: String,
    value: Option<String>,
}

#[derive(Deserialize)]
struct Mount {
    name: String,
    #[serde(rename = "mountPath")]
    path: String,
    #[serde(rename = "subPath")]
    part: Option<String>,
}

#[derive(Deserialize)]
struct Volume {
    name: String,
    #[serde(rename = "hostPath")]
    host: Option<HostPath>,
}

#[derive(Deserialize)]
struct HostPath {
    path: String,
}

/// One container of a static pod, with the pod's volumes.
pub(super) struct StaticPod {
    container: Container,
    volumes: Vec<Volume>,
}

impl StaticPod {
    /// Parses a manifest and selects the container called `name`.
    pub(super) fn parse(manifest: &str, name: &str) -> Result<Self, InvalidComponentConfig> {
        let Pod { spec } = parse_yaml(manifest)?;
        let mut containers = spec.containers.into_iter();
        let missing = || InvalidComponentConfig(format!("the pod has no container named {name}"));
        let container = containers.find(|container| container.name == name);
        Ok(StaticPod {
            container: container.ok_or_else(missing)?,
            volumes: spec.volumes,
        })
    }

    /// Returns the container's command followed by its arguments.
    pub(super) fn command_line(&self) -> Vec<String> {
        let words = self.container.command.iter().chain(&self.container.args);
        words.cloned().collect()
    }

    pub(super) fn image(&self) -> Option<&str> {
        self.container.image.as_deref()
    }

    /// Returns the image tag, such as `v1.37.2`, or `None` if the image has only a digest.
    pub(super) fn image_tag(&self) -> Option<&str> {
        let image = self.image()?;
        let name = image.split_once('@').map_or(image, |(name, _)| name);
        let (_, tag) = name.rsplit_once(':')?;
        // A colon followed by a path marks a registry port, not a tag.
        (!tag.contains('/')).then_some(tag)
    }

    pub(super) fn settings(&self) -> FlagSettings {
        FlagSettings::from_words(&self.command_line())
    }

    /// Returns an environment variable of the container, unless it is unset or empty.
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        let mut variables = self.container.env.iter();
        let variable = variables.find(|variable| variable.name == name)?;
        variable.value.as_deref().filter(|value| !value.is_empty())
    }

    /// Maps a container path to the host path behind it.
    pub(super) fn host_path(&self, path: &str) -> String {
        let mounts = self.container.mounts.iter();
        let innermost = mounts
            .filter_map(|mount| Some((mount, strip_dir(path, mount.path.trim_end_matches('/'))?)))
            .max_by_key(|(mount, _)| mount.path.trim_end_matches('/').len());
        let host = innermost.and_then(|(mount, rest)| {
            let volume = self.volumes.iter().find(|entry| entry.name == mount.name)?;
            let host = volume.host.as_ref()?.path.trim_end_matches('/');
            let part = mount.part.as_deref().filter(|part| !part.is_empty());
            let part = part.map_or_else(String::new, |part| format!("/{part}"));
            Some(format!("{host}{part}{rest}"))
        });
        host.unwrap_or_else(|| path.to_string())
    }
}
