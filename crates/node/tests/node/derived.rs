//! The scrubber finds derived data that differs from its source, and repairs or reports it.

use galoo_node::ScrubMode;
use galoo_proto::{
    Seq,
    command::{DeleteEvents, command::Body},
    rollup::{Aggregate, Bucket, Column, Function, Rollup, Tier, column::Kind},
};
use galoo_storage::{deletion::encode_seqs, rollup::maintain::watermark};

use crate::{
    harness::{Cluster, TestNode, wait_until},
    requests::{GAME, logins},
};

fn counts() -> Rollup {
    let count = Aggregate { function: Function::Count.into(), ..Aggregate::default() };
    let columns = [("bucket", Kind::Bucket(Bucket {})), ("events", Kind::Aggregate(count))];
    Rollup {
        version: 1,
        name: "counts".to_owned(),
        tiers: vec![Tier { bucket_ms: 10, ..Tier::default() }],
        columns: columns.map(|(name, kind)| Column { name: name.to_owned(), kind: Some(kind) }).into(),
        ..Rollup::default()
    }
}

fn scrub(node: &TestNode, mode: ScrubMode) -> Vec<String> {
    node.run(node.scrub_derived(mode)).expect("every shard is read")
}

#[test]
fn a_rollup_that_counts_deleted_events_is_rebuilt() {
    let cluster = Cluster::configured(1, |config| config.compaction.seal_age_ms = 100);
    let node = &cluster[0];
    node.run(node.catalog().create_game(GAME, 1, 1, 0)).expect("the game is created");
    node.run(node.catalog().create_rollup(GAME, counts())).expect("the rollup is created");
    node.append(logins(0..50));
    let shard = node.shards()[0];
    let versions = || -> Vec<(u64, u64)> {
        let view = node.reads().stale_view(shard).expect("opens");
        let progress = |id| watermark::of(&view, galoo_proto::RollupId(id)).expect("reads").seq;
        view.rollups().expect("reads").iter().map(|rollup| (rollup.id, progress(rollup.id))).collect()
    };
    let (id, _) = wait_until("the events are materialized", || versions().pop().filter(|(_, seq)| *seq == 50));
    assert_eq!(scrub(node, ScrubMode::Verify), Vec::<String>::new());

    // An undo of release 0.4.0 named the shard's first token instead of the players'. This empties a whole bucket.
    let range = Some(galoo_proto::TokenRange::FULL.into());
    let delete = DeleteEvents { range, seqs: encode_seqs((41..=50).map(Seq)), tokens: vec![0], ..Default::default() };
    node.run(node.dispatcher().propose(shard, Body::DeleteEvents(delete))).expect("commits");
    let found = scrub(node, ScrubMode::Verify);
    assert_eq!(found, [r#"in game "g", rollup "counts" differs from its events at 40 (Unix ms)"#]);

    assert_eq!(scrub(node, ScrubMode::Repair), Vec::<String>::new());
    wait_until("the new version has taken over", || matches!(versions()[..], [(new, 50)] if new != id).then_some(()));
    assert_eq!(scrub(node, ScrubMode::Verify), Vec::<String>::new());
}
