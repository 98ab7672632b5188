//! Builds restore instructions for k3s and RKE2, which reset the cluster to a single server, either
//! from a snapshot or from that server's data.
//!
//! Checked against:
//!
//! - k3s-io/docs: `docs/cli/etcd-snapshot.md` (commit 1097d66)
//! - rancher/rke2-docs: `docs/datastore/backup_restore.md`, `docs/install/ha.md` (commit 9477b7b)
//! - k3s-io/k3s: `pkg/cli/server/server.go`, `pkg/cluster/bootstrap.go`
//! - rancher/rke2: `bundle/bin/rke2-killall.sh` (commit 6ce1a80)

use super::ManualStep;
use platform::rancher::RancherServerConfig;
use text::shell::ShellCommand;

/// The data that the restored cluster starts from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RancherRestoreSource<'a> {
    /// The arguments of `restore` that select a backup and a recovery point.
    Backup(&'a ShellCommand),
    /// The server's own data directory.
    Disk,
}

/// Returns the steps for restoring one server and rejoining the rest. `first` and `others` describe
/// those servers to the user.
#[must_use]
pub fn restore(
    server: &RancherServerConfig,
    source: RancherRestoreSource<'_>,
    first: &str,
    others: &str,
) -> Vec<ManualStep> {
    let unit = server.unit;
    let mut steps = vec![stop(server)];
    let mut command = server.reset_command();
    let mut intro = format!("On {first}");
    if let RancherRestoreSource::Backup(backup) = source {
        steps.push(ManualStep {
            text: format!(
                "On {first}, convert the backup to a snapshot file. The command also bumps \
                 the revision so that Kubernetes clients refresh their caches after the \
                 restore:"
            ),
            commands: vec![
                ShellCommand::new("raised=$(etcd-lifeboat restore")
                    .append(backup.clone())
                    .flag("--replaces-cluster --bump-revision auto --to-snapshot /root")
                    .pipe(ShellCommand::new("head -n 1)"))
                    .into(),
            ],
        });
        intro = "On the same server".into();
        // If a bucket is configured, the server would otherwise look for the path there.
        command += " --cluster-reset-restore-path=\"${raised:?}\" --etcd-s3=false";
    }
    steps.push(ManualStep {
        text: format!("{intro}, reset the cluster{}", reset_prerequisites(server)),
        commands: vec![command],
    });
    let reminder = if server.join_files.is_empty() {
        ""
    } else {
        ". Do not add the `server` setting back until the other servers have rejoined"
    };
    steps.push(ManualStep {
        text: format!(
            "Wait for the reset to finish, then start the service on the same server{reminder}:"
        ),
        commands: vec![ShellCommand::new("systemctl start").arg(unit).into()],
    });
    // Rejoining moves the data directory aside, which must never happen on the only server.
    if !others.is_empty() {
        steps.push(rejoin(server, &format!("{others}, one at a time")));
    }
    steps
}

/// Returns the steps for rejoining a failed server to a healthy cluster. `server` must hold the
/// address of a healthy server.
#[must_use]
pub fn replace_member(server: &RancherServerConfig) -> Vec<ManualStep> {
    let kubectl = match server.name {
        "rke2" => "/var/lib/rancher/rke2/bin/kubectl --kubeconfig /etc/rancher/rke2/rke2.yaml",
        _ => "k3s kubectl",
    };
    vec![
        ManualStep::new(
            "Check this server's logs and try restarting the service. If that does not fix the \
             problem, remove this node from the cluster by running the following on a healthy \
             server:",
            &[&ShellCommand::new(kubectl)
                .literal("delete node FAILED-NODE-NAME")
                .to_string()],
        ),
        stop_one(server, "this server"),
        rejoin(server, "this server"),
    ]
}

/// Returns the step that stops etcd on a single server, which must precede [`rejoin`].
pub(super) fn stop_one(server: &RancherServerConfig, node: &str) -> ManualStep {
    let pods = match server.name {
        "rke2" => " and all of its pods",
        _ => "",
    };
    ManualStep {
        text: format!("On {node}, stop the service{pods}:"),
        ..stop(server)
    }
}

fn stop(server: &RancherServerConfig) -> ManualStep {
    let stop = ShellCommand::new("systemctl stop")
        .arg(server.unit)
        .to_string();
    if server.name != "rke2" {
        return ManualStep::new("On every server, stop the service:", &[&stop]);
    }
    let data_dir = (!server.has_default_data_dir()).then_some(&server.data_dir);
    let kill_all = ShellCommand::fragment()
        .options("RKE2_DATA_DIR=", data_dir)
        .literal("rke2-killall.sh");
    ManualStep::new(
        "On every server, stop the service and run rke2-killall.sh. Stopping the service \
         alone leaves etcd running. The script kills etcd and every other pod on the server:",
        &[&stop, &kill_all.to_string()],
    )
}

/// Describes the prerequisites of the reset, which refuses to run while `server` is configured.
fn reset_prerequisites(server: &RancherServerConfig) -> String {
    let mut text = match server.join_files.as_slice() {
        [] => String::new(),
        files => format!(
            ". The reset fails if `server` is set, so first remove that setting from {}",
            files.join(" and ")
        ),
    };
    if server.has_unit_variables {
        text += &format!(
            ". The command runs outside systemd, so you must first export the Environment= \
             variables defined in {}.service",
            server.unit
        );
    }
    text + ":"
}

/// Returns the step that rejoins a server with an empty database. Without `server` and a token in
/// its configuration (the first server has neither), it would start its own empty cluster.
#[must_use]
pub fn rejoin(server: &RancherServerConfig, others: &str) -> ManualStep {
    let RancherServerConfig {
        name,
        unit,
        data_dir,
        ..
    } = server;
    let port = if *name == "rke2" { 9345 } else { 6443 };
    let address = server.address.as_deref();
    let address = address.unwrap_or("RESTORED-SERVER-ADDRESS");
    let config_dir = format!("/etc/rancher/{name}/config.yaml.d");
    let db = format!("{data_dir}/server/db");
    let write_config = ShellCommand::new(r"printf 'server: %s\ntoken-file: %s\n'")
        .arg(format!("https://{address}:{port}"))
        .arg(format!("{data_dir}/server/token"))
        .redirect(format!("{config_dir}/99-join.yaml"));
    let move_db = ShellCommand::new("mv")
        .arg(&db)
        .arg(&db)
        .suffix(".$(date +%s)");
    ManualStep {
        text: format!(
            "To rejoin the cluster, run the following on {others}. The commands move the old etcd \
             data aside and add a `server` setting that points to a healthy server. Without \
             that setting, the node would start a new, empty cluster instead of rejoining:"
        ),
        commands: vec![
            ShellCommand::new("mkdir -p").arg(config_dir).into(),
            write_config.into(),
            move_db
                .and(ShellCommand::new("systemctl start").arg(unit))
                .into(),
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform::Platform;

    fn commands(steps: &[ManualStep]) -> Vec<&str> {
        let commands = steps.iter().flat_map(|step| &step.commands);
        commands.map(String::as_str).collect()
    }

    /// Checked against the sources listed in the module documentation.
    #[test]
    fn rke2_steps_never_start_a_second_cluster() {
        let address = Some("10.0.0.1".to_string());
        let mut server = RancherServerConfig::with_defaults(Platform::Rke2, address).unwrap();
        let steps = restore(
            &server,
            RancherRestoreSource::Backup(&ShellCommand::fragment().arg("/backups/a")),
            "node1",
            "node2, node3",
        );
        assert_eq!(
            commands(&steps),
            [
                "systemctl stop rke2-server",
                "rke2-killall.sh",
                "raised=$(etcd-lifeboat restore /backups/a --replaces-cluster --bump-revision auto --to-snapshot /root | head -n 1)",
                "rke2 server --cluster-reset --cluster-reset-restore-path=\"${raised:?}\" --etcd-s3=false",
                "systemctl start rke2-server",
                "mkdir -p /etc/rancher/rke2/config.yaml.d",
                r"printf 'server: %s\ntoken-file: %s\n' https://10.0.0.1:9345 /var/lib/rancher/rke2/server/token > /etc/rancher/rke2/config.yaml.d/99-join.yaml",
                "mv /var/lib/rancher/rke2/server/db /var/lib/rancher/rke2/server/db.$(date +%s) && systemctl start rke2-server",
            ]
        );
        assert!(steps[0].text.contains("kills etcd and every other pod"));
        // The script looks for the pods in the data directory.
        server.data_dir = "/data/rke2".into();
        let steps = restore(&server, RancherRestoreSource::Disk, "node1", "the others");
        assert_eq!(
            commands(&steps)[1],
            "RKE2_DATA_DIR=/data/rke2 rke2-killall.sh"
        );
        assert_eq!(commands(&steps)[2], "rke2 server --cluster-reset");
    }

    #[test]
    fn single_server_has_no_rejoin_step() {
        let server = RancherServerConfig::with_defaults(Platform::K3s, None).unwrap();
        let steps = restore(
            &server,
            RancherRestoreSource::Backup(&ShellCommand::fragment().arg("latest")),
            "node1",
            "",
        );
        assert_eq!(commands(&steps).last().unwrap(), &"systemctl start k3s");
    }

    #[test]
    fn reset_drops_join_settings() {
        let mut server = RancherServerConfig::with_defaults(Platform::K3s, None).unwrap();
        server.command =
            "/usr/local/bin/k3s server --server https://a:6443 --flannel-backend=none".into();
        server.has_join_variable = true;
        server.join_files = vec!["/etc/rancher/k3s/config.yaml".into()];
        let steps = restore(&server, RancherRestoreSource::Disk, "node1", "the others");
        assert_eq!(
            steps[1].commands,
            ["unset K3S_URL; /usr/local/bin/k3s server --flannel-backend=none --cluster-reset"]
        );
        assert!(
            steps[1].text.contains(
                "`server` is set, so first remove that setting from /etc/rancher/k3s/config.yaml"
            ),
            "{}",
            steps[1].text
        );
        assert!(steps[2].text.contains("add the `server` setting back"));
        assert!(steps[3].commands[1].contains("https://RESTORED-SERVER-ADDRESS:6443"));
    }
}
