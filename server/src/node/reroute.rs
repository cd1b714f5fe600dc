//! Commands for players, done by whichever shard has them: one that was cut for a shard as it was is cut again for the shards as they are.
//!
//! A shard takes nothing that was cut for another range than its own, so that what is refused was not done at all, and can be sent
//! elsewhere.

use std::sync::Arc;

use galoo_proto::{
    ShardId, Token, TokenRange,
    command::{
        AppendEvents, AppendParts, Command, Outcome, append_parts::Part, command::Body, outcome, rejection::Reason,
    },
};
use prost::Message;
use tokio::time::Instant;

use super::{
    DEADLINE, Node, NodeError, RETRY_DELAY,
    append::{PartResult, answered},
    forward::Room,
};

/// Whether a shard refused a command because it was cut for another range.
pub(super) fn is_rerouted(outcome: &Outcome) -> bool {
    matches!(&outcome.result, Some(outcome::Result::Rejected(rejection)) if rejection.reason() == Reason::Reroute)
}

fn body_of(command: &[u8]) -> Option<Body> {
    Command::decode(command).ok()?.body
}

/// The parts of a batch that a command has, each by itself.
pub(super) fn parts_of(command: &[u8]) -> Vec<AppendEvents> {
    match body_of(command) {
        Some(Body::Append(append)) => vec![append],
        Some(Body::AppendParts(AppendParts { batch, properties, batch_events, parts })) => {
            let alone = |Part { range, events, places, .. }| AppendEvents {
                range,
                batch: batch.clone(),
                events,
                properties: properties.clone(),
                places,
                batch_events,
            };
            parts.into_iter().map(alone).collect()
        }
        _ => Vec::new(),
    }
}

fn cut_for(body: &mut Body, range: TokenRange) {
    let range = Some(range.into());
    match body {
        Body::Append(append) => append.range = range,
        Body::Mutate(mutate) => mutate.range = range,
        Body::RegisterProducer(register) => register.range = range,
        Body::ForgetPlayer(forget) => forget.range = range,
        _ => {}
    }
}

impl Node {
    /// Has a command done by the shard that has the players with a token; returns which that is, and what it answers.
    pub(super) async fn propose_for(
        self: &Arc<Self>,
        game: &str,
        token: Token,
        mut body: Body,
    ) -> Result<(ShardId, Outcome), NodeError> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let (shard, range) = self.game(game).await?.shards.find(token);
            cut_for(&mut body, range);
            let (room, command) = (Room::of(&body), Self::encoded(shard, body));
            let outcome = self.propose_encoded(shard, command.clone(), room).await?;
            body = match body_of(&command) {
                Some(body) if is_rerouted(&outcome) && Instant::now() < deadline => body,
                _ => return Ok((shard, outcome)),
            };
            // Either this node has not heard of a split, or the shard has not.
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Stores a part of a batch that a shard has refused because it was cut for another range.
    pub(super) async fn append_again(self: Arc<Self>, game: String, refused: AppendEvents) -> Vec<PartResult> {
        let deadline = Instant::now() + DEADLINE;
        let (mut done, mut left) = (Vec::new(), vec![refused]);
        while let Some(append) = left.pop() {
            tokio::time::sleep(RETRY_DELAY).await;
            let game = match self.game(&game).await {
                Ok(game) => game,
                Err(error) => {
                    done.push(PartResult { shard: ShardId(0), events: append.events.len(), result: Err(error) });
                    continue;
                }
            };
            for (shard, range, places) in game.cut(&append.events, |event| &event.player_id) {
                let command = Self::encoded(shard, Body::Append(part(&append, range, &places)));
                let outcome = self.propose_encoded(shard, command.clone(), Room::Needed).await;
                if outcome.as_ref().is_ok_and(is_rerouted) && Instant::now() < deadline {
                    left.extend(parts_of(&command));
                } else {
                    done.push(answered(shard, places.len(), outcome));
                }
            }
        }
        done
    }
}

/// Some of a part's events, for one shard.
fn part(append: &AppendEvents, range: TokenRange, places: &[usize]) -> AppendEvents {
    AppendEvents {
        range: Some(range.into()),
        batch: append.batch.clone(),
        events: places.iter().map(|place| append.events[*place].clone()).collect(),
        // Of some of them there may be no value here: a catalog may list more than there is.
        properties: append.properties.clone(),
        places: places.iter().filter_map(|place| append.places.get(*place).copied()).collect(),
        batch_events: append.batch_events,
    }
}
