//! Fuzzes database rewriting: an intact database must stay intact and keep its other keys.
#![no_main]

use etcd_file::FileAccessError;
use etcd_file::bolt::{BoltFile, BoltRewrite, InMemoryBucket, BucketEntry, BucketVisitor, check};
use etcd_file::finding::Findings;
use etcd_file::membership::NewClusterMember;
use etcd_file::new_cluster::{NewClusterOptions, apply_cluster_changes, read_database_info};
use etcd_lifeboat_fuzz::fix_checksums;
use libfuzzer_sys::fuzz_target;
use std::ops::ControlFlow;

struct Nothing;

impl BucketVisitor for Nothing {
    fn bucket(&mut self, _: &[u8]) {}

    fn entry(&mut self, _: BucketEntry<'_>) -> Result<(), FileAccessError> {
        Ok(())
    }
}

fn errors(file: &Vec<u8>) -> Option<u64> {
    let bolt = BoltFile::open(file).ok()?;
    let mut findings = Findings::default();
    check(&bolt, &mut Nothing, &mut findings, &mut |_| {
        ControlFlow::Continue(())
    })
    .ok()?;
    Some(findings.errors())
}

fuzz_target!(|data: &[u8]| {
    let mut file = data.to_vec();
    fix_checksums(&mut file);
    let Ok(bolt) = BoltFile::open(&file) else {
        return;
    };
    let Ok(mut rewrite) = BoltRewrite::new(&bolt) else {
        return;
    };
    let _ = read_database_info(&rewrite);
    let before: Option<InMemoryBucket> = rewrite.read(b"lease").ok();
    let keys: Option<InMemoryBucket> = rewrite.read(b"key").ok();
    let members = vec![NewClusterMember::new("a", vec!["http://a:1".into()], "t")];
    let changes = NewClusterOptions {
        members: Some(members),
        revision: Some(1 << 60),
        origin: Some(Default::default()),
    };
    if apply_cluster_changes(&mut rewrite, &changes).is_err() {
        return;
    }
    let Ok(rewritten) = rewrite.finish() else {
        return;
    };
    let mut changed = file[..rewritten.old_bytes as usize].to_vec();
    changed.extend(&rewritten.pages);
    changed[..rewritten.metas.len()].copy_from_slice(&rewritten.metas);
    if errors(&file) != Some(0) {
        return;
    }
    assert_eq!(errors(&changed), Some(0), "the changed file is corrupt");
    let bolt = BoltFile::open(&changed).expect("rewritten file should be readable");
    let rewrite = BoltRewrite::new(&bolt).expect("rewritten file should be readable");
    assert_eq!(rewrite.read(b"lease").ok(), before);
    if let Some(mut keys) = keys {
        let (last, value) = rewrite
            .read(b"key")
            .expect("rewritten file should be readable")
            .pop_last()
            .expect("revision bump should succeed");
        keys.insert(last, value);
        assert_eq!(rewrite.read(b"key").ok(), Some(keys));
    }
});
