//! Recognizes the *basic* metrics, which releases up to 0.4.0 created unless an option selected today's set.
//!
//! They are not converted, because their rollups hold days whose events have expired. They run as their stored SQL.
//! Deployment scripts repeat `CREATE GAME METRICS`, so it must succeed on such a game if it asks for nothing new.

use galoo_proto::{meta::ViewDefinition, rollup::Rollup};

use super::options::{Changes, Options};

/// Each table that has options in its definition, with the option that creates it and the options that it has.
const TABLES: [(&str, &str, &[&str]); 6] = [
    ("sessions", "login", &["login", "logout", "session_gap"]),
    ("player_purchases", "price", &["price", "purchase"]),
    ("item_sales", "item", &["item", "purchase"]),
    ("level_days", "level", &["level", "level_start", "level_fail", "level_complete"]),
    ("player_scores", "score", &["score"]),
    ("funnel", "funnel", &["funnel"]),
];

/// Returns whether a game with these rollups has the basic metrics. In today's set, `player_days` is a view.
pub(super) fn exist(rollups: &[Rollup]) -> bool {
    rollups.iter().any(|rollup| rollup.is_metric && rollup.name == "player_days")
}

/// Returns an option of a statement that the game's basic metrics do not have with that value, if there is one.
pub(super) fn differing_option(
    changes: &Changes,
    options: &Options,
    rollups: &[Rollup],
    views: &[ViewDefinition],
) -> Option<&'static str> {
    let is_basic = |option: &&str| TABLES.iter().any(|(.., listed)| listed.contains(option));
    if let Some(option) = changes.names().find(|option| !is_basic(option)) {
        return Some(option);
    }

    // The definitions are the only record of the options.
    let rollups = rollups.iter().filter(|rollup| rollup.is_metric).map(|rollup| (&rollup.name, &rollup.statement));
    let views = views.iter().filter(|view| view.is_metric).map(|view| (&view.name, &view.query));
    let definitions: Vec<(&String, &String)> = rollups.chain(views).collect();
    let is_stored = |table: &str, option: &str| {
        let Some(value) = options.sql(option) else { return true };
        definitions.iter().any(|(name, definition)| *name == table && has_value(definition, value))
    };
    // A user may have dropped `sessions`, which needs no option.
    let is_named = |option: &&str| changes.names().any(|name| name == *option);
    let wanted = TABLES.iter().filter(|(table, creating, listed)| {
        let exists = definitions.iter().any(|(name, _)| name == table);
        options.given(creating).is_some() && (exists || listed.iter().any(is_named))
    });
    wanted.flat_map(|(table, _, listed)| listed.iter().copied().filter(|option| !is_stored(table, option))).next()
}

/// Returns whether a definition has an option's value as a whole argument, group, interval or list.
fn has_value(definition: &str, value: &str) -> bool {
    let forms = [format!("({value})"), format!("INTERVAL {value}"), format!(", {value} AS ")];
    // `level_days` joins the lists of three options.
    let in_levels = definition.contains(" AS level, ") && definition.contains(value);
    in_levels || forms.iter().any(|form| definition.contains(form))
}
