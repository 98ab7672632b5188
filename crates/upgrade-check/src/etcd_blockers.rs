//! Finds problems that keep the next etcd version from starting (etcd-io/website:
//! `content/en/docs/v3.6/upgrades/upgrade_3_6.md`, `v3.7/upgrades/upgrade_3_7.md`, and
//! `content/en/blog/2025`).

use crate::finding::{
    ETCD_DOWNGRADE, ETCD_LEARNERS, ETCD_PATCH_RELEASE, ETCD_REMOVED_MEMBERS, ETCD_V2_DATA,
    FindingCertainty, NameSample, UpgradeFinding,
};
use crate::upgrade_path::{Distribution, InstallsEtcd, Upgrade};
use crate::version::EtcdVersion;
use text::shell::ShellCommand;

/// The first release that repairs the database's member list at startup.
const FIRST_WITH_MEMBER_REPAIR: &str = "3.5.26";
/// The latest kubeadm images of these releases in registry.k8s.io.
const IMAGE_3_5: &str = "3.5.32-0";
const IMAGE_3_6: &str = "3.6.13-0";
const MIN_VERSION_FOR_3_7: EtcdVersion = EtcdVersion([3, 6, 11]);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EtcdMemberSummary {
    pub id: u64,
    pub name: String,
    pub is_learner: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EtcdCheckInput {
    /// The version of this node's member.
    pub version: Option<String>,
    /// The members that etcd reports. 3.5 reads them from the v2 store, which snapshots lack.
    pub listed: Option<Vec<EtcdMemberSummary>>,
    /// The members in the database, which etcd 3.6 treats as authoritative.
    pub stored: Option<Vec<EtcdMemberSummary>>,
    /// The target version of a pending downgrade.
    pub downgrade: Option<String>,
    /// Whether the v2 store contains user data.
    pub has_v2_data: bool,
}

impl EtcdCheckInput {
    pub(crate) fn findings(&self, upgrade: &Upgrade, node: &str, out: &mut Vec<UpgradeFinding>) {
        if let Some(version) = &self.downgrade {
            out.push(downgrade_finding(version, upgrade, node));
        }
        let installs_3_6 = upgrade.installs_etcd((3, 6));
        if let (Some(listed), Some(stored)) = (&self.listed, &self.stored)
            && installs_3_6 != InstallsEtcd::No
            && !listed.is_empty()
        {
            out.extend(removed_members_finding(
                listed,
                stored,
                installs_3_6,
                upgrade,
            ));
            out.extend(learners_finding(listed, stored, installs_3_6, upgrade));
        }
        if self.has_v2_data && installs_3_6 != InstallsEtcd::No {
            out.push(v2_data_finding(installs_3_6, upgrade));
        }
        let is_single_member = self.listed.as_ref().is_none_or(|members| members.len() < 2);
        if let Some(version) = upgrade.etcd
            && version.minor() == (3, 6)
            && version < MIN_VERSION_FOR_3_7
            && upgrade.installs_etcd((3, 7)) == InstallsEtcd::Yes
            && !is_single_member
        {
            out.push(UpgradeFinding {
                problem: format!(
                    "Members are running etcd {version}. The etcd upgrade guide requires \
                     {MIN_VERSION_FOR_3_7} or later on all members before any of them is \
                     upgraded to 3.7."
                ),
                advice: update_advice(upgrade, "3.6", &MIN_VERSION_FOR_3_7.to_string()),
                commands: set_image_commands(upgrade, "3[.]6", IMAGE_3_6),
                ..UpgradeFinding::warning(ETCD_PATCH_RELEASE, format!("etcd {version}"))
            });
        }
    }
}

fn downgrade_finding(version: &str, upgrade: &Upgrade, node: &str) -> UpgradeFinding {
    UpgradeFinding {
        problem: format!(
            "The cluster has a pending downgrade to etcd {version}. Newer etcd versions will not \
             start until the downgrade is canceled."
        ),
        advice: "Cancel the downgrade.".into(),
        commands: vec![etcdctl(upgrade, node).literal("downgrade cancel").into()],
        ..UpgradeFinding::blocker(ETCD_DOWNGRADE, "etcd")
    }
}

/// Starts an etcdctl command, which runs in the etcd pod if kubeadm manages etcd.
pub(crate) fn etcdctl(upgrade: &Upgrade, node: &str) -> ShellCommand {
    match upgrade.distribution {
        Distribution::Kubeadm { has_etcd: true } => {
            ShellCommand::new("kubectl -n kube-system exec")
                .arg(format!("etcd-{node}"))
                .literal("-- etcdctl --endpoints=https://127.0.0.1:2379")
                .literal("--cacert=/etc/kubernetes/pki/etcd/ca.crt")
                .literal("--cert=/etc/kubernetes/pki/etcd/server.crt")
                .literal("--key=/etc/kubernetes/pki/etcd/server.key")
        }
        _ => ShellCommand::new("etcdctl"),
    }
}

/// Reports v2 data. Deleted keys remain in the Raft snapshot until etcd writes the next one
/// (etcd-io/etcd 3.5: `server/etcdserver/server.go`, `assertNoV2StoreContent`).
fn v2_data_finding(installs: InstallsEtcd, upgrade: &Upgrade) -> UpgradeFinding {
    let (caveat, _, blocks) = severity_for(installs);
    UpgradeFinding {
        blocks,
        certainty: match installs {
            InstallsEtcd::Unknown => FindingCertainty::Possible,
            _ => FindingCertainty::Certain,
        },
        problem: format!(
            "The legacy etcd v2 store contains user data, which prevents etcd 3.6 from \
             starting (\"detected disallowed custom content in v2store\"). This data is not \
             included in any backup.{caveat}"
        ),
        advice: "List the v2 keys by running the command below on a control-plane node (etcd must \
            be running with --enable-v2). Identify the application that owns them, migrate \
            its data, and delete the keys. Then restart each member once with --snapshot-count=1 \
            to purge the deleted keys from its Raft snapshot. Verify the result with \
            `etcdutl check v2store`.".into(),
        // kubeadm's etcd image has no tool for setting `ETCDCTL_API`, so use curl.
        commands: match upgrade.distribution {
            Distribution::Kubeadm { has_etcd: true } => vec![
                "sudo curl --cacert /etc/kubernetes/pki/etcd/ca.crt --cert /etc/kubernetes/pki/etcd/server.crt --key /etc/kubernetes/pki/etcd/server.key 'https://127.0.0.1:2379/v2/keys/?recursive=true'".into(),
            ],
            _ => vec!["ETCDCTL_API=2 etcdctl ls --recursive".into()],
        },
        ..UpgradeFinding::blocker(ETCD_V2_DATA, "etcd")
    }
}

fn severity_for(installs: InstallsEtcd) -> (&'static str, FindingCertainty, bool) {
    match installs {
        InstallsEtcd::Unknown => (
            " The target etcd version could not be determined. This finding applies only if the \
             upgrade installs etcd 3.6.",
            FindingCertainty::Possible,
            false,
        ),
        _ => ("", FindingCertainty::Likely, true),
    }
}

fn removed_members_finding(
    listed: &[EtcdMemberSummary],
    stored: &[EtcdMemberSummary],
    installs: InstallsEtcd,
    upgrade: &Upgrade,
) -> Option<UpgradeFinding> {
    let mut removed = NameSample::default();
    for member in stored {
        if !listed.iter().any(|known| known.id == member.id) {
            removed.add(format_args!(
                "{:x} ({})",
                member.id,
                display_name(&member.name)
            ));
        }
    }
    let (caveat, certainty, blocks) = severity_for(installs);
    (removed.count > 0).then(|| UpgradeFinding {
        blocks,
        certainty,
        problem: format!(
            "The etcd database still lists {} that {} removed from the cluster: {removed}. etcd \
             3.6 will re-add removed members, which can cause quorum loss.{caveat}",
            removed.pluralize("a member", "members"),
            removed.pluralize("was", "were"),
        ),
        advice: update_advice(upgrade, "3.5", FIRST_WITH_MEMBER_REPAIR),
        commands: set_image_commands(upgrade, "3[.]5", IMAGE_3_5),
        ..UpgradeFinding::blocker(ETCD_REMOVED_MEMBERS, "etcd")
    })
}

/// Reports voters that are stored as learners. With only one, etcd 3.6 starts and promotes it.
fn learners_finding(
    listed: &[EtcdMemberSummary],
    stored: &[EtcdMemberSummary],
    installs: InstallsEtcd,
    upgrade: &Upgrade,
) -> Option<UpgradeFinding> {
    let mut misrecorded = NameSample::default();
    for member in stored.iter().filter(|member| member.is_learner) {
        let known = listed.iter().find(|known| known.id == member.id);
        if known.is_some_and(|known| !known.is_learner) {
            misrecorded.add(display_name(&member.name));
        }
    }
    let (caveat, certainty, blocks) = severity_for(installs);
    (misrecorded.count > 1).then(|| UpgradeFinding {
        blocks,
        certainty,
        problem: format!(
            "The etcd database lists {misrecorded} as learners, but they are actually voting members. \
             etcd 3.6 refuses to start with more than one learner (\"too many learner members \
             in cluster\").{caveat}"
        ),
        advice: update_advice(upgrade, "3.5", FIRST_WITH_MEMBER_REPAIR),
        commands: set_image_commands(upgrade, "3[.]5", IMAGE_3_5),
        ..UpgradeFinding::blocker(ETCD_LEARNERS, "etcd")
    })
}

fn display_name(name: &str) -> &str {
    if name.is_empty() { "unnamed" } else { name }
}

fn update_advice(upgrade: &Upgrade, minor: &str, version: &str) -> String {
    let steps = match upgrade.distribution {
        Distribution::Kubeadm { has_etcd: true } => {
            "Run the following on one control-plane node at a time, and wait for etcd to \
             become healthy before moving on to the next node"
        }
        // The last releases with etcd 3.5, according to their release notes.
        Distribution::K3s | Distribution::Rke2 if minor == "3.5" => {
            "To do so, upgrade k3s or RKE2 to v1.33.9 on all servers"
        }
        _ => "Update one member at a time, waiting for each to become healthy",
    };
    let reason = match minor {
        "3.5" => ", which repairs the member list at startup",
        _ => "",
    };
    format!(
        "Before upgrading Kubernetes, update etcd to {version} or a later {minor} release{reason}. \
         {steps}."
    )
}

fn set_image_commands(upgrade: &Upgrade, minor: &str, tag: &str) -> Vec<String> {
    match upgrade.distribution {
        Distribution::Kubeadm { has_etcd: true } => vec![
            ShellCommand::new("sudo sed -i")
                .arg(format!("s#/etcd:{minor}[.][0-9]*-[0-9]*#/etcd:{tag}#"))
                .literal("/etc/kubernetes/manifests/etcd.yaml")
                .into(),
        ],
        _ => Vec::new(),
    }
}
