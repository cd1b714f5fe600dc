//! Writes the parts of large SQL tables. `storage/src/features/large_table/apply.rs` describes the steps.
//!
//! Every step is idempotent, so it is retried after an unknown outcome. A part that no table lists survives only while
//! its writer renews it ([`super::sweeper`]), so neither a rollback nor a crash needs a cleanup of its own.

use std::{fmt, ops::RangeInclusive, sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use galoo_proto::{
    GameId, Token, TokenRange,
    command::{command::Body, outcome},
    large_table::{
        BLOCK_BYTES_MAX, Block, ChangeTablePart, bucket_of,
        change_table_part::{Open, Renew, Step, Store},
    },
};
use prost::Message;
use tokio::{task::JoinHandle, time::sleep};
use tracing::debug;

use crate::{Dispatcher, NodeError, Writes, error::unexpected};

/// The interval between two renewals of a part. It is far below the time after which the sweeper deletes the part.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// The size of the blocks at which a command is full.
const COMMAND_BYTES: usize = 1 << 20;
/// Maximum number of a part's store commands in flight.
const CONCURRENT_STORES_MAX: usize = 4;
/// Maximum number of shards that take a step concurrently.
const CONCURRENT_SHARDS_MAX: usize = 32;

/// Sends the steps of one part.
#[derive(Clone)]
struct Steps {
    dispatcher: Arc<Dispatcher>,
    game: String,
    id: GameId,
    part: u64,
}

/// A part that this node writes. The shards retain it while this value lives, and afterwards while a table lists it.
pub struct PartLease {
    steps: Steps,
    renewals: JoinHandle<()>,
}

impl Writes {
    /// Opens a part in all shards of a game. `part` must be random.
    pub async fn open_table_part(&self, game: &str, part: u64, has_players: bool) -> Result<PartLease, NodeError> {
        let id = GameId(self.dispatcher.game(game).await?.record.id);
        let steps = Steps { dispatcher: self.dispatcher.clone(), game: game.to_owned(), id, part };
        steps.send(0..=u64::MAX, Step::Open(Open { has_players })).await?;
        let renewals = self.local.runtime().spawn(steps.clone().renew_forever());
        Ok(PartLease { steps, renewals })
    }
}

impl PartLease {
    /// Returns the part's id.
    pub fn id(&self) -> u64 {
        self.steps.part
    }

    /// Stores blocks in the shards that own their rows.
    pub async fn store(&self, mut blocks: Vec<Block>) -> Result<(), NodeError> {
        // Blocks of adjacent buckets share a command, so that most commands concern one shard.
        blocks.sort_unstable_by_key(|block| block.position);
        let mut commands: Vec<(usize, Vec<Block>)> = Vec::new();
        for block in blocks {
            let bytes = block.encoded_len();
            if bytes > BLOCK_BYTES_MAX {
                return Err(NodeError::InvalidRequest(format!(
                    "a row takes {bytes} bytes; the limit in a large table is {BLOCK_BYTES_MAX}"
                )));
            }
            match commands.last_mut() {
                Some((total, command)) if *total + bytes <= COMMAND_BYTES => {
                    *total += bytes;
                    command.push(block);
                }
                _ => commands.push((bytes, vec![block])),
            }
        }

        let mut sends = Vec::new();
        for (_, blocks) in commands {
            let first = *bucket_of(blocks[0].position).start();
            let last = *bucket_of(blocks[blocks.len() - 1].position).end();
            sends.push(self.steps.send(first..=last, Step::Store(Store { blocks })));
        }
        stream::iter(sends).buffer_unordered(CONCURRENT_STORES_MAX).try_collect::<()>().await
    }

    /// Completes the part if it is still open, and confirms that every shard has it. A table may then list it.
    pub async fn seal(&self) -> Result<(), NodeError> {
        self.steps.send(0..=u64::MAX, Step::Renew(Renew { seals: true })).await
    }
}

impl Drop for PartLease {
    fn drop(&mut self) {
        self.renewals.abort();
    }
}

impl fmt::Debug for PartLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartLease").field("part", &self.steps.part).finish_non_exhaustive()
    }
}

/// Returns the share of a step that concerns a shard, if there is any.
fn share_of(step: &Step, range: TokenRange) -> Option<Step> {
    let Step::Store(store) = step else { return Some(step.clone()) };
    let blocks: Vec<Block> =
        store.blocks.iter().filter(|block| range.meets(&bucket_of(block.position))).cloned().collect();
    (!blocks.is_empty()).then_some(Step::Store(Store { blocks }))
}

impl Steps {
    async fn renew_forever(self) {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            // If the part is lost, the writer's next step or the next read reports it.
            if let Err(failure) = self.send(0..=u64::MAX, Step::Renew(Renew { seals: false })).await {
                debug!(game = %self.game, %failure, "failed to renew a table part; retrying");
            }
        }
    }

    /// Applies a step in every shard that owns one of `tokens`.
    async fn send(&self, tokens: RangeInclusive<u64>, step: Step) -> Result<(), NodeError> {
        let routed = self.dispatcher.game(&self.game).await?;
        let mut sends = Vec::new();
        for (_, range) in routed.shards.iter() {
            if range.meets(&tokens) {
                let first = range.start.max(*tokens.start());
                let last = range.end.wrapping_sub(1).min(*tokens.end());
                sends.push(self.send_across_splits(first, last, &step));
            }
        }
        // One unavailable shard must not keep the others from being renewed, so all sends run to their end.
        let results: Vec<Result<(), NodeError>> =
            stream::iter(sends).buffer_unordered(CONCURRENT_SHARDS_MAX).collect().await;
        results.into_iter().collect()
    }

    /// Applies a step for the tokens from `first` through `last`, which belong to one shard unless it splits meanwhile.
    async fn send_across_splits(&self, mut first: u64, last: u64, step: &Step) -> Result<(), NodeError> {
        loop {
            let range = self.send_to_owner(Token(first), step).await?;
            if range.contains(Token(last)) {
                return Ok(());
            }
            first = range.end;
        }
    }

    /// Applies a step in the shard that owns `token`, and returns that shard's range.
    async fn send_to_owner(&self, token: Token, step: &Step) -> Result<TokenRange, NodeError> {
        let command = |range: TokenRange| {
            let step = Some(share_of(step, range)?);
            Some(Body::ChangeTablePart(ChangeTablePart {
                range_start: range.start,
                range_end: range.end,
                part: self.part,
                step,
            }))
        };
        match self.dispatcher.propose_to_range((&self.game, self.id), token, &command).await? {
            (shard, _, Some(outcome)) if !matches!(outcome.result, Some(outcome::Result::Done(_))) => {
                Err(unexpected(shard, &outcome))
            }
            (_, range, _) => Ok(range),
        }
    }
}
