//! Three nodes: replication, failover, leadership transfers, splits and revocation.

use std::time::Duration;

use futures::future::join3;
use galoo_node::{
    ApiKeyScope, ErrorKind,
    access::{Action, Permission},
};
use galoo_proto::{
    NodeId, ShardId, Token,
    admin::CreateApiKeyRequest,
    value::{FamilyDefinition, Invariant},
};

use crate::{
    access::{authenticate, authorize, create_key},
    harness::{Cluster, wait_until},
    requests::{GAME, batch, logins, players_and_times, put_score},
};

#[test]
fn a_write_through_a_follower_is_read_on_every_node() {
    let cluster = Cluster::with_game(3, 1);
    cluster.wait_until_replicas_agree(1);
    let leader = cluster.wait_for_leader(cluster[0].shards()[0]);
    let follower = &cluster[(leader + 1) % 3];

    // Reads are linearizable, so none of them waits for replication.
    for score in 1..=10 {
        follower.mutate("ann", put_score(score));
        for node in cluster.running() {
            assert_eq!(node.score("ann"), Some(score));
        }
    }
    follower.append(logins(1..20));
    for node in cluster.running() {
        assert_eq!(players_and_times(node.events()), players_and_times(logins(1..20)));
    }
}

#[test]
fn writes_continue_without_the_leader_and_it_catches_up() {
    let mut cluster = Cluster::with_game(3, 1);
    cluster[0].append(logins(1..10));
    cluster.wait_until_replicas_agree(1);
    let leader = cluster.wait_for_leader(cluster[0].shards()[0]);

    cluster.stop(leader);
    let survivor = &cluster[(leader + 1) % 3];
    // An attempt may go to the stopped leader. The idempotency key makes it safe to retry.
    wait_until("a new leader stores the batch", || {
        let parts = survivor.run(survivor.writes().append_once(batch(logins(10..20)), "k1")).ok()?;
        parts.iter().all(|part| matches!(part.result, Ok(Ok(_)))).then_some(())
    });

    cluster.reopen(leader);
    cluster.wait_until_replicas_agree(1);
    assert_eq!(players_and_times(cluster[leader].events()), players_and_times(logins(1..20)));
}

#[test]
fn leadership_is_transferred_only_to_a_replica() {
    let cluster = Cluster::with_game(3, 1);
    cluster.wait_until_replicas_agree(1);
    let shard = cluster[0].shards()[0];

    for (number, target) in (1..).zip([2, 0, 1]) {
        let to = cluster[target].identity().node();
        // Raft abandons a transfer that takes longer than an election timeout, so the request is repeated.
        wait_until("the target leads the shard", || {
            let leader = &cluster[cluster.wait_for_leader(shard)];
            if let Err(error) = leader.run(leader.placement().transfer_leader(shard, to)) {
                assert!(error.is_transient(), "{error}");
            }
            cluster[target].local().leads(shard).then_some(())
        });
        cluster[(target + 1) % 3].append(logins(number..number + 1));
    }
    let node = &cluster[0];
    assert_eq!(players_and_times(node.events()), players_and_times(logins(1..4)));

    for (shard, to, expected) in
        [(ShardId(999), NodeId(1), "s999 does not exist"), (shard, NodeId(9), "n9 has no replica")]
    {
        let error = node.run(node.placement().transfer_leader(shard, to)).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_split_keeps_events_and_cells() {
    let cluster = Cluster::with_game(3, 1);
    let node = &cluster[0];
    node.append(logins(1..30));
    for number in 1..30 {
        node.mutate(&format!("p{number}"), put_score(number));
    }

    node.run(node.placement().plan_split(node.shards()[0], Token(1 << 63))).unwrap();
    cluster.wait_until_replicas_agree(2);

    assert_eq!(node.append(logins(30..60)).len(), 2, "both shards accept writes");
    for node in cluster.running() {
        assert_eq!(players_and_times(node.events()), players_and_times(logins(1..60)));
        for number in 1..30 {
            assert_eq!(node.score(&format!("p{number}")), Some(number));
        }
    }
}

#[test]
fn a_definition_that_misses_a_shard_has_an_unknown_outcome_and_arrives_later() {
    let mut cluster = Cluster::start(3);
    cluster[0].run(cluster[0].catalog().create_game(GAME, 1, 1, 0)).unwrap();
    let shard = cluster[0].shards()[0];
    let holder = cluster.wait_for_leader(shard);
    cluster.stop(holder);
    let node = &cluster[(holder + 1) % 3];
    wait_until("the meta group has a leader", || node.run(node.catalog().families(GAME)).ok());

    let catalog = node.catalog();
    let family = FamilyDefinition { name: "bag".into(), versions_max: 1, ..Default::default() };
    let invariant = Invariant { name: "gold".into(), family: "bag".into(), floor: Some(0), ..Default::default() };
    let (index, family, invariant) = node.run(join3(
        catalog.set_property_index(GAME, "match_id", true),
        catalog.define_family(GAME, family),
        catalog.set_invariant(GAME, invariant),
    ));
    let kinds = [index.map(drop), family.map(drop), invariant].map(|result| result.unwrap_err().kind());
    // An invariant is not stored before it has been checked against every shard's values.
    assert_eq!(kinds, [ErrorKind::OutcomeUnknown, ErrorKind::OutcomeUnknown, ErrorKind::Unavailable]);

    cluster.reopen(holder);
    wait_until("the shard has all definitions", || {
        let view = cluster[holder].run(cluster[holder].reads().view(shard)).ok()?;
        let has_all = view.declared().unwrap().indexed == ["match_id"]
            && view.families().unwrap().contains_key("bag")
            && view.invariants().unwrap().invariants.is_empty();
        has_all.then_some(())
    });
}

#[test]
fn a_revoked_key_is_refused_on_every_node() {
    let cluster = Cluster::with_game(3, 1);
    let (id, secret) = create_key(&cluster[0]);
    let principals: Vec<_> = cluster.running().map(|node| authenticate(node, &secret).unwrap()).collect();

    cluster[1].run(cluster[1].catalog().revoke_api_key(GAME, &id)).unwrap();

    for (node, key) in cluster.running().zip(&principals) {
        wait_until("the existing login ends", || {
            (authorize(node, key, Permission::Login) == Err(ErrorKind::Unauthenticated)).then_some(())
        });
        assert_eq!(authenticate(node, &secret), Err(ErrorKind::Unauthenticated));
    }
}

#[test]
fn a_key_keeps_writing_without_a_meta_quorum_during_the_grace_period() {
    let mut cluster = Cluster::configured(3, |config| config.credential_grace = Duration::from_secs(15));
    cluster[0].run(cluster[0].catalog().create_game(GAME, 1, 1, 0)).unwrap();
    let request = CreateApiKeyRequest { game: GAME.into(), scope: ApiKeyScope::Backend.into(), ..Default::default() };
    let secret = cluster[0].run(cluster[0].catalog().create_api_key(request)).unwrap().secret;
    let key = authenticate(&cluster[0], &secret).unwrap();
    cluster.stop(1);
    cluster.stop(2);

    // A definition has no grace, so its failure shows that the node's confirmation has expired.
    let node = &cluster[0];
    wait_until("definitions fail", || authorize(node, &key, Permission::Game(GAME, Action::Define)).err());
    assert_eq!(authenticate(node, &secret).as_ref(), Ok(&key));
    assert_eq!(authorize(node, &key, Permission::Game(GAME, Action::Write)), Ok(()));
    node.mutate("ann", put_score(7));
    assert_eq!(node.score("ann"), Some(7));

    let expired = wait_until("the grace ends", || authorize(node, &key, Permission::Game(GAME, Action::Write)).err());
    assert_eq!(expired, ErrorKind::Unavailable);
}
