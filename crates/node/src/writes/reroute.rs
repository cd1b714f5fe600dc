//! Routes commands by player token, and reroutes those that were partitioned with a stale shard map.
//!
//! A shard rejects any command that was prepared for a token range other than its own. A rejected command has no
//! effect, so it is safe to send to another shard.

use std::sync::Arc;

use bytes::Bytes;
use galoo_cluster::router::Game;
use galoo_proto::{
    ClusterVersion, ShardId, Token, TokenRange,
    command::{
        AppendEvents, AppendParts, Command, Outcome, append_parts::Part, command::Body, outcome, rejection::Reason,
    },
};
use prost::Message;
use tokio::time::Instant;

use super::append::{PartResult, PartTarget, part_result};
use crate::{
    Dispatcher, NodeError, Writes,
    dispatcher::forward::CapacityCheck,
    ingest::batch::Screened,
    node::{DEADLINE, RETRY_DELAY},
    reads::locks::LockWaiter,
    service::append_stream::StreamPosition,
};

/// Returns whether a shard rejected a command because of a stale token range.
pub(crate) fn is_rerouted(outcome: &Outcome) -> bool {
    matches!(&outcome.result, Some(outcome::Result::Rejected(rejection)) if rejection.reason() == Reason::Reroute)
}

/// Returns whether a shard rejected a part because it has not stored the part's predecessor.
pub(crate) fn is_out_of_order(outcome: &Outcome) -> bool {
    matches!(&outcome.result, Some(outcome::Result::Rejected(rejection)) if rejection.reason() == Reason::OutOfOrder)
}

pub(crate) fn body_of(command: &[u8]) -> Option<Body> {
    Command::decode(command).ok()?.body
}

/// Decodes an append command into one [`AppendEvents`] per part, in order. Any other command has no parts.
pub(crate) fn parts_of(command: &[u8]) -> Vec<AppendEvents> {
    match body_of(command) {
        Some(Body::Append(append)) => vec![append],
        Some(Body::AppendParts(AppendParts { batch, properties, batch_events, parts, idempotency })) => {
            let alone = |Part { range, events, places: indexes, after, screening, .. }| AppendEvents {
                range,
                batch: batch.clone(),
                events,
                properties: properties.clone(),
                places: indexes,
                batch_events,
                after,
                idempotency,
                screening,
            };
            parts.into_iter().map(alone).collect()
        }
        _ => Vec::new(),
    }
}

fn cut_for(body: &mut Body, range: TokenRange) {
    let range = Some(range.into());
    match body {
        Body::Mutate(mutate) => mutate.range = range,
        Body::RegisterProducer(register) => register.range = range,
        Body::ForgetPlayer(forget) => forget.range = range,
        Body::RecordRejection(record) => record.range = range,
        _ => {}
    }
}

impl Writes {
    /// Proposes a command to the shard that owns `token`, following splits and waiting for locks. Returns that
    /// shard and the outcome.
    pub(crate) async fn propose_for(
        self: &Arc<Self>,
        game: &str,
        token: Token,
        body: Body,
    ) -> Result<(ShardId, Outcome), NodeError> {
        self.propose_and_keep(game, token, body).await.map(|(shard, outcome, _)| (shard, outcome))
    }

    /// Like [`Self::propose_for`], and also returns the encoded command.
    pub(super) async fn propose_and_keep(
        self: &Arc<Self>,
        game: &str,
        token: Token,
        mut body: Body,
    ) -> Result<(ShardId, Outcome, bytes::Bytes), NodeError> {
        let deadline = Instant::now() + DEADLINE;
        let mut waiter = LockWaiter::until(deadline);
        loop {
            let (shard, range) = self.dispatcher.game(game).await?.shards.find(token);
            cut_for(&mut body, range);
            let capacity = CapacityCheck::of(&body);
            let command = Dispatcher::encode_command(self.local.cluster_version(), shard, body);
            let outcome = self.dispatcher.propose_encoded(shard, command.clone(), capacity).await?;
            match outcome.result {
                Some(outcome::Result::Locked(lock)) => waiter.wait(&self.reads, game, lock).await?,
                // Either this node's shard map or the shard has not applied a split yet.
                _ if is_rerouted(&outcome) && Instant::now() < deadline => tokio::time::sleep(RETRY_DELAY).await,
                _ => return Ok((shard, outcome, command)),
            }
            body = body_of(&command).expect("this node encoded the command");
        }
    }

    /// Retries a part that its shard rejected with `REROUTE` or `OUT_OF_ORDER`, using the current shard map.
    ///
    /// A part of a stream first waits for the earlier batches. It cannot name a predecessor instead, because after a
    /// split that batch may have no events for the part's new shard.
    pub(super) async fn retry_part(
        self: &Arc<Self>,
        game: &str,
        target: PartTarget,
        rejected: AppendEvents,
        position: Option<&StreamPosition>,
        screened: Option<&Screened>,
    ) -> Vec<PartResult> {
        if let Some(position) = position
            && let Err(blocked) = position.wait_to_retry().await
        {
            return vec![part_result(target, Err(blocked.error(target.shard)))];
        }
        let deadline = Instant::now() + DEADLINE;
        let mut done = Vec::new();
        let mut left = vec![rejected];
        while let Some(rejected) = left.pop() {
            let commands = match self.dispatcher.game(game).await {
                Ok(game) => repartition(self.local.cluster_version(), &game, rejected, screened),
                Err(error) => {
                    let range = rejected.range.unwrap_or_default().into();
                    let events = rejected.events.len();
                    done.push(part_result(PartTarget { shard: ShardId(0), range, events }, Err(error)));
                    continue;
                }
            };
            for (target, command) in commands {
                let outcome =
                    self.dispatcher.propose_encoded(target.shard, command.clone(), CapacityCheck::Required).await;
                if outcome.as_ref().is_ok_and(is_rerouted) && Instant::now() < deadline {
                    left.extend(parts_of(&command));
                    // Either this node's shard map or the shard has not applied a split yet.
                    tokio::time::sleep(RETRY_DELAY).await;
                } else {
                    done.push(part_result(target, outcome));
                }
            }
        }
        done
    }
}

/// Partitions a rejected part by the game's current shards. Returns each new part with its command.
fn repartition(
    version: ClusterVersion,
    game: &Game,
    mut rejected: AppendEvents,
    screened: Option<&Screened>,
) -> Vec<(PartTarget, Bytes)> {
    let partition = game.partition(rejected.events.iter().map(|event| event.player_id.as_str()));
    let commands = partition.parts().map(|part| {
        let mut append = AppendEvents {
            range: Some(part.range.into()),
            batch: rejected.batch.clone(),
            events: part.indexes().map(|index| std::mem::take(&mut rejected.events[index])).collect(),
            // The list is not narrowed to these events: a shard's catalog may name properties that it has no value for.
            properties: rejected.properties.clone(),
            places: part.indexes().filter_map(|index| rejected.places.get(index).copied()).collect(),
            batch_events: rejected.batch_events,
            after: None,
            idempotency: rejected.idempotency,
            screening: None,
        };
        append.screening = screened.map(|screened| screened.screening(&append.places, &append.events));
        let target = PartTarget { shard: part.shard, range: part.range, events: part.indexes().len() };
        (target, Dispatcher::encode_command(version, part.shard, Body::Append(append)))
    });
    commands.collect()
}
