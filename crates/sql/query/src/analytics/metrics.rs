//! `CREATE GAME METRICS`, which creates the rollups and views for common game analytics in one statement.
//!
//! The definitions are SQL [`templates`], filled in from the statement's [`options`]. There are two sets. The **basic**
//! metrics count all events by UTC day. The **extended** metrics, which any of the newer options selects, have the same
//! tables and more, all derived from the rollup [`FACTS`]. Their view `game_metrics` records the [`settings`].
//!
//! The views that read a row per player and day, or per event, run in a [`native`] form with the same result. A change
//! to one of their templates needs the same change there. Shards keep [`summaries`] for most of them.
//!
//! The stored SQL does not mention [entities](galoo_proto::entity), so that the metrics follow the kinds that a game
//! has at the time of a query. Rollup tables hide or exclude them ([`galoo_storage::rollup::definition::entities`]),
//! and the views that read events get a wider condition ([`without_entities`]).

pub(crate) mod native;
pub mod summaries;

mod column;
mod options;
mod settings;
mod templates;
#[cfg(test)]
mod tests;

use datafusion::{
    prelude::SessionContext,
    sql::sqlparser::{keywords::Keyword, tokenizer::Token},
};
use galoo_proto::meta::ViewDefinition;

use self::{
    options::{ATTEMPT, BEST, Changes, Options},
    settings::Settings,
};
use crate::{
    EventsTable,
    dialect::syntax,
    rollup::{define::DefineError, statement::NewRollup},
    views::NewView,
};

/// The name of the rollup from which the extended metrics are derived.
const FACTS: &str = "player_facts";

/// A statement about game metrics.
#[derive(Clone, Debug, PartialEq)]
pub enum Statement {
    /// `CREATE GAME METRICS [WITH (option = 'value', ...)]`
    Create(Vec<MetricObject>),
    /// `ALTER GAME METRICS [SET (option = 'value', ...)] [RESET (option, ...)]`. The objects are empty unless it is
    /// [resolved](Self::resolve).
    Alter(Vec<MetricObject>),
    /// `DROP GAME METRICS`
    Drop,
}

/// A rollup or view of the game metrics. Each depends only on objects earlier in the list.
#[derive(Clone, Debug, PartialEq)]
pub enum MetricObject {
    /// A rollup.
    Rollup(NewRollup),
    /// A view.
    View(NewView),
}

impl MetricObject {
    /// Returns the object's name.
    pub fn name(&self) -> &str {
        match self {
            Self::Rollup(rollup) => &rollup.name,
            Self::View(view) => &view.name,
        }
    }
}

/// Returns whether `objects` are the extended metrics, which need cluster version 3.
pub fn are_extended(objects: &[MetricObject]) -> bool {
    objects.iter().any(|object| object.name() == FACTS)
}

/// Returns whether `objects` have a funnel of the best attempts, which needs cluster version 4.
pub fn count_best_attempts(objects: &[MetricObject]) -> bool {
    let is_best = |view: &NewView| {
        Settings::parse(&view.query.to_string()).is_some_and(|settings| settings.get(ATTEMPT) == Some(BEST))
    };
    matches!(objects.last(), Some(MetricObject::View(view)) if is_best(view))
}

/// The value of `{is_player}` in the templates: the condition that excludes the pseudo-players, which hold events
/// without a player. The native forms use `is_player` of the summaries.
const IS_PLAYER: &str = "player_id !~ '^anonymous-(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])$'";

/// The value of `{has_paid}` in the basic `daily_revenue`. A view without it was stored by an earlier release, and
/// counts refunds as payers and includes future days.
const HAS_PAID: &str = "(revenue < 0) IS NOT TRUE";

/// Returns the query of a view. In a view of the metrics, [`IS_PLAYER`] then also excludes the ids with `prefixes`.
pub(crate) fn without_entities(view: &ViewDefinition, prefixes: &[String]) -> String {
    if !view.is_metric || prefixes.is_empty() {
        return view.query.clone();
    }
    // A prefix has no character with a meaning in a SQL string or in a regular expression.
    let widened = IS_PLAYER.replacen("'^", &format!("'^({})|^", prefixes.join("|")), 1);
    view.query.replace(IS_PLAYER, &widened)
}

/// Returns a rollup of the metrics as release 0.2.0 defined it, which counts pseudo-players and so needs no expression.
pub fn without_player_filter(rollup: &NewRollup) -> NewRollup {
    NewRollup { select: rollup.select.replace(&format!(" FILTER (WHERE {IS_PLAYER})"), ""), ..rollup.clone() }
}

/// Returns `player_scores` of a nested score as release 0.2.0 defined it, which converts the score in its filter.
pub fn with_converting_filter(rollup: &NewRollup) -> NewRollup {
    let select = rollup.select.replace(" WHERE json_extract_path_text(", " WHERE CAST(json_extract_path_text(");
    let select = select.replace("') IS NOT NULL GROUP BY ", "') AS DOUBLE PRECISION) IS NOT NULL GROUP BY ");
    NewRollup { select, ..rollup.clone() }
}

/// A statement whose options are not validated yet.
enum Parsed {
    Create(Changes),
    Alter(Changes),
    Drop,
}

impl Parsed {
    fn of(sql: &str) -> Result<Option<Self>, DefineError> {
        let mut parser = syntax::parser(sql)?;
        let Some(verb) = parser.parse_one_of_keywords(&[Keyword::CREATE, Keyword::ALTER, Keyword::DROP]) else {
            return Ok(None);
        };
        for word in ["game", "metrics"] {
            match parser.next_token().token {
                Token::Word(found) if found.quote_style.is_none() && found.value.eq_ignore_ascii_case(word) => {}
                _ => return Ok(None),
            }
        }
        let parsed = match verb {
            Keyword::CREATE => Self::Create(Changes::of_create(&mut parser)?),
            Keyword::ALTER => Self::Alter(Changes::of_alter(&mut parser)?),
            _ => Self::Drop,
        };
        syntax::end(&mut parser)?;
        Ok(Some(parsed))
    }
}

impl Statement {
    /// Parses a statement. Returns `None` if it is not about game metrics.
    ///
    /// # Errors
    /// The statement has a syntax error, an unknown option or an invalid option value.
    pub fn parse(sql: &str) -> Result<Option<Self>, DefineError> {
        Ok(match Parsed::of(sql)? {
            Some(Parsed::Create(changes)) => Some(Self::Create(templates::objects(&Options::of(&changes, None)?)?)),
            Some(Parsed::Alter(_)) => Some(Self::Alter(Vec::new())),
            Some(Parsed::Drop) => Some(Self::Drop),
            None => None,
        })
    }

    /// Like [`Self::parse`], but also resolves nested paths, expressions and the table of exchange rates against the
    /// game of `context`. Its `views` have the options that `ALTER` leaves unchanged.
    pub async fn resolve(
        context: &SessionContext,
        views: &[ViewDefinition],
        sql: &str,
    ) -> Result<Option<Self>, DefineError> {
        let (changes, is_new) = match Parsed::of(sql)? {
            Some(Parsed::Create(changes)) => (changes, true),
            Some(Parsed::Alter(mut changes)) => {
                let unknown =
                    "ALTER GAME METRICS needs the extended metrics, whose view game_metrics has their options";
                changes.add_current(&Settings::of(views).ok_or_else(|| DefineError::View(unknown.to_owned()))?);
                (changes, false)
            }
            Some(Parsed::Drop) => return Ok(Some(Self::Drop)),
            None => return Ok(None),
        };
        let provider = context.table_provider("events").await?;
        let mut options = Options::of(&changes, provider.downcast_ref::<EventsTable>())?;
        if let Some(table) = options.given("rates").map(str::to_owned) {
            let rates = context.table_provider(table.as_str()).await?;
            options.resolve_rates(&rates.schema())?;
        }
        let objects = templates::objects(&options)?;
        Ok(Some(if is_new { Self::Create(objects) } else { Self::Alter(objects) }))
    }
}
