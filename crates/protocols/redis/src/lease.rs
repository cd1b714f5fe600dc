//! Advisory leases on rows, which keep one node's writes from starving those of the others.
//!
//! The shard's leader sees each commit first, so on a hot row its next write always precedes that of another node. A
//! node that keeps losing therefore claims the row's lease, and the others wait until its commit deletes the lease or
//! the lease runs out. Correctness never depends on a lease.
//!
//! A lease is the cell `_galoo.redis.turn:ms`. Its value is its length in milliseconds, from the cell's version on.

use std::{sync::Arc, time::Duration};

use galoo_node::{Node, NodeError, service::RowSnapshot};
use galoo_proto::{
    Hlc,
    command::rejection::Reason,
    data::MutateRequest,
    value::{Mutation, Null, Precondition, Value, mutation::Change, precondition::Test, value::Kind},
};

const FAMILY: &str = "_galoo.redis.turn";
const QUALIFIER: &str = "ms";
/// Maximum length of a lease, which is how long a failed node can delay the others.
const LENGTH_MS_MAX: u64 = 2_000;
/// Removes an abandoned lease. It is long because each expiry makes the shard recount the row.
const TTL_MS: u64 = 3_600_000;

/// The lease of a row, as a snapshot shows it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Lease {
    /// The version of the cell, or 0 if it is absent.
    pub version: u64,
    /// Whether the lease has not run out.
    pub is_taken: bool,
}

/// The result of [`Lease::claim`].
pub(crate) enum Claim {
    /// This node has the lease.
    Won(Lease),
    /// Another node was faster. Claim again after its lease.
    Lost,
    /// The claim could not be written, perhaps because the row is full. Commit without a lease.
    Failed,
}

impl Lease {
    /// The family and the qualifier of a lease.
    pub const CELL: (&str, &str) = (FAMILY, QUALIFIER);

    pub fn read(rows: &RowSnapshot, player: &str) -> Result<Self, NodeError> {
        let Some(cell) = rows.cell(player, FAMILY, QUALIFIER)? else { return Ok(Self::default()) };
        let length_ms = if let Some(Value { kind: Some(Kind::Int(ms)) }) = cell.value { ms.unsigned_abs() } else { 0 };
        let is_taken = rows.now_ms() < Hlc(cell.version).millis() + length_ms.min(LENGTH_MS_MAX);
        Ok(Self { version: cell.version, is_taken })
    }

    /// Returns the precondition that the row has no lease.
    pub fn absent() -> Precondition {
        Precondition { family: FAMILY.into(), qualifier: QUALIFIER.into(), test: Some(Test::Absent(Null::Null.into())) }
    }

    /// Returns the mutation that ends a lease.
    pub fn end() -> Mutation {
        mutation(Change::Delete(Null::Null.into()), None)
    }

    /// Claims the lease unless another node has done so since the snapshot.
    pub async fn claim(self, node: &Arc<Node>, game: &str, player: &str, length: Duration) -> Claim {
        let length_ms = length.min(Duration::from_millis(LENGTH_MS_MAX)).as_millis() as i64;
        let put = mutation(Change::Put(Value { kind: Some(Kind::Int(length_ms)) }), Some(TTL_MS));
        match node.writes().mutate(self.replacement(game, player, put)).await {
            Ok(Ok(mutated)) => Claim::Won(Self { version: mutated.version, is_taken: true }),
            Ok(Err(rejection)) if rejection.reason() == Reason::PreconditionFailed => Claim::Lost,
            _ => Claim::Failed,
        }
    }

    /// Ends a lease that no commit has ended.
    pub async fn release(self, node: &Arc<Node>, game: &str, player: &str) {
        // After a failure, the lease runs out.
        let _ = node.writes().mutate(self.replacement(game, player, Self::end())).await;
    }

    fn replacement(self, game: &str, player: &str, mutation: Mutation) -> MutateRequest {
        let unchanged = Precondition {
            family: FAMILY.into(),
            qualifier: QUALIFIER.into(),
            test: Some(Test::Version(self.version)),
        };
        let (game, player_id) = (game.to_owned(), player.to_owned());
        let (preconditions, mutations) = (vec![unchanged], vec![mutation]);
        MutateRequest { game, player_id, preconditions, mutations, ..MutateRequest::default() }
    }
}

fn mutation(change: Change, ttl_ms: Option<u64>) -> Mutation {
    Mutation { family: FAMILY.into(), qualifier: QUALIFIER.into(), change: Some(change), ttl_ms, ..Mutation::default() }
}
