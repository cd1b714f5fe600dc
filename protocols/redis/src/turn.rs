//! Turns: advisory leases on rows, which keep one node's writes from starving those of the others.
//!
//! The shard's leader sees each commit first, so on a hot row its next write always precedes that of another node. A
//! node that keeps losing therefore claims the row's turn, and the others wait until its commit deletes the turn or the
//! turn runs out. Correctness never depends on a turn.
//!
//! A turn is the cell `_galoo.redis.turn:ms`. Its value is its length in milliseconds, from the cell's version on.

use std::{sync::Arc, time::Duration};

use galoo_node::{Node, NodeError, service::RowSnapshot};
use galoo_proto::{
    Hlc,
    data::MutateRequest,
    value::{Mutation, Null, Precondition, Value, mutation::Change, precondition::Test, value::Kind},
};

const FAMILY: &str = "_galoo.redis.turn";
const QUALIFIER: &str = "ms";
/// Maximum length of a turn, which is how long a failed node can delay the others.
const LENGTH_MS_MAX: u64 = 2_000;
/// Removes an abandoned turn. It is long because each expiry makes the shard recount the row.
const TTL_MS: u64 = 3_600_000;

/// The turn of a row, as a snapshot shows it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Turn {
    /// The version of the cell, or 0 if it is absent.
    pub version: u64,
    /// Whether the turn has not run out.
    pub is_taken: bool,
}

impl Turn {
    pub fn read(rows: &RowSnapshot, player: &str) -> Result<Self, NodeError> {
        let Some(cell) = rows.cell(player, FAMILY, QUALIFIER)? else { return Ok(Self::default()) };
        let length_ms = if let Some(Value { kind: Some(Kind::Int(ms)) }) = cell.value { ms.unsigned_abs() } else { 0 };
        let is_taken = rows.now_ms() < Hlc(cell.version).millis() + length_ms.min(LENGTH_MS_MAX);
        Ok(Self { version: cell.version, is_taken })
    }

    /// Returns the mutation that ends a turn.
    pub fn end() -> Mutation {
        mutation(Change::Delete(Null::Null.into()), None)
    }

    /// Claims the turn unless another node has done so since the snapshot. Returns the new turn.
    pub async fn claim(self, node: &Arc<Node>, game: &str, player: &str, length: Duration) -> Option<Self> {
        let length_ms = length.min(Duration::from_millis(LENGTH_MS_MAX)).as_millis() as i64;
        let put = mutation(Change::Put(Value { kind: Some(Kind::Int(length_ms)) }), Some(TTL_MS));
        Some(Self { version: self.replace(node, game, player, put).await?, is_taken: true })
    }

    /// Ends a turn that no commit has ended.
    pub async fn release(self, node: &Arc<Node>, game: &str, player: &str) {
        self.replace(node, game, player, Self::end()).await;
    }

    async fn replace(self, node: &Arc<Node>, game: &str, player: &str, mutation: Mutation) -> Option<u64> {
        let unchanged = Precondition {
            family: FAMILY.into(),
            qualifier: QUALIFIER.into(),
            test: Some(Test::Version(self.version)),
        };
        let (game, player_id) = (game.to_owned(), player.to_owned());
        let (preconditions, mutations) = (vec![unchanged], vec![mutation]);
        let request = MutateRequest { game, player_id, preconditions, mutations, ..MutateRequest::default() };
        Some(node.mutate(request).await.ok()?.ok()?.version)
    }
}

fn mutation(change: Change, ttl_ms: Option<u64>) -> Mutation {
    Mutation { family: FAMILY.into(), qualifier: QUALIFIER.into(), change: Some(change), ttl_ms, ..Mutation::default() }
}
