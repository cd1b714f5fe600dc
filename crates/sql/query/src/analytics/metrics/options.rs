//! The options of `CREATE GAME METRICS`: their names, their validation, and their values as SQL fragments.

use std::collections::BTreeMap;

use arrow::{compute::kernels::cast_utils::parse_interval_month_day_nano, datatypes::Schema};
use datafusion::sql::sqlparser::{
    ast::Expr,
    keywords::Keyword,
    parser::{IsOptional, Parser, ParserError},
};
use galoo_pgtypes::Zone;
use galoo_proto::access::{CELL_EDIT_EVENT_TYPE, ROLLBACK_EVENT_TYPE};

use super::{column, settings::Settings};
use crate::{
    EventsTable,
    dialect::{syntax, time_bucket},
    limits,
    rollup::define::DefineError,
};

/// The type of an option's value.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// A comma-separated list of event types.
    Types,
    /// A column of `events`, a nested path or an expression.
    Column,
    /// A condition on an event.
    Condition,
    /// A time interval.
    Span,
    /// A time zone.
    Zone,
    /// The code of a currency.
    Currency,
    /// The name of a table.
    Table,
    /// The attempt of each player that a funnel counts.
    Attempt,
}

/// The name, type and default value of an option.
type Declaration = (&'static str, Kind, Option<&'static str>);

const DECLARATIONS: [Declaration; 27] = [
    ("login", Kind::Types, Some("login")),
    ("logout", Kind::Types, Some("logout")),
    ("session_gap", Kind::Span, Some("30 minutes")),
    ("purchase", Kind::Types, Some("purchase")),
    ("price", Kind::Column, None),
    ("item", Kind::Column, None),
    ("level", Kind::Column, None),
    ("level_start", Kind::Types, Some("level_start")),
    ("level_fail", Kind::Types, Some("level_fail")),
    ("level_complete", Kind::Types, Some("level_complete")),
    ("score", Kind::Column, None),
    ("funnel", Kind::Types, None),
    ("time_zone", Kind::Zone, Some("UTC")),
    ("country", Kind::Column, None),
    ("platform", Kind::Column, None),
    ("build", Kind::Column, None),
    ("campaign", Kind::Column, None),
    ("active", Kind::Types, None),
    ("passive", Kind::Types, None),
    ("exclude", Kind::Condition, None),
    ("session_max", Kind::Span, None),
    ("funnel_window", Kind::Span, None),
    ("refund", Kind::Types, None),
    ("currency", Kind::Currency, None),
    ("price_currency", Kind::Column, None),
    ("rates", Kind::Table, None),
    (ATTEMPT, Kind::Attempt, Some(BEST)),
];

/// The option that chooses the attempt, and its value for the one that gets furthest.
pub(super) const ATTEMPT: &str = "funnel_attempt";
pub(super) const BEST: &str = "best";

/// Options that have no effect without another one.
const REQUIREMENTS: [(&str, &str); 6] = [
    ("funnel_window", "funnel"),
    ("refund", "price"),
    ("currency", "price"),
    ("price_currency", "price"),
    ("price_currency", "currency"),
    ("rates", "price_currency"),
];

/// The events that support staff cause. They are passive, unless `active` lists them.
const SUPPORT_TYPES: [&str; 2] = [CELL_EDIT_EVENT_TYPE, ROLLBACK_EVENT_TYPE];

/// Maximum number of event types in one option, and therefore of steps in a funnel.
const TYPES_MAX: usize = 20;
/// Maximum length of a currency's code or a table's name, in bytes.
const NAME_BYTES_MAX: usize = 127;

/// Returns the names of all options.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    DECLARATIONS.into_iter().map(|(name, ..)| name)
}

/// Returns `text` as a SQL string.
pub(super) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Returns the event types in an option's value.
pub(super) fn types(value: &str) -> Vec<String> {
    value.split(',').map(|name| name.trim().to_owned()).collect()
}

/// Returns the length of an interval in milliseconds, unless it is invalid or contains months.
pub(super) fn fixed_span_ms(value: &str) -> Option<i64> {
    parse_interval_month_day_nano(value).ok().filter(|interval| interval.months == 0)?;
    i64::try_from(time_bucket::text_span_ms(value).ok()?).ok()
}

/// The options that a statement names, each with its value or with `None` for its default.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Changes(BTreeMap<&'static str, Option<String>>);

impl Changes {
    /// Parses an optional `WITH (name = 'value', ...)`.
    pub(super) fn of_create(parser: &mut Parser<'_>) -> Result<Self, DefineError> {
        let mut changes = Self::default();
        syntax::options(parser, |name, parser| changes.add(name, Some(parser.parse_literal_string()?)))?;
        Ok(changes)
    }

    /// Parses `SET (name = 'value', ...)`, `RESET (name, ...)` or both.
    pub(super) fn of_alter(parser: &mut Parser<'_>) -> Result<Self, DefineError> {
        let mut changes = Self::default();
        if parser.parse_keyword(Keyword::SET) {
            syntax::option_list(parser, |name, parser| changes.add(name, Some(parser.parse_literal_string()?)))?;
        }
        if parser.parse_keyword(Keyword::RESET) {
            for name in parser.parse_parenthesized_column_list(IsOptional::Mandatory, false)? {
                changes.add(&name.value.to_lowercase(), None)?;
            }
        }
        if changes.0.is_empty() {
            return Err(DefineError::Syntax("expected SET (option = 'value', ...) or RESET (option, ...)".to_owned()));
        }
        Ok(changes)
    }

    fn add(&mut self, option: &str, value: Option<String>) -> Result<(), DefineError> {
        let Some(name) = names().find(|name| *name == option) else {
            let valid = names().collect::<Vec<_>>().join(", ");
            return Err(DefineError::Syntax(format!("unrecognized option {option:?}: valid options are {valid}")));
        };
        if let Some(zone) = value.as_deref().filter(|_| name == "time_zone") {
            Zone::refuse_posix_offset(zone).map_err(crate::semantics::raised)?;
        }
        // The metrics read `event_time` as a `timestamp`, for which the conversion would go the other way.
        let words = value.iter().flat_map(|text| text.split_whitespace()).collect::<Vec<_>>().join(" ").to_lowercase();
        if words.contains("event_time at time zone") {
            let message = format!("in option {name:?}, write CAST(event_time AS timestamptz) AT TIME ZONE ...");
            return Err(DefineError::Syntax(message));
        }
        match self.0.insert(name, value) {
            None => Ok(()),
            Some(_) => Err(DefineError::Syntax(format!("option {name:?} specified more than once"))),
        }
    }

    /// Returns the values that are SQL expressions.
    pub(super) fn expressions(&self) -> Vec<Expr> {
        self.0.values().flatten().filter_map(|value| column::expression(value)).collect()
    }

    /// Fails if a new expression would be loaded with another meaning than it has in a query.
    pub(super) fn check_precedence(&self, events: Option<&EventsTable>) -> Result<(), DefineError> {
        for (name, kind, _) in DECLARATIONS {
            if let (Kind::Column | Kind::Condition, Some(Some(value))) = (kind, self.0.get(name))
                && events.is_none_or(|events| events.column(value).is_none())
                && column::expression(value).is_some()
            {
                let tokens = galoo_tokens::tokenize(value).map_err(ParserError::from)?;
                limits::parser_of(tokens, value.len(), limits::Grammar::Common)?.parse_expr()?;
            }
        }
        Ok(())
    }

    /// Returns the options that the statement names.
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.0.keys().copied()
    }

    /// Returns an option that the statement does not name, although its current value is not the default.
    pub(super) fn omitted(&self, settings: &Settings) -> Option<&'static str> {
        let mut current = Self::default();
        current.add_current(settings);
        let is_omitted = |(name, _, default): &Declaration| {
            !self.0.contains_key(name) && current.0[name].as_deref().is_some_and(|value| Some(value) != *default)
        };
        DECLARATIONS.into_iter().find(is_omitted).map(|(name, ..)| name)
    }

    /// Adds the current value of each option that the statement does not name.
    pub(super) fn add_current(&mut self, settings: &Settings) {
        for name in names() {
            let mut value = settings.get(name).map(str::to_owned);
            if name == "passive" {
                let mut passive = settings.types(name);
                passive.retain(|listed| !SUPPORT_TYPES.contains(&listed.as_str()));
                value = Some(passive.join(", ")).filter(|value| !value.is_empty());
            }
            // Release 0.3.0 gave a bare offset its POSIX meaning, which the stored days have.
            if name == "time_zone" {
                value = value.map(|zone| if zone.starts_with(['+', '-']) { format!("UTC{zone}") } else { zone });
            }
            self.0.entry(name).or_insert(value);
        }
    }
}

/// The validated options of one statement, including defaults.
#[derive(Default)]
pub(super) struct Options {
    /// Each value as it was written. Only `passive` can have additions.
    given: BTreeMap<&'static str, String>,
    /// Each value as a SQL fragment.
    sql: BTreeMap<&'static str, String>,
    /// Whether the table of exchange rates has the column `valid_from`.
    pub(super) has_dated_rates: bool,
}

impl Options {
    /// Validates the options of a statement. Nested paths and expressions in columns need `events`.
    pub(super) fn of(changes: &Changes, events: Option<&EventsTable>) -> Result<Self, DefineError> {
        let mut options = Self::default();
        for (name, kind, default) in DECLARATIONS {
            match (changes.0.get(name), default) {
                (Some(Some(value)), _) => options.set(name, kind, value, events)?,
                (_, Some(value)) => options.set(name, kind, value, None)?,
                _ => {}
            }
        }
        options.make_support_passive();
        Ok(options)
    }

    /// Adds the [`SUPPORT_TYPES`] to the option `passive`, which both the stored SQL and the native forms follow.
    fn make_support_passive(&mut self) {
        if self.given("active").is_some() {
            return;
        }
        let mut passive = self.given("passive").map(types).unwrap_or_default();
        passive.retain(|name| !SUPPORT_TYPES.contains(&name.as_str()));
        passive.extend(SUPPORT_TYPES.map(str::to_owned));
        self.sql.insert("passive", passive.iter().map(|name| quoted(name)).collect::<Vec<_>>().join(", "));
        self.given.insert("passive", passive.join(", "));
    }

    /// Returns an option's value as it was written.
    pub(super) fn given(&self, name: &str) -> Option<&str> {
        self.given.get(name).map(String::as_str)
    }

    /// Returns an option's value as a SQL fragment.
    pub(super) fn sql(&self, name: &str) -> Option<&str> {
        self.sql.get(name).map(String::as_str)
    }

    /// Checks the columns of the table of exchange rates.
    pub(super) fn resolve_rates(&mut self, schema: &Schema) -> Result<(), DefineError> {
        let has_column = |name: &str| schema.field_with_name(name).is_ok();
        if !has_column("currency") || !has_column("rate") {
            let table = self.given("rates").unwrap_or_default();
            return Err(DefineError::Syntax(format!(
                "table {table:?} of option \"rates\" must have the columns currency and rate, and may have valid_from"
            )));
        }
        self.has_dated_rates = has_column("valid_from");
        Ok(())
    }

    fn set(
        &mut self,
        name: &'static str,
        kind: Kind,
        value: &str,
        events: Option<&EventsTable>,
    ) -> Result<(), DefineError> {
        // `AT TIME ZONE` would take an offset for a POSIX zone, which has the opposite sign.
        let zone = Some(value).filter(|value| kind == Kind::Zone && value.starts_with(['+', '-']));
        let zone = zone.and_then(|offset| Zone::for_session(&format!("INTERVAL '{}'", with_minutes(offset))).ok());
        let value = zone.as_ref().map_or(value, Zone::name);

        let computed = match (kind, events) {
            (Kind::Column, Some(events)) => column::computed(events, value, matches!(name, "price" | "score"))?,
            (Kind::Condition, _) => column::condition(events, value)?,
            _ => None,
        };
        let invalid = |expected: String| {
            DefineError::Syntax(format!("invalid value {value:?} for option {name:?}: expected {expected}"))
        };
        let sql = computed.map_or_else(|| written(kind, value), Ok).map_err(invalid)?;
        self.sql.insert(name, sql);
        self.given.insert(name, value.to_owned());
        Ok(())
    }

    /// Returns why the options do not fit together.
    pub(super) fn check_combinations(&self) -> Result<(), String> {
        for (option, required) in REQUIREMENTS {
            if self.given(option).is_some() && self.given(required).is_none() {
                return Err(format!("option {option:?} requires the option {required:?}"));
            }
        }
        if self.given("active").is_some() && self.given("passive").is_some() {
            return Err("options \"active\" and \"passive\" cannot be combined".to_owned());
        }
        for (option, other) in [("login", "logout"), ("purchase", "refund")] {
            let listed = |name: &str| self.given(name).map(types).unwrap_or_default();
            let other_types = listed(other);
            if let Some(shared) = listed(option).iter().find(|name| other_types.contains(name)) {
                return Err(format!("event type {shared:?} is in both of the options {option:?} and {other:?}"));
            }
        }
        for name in ["session_gap", "session_max", "funnel_window"] {
            if let Some(value) = self.given(name).filter(|value| fixed_span_ms(value).is_none()) {
                return Err(format!(
                    "invalid value {value:?} for option {name:?}: expected an interval without months"
                ));
            }
        }
        Ok(())
    }
}

/// Returns an offset such as `+9` or `+0930` in the form `+9:00`.
fn with_minutes(offset: &str) -> String {
    match offset.split_at_checked(3) {
        _ if offset.contains(':') => offset.to_owned(),
        Some((hours, minutes)) if minutes.len() == 2 => format!("{hours}:{minutes}"),
        _ => format!("{offset}:00"),
    }
}

/// Returns a value as a SQL fragment, or what was expected instead.
fn written(kind: Kind, value: &str) -> Result<String, String> {
    let is_name = |name: &str| {
        (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    match kind {
        Kind::Column if value.is_empty() => Err("a column of events".to_owned()),
        Kind::Column => Ok(format!("\"{}\"", value.replace('"', "\"\""))),
        Kind::Condition => Err("a condition on an event, such as is_tester or player_id LIKE 'qa-%'".to_owned()),
        Kind::Span if time_bucket::text_span_ms(value).is_ok() => Ok(quoted(value)),
        Kind::Span => Err("an interval such as '30 minutes'".to_owned()),
        Kind::Zone if Zone::parse(value).is_ok() => Ok(quoted(value)),
        Kind::Zone => Err("a time zone such as 'Europe/Berlin'".to_owned()),
        Kind::Currency if is_name(value) => Ok(quoted(&value.to_ascii_uppercase())),
        Kind::Currency => Err("a code such as 'USD'".to_owned()),
        Kind::Table if value.split('.').all(is_name) => {
            Ok(format!("\"{}\"", value.to_ascii_lowercase().replace('.', "\".\"")))
        }
        Kind::Table => Err("the name of a table".to_owned()),
        Kind::Attempt if ["first", BEST].contains(&value) => Ok(quoted(value)),
        Kind::Attempt => Err("'first' or 'best'".to_owned()),
        Kind::Types => {
            let types = types(value);
            let has_duplicate = (1..types.len()).any(|position| types[..position].contains(&types[position]));
            if has_duplicate || types.iter().any(String::is_empty) || types.len() > TYPES_MAX {
                return Err(format!("1 to {TYPES_MAX} distinct event types, separated by commas"));
            }
            Ok(types.iter().map(|name| quoted(name)).collect::<Vec<_>>().join(", "))
        }
    }
}
