//! The Rust client's `game` module on three nodes: concurrent transactions on one counter are each applied once, and a
//! subscription continues when its node is killed.

use std::{collections::BTreeSet, time::Duration};

use galoo_client::{
    Client,
    game::{Error, Event, Game, Start, Subscription},
};
use galoo_harness::tier;
use tokio::task::JoinSet;

use super::{Nodes, WAIT_MAX, done};
use crate::support;

/// The client's deadline. The last join may have to wait for all others.
const JOIN_WAIT_MAX: Duration = Duration::from_secs(480);

fn game_of(nodes: &Nodes, deadline: Duration) -> Game {
    done(async {
        let client = Client::connect(&nodes.addresses()).await?.with_deadline(deadline);
        client.create_game("g", 6, 3).await?;
        Ok(client.game("g"))
    })
}

#[test]
fn concurrent_guild_joins_are_counted_exactly() {
    let members: i64 = tier::pick(111, 11_111);
    let nodes = Nodes::formed(3);
    let game = game_of(&nodes, JOIN_WAIT_MAX);
    done(async {
        let mut joins = JoinSet::new();
        for member in 0..members {
            let mut join = game.transaction();
            join.player(&format!("p{member}")).put("profile", "guild", "owls");
            join.player("guild:owls").increment("guild", "members", 1);
            joins.spawn(join.commit());
        }
        let mut counts = Vec::new();
        while let Some(joined) = joins.join_next().await {
            counts.extend(joined??.results[1][0].as_int());
        }
        counts.sort_unstable();
        assert!(counts.into_iter().eq(1..=members), "two joins saw the same count");
        assert_eq!(game.get("guild:owls").await?.int("guild", "members"), Some(members));
        Ok(())
    });
    let joined = support::psql(nodes.pg(1), "g", "select count(*) from state where family = 'profile'");
    assert_eq!(joined, Ok(vec![vec![Some(members.to_string())]]));
}

/// Appends one event for each of 20 players and checks that the subscription delivers exactly those.
async fn round(game: &Game, subscription: &mut Subscription, event_type: &str) -> Result<(), Error> {
    let events: Vec<_> = (0..20).map(|player| Event::new(format!("p{player}"), event_type)).collect();
    assert_eq!(game.append(&events).await?.stored, 20);
    let mut players = BTreeSet::new();
    while players.len() < events.len() {
        for event in subscription.next_batch().await? {
            assert_eq!(event.event_type, event_type);
            assert!(players.insert(event.player_id), "an event was delivered twice");
        }
    }
    Ok(())
}

#[test]
fn writes_and_a_subscription_continue_after_their_node_is_killed() {
    let mut nodes = Nodes::formed(3);
    let game = game_of(&nodes, WAIT_MAX);
    // The client starts with the first address, so that node serves the subscription.
    let mut subscription = done(async { Ok(game.subscribe(Start::Beginning).await?) });
    done(async { Ok(round(&game, &mut subscription, "before").await?) });
    nodes.kill9(0);
    done(async { Ok(round(&game, &mut subscription, "after").await?) });
    assert_eq!(nodes.events(1, "g"), Ok("40".to_owned()));
}
