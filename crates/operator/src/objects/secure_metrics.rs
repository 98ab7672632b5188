//! What a pod needs to serve its metrics with TLS, beside the port that it has anyway.

use super::optional_secret::OptionalSecret;
use super::pod::field_variable;
use k8s_openapi::api::core::v1::{EnvVar, PodSpec};

/// Port of the operator, in its pod.
pub(crate) const OPERATOR_PORT: u16 = 8443;
/// Port of the backup servers, on the node. Prometheus runs on other nodes, and between nodes, OpenShift's firewalls open only 9000 to 9999 for
/// host services. There, it is neither in OpenShift's registry (openshift/enhancements: `dev-guide/host-port-registry.md`) nor in the range of
/// Prometheus' exporters, which begins at 9100.
///
/// The pods do not declare it: if another process of the node has the port, the scheduler must not keep the backups from running.
pub(crate) const SERVER_PORT: u16 = 9079;
/// The Secret with the administrator's certificate. It may be missing.
pub(crate) const CERTIFICATE_SECRET: &str = "etcd-lifeboat-metrics-tls";
/// The variable with the address of the pod.
pub(crate) const ADDRESS_VARIABLE: &str = "POD_IP";

pub(crate) const CERTIFICATE: OptionalSecret = OptionalSecret {
    secret: CERTIFICATE_SECRET,
    volume: "metrics-tls",
    mount: "/metrics-tls",
};

/// The flags. The address is that of the pod, or of the node on the host's network: so the port is not open on other addresses of the node.
pub(crate) fn flags(port: u16) -> [String; 3] {
    [
        format!("--secure-listen-address=[$({ADDRESS_VARIABLE})]:{port}"),
        format!("--tls-cert-file={}/tls.crt", CERTIFICATE.mount),
        format!("--tls-private-key-file={}/tls.key", CERTIFICATE.mount),
    ]
}

fn variable() -> EnvVar {
    field_variable(ADDRESS_VARIABLE, "status.podIP")
}

/// Adds what the flags need to the only container of a pod.
pub(crate) fn add_to(pod: &mut PodSpec) {
    CERTIFICATE.add_to(pod);
    for container in &mut pod.containers {
        container.env.get_or_insert_default().push(variable());
    }
}
