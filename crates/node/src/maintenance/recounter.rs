//! The recounter: [narrows](galoo_storage::shard::recount) the types of repaired columns, and removes dead names.
//!
//! Most passes find nothing to change. So the first one proposes nothing, and only a second one counts.

use std::time::{Duration, Instant};

use galoo_proto::{
    ClusterVersion, GameId, ShardId,
    command::{Recount, command::Body},
    value::ValueKind,
};
use galoo_storage::{
    shard::recount::{Pass, Scope, Witnesses},
    view::{Catalog, View},
};

use crate::{
    NodeError, blocking,
    runtime::{
        components,
        driver::{NextVisit, ShardWorker, has_changed},
    },
};

components!(local: LocalNode, reads: Reads, dispatcher: Dispatcher);

/// After its passes, a shard pauses for this multiple of their time for each shard of the node, so that all of them
/// together take a hundredth of a core.
const PAUSE_FACTOR: u32 = 100;
/// The longest such pause.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// The parts of a shard's state whose change can give a pass something to do.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Causes {
    hidden_hlc: u64,
    /// The revision of the property catalog, and the hour before which events have expired.
    properties: (u64, i64),
    /// The last write of state, and the garbage collection time, which also advances while cells only expire.
    cells: (u64, u64),
    erased_hlc: u64,
    /// The last split, which copies all names, including those of the players who went to the other shard.
    split_hlc: u64,
    has_format_14: bool,
}

impl Causes {
    fn of(view: &View, version: ClusterVersion) -> Self {
        let state = view.state();
        Self {
            hidden_hlc: view.last_hidden().0,
            properties: (state.properties_revision, state.events_from_ms / 3_600_000),
            cells: (state.state_hlc, state.gc_hlc.min(state.state_hlc.max(state.expires_hlc))),
            erased_hlc: state.erased_hlc,
            split_hlc: state.split.map_or(0, |split| split.hlc),
            has_format_14: version >= ClusterVersion::V5,
        }
    }
}

/// The passes that follow from one change of the causes.
struct Work {
    causes: Causes,
    scope: Scope,
    /// The current pass, once it has chosen its entries.
    pass: Option<Pass>,
    /// The recount that the pass belongs to, or 0 if it only looks for changes.
    begun_hlc: u64,
}

#[derive(Default)]
pub(crate) struct Progress {
    /// The causes at the start of the last completed work.
    examined: Causes,
    work: Option<Work>,
    witnesses: Witnesses,
    /// The time that the passes have taken since the last pause.
    spent: Duration,
    /// The earliest start of the next work.
    resumes: Option<Instant>,
}

impl Components {
    /// Returns the work that the changes since `examined` call for.
    async fn plan(&self, view: &View, examined: Causes) -> Result<Work, NodeError> {
        let causes = Causes::of(view, self.local.cluster_version());
        let needs_all = (causes.erased_hlc, causes.split_hlc, causes.has_format_14)
            != (examined.erased_hlc, examined.split_hlc, examined.has_format_14);
        let has_hidden = causes.hidden_hlc != examined.hidden_hlc;
        let mut scope = Scope {
            has_properties: needs_all || has_hidden || causes.properties != examined.properties,
            has_cells: needs_all || causes.cells != examined.cells,
            has_format_14: causes.has_format_14,
            ..Scope::default()
        };

        // A deleted value may have been this shard's only one of its property, and odd only beside those of others.
        let game = self.local.meta().game_with_id(GameId(view.state().game)).map(|game| game.name.clone());
        if let Some(game) = game.filter(|_| has_hidden && view.state().properties > 0) {
            let views = self.reads.game_views(&game).await?;
            let catalog = blocking(move || Catalog::of(&views)).await??;
            let mixed =
                catalog.iter().filter(|(_, entry)| entry.declared == ValueKind::Any && entry.profile().is_mixed());
            scope.mixed_in_game = mixed.map(|(name, _)| name.to_owned()).collect();
        }
        Ok(Work { causes, scope, pass: None, begun_hlc: 0 })
    }

    /// Proposes commands in order. Returns whether all have taken effect.
    async fn propose(&self, shard: ShardId, commands: Vec<Recount>) -> Result<bool, NodeError> {
        for command in commands {
            if !has_changed(&self.dispatcher.propose(shard, Body::Recount(command)).await?) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl ShardWorker for Components {
    const NAME: &'static str = "recounter";
    const ROUND: Duration = Duration::from_secs(2);
    type State = Progress;

    async fn visit(&self, view: View, progress: &mut Progress) -> Result<NextVisit, NodeError> {
        if progress.work.is_none() && Causes::of(&view, self.local.cluster_version()) == progress.examined {
            return Ok(NextVisit::AfterChange);
        }
        if let Some(pause) = progress.resumes.and_then(|resumes| resumes.checked_duration_since(Instant::now())) {
            return Ok(NextVisit::After(pause));
        }

        // The work is put back only after a step has succeeded, so any failure starts it again.
        let shard = view.shard();
        let mut work = match progress.work.take() {
            Some(work) => work,
            None => self.plan(&view, progress.examined).await?,
        };
        let witnesses = progress.witnesses.clone();
        let recounted_hlc = view.state().recounted_hlc;
        let step = move || -> galoo_storage::Result<_> {
            let started = Instant::now();
            let mut pass = work.pass.take().map_or_else(|| Pass::new(&view, &work.scope, &witnesses), Ok)?;
            let has_ended = pass.step(&view)?;
            Ok((work, pass, has_ended, started.elapsed()))
        };
        let (mut work, pass, has_ended, spent) = blocking(step).await??;
        progress.spent += spent;
        if !has_ended {
            progress.work = Some(Work { pass: Some(pass), ..work });
            return Ok(NextVisit::Now);
        }

        progress.witnesses.extend(pass.witnesses());
        let commands = pass.commands(work.begun_hlc);
        if work.begun_hlc == 0 && !commands.is_empty() {
            // Once this replica has applied the command, every later view of it follows the beginning too.
            if self.propose(shard, vec![Recount::default()]).await? {
                let begun_hlc = self.reads.view(shard).await?.state().recount_hlc;
                progress.work = Some(Work { begun_hlc, ..work });
                return Ok(NextVisit::Now);
            }
            return Ok(NextVisit::NextRound);
        }
        if !self.propose(shard, commands).await? {
            return Ok(NextVisit::NextRound);
        }
        if let Some(next) = pass.next_column() {
            work.scope = Scope { has_properties: false, first_column: next.to_vec(), ..work.scope };
            progress.work = Some(Work { begun_hlc: 0, ..work });
            return Ok(NextVisit::Now);
        }

        // Every replica lists an erasure as pending until it has applied this command.
        if work.causes.has_format_14 && recounted_hlc < work.causes.erased_hlc {
            self.propose(shard, vec![Recount { recounted_hlc: work.causes.erased_hlc, ..Recount::default() }]).await?;
        }

        progress.examined = work.causes;
        let shards = u32::try_from(self.local.open_shards().len()).unwrap_or(u32::MAX);
        let pause = std::mem::take(&mut progress.spent).saturating_mul(PAUSE_FACTOR.saturating_mul(shards));
        progress.resumes = Some(Instant::now() + pause.min(PAUSE_MAX));
        Ok(NextVisit::NextRound)
    }
}
