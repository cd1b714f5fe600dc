//! The view `game_metrics`, whose one row records the options of the metrics.
//!
//! Clients query it to learn the time zone, the currency and the dimensions. The native forms read its stored text.

use std::{collections::BTreeMap, ops::ControlFlow};

use datafusion::sql::sqlparser::ast::{Expr, SelectItem, SetExpr, Value, ValueWithSpan};
use galoo_proto::meta::ViewDefinition;
use galoo_storage::rollup::summary::days::DIMENSIONS;

use super::options::{self, ATTEMPT, Options};
use crate::{dialect::syntax, visit::visit_expressions};

const NAME: &str = "game_metrics";

/// Returns the text of a dimension as an expression over `events`, if the metrics have that dimension.
pub(super) fn dimension_sql(options: &Options, name: &str) -> Option<String> {
    options.sql(name).map(|sql| format!("CAST({sql} AS TEXT)"))
}

/// Returns the statement that creates the view. `activity_sql` is the condition that makes an event activity.
pub(super) fn statement(options: &Options, activity_sql: String) -> String {
    let given = |name: &str| (name.to_owned(), options.given(name).map(str::to_owned));
    let dimensions = DIMENSIONS.map(|name| (format!("{name}_sql"), dimension_sql(options, name)));
    // The released columns keep their positions.
    let released = options::names().filter(|name| *name != ATTEMPT).map(given).chain(dimensions);
    let all = released.chain([("activity_sql".to_owned(), Some(activity_sql)), given(ATTEMPT)]);
    let column = |(name, value): (String, Option<String>)| {
        format!(
            "CAST({} AS TEXT) AS \"{name}\"",
            value.map_or_else(|| "NULL".to_owned(), |text| options::quoted(&text))
        )
    };
    format!("CREATE VIEW {NAME} AS SELECT {}", all.map(column).collect::<Vec<_>>().join(", "))
}

/// The options that the view records.
pub(super) struct Settings(BTreeMap<String, String>);

impl Settings {
    /// Returns `None` if the game has no such view, or if a user has replaced it.
    pub(super) fn of(views: &[ViewDefinition]) -> Option<Self> {
        let view = views.iter().find(|view| view.name == NAME && view.is_metric)?;
        Self::parse(&view.query)
    }

    fn parse(query: &str) -> Option<Self> {
        let query = syntax::parser(query).ok()?.parse_query().ok()?;
        let SetExpr::Select(select) = query.body.as_ref() else { return None };
        let mut values = BTreeMap::new();
        for item in &select.projection {
            let SelectItem::ExprWithAlias { expr, alias } = item else { return None };
            let _all = visit_expressions(expr, |part| {
                if let Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), .. }) = part {
                    values.insert(alias.value.clone(), text.clone());
                }
                ControlFlow::<()>::Continue(())
            });
        }
        Some(Self(values))
    }

    /// Returns an option's value as it was written, if it is set.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the event types of an option, which are none if it is not set.
    pub(super) fn types(&self, name: &str) -> Vec<String> {
        self.0.get(name).map(|value| options::types(value)).unwrap_or_default()
    }

    /// Returns the interval of an option in milliseconds, if it is set.
    pub(super) fn span_ms(&self, name: &str) -> Option<i64> {
        options::fixed_span_ms(self.0.get(name)?)
    }
}
