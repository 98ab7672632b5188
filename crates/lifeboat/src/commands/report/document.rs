//! Renders an audit report as Markdown or CSV.

use jiff::SignedDuration;
use repository::logbook::Timestamped;
use repository::logbook::audit::{AuditCriteria, AuditDay, NodeAudit};
use repository::logbook::drill_event::{DrillEvent, DrillOutcome};
use serde::Serialize;
use text::tabular::{csv_record, markdown_table, markdown_text};

pub(super) const LIMITS: [&str; 4] = [
    "The RPO is the maximum age that a node's newest verified backup reached. It ignores the change \
     log and the other nodes, either of which may have had newer data. Verification checks file \
     integrity, so a backup that fails a drill still counts toward the RPO.",
    "The restore time covers building etcd's data directory from a local backup and, where stated, \
     starting one etcd member. It is not a recovery time objective (RTO) test.",
    "A drill does not measure detecting an outage, provisioning machines, downloading an off-site \
     backup, rejoining members, or recovering workloads and persistent volumes. It does not test the \
     off-site private key or a KMS.",
    "Each node keeps its own logbook, which root can modify. Nodes that have left the cluster are \
     not included.",
];

#[derive(Serialize)]
pub(super) struct AuditReport {
    pub(super) all_logbooks_read: bool,
    #[serde(flatten)]
    pub(super) criteria: AuditCriteria,
    pub(super) nodes: Vec<NodeReport>,
    pub(super) limits: [&'static str; 4],
}

#[derive(Serialize)]
pub(super) struct NodeReport {
    pub(super) node: String,
    pub(super) error: Option<String>,
    #[serde(flatten)]
    pub(super) audit: NodeAudit,
}

impl NodeReport {
    fn notes(&self) -> impl Iterator<Item = &String> {
        self.error.iter().chain(&self.audit.caveats)
    }
}

const FIGURES: [&str; 10] = [
    "Backups",
    "Failed backups",
    "Uploads",
    "Failed uploads",
    "Passed drills",
    "Failed drills",
    "Skipped drills",
    "RPO",
    "Off-site RPO",
    "Restore time",
];

fn drills(days: &[AuditDay]) -> impl Iterator<Item = &Timestamped<DrillEvent>> {
    days.iter().flat_map(|day| &day.drills)
}

/// Returns the totals and worst values for [`FIGURES`].
fn figures(days: &[AuditDay], format: fn(SignedDuration) -> String) -> Vec<String> {
    if days.is_empty() {
        return vec!["unknown".into(); FIGURES.len()];
    }
    let sum = |count: fn(&AuditDay) -> u64| {
        days.iter()
            .map(count)
            .fold(0, u64::saturating_add)
            .to_string()
    };
    let with = |outcome| drills(days).filter(move |drill| drill.what.outcome == outcome);
    let worst = |rpo: fn(&AuditDay) -> Option<i64>| {
        days.iter()
            .filter_map(rpo)
            .max()
            .map(SignedDuration::from_secs)
    };
    let restore = with(DrillOutcome::Passed)
        .map(|drill| drill.what.restore_ms.cast_signed())
        .max();
    let durations = [
        worst(|day| day.backup_rpo_seconds),
        worst(|day| day.offsite_rpo_seconds),
        restore.map(SignedDuration::from_millis),
    ];
    let mut cells = vec![
        sum(|day| day.backups),
        sum(|day| day.failed_backups),
        sum(|day| day.uploads),
        sum(|day| day.failed_uploads),
    ];
    cells.extend(
        [
            DrillOutcome::Passed,
            DrillOutcome::Failed,
            DrillOutcome::Skipped,
        ]
        .map(|outcome| with(outcome).count().to_string()),
    );
    cells.extend(durations.map(|duration| duration.map_or_else(|| "not measured".into(), format)));
    cells
}

fn last_drill(days: &[AuditDay]) -> &'static str {
    let results = drills(days).filter_map(|drill| match drill.what.outcome {
        DrillOutcome::Passed if drill.what.etcd_started => Some("passed"),
        DrillOutcome::Passed => Some("passed without starting etcd"),
        DrillOutcome::Failed => Some("failed"),
        DrillOutcome::Skipped => None,
    });
    results.last().unwrap_or("none recorded")
}

fn readable(duration: SignedDuration) -> String {
    format!("{duration:#}")
}

fn subject(drill: &DrillEvent) -> String {
    match drill.point_in_time {
        Some(revision) => format!("{} up to revision {revision}", drill.backup),
        None => drill.backup.clone(),
    }
}

impl AuditReport {
    fn scope(&self) -> String {
        let AuditCriteria {
            since,
            until,
            backup_rpo_seconds,
            offsite_rpo_seconds,
        } = self.criteria;
        let [local, offsite] =
            [backup_rpo_seconds, offsite_rpo_seconds].map(SignedDuration::from_secs);
        format!(
            "The requested period is {since} to {until:.0}. RPO and restore time are the worst \
             values measured. A gap is a period in which a node's newest backup became older than \
             {local:#}, or its newest off-site backup older than {offsite:#}."
        )
    }

    pub(super) fn to_markdown(&self) -> String {
        let (mut totals, mut gaps, mut all_drills, mut days) = (vec![], vec![], vec![], vec![]);
        let mut notes = String::new();
        for report in &self.nodes {
            let (node, audit) = (&report.node, &report.audit);
            totals.push(
                [
                    vec![node.clone()],
                    figures(&audit.days, readable),
                    vec![last_drill(&audit.days).into()],
                ]
                .concat(),
            );
            notes.extend(
                report
                    .notes()
                    .map(|note| format!("- {}\n", markdown_text(&format!("{node}: {note}")))),
            );
            gaps.extend(audit.gaps.iter().map(|gap| {
                let until = gap
                    .until
                    .map_or_else(|| "ongoing".into(), |until| until.to_string());
                vec![
                    node.clone(),
                    gap.kind.into(),
                    gap.from.to_string(),
                    until,
                    readable(SignedDuration::from_secs(gap.seconds)),
                    gap.reason.clone(),
                ]
            }));
            all_drills.extend(drills(&audit.days).map(|drill| {
                vec![
                    drill.at.to_string(),
                    node.clone(),
                    subject(&drill.what),
                    drill.what.to_string(),
                ]
            }));
            days.extend(audit.days.iter().map(|day| {
                [
                    vec![day.date.to_string(), node.clone()],
                    figures(std::slice::from_ref(day), readable),
                ]
                .concat()
            }));
        }
        all_drills.sort();
        days.sort();
        let sections = [
            (
                "Summary",
                markdown_table(
                    &[&["Node"][..], &FIGURES, &["Last drill"]].concat(),
                    &totals,
                ),
            ),
            ("Missing evidence", notes),
            (
                "Gaps",
                markdown_table(
                    &["Node", "Type", "From", "Until", "Length", "Reason"],
                    &gaps,
                ),
            ),
            (
                "Restore drills",
                markdown_table(&["Time", "Node", "Backup", "Result"], &all_drills),
            ),
            (
                "What this report does not show",
                self.limits.map(|limit| format!("- {limit}\n")).concat(),
            ),
            (
                "By day",
                markdown_table(&[&["Day", "Node"][..], &FIGURES].concat(), &days),
            ),
        ];
        let sections = sections.map(|(title, body)| {
            format!(
                "\n## {title}\n\n{}",
                if body.is_empty() {
                    "None recorded.\n"
                } else {
                    &body
                }
            )
        });
        format!(
            "# etcd backup report\n\n{}\n{}",
            self.scope(),
            sections.concat()
        )
    }

    /// Returns one table, whose first column tells the kinds of rows apart.
    pub(super) fn to_csv(&self) -> String {
        let mut text = String::from(
            "record,node,time,backups,failed_backups,uploads,failed_uploads,passed_drills,\
             failed_drills,skipped_drills,rpo_seconds,offsite_rpo_seconds,restore_seconds,\
             gap_seconds,detail\r\n",
        );
        let mut add =
            |record: &str, node: &str, time: String, mut cells: Vec<String>, detail: &str| {
                cells.resize(FIGURES.len() + 1, String::new());
                text += &csv_record(
                    &[
                        vec![record.into(), node.into(), time],
                        cells,
                        vec![detail.into()],
                    ]
                    .concat(),
                );
            };
        for report in &self.nodes {
            let (node, audit) = (&report.node, &report.audit);
            for day in &audit.days {
                let cells = figures(std::slice::from_ref(day), |duration| {
                    (duration.as_millis() as f64 / 1000.0).to_string()
                });
                add("day", node, day.date.to_string(), cells, "");
            }
            for drill in drills(&audit.days) {
                add(
                    "drill",
                    node,
                    drill.at.to_string(),
                    vec![],
                    format!("{} {}", subject(&drill.what), drill.what).trim(),
                );
            }
            for gap in &audit.gaps {
                let cells = [
                    vec![String::new(); FIGURES.len()],
                    vec![gap.seconds.to_string()],
                ]
                .concat();
                add(
                    &format!("gap in {}", gap.kind),
                    node,
                    gap.from.to_string(),
                    cells,
                    &gap.until.map_or_else(
                        || format!("ongoing; {}", gap.reason),
                        |_| gap.reason.clone(),
                    ),
                );
            }
            report
                .notes()
                .for_each(|note| add("missing evidence", node, String::new(), vec![], note));
        }
        for note in [self.scope().as_str()].iter().chain(&self.limits) {
            add("note", "", String::new(), vec![], note);
        }
        text
    }
}
