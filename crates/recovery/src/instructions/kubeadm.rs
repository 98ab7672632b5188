//! Builds instructions for replacing a destroyed kubeadm control-plane node with a new machine.
//!
//! See `content/en/docs/setup/production-environment/tools/kubeadm/high-availability.md` in
//! kubernetes/website and `cmd/kubeadm/app/phases/etcd/local.go` in kubernetes/kubernetes.

use super::ManualStep;
use text::shell::ShellCommand;

/// Returns the steps for replacing the destroyed `node`, to be run on the healthy node `healthy`.
#[must_use]
pub fn replace_node(node: &str, healthy: &str) -> Vec<ManualStep> {
    let define_etcdctl = ShellCommand::new("etcdctl() { kubectl -n kube-system exec")
        .arg(format!("etcd-{healthy}"))
        .literal("-- etcdctl --cacert=/etc/kubernetes/pki/etcd/ca.crt")
        .literal("--cert=/etc/kubernetes/pki/etcd/server.crt")
        .literal(r#"--key=/etc/kubernetes/pki/etcd/server.key "$@"; }"#);
    let remove_member = ShellCommand::new("for id in $(etcdctl member list | awk -F ', '")
        .option("-v name=", node)
        .literal(r#"'$3 == name { print $1 }'); do etcdctl member remove "$id"; done"#);
    vec![
        ManualStep {
            text: format!(
                "On {healthy} or another healthy control-plane node, remove {node} and its etcd \
                 member. Otherwise, the unreachable member will cause `kubeadm join` to fail:"
            ),
            commands: vec![
                "export KUBECONFIG=/etc/kubernetes/admin.conf".into(),
                ShellCommand::new("kubectl delete node").arg(node).into(),
                define_etcdctl.into(),
                remove_member.into(),
            ],
        },
        ManualStep::new(
            "On the same node, print the join command for the new machine. The certificate \
             key in the command is valid for 2 hours:",
            &[
                "key=$(kubeadm init phase upload-certs --upload-certs | tail -n 1)",
                r#"kubeadm token create --certificate-key "${key:?}" --print-join-command"#,
            ],
        ),
        ManualStep::new(
            "On the new machine, install the same kubelet, kubeadm and container runtime \
             versions as on the other nodes, then run the printed command (`kubeadm join … \
             --control-plane --certificate-key …`).",
            &[],
        ),
    ]
}
