//! Stored producer outcomes. Any retry, in any order, returns the original outcome (P3, exactly once), and the shard
//! accounts for their size exactly (P8, bounded).

use galoo_proto::{command::Appended, record};
use galoo_storage::inspect::Inspector;
use prop::sample::Index;

use super::*;

/// Returns a growable batch of `count` events.
fn batch(number: u64, acked_below: u64, count: u8) -> Body {
    let producer_id = "p".to_owned();
    let batch = BatchId { producer_id, number, acked_below, registered_at: 1, may_grow: true, ..Default::default() };
    let events = (0..count).map(|position| event((position % 4, number.cast_signed(), 0))).collect();
    let range = Some(TokenRange::FULL.into());
    Body::Append(AppendEvents { range, batch: Some(batch), events, ..Default::default() })
}

fn send(world: &mut World, number: u64, acked_below: u64, count: u8) -> Appended {
    match world.apply(batch(number, acked_below, count)).result {
        Some(outcome::Result::Appended(appended)) => appended,
        other => panic!("{number}: {other:?}"),
    }
}

/// Returns the numbers of single-outcome rows and outcome runs, and checks their total size against the shard's state.
fn rows(world: &World) -> (usize, usize) {
    let inspector = Inspector::open(world.engine.clone(), [KEYSPACE]).expect("opens");
    let range = key::keyspace_range(KEYSPACE);
    let mut rows = world.engine.rows(Family::Producers, &range.start..&range.end, Direction::Forward).expect("reads");
    let (mut singles, mut runs, mut bytes) = (0, 0, 0);
    while let Some((key, value)) = rows.next().expect("reads") {
        bytes += match inspector.row(Family::Producers, key, value).expect("reads").kind {
            "producer" => record::Producer::decode(value).expect("decodes").last.map_or(0, |last| last.encoded_len()),
            "outcome" => {
                singles += 1;
                value.len()
            }
            "outcome run" => {
                runs += 1;
                value.len()
            }
            _ => 0,
        };
    }
    assert_eq!(world.shard.state().outcome_bytes, bytes as u64);
    (singles, runs)
}

/// A thousand unacknowledged outcomes are packed into a few rows, which are deleted as the producer acknowledges them.
#[test]
fn many_outcomes_are_packed_into_few_rows() {
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
    let first: Vec<_> = (0..1_000).map(|number| send(&mut world, number, 0, 1)).collect();
    assert_eq!(rows(&world), (39, 15), "and one in its producer's row");
    let single_bytes = world.shard.state().outcome_bytes / 1_000;
    assert!(single_bytes < 16, "{single_bytes} bytes an answer");
    for (number, first) in (0..).zip(&first) {
        assert_eq!(send(&mut world, number, 0, 1), Appended { duplicate: true, ..*first });
    }
    send(&mut world, 1_000, 511, 1);
    assert_eq!(rows(&world), (40, 8), "the eighth has one that is wanted");
    send(&mut world, 1_001, 512, 1);
    assert_eq!(rows(&world), (41, 7));
    assert_eq!(send(&mut world, 512, 0, 1), Appended { duplicate: true, ..first[512] });
    world.crash();
    send(&mut world, 1_002, 1_002, 1);
    assert_eq!(rows(&world), (0, 0));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(10, 100)))]
    /// Mixes skipped and late batch numbers, retries, growing batches, crashes and partial acknowledgements.
    #[test]
    fn a_retry_returns_the_first_outcome(steps in prop::collection::vec((0u8..32, any::<Index>()), 200..900)) {
        let dir = tempfile::tempdir().expect("directory");
        let memory = MemoryEngine::default();
        let mut world = World::new(&dir.path().join("one"), Arc::new(memory.clone()), Some(memory));
        // `first_outcomes` has the event count and outcome of each batch. `next` and `acked_below` are the client's
        // state, and `floor` is the highest acknowledgement that the shard has received.
        let mut first_outcomes: BTreeMap<u64, (u8, Appended)> = BTreeMap::new();
        let (mut next, mut acked_below, mut floor) = (0, 0, 0);
        for (kind, pick) in steps {
            let number = match kind {
                0 => {
                    acked_below = next.min(acked_below + pick.index(60) as u64);
                    continue;
                }
                1 if pick.index(2) == 0 => {
                    world.flush();
                    continue;
                }
                1 => {
                    world.crash();
                    continue;
                }
                2..10 => pick.index(next as usize + 1) as u64,
                10..14 => next + pick.index(4) as u64,
                _ => next,
            };
            next = next.max(number + 1);
            let previous = first_outcomes.get(&number).copied();
            let count = previous.map_or(1, |(count, _)| count + u8::from(kind == 2 && count < 9));
            let appended = send(&mut world, number, acked_below.min(number), count);
            match previous {
                _ if number < floor => prop_assert_eq!(appended, Appended { duplicate: true, ..Default::default() }),
                Some((before, first)) if before == count => {
                    prop_assert_eq!(appended, Appended { duplicate: true, ..first });
                }
                _ => {
                    prop_assert_eq!((appended.count, appended.duplicate), (1, false));
                    first_outcomes.insert(number, (count, appended));
                    floor = floor.max(acked_below.min(number));
                }
            }
        }
        rows(&world);

        // Replays the log with many entries per write. Each entry must see the effects of the previous ones.
        let mut packed = World::new(&dir.path().join("packed"), Arc::new(MemoryEngine::default()), None);
        for (index, commands) in (1..).step_by(100).zip(world.log.chunks(100)) {
            let entries = commands.iter().map(Vec::as_slice).collect::<Vec<_>>();
            let outcomes = packed.shard.apply_all((index..).zip(entries.chunks(1))).expect("applies");
            prop_assert_eq!(&outcomes, &world.outcomes[index as usize - 1..][..commands.len()]);
        }
        if !world.log.is_empty() {
            prop_assert_eq!(Checksum::of(&packed.view()).expect("sums"), Checksum::of(&world.view()).expect("sums"));
        }
    }
}
