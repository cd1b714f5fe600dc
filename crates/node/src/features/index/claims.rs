//! The transactions that unique indexes add ([`galoo_storage::index::claims`]): for mutations that acquire a value, and
//! for pending claims.

use std::sync::Arc;

use galoo_cluster::{router::Game, transaction::Plan};
use galoo_proto::{
    command::{Mutated, Rejection, command::Body},
    data::Transacted,
    index::{Claim, ClaimsNeeded},
};
use tokio::time::Instant;

use crate::{NodeError, Writes, node::DEADLINE, writes::reroute::body_of};

/// The most pending claims in one transaction, which locks their players for a moment.
const BATCH_CLAIMS_MAX: usize = 128;

impl Writes {
    /// Runs a mutate command as a transaction with the claims that its shard has asked for.
    pub(crate) async fn mutate_with_claims(
        self: &Arc<Self>,
        game: Arc<Game>,
        command: &[u8],
        needed: ClaimsNeeded,
    ) -> Result<Result<Mutated, Rejection>, NodeError> {
        let Some(Body::Mutate(mutate)) = body_of(command) else { unreachable!("this node encoded a mutation") };
        let event_count = mutate.events.len() as u64;
        let plan = Plan::of_mutation(mutate, needed);
        Ok(match self.run_plan(game, plan, event_count, Instant::now() + DEADLINE).await? {
            Ok((Transacted { version, results, duplicate }, first_seq)) => {
                let values = results.into_iter().flat_map(|result| result.values).collect();
                Ok(Mutated { version, values, duplicate, first_seq })
            }
            Err(rejection) => Err(Rejection { write: None, ..rejection }),
        })
    }

    /// Creates or deletes pending claims. Those that are rejected stay pending.
    pub(crate) async fn resolve_claims(self: &Arc<Self>, game: &str, claims: &[Claim]) -> Result<(), NodeError> {
        let mut batches: Vec<&[Claim]> = claims.chunks(BATCH_CLAIMS_MAX).collect();
        while let Some(batch) = batches.pop() {
            let game = self.dispatcher.game(game).await?;
            let plan = Plan::of_claims(batch.to_vec());
            let is_rejected = self.run_plan(game, plan, 0, Instant::now() + DEADLINE).await?.is_err();
            // One duplicate must not hold up the other claims of its batch.
            if is_rejected && batch.len() > 1 {
                let (first, second) = batch.split_at(batch.len() / 2);
                batches.extend([first, second]);
            }
        }
        Ok(())
    }
}
