//! Fills in the SQL templates of the game metrics, in which comments describe each metric.
//!
//! A template that needs an option is used only if the statement has that option. Lines that start with `--` are
//! removed before a template is split at `;` and filled in, so comments are never stored. A comment must be on a line
//! of its own. A placeholder `{name}` stands for an option or for a fragment that this module derives from them.

use std::collections::BTreeMap;

use galoo_storage::rollup::summary::days::DIMENSIONS;

use super::{
    IS_PLAYER, MetricObject, column,
    options::{self, ATTEMPT, BEST, Options},
    settings,
};
use crate::{
    rollup::{self, define::DefineError},
    views,
};

/// A SQL template with the options that it requires.
type Template = (&'static [&'static str], &'static str);

const TEMPLATES: [Template; 11] = [
    (&[], include_str!("activity.sql")),
    (&[], include_str!("sessions.sql")),
    (&[], include_str!("minutes.sql")),
    (&[], include_str!("concurrent_players.sql")),
    (&["price"], include_str!("revenue.sql")),
    (&["item"], include_str!("items.sql")),
    (&["item", "price"], include_str!("item_revenue.sql")),
    (&["level"], include_str!("level_days.sql")),
    (&["level"], include_str!("levels.sql")),
    (&["score"], include_str!("scores.sql")),
    (&["score"], include_str!("leaderboard.sql")),
];

/// Stands in for the longest session if there is none. It exceeds the range of event times.
const UNLIMITED_MS: i64 = 1_000_000_000_000_000;

/// The SQL for each placeholder. One that is absent stands for nothing.
struct Fragments(BTreeMap<&'static str, String>);

/// Returns the rollups and views to create for these options.
pub(super) fn objects(options: &Options) -> Result<Vec<MetricObject>, DefineError> {
    let fragments = Fragments::of(options);
    let wanted = TEMPLATES.iter().filter(|(needs, _)| needs.iter().all(|option| options.given(option).is_some()));
    let lines = wanted.flat_map(|(_, sql)| sql.lines()).filter(|line| !line.trim_start().starts_with("--"));
    let script = lines.collect::<Vec<_>>().join("\n");
    let statements = script.split(';').filter(|sql| !sql.trim().is_empty()).map(|sql| fragments.fill(sql));
    let funnel = options.given("funnel").map(|steps| {
        let query = if options.given(ATTEMPT) == Some(BEST) { best_attempts } else { funnel };
        format!("CREATE VIEW funnel AS {}", query(steps, &fragments))
    });

    // The settings come last, so that their presence shows that all other objects exist.
    let settings = settings::statement(options, fragments.fill("{is_active}{and_counted}"));
    statements.chain(funnel).chain([settings]).map(|sql| object(&sql)).collect()
}

impl Fragments {
    fn of(options: &Options) -> Self {
        let mut fragments =
            Self(options::names().filter_map(|name| Some((name, options.sql(name)?.to_owned()))).collect());
        fragments.0.insert("is_player", IS_PLAYER.to_owned());
        fragments.0.extend(options.sql("score").map(|score| ("raw_score", column::unconverted(score).to_owned())));
        fragments.define_days(options);
        fragments.define_amounts(options);
        fragments.define_facts(options);
        fragments.define_rates(options);
        fragments
    }

    /// Replaces each placeholder in `template`. The result is not searched for further ones.
    fn fill(&self, template: &str) -> String {
        let mut text = String::new();
        let mut rest = template;
        while let Some((before, (name, after))) =
            rest.split_once('{').and_then(|(prefix, suffix)| Some((prefix, suffix.split_once('}')?)))
        {
            text.push_str(before);
            text.push_str(self.0.get(name).map_or("", String::as_str));
            rest = after;
        }
        text + rest
    }

    /// Defines a placeholder by a template, which must not contain an option's text.
    fn define(&mut self, name: &'static str, template: &str) {
        let sql = self.fill(template);
        self.0.insert(name, sql);
    }

    /// Defines local days, activity, the excluded events and the limits of sessions.
    fn define_days(&mut self, options: &Options) {
        self.define("day_start", "time_bucket('1 day', event_time, {time_zone})");
        // Noon is on the right date even if a change of the clocks skips midnight.
        let day = "date_trunc('day', (CAST(day_start AS TIMESTAMPTZ) + INTERVAL '12 hours') AT TIME ZONE {time_zone})";
        self.define("day", day);
        // As `version_key` in storage, this gives each number in a build at least ten digits.
        let key =
            r"regexp_replace(regexp_replace(build, '([0-9]+)', '0000000000\1', 'g'), '0*([0-9]{10,})', '\1', 'g')";
        self.0.insert("build_key", key.to_owned());
        self.define("today", "date_trunc('day', now() AT TIME ZONE {time_zone})");

        // Without `active`, there are always passive types: those of support staff.
        let has_active = options.given("active").is_some();
        self.define("is_active", if has_active { "event_type IN ({active})" } else { "event_type NOT IN ({passive})" });
        self.define("if_active", " FILTER (WHERE {is_active})");
        if options.given("exclude").is_some() {
            self.define("where_counted", " WHERE {exclude} IS NOT TRUE");
            self.define("and_counted", " AND {exclude} IS NOT TRUE");
        }
        for (placeholder, option) in [("session_gap_ms", "session_gap"), ("session_max_ms", "session_max")] {
            let span_ms = options.given(option).and_then(options::fixed_span_ms).unwrap_or(UNLIMITED_MS);
            self.0.insert(placeholder, span_ms.to_string());
        }
    }

    /// Defines what is a refund, and the aggregates of purchases and refunds.
    fn define_amounts(&mut self, options: &Options) {
        let Some(price) = options.sql("price") else {
            self.define("is_refund", "false");
            return;
        };
        // A mistyped price becomes null instead of failing the conditions, and is then counted as unpriced.
        self.0.insert("amount", format!("TRY_CAST({} AS DOUBLE PRECISION)", column::unconverted(price)));
        if options.given("refund").is_some() {
            self.define("sale", "{purchase}, {refund}");
            self.define("is_refund", "event_type IN ({refund}) OR {amount} < 0");
        } else {
            self.define("sale", "{purchase}");
            self.define("is_refund", "{amount} < 0");
        }
        self.define("is_priced", "event_type IN ({sale}) AND abs({amount}) < 1e15");
        let amounts = ", count(*) FILTER (WHERE event_type IN ({sale})) AS sales, \
             count(*) FILTER (WHERE event_type IN ({sale}) AND ({is_refund})) AS refunds, \
             count(*) FILTER (WHERE {is_priced}) AS priced, \
             sum({amount}) FILTER (WHERE {is_priced} AND NOT ({is_refund})) AS gross, \
             sum(abs({amount})) FILTER (WHERE {is_priced} AND ({is_refund})) AS refunded";
        self.define("fact_amounts", amounts);
    }

    /// Defines the groups of the rollups, and the columns of `player_facts` with a constant for each that it lacks.
    fn define_facts(&mut self, options: &Options) {
        let has_currency = options.given("price_currency").is_some();
        if has_currency {
            let group = ", CASE WHEN event_type IN ({sale}) THEN upper(CAST({price_currency} AS TEXT)) END AS currency";
            self.define("currency_group", group);
        }
        self.define("fact_currency", if has_currency { "currency" } else { "CAST(NULL AS TEXT)" });
        self.define("item_keys", if has_currency { "1, 2, 3" } else { "1, 2" });

        let mut groups = String::new();
        let mut columns = String::new();
        let mut key_count = 2 + usize::from(has_currency);
        for name in DIMENSIONS {
            if let Some(sql) = settings::dimension_sql(options, name) {
                groups += &format!(", {sql} AS {name}");
                columns += &format!("{name}, ");
                key_count += 1;
            } else {
                columns += &format!("CAST(NULL AS TEXT) AS {name}, ");
            }
        }
        groups += &self.fill("{currency_group}");
        columns += &self.fill("{fact_currency} AS currency, ");
        columns += if options.given("price").is_some() {
            "sales, refunds, priced, gross, refunded"
        } else {
            "0 AS sales, 0 AS refunds, 0 AS priced, 0 AS gross, 0 AS refunded"
        };
        self.0.insert("fact_groups", groups);
        self.0.insert("fact_columns", columns);
        self.0.insert("fact_keys", (1..=key_count).map(|key| key.to_string()).collect::<Vec<_>>().join(", "));
    }

    /// Defines the conversion of a relation `sold`, which has a day, a currency and the counts of its sales.
    fn define_rates(&mut self, options: &Options) {
        let valid_from = if options.has_dated_rates { "CAST(valid_from AS TIMESTAMP)" } else { "NULL" };
        self.define("valid_from", valid_from);
        let rows = if options.given("rates").is_some() {
            "SELECT upper(CAST(currency AS TEXT)) AS code, CAST(rate AS DOUBLE PRECISION) AS rate, \
             coalesce({valid_from}, TIMESTAMP '0001-01-01') AS valid_from FROM {rates}"
        } else {
            "SELECT CAST(NULL AS TEXT) AS code, CAST(NULL AS DOUBLE PRECISION) AS rate, \
             CAST(NULL AS TIMESTAMP) AS valid_from WHERE false"
        };
        self.define("rate_rows", rows);

        if options.given("price_currency").is_none() {
            self.define("rate", "1");
            self.define("unconverted", "unpriced");
            return;
        }
        self.define("join_rates", "LEFT JOIN metric_rates ON code = currency AND day >= valid_from AND day < valid_to");
        self.define("rate", "(CASE WHEN currency IS NULL OR currency = {currency} THEN 1 ELSE rate END)");
        self.define("unconverted", "(CASE WHEN {rate} IS NULL THEN purchases + refunds ELSE unpriced END)");
    }
}

fn object(sql: &str) -> Result<MetricObject, DefineError> {
    match crate::Ddl::parse(sql)? {
        Some(crate::Ddl::Rollup(rollup::statement::Statement::Create { rollup, .. })) => {
            Ok(MetricObject::Rollup(rollup))
        }
        Some(crate::Ddl::View(views::Statement::Create { view, .. }, _)) => Ok(MetricObject::View(view)),
        _ => Err(DefineError::Syntax(format!("expected CREATE ROLLUP or CREATE VIEW, found {sql}"))),
    }
}

/// Builds the query of a funnel that counts each player's best attempt. Every step has a row, even without players.
fn best_attempts(steps: &str, fragments: &Fragments) -> String {
    let within = if fragments.0.contains_key("funnel_window") { ", within => {funnel_window}" } else { "" };
    let count = options::types(steps).len();
    fragments.fill(&format!(
        "SELECT step, (ARRAY[{{funnel}}])[step] AS event_type, coalesce(players, 0) AS players \
         FROM generate_series(CAST(1 AS BIGINT), {count}) AS steps (step) \
         LEFT JOIN analyze_funnel(steps => ARRAY[{{funnel}}]{within}, filter => true{{and_counted}}) USING (step) \
         ORDER BY step"
    ))
}

/// Builds the funnel query, which counts the players who reached each step after all earlier steps, and within the
/// window from the first time that they took the first step.
fn funnel(steps: &str, fragments: &Fragments) -> String {
    let names: Vec<String> = options::types(steps).iter().map(|name| options::quoted(name)).collect();
    let steps = names.join(", ");
    let positions = 1..=names.len();
    let window = fragments.0.get("funnel_window").map(|window| format!(" AND event_time <= at_1 + INTERVAL {window}"));
    let window = window.unwrap_or_default();
    let mut taken = fragments.fill(
        "SELECT player_id, event_type, event_time FROM events \
         WHERE event_type IN ({funnel}) AND {is_player}{and_counted}",
    );
    for (position, name) in positions.clone().zip(&names) {
        let after =
            if position == 1 { String::new() } else { format!(" AND event_time >= at_{}{window}", position - 1) };
        let first = format!("min(CASE WHEN event_type = {name}{after} THEN event_time END)");
        taken = format!(
            "SELECT *, {first} OVER (PARTITION BY player_id) AS at_{position} FROM ({taken}) AS steps_{position}"
        );
    }
    let each = |write: &dyn Fn(usize) -> String| positions.clone().map(write).collect::<Vec<_>>().join(", ");
    let players = each(&|position| format!("max(at_{position}) AS at_{position}"));
    let numbers = each(&|position| position.to_string());
    let counts = each(&|position| format!("count(at_{position})"));
    format!(
        "SELECT unnest(make_array({numbers})) AS step, unnest(make_array({steps})) AS event_type, \
         unnest(make_array({counts})) AS players \
         FROM (SELECT player_id, {players} FROM ({taken}) AS taken GROUP BY player_id) AS players"
    )
}
