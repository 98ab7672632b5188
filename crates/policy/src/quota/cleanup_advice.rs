//! Suggests how to clean up the resources that fill etcd, based on reports from full clusters.

/// Maps a resource (`GROUP/PLURAL`) or a whole group (`GROUP/`) to advice.
const ADVICE: [(&str, &str); 19] = [
    ("wgpolicyk8s.io/", KYVERNO),
    ("reports.kyverno.io/", KYVERNO),
    ("kyverno.io/admissionreports", KYVERNO),
    ("kyverno.io/clusteradmissionreports", KYVERNO),
    ("kyverno.io/backgroundscanreports", KYVERNO),
    ("kyverno.io/clusterbackgroundscanreports", KYVERNO),
    (
        "aquasecurity.github.io/",
        "delete these reports (Trivy will regenerate them) and disable any report types you do \
         not use",
    ),
    (
        "cert-manager.io/certificaterequests",
        "delete completed CertificateRequests, and check for Certificates that share a Secret, \
         which causes a reissuance loop",
    ),
    ("events", EVENTS),
    ("events.k8s.io/", EVENTS),
    (
        "argoproj.io/workflows",
        "delete successful workflows (this also deletes their history and any remaining volumes), \
         and set ttlStrategy to clean them up automatically",
    ),
    (
        "secrets",
        "if these are Helm release Secrets, delete old revisions (keep each release's deployed \
         and most recent revisions) and set Helm's --history-max",
    ),
    ("jobs", JOBS),
    ("batch/jobs", JOBS),
    ("pods", NOT_WHILE_FULL),
    ("namespaces", NOT_WHILE_FULL),
    ("persistentvolumeclaims", NOT_WHILE_FULL),
    (
        "persistentvolumes",
        "do not delete these; deleting a PersistentVolume can destroy its data",
    ),
    (
        "apiextensions.k8s.io/",
        "do not delete these; deleting a CRD deletes all of its custom resources",
    ),
];
const KYVERNO: &str =
    "disable Kyverno reporting and delete these reports (they can be regenerated)";
const EVENTS: &str =
    "delete these Events (they expire anyway); lower the API server's --event-ttl to retain fewer";
const JOBS: &str = "delete finished Jobs and set ttlSecondsAfterFinished";
const NOT_WHILE_FULL: &str = "cannot be deleted while etcd is full";

/// Returns cleanup advice for a resource that has filled etcd, if there is any.
#[must_use]
pub fn cleanup_advice(resource: &str) -> Option<&'static str> {
    let mut all = ADVICE.iter();
    let found = all
        .find(|(name, _)| resource == *name || (name.ends_with('/') && resource.starts_with(name)));
    found.map(|(_, advice)| *advice)
}

/// Returns advice for a resource that is projected to fill etcd.
pub(super) fn growth_advice(resource: &str) -> &'static str {
    let known = cleanup_advice(resource).filter(|advice| *advice != NOT_WHILE_FULL);
    known.unwrap_or(
        "run `etcd-lifeboat top` to see which client writes these objects, then throttle \
         that client or delete the objects you do not need",
    )
}
