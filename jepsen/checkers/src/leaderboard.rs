//! Checks that each top list of a leaderboard ranks the players' best scores at one instant.
//!
//! The input of `write` is `[player, score]`. The input of `top` is the limit, and its output is [`Standings`]. A best
//! score only rises, so the rules of [`snapshot`] apply to it.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    Anomaly,
    decode::{decode, named},
    history::Operation,
    snapshot::{self, View},
};

/// The result of `top`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Standings {
    /// The rank, the player and the score of each entry, in the order of the response.
    pub entries: Vec<(u64, u64, i64)>,
    /// The number of ranked players.
    pub total: u64,
}

/// Returns at most one anomaly for each read.
pub fn check(history: &[Operation]) -> Vec<Anomaly> {
    let (mut views, mut anomalies) = (Vec::new(), Vec::new());
    for (at, read) in named(history, &["top"]) {
        match read.output().map(|output| view(at, &read.input, output)) {
            Some(Ok(view)) => views.push(view),
            Some(Err(anomaly)) => anomalies.push(anomaly),
            None => {}
        }
    }
    anomalies.extend(snapshot::check_views(history, &views).unwrap_or_else(|anomaly| vec![anomaly]));
    anomalies
}

fn view(at: usize, input: &Value, output: &Value) -> Result<View, Anomaly> {
    let limit: u64 = decode(at, input)?;
    let Standings { entries, total } = decode(at, output)?;
    let count = limit.min(total);
    if !entries.iter().map(|(rank, ..)| *rank).eq(1..=count) || !entries.iter().rev().is_sorted_by_key(|entry| entry.2)
    {
        let message = format!("expected the ranks 1 to {count} with descending scores, found {entries:?}");
        return Err(Anomaly::new("wrong-ranking", message, [at]));
    }
    let values: Vec<_> = entries.into_iter().map(|(_, player, score)| (player, score)).collect();
    let omitted_max = values.last().filter(|_| total > limit).map(|(_, score)| *score);
    Ok(View { at, values, omitted_max })
}
