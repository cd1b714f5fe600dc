//! Clients submit scores for shared players and read the top of a leaderboard of best scores.

use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::Result;
use async_trait::async_trait;
use galoo_checkers::{
    Anomaly,
    history::Operation,
    leaderboard::{self, Standings},
};
use galoo_proto::value::Leaderboard;

use crate::{Definition, Failure, Process, Requirement, Target, Workload, cell, session::Session};

pub(crate) const DEFINITION: Definition = Definition {
    name: "leaderboard",
    summary: "A top list ranks the best scores at one instant, including every acknowledged score",
    requires: Requirement::CurrentVersion,
    stores_events: false,
    clients: 32,
    essential: &["write", "top"],
    create: || Box::new(Scores::default()),
};

const NAME: &str = "best";
const PLAYERS: u32 = 16;
/// The random part of a score. It causes ties, and scores that are below the player's best.
const SCORE_SPREAD: i64 = 64;

#[derive(Default)]
struct Scores {
    /// The rising part of a score, which keeps the ranking changing.
    base: AtomicI64,
}

#[async_trait]
impl Workload for Scores {
    async fn setup(&self, target: &Target) -> Result<()> {
        let (family, qualifier) = (cell::FAMILY.into(), cell::QUALIFIER.into());
        let definition = Leaderboard { name: NAME.into(), family, qualifier, ..Default::default() };
        target.client(0).await?.create_leaderboard(&target.game, definition).await?;
        Ok(())
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        let mut session = Session::new(target, process.id);
        while process.proceed().await {
            if process.id % 3 == 1 {
                let limit = *process.rng.pick(&[1, 3, 5, PLAYERS]);
                let _ = process.call("top", limit, top(&mut session, &target.game, limit)).await;
            } else {
                let player = process.rng.next_below(PLAYERS.into());
                let score = self.base.fetch_add(1, Ordering::Relaxed) + process.rng.within(0, SCORE_SPREAD);
                let _ = process.call("write", (player, score), write(&mut session, &target.game, player, score)).await;
            }
        }
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        let mut session = Session::at_random_node(target, process);
        process.call("top", PLAYERS, top(&mut session, &target.game, PLAYERS)).await.map_err(Failure::into_error)?;
        Ok(())
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        leaderboard::check(history)
    }
}

async fn write(session: &mut Session, game: &str, player: u64, score: i64) -> Result<(), Failure> {
    let result = session.client().await?.mutate(cell::put(game, player, score)).await.map_err(Failure::of_client)?;
    result.map(drop).map_err(|rejection| Failure::Definite(format!("{rejection:?}")))
}

async fn top(session: &mut Session, game: &str, limit: u32) -> Result<Standings, Failure> {
    let standings = session.client().await?.game(game).leaderboard(NAME).top(limit).await?;
    // An invalid player or score becomes one that no client writes, so the checker reports it.
    let entries = standings
        .entries
        .iter()
        .map(|entry| (entry.rank, entry.player_id.parse().unwrap_or(u64::MAX), entry.score.as_int().unwrap_or(-1)));
    Ok(Standings { entries: entries.collect(), total: standings.total })
}
