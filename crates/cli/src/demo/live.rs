//! Keeps a small simulated game running after the demo's checks, so that the console's charts move.
//!
//! It is a game of its own, so the verified data stays as it was. Its history ends at the current time.

use std::time::{Duration, SystemTime};

use galoo_client::{
    Client,
    game::{Event, Game, json},
};
use galoo_workload::Rng;

use super::cluster::Cluster;
use crate::{Failure, output};

pub(super) const GAME: &str = "live";
const METRICS: &str = "CREATE GAME METRICS WITH (price = 'price', item = 'item', level = 'level', score = 'score', \
                       platform = 'platform', build = 'build', funnel = 'login, level_start, level_complete, purchase')";
const SECOND_MS: i64 = 1_000;
const DAY_MS: i64 = 86_400_000;
const HISTORY_MS: i64 = 35 * DAY_MS;
/// The mean time between the starts of two sessions.
const SESSION_EVERY_MS: i64 = 600 * SECOND_MS;
/// The number of sessions that run at once in the last [`BUSY_MS`] of the history and afterwards.
const ONLINE: usize = 60;
const BUSY_MS: i64 = 1_800 * SECOND_MS;
const ITEMS: [(&str, i64); 4] = [("potion", 1), ("shield", 3), ("sword", 5), ("season pass", 10)];
/// A player's platform is one of these, so half of the players are on Android.
const PLATFORMS: [&str; 6] = ["android", "android", "android", "ios", "ios", "windows"];
/// The builds in the order of their release, and the time between two releases.
const BUILDS: [&str; 3] = ["1.8.0", "1.9.0", "1.10.0"];
const RELEASE_EVERY_MS: i64 = 13 * DAY_MS;
/// The places on the map around which players die.
const HAZARDS: [(i64, i64); 3] = [(250, 300), (700, 650), (800, 200)];
const BATCH_EVENTS: usize = 2_000;

/// Generates sessions.
struct World {
    rng: Rng,
    players: u64,
    /// The time at which the history starts.
    launched_ms: i64,
    /// The events that have not been sent, with their times.
    pending: Vec<(i64, Event)>,
    /// The end time, player and score of the sessions in progress.
    online: Vec<(i64, String, i64)>,
}

impl World {
    /// Adds a session that starts at `at_ms`. Returns its end time, player and score.
    fn play(&mut self, mut at_ms: i64) -> (i64, String, i64) {
        let rng = &mut self.rng;
        let is_new = self.players == 0 || rng.percent(20);
        self.players += u64::from(is_new);
        // Recent players are more likely to return, which makes retention decline with age.
        let age = if is_new { 0 } else { (0..2).fold(self.players, |end, _| rng.next_below(end) + 1) - 1 };
        let number = self.players - age;
        let (player, mut score) = (format!("player-{number}"), 0);
        let platform = PLATFORMS[number as usize % PLATFORMS.len()];
        // Players update up to four days after a release.
        let updated_ms = at_ms - self.launched_ms - (number % 5).cast_signed() * DAY_MS;
        let build = BUILDS[((updated_ms / RELEASE_EVERY_MS) as usize).min(BUILDS.len() - 1)];
        let mut steps = vec![("login", json!({}))];
        for level in 1..=rng.next_below(9) {
            steps.push(("level_start", json!({"level": level})));
            if rng.percent(10 + 7 * level) {
                let (x, y) = *rng.pick(&HAZARDS);
                let [x, y] = [x, y].map(|centre| centre + rng.within(-90, 90) + rng.within(-90, 90));
                steps.push(("death", json!({"level": level, "x": x, "y": y})));
                steps.push(("level_fail", json!({"level": level})));
                break;
            }
            score += rng.within(50, 500);
            steps.push(("level_complete", json!({"level": level, "score": score})));
        }
        if rng.percent(10) {
            let (item, price) = *rng.pick(&ITEMS);
            steps.push(("purchase", json!({"item": item, "price": price})));
        }
        steps.push(("logout", json!({})));
        for (event_type, mut properties) in steps {
            properties["platform"] = platform.into();
            properties["build"] = build.into();
            at_ms += rng.within(SECOND_MS, 90 * SECOND_MS);
            self.pending.push((at_ms, Event::new(&player, event_type).with_properties(properties).with_time_ms(at_ms)));
        }
        (at_ms, player, score)
    }

    /// Replaces the sessions that have ended, and returns their players and scores.
    fn advance(&mut self, now_ms: i64) -> Vec<(String, i64)> {
        if self.online.len() < ONLINE && self.rng.percent(20) {
            let session = self.play(now_ms);
            self.online.push(session);
        }
        self.online.extract_if(.., |(end_ms, ..)| *end_ms <= now_ms).map(|(_, player, score)| (player, score)).collect()
    }

    /// Stores the events up to `now_ms`, and the scores.
    async fn send(&mut self, game: &Game, now_ms: i64, scores: Vec<(String, i64)>) -> anyhow::Result<()> {
        let due = self.pending.extract_if(.., |(at_ms, _)| *at_ms <= now_ms);
        let due: Vec<_> = due.map(|(_, event)| event).collect();
        for batch in due.chunks(BATCH_EVENTS) {
            game.append(batch).await?;
        }
        for (player, score) in scores {
            let mut write = game.transaction();
            write.player(&player).put("scores", "run", score).increment("wallet", "gold", score / 10);
            write.commit().await?;
        }
        Ok(())
    }
}

fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis().try_into().unwrap_or(i64::MAX))
}

/// Creates the game with its history. The returned future keeps it running and never resolves.
pub(super) async fn start(cluster: &Cluster, seed: u64) -> Result<impl Future<Output = ()> + use<>, Failure> {
    let client = Client::connect(&cluster.addresses()).await?;
    client.create_game(GAME, 4, 0).await?;
    cluster.command(&["leaderboard", "create", GAME, "best_run", "--cell", "scores:run"]).await?;
    let (game, now) = (client.game(GAME), now_ms());
    let launched_ms = now - HISTORY_MS;
    let mut world = World { rng: Rng::new(seed), players: 0, launched_ms, pending: Vec::new(), online: Vec::new() };
    let (mut at_ms, mut scores) = (launched_ms, Vec::new());
    while at_ms < now - BUSY_MS {
        world.play(at_ms);
        at_ms += world.rng.within(1, 2 * SESSION_EVERY_MS);
    }
    for second in (0..BUSY_MS / SECOND_MS).rev() {
        scores.extend(world.advance(now - second * SECOND_MS));
    }
    world.send(&game, now, scores).await?;
    cluster.command(&["sql", "--game", GAME, "-c", METRICS]).await?;
    Ok(async move {
        let mut was_failing = false;
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let scores = world.advance(now_ms());
            // Users kill the demo's nodes to see what happens, so a failure does not end the load.
            let sent = world.send(&game, now_ms(), scores).await;
            if let (Err(error), false) = (&sent, was_failing) {
                output::stderr_line(format!("the live game cannot write: {error}"));
            }
            was_failing = sent.is_err();
        }
    })
}
