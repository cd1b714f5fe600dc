//! Expands the table functions `analyze_funnel`, `analyze_retention`, `analyze_paths` and `analyze_experiment`.
//!
//! A call becomes a subquery from two templates. `player_rows.sql` runs an aggregate of [`crate::analytics::analysis`] over each
//! player's events, and the function's own template summarizes those rows. A template has two kinds of gaps:
//!
//! - `{name}` is filled with text from this module before the template is parsed.
//! - `$name` is replaced with a syntax tree afterwards. Only these carry the call's arguments.
//!
//! The expansion precedes the lookup of tables, because it decides which tables and columns the statement reads.

mod arguments;

use std::{collections::HashMap, ops::ControlFlow};

use datafusion::{
    common::internal_datafusion_err,
    error::{DataFusionError, Result},
    execution::SessionState,
    sql::sqlparser::ast::{
        Array, BinaryOperator, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Query, Statement, TableFactor,
        Value, VisitorMut,
    },
};

use self::arguments::Arguments;
use super::{
    build::{self, Builder},
    tree::{self, unsupported},
};
use crate::{
    analytics::analysis::{EntityPrefixes, Kind, LABEL, MARKS_MAX, invalid},
    dialect::{semantics::Environment, syntax::text_of},
    limits,
    visit::{visit_expressions_mut, visit_tree_mut},
};

/// Maximum number of variants, and of metrics, in an experiment. Each takes a mark.
const EXPERIMENT_LIST_MAX: usize = MARKS_MAX / 2;

/// The setting `within`, in seconds.
const WITHIN: &str = "'within', CAST(extract(epoch FROM CAST($within AS INTERVAL)) AS FLOAT8)";

/// Replaces each call of the table functions in a statement.
pub(in crate::dialect::semantics) fn expand_analyses(statement: &mut Statement, session: &SessionState) -> Result<()> {
    let mut calls = Calls { build: Builder::default(), session };
    tree::result(visit_tree_mut(statement, &mut calls))?;
    if calls.build.is_used() { limits::check_syntax(&*statement) } else { Ok(()) }
}

struct Calls<'a> {
    build: Builder,
    session: &'a SessionState,
}

impl VisitorMut for Calls<'_> {
    type Break = DataFusionError;

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<Self::Break> {
        tree::flow(self.replace(table))
    }
}

impl Calls<'_> {
    fn replace(&self, table: &mut TableFactor) -> Result<()> {
        let TableFactor::Table { name, args: Some(call), alias, with_ordinality, sample, .. } = &*table else {
            return Ok(());
        };
        let Some(kind) = Kind::of_table(name) else { return Ok(()) };
        if *with_ordinality || sample.is_some() {
            return Err(unsupported(format!("WITH ORDINALITY or TABLESAMPLE for {}", kind.function())));
        }

        let prefixes = self.session.config().get_extension::<EntityPrefixes>();
        let prefixes = prefixes.map(|prefixes| prefixes.0.join("|")).unwrap_or_default();
        let expansion = Expansion {
            kind,
            environment: Environment::of(self.session)?,
            build: &self.build,
            arguments: Arguments::of(kind, &call.args)?,
            values: HashMap::from([("entity_prefixes".to_owned(), build::text(&prefixes))]),
            marks: Vec::new(),
            relevant: Vec::new(),
        };
        let subquery = expansion.query()?;
        let alias = Some(alias.clone().unwrap_or_else(|| build::table_alias(kind.function(), &[])));
        *table = TableFactor::Derived { lateral: false, subquery, alias, sample: None };
        Ok(())
    }
}

/// The parts of one call's query.
struct Expansion<'a> {
    kind: Kind,
    environment: Environment,
    build: &'a Builder,
    arguments: Arguments,
    /// The replacement of each `$name`.
    values: HashMap<String, Expr>,
    /// The last arguments of the aggregate.
    marks: Vec<Expr>,
    /// Conditions of which an event must meet one to matter. The scan skips the other events.
    relevant: Vec<Expr>,
}

impl Expansion<'_> {
    fn query(mut self) -> Result<Box<Query>> {
        let (template, settings) = match self.kind {
            Kind::Funnel => (include_str!("analysis/funnel.sql"), self.funnel()?),
            Kind::Retention => (include_str!("analysis/retention.sql"), self.retention()?),
            Kind::Paths => (include_str!("analysis/paths.sql"), self.paths()?),
            Kind::Experiment => (include_str!("analysis/experiment.sql"), self.experiment()?),
        };
        let text = template.replace("{player_rows}", &self.player_rows(&settings)?);
        self.arguments.finish()?;

        // A replacement is not visited, so the statement's own parameters stay.
        let mut query = limits::parser(&text)?.parse_query()?;
        tree::result(visit_expressions_mut(query.as_mut(), |expr| tree::flow(self.substitute(expr))))?;
        Ok(query)
    }

    fn substitute(&self, expr: &mut Expr) -> Result<()> {
        let Expr::Value(value) = &*expr else { return Ok(()) };
        let Value::Placeholder(name) = &value.value else { return Ok(()) };
        let replacement = self.values.get(name.trim_start_matches('$'));
        let replacement = replacement.ok_or_else(|| internal_datafusion_err!("a template has no value for {name}"))?;
        *expr = Expr::Nested(Box::new(self.build.copy(replacement)?));
        Ok(())
    }

    fn set(&mut self, name: &str, value: Expr) {
        self.values.insert(name.to_owned(), value);
    }

    /// Takes an optional constant argument as the value of the same name.
    fn constant(&mut self, name: &'static str, default: Expr) -> Result<()> {
        let value = self.arguments.constant(name)?.unwrap_or(default);
        self.set(name, value);
        Ok(())
    }

    /// Takes the arguments that all functions have, and returns the text of the query of the players' rows.
    fn player_rows(&mut self, settings: &str) -> Result<String> {
        for name in ["from_time", "to_time"] {
            let mut time = self.arguments.constant(name)?.unwrap_or_else(build::null);
            if self.environment.has_zoned_times {
                time = self.build.expr("CAST($1 AS TIMESTAMPTZ)", &[&time])?;
                self.set(&format!("{name}_zoned"), time.clone());
            } else {
                if !self.environment.zone.is_utc() && !is_string(&time) {
                    // A comparison with a `timestamptz` would take the event times for local ones.
                    let seconds = "extract(epoch FROM coalesce($1, CAST(NULL AS TIMESTAMP)))";
                    time = self.build.expr(&format!("to_timestamp({seconds}) AT TIME ZONE 'UTC'"), &[&time])?;
                }
                self.set(
                    &format!("{name}_zoned"),
                    self.build.expr("CAST($1 AS TIMESTAMP) AT TIME ZONE 'UTC'", &[&time])?,
                );
            }
            self.set(name, time);
        }
        let filter = self.condition_or_true("filter")?;
        self.set("filter", filter);

        let breakdown = self.arguments.expression("breakdown")?;
        let player_breakdown = self.arguments.expression("player_breakdown")?;
        let player_filter = self.arguments.expression("player_filter")?;
        if breakdown.is_some() && player_breakdown.is_some() {
            return Err(invalid(self.kind, "breakdown and player_breakdown exclude each other"));
        }
        // An approximate filter passes further events. A computed breakdown or variant could fail on those.
        let is_column = |expr: &Expr| tree::column(expr).is_some();
        let is_approximate = self.kind != Kind::Experiment && breakdown.as_ref().is_none_or(is_column);
        let field = |name: &str| format!("\"~row\"['{name}']");
        let label = if player_breakdown.is_some() { "\"~cell\"".to_owned() } else { field(LABEL) };
        // The left side of a join is held in memory, and a player's cells are smaller than the player's rows.
        let (players, using) = match player_breakdown.is_some() || player_filter.is_some() {
            true => ("public.players RIGHT JOIN", "USING (player_id)"),
            false => ("", ""),
        };
        self.set("breakdown", breakdown.unwrap_or_else(build::null));
        self.set("player_breakdown", player_breakdown.unwrap_or_else(build::null));
        self.set("player_filter", player_filter.unwrap_or_else(|| boolean(true)));
        self.values.entry("step_name".to_owned()).or_insert_with(build::null);

        let relevant = std::mem::take(&mut self.relevant);
        self.set("is_relevant", build::combine(&BinaryOperator::Or, relevant));
        let mut marks = Vec::new();
        for (index, mark) in std::mem::take(&mut self.marks).into_iter().enumerate() {
            self.set(&format!("mark_{index}"), mark);
            marks.push(format!("$mark_{index}"));
        }
        let fields: Vec<String> =
            self.kind.fields().into_iter().map(|name| format!("{} AS {name}", field(name))).collect();
        Ok(format!(
            include_str!("analysis/player_rows.sql"),
            breakdown = label,
            fields = fields.join(", "),
            players = players,
            using = using,
            relevant = if is_approximate { "\"analysis.relevant\"" } else { "" },
            aggregate = self.kind.aggregate(),
            settings = settings,
            marks = marks.join(", "),
        ))
    }

    /// Takes the arguments of `analyze_funnel`, and returns the text of its settings. The next three do the same.
    fn funnel(&mut self) -> Result<String> {
        let steps = self.arguments.list("steps", 1..=MARKS_MAX)?.ok_or_else(|| self.arguments.missing("steps"))?;
        self.arguments.check_per_row("steps", &steps)?;
        self.names(&steps)?;
        self.set("step_count", build::number(steps.len()));
        for step in steps {
            let step = condition(step);
            self.add_condition(&step)?;
            self.relevant.push(step);
        }
        self.constant("within", build::null())?;
        Ok(WITHIN.to_owned())
    }

    fn retention(&mut self) -> Result<String> {
        for name in ["start_event", "return_event"] {
            let event = self.condition_or_true(name)?;
            self.add_condition(&event)?;
            self.relevant.push(event);
        }
        self.constant("period", build::text("day"))?;
        self.constant("periods", build::number(30))?;
        // `AT TIME ZONE` takes an offset for a POSIX zone, which has the opposite sign.
        let zone = self.arguments.constant("time_zone")?.unwrap_or_else(|| build::text("UTC"));
        let posix = "CASE WHEN left($1, 1) IN ('+', '-') THEN translate($1, '+-', '-+') ELSE $1 END";
        let zone = self.build.expr(posix, &[&self.build.expr("CAST($1 AS TEXT)", &[&zone])?])?;
        self.set("time_zone", zone);
        self.constant("bounded", boolean(true))?;
        let settings = "'period', CAST($period AS TEXT), 'periods', CAST($periods AS BIGINT), \
                        'time_zone', CAST($time_zone AS TEXT), 'bounded', CAST($bounded AS BOOLEAN)";
        Ok(settings.to_owned())
    }

    fn paths(&mut self) -> Result<String> {
        let start = condition(self.arguments.required("start_event")?);
        self.add_condition(&start)?;
        self.relevant.push(boolean(true));
        let step_name = self.arguments.expression("step_name")?;
        self.set("step_name", step_name.unwrap_or_else(|| build::column("event_type")));
        self.constant("depth", build::number(3))?;
        self.constant("within", build::null())?;
        self.constant("collapse_repeats", boolean(false))?;
        Ok(format!("{WITHIN}, 'depth', CAST($depth AS BIGINT), 'collapse_repeats', CAST($collapse_repeats AS BOOLEAN)"))
    }

    fn experiment(&mut self) -> Result<String> {
        let exposure = condition(self.arguments.required("exposure")?);
        let variant = self.arguments.required("variant")?;
        let variants = self.arguments.constants("variants", 2..=EXPERIMENT_LIST_MAX)?;
        let variants = variants.ok_or_else(|| self.arguments.missing("variants"))?;
        for (position, value) in variants.iter().enumerate() {
            if variants[..position].contains(value) {
                return Err(invalid(self.kind, format!("variants has {value} more than once")));
            }
            let is_exposed = self.build.expr("($1) AND ($2) = ($3)", &[&exposure, &variant, value])?;
            self.add_condition(&is_exposed)?;
        }
        self.relevant.push(exposure);
        self.set("variant_count", build::number(variants.len()));
        self.set("variants", array(self.casts(&variants, "TEXT")?));

        let weights = self.arguments.constants("weights", variants.len()..=variants.len())?;
        let weights = self.casts(&weights.unwrap_or_else(|| vec![build::number(1); variants.len()]), "FLOAT8")?;
        self.set("total_weight", build::combine(&BinaryOperator::Plus, weights.clone()));
        self.set("weights", array(weights));

        let metrics = self.arguments.list("metrics", 1..=EXPERIMENT_LIST_MAX)?;
        let metrics = metrics.ok_or_else(|| self.arguments.missing("metrics"))?;
        self.names(&metrics)?;
        let mut conversions = 0_u32;
        for (position, metric) in metrics.iter().enumerate() {
            conversions |= u32::from(self.add_metric(metric)?) << position;
        }
        self.constant("within", build::null())?;
        self.constant("confidence", Expr::value(Value::Number("0.95".to_owned(), false)))?;
        Ok(format!(
            "{WITHIN}, 'confidence', CAST($confidence AS FLOAT8), 'weights', $weights, 'conversions', {conversions}"
        ))
    }

    /// Adds the mark of an experiment's metric. Returns whether the metric is a conversion: 1 if it has any value.
    fn add_metric(&mut self, metric: &Expr) -> Result<bool> {
        let kind = self.kind;
        let unknown = || {
            let forms = "count(*), count(x), sum(x) or bool_or(x), with an optional FILTER clause";
            invalid(kind, format!("the metric {metric} is not one of {forms}"))
        };
        let Expr::Function(call) = tree::bare(metric) else { return Err(unknown()) };
        let FunctionArguments::List(list) = &call.args else { return Err(unknown()) };
        let [FunctionArg::Unnamed(operand)] = list.args.as_slice() else { return Err(unknown()) };
        let has_clauses =
            list.duplicate_treatment.is_some() || !list.clauses.is_empty() || !call.within_group.is_empty();
        if has_clauses || call.over.is_some() {
            return Err(unknown());
        }
        let filter = call.filter.as_deref().cloned().unwrap_or_else(|| boolean(true));
        self.arguments.check_per_row("metrics", &call.args)?;
        self.arguments.check_per_row("metrics", &filter)?;

        let name = tree::last_name(&call.name).unwrap_or_default();
        let unit = build::number(1);
        let (counts, value) = match (name.as_str(), operand) {
            ("count", FunctionArgExpr::Wildcard) => (filter, &unit),
            ("count", FunctionArgExpr::Expr(counted)) => {
                (self.build.expr("($1) AND ($2) IS NOT NULL", &[&filter, counted])?, &unit)
            }
            ("sum", FunctionArgExpr::Expr(summed)) => (filter, summed),
            ("bool_or", FunctionArgExpr::Expr(tested)) => {
                (self.build.expr("($1) AND ($2)", &[&filter, tested])?, &unit)
            }
            _ => return Err(unknown()),
        };
        self.marks.push(self.build.expr("CASE WHEN $1 THEN CAST($2 AS FLOAT8) END", &[&counts, value])?);
        self.relevant.push(counts);
        Ok(name == "bool_or")
    }

    /// Adds the mark of a condition. `IS TRUE` makes the planner reject any other type.
    fn add_condition(&mut self, condition: &Expr) -> Result<()> {
        self.marks.push(self.build.expr("($1) IS TRUE", &[condition])?);
        Ok(())
    }

    fn condition_or_true(&mut self, name: &'static str) -> Result<Expr> {
        Ok(self.arguments.expression(name)?.map_or_else(|| boolean(true), condition))
    }

    /// Takes the argument `names`. By default, each of `items` is named after its text.
    fn names(&mut self, items: &[Expr]) -> Result<()> {
        let default = |item: &Expr| if is_string(item) { item.clone() } else { build::text(&text_of(item)) };
        let names = self.arguments.constants("names", items.len()..=items.len())?;
        let names = names.unwrap_or_else(|| items.iter().map(default).collect());
        self.set("names", array(self.casts(&names, "TEXT")?));
        Ok(())
    }

    fn casts(&self, values: &[Expr], type_name: &str) -> Result<Vec<Expr>> {
        values.iter().map(|value| self.build.expr(&format!("CAST($1 AS {type_name})"), &[value])).collect()
    }
}

fn is_string(expr: &Expr) -> bool {
    let Expr::Value(value) = tree::bare(expr) else { return false };
    matches!(value.value, Value::SingleQuotedString(_) | Value::EscapedStringLiteral(_) | Value::DollarQuotedString(_))
}

/// Reads a string constant as an event type. Any other expression already is a condition.
fn condition(expr: Expr) -> Expr {
    if is_string(&expr) { build::binary(build::column("event_type"), BinaryOperator::Eq, expr) } else { expr }
}

fn boolean(value: bool) -> Expr {
    Expr::value(Value::Boolean(value))
}

fn array(elem: Vec<Expr>) -> Expr {
    Expr::Array(Array { elem, named: true })
}
