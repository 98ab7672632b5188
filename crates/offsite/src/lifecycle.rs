//! Rules with which an object store removes old copies itself. It counts from the day on which it got an object, and knows nothing of the copies that
//! need it. No input and no output.

use crate::format::{Class, Keep, ROOT};
use crate::own_name::own_name;
use crate::store::{Expiration, Protocol, StoreUrl};
use ::object_store::path::Path;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shell_command::ShellCommand;
use std::fmt;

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

/// A rule of the bucket that removes the copies of a class before their time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlyRule {
    class: Class,
    days: i64,
    /// Then it is only for this class, and other copies show nothing of it.
    is_printed: bool,
}

impl fmt::Display for EarlyRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let next = match self.class {
            Class::Day if self.is_printed => "first upload of the next day",
            Class::Week if self.is_printed => "first upload of the next week",
            Class::Month if self.is_printed => "first upload of the next month",
            _ => "next upload",
        };
        write!(
            f,
            "a bucket lifecycle rule deletes objects after {} days, before the backups \
             expire. Replace it with the rules that `etcd-lifeboat offsite lifecycle` \
             prints for your --keep setting. The rule will be rechecked during the {next}",
            self.days
        )
    }
}

impl EarlyRule {
    /// What is known after a copy of a class, whose manifest the store removes as `expiration` says. A rule for the whole bucket can be long enough for this copy, and
    /// too short for that of the month.
    pub(crate) fn after_copy(
        known: Option<Self>,
        expiration: Option<Expiration>,
        (class, keep): (Class, Keep),
        now: Timestamp,
    ) -> Option<Self> {
        let Expiration { at, is_printed } = expiration?;
        let days = days_of_rule(at, now);
        let found = EarlyRule {
            class,
            days,
            is_printed,
        };
        // A copy can last past midnight.
        let is_there = |known: &Self| {
            known.class != class
                && (known.is_printed || !is_printed && known.days.abs_diff(days) <= 1)
        };
        let is_early = |rule: &Self| {
            let stay = keep.packs_stay(rule.class);
            stay.is_some_and(|stay| rule.days < stay.as_secs() / DAY.as_secs())
        };
        // Of two, the one for the longer class can matter for longer.
        let both = known.filter(is_there).into_iter().chain([found]);
        both.filter(is_early).max_by_key(|rule| rule.class)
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
            command: ShellCommand::new("aws s3api put-bucket-lifecycle-configuration")
                .option("--bucket", bucket)
                .flag("--lifecycle-configuration file://lifecycle.json")
                .into(),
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
            command: ShellCommand::new("gcloud storage buckets update")
                .arg(format!("gs://{bucket}"))
                .flag("--lifecycle-file=lifecycle.json")
                .into(),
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
