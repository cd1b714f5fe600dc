//! The state indexer: performs the [maintenance](galoo_storage::index::maintenance) of indexes. A shard has one step in
//! flight at a time, so client writes interleave with the steps.

use std::time::Duration;

use galoo_proto::{GameId, command::command::Body};
use galoo_storage::{
    index::maintenance::{Planner, STEP_ROWS},
    view::View,
};

use crate::{
    NodeError, blocking,
    runtime::{
        components,
        driver::{NextVisit, ShardWorker, has_changed},
    },
};

components!(local: LocalNode, dispatcher: Dispatcher, writes: Writes);

impl ShardWorker for Components {
    const NAME: &'static str = "state_indexer";
    const ROUND: Duration = Duration::from_millis(250);
    type State = Planner;

    async fn visit(&self, view: View, planner: &mut Planner) -> Result<NextVisit, NodeError> {
        if view.index_states()?.indexes.is_empty() {
            return Ok(NextVisit::AfterChange);
        }
        let shard = view.shard();
        let game = self.local.meta().game_with_id(GameId(view.state().game)).map(|record| record.name.clone());
        let Some(game) = game else { return Ok(NextVisit::NextRound) };

        let mut moved = std::mem::take(planner);
        let (planned, moved) = blocking(move || (moved.plan(&view, STEP_ROWS), moved)).await?;
        *planner = moved;
        let planned = planned?;

        let mut has_advanced = planned.steps.is_empty();
        for step in planned.steps {
            has_advanced |= has_changed(&self.dispatcher.propose(shard, Body::MaintainIndex(step)).await?);
        }
        self.writes.resolve_claims(&game, &planned.claims).await?;
        Ok(match (planned.has_backlog, planned.is_waiting) {
            (true, _) if has_advanced => NextVisit::Now,
            (false, false) => {
                *planner = Planner::default();
                NextVisit::AfterChange
            }
            _ => NextVisit::NextRound,
        })
    }
}
