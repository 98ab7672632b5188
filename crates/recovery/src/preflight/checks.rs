//! Checks that a restore is safe before anything is changed.

use crate::backup_compatibility::{QuotaFit, check_compatibility, check_quota_fit};
use crate::control_plane::processes;
use crate::diagnosis::{LocalMemberState, PeerState, ProbedPeer};
use crate::error::{RecoveryError, Result, bail, error_context};
use crate::inspect::cluster_identity;
use crate::inspect::node_and_peers::NodeSurvey;
use crate::journal::Journal;
use crate::local_node::LocalNode;
use disk::progress::NoopMonitor;
use disk::regular_file::{decode_text, read_small};
use etcd_client::{MemberClient, parse_url_host};
use host::certificate_check::{ServerCertificateProblem, check_certificate, has_expired};
use host::local_address::is_local_endpoint;
use jiff::Timestamp;
use platform::control_plane::ComponentLauncher;
use policy::metadata::{BackupMetadata, V2_DATA_NOTE};
use restore::recovery_options::ranking::RecoveryOptionSource;
use restore::v2_store::member_uses_v2;
use restore::{DB_FILE, RestoreSource, StoppedMemberState, is_locked};
use std::path::Path;
use text::escape::size;
use text::shell::ShellCommand;

/// Headroom for a WAL replay. WAL segments are 64 MB, and etcd creates new ones.
const REPLAY_HEADROOM_BYTES: u64 = 512 << 20;
/// Headroom for a new member's WAL: two segments at startup, plus its first writes.
const WAL_HEADROOM_BYTES: u64 = 192 << 20;

/// Precedes a list of causes, each of which comes with its own remedy.
const RESTORE_REFUSED: &str = "cannot restore on this node; no changes were made:\n  - ";

/// Formats a failed check for a context in which "no changes were made" does not apply.
pub(crate) fn without_reassurance(error: &RecoveryError) -> String {
    let text = error.to_string();
    text.trim_start_matches(RESTORE_REFUSED)
        .replace("; no changes were made", "")
}

pub(crate) fn check_root() -> Result<()> {
    if !os::node::is_root() {
        bail!(
            "cluster-restore must be run as root because it stops and starts this node's \
         control plane"
        );
    }
    Ok(())
}

/// Runs the checks that are common to all operations.
pub(crate) fn check_node(node: &LocalNode) -> Result<()> {
    check_root()?;
    let etcd = node.etcd_component()?;
    if let ComponentLauncher::Unit(unit) = &etcd.started_by {
        for dir in [Some(node.data_dir()), node.wal_dir().and_then(Path::parent)] {
            // Do not create it: a root-owned directory is useless to a service that has its own
            // user.
            if let Some(dir) = dir
                && !dir.is_dir()
            {
                bail!(
                    "{} does not exist. Create it and set its owner to the user that \
                     {unit}.service runs as, for example:\n  {}",
                    dir.display(),
                    ShellCommand::new("install -d -m 0700 -o etcd -g etcd").arg(dir.display())
                );
            }
        }
    }
    for url in node.peer_urls() {
        if !is_local_endpoint(&url) && !has_own_member(node) {
            bail!(
                "{} sets the peer URL of member {} to {url}. That URL does not match any address \
                 of this node or the peer URL recorded in the data directory. Check whether the \
                 configuration was copied from another node",
                etcd.started_by.name(),
                node.name()
            );
        }
    }
    if is_locked(node.data_dir()) && node.etcd_processes()?.is_empty() {
        bail!(
            "{} is in use by an etcd process that does not match the configuration in {}. Find \
             out how that process was started and stop it",
            node.data_dir().display(),
            etcd.started_by.name()
        );
    }
    Ok(())
}

/// Returns whether etcd runs here with these settings or has run here with these peer URLs. If so,
/// the URLs belong to this node even if they are DNS names or the addresses of a proxy.
fn has_own_member(node: &LocalNode) -> bool {
    let (data_dir, wal_dir) = node.old_data_dirs();
    if is_locked(&data_dir) {
        return node.etcd_processes().is_ok_and(|pids| !pids.is_empty());
    }
    let Ok(old) = StoppedMemberState::read(&data_dir, wal_dir.as_deref()) else {
        return false;
    };
    let mut members = old.facts.membership.iter().flat_map(|list| &list.members);
    members.any(|member| {
        let mut urls = member.peer_urls.clone();
        urls.sort();
        Some(member.id) == old.member_id && urls == node.peer_urls()
    })
}

/// Checks that clients and peers will accept this node's certificates. Returns warnings.
pub(crate) fn check_certificates(node: &LocalNode, now: Timestamp) -> Result<Vec<String>> {
    let member = &node.control_plane.member;
    let mut served = Vec::new();
    let peer_urls = node.peer_urls();
    if let Some(certificate) = &member.certificate {
        served.push((certificate, parse_url_host(&node.located.endpoint)));
    }
    if let Some(certificate) = &member.peer_certificate {
        for url in &peer_urls {
            served.push((certificate, parse_url_host(url)));
        }
    }
    if let Some(server) = &node.control_plane.api_server
        && let Some(certificate) = &server.certificate
    {
        served.push((certificate, parse_url_host(&server.url)));
    }
    let seconds = u64::try_from(now.as_second()).unwrap_or_default();
    let (mut refusals, mut warnings) = (Vec::new(), Vec::new());
    let has_pods = matches!(
        node.etcd_component()?.started_by,
        ComponentLauncher::Manifest(_)
    );
    match expired_kubelet_certificate(Path::new("/"), seconds).filter(|_| has_pods) {
        Some(problem) if processes::is_kubelet_running() => warnings.push(problem),
        Some(problem) => {
            bail!(
                "the control plane would not be able to start; no changes were made:\n  - {problem}"
            )
        }
        None => {}
    }
    for (certificate, host) in served {
        match check_certificate(certificate, host, seconds) {
            None => {}
            Some(ServerCertificateProblem::Refused(problem)) => refusals.push(problem),
            Some(ServerCertificateProblem::Unknown(problem)) => warnings.push(problem),
        }
    }
    if refusals.is_empty() {
        Ok(warnings)
    } else {
        bail!(
            "found invalid certificates that would make etcd or the API server unreachable; no \
             changes were made:\n  - {}\nRenew the certificates first (on kubeadm, run `kubeadm \
             certs renew all`)",
            refusals.join("\n  - ")
        )
    }
}

/// A kubelet with an expired client certificate and no bootstrap kubeconfig exits before it starts
/// any static pod (`LoadClientConfig` in `pkg/kubelet/certificate/bootstrap/bootstrap.go`).
/// `kubeadm certs renew all` skips this certificate; the steps are from kubeadm's troubleshooting
/// guide, "Kubelet client certificate rotation fails".
fn expired_kubelet_certificate(root: &Path, now_seconds: u64) -> Option<String> {
    const KUBECONFIG: &str = "/etc/kubernetes/kubelet.conf";
    const BOOTSTRAP: &str = "/etc/kubernetes/bootstrap-kubelet.conf";
    const CERTIFICATE: &str = "/var/lib/kubelet/pki/kubelet-client-current.pem";
    const MAX_BYTES: u64 = 1 << 20;
    let on_node = |path: &str| root.join(path.trim_start_matches('/'));
    let kubeconfig = read_small(&on_node(KUBECONFIG), MAX_BYTES).ok()?;
    let is_needed = decode_text(kubeconfig).contains(CERTIFICATE) && !on_node(BOOTSTRAP).exists();
    (is_needed && has_expired(on_node(CERTIFICATE).to_str()?, now_seconds)).then(|| {
        let remove = ShellCommand::new("rm /var/lib/kubelet/pki/kubelet-client*");
        let renew = ShellCommand::new("kubeadm kubeconfig user")
            .option("--org", "system:nodes")
            .option("--client-name", "system:node:NODE")
            .redirect(KUBECONFIG);
        format!(
            "the kubelet will fail the next time it starts because its client certificate \
             {CERTIFICATE} has expired. `kubeadm certs renew all` does not renew this \
             certificate. To replace it, run `{remove}` and `{renew}` (where NODE is this \
             node's name), then restart the kubelet"
        )
    })
}

/// Checks that the previous cluster is gone. The journal lists the members that the user has
/// confirmed are fenced or destroyed.
pub(crate) fn check_peers(survey: &NodeSurvey, journal: &Journal) -> Result<()> {
    if let LocalMemberState::Quorum { .. } = survey.facts.member {
        bail!(
            "cannot restore: etcd is running on this node and the cluster has quorum; no \
             changes were made.\nTo revert the cluster to an earlier state:\n  1. Back up the \
             current state with `etcd-lifeboat backup`.\n  2. Run `etcd-lifeboat \
             cluster-restore --stand-down` on every control-plane node, ending with this \
             one.\n  3. Retry the restore."
        );
    }
    if let LocalMemberState::Unknown { problem } = &survey.facts.member {
        bail!(
            "cannot determine whether etcd on this node has quorum: {problem}; no changes were \
             made. If etcd requires authentication, pass --user"
        );
    }
    check_other_members(survey, journal).map_err(error_context("cannot restore"))?;
    let peers = &survey.facts.peers;
    let known: Vec<_> = peers.iter().map(|peer| peer.name.as_str()).collect();
    let mut without = journal.without.iter();
    if let Some(unknown) = without.find(|name| !peers.iter().any(|peer| peer.is_called(name))) {
        let known = if known.is_empty() {
            "no other members are known".to_string()
        } else {
            format!("the other members are {}", known.join(", "))
        };
        bail!("--without {unknown}: no such peer; {known}");
    }
    Ok(())
}

/// Like [`check_peers`], but skips the local member, which may already be in the restored cluster.
pub(crate) fn check_other_members(survey: &NodeSurvey, journal: &Journal) -> Result<()> {
    let is_foreign = |peer: &&ProbedPeer| {
        // The peer may have joined the restored cluster while this restore was paused.
        let is_ours = survey.is_member_of(&peer.name, journal.cluster_id.as_deref());
        !is_ours && !is_co_restored(journal, peer)
    };
    let peers: Vec<_> = survey.facts.peers.iter().filter(is_foreign).collect();
    let in_state = |state| {
        let names = peers.iter().filter(move |peer| peer.state == state);
        names.map(|peer| peer.name.as_str()).collect::<Vec<_>>()
    };
    let quorum = in_state(PeerState::Quorum);
    if !quorum.is_empty() {
        bail!(
            "a cluster with quorum is running on {}; no changes were made. To join this node to \
             that cluster, run `etcd-lifeboat cluster-restore --join`",
            quorum.join(", ")
        );
    }
    let answers = [in_state(PeerState::Reset), in_state(PeerState::Answers)].concat();
    if !answers.is_empty() {
        bail!(
            "etcd is still running on {}; no changes were made. To avoid split brain, first \
             run `etcd-lifeboat cluster-restore --stand-down` on every node that is still \
             running etcd",
            answers.join(", ")
        );
    }
    let known: Vec<_> = peers.iter().map(|peer| peer.name.as_str()).collect();
    let is_listed = |peer: &ProbedPeer| journal.without.iter().any(|given| peer.is_called(given));
    let missing = peers.iter().filter(|peer| !is_listed(peer));
    let missing: Vec<_> = missing.map(|peer| peer.name.as_str()).collect();
    if !missing.is_empty() {
        let members = peers.len() + 1;
        let quorum = members / 2 + 1;
        let danger = if missing.len() >= quorum {
            " These members can form a quorum without this node, so the original cluster \
             may still be running behind a network partition."
        } else {
            ""
        };
        bail!(
            "the following members are not responding but could come back online: \
             {}.{danger}\nTo avoid split brain, make sure that each one is permanently gone or \
             has been fenced with `etcd-lifeboat cluster-restore --stand-down`. Then confirm \
             this by retrying with {}",
            missing.join(", "),
            ShellCommand::fragment().option("--without", known.join(","))
        );
    }
    Ok(())
}

/// Checks that this member has never run in the cluster that a multi-member restore creates.
/// Restoring it again would discard writes that it has acknowledged.
pub(crate) async fn check_not_already_member(
    node: &LocalNode,
    survey: &NodeSurvey,
    cluster_id: u64,
) -> Result<()> {
    let archived = node.journal_file.list_archived();
    let id = format!("{cluster_id:x}");
    let has_run = archived
        .iter()
        .any(|journal| !journal.is_undone && journal.cluster_id.as_ref() == Some(&id));
    let mut is_known = false;
    let own_urls = node.peer_urls();
    for endpoint in survey.with_quorum() {
        if endpoint.cluster_id != cluster_id {
            continue;
        }
        let member = MemberClient::connect(&node.connection_to(&endpoint.url)).await?;
        // A member that has never started has published no client URLs.
        is_known |= member.members().await?.iter().any(|peer| {
            let is_own = peer.peer_urls.iter().any(|url| own_urls.contains(url));
            is_own && !peer.client_urls.is_empty()
        });
    }
    if has_run || is_known {
        bail!(
            "cannot restore: this node has already run as a member of the restored cluster \
             ({id}); no changes were made. Restoring it again would discard committed \
             writes.\nTo rejoin the cluster, run:\n  etcd-lifeboat cluster-restore --join\nIf no \
             other member is healthy, repeat the restore on all nodes to create a new cluster. \
             When you do, omit --restore-id on the first node so that a new ID is generated."
        );
    }
    Ok(())
}

/// Returns whether `peer` is restored together with this member and has not formed a cluster yet.
fn is_co_restored(journal: &Journal, peer: &ProbedPeer) -> bool {
    let is_expected = match peer.state {
        // A member does not report its cluster ID while it waits for the others.
        PeerState::Stopped | PeerState::Answers => true,
        // A peer with quorum is recognized by its cluster ID instead.
        PeerState::Quorum | PeerState::Reset => false,
        // The peer may be running behind a network partition.
        PeerState::Unreachable => false,
    };
    is_expected && journal.is_restored_with(&peer.name, &peer.urls)
}

/// Checks the space and the quota for a restore of this node's own member. Returns warnings.
pub(crate) fn check_disk(node: &LocalNode, source: &RecoveryOptionSource) -> Result<Vec<String>> {
    let data_dir = node.old_data_dirs().0;
    if *source == RecoveryOptionSource::Database {
        check_space_for_member(node, db_bytes(&data_dir))?;
    } else {
        check_space_for_replay(node, &data_dir)?;
    }
    let quota = check_quota(node, db_bytes(&data_dir))?;
    Ok(quota.into_iter().chain(v2_warning(node, None)).collect())
}

/// Checks the space and the quota for a restore of `source`. Returns warnings.
pub(crate) fn check_source(node: &LocalNode, source: &RestoreSource) -> Result<Vec<String>> {
    // If the data cannot be read, verification reports why.
    let db_bytes = source
        .restored_bytes(&NoopMonitor)
        .unwrap_or(source.data_bytes);
    check_space_for_member(node, db_bytes)?;
    let quota = check_quota(node, db_bytes)?;
    let v2 = v2_warning(node, source.record.as_ref());
    Ok(quota.into_iter().chain(v2).collect())
}

fn v2_warning(node: &LocalNode, backup: Option<&BackupMetadata>) -> Option<String> {
    let (data_dir, wal_dir) = node.old_data_dirs();
    let mut notes = backup.iter().flat_map(|backup| &backup.not_backed_up);
    let is_used =
        notes.any(|note| note == V2_DATA_NOTE) || member_uses_v2(&data_dir, wal_dir.as_deref());
    is_used.then(|| {
        "data was written through the legacy etcd v2 API, and the restored cluster will have none \
         of it. Applications that use the v2 API must recreate their keys"
            .into()
    })
}

fn db_bytes(data_dir: &Path) -> u64 {
    std::fs::metadata(data_dir.join(DB_FILE)).map_or(0, |db| db.len())
}

/// Checks that a database of this size fits the quota. Returns a warning if it is nearly full.
pub(crate) fn check_quota(node: &LocalNode, db_bytes: u64) -> Result<Option<String>> {
    let quota = node.control_plane.member.quota_backend_bytes.as_deref();
    match check_quota_fit(db_bytes, quota) {
        QuotaFit::Fits => Ok(None),
        QuotaFit::NearlyFull(text) => Ok(Some(text)),
        QuotaFit::Exceeded(text) => bail!("{RESTORE_REFUSED}{text}"),
    }
}

/// Checks for space for the new member and for a copy of `data_dir` in which to replay the WAL.
pub(crate) fn check_space_for_replay(node: &LocalNode, data_dir: &Path) -> Result<()> {
    let needed_bytes = db_bytes(data_dir)
        .saturating_mul(2)
        .saturating_add(REPLAY_HEADROOM_BYTES);
    check_space(node.data_dir(), needed_bytes)
}

/// Checks for space to build and start a new member alongside the old one.
pub(crate) fn check_space_for_member(node: &LocalNode, member_bytes: u64) -> Result<()> {
    if let Some(wal_dir) = node.wal_dir() {
        check_space(wal_dir, WAL_HEADROOM_BYTES)?;
    }
    check_space(
        node.data_dir(),
        member_bytes.saturating_add(WAL_HEADROOM_BYTES),
    )
}

fn check_space(dir: &Path, needed_bytes: u64) -> Result<()> {
    // The directory may not exist yet, so use its nearest existing ancestor.
    let mut existing = dir.ancestors().filter(|dir| dir.exists());
    let path = existing.next().unwrap_or(dir);
    let space = os::fs::space(path).map_err(error_context("cannot determine free space"))?;
    let free_bytes = space.free_bytes;
    if needed_bytes > free_bytes {
        bail!(
            "not enough free space in {} ({} available, {} required); no changes were made. \
             The new database and WAL must fit alongside the existing data. Free up space \
             and try again",
            dir.display(),
            size(free_bytes),
            size(needed_bytes)
        );
    }
    Ok(())
}

/// Checks that the backup is compatible with this node. Returns warnings.
pub(crate) async fn check_backup(
    node: &LocalNode,
    survey: &NodeSurvey,
    source: &RestoreSource,
    journal: &Journal,
    now: Timestamp,
) -> Result<Vec<String>> {
    // A plan has compared the histories of all nodes, and told the user what it replaces.
    let is_planned = journal.plan.is_some();
    let issues = check_compatibility(
        &cluster_identity::node_fingerprint(node, &survey.facts.member, survey.old.as_ref()).await,
        &cluster_identity::backup_fingerprint(node, source, !is_planned)?,
    );
    let mut refusals = issues.refusals;
    let mut warnings = issues.warnings;
    warnings.extend(check_certificates(node, now)?);
    warnings.extend(check_source(node, source)?);
    if let Some(record) = &source.record
        && record.finished_at > now
    {
        refusals.push(format!(
            "the system clock ({now}) is behind the backup's timestamp ({}). Correct the clock \
             before restoring, because certificates and leases depend on it",
            record.finished_at
        ));
    }
    if let (Some(best), Some(record)) = (&survey.facts.backup, &source.record)
        && best.revision > record.snapshot.revision
        && !is_planned
    {
        warnings.push(format!(
            "a newer verified backup exists: {} (revision {})",
            best.name, best.revision
        ));
    }
    if let Some(old) = &survey.old {
        if let Some(target) = &old.facts.downgrade {
            warnings.push(format!(
                "a downgrade to etcd {target} was in progress on this node; it will not resume \
                 after the restore"
            ));
        }
        if old.facts.has_no_space {
            warnings.push(
                "this node's existing database exceeded its quota (NOSPACE alarm); the restored \
                 database may fill up too unless you fix the cause"
                    .into(),
            );
        }
    }
    if refusals.is_empty() {
        Ok(warnings)
    } else {
        bail!("{RESTORE_REFUSED}{}", refusals.join("\n  - "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_support::pki::{CertificateAuthority, CertificateSubject};

    #[test]
    fn expired_kubelet_certificate_matters_only_if_used() {
        const NOW: u64 = 1_800_000_000;
        const YEAR_4100: u64 = 67_200_000_000;
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let (certificate, key) = CertificateAuthority::new().issue(CertificateSubject {
            name: "system:node:node1",
            organization: Some("system:nodes"),
            hosts: &[],
        });
        let pem = "var/lib/kubelet/pki/kubelet-client-current.pem";
        write(pem, &(certificate + &key));
        let problem = |now| expired_kubelet_certificate(root.path(), now);
        write("etc/kubernetes/kubelet.conf", "client-certificate-data: x");
        assert_eq!(problem(YEAR_4100), None);
        write(
            "etc/kubernetes/kubelet.conf",
            &format!("client-certificate: /{pem}"),
        );
        assert_eq!(problem(NOW), None);
        assert!(
            problem(YEAR_4100)
                .unwrap()
                .contains("kubeadm kubeconfig user")
        );
        write("etc/kubernetes/bootstrap-kubelet.conf", "");
        assert_eq!(problem(YEAR_4100), None);
    }
}
