//! Idempotency keys of appends (P3, exactly once), and the golden bytes of keys and transactions. The protocol of
//! transactions is tested with its coordinator, in `galoo-cluster`.

use galoo_proto::{
    Token,
    command::{
        Appended, CollectTransactions, CommitTransaction, Committed, Idempotency, Lock, PrepareTransaction, Prepared,
        RecoverTransaction, ResolveTransaction, SetEventIdWindow, Split, TransactionId, TransactionPart,
        rejection::Reason,
    },
    value::{Invariant, Invariants, PlayerWrite},
};
use galoo_storage::inspect::Inspector;

use super::{formats::expect_lines, *};

pub(super) fn key_of(key_low: u64, content_hash: u64) -> Option<Idempotency> {
    Some(Idempotency { key_high: 1, key_low, content_hash, sequence: 0 })
}

/// Sends the shard's part of a batch with one event for each of four players.
fn send(world: &mut World, idempotency: Option<Idempotency>) -> Result<Appended, Reason> {
    let range = splits::range(world);
    let events =
        (0..4).map(|player| event((player, 1, 0))).filter(|candidate| range.contains(Token::of(&candidate.player_id)));
    let Body::Append(part) = append(None, events.collect()) else { unreachable!() };
    match world.apply(Body::Append(AppendEvents { range: Some(range.into()), idempotency, ..part })).result {
        Some(outcome::Result::Appended(appended)) => Ok(appended),
        Some(outcome::Result::Rejected(rejection)) => Err(rejection.reason()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_repeated_key_stores_nothing_in_either_half_of_a_split() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let first = send(&mut world, key_of(1, 7)).expect("is stored");
    assert_eq!(send(&mut world, key_of(1, 7)), Ok(Appended { duplicate: true, ..first }));
    assert_eq!(send(&mut world, key_of(1, 8)), Err(Reason::KeyConflict));
    let start = (0..4).map(|player| Token::of(&format!("p{player}")).0).max().expect("four tokens");
    world.apply(Body::Split(Split { shard: 9, start, end: 0, nodes: vec![1] }));
    let mut child = splits::open_child(&world, ShardId(9));
    for half in [&mut world, &mut child] {
        assert!(send(half, key_of(1, 7)).expect("is a repeat").duplicate);
        assert_eq!(half.shard.state().last_seq, 4);
        assert!(!send(half, key_of(2, 7)).expect("is stored").duplicate);
    }
}

#[test]
fn a_key_with_a_sequence_keeps_only_its_latest_request() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let numbered = |sequence| key_of(1, 7).map(|key| Idempotency { sequence, ..key });
    for sequence in [1, 2, 5] {
        let first = send(&mut world, numbered(sequence)).expect("is stored");
        assert!(!first.duplicate);
        assert_eq!(send(&mut world, numbered(sequence)), Ok(Appended { duplicate: true, ..first }));
    }
    // A delayed copy of an earlier request must not be applied again.
    assert_eq!(send(&mut world, numbered(2)), Err(Reason::KeyConflict));
    assert_eq!(world.shard.state().last_seq, 12);
}

#[test]
fn a_key_is_remembered_for_exactly_the_window_and_then_deleted() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    // The world's clock advances by one millisecond per command.
    world.apply(Body::SetEventIdWindow(SetEventIdWindow { window_ms: 10, id_window_ms: 0 }));
    for other in 100..200 {
        let is_new = !send(&mut world, key_of(1, 7)).expect("is accepted").duplicate;
        assert_eq!(is_new, other % 5 == 0, "round {other}");
        send(&mut world, key_of(other, 7)).expect("is stored");
    }
    assert!(described_rows(&world).iter().filter(|(kind, _)| *kind == "idempotency key").count() <= 14);
}

#[test]
fn keys_from_before_an_erasure_are_deleted_even_if_no_new_ones_arrive() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let window = || Body::SetEventIdWindow(SetEventIdWindow { window_ms: 10, id_window_ms: 0 });
    world.apply(window());
    send(&mut world, key_of(1, 7)).expect("is stored");
    world.apply(Body::ForgetPlayer(ForgetPlayer {
        range: Some(TokenRange::FULL.into()),
        player_id: "p0".into(),
        ..Default::default()
    }));
    let mut commands = 0;
    for _ in 0..60 {
        let is_due = galoo_storage::shard::is_expiry_due(world.shard.state(), world.shard.hlc());
        commands += usize::from(is_due);
        world.apply(if is_due { window() } else { Body::Seal(Seal { chunk: 0 }) });
    }
    assert_eq!(commands, 2);
    assert!(described_rows(&world).iter().all(|(kind, _)| *kind != "idempotency key"));
}

/// The result may describe a player of another shard, whose erasure this shard never sees.
#[test]
fn the_result_of_a_transaction_is_deleted_even_if_no_new_keys_arrive() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let window = || Body::SetEventIdWindow(SetEventIdWindow { window_ms: 10, id_window_ms: 0 });
    let has_key = |world: &World| described_rows(world).iter().any(|(kind, _)| *kind == "idempotency key");
    world.apply(window());
    world.apply(Body::RecordRejection(galoo_proto::command::RecordRejection {
        range: Some(TokenRange::FULL.into()),
        player_id: "p0".into(),
        idempotency: key_of(1, 7),
        rejection: Some(Default::default()),
        producer: None,
    }));
    assert!(has_key(&world));
    for _ in 0..30 {
        let is_due = galoo_storage::shard::is_expiry_due(world.shard.state(), world.shard.hlc());
        world.apply(if is_due { window() } else { Body::Seal(Seal { chunk: 0 }) });
    }
    assert!(!has_key(&world));
}

/// Returns the kind and the bytes of every row.
fn described_rows(world: &World) -> Vec<(&'static str, String)> {
    let inspector = Inspector::open(world.engine.clone(), [KEYSPACE]).expect("opens");
    let rows = formats::rows(world.engine.as_ref()).into_iter().map(|(family, key, value)| {
        let kind = inspector.row(family, &key, &value).expect("decodes").kind;
        (kind, format!("{} {} {}", family.name(), hex::encode(&key), hex::encode(value)))
    });
    rows.collect()
}

#[test]
fn key_and_transaction_formats_match_their_golden_bytes() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let range = Some(TokenRange::FULL.into());
    let rule =
        Invariant { name: "r".into(), family: "f".into(), floor: Some(0), conserved: true, ..Default::default() };
    world.apply(Body::DeclareInvariants(Invariants { invariants: vec![rule], revision: 1 }));
    send(&mut world, key_of(1, 7)).expect("is stored");
    let id = |started| Some(TransactionId { started, nonce: 5, epoch: 1 });
    let part = |player: u8, amount| {
        let change = Some(Change::Increment(amount));
        let mutations = vec![Mutation { family: "f".into(), qualifier: "q".into(), change, ..Default::default() }];
        let events = vec![event((player, 1, 0))];
        let writes = vec![PlayerWrite { player_id: format!("p{player}"), mutations, events, ..Default::default() }];
        Some(TransactionPart {
            claims: Vec::new(),
            producer: None,
            writes,
            players: vec![0],
            properties: Vec::new(),
            erased_hlc: None,
            alias_changes: Vec::new(),
            idempotency: key_of(10 + u64::from(player), 7),
            former_idempotency: None,
        })
    };
    for (player, amount) in [(0, 1), (1, 2), (2, -1)] {
        let lock = Some(Lock { id: id(10 + u64::from(player)), home: 3, priority: 9, ..Default::default() });
        world.apply(Body::PrepareTransaction(PrepareTransaction { range, lock, part: part(player, amount) }));
    }
    let committed = Some(Committed { version: Hlc::from_millis(1_004).0, ..Default::default() });
    world.apply(Body::ResolveTransaction(ResolveTransaction { range, id: id(10), committed }));
    let prepared = vec![Prepared { hlc: 1, invariants_revision: 1, ..Default::default() }];
    let commit =
        CommitTransaction { range, id: id(30), part: part(3, 4), prepared, source: true, ..Default::default() };
    world.apply(Body::CommitTransaction(commit));
    world.apply(Body::RecoverTransaction(RecoverTransaction { range, id: id(20) }));
    world.apply(Body::CollectTransactions(CollectTransactions { before: 11, fence: 25 }));

    let (kinds, mut lines): (Vec<_>, Vec<_>) = described_rows(&world).into_iter().unzip();
    for kind in ["invariants", "idempotency key", "locks", "intent", "transaction"] {
        assert!(kinds.contains(&kind), "no row of kind {kind}");
    }
    let applied = world.log.iter().zip(&world.outcomes);
    lines.extend(
        applied.map(|(command, outcome)| format!("{} {}", hex::encode(command), hex::encode(outcome.encode_to_vec()))),
    );
    expect_lines("transactions.txt", &lines);
}
