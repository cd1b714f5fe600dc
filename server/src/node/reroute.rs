//! Commands for players, done by whichever shard has them: one that was cut for a shard as it was is cut again for the shards as they are.
//!
//! A shard takes nothing that was cut for another range than its own, so that what is refused was not done at all, and can be sent
//! elsewhere.

use std::sync::Arc;

use bytes::Bytes;
use galoo_proto::{
    ShardId, Token, TokenRange,
    append::{Append, Part},
    command::{Command, Outcome, command::Body, outcome, rejection::Reason},
};
use prost::Message;
use tokio::time::Instant;

use super::{
    DEADLINE, Game, Node, NodeError, RETRY_DELAY,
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

fn cut_for(body: &mut Body, range: TokenRange) {
    let range = Some(range.into());
    match body {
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

    /// Stores the part at a place of a command, which a shard has refused because it was cut for another range.
    pub(super) async fn append_again(self: &Arc<Self>, game: &str, command: Bytes, at: usize) -> Vec<PartResult> {
        let deadline = Instant::now() + DEADLINE;
        let (mut done, mut left) = (Vec::new(), vec![(command, at)]);
        while let Some((refused, at)) = left.pop() {
            tokio::time::sleep(RETRY_DELAY).await;
            let append = Append::read(&refused).ok().flatten().expect("this node has made it");
            let part = append.parts().nth(at).expect("it was answered");
            let commands = match self.game(game).await {
                Ok(game) => cut_again(&game, &append, part),
                Err(error) => {
                    done.push(PartResult { shard: ShardId(0), events: part.events.len(), result: Err(error) });
                    continue;
                }
            };
            for (shard, events, command) in commands {
                let outcome = self.propose_encoded(shard, command.clone(), Room::Needed).await;
                if outcome.as_ref().is_ok_and(is_rerouted) && Instant::now() < deadline {
                    left.push((command, 0));
                } else {
                    done.push(answered(shard, events, outcome));
                }
            }
        }
        done
    }
}

/// Returns for each shard that has some of a part's events how many they are, and a command with them.
fn cut_again(game: &Game, append: &Append<'_>, refused: Part<'_>) -> Vec<(ShardId, usize, Bytes)> {
    // Of some properties there may be no value in one of them: a catalog may list more than there is.
    let mut alone = append.clone();
    let cut = game.cut(refused.events.iter().map(|event| event.player_id));
    let commands = cut.parts().map(|part| {
        let places = part.places().filter_map(|place| refused.places.get(place).copied());
        alone.clear_parts();
        alone.push(part.shard, part.range, part.places().map(|place| refused.events[place]), places);
        (part.shard, part.places().len(), Node::encoded_append(part.shard, &mut alone))
    });
    commands.collect()
}
