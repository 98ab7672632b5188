//! Mounts an administrator-provided Secret that may not exist.

use super::pod_spec::volume_mount;
use k8s_openapi::api::core::v1::{
    PodSpec, ProjectedVolumeSource, SecretProjection, Volume, VolumeMount, VolumeProjection,
};

pub(crate) struct OptionalSecret {
    pub(crate) secret: &'static str,
    pub(crate) volume: &'static str,
    pub(crate) mount: &'static str,
}

impl OptionalSecret {
    /// Returns a projected volume, a type that OpenShift's SCCs already allow for account tokens.
    pub(crate) fn volume(&self) -> Volume {
        let secret = SecretProjection {
            name: self.secret.into(),
            optional: Some(true),
            items: None,
        };
        Volume {
            name: self.volume.into(),
            projected: Some(ProjectedVolumeSource {
                sources: Some(vec![VolumeProjection {
                    secret: Some(secret),
                    ..VolumeProjection::default()
                }]),
                ..ProjectedVolumeSource::default()
            }),
            ..Volume::default()
        }
    }

    pub(crate) fn volume_mount(&self) -> VolumeMount {
        volume_mount(self.volume, self.mount, true)
    }

    /// Mounts the Secret in all containers of a pod.
    pub(crate) fn add_to(&self, pod: &mut PodSpec) {
        pod.volumes.get_or_insert_default().push(self.volume());
        for container in &mut pod.containers {
            let mounts = container.volume_mounts.get_or_insert_default();
            mounts.push(self.volume_mount());
        }
    }
}
