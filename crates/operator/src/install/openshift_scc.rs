//! Builds the SecurityContextConstraints (SCCs) for our pods on OpenShift and MicroShift.

use cluster_client::object_names::{AGENT_ACCOUNT, OPERATOR_ACCOUNT, REQUEST_ACCOUNT};
use serde_json::{Value, json};

/// Returns one SCC for pods that mount host paths and one for the rest. OpenShift's non-root SCCs
/// do not fit the latter, because they require a UID from the namespace's range.
pub(crate) fn constraints(namespace: &str) -> [Value; 2] {
    let users = |accounts: &[&str]| -> Value {
        let user = |account| format!("system:serviceaccount:{namespace}:{account}");
        accounts.iter().map(user).collect()
    };
    let any = json!({"type": "RunAsAny"});
    let host_access = json!({
        "apiVersion": "security.openshift.io/v1",
        "kind": "SecurityContextConstraints",
        "metadata": {"name": "etcd-lifeboat"},
        "allowHostDirVolumePlugin": true,
        "allowHostNetwork": true,
        "allowHostPorts": true,
        "allowHostIPC": false,
        "allowHostPID": false,
        "allowPrivilegedContainer": false,
        "allowPrivilegeEscalation": false,
        "allowedCapabilities": null,
        "requiredDropCapabilities": null,
        "readOnlyRootFilesystem": true,
        "runAsUser": any,
        "fsGroup": any,
        "supplementalGroups": any,
        // The pods request the type spc_t. MustRunAs would also require the namespace's SELinux
        // level, which they cannot know.
        "seLinuxContext": any,
        "seccompProfiles": ["runtime/default"],
        "volumes": ["hostPath", "persistentVolumeClaim", "projected"],
        "users": users(&[AGENT_ACCOUNT]),
    });
    let non_root = json!({
        "apiVersion": "security.openshift.io/v1",
        "kind": "SecurityContextConstraints",
        "metadata": {"name": "etcd-lifeboat-nonroot"},
        "allowHostDirVolumePlugin": false,
        // `request-backup` must work without a pod network.
        "allowHostNetwork": true,
        "allowHostPorts": false,
        "allowHostIPC": false,
        "allowHostPID": false,
        "allowPrivilegedContainer": false,
        "allowPrivilegeEscalation": false,
        "allowedCapabilities": null,
        "requiredDropCapabilities": ["ALL"],
        "readOnlyRootFilesystem": true,
        "runAsUser": {"type": "MustRunAsNonRoot"},
        "fsGroup": any,
        "supplementalGroups": any,
        "seLinuxContext": {"type": "MustRunAs"},
        "seccompProfiles": ["runtime/default"],
        "volumes": ["projected"],
        "users": users(&[OPERATOR_ACCOUNT, REQUEST_ACCOUNT]),
    });
    [host_access, non_root]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::install::manifests::{InstallOptions, InstallPlatform, all};
    use crate::options::{EnabledControllers, OperatorOptions};
    use crate::workloads::cron_job::cron_job;
    use crate::workloads::daemon_set::daemon_set;
    use crate::workloads::job::{JobOptions, job, on_demand_job};
    use crate::workloads::volume_stateful_set::{VolumeClaimSettings, volume_stateful_set};
    use cluster_api::annotations::placement::StorageMode;
    use cluster_api::api_group::ApiGroup;
    use cluster_api::resources::{EtcdBackup, EtcdBackupSpec};
    use cluster_api::validation::ValidatedBackupSpec;
    use cluster_client::cluster_info::ClusterInfo;
    use cluster_client::host_mounts::PodHostAccess;
    use platform::NodeFileLayout;
    use platform::Platform;
    use policy::retention::rules::RetentionLimit;
    use policy::retention::tiers::TieredRetentionSettings;

    /// The SELinux level and UID range that the cluster assigns to a namespace.
    const LEVEL: &str = "s0:c26,c5";
    const USERS: std::ops::Range<i64> = 1_000_650_000..1_000_660_000;

    /// Returns the reasons why an SCC rejects a pod, following openshift/apiserver-library-go:
    /// pkg/securitycontextconstraints (sccmatching, capabilities, seccomp, selinux, user).
    /// OpenShift defaults the fields that a pod leaves unset.
    fn scc_violations(scc: &Value, pod: &Value) -> Vec<String> {
        let mut why = Vec::new();
        let mut check = |allowed: bool, what: &str| {
            if !allowed {
                why.push(what.to_string());
            }
        };
        let has = |list: &Value, item: &str| {
            let mut items = list.as_array().into_iter().flatten();
            items.any(|one| one == item)
        };
        for (field, allowed) in [
            ("hostNetwork", "allowHostNetwork"),
            ("hostPID", "allowHostPID"),
            ("hostIPC", "allowHostIPC"),
        ] {
            check(pod[field] != true || scc[allowed] == true, field);
        }
        // The service account token is also a volume.
        let token = (pod["automountServiceAccountToken"] != false).then(|| json!({"projected": 1}));
        let volumes = pod["volumes"].as_array().into_iter().flatten();
        for volume in volumes.chain(&token) {
            let fields = volume.as_object().into_iter().flatten();
            for (kind, _) in fields.filter(|(kind, _)| *kind != "name") {
                check(has(&scc["volumes"], kind), kind);
                let on_host = kind != "hostPath" || scc["allowHostDirVolumePlugin"] == true;
                check(on_host, "allowHostDirVolumePlugin");
            }
        }
        for container in pod["containers"].as_array().into_iter().flatten() {
            let (own, of_pod) = (&container["securityContext"], &pod["securityContext"]);
            let effective = |field: &str| match &own[field] {
                Value::Null => &of_pod[field],
                own => own,
            };
            check(own["privileged"] != true, "privileged");
            check(own["readOnlyRootFilesystem"] != false, "root filesystem");
            check(own["allowPrivilegeEscalation"] != true, "escalation");
            let user = effective("runAsUser").as_i64();
            check(
                match scc["runAsUser"]["type"].as_str() {
                    Some("RunAsAny") => true,
                    Some("MustRunAsNonRoot") => {
                        user != Some(0) && (user.is_some() || effective("runAsNonRoot") == true)
                    }
                    Some("MustRunAsRange") => user.is_none_or(|user| USERS.contains(&user)),
                    _ => false,
                },
                "user",
            );
            let linux = effective("seLinuxOptions");
            if scc["seLinuxContext"]["type"] != "RunAsAny" && !linux.is_null() {
                let wanted = &scc["seLinuxContext"]["seLinuxOptions"];
                for field in ["type", "role", "user"] {
                    check(linux[field] == wanted[field], field);
                }
                let level = wanted["level"].as_str().unwrap_or(LEVEL);
                check(linux["level"] == level, "level");
            }
            let seccomp = match effective("seccompProfile")["type"].as_str() {
                None => None,
                Some("RuntimeDefault") => Some("runtime/default"),
                Some(_) => Some("another"),
            };
            let allowed = seccomp.is_none_or(|profile| has(&scc["seccompProfiles"], profile));
            check(allowed, "seccomp");
            for added in own["capabilities"]["add"].as_array().into_iter().flatten() {
                let name = added.as_str().unwrap_or_default();
                check(has(&scc["allowedCapabilities"], name), name);
            }
            let dropped = scc["requiredDropCapabilities"].as_array();
            for name in dropped.into_iter().flatten().filter_map(Value::as_str) {
                check(has(&own["capabilities"]["drop"], name), "capabilities");
            }
            // On the host network, every port is a host port.
            for port in container["ports"].as_array().into_iter().flatten() {
                let on_host = !port["hostPort"].is_null() || pod["hostNetwork"] == true;
                check(!on_host || scc["allowHostPorts"] == true, "host port");
            }
        }
        why
    }

    /// Returns every kind of pod spec, each with a description.
    fn pods(
        platform: Platform,
        layout: NodeFileLayout,
        target: InstallPlatform,
    ) -> Vec<(&'static str, Value)> {
        let options = OperatorOptions {
            image: "image:1".into(),
            drill_image: None,
            automated_backup: true,
            identity: "a".into(),
            controllers: EnabledControllers::all(),
            layout: None,
            node_directories: vec!["/etc/audit".into()],
            storage: StorageMode::Auto,
            secure_metrics: true,
            volume_flags: Vec::new(),
            server_flags: Vec::new(),
            backup_flags: Vec::new(),
        };
        let cluster = ClusterInfo {
            platform,
            layout,
            has_etcd_user: false,
            namespace: "etcd-lifeboat".into(),
            external: false,
            etcd_backup_problem: None,
            group: ApiGroup::default(),
        };
        let valid = ValidatedBackupSpec::for_default_backup();
        let access = PodHostAccess::new(layout, false, false);
        let set = daemon_set(
            &cluster,
            access,
            &options,
            &valid,
            TieredRetentionSettings::DEFAULT,
            None,
        );
        let request = |pvc_name: &str| {
            let spec = EtcdBackupSpec {
                pvc_name: pvc_name.into(),
            };
            let of = JobOptions {
                namespace: "etcd-lifeboat",
                access,
                node: pvc_name.is_empty().then_some("node-1"),
                origin: "default",
                policy: RetentionLimit::Number(3),
                group: ApiGroup::default(),
            };
            json!(job(
                &options,
                &EtcdBackup::new(ApiGroup::default(), "once", spec),
                &of
            ))
        };
        let class = VolumeClaimSettings {
            class: "fast".into(),
            size: "1Gi".into(),
            read_write_once_pod: true,
        };
        let policy = RetentionLimit::Number(3);
        let volume = volume_stateful_set(&options, "etcd-lifeboat", "node-1", &class, policy, None);
        let cron_job = cron_job(&cluster, &options, "weekly", &valid, None);
        let installed = all(&InstallOptions {
            image: "image:1".into(),
            drill_image: None,
            namespace: "etcd-lifeboat".into(),
            target,
            crds: true,
            monitoring: true,
            node_directories: Vec::new(),
            image_pull_secrets: Vec::new(),
            docs_url: None,
        });
        let operator = installed
            .into_iter()
            .find(|one| one["kind"] == "Deployment");
        let of = |object: &Value| object["spec"]["template"]["spec"].clone();
        vec![
            (
                "a Job of a person",
                of(&json!(on_demand_job(&set, "node-1"))),
            ),
            ("DaemonSet", of(&json!(set))),
            ("a Job of a node", of(&request(""))),
            ("a Job with a PVC", of(&request("pvc"))),
            ("StatefulSet", of(&json!(volume))),
            ("CronJob", of(&json!(cron_job)["spec"]["jobTemplate"])),
            ("the operator", of(&operator.unwrap_or_default())),
        ]
    }

    #[test]
    fn every_pod_satisfies_its_scc() {
        let constraints = constraints("etcd-lifeboat");
        for (platform, layout, target) in [
            (
                Platform::OpenShift,
                NodeFileLayout::OpenShift,
                InstallPlatform::OpenShift,
            ),
            (
                Platform::MicroShift,
                NodeFileLayout::MicroShift,
                InstallPlatform::MicroShift,
            ),
        ] {
            for (what, pod) in pods(platform, layout, target) {
                let account = pod["serviceAccountName"].as_str().unwrap_or_default();
                let user = json!(format!("system:serviceaccount:etcd-lifeboat:{account}"));
                let own = constraints.iter().find(|scc| {
                    let users = scc["users"].as_array();
                    users.is_some_and(|users| users.contains(&user))
                });
                assert_eq!(scc_violations(own.unwrap(), &pod), [""; 0], "{what}");
            }
        }
    }

    #[test]
    fn scc_rejects_extra_privileges() {
        let constraints = constraints("etcd-lifeboat");
        let all = pods(
            Platform::OpenShift,
            NodeFileLayout::OpenShift,
            InstallPlatform::OpenShift,
        );
        let (_, server) = all.iter().find(|(what, _)| *what == "DaemonSet").unwrap();
        let refused = scc_violations(&constraints[1], server);
        assert_eq!(refused[0], "hostPath");
        let mut other = server.clone();
        other["containers"][0]["securityContext"]["privileged"] = true.into();
        assert_eq!(scc_violations(&constraints[0], &other), ["privileged"]);
    }
}
