//! Provides a healthy three-node kubeadm cluster for tests to modify.

use crate::{
    EtcdCheckInput, EtcdMemberSummary, ObservedObject, UpgradeCheckFirstPass, UpgradeCheckInput,
    UpgradeChecker, UpgradeFinding, UpgradeReport,
};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) const NOW: &str = "2026-12-22T12:00:00Z";

pub(super) fn time(text: &str) -> Timestamp {
    text.parse().unwrap()
}

#[derive(Clone)]
pub(super) struct TestObject {
    resource: String,
    pub(super) object: Value,
}

pub(super) struct Cluster {
    pub(super) input: UpgradeCheckInput,
    pub(super) objects: Vec<TestObject>,
    pub(super) earlier: Vec<TestObject>,
    pub(super) files: BTreeMap<String, String>,
    pub(super) to: Option<&'static str>,
}

pub(super) fn members(learners: &[u64], ids: &[u64]) -> Option<Vec<EtcdMemberSummary>> {
    let member = |id: &u64| EtcdMemberSummary {
        id: *id,
        name: format!("node-{id}"),
        is_learner: learners.contains(id),
    };
    Some(ids.iter().map(member).collect())
}

impl Cluster {
    pub(super) fn new(version: &str, etcd: &str) -> Self {
        let mut cluster = Cluster {
            input: UpgradeCheckInput {
                node: "node-1".into(),
                now: time(NOW),
                at: time(NOW),
                etcd: EtcdCheckInput {
                    version: Some(etcd.into()),
                    listed: members(&[], &[1, 2, 3]),
                    stored: members(&[], &[1, 2, 3]),
                    downgrade: None,
                    has_v2_data: false,
                },
                token_matches: None,
                missing_files_reason: None,
            },
            objects: Vec::new(),
            earlier: Vec::new(),
            files: BTreeMap::new(),
            to: None,
        };
        for number in 1..4 {
            cluster.node(&format!("node-{number}"), version);
        }
        cluster.kubeadm("apiServer: {extraArgs: [{name: authorization-mode, value: 'Node,RBAC'}]}");
        cluster.add(
            "configmaps",
            "kube-system/kubelet-config",
            json!({"data": {"kubelet": "featureGates: {}"}}),
        );
        for name in ["kube-system", "kube-node-lease"] {
            let labels = json!({"kubernetes.io/metadata.name": name});
            cluster.add("namespaces", name, json!({"metadata": {"labels": labels}}));
        }
        cluster
    }

    pub(super) fn node(&mut self, name: &str, version: &str) {
        self.add(
            "minions",
            name,
            json!({
                "metadata": {"labels": {"node-role.kubernetes.io/control-plane": ""}},
                "status": {"nodeInfo": {"kubeletVersion": version}},
            }),
        );
    }

    /// Sets kubeadm's `ClusterConfiguration`.
    pub(super) fn kubeadm(&mut self, configuration: &str) {
        let data = json!({"ClusterConfiguration": configuration});
        self.add(
            "configmaps",
            "kube-system/kubeadm-config",
            json!({"data": data}),
        );
    }

    /// Adds or replaces an object.
    pub(super) fn add(&mut self, resource: &str, name: &str, object: Value) {
        let stored = test_object(resource, name, object);
        let path = "/metadata/name";
        let space = "/metadata/namespace";
        self.objects.retain(|one| {
            one.resource != stored.resource
                || one.object.pointer(path) != stored.object.pointer(path)
                || one.object.pointer(space) != stored.object.pointer(space)
        });
        self.objects.push(stored);
    }

    pub(super) fn report(&self) -> UpgradeReport {
        let mut survey = UpgradeCheckFirstPass::new(self.input.clone());
        for one in &self.objects {
            one.visit(true, |object| {
                if UpgradeCheckFirstPass::wants(object.resource, object.namespace, object.name) {
                    survey.observe(object);
                }
            });
        }
        let to = self.to.map(|to| to.parse().unwrap());
        let mut check = survey.upgrade_to(to).unwrap();
        for one in &self.objects {
            let mut is_wanted = false;
            one.visit(false, |object| is_wanted = check.wants(object));
            one.visit(is_wanted, |object| check.observe(object));
        }
        let wanted = check.needed_history().map(|(resource, _)| resource);
        let earlier = self.earlier.iter();
        for one in earlier.filter(|one| wanted == Some(&*one.resource)) {
            one.visit(true, |object| check.observe_earlier(object));
        }
        let files = self
            .files
            .iter()
            .filter(|(path, _)| UpgradeChecker::wants_file(path));
        let files = files
            .map(|(path, text)| (path.clone(), text.clone()))
            .collect();
        check.into_report(&files)
    }

    /// Returns the only finding, and panics if there is not exactly one.
    pub(super) fn finding(&self) -> UpgradeFinding {
        let findings = self.report().findings;
        match findings.as_slice() {
            [finding] => finding.clone(),
            _ => panic!("expected one finding: {findings:#?}"),
        }
    }

    pub(super) fn assert_no_findings(&self) {
        let findings = self.report().findings;
        assert!(findings.is_empty(), "{findings:#?}");
    }
}

/// `name` may have the form `namespace/name`.
pub(super) fn test_object(resource: &str, name: &str, mut object: Value) -> TestObject {
    let (namespace, name) = match name.split_once('/') {
        Some((namespace, name)) => (Some(namespace), name),
        None => (None, name),
    };
    object["metadata"]["name"] = name.into();
    if let Some(namespace) = namespace {
        object["metadata"]["namespace"] = namespace.into();
    }
    TestObject {
        resource: resource.into(),
        object,
    }
}

impl TestObject {
    fn visit(&self, with_object: bool, see: impl FnOnce(&ObservedObject<'_>)) {
        let text = |path: &str| self.object.pointer(path).and_then(Value::as_str);
        see(&ObservedObject {
            resource: &self.resource,
            namespace: text("/metadata/namespace"),
            name: text("/metadata/name").unwrap(),
            api_version: text("/apiVersion").unwrap_or("v1"),
            kind: text("/kind").unwrap_or_default(),
            decoded: with_object.then_some(&self.object),
        });
    }
}
