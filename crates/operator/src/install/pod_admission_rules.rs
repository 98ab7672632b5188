//! Defines the admission rules that limit which pods the operator's token can create.
//!
//! Our pods run as root with the node's PKI mounted, so anything that changes what they execute,
//! read or connect to exposes the cluster's keys. The rules are therefore allow-lists: a field,
//! flag, variable or mount that our pods do not need is rejected, including fields that later
//! Kubernetes releases add. The rules must also admit the pods of earlier operators, because the
//! manifests are applied while the previous version is still running.

use crate::install::drill_admission::is_drill_job;
use crate::workloads::daemon_set::{OFFSITE_CREDENTIALS, offsite_flags};
use crate::workloads::drill_job;
use crate::workloads::pod_spec::{PVC_MOUNT, READ_CAPABILITY};
use crate::workloads::secure_metrics::{self, CERTIFICATE, POD_IP_VARIABLE, SERVER_PORT};
use cluster_client::object_names::{
    AGENT_ACCOUNT, BACKUP_VOLUME, CONTROL_PLANE_ROLE_LABELS, HOST_BACKUP_DIR, NODE_ANNOTATION,
    REQUEST_ACCOUNT, VOLUME_MOUNT,
};
use platform::NodeFileLayout;
use serde_json::{Value, json};

/// The fields that we set, that the API server defaults, or that only affect scheduling.
const POD_FIELDS: [&str; 22] = [
    "activeDeadlineSeconds",
    "affinity",
    "automountServiceAccountToken",
    "containers",
    "dnsPolicy",
    "enableServiceLinks",
    "hostNetwork",
    "imagePullSecrets",
    "nodeSelector",
    "os",
    "preemptionPolicy",
    "priority",
    "priorityClassName",
    "restartPolicy",
    "schedulerName",
    "securityContext",
    "serviceAccount",
    "serviceAccountName",
    "terminationGracePeriodSeconds",
    "tolerations",
    "topologySpreadConstraints",
    "volumes",
];
const CONTAINER_FIELDS: [&str; 10] = [
    "args",
    "env",
    "image",
    "imagePullPolicy",
    "name",
    "resources",
    "securityContext",
    "terminationMessagePath",
    "terminationMessagePolicy",
    "volumeMounts",
];
/// Annotations that configure the container runtime. This is the only deny-list, because
/// `kubectl rollout restart` and mutating webhooks add annotations of their own.
const RUNTIME_ANNOTATIONS: [&str; 6] = [
    "container.apparmor.security.beta.kubernetes.io/",
    "container.seccomp.security.alpha.kubernetes.io/",
    "seccomp.security.alpha.kubernetes.io/",
    "cdi.k8s.io/",
    "io.containerd.",
    "io.kubernetes.cri",
];
/// Flags that may take any value, because none of them names a file or another host.
const FLAG_PREFIXES: [&str; 17] = [
    "--backup=",
    "--keep-daily=",
    "--keep-hourly=",
    "--listen=127.0.0.1:",
    "--lock-timeout=",
    "--log-format=",
    "--max-bandwidth=",
    "--max-number-of-backups=",
    "--max-size-of-backups-gb=",
    "--min-free=",
    "--node-name=",
    "--origin=",
    "--pvc-name=",
    "--schedule=",
    "--source=",
    "--timezone=",
    "--type=",
];

/// The installation-specific parts of the allow-lists.
pub(crate) struct PodPolicy<'p> {
    pub(crate) image: &'p str,
    pub(crate) drill_image: Option<&'p str>,
    pub(crate) node_directories: &'p [String],
    pub(crate) secure_metrics: bool,
}

/// Returns the CEL variables that the rules use.
pub(crate) fn variables(drill_image: Option<&str>) -> Value {
    let is_drill = is_drill_job(drill_image);
    let template = "object.kind == 'CronJob' ? dyn(object).spec.jobTemplate.spec.template : dyn(object).spec.template";
    let variables = [
        ("template", template),
        ("pod", "variables.template.spec"),
        ("isDrill", &is_drill),
        ("container", "variables.pod.containers[0]"),
        ("args", "variables.container.?args.orValue([])"),
        ("volumes", "variables.pod.?volumes.orValue([])"),
        ("mounts", "variables.container.?volumeMounts.orValue([])"),
    ];
    variables
        .iter()
        .map(|(name, expression)| json!({"name": name, "expression": expression}))
        .collect()
}

impl PodPolicy<'_> {
    /// Returns the validations. The API server reports the first one that fails.
    pub(crate) fn rules(&self) -> Vec<Value> {
        let mut rules = self.process_rules();
        rules.extend(privilege_rules());
        rules.extend(self.volume_rules());
        rules
    }

    /// Returns the rules that restrict what a pod executes.
    fn process_rules(&self) -> Vec<Value> {
        let repository = image_repository(self.image);
        let mut exact_flags = offsite_flags().to_vec();
        exact_flags.extend([
            drill_job::SERVER_FLAG.into(),
            format!("--backup-dir={HOST_BACKUP_DIR}"),
            format!("--backup-dir={PVC_MOUNT}"),
            format!("--volume-path={VOLUME_MOUNT}"),
        ]);
        let mut sources = vec![
            ["NODE_NAME", "spec.nodeName"],
            ["MY_POD_NAME", "metadata.name"],
            [
                "MY_JOB_NAME",
                "metadata.labels['batch.kubernetes.io/job-name']",
            ],
            [
                "MY_JOB_UID",
                "metadata.labels['batch.kubernetes.io/controller-uid']",
            ],
        ];
        if self.secure_metrics {
            exact_flags.extend(secure_metrics::flags(SERVER_PORT));
            sources.push([POD_IP_VARIABLE, "status.podIP"]);
        }
        let names: Vec<_> = sources.iter().map(|[name, _]| *name).collect();
        let (exact_flags, prefixes, sources) =
            (json!(exact_flags), json!(FLAG_PREFIXES), json!(sources));
        vec![
            rule(
                &format!("variables.args != {}", json!(drill::job::WORKER_ARGS)),
                "for a drill requires --drill-image, and must not be modified, not even by a webhook",
            ),
            rule(
                "variables.pod.containers.size() == 1",
                "must have exactly one container",
            ),
            only_fields("variables.pod", &POD_FIELDS),
            only_fields("variables.container", &CONTAINER_FIELDS),
            // Allow any version, because two versions run during an operator upgrade.
            rule_for_all(
                &format!(
                    "[variables.container.image].all(image, image == '{repository}' || ((image.startsWith('{repository}:') || image.startsWith('{repository}@')) && !image.substring(size('{repository}')).contains('/')))"
                ),
                &format!(
                    "must use an image from {repository}; to use a different image, reapply \
                     the manifests with that image"
                ),
            ),
            rule(
                "variables.args.size() > 0 && variables.args[0] == {'DaemonSet': 'backup-server', 'StatefulSet': 'volume-server', 'Job': 'cluster-backup', 'CronJob': 'request-backup'}[object.kind]",
                "must run backup-server in a DaemonSet, volume-server in a StatefulSet, cluster-backup in a Job, or request-backup in a CronJob",
            ),
            // The kubelet expands $(NAME) after admission (kubernetes:
            // pkg/kubelet/container/helpers.go). The command itself is the one argument that is
            // not a flag.
            rule(
                &format!(
                    "variables.args.filter(arg, !(arg in {exact_flags} || (!arg.contains('$') && {prefixes}.exists(flag, arg.startsWith(flag))))).size() == 1"
                ),
                "must use only supported flags and must not reference environment variables in \
                 its arguments",
            ),
            rule(
                &format!(
                    "variables.container.?env.orValue([]).all(variable, has(variable.valueFrom) && has(variable.valueFrom.fieldRef) && {sources}.exists(source, source[0] == variable.name && source[1] == variable.valueFrom.fieldRef.fieldPath))"
                ),
                &format!(
                    "may set only these environment variables, using the expected fieldRef \
                     for each: {}",
                    names.join(", ")
                ),
            ),
            // The kubelet mounts a writable file at this path.
            rule(
                "variables.container.terminationMessagePath == '/dev/termination-log'",
                "must use the default terminationMessagePath",
            ),
        ]
    }

    /// Returns the rules that restrict what a pod can read and write.
    fn volume_rules(&self) -> Vec<Value> {
        let mounts = || NodeFileLayout::all().flat_map(NodeFileLayout::mounts);
        let mut paths: Vec<_> = mounts().map(|mount| mount.path).collect();
        paths.push(HOST_BACKUP_DIR);
        paths.sort_unstable();
        paths.dedup();
        // The chart replaces the additional directories, and needs them at the start of the list.
        let additional = self.node_directories.iter().map(String::as_str);
        let paths = json!(additional.chain(paths).collect::<Vec<_>>());
        let mut types: Vec<_> = mounts()
            .map(|mount| [mount.path, mount.kind])
            .chain(
                NodeFileLayout::all().map(|layout| [HOST_BACKUP_DIR, layout.backup_volume_type()]),
            )
            .filter(|[_, kind]| kind.ends_with("OrCreate"))
            .collect();
        types.sort_unstable();
        types.dedup();
        let types = json!(types);
        let mut secrets = vec![OFFSITE_CREDENTIALS];
        secrets.extend(self.secure_metrics.then_some(CERTIFICATE));
        let secret_names: Value = secrets.iter().map(|secret| secret.secret).collect();
        let secret_mounts = secrets.iter().map(|secret| (secret.secret, secret.mount));
        let secret_mounts: Value = secret_mounts.collect();
        let is_host_path = format!(
            "has(volume.hostPath) && volume.hostPath.path in {paths} && (volume.hostPath.?type.orValue('') in ['', 'Directory'] || {types}.exists(pair, pair[0] == volume.hostPath.path && pair[1] == volume.hostPath.type))"
        );
        let is_secret = format!(
            "object.kind == 'DaemonSet' && has(volume.projected) && volume.projected.sources.size() == 1 && volume.projected.sources.all(source, has(source.secret) && source.secret.name in {secret_names} && !has(source.secret.items))"
        );
        let is_claim = "object.kind == 'Job' && has(volume.persistentVolumeClaim)";
        let mount_path = format!(
            "has(volume.hostPath) ? volume.hostPath.path : has(volume.projected) ? {secret_mounts}[volume.projected.sources[0].secret.name] : '{PVC_MOUNT}'"
        );
        let is_own_claim = format!(
            "object.kind == 'StatefulSet' && mount.name == '{BACKUP_VOLUME}' && mount.mountPath == '{VOLUME_MOUNT}' && !variables.volumes.exists(volume, volume.name == '{BACKUP_VOLUME}')"
        );
        let claim_fields = ["accessModes", "resources", "storageClassName", "volumeMode"];
        vec![
            rule(
                "object.kind != 'CronJob' || variables.volumes.size() == 0",
                "that runs request-backup must not have volumes",
            ),
            rule(
                &format!(
                    "variables.volumes.all(volume, ({is_host_path}) || ({is_secret}) || ({is_claim}))"
                ),
                "may mount only approved host paths, its own Secrets and, in a Job, a \
                 PersistentVolumeClaim",
            ),
            rule(
                &format!(
                    "object.kind != 'StatefulSet' || variables.volumes.all(volume, volume.?hostPath.?path.orValue('') == '{HOST_BACKUP_DIR}')"
                ),
                "that runs volume-server may mount only the backup directory and its own volume",
            ),
            // A claim template replaces the pod's volume of the same name. Its other fields and
            // its annotations can select the storage that the backups are copied to.
            rule(
                &format!(
                    "dyn(object).spec.?volumeClaimTemplates.orValue([]).all(claim, claim.metadata.name == '{BACKUP_VOLUME}' && claim.metadata.?annotations.orValue({{}}).all(key, key == '{NODE_ANNOTATION}') && {})",
                    has_only("claim.spec", &claim_fields)
                ),
                "may claim only a new, empty volume from a StorageClass",
            ),
            rule(
                &format!(
                    "variables.mounts.all(mount, {})",
                    has_only(
                        "mount",
                        &["mountPath", "mountPropagation", "name", "readOnly"]
                    )
                ),
                "must not use subPath or other unsupported volumeMount fields",
            ),
            // Otherwise a volume could be mounted over the binary or over etcd's configuration.
            rule(
                &format!(
                    "variables.mounts.all(mount, ({is_own_claim}) || variables.volumes.exists(volume, volume.name == mount.name && mount.mountPath == ({mount_path})))"
                ),
                "must mount each volume at its standard mountPath",
            ),
            rule(
                &format!(
                    "variables.mounts.all(mount, mount.?readOnly.orValue(false) || mount.mountPath in {})",
                    json!([HOST_BACKUP_DIR, PVC_MOUNT, VOLUME_MOUNT])
                ),
                "must mount all volumes read-only, except the backup directory",
            ),
        ]
    }
}

/// Returns the rules that restrict a pod's privileges and placement.
fn privilege_rules() -> Vec<Value> {
    let (pod_context, container_context) = (
        "variables.pod.securityContext",
        "variables.container.securityContext",
    );
    let (roles, annotations) = (json!(CONTROL_PLANE_ROLE_LABELS), json!(RUNTIME_ANNOTATIONS));
    vec![
        rule(
            &format!("{pod_context}.?seccompProfile.?type.orValue('') == 'RuntimeDefault'"),
            "must use the RuntimeDefault seccomp profile",
        ),
        only_fields(
            pod_context,
            &[
                "runAsNonRoot",
                "runAsUser",
                "seLinuxOptions",
                "seccompProfile",
            ],
        ),
        rule(
            &format!(
                "{pod_context}.?seLinuxOptions.orValue({{}}).all(field, field == 'type' && {pod_context}.seLinuxOptions.type == 'spc_t')"
            ),
            "must not set any SELinux option other than type spc_t",
        ),
        rule(
            &format!(
                "has({container_context}) && [{container_context}].all(context, {} && !context.?privileged.orValue(false) && !context.?allowPrivilegeEscalation.orValue(true) && context.?readOnlyRootFilesystem.orValue(false) && context.?capabilities.?drop.orValue([]) == ['ALL'] && context.capabilities.?add.orValue([]).all(name, name == '{READ_CAPABILITY}'))",
                has_only(
                    "context",
                    &[
                        "allowPrivilegeEscalation",
                        "capabilities",
                        "privileged",
                        "readOnlyRootFilesystem",
                    ]
                )
            ),
            &format!(
                "must be unprivileged, use a read-only root filesystem, and drop all \
                 capabilities (only {READ_CAPABILITY} may be added)"
            ),
        ),
        rule_for_all(
            &format!(
                "variables.template.?metadata.?annotations.orValue({{}}).all(key, !{annotations}.exists(prefix, key.startsWith(prefix)))"
            ),
            "must not have annotations that configure the container runtime",
        ),
        rule(
            &format!(
                "variables.pod.?serviceAccountName.orValue('') == (object.kind == 'CronJob' ? '{REQUEST_ACCOUNT}' : '{AGENT_ACCOUNT}')"
            ),
            &format!(
                "must use the service account {AGENT_ACCOUNT}, or {REQUEST_ACCOUNT} in a CronJob"
            ),
        ),
        // Backup servers mount the off-site credentials, which must not reach worker nodes.
        rule(
            &format!(
                "object.kind != 'DaemonSet' || [variables.pod.?affinity.?nodeAffinity.?requiredDuringSchedulingIgnoredDuringExecution.?nodeSelectorTerms.orValue([])].all(terms, terms.size() > 0 && terms.all(term, term.?matchExpressions.orValue([]).exists(label, label.key in {roles} && label.operator == 'Exists')))"
            ),
            "that runs backup-server must have a required node affinity for control-plane nodes",
        ),
    ]
}

/// Returns a rule for every pod but a drill's, which has to match its specification exactly.
fn rule(expression: &str, requirement: &str) -> Value {
    rule_for_all(&format!("variables.isDrill || ({expression})"), requirement)
}

fn rule_for_all(expression: &str, requirement: &str) -> Value {
    json!({"expression": expression, "message": format!("an etcd-lifeboat pod {requirement}")})
}

/// Returns CEL that is true if `object` has only these fields. A policy sees objects as maps.
fn has_only(object: &str, fields: &[&str]) -> String {
    format!("{object}.all(field, field in {})", json!(fields))
}

/// Returns a rule whose message names the first disallowed field.
fn only_fields(object: &str, fields: &[&str]) -> Value {
    json!({
        "expression": format!("variables.isDrill || {}", has_only(object, fields)),
        "messageExpression": format!(
            "'an etcd-lifeboat pod must not set ' + string({object}.filter(field, !(field \
             in {}))[0])",
            json!(fields)
        ),
    })
}

/// Strips the tag and digest from an image reference.
fn image_repository(image: &str) -> &str {
    let image = image.split_once('@').map_or(image, |(name, _)| name);
    match image.rsplit_once(':') {
        Some((name, version)) if !version.contains('/') => name,
        _ => image,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_repository_strips_tag_and_digest() {
        for (image, repository) in [
            (
                "registry.example/etcd-lifeboat:0.1.0",
                "registry.example/etcd-lifeboat",
            ),
            ("registry.example:5000/a/b", "registry.example:5000/a/b"),
            ("registry.example:5000/a/b:1", "registry.example:5000/a/b"),
            ("a/b@sha256:00", "a/b"),
            ("a/b:1@sha256:00", "a/b"),
            ("b", "b"),
        ] {
            assert_eq!(image_repository(image), repository);
        }
    }
}
