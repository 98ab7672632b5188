//! Finds control-plane certificates that expire soon. A kubeadm upgrade needs them to be valid, and
//! renews them for a year.

use crate::finding::{CERTIFICATES, UpgradeFailurePhase, UpgradeFinding};
use crate::upgrade_path::{Distribution, Upgrade};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;
use x509_cert::Certificate;

const EXPIRY_WARNING_PERIOD: SignedDuration = SignedDuration::from_hours(30 * 24);

/// The certificates that kubeadm generates, relative to the PKI directory
/// (kubernetes.io/docs/tasks/administer-cluster/kubeadm/kubeadm-certs). Other files may be
/// leftovers.
const FILES: [&str; 7] = [
    "apiserver.crt",
    "apiserver-kubelet-client.crt",
    "front-proxy-client.crt",
    "apiserver-etcd-client.crt",
    "etcd/server.crt",
    "etcd/peer.crt",
    "etcd/healthcheck-client.crt",
];

pub(crate) fn is_kubeadm_certificate(path: &str) -> bool {
    let directories = ["etc/kubernetes/pki/", "etc/kubernetes/ssl/"];
    let mut rest = directories.iter().filter_map(|dir| path.strip_prefix(dir));
    rest.any(|rest| FILES.contains(&rest))
}

pub(crate) fn findings(
    upgrade: &Upgrade,
    files: &BTreeMap<String, String>,
    (node, now): (&str, Timestamp),
    out: &mut Vec<UpgradeFinding>,
) {
    // Other distributions renew their certificates at startup.
    if !matches!(upgrade.distribution, Distribution::Kubeadm { .. }) {
        return;
    }
    let expiries = files
        .iter()
        .filter(|(path, _)| is_kubeadm_certificate(path));
    let expiries = expiries.filter_map(|(path, text)| Some((certificate_expiry(text)?, path)));
    let Some((expiry, path)) = expiries.min() else {
        return;
    };
    if expiry.duration_since(now) > EXPIRY_WARNING_PERIOD {
        return;
    }
    let is_expired = expiry <= now;
    out.push(UpgradeFinding {
        blocks: is_expired,
        breaks: UpgradeFailurePhase::Before,
        problem: format!(
            "Certificate /{path} on node {node} {} on {}. Other control-plane certificates may \
             also be affected. With expired certificates, the control plane on this node cannot \
             run or be upgraded.",
            if is_expired { "expired" } else { "expires" },
            expiry.strftime("%Y-%m-%d"),
        ),
        advice: format!(
            "Renew the certificates on {node} with the command below. Then restart the control \
             plane to load them: move the manifests out of /etc/kubernetes/manifests, wait a \
             minute, and move them back. Upgrading to the next Kubernetes minor release also \
             renews the certificates, but only if they have not yet expired."
        ),
        commands: vec!["sudo kubeadm certs renew all".into()],
        ..UpgradeFinding::blocker(CERTIFICATES, node)
    });
}

/// Returns when the first certificate in a PEM file expires.
fn certificate_expiry(text: &str) -> Option<Timestamp> {
    let chain = Certificate::load_pem_chain(text.as_bytes()).ok()?;
    let expiry = chain.first()?.tbs_certificate().validity().not_after;
    Timestamp::from_second(expiry.to_unix_duration().as_secs().try_into().ok()?).ok()
}
