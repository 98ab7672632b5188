//! Models a cluster that remembers every version of every key, and an in-memory log of it.
#![allow(dead_code)]

use change_log::key_index::{KeyIndex, KeyIndexTable};
use change_log::{
    IngestStart, Segment, SegmentHeader, SegmentName, SegmentWriteOptions, SourceDatabase,
    build_key_index, merge,
};
use etcd_file::{ReadAt, ScratchStorage};
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use test_support::bolt_file::{BoltFileOptions, BoltTree, values, write};
use test_support::etcd_content::{key_value, revision, set, tombstone};

/// All versions of a key: the revision, and the record unless it was deleted.
type Versions = Vec<(i64, Option<Vec<u8>>)>;

pub(crate) struct Cluster {
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    records: BTreeMap<Vec<u8>, Vec<u8>>,
    versions: BTreeMap<Vec<u8>, Versions>,
}

impl Default for Cluster {
    fn default() -> Self {
        Cluster {
            revision: 1,
            compacted: 0,
            records: BTreeMap::new(),
            versions: BTreeMap::new(),
        }
    }
}

/// Returns a record's key, which must be shorter than 128 bytes.
fn key_of(record: &[u8]) -> &[u8] {
    &record[2..2 + usize::from(record[1])]
}

impl Cluster {
    pub(crate) fn key(number: u8) -> Vec<u8> {
        format!("/registry/pods/{number}").into_bytes()
    }

    /// Returns the record that a key had at a revision, with the revision that wrote it.
    pub(crate) fn at(&self, key: &[u8], revision: i64) -> Option<(i64, Option<Vec<u8>>)> {
        let versions = self.versions.get(key)?;
        let newest = versions.iter().rfind(|(at, _)| *at <= revision)?;
        newest.1.clone().map(|record| (newest.0, Some(record)))
    }

    /// Applies one transaction. Each key changes at most once, as etcd requires.
    pub(crate) fn change(&mut self, changes: &[(u8, bool)]) {
        let main = self.revision + 1;
        let mut sub = 0;
        let changes: BTreeMap<_, _> = changes.iter().copied().collect();
        for (number, is_put) in changes {
            self.change_key(
                &Cluster::key(number),
                is_put.then_some(&[number; 20]),
                main,
                &mut sub,
            );
        }
        if sub > 0 {
            self.revision = main;
        }
    }

    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) {
        self.revision += 1;
        self.change_key(key, Some(value), self.revision, &mut 0);
    }

    /// One transaction that changes different keys.
    pub(crate) fn change_all<'k>(
        &mut self,
        changes: impl Iterator<Item = (&'k [u8], Option<&'k [u8]>)>,
    ) {
        self.revision += 1;
        let mut sub = 0;
        for (key, value) in changes {
            self.change_key(key, value, self.revision, &mut sub);
        }
    }

    fn change_key(&mut self, key: &[u8], value: Option<&[u8]>, main: i64, sub: &mut i64) {
        let versions = self.versions.entry(key.to_vec()).or_default();
        let is_alive = versions.last().is_some_and(|(_, record)| record.is_some());
        match value {
            None if !is_alive => return,
            None => {
                let record = key_value(key, 0, 0, 0, b"", 0);
                self.records.insert(tombstone(main, *sub), record);
                versions.push((main, None));
            }
            Some(value) => {
                let lives = versions
                    .iter()
                    .rev()
                    .take_while(|(_, record)| record.is_some());
                let created = lives.clone().last().map_or(main, |(at, _)| *at);
                let version = lives.count() as i64 + 1;
                let record = key_value(key, created, main, version, value, main % 3);
                self.records.insert(revision(main, *sub), record.clone());
                versions.push((main, Some(record)));
            }
        }
        *sub += 1;
    }

    /// Compacts as etcd does: of each key's records up to the revision, only a final put remains.
    pub(crate) fn compact(&mut self, to: i64) {
        if to <= self.compacted {
            return;
        }
        self.compacted = to;
        let mut newest = BTreeMap::new();
        let main = |raw: &[u8]| i64::from_be_bytes(raw[..8].try_into().unwrap());
        for (raw, record) in &self.records {
            if main(raw) <= to {
                newest.insert(key_of(record).to_vec(), raw.clone());
            }
        }
        self.records.retain(|raw, record| {
            main(raw) > to || raw.len() == 17 && newest.get(key_of(record)) == Some(raw)
        });
    }

    pub(crate) fn database(&self) -> Vec<u8> {
        let mut tree = BoltTree::new();
        tree.insert("key".into(), values(self.records.clone()));
        let lease = [8, 1, 16, 60];
        tree.insert("lease".into(), values([(1i64.to_be_bytes(), lease)]));
        set(&mut tree, "meta", "term", 2u64.to_be_bytes());
        set(
            &mut tree,
            "meta",
            "consistent_index",
            (self.revision as u64).to_be_bytes(),
        );
        if self.compacted > 0 {
            set(
                &mut tree,
                "meta",
                "scheduledCompactRev",
                revision(self.compacted, 0),
            );
        }
        let options = BoltFileOptions {
            max_elements: 7,
            ..BoltFileOptions::default()
        };
        write(&tree, &options)
    }
}

#[derive(Default)]
pub(crate) struct Log {
    pub(crate) files: BTreeMap<String, (SegmentName, SegmentHeader, Vec<u8>)>,
    /// The key index: its full table, and the table of recent changes.
    pub(crate) places: Option<(Vec<u8>, Option<Vec<u8>>)>,
    pub(crate) read_up_to: i64,
    pub(crate) reads: i64,
    pub(crate) cluster_id: u64,
}

fn scratch() -> std::io::Result<Box<dyn ScratchStorage>> {
    Ok(Box::new(Vec::<u8>::new()))
}

fn table(bytes: &[u8]) -> KeyIndexTable<'_> {
    KeyIndexTable::open(Box::new(bytes.to_vec())).unwrap()
}

impl Log {
    pub(crate) fn in_order(&self) -> Vec<&(SegmentName, SegmentHeader, Vec<u8>)> {
        let mut all: Vec<_> = self.files.values().collect();
        all.sort_by_key(|(name, ..)| name.sort_key());
        all
    }

    pub(crate) fn segments(&self) -> Vec<Segment<'_>> {
        let open = |(name, _, file): &(SegmentName, SegmentHeader, Vec<u8>)| {
            Segment::open(name, Box::new(file.clone())).unwrap()
        };
        self.in_order().into_iter().map(open).collect()
    }

    /// Reads the cluster a minute after the previous reading.
    pub(crate) fn read(&mut self, cluster: &Cluster) {
        self.read_file(&cluster.database());
        self.read_up_to = cluster.revision;
    }

    pub(crate) fn read_file(&mut self, file: &dyn ReadAt) {
        let database = SourceDatabase::open(file).unwrap();
        let newest = self
            .in_order()
            .pop()
            .map(|(name, head, _)| (*name, head.clone()));
        let start = IngestStart::for_database(&database, self.cluster_id, newest.as_ref()).unwrap();
        let mut go_on = |_| ControlFlow::Continue(());
        let known = self.places.take().filter(|(all, recent)| {
            let places = KeyIndex::open(table(all), recent.as_deref().map(table)).unwrap();
            start.can_use_index(&places)
        });
        let (all, recent) = known.unwrap_or_else(|| {
            let mut all = Vec::new();
            build_key_index(
                &database,
                start.incarnation,
                start.after,
                [1, 2],
                &scratch,
                &mut go_on,
                &mut all,
            )
            .unwrap();
            (all, None)
        });
        let mut places = KeyIndex::open(table(&all), recent.as_deref().map(table)).unwrap();
        self.reads += 1;
        let now = Timestamp::from_second(1_800_000_000 + self.reads * 60).unwrap();
        let writing = SegmentWriteOptions {
            excluded: &[],
            level: 1,
        };
        let mut files: Vec<std::rc::Rc<std::cell::RefCell<Vec<u8>>>> = Vec::new();
        let mut create = || {
            files.push(std::rc::Rc::default());
            Ok(SharedBuffer(files.last().unwrap().clone()))
        };
        let heads = start
            .ingest(
                (&database, now),
                &mut places,
                writing,
                &scratch,
                &mut go_on,
                &mut create,
            )
            .unwrap();
        for (head, file) in heads.into_iter().zip(&files) {
            let name = head.name().unwrap();
            assert_eq!(head.without_base, 0, "{name}");
            self.files
                .insert(name.to_string(), (name, head, file.borrow().clone()));
        }
        let mut bytes = Vec::new();
        if self.reads % 4 == 0 {
            places.write_all(&mut bytes).unwrap();
            self.places = Some((bytes, None));
        } else {
            places.write_recent(&mut bytes).unwrap();
            drop(places);
            self.places = Some((all, Some(bytes)));
        }
    }

    /// Merges the first two adjacent segments. Returns `false` if there are none.
    pub(crate) fn merge(&mut self) -> bool {
        let all = self.segments();
        let names: Vec<_> = self
            .in_order()
            .into_iter()
            .map(|(name, ..)| *name)
            .collect();
        let Some(at) = names
            .windows(2)
            .position(|two| two[0].is_followed_by(&two[1]))
        else {
            return false;
        };
        let mut out = Vec::new();
        let head = merge(&all[at..at + 2], &[], 1, &mut out).unwrap();
        drop(all);
        for name in &names[at..at + 2] {
            self.files.remove(&name.to_string());
        }
        let name = head.name().unwrap();
        self.files.insert(name.to_string(), (name, head, out));
        true
    }
}

struct SharedBuffer(std::rc::Rc<std::cell::RefCell<Vec<u8>>>);

impl std::io::Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
