//! A transaction that was computed from a player's past state must not commit after the player's erasure.

use galoo_proto::{
    command::{CommitTransaction, TransactionPart, rejection::Reason},
    value::PlayerWrite,
};

use super::*;

/// Commits a write to p0 under the guard `erased`, and returns the reason if it is rejected.
fn rejection(world: &mut World, erased: Option<Hlc>) -> Option<Reason> {
    let change = Some(Change::Put(int(1)));
    let mutations = vec![Mutation { family: "f".into(), qualifier: "q".into(), change, ..Default::default() }];
    let writes = vec![PlayerWrite { player_id: "p0".into(), mutations, ..Default::default() }];
    let erased_hlc = erased.map(|time| time.0);
    let part = Some(TransactionPart { writes, players: vec![0], erased_hlc, ..Default::default() });
    let commit = CommitTransaction { range: Some(TokenRange::FULL.into()), part, ..Default::default() };
    match world.apply(Body::CommitTransaction(commit)).result {
        Some(outcome::Result::Committed(_)) => None,
        Some(outcome::Result::Rejected(rejected)) => Some(rejected.reason()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_guarded_transaction_is_rejected_after_an_erasure() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let mut seen = Hlc(0);
    for _ in 0..2 {
        assert_eq!(rejection(&mut world, Some(seen)), None);
        world.apply(Body::ForgetPlayer(ForgetPlayer {
            range: Some(TokenRange::FULL.into()),
            player_id: "p0".into(),
            ..Default::default()
        }));
        assert_eq!(rejection(&mut world, Some(seen)), Some(Reason::PreconditionFailed));
        assert_eq!(world.view().row_version("p0").expect("reads"), Hlc(0));
        seen = world.view().erased();
    }
    assert_eq!(rejection(&mut world, None), None);
}
