//! A shard stores a part only after the batch that the part names as its predecessor (P6, ordered).

use galoo_proto::command::rejection::Reason;

use super::*;

/// Encodes a batch of one event in the command format `version`.
fn encoded(version: u32, batch: BatchId, after: Option<u64>) -> Vec<u8> {
    let (range, events) = (Some(TokenRange::FULL.into()), vec![event((0, 1, 0))]);
    let body = Body::Append(AppendEvents { range, batch: Some(batch), events, after, ..Default::default() });
    Command { version, hlc: 0, body: Some(body) }.encode_to_vec()
}

/// Applies a batch of one event. Returns whether the event was new.
fn send(world: &mut World, version: u32, batch: BatchId, after: Option<u64>) -> Result<bool, Reason> {
    let command = encoded(version, batch, after);
    let index = world.shard.applied() + 1;
    match only_outcome(world.shard.apply(index, &[&command]).expect("applies")).result {
        Some(outcome::Result::Appended(appended)) => Ok(!appended.duplicate),
        Some(outcome::Result::Rejected(rejection)) => Err(rejection.reason()),
        other => panic!("{other:?}"),
    }
}

fn id(number: u64) -> BatchId {
    BatchId { producer_id: "p".into(), number, registered_at: 1, ..Default::default() }
}

#[test]
fn a_part_that_overtakes_its_predecessor_is_rejected_until_that_is_stored() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let steps = [
        (id(1), Some(0), Err(Reason::OutOfOrder)),
        (id(0), None, Ok(true)),
        (id(5), Some(1), Err(Reason::OutOfOrder)),
        (id(1), Some(0), Ok(true)),
        (id(5), Some(1), Ok(true)),
        (id(5), Some(4), Ok(false)),
        (BatchId { acked_below: 6, ..id(6) }, Some(5), Ok(true)),
        (BatchId { may_grow: true, ..id(7) }, Some(1), Ok(true)),
        (id(8), Some(7), Err(Reason::OutOfOrder)),
    ];
    for (step, (batch, after, expected)) in steps.into_iter().enumerate() {
        assert_eq!(send(&mut world, 11, batch, after), expected, "step {step}");
    }
    assert_eq!(world.shard.state().events, 5);
}

/// A replica of the first release ignores the field, so all replicas must.
#[test]
fn the_predecessor_is_ignored_in_format_10() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    assert_eq!(send(&mut world, 10, id(1), Some(0)), Ok(true));
}

#[test]
fn an_ordered_part_and_its_rejection_match_their_golden_bytes() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let command = encoded(galoo_storage::shard::FORMAT_VERSION, id(1), Some(0));
    let outcome = only_outcome(world.shard.apply(1, &[&command]).expect("applies"));
    formats::expect_lines("order.txt", &[hex::encode(&command), hex::encode(outcome.encode_to_vec())]);
}

/// The first release must be able to open a shard until the cluster version is raised.
#[test]
fn a_shard_keeps_format_10_until_it_applies_a_newer_command() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    for (number, (command_format, state_format)) in (0..).zip([(10, 10), (11, 11), (10, 11)]) {
        assert_eq!(send(&mut world, command_format, id(number), None), Ok(true));
        assert_eq!(world.view().state().version, state_format);
    }
}
