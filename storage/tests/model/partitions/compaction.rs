//! A compacted partition keeps the last record of every key, whatever happens between the steps of a pass.

use std::collections::BTreeMap;

use bytes::Bytes;
use galoo_harness::tier;
use galoo_proto::{
    command::{RecordBatch, batch_result::Status, trim_partition::Action},
    pipes::{CleanupPolicy, Topic},
    record::StoredBatch,
};
use galoo_records::{BatchBuilder, Compression, Record};
use galoo_storage::topic_compaction::{KEYS_MAX, Pass, Step};
use proptest::prelude::*;

use super::{Game, ZERO, expect_lines, formats, new_game, sequenced};

const CODECS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
const TOMBSTONE_MS: u64 = 5_000;

/// Returns a topic that is compacted once a record is a second old.
fn topic() -> Topic {
    Topic {
        cleanup_policy: CleanupPolicy::Compact.into(),
        tombstone_retention_ms: Some(TOMBSTONE_MS),
        compaction_lag_ms_max: 1_000,
        ..Topic::named("t")
    }
}

/// Returns a record whose value has `bytes` bytes, or a tombstone.
fn record(key: u8, bytes: Option<usize>) -> Record {
    let value = bytes.map(|bytes| Bytes::from(vec![key; bytes]));
    Record { key: Some(Bytes::from(vec![key])), value, ..Record::default() }
}

fn encoded(records: &[Record], codec: Compression) -> RecordBatch {
    let mut builder = BatchBuilder::default();
    records
        .iter()
        .for_each(|record| builder.push(record.timestamp, record.key.as_deref(), record.value.as_deref(), &[]));
    let (data, header) = builder.finish_with(codec).expect("has records");
    RecordBatch { data, count: header.count, timestamp_max: header.timestamp_max, sequence: None }
}

fn decoded(batch: &StoredBatch) -> Vec<Record> {
    let records = galoo_records::records(&batch.data, batch.base_offset).expect("opens");
    records.map(|record| record.expect("decodes")).collect()
}

impl Game {
    fn produce(&mut self, records: &[Record]) {
        assert_eq!(self.send(encoded(records, Compression::None)).0, Status::Stored);
    }

    fn due(&self, topic: &Topic, keys_max: usize) -> Option<Pass> {
        let (view, partition) = self.partition(ZERO);
        Pass::due(&view, topic, &partition, self.now(), keys_max).expect("reads")
    }

    fn step(&self, pass: &mut Pass) -> Step {
        pass.step(&self.partition(ZERO).0, self.now()).expect("plans")
    }

    /// Runs a whole pass, and returns whether one was due.
    fn compact(&mut self, topic: &Topic, keys_max: usize) -> bool {
        let Some(mut pass) = self.due(topic, keys_max) else { return false };
        for _ in 0..1_000 {
            match self.step(&mut pass) {
                Step::Continue => {}
                Step::Propose(action) => self.trim(ZERO, action),
                Step::Done => return true,
            }
        }
        panic!("the pass does not end");
    }

    fn delete_before(&mut self, offset: u64) {
        loop {
            let (view, partition) = self.partition(ZERO);
            let Some(action) = view.records_before(&partition, offset).expect("reads") else { return };
            self.trim(ZERO, action);
        }
    }

    fn batches(&self) -> Vec<StoredBatch> {
        let (view, partition) = self.partition(ZERO);
        view.record_batches(&partition, partition.start_offset, usize::MAX).expect("reads")
    }

    fn records(&self) -> Vec<Record> {
        let start_offset = self.partition(ZERO).1.start_offset;
        self.batches().iter().flat_map(decoded).filter(|record| record.offset >= start_offset).collect()
    }

    fn offsets(&self) -> Vec<u64> {
        self.records().iter().map(|record| record.offset).collect()
    }
}

#[derive(Clone, Debug)]
enum Operation {
    /// The key, the size of the value and the timestamp of each record, and the index of a codec.
    Append(Vec<(u8, Option<usize>, i64)>, usize),
    Wait(u64),
    /// Runs steps of the current pass. A delayed proposal is applied by a later `Deliver`.
    Advance {
        steps: usize,
        is_delayed: bool,
    },
    Deliver,
    /// Forgets the current pass, as a new leader does.
    Abandon,
    DeleteBefore(u64),
    Split(usize, bool),
    Crash,
}

fn operation() -> impl Strategy<Value = Operation> {
    let records = prop::collection::vec((0..8_u8, prop::option::weighted(0.75, 0..90_usize), 0..20_i64), 1..6);
    prop_oneof![
        8 => (records, 0..CODECS.len()).prop_map(|(records, codec)| Operation::Append(records, codec)),
        5 => (0..4_000_u64).prop_map(Operation::Wait),
        10 => (1..5_usize, prop::bool::weighted(0.2))
            .prop_map(|(steps, is_delayed)| Operation::Advance { steps, is_delayed }),
        2 => Just(Operation::Deliver),
        1 => Just(Operation::Abandon),
        1 => (0..30_u64).prop_map(Operation::DeleteBefore),
        1 => (0..8_usize, any::<bool>()).prop_map(|(steps, complete)| Operation::Split(steps, complete)),
        1 => Just(Operation::Crash),
    ]
}

/// Returns the last record of each key among those from `start_offset`, in the order of their offsets.
fn latest(appended: &[Record], start_offset: u64) -> Vec<Record> {
    let retained = appended.iter().filter(|record| record.offset >= start_offset);
    let by_key: BTreeMap<_, _> = retained.map(|record| (record.key.clone(), record.clone())).collect();
    let mut latest: Vec<_> = by_key.into_values().collect();
    latest.sort_by_key(|record| record.offset);
    latest
}

/// Checks what must hold between any two commands.
fn check(game: &Game, appended: &[Record]) {
    let (view, partition) = game.partition(ZERO);
    let stored = game.records();
    assert_eq!(partition.end_offset, appended.len() as u64);
    assert!(stored.iter().all(|record| *record == appended[record.offset as usize]));
    assert!(stored.windows(2).all(|pair| pair[0].offset < pair[1].offset));
    assert_eq!(stored.last(), appended.last().filter(|_| partition.start_offset < partition.end_offset));
    for last in latest(appended, partition.start_offset) {
        let found = stored.iter().rfind(|record| record.key == last.key);
        assert!(found == Some(&last) || (found.is_none() && last.value.is_none()), "{last:?} became {found:?}");
    }
    let bytes: usize = game.batches().iter().map(|batch| batch.data.len()).sum();
    assert_eq!(view.partition_status(ZERO).expect("reads").bytes, bytes as u64);
}

/// Checks the searches by offset and by time.
fn check_searches(game: &Game) {
    let (view, partition) = game.partition(ZERO);
    let batches = game.batches();
    for batch in &batches {
        let records = decoded(batch);
        assert_eq!(records.last().map(|record| record.offset + 1), Some(batch.end_offset()));
        assert_eq!(records.iter().map(|record| record.timestamp).max(), Some(batch.timestamp_max));
    }
    for offset in partition.start_offset..partition.end_offset {
        let found = view.record_batches(&partition, offset, 0).expect("reads");
        assert_eq!(found.first(), batches.iter().find(|batch| batch.end_offset() > offset));
    }
    for time in 0..21 {
        let found = view.batch_at_time(&partition, 0, time).expect("reads");
        assert_eq!(found.as_ref(), batches.iter().find(|batch| batch.timestamp_max >= time));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(32, 2_000)))]

    #[test]
    fn compaction_keeps_the_last_record_of_each_key(
        operations in prop::collection::vec(operation(), 1..60),
        keys_max in 1..10_usize,
    ) {
        let mut game = new_game();
        let mut appended: Vec<Record> = Vec::new();
        let mut pass: Option<Pass> = None;
        let mut delayed: Vec<Action> = Vec::new();
        for operation in operations {
            match operation {
                Operation::Append(records, codec) => {
                    let first = appended.len();
                    for (key, bytes, timestamp) in records {
                        let offset = appended.len() as u64;
                        appended.push(Record { offset, timestamp, ..record(key, bytes) });
                    }
                    game.send(encoded(&appended[first..], CODECS[codec]));
                }
                Operation::Wait(ms) => game.wait(ms),
                Operation::Advance { steps, is_delayed } => {
                    pass = pass.or_else(|| game.due(&topic(), keys_max));
                    for _ in 0..steps {
                        match pass.as_mut().map(|pass| game.step(pass)) {
                            Some(Step::Continue) => {}
                            Some(Step::Propose(action)) if is_delayed => delayed.push(action),
                            Some(Step::Propose(action)) => game.trim(ZERO, action),
                            Some(Step::Done) | None => pass = None,
                        }
                    }
                }
                Operation::Deliver => delayed.drain(..).for_each(|action| game.trim(ZERO, action)),
                Operation::Abandon => pass = None,
                Operation::DeleteBefore(offset) => game.delete_before(offset),
                Operation::Split(steps, complete) => {
 game.copy(ZERO.token(), steps);
 if complete { game.split(ZERO.token()); }
 }
                Operation::Crash => {
                    game.crash();
                }
            }
            check(&game, &appended);
        }
        check_searches(&game);

        // Each pass compacts at least one record, and one more removes the tombstones.
        let has_ended = (0..appended.len() + 3).any(|_| {
            game.wait(TOMBSTONE_MS);
            !game.compact(&topic(), keys_max)
        });
        prop_assert!(has_ended);
        check(&game, &appended);
        check_searches(&game);
        let mut expected = latest(&appended, game.partition(ZERO).1.start_offset);
        expected.retain(|record| record.value.is_some() || record.offset + 1 == appended.len() as u64);
        prop_assert_eq!(game.records(), expected);

        game.inspect();
        game.restore();
    }
}

#[test]
fn a_tombstone_is_retained_from_the_removal_of_its_key() {
    let mut game = new_game();
    let keyless = Record { key: None, ..record(0, None) };
    game.produce(&[record(1, Some(5)), keyless, record(1, None), record(2, None)]);
    game.wait(100 * TOMBSTONE_MS);
    assert!(game.compact(&topic(), KEYS_MAX));
    assert_eq!(game.offsets(), [1, 2, 3]);
    game.wait(TOMBSTONE_MS - 1);
    assert!(!game.compact(&topic(), KEYS_MAX));
    game.wait(1);
    assert!(game.compact(&topic(), KEYS_MAX));
    assert_eq!(game.offsets(), [1, 3], "a record without a key and the last record stay");
    game.wait(TOMBSTONE_MS);
    assert!(!game.compact(&topic(), KEYS_MAX));
}

#[test]
fn a_record_within_the_minimum_lag_neither_goes_nor_supersedes() {
    let mut game = new_game();
    let topic = Topic { compaction_lag_ms_min: 10_000, ..topic() };
    game.produce(&[record(1, Some(5)), record(1, Some(6))]);
    game.wait(9_999);
    game.produce(&[record(1, Some(7)), record(1, Some(8))]);
    assert!(!game.compact(&topic, KEYS_MAX));
    game.wait(1);
    assert!(game.compact(&topic, KEYS_MAX));
    assert_eq!(game.offsets(), [1, 2, 3]);
}

#[test]
fn by_default_a_pass_waits_until_half_of_the_partition_is_new() {
    let mut game = new_game();
    let topic = Topic { compaction_lag_ms_max: 0, ..topic() };
    game.produce(&[record(1, Some(1_000))]);
    game.wait(119_999);
    assert!(!game.compact(&topic, KEYS_MAX));
    game.wait(1);
    assert!(game.compact(&topic, KEYS_MAX));
    for is_due in [false, true] {
        game.produce(&[record(1, Some(600))]);
        game.wait(120_000);
        assert_eq!(game.compact(&topic, KEYS_MAX), is_due);
    }
    assert_eq!(game.offsets(), [2]);
}

#[test]
fn retention_counts_the_size_after_compaction() {
    let mut game = new_game();
    for key in [0, 1, 9, 9, 9, 9, 2, 3] {
        game.produce(&[record(key, Some(100))]);
    }
    let bytes = game.batches()[0].data.len() as u64;
    game.wait(1_000);
    assert!(game.compact(&topic(), KEYS_MAX));
    assert_eq!(game.offsets(), [0, 1, 5, 6, 7]);

    // A command that was planned before the compaction would falsify the stored size.
    game.trim(ZERO, Action::BeforeOffset(7));
    let mut retain = |policy: CleanupPolicy, retention_ms, retention_bytes| {
        let topic = Topic { cleanup_policy: policy.into(), retention_ms, retention_bytes, ..topic() };
        let (view, partition) = game.partition(ZERO);
        if let Some(action) = view.expired_records(&topic, &partition, game.now()).expect("reads") {
            game.trim(ZERO, action);
        }
        let status = game.partition(ZERO).0.partition_status(ZERO).expect("reads");
        (status.start_offset, status.bytes / bytes)
    };
    assert_eq!(retain(CleanupPolicy::Compact, 1, 1), (0, 5));
    assert_eq!(retain(CleanupPolicy::CompactDelete, 0, 5 * bytes), (0, 5));
    assert_eq!(retain(CleanupPolicy::CompactDelete, 0, 3 * bytes), (2, 3));
    assert_eq!(retain(CleanupPolicy::CompactDelete, 500, 0), (8, 0));
}

#[test]
fn a_large_partition_takes_several_bounded_steps() {
    let mut game = new_game();
    // The first batch has 2.4 MB after decompression, and the others 1.5 MB together.
    let large: Vec<_> = (0..6).map(|key| record(key, Some(400_000))).collect();
    game.send(encoded(&large, Compression::Lz4));
    for key in 10..15 {
        game.produce(&[record(0, Some(1)), record(key, Some(300_000))]);
    }
    game.wait(1_000);
    let commands = game.commands().len();
    assert!(game.compact(&topic(), KEYS_MAX));
    assert_eq!(game.offsets(), [1, 2, 3, 4, 5, 7, 9, 11, 13, 14, 15]);
    assert_eq!(game.batches().iter().take(3).map(|batch| batch.count).collect::<Vec<_>>(), [2, 2, 1]);
    assert!(game.commands().len() - commands >= 3 && game.commands().iter().all(|command| command.len() < 1 << 20));
}

#[test]
fn a_producer_is_recognized_after_its_batch_was_removed() {
    let mut game = new_game();
    let numbered = |first| {
        let sequence = sequenced(200, 0, first, 1).sequence;
        RecordBatch { sequence, ..encoded(&[record(1, Some(5))], Compression::None) }
    };
    assert_eq!([game.send(numbered(0)), game.send(numbered(1))], [(Status::Stored, 0), (Status::Stored, 1)]);
    game.wait(1_000);
    assert!(game.compact(&topic(), KEYS_MAX));
    assert_eq!(game.offsets(), [1]);
    assert_eq!([game.send(numbered(0)), game.send(numbered(2))], [(Status::Duplicate, 0), (Status::Stored, 2)]);
}

#[test]
fn compaction_formats_match_their_golden_bytes() {
    let mut game = new_game();
    game.produce(&[record(0, Some(1))]);
    game.produce(&[record(1, Some(1)), record(2, Some(2)), record(1, Some(3)), record(1, None), record(3, Some(4))]);
    game.wait(1_000);
    assert!(game.compact(&topic(), KEYS_MAX));
    game.delete_before(1);

    let rows = formats::rows(game.engine()).into_iter();
    let mut lines: Vec<_> = rows
        .map(|(family, key, value)| format!("{} {} {}", family.name(), hex::encode(key), hex::encode(value)))
        .collect();
    lines.extend(game.commands().iter().map(hex::encode));
    expect_lines("partition_compaction.txt", &lines);
}
