//! Rules with which an object store removes old copies itself. It counts from the day on which it got an object, and knows nothing of the copies that
//! need it. No input and no output.

use crate::format::{Class, Keep, Lifetime, ROOT};
use crate::own_name::own_name;
use crate::store::{Protocol, StoreUrl};
use ::object_store::path::Path;
use backup_plan::restore::instructions::quoted;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const DAY: SignedDuration = SignedDuration::from_hours(24);
/// After the loss of a cluster, people have this time to bring its newest copies back, which the store removes as all others.
const FOR_PEOPLE_DAYS: i64 = 32;
/// So long, an older version can be brought back that somebody has overwritten or removed.
const VERSIONS_DAYS: i64 = 32;

/// The rules of a bucket.
#[derive(Debug, Clone, PartialEq)]
pub struct Lifecycle {
    /// What the store wants.
    pub rules: Value,
    /// The command that gives it to the store, from the file `lifecycle.json`.
    pub command: String,
}

/// After how many days a store may remove the objects of this class. `None` if there are none.
#[must_use]
pub fn days(keep: Keep, class: Class) -> Option<i64> {
    // A restore that has begun needs another day.
    let needed = keep.needed(class)? + DAY;
    let days = (needed.as_secs() + DAY.as_secs() - 1) / DAY.as_secs();
    Some(days.max(FOR_PEOPLE_DAYS))
}

/// The days of a rule that removes an object of now at a time. S3 waits for the next midnight.
pub(crate) fn days_of_rule(removed_at: Timestamp, now: Timestamp) -> i64 {
    removed_at.duration_since(now).as_secs() / DAY.as_secs()
}

/// The days of a rule that removes copies before their time. `removed_at` is when it removes the newest manifest. `known` is what the last copy has shown: a rule for
/// the whole bucket can be long enough for this copy, and too short for that of the month.
pub(crate) fn too_early(
    removed_at: Option<Timestamp>,
    lifetime: Lifetime,
    now: Timestamp,
    known: Option<i64>,
) -> Option<i64> {
    let removed_at = removed_at?;
    let days = days_of_rule(removed_at, now);
    match removed_at < lifetime.packs_expire {
        true => Some(days),
        // A copy can last past midnight.
        false => known.filter(|known| known.abs_diff(days) <= 1),
    }
}

/// Rules for copies that are kept so long. `None` for a directory, which has no rules.
#[must_use]
pub fn lifecycle(place: &StoreUrl, keep: Keep) -> Option<Lifecycle> {
    let StoreUrl::Bucket {
        protocol,
        bucket,
        prefix,
    } = place
    else {
        return None;
    };
    let all = Class::ALL.into_iter().filter_map(|class| {
        let objects = Path::from(format!("{prefix}/{ROOT}/{}", class.letter()));
        Some((class.letter(), format!("{objects}/"), days(keep, class)?))
    });
    let name = quoted(bucket);
    let rule = own_name(bucket, prefix);
    Some(match protocol {
        // https://docs.aws.amazon.com/AmazonS3/latest/API/API_LifecycleRule.html, which MinIO and Ceph follow.
        Protocol::S3 => Lifecycle {
            rules: json!({"Rules": all.map(|(class, objects, days)| json!({
                "ID": format!("{rule}-{class}"),
                "Status": "Enabled",
                "Filter": {"Prefix": objects},
                "Expiration": {"Days": days},
                "NoncurrentVersionExpiration": {"NoncurrentDays": VERSIONS_DAYS},
            })).collect::<Vec<_>>()}),
            command: format!(
                "aws s3api put-bucket-lifecycle-configuration --bucket {name} --lifecycle-configuration file://lifecycle.json"
            ),
        },
        // https://learn.microsoft.com/azure/storage/blobs/lifecycle-management-policy-structure
        Protocol::Azure => Lifecycle {
            rules: json!({"rules": all.map(|(class, objects, days)| json!({
                "name": format!("{rule}-{class}"),
                "enabled": true,
                "type": "Lifecycle",
                "definition": {
                    "filters": {"blobTypes": ["blockBlob"], "prefixMatch": [format!("{bucket}/{objects}")]},
                    "actions": {
                        "baseBlob": {"delete": {"daysAfterCreationGreaterThan": days}},
                        "version": {"delete": {"daysAfterCreationGreaterThan": days}},
                    },
                },
            })).collect::<Vec<_>>()}),
            command: "az storage account management-policy create --account-name ACCOUNT --resource-group GROUP --policy @lifecycle.json".into(),
        },
        // https://cloud.google.com/storage/docs/lifecycle-configurations
        Protocol::Google => Lifecycle {
            rules: json!({"lifecycle": {"rule": all.map(|(_, objects, days)| json!({
                "action": {"type": "Delete"},
                "condition": {"age": days, "matchesPrefix": [objects]},
            })).collect::<Vec<_>>()}}),
            command: format!(
                "gcloud storage buckets update {} --lifecycle-file=lifecycle.json",
                quoted(&format!("gs://{bucket}"))
            ),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(place: &str) -> Value {
        let place = place.parse().unwrap();
        lifecycle(&place, Keep::default()).unwrap().rules
    }

    #[test]
    fn the_rules_of_each_cloud_name_the_objects_of_a_class_and_their_days() {
        // The names of objects have some characters in another form.
        let s3 = &rules("s3://backups/~etcd")["Rules"][3];
        assert_eq!(s3["ID"], "etcd-copies-backups-etcd-846f73-m");
        assert_eq!(s3["Filter"]["Prefix"], "%7Eetcd/lifeboat1/m/");
        assert_eq!(s3["Expiration"]["Days"], 466);
        let azure = &rules("az://backups/etcd")["rules"][2]["definition"];
        assert_eq!(
            azure["filters"]["prefixMatch"][0],
            "backups/etcd/lifeboat1/w/"
        );
        let delete = &azure["actions"]["baseBlob"]["delete"];
        assert_eq!(delete["daysAfterCreationGreaterThan"], 71);
        let google = &rules("gs://backups")["lifecycle"]["rule"][0]["condition"];
        assert_eq!(google["matchesPrefix"][0], "lifeboat1/h/");
        assert_eq!(google["age"], 32);
        assert!(lifecycle(&"file:///mnt/nfs".parse().unwrap(), Keep::default()).is_none());
    }
}
