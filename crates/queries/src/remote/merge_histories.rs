//! Merges the histories of several nodes, so that one node's changes fill another's gaps.

use crate::result_line::{ObjectChangeEvent, ResultLine};
use jiff::Timestamp;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A period in which every change was recorded.
type CoveredPeriod = (Timestamp, Timestamp);

/// The time range in which an incarnation ended, and the incarnation's description.
struct IncarnationEnd {
    from: Timestamp,
    to: Timestamp,
    incarnation: String,
}

/// Merges the nodes' histories and keeps the newest `limit` changes. Within an incarnation,
/// revisions are the same on all nodes.
pub(super) fn merge(histories: Vec<Vec<ResultLine>>, limit: usize) -> Vec<ResultLine> {
    let ends = incarnation_ends(&histories);
    let incarnation_at = |at| ends.iter().filter(|end| Some(end.to) <= at).count();
    let mut events: BTreeMap<(Reverse<(usize, i64)>, String), ObjectChangeEvent> = BTreeMap::new();
    let mut covered = Vec::new();
    let omitted = histories.iter().flatten().filter_map(|line| match line {
        ResultLine::Reach { left_out, .. } => Some(*left_out),
        _ => None,
    });
    let omitted = omitted.max().unwrap_or_default();
    for history in histories {
        covered.extend(covered_periods(&history));
        for line in history {
            let ResultLine::Event(event) = line else {
                continue;
            };
            let order = (incarnation_at(event.at), event.revision);
            let key = (Reverse(order), event.name.clone());
            let event = match events.remove(&key) {
                Some(other) => more_informative(other, event),
                None => event,
            };
            events.insert(key, event);
        }
    }
    let covered = merge_periods(covered);
    let gaps = covered.iter().zip(covered.iter().skip(1));
    let gaps = gaps.map(|((_, from), (to, _))| (*from, *to));
    let is_end = |(from, to)| ends.iter().any(|end| from <= end.to && end.from <= to);
    let gaps = gaps.filter(|gap| !is_end(*gap));
    let gaps = gaps.map(|(from, to)| ResultLine::Gap {
        from,
        to,
        ended: None,
    });
    let omitted = omitted.max(events.len().saturating_sub(limit) as u64);
    let events = events.into_values().take(limit).map(ResultLine::Event);
    let mut lines: Vec<_> = events.chain(gaps).collect();
    lines.extend(ends.into_iter().map(|end| ResultLine::Gap {
        from: end.from,
        to: end.to,
        ended: Some(end.incarnation),
    }));
    lines.sort_by_key(|line| Reverse(line.sort_key()));
    if let (Some((since, _)), Some((_, until))) = (covered.first(), covered.last()) {
        lines.push(ResultLine::Reach {
            since: *since,
            until: *until,
            left_out: omitted,
        });
    }
    lines
}

/// Returns the ends of incarnations in order, narrowed by intersecting the nodes' time ranges.
fn incarnation_ends(histories: &[Vec<ResultLine>]) -> Vec<IncarnationEnd> {
    let gaps = histories.iter().flatten();
    let ends = gaps.filter_map(|line| match line {
        ResultLine::Gap { from, to, ended } => Some(IncarnationEnd {
            from: *from,
            to: *to,
            incarnation: ended.clone()?,
        }),
        _ => None,
    });
    let mut ends: Vec<_> = ends.collect();
    ends.sort_by_key(|end| (end.from, end.to));
    let mut merged: Vec<IncarnationEnd> = Vec::new();
    for end in ends {
        match merged.last_mut().filter(|last| end.from <= last.to) {
            Some(last) => {
                last.from = end.from;
                last.to = last.to.min(end.to);
            }
            None => merged.push(end),
        }
    }
    merged
}

/// Picks the more informative of two nodes' reports of the same change.
fn more_informative(left: ObjectChangeEvent, other: ObjectChangeEvent) -> ObjectChangeEvent {
    // A node that missed the previous state reports no fields. An earlier time is more accurate.
    let order = |event: &ObjectChangeEvent| (event.fields.is_empty(), !event.is_exact, event.at);
    if order(&left) <= order(&other) {
        left
    } else {
        other
    }
}

/// Returns the periods that a node's history covers, excluding its gaps.
fn covered_periods(history: &[ResultLine]) -> Vec<CoveredPeriod> {
    let coverage = history.iter().find_map(|line| match line {
        ResultLine::Reach { since, until, .. } => Some((*since, *until)),
        _ => None,
    });
    let Some((mut since, until)) = coverage else {
        return Vec::new();
    };
    let mut gaps: Vec<_> = history
        .iter()
        .filter_map(|line| match line {
            ResultLine::Gap { from, to, .. } => Some((*from, *to)),
            _ => None,
        })
        .collect();
    gaps.sort();
    let mut covered = Vec::new();
    for (from, to) in gaps {
        // An empty period preserves a gap at the start of the log.
        if since <= from {
            covered.push((since, from));
        }
        since = since.max(to);
    }
    covered.push((since, until.max(since)));
    covered
}

fn merge_periods(mut periods: Vec<CoveredPeriod>) -> Vec<CoveredPeriod> {
    periods.sort();
    let mut merged: Vec<CoveredPeriod> = Vec::new();
    for (since, until) in periods {
        match merged.last_mut().filter(|last| since <= last.1) {
            Some(last) => last.1 = last.1.max(until),
            None => merged.push((since, until)),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(minute: i64) -> Timestamp {
        Timestamp::from_second(minute * 60).unwrap()
    }

    fn event(revision: i64, minute: i64, what: &str) -> ResultLine {
        let fields = match what {
            "changed" => vec![kubernetes_objects::FieldChange {
                field: "data.a".into(),
                from: None,
                to: None,
            }],
            _ => Vec::new(),
        };
        ResultLine::Event(ObjectChangeEvent {
            name: "configmaps shop/web".into(),
            revision,
            at: Some(at(minute)),
            is_exact: false,
            by: None,
            what: what.into(),
            reason: None,
            fields,
        })
    }

    fn shown(lines: &[ResultLine]) -> Vec<String> {
        let minute = |at: &Timestamp| at.as_second() / 60;
        let show = |line: &ResultLine| match line {
            ResultLine::Event(event) => {
                format!(
                    "{} {} {}",
                    event.revision,
                    minute(&event.at.unwrap()),
                    event.what
                )
            }
            ResultLine::Gap { from, to, ended } => {
                let what = ended.as_deref().unwrap_or("gap");
                format!("{what} {}-{}", minute(from), minute(to))
            }
            ResultLine::Reach {
                since,
                until,
                left_out: omitted,
            } => {
                let more = match omitted {
                    0 => String::new(),
                    more => format!(" without {more}"),
                };
                format!("reach {}-{}{more}", minute(since), minute(until))
            }
            other => panic!("{other:?}"),
        };
        lines.iter().map(show).collect()
    }

    #[test]
    fn nodes_fill_each_others_gaps() {
        let gap = |from, to| ResultLine::Gap {
            from: at(from),
            to: at(to),
            ended: None,
        };
        let coverage = |since, until| ResultLine::Reach {
            since: at(since),
            until: at(until),
            left_out: 0,
        };
        let first = vec![
            event(90, 92, "changed, from an unknown state"),
            gap(70, 80),
            event(60, 61, "changed"),
            gap(20, 50),
            coverage(10, 100),
        ];
        let second = vec![
            event(90, 91, "changed"),
            event(75, 76, "changed"),
            coverage(60, 99),
        ];
        let third = vec![event(30, 31, "created"), gap(35, 40), coverage(15, 45)];
        let periods = merge(vec![first.clone(), second, third], 100);
        let expected = [
            "90 91 changed",
            "75 76 changed",
            "60 61 changed",
            "gap 45-50",
            "gap 35-40",
            "30 31 created",
            "reach 10-100",
        ];
        assert_eq!(shown(&periods), expected);
        assert_eq!(shown(&merge(vec![first.clone()], 100)), shown(&first));
        let at_both_ends = vec![gap(90, 100), gap(10, 20), coverage(10, 100)];
        assert_eq!(
            shown(&merge(vec![at_both_ends.clone()], 100)),
            shown(&at_both_ends)
        );
        let filled = merge(vec![at_both_ends, vec![coverage(10, 100)]], 100);
        assert_eq!(shown(&filled), ["reach 10-100"]);
        let newest = shown(&merge(vec![first], 1));
        assert_eq!(newest[0], "90 92 changed, from an unknown state");
        assert_eq!(newest.last().unwrap(), "reach 10-100 without 1");
    }

    #[test]
    fn same_revision_in_different_incarnations_stays_distinct() {
        let ended = |from, to| ResultLine::Gap {
            from: at(from),
            to: at(to),
            ended: Some("old cluster".into()),
        };
        let node = |from, to| {
            let coverage = ResultLine::Reach {
                since: at(10),
                until: at(100),
                left_out: 0,
            };
            vec![
                event(30, 91, "created"),
                ended(from, to),
                event(30, 31, "changed"),
                coverage,
            ]
        };
        let periods = merge(vec![node(50, 62), node(55, 70)], 100);
        let expected = [
            "30 91 created",
            "old cluster 55-62",
            "30 31 changed",
            "reach 10-100",
        ];
        assert_eq!(shown(&periods), expected);
    }
}
