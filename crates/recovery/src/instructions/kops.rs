//! Builds restore instructions for kOps, where etcd-manager restores backups from its own store by
//! copying their keys into a new cluster.
//!
//! See `docs/operations/etcd_backup_restore_encryption.md` in kubernetes/kops, and
//! `cmd/etcd-manager-ctl/main.go` and `docs/backup-restore.md` in kubernetes-sigs/etcd-manager.

use super::ManualStep;
use text::shell::ShellCommand;

/// Placeholders, in the kOps naming scheme, for when the backup stores are unknown.
const PLACEHOLDER_STORES: [&str; 2] = [
    "s3://STATE-STORE/CLUSTER/backups/etcd/main",
    "s3://STATE-STORE/CLUSTER/backups/etcd/events",
];

/// Extracts the `--backup-store` URLs from etcd-manager's manifests.
#[must_use]
pub fn backup_stores(manifests: &[String]) -> Vec<String> {
    let mut stores: Vec<String> = manifests
        .iter()
        .filter_map(|text| text.split_once("--backup-store="))
        .filter_map(|(_, rest)| rest.split([' ', '"', '\'', '\n', ',']).next())
        .map(ToString::to_string)
        .collect();
    // List `main` first, because the cluster cannot run without it.
    stores.sort_by_key(|store| (!store.ends_with("main"), store.clone()));
    stores.dedup();
    stores
}

/// Returns the steps for restoring etcd-manager's own backups.
#[must_use]
pub fn restore(stores: &[String]) -> Vec<ManualStep> {
    let stores = if stores.is_empty() {
        PLACEHOLDER_STORES.map(String::from).to_vec()
    } else {
        stores.to_vec()
    };
    let commands = |command| {
        let ctl = |store| {
            ShellCommand::new("etcd-manager-ctl")
                .option("--backup-store=", store)
                .literal(command)
                .into()
        };
        stores.iter().map(ctl).collect()
    };
    vec![
        ManualStep {
            text: "On a machine with your kops credentials, list the backups and choose one for \
             each etcd cluster. You can download etcd-manager-ctl from the releases page at \
             github.com/kubernetes-sigs/etcd-manager:"
                .into(),
            commands: commands("list-backups"),
        },
        ManualStep {
            text: "On the same machine, queue the restore. It will not start until etcd-manager \
             is restarted:"
                .into(),
            commands: commands("restore-backup BACKUP-NAME-FROM-LIST"),
        },
        ManualStep::new(
            "On every control-plane node, stop etcd-manager. It restarts automatically, and \
             the restore begins once it is back up on all nodes:",
            &["crictl stop $(crictl ps -q --name '^etcd-manager$')"],
        ),
        ManualStep::new(
            "Once the API server responds, compare the endpoints of the `kubernetes` \
             Service with the addresses of the control-plane nodes:",
            &[
                "kubectl get endpoints kubernetes",
                "kubectl get nodes -o wide",
            ],
        ),
        ManualStep::new(
            "If the Service lists stale addresses, delete the API servers' lease keys from \
             etcd. Any API server that is running recreates its key immediately. Run the \
             following on a control-plane node, using an etcdctl that matches the etcd \
             version:",
            &[
                "etcdctl --endpoints=https://127.0.0.1:4001 --cacert=/srv/kubernetes/kube-apiserver/etcd-ca.crt --cert=/srv/kubernetes/kube-apiserver/etcd-client.crt --key=/srv/kubernetes/kube-apiserver/etcd-client.key del --prefix /registry/masterleases/",
            ],
        ),
        ManualStep::new(
            "On the machine with your kops credentials, start a rolling update so that the nodes \
             match the restored state. This replaces every node and deletes the etcd-lifeboat \
             backups stored on them, so first save any backups that you need:",
            &["kops rolling-update cluster --force --yes"],
        ),
    ]
}

/// Explains how to retrieve objects from an etcd-lifeboat backup on kOps.
#[must_use]
pub fn scratch_restore_step(backup: &ShellCommand) -> ManualStep {
    let restore = ShellCommand::new("etcd-lifeboat restore")
        .append(backup.clone())
        .flag("--data-dir /root/etcd-scratch");
    ManualStep {
        text: "etcd-manager cannot restore etcd-lifeboat backups. To retrieve individual objects \
         from such a backup, restore it to a scratch directory and start a standalone etcd \
         on that directory:"
            .into(),
        commands: vec![restore.into()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checked against kubernetes/kops: `docs/operations/etcd_backup_restore_encryption.md` (commit
    /// 02d7c62) and `pkg/model/components/etcdmanager/tests/minimal/tasks.yaml` (commit 0129d23).
    #[test]
    fn commands_use_stores_from_manifests() {
        let manifest = |name: &str| {
            format!(
                "    - mkfifo /tmp/pipe; exec /etcd-manager\n        --backup-store=s3://a/b.example.com/backups/etcd/{name}\n        --client-urls=https://__name__:4001"
            )
        };
        let stores = backup_stores(&[manifest("events"), manifest("main"), "kind: Pod".into()]);
        let steps = restore(&stores);
        let commands = |number: usize| steps.get(number).unwrap().commands.clone();
        assert_eq!(
            commands(0),
            ["main", "events"].map(|name| format!(
                "etcd-manager-ctl --backup-store=s3://a/b.example.com/backups/etcd/{name} list-backups"
            ))
        );
        let second = commands(1);
        assert!(
            second[1].ends_with("/etcd/events restore-backup BACKUP-NAME-FROM-LIST"),
            "{second:?}"
        );
        assert_eq!(commands(5), ["kops rolling-update cluster --force --yes"]);
        assert!(restore(&[])[0].commands[0].contains("STATE-STORE"));
    }
}
