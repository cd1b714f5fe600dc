//! `CREATE GAME METRICS`, which creates the rollups and views for common game analytics in one statement.
//!
//! The definitions are SQL [`templates`], filled in from the statement's [`options`]. The metrics of players and
//! revenue are derived from the rollup [`FACTS`], and the view `game_metrics` records the [`settings`]. A game may
//! instead have the [`basic`] metrics of an earlier release.
//!
//! The views that read a row per player and day, or per event, run in a [`native`] form with the same result. A change
//! to one of their templates needs the same change there. Shards keep [`summaries`] for most of them.
//!
//! The stored SQL does not mention [entities](galoo_proto::entity), so that the metrics follow the kinds that a game
//! has at the time of a query. Rollup tables hide or exclude them ([`galoo_storage::rollup::definition::entities`]),
//! and the views that read events get a wider condition ([`without_entities`]).

pub(crate) mod native;
pub mod summaries;

mod basic;
mod column;
mod options;
mod settings;
mod templates;
#[cfg(test)]
mod tests;

use datafusion::{
    prelude::SessionContext,
    sql::sqlparser::{ast::Expr, keywords::Keyword, parser::Parser},
};
use galoo_proto::{meta::ViewDefinition, rollup::Rollup};

pub use self::options::Changes;
use self::{options::Options, settings::Settings};
use crate::{
    EventsTable,
    rollup::{define::DefineError, statement::NewRollup},
    views::NewView,
};

/// The name of the rollup from which the metrics of players and revenue are derived.
const FACTS: &str = "player_facts";

/// The columns of the metrics' views that are instants. A `day` is a local date, and stays a `timestamp`.
pub(crate) const INSTANTS: [&str; 5] = ["minute", "started", "ended", "first_event", "last_event"];

/// A statement about game metrics.
#[derive(Clone, Debug, PartialEq)]
pub enum Statement {
    /// `CREATE GAME METRICS [WITH (option = 'value', ...)]`
    Create(Vec<MetricObject>),
    /// `CREATE GAME METRICS` in a game that has the basic metrics of an earlier release.
    Repeat {
        /// An option of the statement that those metrics do not have with the same value.
        differing: Option<&'static str>,
    },
    /// `CREATE GAME METRICS` without this option, which the game's metrics have.
    Omit(&'static str),
    /// `ALTER GAME METRICS [SET (option = 'value', ...)] [RESET (option, ...)]`.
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

/// The value of `{is_player}` in the templates: the condition that excludes the pseudo-players, which hold events
/// without a player. The native forms use `is_player` of the summaries.
const IS_PLAYER: &str = "player_id !~ '^anonymous-(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])$'";

/// The way from the basic metrics to today's.
pub const REPLACE_BASIC: &str = "to replace them, run DROP GAME METRICS first, which loses the days whose events have \
                                 expired";

/// Returns the query of a view. In a view of the metrics, [`IS_PLAYER`] then also excludes the ids with `prefixes`.
pub(crate) fn without_entities(view: &ViewDefinition, prefixes: &[String]) -> String {
    if !view.is_metric || prefixes.is_empty() {
        return view.query.clone();
    }
    // A prefix has no character with a meaning in a SQL string or in a regular expression.
    let widened = IS_PLAYER.replacen("'^", &format!("'^({})|^", prefixes.join("|")), 1);
    view.query.replace(IS_PLAYER, &widened)
}

/// A parsed statement whose options are not validated yet.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// `CREATE GAME METRICS`
    Create(Changes),
    /// `ALTER GAME METRICS`
    Alter(Changes),
    /// `DROP GAME METRICS`
    Drop,
}

impl Request {
    /// Parses a statement. Returns `None` if it is about another kind of object.
    #[cfg(test)]
    pub(crate) fn parse(sql: &str) -> Result<Option<Self>, DefineError> {
        Ok(if let Some(crate::Ddl::Metrics(statement)) = crate::Ddl::parse(sql)? { Some(statement) } else { None })
    }

    /// Reads a statement that begins with a verb and `GAME METRICS`.
    pub(crate) fn read(parser: &mut Parser<'_>) -> Result<Self, DefineError> {
        let verb = parser.expect_one_of_keywords(&[Keyword::CREATE, Keyword::ALTER, Keyword::DROP])?;
        parser.advance_token();
        parser.advance_token();
        Ok(match verb {
            Keyword::CREATE => Self::Create(Changes::of_create(parser)?),
            Keyword::ALTER => Self::Alter(Changes::of_alter(parser)?),
            _ => Self::Drop,
        })
    }

    /// Returns the expressions among the options.
    pub(crate) fn expressions(&self) -> Vec<Expr> {
        match self {
            Self::Create(changes) | Self::Alter(changes) => changes.expressions(),
            Self::Drop => Vec::new(),
        }
    }
}

impl Statement {
    /// Resolves the nested paths, expressions and table of exchange rates of a request against the game of `context`.
    /// Its `rollups` and `views` have the current options.
    pub async fn resolve(
        context: &SessionContext,
        rollups: &[Rollup],
        views: &[ViewDefinition],
        request: Request,
    ) -> Result<Self, DefineError> {
        let provider = context.table_provider("events").await?;
        if let Request::Create(changes) | Request::Alter(changes) = &request {
            changes.check_precedence(provider.downcast_ref::<EventsTable>())?;
        }
        let (changes, is_new) = match request {
            Request::Create(changes) => (changes, true),
            Request::Alter(mut changes) => {
                let unknown = if basic::exist(rollups) {
                    format!("the basic metrics of an earlier release cannot be altered; {REPLACE_BASIC}")
                } else {
                    "ALTER GAME METRICS needs game metrics, whose view game_metrics has their options".to_owned()
                };
                changes.add_current(&Settings::of(views).ok_or(DefineError::Metrics(unknown))?);
                (changes, false)
            }
            Request::Drop => return Ok(Self::Drop),
        };
        let mut options = Options::of(&changes, provider.downcast_ref::<EventsTable>())?;
        if basic::exist(rollups) {
            return Ok(Self::Repeat { differing: basic::differing_option(&changes, &options, rollups, views) });
        }
        if let Some(option) = Settings::of(views).and_then(|settings| changes.omitted(&settings)) {
            return Ok(Self::Omit(option));
        }
        options.check_combinations().map_err(DefineError::Syntax)?;
        if let Some(table) = options.given("rates").map(str::to_owned) {
            let rates = context.table_provider(table.as_str()).await?;
            options.resolve_rates(&rates.schema())?;
        }
        let objects = templates::objects(&options)?;
        Ok(if is_new { Self::Create(objects) } else { Self::Alter(objects) })
    }

    /// Parses and resolves a statement. Returns `None` if it is not about game metrics.
    #[cfg(test)]
    pub(crate) async fn of_text(
        context: &SessionContext,
        rollups: &[Rollup],
        views: &[ViewDefinition],
        sql: &str,
    ) -> Result<Option<Self>, DefineError> {
        let Some(request) = Request::parse(sql)? else { return Ok(None) };
        Self::resolve(context, rollups, views, request).await.map(Some)
    }
}
