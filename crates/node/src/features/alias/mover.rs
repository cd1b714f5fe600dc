//! The mover: moves the pending events of aliases.
//!
//! These are the events that arrive after the alias was created, and those that its request did not finish.

use std::time::Duration;

use galoo_proto::GameId;
use galoo_storage::view::View;
use tokio::time::timeout;

use crate::{
    NodeError, blocking,
    features::alias::writes::Backlog,
    runtime::{
        components,
        driver::{NextVisit, ShardWorker},
    },
};

components!(local: LocalNode, writes: Writes);

/// Limits on one visit of a shard, so that one backlog does not hold up the others.
const VISIT_ALIASES_MAX: usize = 4_096;
const VISIT_TIME_MAX: Duration = Duration::from_secs(20);

impl ShardWorker for Components {
    const NAME: &'static str = "mover";
    /// The events that arrive meanwhile share one move.
    const ROUND: Duration = Duration::from_secs(1);
    type State = ();

    async fn visit(&self, view: View, (): &mut ()) -> Result<NextVisit, NodeError> {
        if view.state().pending_aliases == 0 {
            return Ok(NextVisit::AfterChange);
        }
        let game = self.local.meta().game_with_id(GameId(view.state().game)).map(|record| record.name.clone());
        let Some(game) = game else { return Ok(NextVisit::NextRound) };
        let aliases = blocking(move || view.pending_aliases(VISIT_ALIASES_MAX)).await??;
        let mut backlog = aliases.into_iter().map(Backlog::new).collect();
        timeout(VISIT_TIME_MAX, self.writes.move_events(&game, &mut backlog)).await.unwrap_or(Ok(()))?;
        Ok(NextVisit::NextRound)
    }
}
