//! Proposes the [maintenance](galoo_storage::changes::maintenance) of change logs: expiries and retention. A shard has
//! one step in flight at a time, so client writes interleave with the steps.

use std::time::Duration;

use galoo_proto::{GameId, command::command::Body};
use galoo_storage::{changes::maintenance::plan, view::View};

use crate::{
    NodeError, blocking,
    runtime::{
        components,
        driver::{NextVisit, ShardWorker, has_changed},
    },
};

components!(local: LocalNode, clock: Clock, dispatcher: Dispatcher);

impl ShardWorker for Components {
    const NAME: &'static str = "change_logs";
    /// An expiry is logged up to this much late.
    const ROUND: Duration = Duration::from_millis(250);
    type State = ();

    async fn visit(&self, view: View, (): &mut ()) -> Result<NextVisit, NodeError> {
        if view.state().changes.is_none() {
            return Ok(NextVisit::AfterChange);
        }
        let Some(now) = self.clock.expiry_time() else { return Ok(NextVisit::NextRound) };
        let shard = view.shard();

        // Resuming the retention of a restored game changes its record, which causes another visit.
        let may_trim = !self.local.meta().is_retention_paused(GameId(view.state().game));
        let planned = blocking(move || plan(&view, now, may_trim)).await??;
        let Some(step) = planned.step else {
            let wait = |at_ms: u64| Duration::from_millis(at_ms.saturating_sub(self.clock.cluster_time_ms()));
            return Ok(planned.next_ms.map_or(NextVisit::AfterChange, |at_ms| NextVisit::After(wait(at_ms))));
        };
        let outcome = self.dispatcher.propose(shard, Body::MaintainChanges(step)).await?;
        Ok(if has_changed(&outcome) { NextVisit::Now } else { NextVisit::NextRound })
    }
}
