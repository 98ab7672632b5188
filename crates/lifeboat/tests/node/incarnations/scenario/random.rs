//! Generates seeded random histories and shrinks those that lead to a wrong answer.

use super::{ClusterScenario, DAY, HOUR};
use std::path::PathBuf;

/// A step of a history. It does nothing if a prerequisite, such as a backup, is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Put(u64, u64),
    Delete(u64),
    Compact,
    ReadChanges,
    BackUp,
    Later(i64),
    ReplaceMember,
    CopyDataDir,
    NewIncarnation(IncarnationStart, u64),
}

/// The way in which a new incarnation starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IncarnationStart {
    Emptied,
    Etcdutl,
    EtcdutlWithBump,
    Lifeboat,
    LifeboatToTime,
    CopyPutBack,
}

/// A query that runs at the end of a history, for each time that etcd-lifeboat read the member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Question {
    Get,
    RestoreTo,
    RestoreToRevision,
    RestoreLatest,
}

pub(crate) const QUESTIONS: [Question; 4] = [
    Question::Get,
    Question::RestoreTo,
    Question::RestoreToRevision,
    Question::RestoreLatest,
];

/// A seeded generator (Marsaglia's xorshift).
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % limit
    }
}

/// Generates the history for `seed`, starting incarnations only in the given ways.
pub(crate) fn history(seed: u64, starts: &[IncarnationStart]) -> Vec<Step> {
    let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let mut steps = Vec::new();
    let incarnations = if starts.is_empty() { 1 } else { 3 };
    for incarnation in 0..incarnations {
        if incarnation > 0 {
            let kind = starts[random.below(starts.len() as u64) as usize];
            steps.push(Step::NewIncarnation(kind, random.below(8)));
        }
        for _ in 0..4 + random.below(10) {
            steps.push(match random.below(32) {
                0..14 => Step::Put(random.below(4), random.below(1000)),
                14..18 => Step::Delete(random.below(4)),
                18 | 19 => Step::Compact,
                20..24 => Step::ReadChanges,
                24..27 => Step::BackUp,
                27 | 28 => Step::Later([1, 10, HOUR, 5 * HOUR, DAY][random.below(5) as usize]),
                29 | 30 => Step::CopyDataDir,
                _ => Step::ReplaceMember,
            });
        }
        // End each incarnation with a backup, because unobserved states cannot be queried.
        steps.extend([Step::Put(4, incarnation), Step::BackUp, Step::Later(HOUR)]);
    }
    steps
}

struct Run {
    story: ClusterScenario,
    backups: Vec<String>,
    copy: Option<PathBuf>,
    /// A replacement member is configured to join an existing cluster, so it cannot start empty.
    is_replaced: bool,
}

impl Run {
    fn step(&mut self, step: Step) {
        let story = &mut self.story;
        match step {
            Step::Put(name, value) => story.put(&format!("map-{name}"), &value.to_string()),
            Step::Delete(name) => story.delete(&format!("map-{name}")),
            Step::Compact => story.compact(),
            Step::ReadChanges => story.read_changes(),
            Step::BackUp => self.backups.push(story.back_up()),
            Step::Later(minutes) => story.later(minutes),
            Step::ReplaceMember => {
                story.replace_member();
                self.copy = None;
                self.is_replaced = true;
            }
            Step::CopyDataDir => self.copy = Some(story.copy_data_dir()),
            Step::NewIncarnation(kind, which) => self.begin_incarnation(kind, which),
        }
    }

    fn begin_incarnation(&mut self, kind: IncarnationStart, which: u64) {
        let story = &mut self.story;
        let which = which as usize % self.backups.len().max(1);
        let backup = self.backups.get(which);
        match (kind, backup, self.copy.take()) {
            (IncarnationStart::Emptied, ..) if !self.is_replaced => story.empty_etcd(),
            (IncarnationStart::CopyPutBack, _, Some(copy)) => story.revert_data_dir(&copy),
            (IncarnationStart::Etcdutl, Some(backup), _) => {
                story.restore_with_etcdutl(backup, None)
            }
            (IncarnationStart::EtcdutlWithBump, Some(backup), _) => {
                story.restore_with_etcdutl(backup, Some(1000));
            }
            (IncarnationStart::Lifeboat, Some(backup), _) => {
                story.restore_with_lifeboat(&[backup, "--bump-revision", "auto"]);
            }
            (IncarnationStart::LifeboatToTime, Some(_), _) => {
                let times = story.truth.observation_times();
                let time = times[which % times.len()].to_string();
                story.restore_with_lifeboat(&["latest", "--to", &time, "--bump-revision=auto"]);
            }
            _ => {}
        }
    }
}

fn ask(story: &mut ClusterScenario, question: Question) {
    let times = story.truth.observation_times();
    match question {
        Question::Get => times.into_iter().for_each(|at| story.ask_get(at)),
        Question::RestoreTo => times.into_iter().for_each(|at| story.ask_restore_to(at)),
        Question::RestoreToRevision => {
            let revisions = story.truth.observed_revisions().into_iter();
            revisions.for_each(|revision| story.ask_restore_to_revision(revision));
        }
        Question::RestoreLatest if times.is_empty() => {}
        Question::RestoreLatest => story.ask_restore_latest(),
    }
}

/// Runs the steps and then the queries. Returns a report if any answer was wrong.
pub(crate) fn wrong_answers(steps: &[Step], questions: &[Question]) -> Option<String> {
    let mut run = Run {
        story: ClusterScenario::begin()?,
        backups: Vec::new(),
        copy: None,
        is_replaced: false,
    };
    for step in steps {
        run.step(*step);
    }
    for question in questions {
        ask(&mut run.story, *question);
    }
    let wrong = run.story.wrong()?;
    Some(format!("{steps:?}\n{wrong}"))
}

/// Like [`wrong_answers`], but shrinks the history to the steps that the failure needs.
pub(crate) fn shrink_failure(mut steps: Vec<Step>, question: Question) -> Option<String> {
    let mut wrong = wrong_answers(&steps, &[question])?;
    for size in [8, 4, 2, 1, 1] {
        let mut end = steps.len();
        while end > 0 {
            let begin = end.saturating_sub(size);
            let mut fewer = steps.clone();
            fewer.drain(begin..end);
            if let Some(still) = wrong_answers(&fewer, &[question]) {
                (steps, wrong) = (fewer, still);
            }
            end = begin;
        }
    }
    Some(wrong)
}
