//! Lists the combinations of a command, a source and a kind of point, and divides them among seeds.

use super::truth::{Period, Snapshot};
use crate::recovery::workload::Random;
use jiff::Timestamp;

/// Any range of this many seeds covers every combination. Each combination is assigned to two of
/// them, because not every scenario reuses revisions.
pub(super) const SEEDS_FOR_COVERAGE: u64 = 30;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Command {
    Restore,
    RestoreToSnapshot,
    RestoreKeys,
    ClusterRestore,
    PlatformSteps,
    Drill,
    Get,
    GetRaw,
    Diff,
    DiffRaw,
    PluginGet,
    Ui,
}

impl Command {
    const WRITERS: [Self; 6] = [
        Self::Restore,
        Self::RestoreToSnapshot,
        Self::RestoreKeys,
        Self::ClusterRestore,
        Self::PlatformSteps,
        Self::Drill,
    ];
    const READERS: [Self; 6] = [
        Self::Get,
        Self::GetRaw,
        Self::Diff,
        Self::DiffRaw,
        Self::PluginGet,
        Self::Ui,
    ];

    pub(super) fn writes(self) -> bool {
        Self::WRITERS.contains(&self)
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Source {
    /// Only `--backup-dir`.
    Directory,
    Latest,
    Name,
    File,
    Url,
    Download,
}

impl Source {
    const ALL: [Self; 6] = [
        Self::Directory,
        Self::Latest,
        Self::Name,
        Self::File,
        Self::Url,
        Self::Download,
    ];
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum PointKind {
    None,
    Newest,
    Time(Period),
    AbandonedTime,
    /// The start or end of a window that `list` or `offsite list` prints.
    ListedTime,
    FutureTime,
    InvalidTime,
    Revision,
    GapRevision,
    AbandonedRevision,
    ReusedRevision,
    FutureRevision,
    BeforeDeletion,
}

impl PointKind {
    const TIMES: [Self; 9] = [
        Self::Time(Period::BeforeFirstBackup),
        Self::Time(Period::Watched),
        Self::Time(Period::Idle),
        Self::Time(Period::Outage),
        Self::Time(Period::Unwatched),
        Self::Time(Period::Gap),
        Self::AbandonedTime,
        Self::ListedTime,
        Self::FutureTime,
    ];
    const OTHERS: [Self; 9] = [
        Self::None,
        Self::Newest,
        Self::InvalidTime,
        Self::Revision,
        Self::GapRevision,
        Self::AbandonedRevision,
        Self::ReusedRevision,
        Self::FutureRevision,
        Self::BeforeDeletion,
    ];
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Combination(pub Command, pub Source, pub PointKind);

impl Combination {
    pub(super) fn all() -> Vec<Combination> {
        let mut all = Vec::new();
        for command in [Command::WRITERS, Command::READERS].concat() {
            for source in Source::ALL {
                let points = PointKind::TIMES.into_iter().chain(PointKind::OTHERS);
                all.extend(points.map(|point| Combination(command, source, point)));
            }
        }
        all.retain(|combination| combination.has_syntax());
        all
    }

    pub(super) fn for_seed(seed: u64) -> Vec<Combination> {
        let (mut all, shares) = (Self::all(), SEEDS_FOR_COVERAGE as usize / 2);
        shuffle(&mut all, &mut Random(0));
        let share = all.into_iter().skip(seed as usize % shares);
        share.step_by(shares).collect()
    }

    /// Returns whether a user can express this combination.
    fn has_syntax(self) -> bool {
        let Combination(command, source, point) = self;
        let (is_directory, is_newest) = (source == Source::Directory, point == PointKind::Newest);
        match command {
            Command::Get | Command::PluginGet => true,
            _ if point == PointKind::BeforeDeletion => false,
            Command::GetRaw => true,
            Command::RestoreKeys => !(is_newest || is_directory && point == PointKind::None),
            Command::Diff => !is_directory,
            Command::DiffRaw => is_directory && !is_newest,
            Command::Ui => {
                source != Source::Latest && (is_newest || PointKind::TIMES.contains(&point))
            }
            _ => !is_directory || is_newest,
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Point {
    None,
    Newest,
    Time(Timestamp),
    Revision(i64),
    /// The name of the ConfigMap, and the last state that has it.
    BeforeDeletion(String, usize),
    Invalid,
}

impl Point {
    pub(super) fn flag(&self) -> String {
        match self {
            Point::None => String::new(),
            Point::Newest => "--newest".into(),
            Point::Time(time) => format!("--at={time}"),
            Point::Revision(revision) => format!("--at-revision={revision}"),
            Point::BeforeDeletion(..) => "--at=before-deletion".into(),
            Point::Invalid => "--at=nonsense".into(),
        }
    }

    /// Returns the points that a message offers as flags.
    pub(super) fn named_in(message: &str) -> Vec<Point> {
        let parse = |rest: &str| {
            let (flag, rest) = rest.split_once([' ', '='])?;
            let value = rest.split([' ', '\n', '"']).next()?;
            let value = value.trim_matches(|char: char| !char.is_ascii_alphanumeric());
            match flag {
                "" => value.parse().ok().map(Point::Time),
                "-revision" => value.parse().ok().map(Point::Revision),
                _ => None,
            }
        };
        message.split("--at").skip(1).filter_map(parse).collect()
    }
}

#[derive(Clone)]
pub(super) struct Request {
    pub command: Command,
    pub source: Source,
    /// Set for a name, a file or a download.
    pub snapshot: Option<Snapshot>,
    /// Whether the command gets the node's backup directory. Otherwise it runs as on a new machine.
    pub has_directory: bool,
    pub point: Point,
}

impl Request {
    /// Returns whether the request is for a backup as it is.
    pub(super) fn is_for_backup(&self) -> bool {
        self.point == Point::None && self.source != Source::Directory
    }
}

pub(super) fn shuffle<T>(items: &mut [T], random: &mut Random) {
    for last in 1..items.len() {
        items.swap(last, random.below(last as u64 + 1) as usize);
    }
}
