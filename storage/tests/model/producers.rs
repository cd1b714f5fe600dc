//! Deduplication scenarios: growing batches, producer eviction, rejections and event ids (P3, exactly once).

use galoo_proto::{
    command::{RegisterProducer, SetEventIdWindow, rejection::Reason},
    limits::{KEY_WINDOW_MS_DEFAULT, OUTCOME_BYTES_MAX, PRODUCER_OUTCOME_BYTES_MAX, PRODUCERS_MAX},
};

use super::*;

/// When lines are appended to a file, its last batch is resent with additional events. Only the new events are stored.
#[test]
fn a_growing_batch_stores_each_new_event_once() {
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
    let mut send = |count: u8, may_grow: bool| {
        let Body::Append(mut body) = append(Some(4), (0..count).map(|i| event((0, i64::from(i), 1))).collect()) else {
            panic!("not an append")
        };
        body.batch.as_mut().expect("numbered").may_grow = may_grow;
        match world.apply(Body::Append(body)).result {
            Some(outcome::Result::Appended(appended)) => Some((appended.count, appended.duplicate)),
            _ => None,
        }
    };
    assert_eq!(send(3, true), Some((3, false)));
    assert_eq!(send(3, true), Some((3, true)));
    assert_eq!(send(5, false), Some((2, false)));
    assert_eq!(send(5, false), Some((2, true)));
    assert_eq!(send(6, false), None, "a batch that was complete does not grow");
    assert_eq!(send(4, false), None, "nor does it shrink");
    assert_eq!(world.shard.state().events, 5);
}

/// A batch of one event.
fn one_event(batch: BatchId) -> Body {
    let range = Some(TokenRange::FULL.into());
    Body::Append(AppendEvents { range, batch: Some(batch), events: vec![event((0, 1, 0))], ..Default::default() })
}

/// A producer's batch of one event.
fn numbered(producer: u64, number: u64, acked_below: u64, registered_at: u64) -> Vec<u8> {
    let producer_id = format!("p{producer:05}");
    let body = one_event(BatchId { producer_id, number, acked_below, registered_at, ..Default::default() });
    Command { version: 1, hlc: 0, body: Some(body) }.encode_to_vec()
}

/// Applies commands as one entry. Each result is `Some(true)` if stored, `Some(false)` if a duplicate, or `None` if
/// rejected.
fn stored(world: &mut World, commands: &[Vec<u8>]) -> Vec<Option<bool>> {
    let entry: Vec<_> = commands.iter().map(Vec::as_slice).collect();
    let index = world.shard.applied() + 1;
    let outcomes = world.shard.apply(index, &entry).expect("applies");
    let stored = outcomes.iter().map(|outcome| match &outcome.result {
        Some(outcome::Result::Appended(appended)) => Some(!appended.duplicate),
        _ => None,
    });
    stored.collect()
}

/// Fills the producer table, starting at producer `first`, with increasing registration times.
fn fill_table(world: &mut World, first: u64) {
    for first in (first..PRODUCERS_MAX).step_by(512) {
        let producers = first..(first + 512).min(PRODUCERS_MAX);
        let entry: Vec<_> = producers.map(|producer| numbered(producer, 0, 0, 1 + producer)).collect();
        assert!(stored(world, &entry).iter().all(|stored| *stored == Some(true)));
    }
}

/// A full table evicts the least recently used producer for each new one, even if an entry adds several. An evicted
/// producer's batch is rejected, because the shard cannot know whether it is a duplicate.
#[test]
fn a_full_table_evicts_the_least_recently_used_producer() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    fill_table(&mut world, 0);
    assert_eq!(stored(&mut world, &[numbered(0, 0, 0, 1)]), [Some(false)], "known while the table has room");
    let new: Vec<_> = (0..3).map(|more| numbered(PRODUCERS_MAX + more, 0, 0, u64::MAX)).collect();
    assert_eq!(stored(&mut world, &new), [Some(true); 3]);
    for evicted in 0..3 {
        assert_eq!(stored(&mut world, &[numbered(evicted, 0, 0, 1 + evicted)]), [None], "p{evicted} is expired");
    }
    assert_eq!(stored(&mut world, &[numbered(3, 0, 0, 4)]), [Some(false)], "p3 is known");
}

/// One entry acknowledges a producer's outcomes, evicts it and adds it again. The producer must not see its old
/// outcomes.
#[test]
fn an_evicted_producer_loses_its_outcomes() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    for number in 0..5 {
        assert_eq!(stored(&mut world, &[numbered(0, number, 0, 1)]), [Some(true)], "{number}");
    }
    fill_table(&mut world, 1);
    assert_eq!(stored(&mut world, &[numbered(0, 3, 0, 1)]), [Some(false)], "it is known");
    let later = u64::MAX;
    let entry = [
        numbered(0, 5, 5, 1),
        numbered(PRODUCERS_MAX, 0, 0, later),
        numbered(0, 1, 0, later),
        numbered(0, 4, 0, later),
        numbered(0, 3, 0, later),
        numbered(0, 2, 0, later),
    ];
    assert_eq!(stored(&mut world, &entry), [Some(true); 6]);
    let again = [numbered(0, 3, 0, later), numbered(0, 2, 0, later)];
    assert_eq!(stored(&mut world, &again), [Some(false); 2]);
}

/// A producer has two registrations and uses both in its batches. After its eviction, no batch with either registration
/// is accepted as new, even once the producer has registered a third time.
#[test]
fn an_evicted_producer_is_rejected_under_every_registration() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let (first, third) = (1, 3 * PRODUCERS_MAX);
    let second = |producer| 2 * PRODUCERS_MAX + producer;
    // The second registration arrives with a new batch, a retry, a conflicting retry, or before the first registration.
    let mut conflict = Command::decode(numbered(2, 0, 0, second(2)).as_slice()).expect("decodes");
    if let Some(Body::Append(append)) = &mut conflict.body {
        append.events.push(event((1, 1, 1)));
    }
    let entry = [
        numbered(0, 0, 0, first),
        numbered(0, 1, 0, second(0)),
        numbered(1, 0, 0, first),
        numbered(1, 0, 0, second(1)),
        numbered(2, 0, 0, first),
        conflict.encode_to_vec(),
        numbered(3, 1, 0, second(3)),
        numbered(3, 0, 0, first),
    ];
    let taken = [Some(true), Some(true), Some(true), Some(false), Some(true), None, Some(true), Some(true)];
    assert_eq!(stored(&mut world, &entry), taken);
    for number in 2..100 {
        assert_eq!(stored(&mut world, &[numbered(0, number, 0, second(0))]), [Some(true)], "{number}");
    }
    fill_table(&mut world, 4);
    let repeats = |producer| {
        let under = move |registered| [0, 1].map(|number| numbered(producer, number, 0, registered));
        [under(first), under(second(producer))].concat()
    };
    for evicted in 0..4 {
        assert_eq!(stored(&mut world, &[numbered(PRODUCERS_MAX + evicted, 0, 0, third)]), [Some(true)]);
        assert_eq!(stored(&mut world, &repeats(evicted)), [None; 4], "p{evicted}");
    }
    let outcome_keys = key::outcomes(KEYSPACE, "p00000", 0..u64::MAX);
    let runs = key::outcome_runs(KEYSPACE, "p00000", 0..u64::MAX);
    for range in [outcome_keys, runs] {
        let mut rows =
            world.engine.rows(Family::Producers, &range.start..&range.end, Direction::Forward).expect("reads");
        assert_eq!(rows.next().expect("reads"), None, "an answer outlived its producer");
    }

    // The producers can write under a new registration. Their old batches stay rejected, even below `acked_below`.
    for producer in 0..4 {
        let rejoin = numbered(producer, 200, 200 * (producer % 2), third);
        assert_eq!(stored(&mut world, &[rejoin.clone(), rejoin]), [Some(true), Some(false)]);
        assert_eq!(stored(&mut world, &repeats(producer)), [None; 4], "p{producer}");
    }
}

/// The first batch with a higher epoch fences all lower epochs, even if it is a retry. Batch numbers carry over, so a
/// batch stored under one epoch is a duplicate under the next.
#[test]
fn a_higher_epoch_fences_the_lower_ones() {
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
    let mut send = |epoch: u64, number: u64| {
        let batch = BatchId { producer_id: "p".into(), epoch, number, registered_at: 1, ..Default::default() };
        match world.apply(one_event(batch)).result {
            Some(outcome::Result::Appended(appended)) => Ok((appended.first_seq, !appended.duplicate)),
            Some(outcome::Result::Rejected(rejection)) => Err((rejection.reason(), rejection.limit)),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(send(1, 0), Ok((1, true)));
    assert_eq!(send(1, 1), Ok((2, true)));
    assert_eq!(send(3, 1), Ok((2, false)), "from before, under the next epoch");
    assert_eq!(send(1, 2), Err((Reason::ProducerFenced, 3)), "a repeat fences");
    assert_eq!(send(1, 1), Err((Reason::ProducerFenced, 3)), "repeats are fenced too");
    assert_eq!(send(3, 2), Ok((3, true)), "the number is free");
    assert_eq!(send(2, 3), Err((Reason::ProducerFenced, 3)));
    assert_eq!(send(3, 0), Ok((1, false)));
    world.crash();
    assert_eq!(world.shard.state().events, 3);
}

/// A part that was partitioned for a different token range is rejected entirely. It can be repartitioned and retried
/// under the same batch number.
#[test]
fn a_part_routed_for_another_range_is_rejected() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let halves = TokenRange::cut(2);
    let commands = |range: TokenRange| {
        let range = Some(range.into());
        let batch =
            |number| Some(BatchId { producer_id: "source:a".into(), number, registered_at: 1, ..Default::default() });
        let change = Some(Change::Put(int(1)));
        let mutations = vec![Mutation { family: "s".into(), qualifier: "q".into(), change, ..Mutation::default() }];
        let (player_id, producer_id) = ("p0".to_owned(), "source:a".to_owned());
        [
            Body::RegisterProducer(RegisterProducer { range, producer_id }),
            Body::Append(AppendEvents { range, batch: batch(0), events: vec![event((0, 1, 0))], ..Default::default() }),
            Body::Mutate(MutatePlayer {
                range,
                batch: batch(1),
                player_id: player_id.clone(),
                mutations,
                ..Default::default()
            }),
            Body::ForgetPlayer(ForgetPlayer { range, player_id, ..Default::default() }),
        ]
    };
    for range in [halves[0], halves[1], TokenRange { start: 1, end: 0 }] {
        for command in commands(range) {
            let outcome = world.apply(command).result;
            let Some(outcome::Result::Rejected(rejection)) = outcome else { panic!("{range}: {outcome:?}") };
            assert_eq!(rejection.reason(), Reason::Reroute);
        }
    }
    let state = world.shard.state();
    assert_eq!((state.events, state.producers, state.sources, state.state_hlc, state.erased_hlc), (0, 0, 0, 0, 0));
    for command in commands(TokenRange::FULL) {
        match world.apply(command).result {
            Some(outcome::Result::Appended(appended)) => assert_eq!((appended.count, appended.duplicate), (1, false)),
            Some(outcome::Result::Mutated(mutated)) => assert!(!mutated.duplicate),
            Some(outcome::Result::Rejected(rejection)) => panic!("{rejection:?}"),
            _ => {}
        }
    }
}

/// Returns a numbered mutation that writes a 1 MiB value.
fn large(producer: u64, number: u64, acked_below: u64) -> Vec<u8> {
    let value = Value { kind: Some(Kind::String("x".repeat((1 << 20) - 1))) };
    let (family, qualifier, change) = ("s".into(), "q".into(), Some(Change::Put(value)));
    let mutate = MutatePlayer {
        range: Some(TokenRange::FULL.into()),
        batch: Some(BatchId {
            producer_id: format!("p{producer:05}"),
            number,
            acked_below,
            registered_at: 1 + producer,
            ..Default::default()
        }),
        player_id: "p0".into(),
        mutations: vec![Mutation { family, qualifier, change, ..Mutation::default() }],
        ..Default::default()
    };
    Command { version: 1, hlc: 0, body: Some(Body::Mutate(mutate)) }.encode_to_vec()
}

/// Returns `Ok(true)` for a newly applied mutation, `Ok(false)` for a duplicate, or the rejection reason.
fn mutated(outcome: &Outcome) -> Result<bool, Reason> {
    match &outcome.result {
        Some(outcome::Result::Mutated(mutated)) => Ok(!mutated.duplicate),
        Some(outcome::Result::Rejected(rejection)) => Err(rejection.reason()),
        other => panic!("{other:?}"),
    }
}

/// A producer at its outcome byte limit must acknowledge outcomes before it can continue. No batch is applied twice.
#[test]
fn stored_outcomes_are_bounded_in_bytes() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let apply = |world: &mut World, producer, number, acked_below| {
        let index = world.shard.applied() + 1;
        mutated(&world.shard.apply(index, &[&large(producer, number, acked_below)]).expect("applies")[0])
    };
    let fit = PRODUCER_OUTCOME_BYTES_MAX >> 20;
    for number in 0..fit {
        assert_eq!(apply(&mut world, 0, number, 0), Ok(true), "{number}");
    }
    assert_eq!(apply(&mut world, 0, fit, 0), Err(Reason::OutcomesFull));
    assert_eq!(apply(&mut world, 0, 3, 0), Ok(false), "answers are kept");
    assert_eq!(apply(&mut world, 0, fit, 1), Ok(true), "one outcome is released");
    assert_eq!(apply(&mut world, 0, 0, 1), Ok(false), "it is below the floor");
    assert_eq!(apply(&mut world, 0, fit + 1, 1), Err(Reason::OutcomesFull));
    assert_eq!(apply(&mut world, 0, fit + 100, fit + 100), Ok(true), "all of them are");
    let left = world.shard.state().outcome_bytes;
    assert!((1 << 20..(1 << 20) + 200).contains(&left), "{left} bytes of one answer");

    // At the limit for all producers, the least recently used producer is evicted, never the one that is writing.
    let producers = OUTCOME_BYTES_MAX / PRODUCER_OUTCOME_BYTES_MAX;
    for producer in 1..=producers {
        for number in 0..fit {
            assert_eq!(apply(&mut world, producer, number, 0), Ok(true), "{producer}:{number}");
        }
    }
    assert!(world.shard.state().outcome_bytes < OUTCOME_BYTES_MAX + (2 << 20));
    assert_eq!(apply(&mut world, 0, fit + 100, fit + 100), Err(Reason::ProducerExpired));
    assert_eq!(apply(&mut world, producers, 0, 0), Ok(false));
    assert_eq!(world.shard.state().producers, producers);
}

/// A producer at its outcome byte limit can still send its lowest unacknowledged batch, because it needs that outcome
/// to acknowledge the others.
#[test]
fn the_lowest_unacknowledged_batch_is_accepted_at_the_outcome_limit() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let apply = |world: &mut World, number, acked_below| {
        let index = world.shard.applied() + 1;
        mutated(&world.shard.apply(index, &[&large(0, number, acked_below)]).expect("applies")[0])
    };
    let fit = PRODUCER_OUTCOME_BYTES_MAX >> 20;
    for number in 1..=fit {
        assert_eq!(apply(&mut world, number, 0), Ok(true), "{number}");
    }
    assert_eq!(apply(&mut world, fit + 1, 0), Err(Reason::OutcomesFull));
    assert_eq!(apply(&mut world, 0, 0), Ok(true), "it was lost on the way");
    assert_eq!(apply(&mut world, fit + 1, fit + 1), Ok(true));
}

/// Event id deduplication must not depend on the size of apply batches, which differs between replicas.
#[test]
fn event_id_deduplication_does_not_depend_on_apply_batching() {
    let send = |at_ms: u64, id: &str| {
        let named = Event { event_id: id.to_owned(), ..event((0, 1, 1)) };
        Command { version: 1, hlc: Hlc::from_millis(at_ms).0, body: Some(append(None, vec![named])) }.encode_to_vec()
    };
    let window = |at_ms: u64, window_ms| {
        let body = Some(Body::SetEventIdWindow(SetEventIdWindow { window_ms, id_window_ms: 0 }));
        Command { version: 1, hlc: Hlc::from_millis(at_ms).0, body }.encode_to_vec()
    };
    // Three time slices of a short window, then a long window. The first slice has been deleted by then.
    let commands = [
        window(1_000, 1_000),
        send(2_000, "x"),
        send(3_000, "y"),
        send(4_000, "z"),
        window(4_500, 0),
        send(5_000, "x"),
        send(5_001, "y"),
        send(5_002, "z"),
    ];
    let commands: Vec<_> = commands.iter().map(Vec::as_slice).collect();
    let run = |each: usize| {
        let dir = tempfile::tempdir().expect("directory");
        let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
        let mut outcomes = Vec::new();
        for (batch_index, commands) in commands.chunks(each).enumerate() {
            let first = 1 + (batch_index * each) as u64;
            let entries =
                commands.iter().enumerate().map(|(at, command)| (first + at as u64, std::slice::from_ref(command)));
            outcomes.extend(world.shard.apply_all(entries).expect("applies"));
        }
        let repeated = outcomes.iter().filter_map(|outcome| match &outcome.result {
            Some(outcome::Result::Appended(appended)) => Some(appended.repeated),
            _ => None,
        });
        (repeated.collect::<Vec<_>>(), world.shard.state().last_seq)
    };
    let one_by_one = run(1);
    assert_eq!(one_by_one, (vec![0, 0, 0, 0, 1, 1], 4));
    for each in 2..=commands.len() {
        assert_eq!(run(each), one_by_one, "{each} in a turn");
    }
}

/// An event id is scoped to its player, not its producer, and deduplicates for one window after its event was stored.
/// Expired ids are deleted.
#[test]
fn event_ids_are_deduplicated_within_the_window() {
    let dir = tempfile::tempdir().expect("directory");
    let memory = MemoryEngine::default();
    let mut world = World::new(dir.path(), Arc::new(memory.clone()), Some(memory));
    let ids = |world: &World| {
        let range = key::event_id_slices(KEYSPACE, 0..u64::MAX);
        let mut rows =
            world.engine.rows(Family::Producers, &range.start..&range.end, Direction::Forward).expect("reads");
        let mut count = 0;
        while rows.next().expect("reads").is_some() {
            count += 1;
        }
        count
    };
    let send = |world: &mut World, at_ms: u64, number: Option<u64>, named: &[(u8, &str)]| {
        let named = named.iter().map(|(player, id)| Event { event_id: (*id).to_owned(), ..event((*player, 1, 1)) });
        let command =
            Command { version: 1, hlc: Hlc::from_millis(at_ms).0, body: Some(append(number, named.collect())) };
        let command = command.encode_to_vec();
        let outcome = only_outcome(world.shard.apply(world.log.len() as u64 + 1, &[&command]).expect("applies"));
        world.log.push(command);
        world.outcomes.push(outcome.clone());
        match outcome.result {
            Some(outcome::Result::Appended(appended)) => (appended.count, appended.repeated),
            other => panic!("{other:?}"),
        }
    };
    let window = |world: &mut World, window_ms| {
        drop(world.apply(Body::SetEventIdWindow(SetEventIdWindow { window_ms, id_window_ms: 0 })))
    };
    let (day, start) = (KEY_WINDOW_MS_DEFAULT, 10_000_000);
    assert_eq!(send(&mut world, start, None, &[(0, "a"), (0, "b"), (1, "a"), (0, "a"), (0, "")]), (4, 1));
    assert_eq!(send(&mut world, start + 1, Some(1), &[(0, "a"), (0, "c"), (0, "")]), (2, 1), "of whatever producer");
    assert_eq!(send(&mut world, start + 1, Some(1), &[(0, "a"), (0, "c"), (0, "")]), (2, 1), "as the first time");
    world.crash();
    assert_eq!(send(&mut world, start + day - 1, None, &[(0, "a"), (1, "a")]), (0, 2), "before the window ends");
    assert_eq!(send(&mut world, start + day, None, &[(0, "a"), (0, "c")]), (1, 1), "at its end, and within it");
    assert_eq!(ids(&world), 5, "two slices: the first one's four, and the new one");
    assert_eq!(send(&mut world, start + 2 * day, None, &[(0, "d")]), (1, 0));
    assert_eq!(ids(&world), 2, "the first slice is gone");
    // A shorter window applies immediately, including to stored ids. A longer window cannot restore deleted ids.
    window(&mut world, 1_000);
    assert_eq!(send(&mut world, start + 2 * day + 999, None, &[(0, "d")]), (0, 1));
    assert_eq!(send(&mut world, start + 2 * day + 1_000, None, &[(0, "d")]), (1, 0));
    assert_eq!(send(&mut world, start + 2 * day + 2_000, None, &[(0, "e")]), (1, 0));
    window(&mut world, 0);
    assert_eq!(send(&mut world, start + 2 * day + 4_000, None, &[(0, "d"), (0, "e"), (0, "c")]), (1, 2));
    // A retry does not restore the events of a forgotten player.
    world.apply(Body::ForgetPlayer(ForgetPlayer {
        range: Some(TokenRange::FULL.into()),
        player_id: "p0".into(),
        ..Default::default()
    }));
    assert_eq!(send(&mut world, start + 2 * day + 5_000, None, &[(0, "e"), (0, "f")]), (1, 1));
    let state = world.shard.state();
    assert_eq!((state.events, state.event_ids.unwrap_or_default().repeated), (12, 9));
}
