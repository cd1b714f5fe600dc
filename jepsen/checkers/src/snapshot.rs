//! Checks that each read of several players shows one instant.
//!
//! A player's value is the highest one that was written. The input of `write` is `[player, value]`, which may be
//! repeated, and the output of `read` is a list of such pairs. A read takes effect after its own start and after the
//! start of each write that it contains. It must contain every value that was acknowledged or read before then.

use std::collections::{BTreeMap, HashMap};

use crate::{
    Anomaly,
    decode::{decode, named},
    history::Operation,
};

/// The result of a read.
pub(crate) struct View {
    /// The read's position in the history.
    pub(crate) at: usize,
    /// Players and their values.
    pub(crate) values: Vec<(u64, i64)>,
    /// The highest value that an omitted player can have, or `None` if the read omits no player with a value.
    pub(crate) omitted_max: Option<i64>,
}

/// A player's value as the response of the operation at position `at` confirmed it.
struct Confirmed {
    ended_ns: u64,
    value: i64,
    at: usize,
}

/// Returns at most one anomaly for each read.
pub fn check(history: &[Operation]) -> Vec<Anomaly> {
    let views: Result<Vec<_>, _> = named(history, &["read"])
        .filter_map(|(at, read)| Some(decode(at, read.output()?).map(|values| View { at, values, omitted_max: None })))
        .collect();
    views.and_then(|views| check_views(history, &views)).unwrap_or_else(|anomaly| vec![anomaly])
}

/// Checks `views` against each other and against the writes of `history`.
pub(crate) fn check_views(history: &[Operation], views: &[View]) -> Result<Vec<Anomaly>, Anomaly> {
    let mut first_writes = HashMap::new();
    let mut confirmed: BTreeMap<u64, Vec<Confirmed>> = BTreeMap::new();
    let mut confirm = |at: usize, (player, value): (u64, i64)| {
        confirmed.entry(player).or_default().push(Confirmed { ended_ns: history[at].ended_ns, value, at });
    };
    for (at, write) in named(history, &["write"]).filter(|(_, write)| !write.failed()) {
        let pair: (u64, i64) = decode(at, &write.input)?;
        first_writes.entry(pair).or_insert(at);
        if write.output().is_some() {
            confirm(at, pair);
        }
    }
    for view in views {
        view.values.iter().for_each(|pair| confirm(view.at, *pair));
    }
    for values in confirmed.values_mut() {
        values.sort_unstable_by_key(|value| value.ended_ns);
        values.dedup_by(|later, earlier| later.value <= earlier.value);
    }
    Ok(views.iter().filter_map(|view| check_view(history, &first_writes, &confirmed, view)).collect())
}

fn check_view(
    history: &[Operation],
    first_writes: &HashMap<(u64, i64), usize>,
    confirmed: &BTreeMap<u64, Vec<Confirmed>>,
    view: &View,
) -> Option<Anomaly> {
    let read = &history[view.at];
    let mut latest = view.at;
    let mut seen = BTreeMap::new();
    for &(player, value) in &view.values {
        let Some(&write) = first_writes.get(&(player, value)).filter(|write| !read.precedes(&history[**write])) else {
            let message = format!("player {player} has the value {value}, whose write failed or had not begun");
            return Some(Anomaly::new("unwritten-value", message, [view.at]));
        };
        if seen.insert(player, value).is_some() {
            return Some(Anomaly::new("duplicate-player", format!("player {player} appears twice"), [view.at]));
        }
        latest = latest.max(write);
    }
    confirmed.iter().find_map(|(player, values)| {
        let seen = seen.get(player).copied().or(view.omitted_max);
        let missed = values.get(values.partition_point(|confirmed| Some(confirmed.value) <= seen))?;
        let message = |event: &str| {
            format!("a read lacks the value {} of player {player}, which was confirmed before {event}", missed.value)
        };
        if missed.ended_ns < read.began_ns {
            return Some(Anomaly::new("stale-read", message("the read began"), [missed.at, view.at]));
        }
        (missed.ended_ns < history[latest].began_ns).then(|| {
            let message = message("the start of a write that the read contains");
            Anomaly::new("torn-snapshot", message, [missed.at, latest, view.at])
        })
    })
}
