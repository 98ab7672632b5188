//! Assesses what stolen credentials can do to off-site backups, and generates commands that protect
//! them. Performs no I/O.

use crate::format::{OffsiteRetention, ROOT, RetentionClass};
use crate::lifecycle_rules::{expiration_days, rule_name_for};
use crate::store::{BucketProtocol, StoreError, StoreUrl};
use ::object_store::path::Path;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use text::manual_steps::ManualStep;
use text::shell::ShellCommand;

/// The outcome of attempting an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PermissionTestResult {
    Allowed,
    Denied,
    /// The request failed for a reason other than permissions.
    Unknown(String),
}

impl PermissionTestResult {
    pub(crate) fn from_result<T>(result: &Result<T, StoreError>) -> Self {
        match result {
            Ok(_) => PermissionTestResult::Allowed,
            Err(StoreError::Refused { .. }) => PermissionTestResult::Denied,
            Err(error) => PermissionTestResult::Unknown(error.to_string()),
        }
    }

    /// An unknown outcome counts as permitted.
    fn is_refused(&self) -> bool {
        *self == PermissionTestResult::Denied
    }
}

/// The destructive operations that the credentials permit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CredentialAudit {
    /// An overwrite without `If-None-Match`.
    pub overwrites: PermissionTestResult,
    pub removes: PermissionTestResult,
    /// `None` if the store is not versioned.
    pub removes_versions: Option<PermissionTestResult>,
    /// `None` if the store does not support or enforce object locks.
    pub bypasses_locks: Option<PermissionTestResult>,
}

/// The worst damage that stolen credentials can cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StolenCredentialImpact {
    /// Backups can only be added.
    None,
    /// Backups can be deleted or overwritten, but older versions remain recoverable.
    Hidden,
    Destroyed,
}

impl CredentialAudit {
    pub fn worst_case(&self) -> StolenCredentialImpact {
        let removes_versions = self.removes_versions.as_ref();
        let can_only_add = self.overwrites.is_refused() && self.removes.is_refused();
        match removes_versions.map(PermissionTestResult::is_refused) {
            Some(false) => StolenCredentialImpact::Destroyed,
            _ if can_only_add => StolenCredentialImpact::None,
            Some(true) => StolenCredentialImpact::Hidden,
            None => StolenCredentialImpact::Destroyed,
        }
    }
}

/// The S3 implementations that need different commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum S3Implementation {
    Amazon,
    MinIo,
    /// Policies identify a user by access key (versitygw, auth/bucket_policy_principals.go).
    Versity,
    /// Ceph and others that use the AWS CLI. Their bucket policies have no condition for
    /// `If-None-Match`: <https://docs.ceph.com/en/latest/radosgw/bucketpolicy/>
    Other,
}

impl S3Implementation {
    fn from_server_header(name: Option<&str>) -> Self {
        match name {
            Some("AmazonS3") => S3Implementation::Amazon,
            Some(name) if name.starts_with("MinIO") => S3Implementation::MinIo,
            Some("VERSITYGW") => S3Implementation::Versity,
            _ => S3Implementation::Other,
        }
    }
}

/// Returns instructions that fix the weaknesses found by the audit.
#[must_use]
pub fn protection(
    url: &StoreUrl,
    software: Option<&str>,
    audit: &CredentialAudit,
    now: Timestamp,
) -> Vec<ManualStep> {
    let StoreUrl::Bucket {
        protocol,
        bucket,
        prefix,
    } = url
    else {
        return vec![step(
            "Configure the storage server to take snapshots that the nodes cannot delete",
            Vec::new(),
        )];
    };
    match protocol {
        BucketProtocol::S3 => {
            let bucket = Bucket {
                name: bucket,
                policy_name: rule_name_for(bucket, prefix),
                // Percent-encoded like the object names.
                root_prefix: Path::from(format!("{prefix}/{ROOT}")).to_string(),
            };
            bucket.protection(S3Implementation::from_server_header(software), audit)
        }
        BucketProtocol::Azure => azure(bucket, now),
        BucketProtocol::Google => google(bucket),
    }
}

struct Bucket<'b> {
    name: &'b str,
    /// Unique to this destination.
    policy_name: String,
    root_prefix: String,
}

impl Bucket<'_> {
    fn protection(&self, software: S3Implementation, audit: &CredentialAudit) -> Vec<ManualStep> {
        let mut steps = Vec::new();

        let can = |outcome: &PermissionTestResult| *outcome != PermissionTestResult::Denied;
        if software == S3Implementation::Amazon {
            if can(&audit.overwrites) {
                steps.push(step(
                    "Configure the bucket to reject overwrites. The following command \
                     replaces the bucket policy; if the bucket already has a policy, add \
                     the statement to it instead",
                    vec![self.put_policy(&self.write_once_policy())],
                ));
            }
        } else if audit.removes_versions.is_none() {
            steps.push(step(
                "Enable versioning on the bucket so that overwritten backups can be recovered",
                vec![match software {
                    S3Implementation::MinIo => ShellCommand::new("mc version enable")
                        .arg(format!("ALIAS/{}", self.name))
                        .into(),
                    _ => ShellCommand::new("aws s3api put-bucket-versioning")
                        .option("--bucket", self.name)
                        .flag("--versioning-configuration Status=Enabled")
                        .into(),
                }],
            ));
        }
        let others = [&audit.removes_versions, &audit.bypasses_locks];
        if can(&audit.removes) || others.into_iter().flatten().any(can) {
            steps.push(self.grant_permissions(software, None));
            if audit.bypasses_locks.is_some() {
                steps.push(self.grant_permissions(
                    software,
                    expiration_days(OffsiteRetention::default(), RetentionClass::Month),
                ));
            }
        }
        if audit.bypasses_locks == Some(PermissionTestResult::Denied) {
            steps.push(step(
                "Alternatively, lock the backups with `offsite copy --lock governance`. These \
                 credentials cannot bypass the lock",
                Vec::new(),
            ));
        }
        steps
    }

    /// Returns a policy that denies unconditional writes. It also denies multipart uploads, which
    /// cannot carry the header and are not used for backups:
    /// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/conditional-writes-enforce.html>
    fn write_once_policy(&self) -> Value {
        policy(&[json!({
            "Sid": "WriteCopiesOnce",
            "Effect": "Deny",
            "Principal": "*",
            "Action": "s3:PutObject",
            "Resource": self.objects_arn(),
            "Condition": {"Null": {"s3:if-none-match": "true"}},
        })])
    }

    /// Grants a node's minimal permissions. The lock duration is capped, because an attacker could
    /// otherwise set an irrevocable lock of a hundred years:
    /// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/object-lock-managing.html>
    fn grant_permissions(&self, software: S3Implementation, lock_days: Option<i64>) -> ManualStep {
        let text = match lock_days {
            None => "Grant only the following permissions to the user that uploads backups".into(),
            Some(days) => format!(
                "If you use `offsite copy --lock`, grant the following permissions instead. They \
                 allow objects to be locked for up to {days} days. Raise that limit if you use \
                 --keep to retain backups for longer than the default"
            ),
        };
        let lock = lock_days.map(|_| "s3:PutObjectRetention");
        let actions: Vec<_> = ["s3:PutObject"].into_iter().chain(lock).collect();
        let write = json!({
            "Effect": "Allow",
            "Action": actions,
            "Resource": [self.objects_arn()],
        });
        let list = json!({
            "Effect": "Allow",
            "Action": ["s3:ListBucket"],
            "Resource": [format!("arn:aws:s3:::{}", self.name)],
        });
        let limit = lock_days.map(|days| {
            json!({
                "Effect": "Deny",
                "Action": ["s3:PutObjectRetention"],
                "Resource": [self.objects_arn()],
                "Condition": {"NumericGreaterThan": {"s3:object-lock-remaining-retention-days": days.to_string()}},
            })
        });
        let mut statements: Vec<_> = [write, list].into_iter().chain(limit).collect();

        let policy_name = &self.policy_name;
        match software {
            // https://docs.aws.amazon.com/cli/latest/reference/iam/put-user-policy.html
            S3Implementation::Amazon => step(
                &format!("{text}. For an IAM role, use put-role-policy"),
                vec![
                    ShellCommand::new("aws iam put-user-policy --user-name USER")
                        .option("--policy-name", policy_name)
                        .option("--policy-document", policy(&statements))
                        .into(),
                ],
            ),
            // https://min.io/docs/minio/linux/reference/minio-mc-admin/mc-admin-policy.html
            S3Implementation::MinIo => step(
                &format!("{text}. Replace ALIAS with your mc alias for this server"),
                vec![
                    ShellCommand::new("echo")
                        .arg(policy(&statements))
                        .redirect(format!("{policy_name}.json"))
                        .into(),
                    ShellCommand::new("mc admin policy create ALIAS")
                        .arg(policy_name)
                        .arg(format!("{policy_name}.json"))
                        .into(),
                    ShellCommand::new("mc admin policy attach ALIAS")
                        .arg(policy_name)
                        .flag("--user USER")
                        .into(),
                ],
            ),
            // https://docs.ceph.com/en/latest/radosgw/bucketpolicy/
            S3Implementation::Versity | S3Implementation::Other => {
                let user = match software {
                    S3Implementation::Versity => "USER",
                    _ => "arn:aws:iam:::user/USER",
                };
                for statement in &mut statements {
                    statement["Principal"] = json!({"AWS": [user]});
                }
                let note = match lock_days {
                    None if software == S3Implementation::Versity => {
                        "Replace USER with the access key used by the nodes. Do not use the \
                         bucket owner's account, which always has full access"
                    }
                    None => {
                        "Replace USER with the name of the user that uploads backups. Do not use \
                         the bucket owner's account, which always has full access. On Backblaze \
                         B2, use an application key without the deleteFiles capability instead"
                    }
                    Some(_) => {
                        "Some providers do not enforce the limit on lock duration, so an \
                         attacker with stolen credentials could lock objects indefinitely \
                         at your expense"
                    }
                };
                step(
                    &format!(
                        "{text}. The command replaces the bucket policy; if the bucket \
                         already has a policy, add the statements to it instead. {note}"
                    ),
                    vec![self.put_policy(&policy(&statements))],
                )
            }
        }
    }

    fn objects_arn(&self) -> String {
        format!("arn:aws:s3:::{}/{}/*", self.name, self.root_prefix)
    }

    fn put_policy(&self, policy: &Value) -> String {
        ShellCommand::new("aws s3api put-bucket-policy")
            .option("--bucket", self.name)
            .option("--policy", policy)
            .into()
    }
}

/// A token with the create permission but without write cannot change an existing blob:
/// <https://learn.microsoft.com/rest/api/storageservices/create-service-sas#permissions-for-a-directory-container-or-blob>
fn azure(container: &str, now: Timestamp) -> Vec<ManualStep> {
    let in_a_year = now + SignedDuration::from_hours(365 * 24);
    let command = ShellCommand::new("az storage container generate-sas")
        .option("--name", container)
        .flag("--permissions cl")
        .option("--expiry", in_a_year.strftime("%Y-%m-%d"))
        .flag("--https-only --output tsv");
    vec![step(
        "Generate a SAS token that can only create and list blobs, and set it as \
         AZURE_STORAGE_SAS_TOKEN on the nodes in place of the account key. The token is valid \
         for one year; renew it before it expires",
        vec![command.into()],
    )]
}

/// Replacing an object requires the delete permission:
/// <https://cloud.google.com/storage/docs/access-control/iam-roles>
fn google(bucket: &str) -> Vec<ManualStep> {
    let grant = |role: &str| {
        ShellCommand::new("gcloud storage buckets add-iam-policy-binding")
            .arg(format!("gs://{bucket}"))
            .flag("--member=serviceAccount:ACCOUNT")
            .option("--role=", format!("roles/storage.{role}"))
            .to_string()
    };
    vec![step(
        "Grant the nodes' service account these two roles, and revoke any other access it has to \
         this bucket",
        vec![grant("objectCreator"), grant("legacyBucketReader")],
    )]
}

fn step(text: &str, commands: Vec<String>) -> ManualStep {
    ManualStep {
        text: text.into(),
        commands,
    }
}

fn policy(statements: &[Value]) -> Value {
    json!({"Version": "2012-10-17", "Statement": statements})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(url: &str, software: Option<&str>, audit: &CredentialAudit) -> Vec<String> {
        let now = "2026-12-22T00:00:00Z".parse().unwrap();
        let steps = protection(&url.parse().unwrap(), software, audit, now);
        steps.into_iter().flat_map(|step| step.commands).collect()
    }

    /// Returns an audit of an unversioned bucket in which everything is permitted.
    fn unrestricted() -> CredentialAudit {
        CredentialAudit {
            overwrites: PermissionTestResult::Allowed,
            removes: PermissionTestResult::Allowed,
            removes_versions: None,
            bypasses_locks: None,
        }
    }

    #[test]
    fn commands_match_the_provider() {
        let minio = commands("s3://backups/etcd", Some("MinIO"), &unrestricted());
        assert_eq!(minio[0], "mc version enable ALIAS/backups");
        assert!(minio[1].contains(r#""arn:aws:s3:::backups/etcd/lifeboat1/*""#));
        assert!(minio[1].ends_with("> etcd-copies-backups-etcd-076dee.json"));
        assert_eq!(
            minio[3],
            "mc admin policy attach ALIAS etcd-copies-backups-etcd-076dee --user USER"
        );
        assert_eq!(
            commands("s3://backups", None, &unrestricted())[0],
            "aws s3api put-bucket-versioning --bucket backups --versioning-configuration Status=Enabled"
        );
        assert_eq!(
            commands("az://backups/etcd", None, &unrestricted()),
            [
                "az storage container generate-sas --name backups --permissions cl --expiry 2027-12-22 --https-only --output tsv"
            ]
        );
        assert_eq!(
            commands("gs://backups/etcd", None, &unrestricted())[0],
            "gcloud storage buckets add-iam-policy-binding gs://backups --member=serviceAccount:ACCOUNT --role=roles/storage.objectCreator"
        );
        assert!(commands("file:///mnt/nfs", None, &unrestricted()).is_empty());
    }

    #[test]
    fn lock_duration_is_capped_at_retention() {
        let locks = CredentialAudit {
            removes_versions: Some(PermissionTestResult::Allowed),
            bypasses_locks: Some(PermissionTestResult::Allowed),
            ..unrestricted()
        };
        for software in ["AmazonS3", "MinIO", "Ceph"] {
            let all = commands("s3://backups", Some(software), &locks);
            let rights: Vec<_> = all.iter().filter(|one| one.contains("s3:List")).collect();
            let [usual, with_locks] = rights[..] else {
                panic!("{all:?}");
            };
            assert!(!usual.contains("Retention"), "{usual}");
            let limit =
                r#"{"NumericGreaterThan":{"s3:object-lock-remaining-retention-days":"466"}}"#;
            assert!(with_locks.contains(limit), "{with_locks}");
        }
    }

    #[test]
    fn only_found_weaknesses_are_fixed() {
        let overwrites = CredentialAudit {
            removes: PermissionTestResult::Denied,
            ..unrestricted()
        };
        let commands = commands("s3://backups", Some("AmazonS3"), &overwrites);
        assert_eq!(commands.len(), 1);
        assert!(commands[0].contains("s3:if-none-match"), "{commands:?}");
    }

    #[test]
    fn backups_are_safe_only_if_destruction_is_denied() {
        use PermissionTestResult::{Allowed, Denied};
        let unknown = || PermissionTestResult::Unknown("no answer".into());
        let harm = |overwrites, removes, removes_versions| {
            let audit = CredentialAudit {
                overwrites,
                removes,
                removes_versions,
                bypasses_locks: None,
            };
            audit.worst_case()
        };
        assert_eq!(harm(Denied, Denied, None), StolenCredentialImpact::None);
        assert_eq!(
            harm(Denied, Denied, Some(Allowed)),
            StolenCredentialImpact::Destroyed
        );
        assert_eq!(
            harm(Allowed, Denied, None),
            StolenCredentialImpact::Destroyed
        );
        assert_eq!(
            harm(Denied, unknown(), None),
            StolenCredentialImpact::Destroyed
        );
        assert_eq!(
            harm(Allowed, Allowed, Some(Denied)),
            StolenCredentialImpact::Hidden
        );
        assert_eq!(
            harm(Allowed, Allowed, Some(Allowed)),
            StolenCredentialImpact::Destroyed
        );
        assert_eq!(
            harm(Allowed, Denied, Some(unknown())),
            StolenCredentialImpact::Destroyed
        );
    }
}
