//! Deletes the records of moves whose events have [expired or were erased](galoo_storage::alias::expiry).

use std::time::{Duration, Instant};

use galoo_proto::command::command::Body;
use galoo_storage::{alias::expiry::Search, view::View};

use crate::{
    NodeError, blocking,
    runtime::{
        components,
        driver::{NextVisit, ShardWorker, has_changed},
    },
};

components!(dispatcher: Dispatcher);

/// The pause after a pass, for each row that it has read. A game with erasures all day always has a reason for another
/// pass, and this keeps them below a hundredth of a core.
const PAUSE_PER_ROW: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(crate) struct Progress {
    search: Search,
    /// The number of rows that the current pass has read.
    rows: usize,
    /// The earliest start of the next pass.
    resumes: Option<Instant>,
}

impl ShardWorker for Components {
    const NAME: &'static str = "move_expirer";
    const ROUND: Duration = Duration::from_secs(2);
    type State = Progress;

    async fn visit(&self, view: View, progress: &mut Progress) -> Result<NextVisit, NodeError> {
        if !view.state().has_aliases && !view.state().has_tie_keys {
            return Ok(NextVisit::AfterChange);
        }
        if let Some(pause) = progress.resumes.and_then(|resumes| resumes.checked_duration_since(Instant::now())) {
            return Ok(NextVisit::After(pause));
        }

        // The search is put back only after the step has taken effect, so any failure starts a new pass.
        let shard = view.shard();
        let mut search = std::mem::take(&mut progress.search);
        let (step, search) = blocking(move || (search.step(&view), search)).await?;
        let Some(step) = step? else {
            progress.search = search;
            return Ok(NextVisit::AfterChange);
        };
        if let Some(command) = step.command
            && !has_changed(&self.dispatcher.propose(shard, Body::ExpireMoves(command)).await?)
        {
            return Ok(NextVisit::NextRound);
        }
        progress.search = search;
        progress.rows += step.rows;
        if progress.search.is_in_pass() {
            return Ok(NextVisit::Now);
        }

        let pause = PAUSE_PER_ROW.saturating_mul(std::mem::take(&mut progress.rows).try_into().unwrap_or(u32::MAX));
        progress.resumes = Some(Instant::now() + pause);
        Ok(NextVisit::After(pause))
    }
}
