//! Configures a pod to serve metrics over TLS on an additional port.

use super::pod_spec::{OptionalSecret, field_ref_env_var};
use k8s_openapi::api::core::v1::PodSpec;

pub(crate) const OPERATOR_PORT: u16 = 8443;
/// The backup servers' host port. Prometheus runs on other nodes, and OpenShift's firewalls only
/// open 9000 to 9999 between nodes for host services. This port is neither in OpenShift's registry
/// (openshift/enhancements: `dev-guide/host-port-registry.md`) nor in the range of Prometheus
/// exporters, which starts at 9100.
///
/// The pods do not declare the port, so that a conflict cannot prevent them from being scheduled.
pub(crate) const SERVER_PORT: u16 = 9079;
/// The optional Secret with the administrator's certificate.
pub(crate) const CERTIFICATE_SECRET: &str = "etcd-lifeboat-metrics-tls";
pub(crate) const POD_IP_VARIABLE: &str = "POD_IP";

pub(crate) const CERTIFICATE: OptionalSecret = OptionalSecret {
    secret: CERTIFICATE_SECRET,
    volume: "metrics-tls",
    mount: "/metrics-tls",
};

/// Returns the TLS flags. They bind only the pod IP (the node IP on the host network), so that the
/// port stays closed on the node's other addresses.
pub(crate) fn flags(port: u16) -> [String; 3] {
    [
        format!("--secure-listen-address=[$({POD_IP_VARIABLE})]:{port}"),
        format!("--tls-cert-file={}/tls.crt", CERTIFICATE.mount),
        format!("--tls-private-key-file={}/tls.key", CERTIFICATE.mount),
    ]
}

/// Adds the certificate volume and environment variable that the flags refer to.
pub(crate) fn add_to(pod: &mut PodSpec) {
    CERTIFICATE.add_to(pod);
    for container in &mut pod.containers {
        let pod_ip = field_ref_env_var(POD_IP_VARIABLE, "status.podIP");
        container.env.get_or_insert_default().push(pod_ip);
    }
}
