//! The per-player stage of funnels, retention, paths and experiments.
//!
//! A table function such as `analyze_funnel` expands into an ordinary query (`semantics/query_syntax/analysis.rs`).
//! DataFusion evaluates its conditions, so filter pushdown, parameters and `AS OF` need nothing special. The query
//! groups the relevant events by player, with one of the aggregates of this module:
//!
//! ```text
//! "analysis.funnel_agg"(settings, player_id, event_time, tie key, label, name, mark, ...) -> a list of small rows
//! ```
//!
//! `settings` is a constant JSON object. `label` is the event's breakdown value and `name` its name in a path. Each
//! mark is the result of a condition, or the value of a metric. The aggregate collects each player's [`timelines`] and
//! passes them in time order to an [`Analysis`]. SQL then counts the returned [`rows`].
//!
//! An aggregate by player runs on the node that holds the shard ([`crate::distributed`]) and on one slice of its players
//! at a time ([`crate::optimizer::player_slices`]). It spills like any other.

mod event_store;
mod experiment;
mod funnel;
mod paths;
mod relevance;
mod retention;
mod rows;
mod settings;
mod statistics;
#[cfg(test)]
mod tests;
mod timelines;

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef, TimeUnit};
use datafusion::{
    common::{not_impl_err, plan_err},
    error::Result,
    execution::SessionState,
    logical_expr::{
        Accumulator, AggregateUDF, AggregateUDFImpl, GroupsAccumulator, Signature, Volatility,
        function::{AccumulatorArgs, StateFieldsArgs},
        registry::FunctionRegistry,
        utils::format_state_name,
    },
    physical_plan::{ExecutionPlan, unnest::UnnestExec},
    sql::sqlparser::ast::ObjectName,
};

pub(crate) use self::{relevance::approximate_condition, rows::LABEL, settings::invalid};
use self::{
    rows::{Layout, Rows},
    settings::Settings,
    timelines::{Event, Texts, Timelines},
};
use crate::{PUBLIC, dialect::syntax::spelled};

/// Maximum number of marks, which are the bits of [`Event::marks`].
pub(crate) const MARKS_MAX: usize = galoo_storage::rollup::summary::funnel::STEPS_MAX;

/// The types of an aggregate's arguments before its marks.
const FIXED_ARGUMENTS: [DataType; 6] = [
    DataType::Utf8View,
    DataType::Utf8View,
    DataType::Timestamp(TimeUnit::Millisecond, None),
    DataType::Int64,
    DataType::Utf8View,
    DataType::Utf8View,
];

/// A session extension with the prefixes of the ids that are not players.
pub(crate) struct EntityPrefixes(pub(crate) Vec<String>);

/// Computes the rows of one player.
trait Analysis: Send {
    /// Returns the marks of the events that can supply a player's breakdown value, as a bit mask.
    fn entry_marks(&self) -> u32 {
        1
    }

    /// Appends the rows of a player whose `events` are sorted by time and [tie key](galoo_storage::ties).
    fn add_player(&self, events: &[Event], texts: &Texts, rows: &mut Rows) -> Result<()>;
}

/// The table functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Funnel,
    Retention,
    Paths,
    Experiment,
}

impl Kind {
    const ALL: [Self; 4] = [Self::Funnel, Self::Retention, Self::Paths, Self::Experiment];

    /// Returns the function that a name in `FROM` refers to.
    ///
    /// It exists only in the schema `public`, because a session authorizes a statement by the schemas that it names.
    pub(crate) fn of_table(name: &ObjectName) -> Option<Self> {
        let parts: Vec<String> = name.0.iter().filter_map(|part| part.as_ident()).map(spelled).collect();
        let (function, schema) = parts.split_last()?;
        let is_public = schema.is_empty() || schema == [PUBLIC];
        Self::ALL.into_iter().find(|kind| is_public && kind.function() == function.as_str())
    }

    /// Returns the name of the table function.
    pub(crate) fn function(self) -> &'static str {
        match self {
            Self::Funnel => "analyze_funnel",
            Self::Retention => "analyze_retention",
            Self::Paths => "analyze_paths",
            Self::Experiment => "analyze_experiment",
        }
    }

    /// Returns the name of its aggregate.
    pub(crate) fn aggregate(self) -> &'static str {
        match self {
            Self::Funnel => "analysis.funnel_agg",
            Self::Retention => "analysis.retention_agg",
            Self::Paths => "analysis.paths_agg",
            Self::Experiment => "analysis.experiment_agg",
        }
    }

    /// Returns the fields of the aggregate's rows, apart from [`LABEL`].
    pub(crate) fn fields(self) -> Vec<&'static str> {
        let Layout { texts, ints, floats } = self.layout();
        [texts, ints, floats].concat()
    }

    fn layout(self) -> Layout {
        match self {
            Self::Funnel => funnel::LAYOUT,
            Self::Retention => retention::LAYOUT,
            Self::Paths => paths::LAYOUT,
            Self::Experiment => experiment::LAYOUT,
        }
    }

    fn analysis(self, settings: &Settings, mark_count: usize) -> Result<Box<dyn Analysis>> {
        Ok(match self {
            Self::Funnel => Box::new(funnel::Funnel::new(settings, mark_count)?),
            Self::Retention => Box::new(retention::Retention::new(settings)?),
            Self::Paths => Box::new(paths::Paths::new(settings)?),
            Self::Experiment => Box::new(experiment::Experiment::new(settings, mark_count)?),
        })
    }
}

/// Adds the functions that the expanded queries call to a session.
pub(crate) fn register(session: &mut SessionState) -> Result<()> {
    for kind in Kind::ALL {
        let signature = Signature::user_defined(Volatility::Immutable);
        session.register_udaf(Arc::new(AggregateUDF::new_from_impl(PerPlayer { kind, signature })))?;
    }
    for function in statistics::functions() {
        session.register_udf(Arc::new(function))?;
    }
    session.register_udf(Arc::new(relevance::function()))?;
    Ok(())
}

/// Returns whether an operator expands the lists that one of this module's aggregates returns.
pub(crate) fn unnests_rows(plan: &Arc<dyn ExecutionPlan>) -> bool {
    let is_row = |field: &FieldRef| match field.data_type() {
        DataType::Struct(parts) => parts.find(LABEL).is_some(),
        _ => false,
    };
    plan.is::<UnnestExec>() && plan.schema().fields().iter().any(is_row)
}

/// The aggregate of one table function.
#[derive(Debug, PartialEq, Eq, Hash)]
struct PerPlayer {
    kind: Kind,
    signature: Signature,
}

impl AggregateUDFImpl for PerPlayer {
    fn name(&self) -> &str {
        self.kind.aggregate()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::List(self.kind.layout().element()))
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        let marks = types.get(FIXED_ARGUMENTS.len()..).unwrap_or_default();
        if !(1..=MARKS_MAX).contains(&marks.len()) {
            return plan_err!("{} takes 1 to {MARKS_MAX} marks", self.name());
        }
        let mark = |given: &DataType| if given.is_numeric() { DataType::Float64 } else { DataType::Boolean };
        Ok(FIXED_ARGUMENTS.into_iter().chain(marks.iter().map(mark)).collect())
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        Ok(vec![Arc::new(Field::new(format_state_name(args.name, "events"), DataType::LargeBinary, true))])
    }

    fn accumulator(&self, _: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        not_impl_err!("{} is internal; call {} instead", self.name(), self.kind.function())
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs<'_>) -> bool {
        !args.is_distinct && args.order_bys.is_empty()
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn GroupsAccumulator>> {
        let Some(constant) = args.exprs.first() else { return plan_err!("{} needs settings", self.name()) };
        let settings = Settings::of(self.kind, constant)?;
        let analysis = self.kind.analysis(&settings, args.exprs.len().saturating_sub(FIXED_ARGUMENTS.len()))?;
        Ok(Box::new(Timelines::new(analysis, self.kind.layout(), settings.entity_prefixes())))
    }
}
