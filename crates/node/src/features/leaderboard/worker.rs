//! Proposes the [maintenance](galoo_storage::leaderboard::maintenance) of leaderboards. A shard has one step in flight
//! at a time, so client writes interleave with the steps.

use std::time::Duration;

use galoo_proto::{GameId, command::command::Body};
use galoo_storage::{
    leaderboard::maintenance::{STEP_PLAYERS, plan},
    view::View,
};

use crate::{
    NodeError, blocking,
    runtime::{
        components,
        driver::{NextVisit, ShardWorker, has_changed},
    },
};

components!(local: LocalNode, clock: Clock, dispatcher: Dispatcher);

impl ShardWorker for Components {
    const NAME: &'static str = "leaderboards";
    const ROUND: Duration = Duration::from_millis(250);
    type State = ();

    async fn visit(&self, view: View, (): &mut ()) -> Result<NextVisit, NodeError> {
        if view.leaderboards_revision()? == 0 {
            return Ok(NextVisit::AfterChange);
        }
        let shard = view.shard();
        let is_paused = self.local.meta().is_retention_paused(GameId(view.state().game));
        let expiry_time = self.clock.expiry_time().filter(|_| !is_paused);
        let planned = blocking(move || plan(&view, expiry_time, STEP_PLAYERS)).await??;

        let mut has_advanced = false;
        for step in planned.steps {
            has_advanced |= has_changed(&self.dispatcher.propose(shard, Body::MaintainLeaderboard(step)).await?);
        }
        Ok(match (planned.has_backlog, planned.has_expiries) {
            (true, _) if has_advanced => NextVisit::Now,
            (false, false) => NextVisit::AfterChange,
            _ => NextVisit::NextRound,
        })
    }
}
