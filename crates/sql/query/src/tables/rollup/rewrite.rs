//! The rollup rewrite: an optimizer rule that answers aggregates over `events` from rollups.
//!
//! ```text
//! SELECT time_bucket('1 day', event_time), sum(price) FROM events WHERE event_time >= '2026-03-01 10:30' GROUP BY 1
//!
//! = sum of   the rollup buckets that lie entirely in the time range, from the widest tier that has any
//!   and      the events before the first such bucket, which may be rewritten to another tier or rollup in turn
//! ```
//!
//! A rollup matches if it counts the same events and its buckets and groups subdivide those of the query. Quantiles and
//! `approx_distinct` are merged from [`sketches`]. First and last values need exactly the rollup's own buckets and
//! groups. So does `count(distinct player_id)`, which only an exact set of players can serve. The result
//! therefore equals that of the raw events (P4, rollup = raw), except that rollups sum floats exactly, and that
//! `approx_distinct` may give a different estimate.
//!
//! The rule scans instead where that is likely to be cheaper: if the query looks up specific players, if the read would
//! first have to aggregate too many unmaterialized events (more than half as many as the scan reads), or if the query
//! has a time filter and the rollup is grouped by player, because such a rollup is always read in full.

mod plan;
mod sketches;
#[cfg(test)]
mod tests;
mod time_steps;

use std::{borrow::Cow, cmp::Reverse, ops::Range, sync::Arc};

use arrow::datatypes::DataType;
use datafusion::{
    common::{
        extensions_options,
        tree_node::{Transformed, TreeNode},
    },
    config::ConfigExtension,
    datasource::source_as_provider,
    error::Result,
    execution::SessionState,
    logical_expr::{
        Aggregate as AggregatePlan, Expr, LogicalPlan,
        expr::{AggregateFunction, AggregateFunctionParams},
        utils::split_conjunction,
    },
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
};
use galoo_storage::rollup::{
    Aggregate, Definition, Group, Operand, OutputColumn,
    definition::Predicate,
    read::{Edges, full_buckets, servable_from, without_bounds},
};

use self::plan::{BUCKET, column, group_name, part_name, parts};
use super::analyze::{ExprAnalyzer, GroupExpr, unaliased};
use crate::{EventsTable, external, optimizer::pushdown, tables::scan};

/// When sketches are merged, the events at the edges of the time range must be folded into them. A tier with at least
/// this many edge events is not used.
const SKETCHED_EVENTS_MAX: u64 = 1 << 20;

extensions_options! {
    /// Galoo's session settings for queries.
    pub struct QuerySettings {
        /// Whether aggregates over `events` are rewritten to use rollups.
        pub rewrite: bool, default = true
        /// The name of the session's time zone. Empty means UTC.
        pub time_zone: String, default = String::new()
        /// Whether times such as `event_time` are `timestamptz`. They are `timestamp` in SQL that was stored before cluster
        /// version 5, and in the SQL of the game metrics.
        pub has_zoned_times: bool, default = false
        /// Below this count, the events at the edges of the time range are folded into the rollup's buckets. Otherwise
        /// they are scanned, which is cheaper per event but must be planned.
        pub folded_events_max: u64, default = 8_192
    }
}

impl QuerySettings {
    /// Returns whether times such as `event_time` are `timestamptz` in a session.
    pub fn has_zoned_times(session: &SessionState) -> bool {
        session.config_options().extensions.get::<Self>().is_some_and(|settings| settings.has_zoned_times)
    }
}

impl ConfigExtension for QuerySettings {
    const PREFIX: &'static str = "galoo";
}

/// The optimizer rule. It must run after constant folding and before filter pushdown.
#[derive(Debug)]
pub(crate) struct RollupRewriteRule;

impl OptimizerRule for RollupRewriteRule {
    fn name(&self) -> &'static str {
        "answer_from_rollups"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        // Top-down order applies the rule again to the aggregates over the remaining edge events.
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let settings = config.options();
        let settings = settings.extensions.get::<QuerySettings>().cloned().unwrap_or_default();
        let rewritten = match &plan {
            LogicalPlan::Aggregate(aggregate) if settings.rewrite => rewrite_aggregate(aggregate, &settings)?,
            _ => None,
        };
        Ok(rewritten.map_or_else(|| Transformed::no(plan), Transformed::yes))
    }
}

/// Returns the plan that replaces an aggregate directly over `events`, or `None` to leave the node unchanged.
fn rewrite_aggregate(aggregate: &AggregatePlan, settings: &QuerySettings) -> Result<Option<LogicalPlan>> {
    // Only filters and an alias may lie between the aggregate and the scan.
    let mut filters = Vec::new();
    let mut source = aggregate.input.as_ref();
    while let LogicalPlan::Filter(filter) = source {
        filters.extend(split_conjunction(&filter.predicate));
        source = filter.input.as_ref();
    }
    let source = if let LogicalPlan::SubqueryAlias(alias) = source { alias.input.as_ref() } else { source };
    let LogicalPlan::TableScan(scan) = source else { return Ok(None) };
    let Ok(provider) = source_as_provider(&scan.source) else { return Ok(None) };
    let Some(events) = provider.downcast_ref::<EventsTable>() else { return Ok(None) };

    // A scan with a projection, filter or limit has been through an earlier pass, which found no match.
    let was_seen = scan.projection.is_some() || !scan.filters.is_empty() || scan.fetch.is_some();
    if was_seen || events.no_rollup_reason.is_some() || events.rollups.all()?.is_empty() {
        return Ok(None);
    }

    match plan_best_match(aggregate, filters, events, settings)? {
        Ok(plan) => Ok(Some(plan)),
        Err(reason) => {
            // The scan shows the reason in EXPLAIN, and the reason stops later passes from matching again.
            let annotated = events.with_no_rollup_reason(&reason);
            Ok(Some(scan::substitute(Arc::new(annotated), LogicalPlan::Aggregate(aggregate.clone()))?.data))
        }
    }
}

/// Why a particular rollup, or any rollup, cannot answer the query.
type Reason = Cow<'static, str>;

/// Plans the query on the best matching rollup, or returns why each rollup was rejected.
fn plan_best_match(
    aggregate: &AggregatePlan,
    filters: Vec<&Expr>,
    events: &EventsTable,
    settings: &QuerySettings,
) -> Result<Result<LogicalPlan, Reason>> {
    let query = match AggregateQuery::read(aggregate, filters, events) {
        Ok(query) => query,
        Err(reason) => return Ok(Err(reason)),
    };

    let mut matches = Vec::new();
    let mut reasons = Vec::new();
    for definition in events.rollups.all()?.iter().flat_map(|rollup| rollup.counting()) {
        // A rollup that was defined for other property types could differ from the raw events.
        if let Some(change) = definition.changes(events.catalog()).first() {
            reasons.push(format!("{}: {change}", definition.name));
            continue;
        }
        match query.match_rollup(definition, settings.folded_events_max)? {
            Ok(matched) => matches.push(matched),
            Err(reason) => reasons.push(format!("{}: {reason}", definition.name)),
        }
    }

    match matches.iter().min_by_key(|matched| Reverse(matched.rank())) {
        Some(matched) => query.plan(matched).map(Ok),
        None => Ok(Err(reasons.join("; ").into())),
    }
}

/// An aggregate query over `events`, in the terms of rollup definitions.
struct AggregateQuery<'a> {
    aggregate: &'a AggregatePlan,
    events: &'a EventsTable,
    /// The range of event times, in Unix milliseconds.
    time_ms: Range<i64>,
    /// Whether the query has a filter on the event time.
    has_time_filter: bool,
    /// The remaining conjuncts of the WHERE clause.
    conditions: Vec<Condition<'a>>,
    groups: Vec<GroupKey>,
    aggregates: Vec<Aggregate>,
}

struct Condition<'a> {
    expr: &'a Expr,
    /// The equivalent rollup predicates. Empty if the condition cannot be expressed as such.
    predicates: Vec<Predicate>,
    /// The accepted event types, if the condition tests only the event type.
    event_types: Option<Vec<String>>,
}

/// A GROUP BY key of the query.
enum GroupKey {
    /// A function of the event time that is constant within each bucket of width `step_ms`.
    Times {
        step_ms: i64,
        is_bucket: bool,
    },
    Group(Group),
}

/// A rollup tier that can answer the query.
struct RollupMatch {
    /// The rollup, projected to the query's aggregates or to their mergeable parts.
    definition: Arc<Definition>,
    tier: usize,
    /// The buckets that lie entirely within the query's time range.
    buckets_ms: Range<i64>,
    /// The edges of the time range, if they are folded into the rollup read. If `None`, their events are scanned.
    edges: Option<Arc<Edges>>,
    /// Filters to apply to the rollup's group columns.
    filters: Vec<Expr>,
    /// Whether the tier has exactly the query's buckets and groups, so that no further aggregation is needed.
    has_same_grouping: bool,
}

impl RollupMatch {
    /// Ranks the match. Wider buckets are better, then fewer groups.
    fn rank(&self) -> (i64, Reverse<usize>) {
        (self.definition.tiers[self.tier].bucket_ms, Reverse(self.definition.groups.len()))
    }
}

impl<'a> AggregateQuery<'a> {
    /// Analyzes the query, or returns why no rollup can answer it.
    fn read(aggregate: &'a AggregatePlan, filters: Vec<&'a Expr>, events: &'a EventsTable) -> Result<Self, Reason> {
        let analyzer = ExprAnalyzer(events);

        // Events before this time have been dropped. A rollup may outlive them, but a scan would not count them.
        let from_ms = events.views.iter().map(|view| view.state().events_from_ms).min().filter(|from| *from > 0);
        let mut time_ms = from_ms.unwrap_or(i64::MIN)..i64::MAX;

        // Time conditions select buckets. Each other condition must later match a filter or a group of the rollup.
        let mut conditions = Vec::new();
        let mut has_time_filter = false;
        for expr in filters {
            if let Some(times) = pushdown::event_times(expr) {
                time_ms = time_ms.start.max(times.start)..time_ms.end.min(times.end);
                has_time_filter = true;
                continue;
            }

            let is_simple = |expr: &Expr| {
                !expr.is_volatile_node()
                    && !matches!(
                        expr,
                        Expr::ScalarSubquery(_)
                            | Expr::InSubquery(_)
                            | Expr::Exists(_)
                            | Expr::OuterReferenceColumn(..)
                    )
            };
            let texts = pushdown::alternatives(expr);
            // Looking up a player's events is faster than reading any rollup.
            if matches!(texts, Some(("player_id", _))) {
                return Err("a lookup by player_id is faster".into());
            }
            if expr.exists(|expr| Ok(!is_simple(expr))).unwrap_or(true) {
                return Err(format!("filter {expr} is volatile or depends on another query").into());
            }

            let event_types = texts.filter(|(column, _)| *column == "event_type").map(|(_, types)| types);
            let found = analyzer.predicates(expr).unwrap_or_default();
            let predicates = found.iter().map(Predicate::parse).collect::<Result<_, _>>().map_err(text)?;
            conditions.push(Condition { expr, predicates, event_types });
        }
        let time_ms = without_bounds(&events.views, time_ms).map_err(text)?;

        let mut groups = Vec::new();
        for expr in &aggregate.group_expr {
            groups.push(match analyzer.group(expr) {
                Ok(GroupExpr::Bucket(step_ms)) => GroupKey::Times { step_ms, is_bucket: true },
                Ok(GroupExpr::Group(group)) => GroupKey::Group(Group::parse("", &group).map_err(text)?),
                // A key such as the month is constant within each day, so buckets that divide a day can be merged into
                // it.
                Err(reason) => time_steps::key(unaliased(expr)).ok_or_else(|| text(reason))?,
            });
        }

        let mut aggregates = Vec::new();
        for expr in &aggregate.aggr_expr {
            let Expr::AggregateFunction(function) = unaliased(expr) else {
                return Err(format!("{expr} is not an aggregate").into());
            };
            let parse = |expr: &Expr| Aggregate::parse(&analyzer.function(expr).map_err(text)?).map_err(text);
            let read = match total(function) {
                // The sum in an average of integers, which is computed as a float.
                Some(of_integers) => match parse(&of_integers)? {
                    Aggregate::Sum(operand) => Aggregate::Total(operand),
                    _ => return Err(format!("{expr} has a computed argument").into()),
                },
                None => parse(expr)?,
            };
            aggregates.push(read);
        }

        Ok(Self { aggregate, events, time_ms, has_time_filter, conditions, groups, aggregates })
    }

    /// Matches the query against one rollup, or returns why the rollup cannot answer it.
    fn match_rollup(&self, definition: &Definition, folded_max: u64) -> Result<Result<RollupMatch, Reason>> {
        let not = |reason: &'static str| Ok(Err(reason.into()));
        if definition.has_expressions() || definition.tiers[0].calendar.is_some() {
            return not("it has expressions or calendar buckets; query it by name");
        }
        let Some(filters) = self.filters(definition) else { return not("its filter does not match") };

        let has = |wanted: &GroupKey| match wanted {
            GroupKey::Times { .. } => true,
            GroupKey::Group(group) => definition.groups.contains(group),
        };
        let wants =
            |group: &Group| self.groups.iter().any(|wanted| matches!(wanted, GroupKey::Group(key) if key == group));
        let needs_groups = self.groups.iter().any(|wanted| matches!(wanted, GroupKey::Group(_))) || !filters.is_empty();
        // Reject a rollup that lacks one of the query's groups, may have merged it into the overflow group, or is
        // grouped by player when the query is not.
        if !self.groups.iter().all(has)
            || definition.groups_max.is_some() && needs_groups
            || definition.groups.iter().any(|group| group.operand == Operand::PlayerId && !wants(group))
        {
            return not("its groups do not match");
        }

        // Cells grouped by player are stored in player order, so a time filter would still read all of them.
        if definition.groups_by_player() && self.has_time_filter {
            return not("it is ordered by player, so a time filter would read all of it");
        }

        // The rollup must have either the aggregates themselves or their mergeable parts, such as the sum and the count
        // of an average.
        let provides = |aggregates| definition.with_outputs(aggregates, Vec::new()).is_some();
        let mergeable = self.aggregates.iter().map(parts).collect::<Option<Vec<_>>>();
        if !provides(self.aggregates.clone()) && !mergeable.is_some_and(|parts| provides(parts.concat())) {
            return not("its aggregates do not match");
        }

        let views = &self.events.views;
        let cache = &self.events.cache;
        let from_ms = match servable_from(views, definition, &self.time_ms, cache).map_err(external)? {
            Ok(from_ms) => from_ms,
            Err(unready) => return Ok(Err(unready.to_string().into())),
        };

        // Wider tiers come later in the definition and have fewer rows, so they are tried first.
        let mut reason = "no bucket lies entirely within the time range and within one group of the query";
        for (tier, of_tier) in definition.tiers.iter().enumerate().rev().filter(|(_, tier)| tier.calendar.is_none()) {
            // A bucket that spans two time groups of the query cannot be split between them.
            let width_ms = of_tier.bucket_ms;
            let divides =
                |wanted: &GroupKey| !matches!(wanted, GroupKey::Times { step_ms, .. } if step_ms % width_ms != 0);
            let buckets_ms = full_buckets(&(self.time_ms.start.max(from_ms[tier])..self.time_ms.end), width_ms);
            if buckets_ms.is_empty() || !self.groups.iter().all(divides) {
                continue;
            }

            // The scan of an edge is rewritten again. That would never end if the edge had all the query's events.
            let has_all = |edge_ms: Range<i64>| -> Result<bool> {
                Ok(!edge_ms.is_empty() && without_bounds(views, edge_ms).map_err(external)? == self.time_ms)
            };
            if has_all(self.time_ms.start..buckets_ms.start)? || has_all(buckets_ms.end..self.time_ms.end)? {
                continue;
            }

            // With the same grouping, each rollup row is a result row. Otherwise rows are merged, which needs mergeable
            // parts.
            let is_bucket = |wanted: &GroupKey| match wanted {
                GroupKey::Times { step_ms, is_bucket } => *is_bucket && *step_ms == width_ms,
                GroupKey::Group(_) => false,
            };
            let has_same_grouping = definition.groups_max.is_none()
                && self.groups.iter().any(is_bucket)
                && definition.groups.iter().all(wants);
            let wanted = match has_same_grouping {
                true => Some(self.aggregates.clone()),
                false => self.aggregates.iter().map(parts).collect::<Option<Vec<_>>>().map(|parts| parts.concat()),
            };
            let Some(wanted) = wanted else {
                reason = "a non-additive aggregate requires exactly the rollup's buckets and groups";
                continue;
            };

            // The plan refers to the columns by generated names, so it does not depend on the rollup's own.
            let groups = (0..definition.groups.len()).map(|index| (group_name(index), OutputColumn::Group(index)));
            let shown = (0..wanted.len()).map(|index| (part_name(index), OutputColumn::Aggregate(index)));
            let columns =
                std::iter::once((BUCKET.to_owned(), OutputColumn::Bucket)).chain(groups).chain(shown).collect();
            let Some(definition) = definition.with_outputs(wanted, columns) else {
                return not("its aggregates do not match");
            };

            // Events outside the complete buckets are folded into the rollup read if they are few, and scanned
            // otherwise. Sketches cannot be merged with scanned events.
            let edges = Edges::around(&definition, tier, &buckets_ms, &self.time_ms, &from_ms);
            let merges = !has_same_grouping && self.aggregates.iter().any(Aggregate::has_sketch);
            let edge_events_max = if merges { SKETCHED_EVENTS_MAX } else { folded_max };
            let has_few_edge_events = edges.events(views).map_err(external)? < edge_events_max;
            if merges && !has_few_edge_events {
                reason = "too many events lie outside its complete buckets to merge sketches";
                continue;
            }

            let edges = has_few_edge_events.then(|| Arc::new(edges));
            return Ok(Ok(RollupMatch {
                definition: definition.into(),
                tier,
                buckets_ms,
                edges,
                filters,
                has_same_grouping,
            }));
        }

        not(reason)
    }

    /// Returns the filters on the rollup's groups that make it count the same events as the query, or `None` if no such
    /// filters exist.
    fn filters(&self, definition: &Definition) -> Option<Vec<Expr>> {
        // The rollup must count every event that the query does, so the query must have each of its predicates and no
        // event type beyond its own.
        let has_predicate = |condition: &Condition, predicate: &Predicate| condition.predicates.contains(predicate);
        if !definition
            .predicates
            .iter()
            .all(|required| self.conditions.iter().any(|condition| has_predicate(condition, required)))
        {
            return None;
        }
        let has_only_counted_types = |condition: &&Condition| {
            let (Some(types), Some(counted)) = (&condition.event_types, &definition.event_types) else { return false };
            types.iter().all(|name| counted.contains(name))
        };
        if definition.event_types.is_some()
            && !self.conditions.iter().any(|condition| has_only_counted_types(&condition))
        {
            return None;
        }

        // A condition that every counted event satisfies needs no filter. The others must be testable on the group
        // columns.
        let is_implied = |condition: &&Condition| {
            let has = |types: &Vec<String>| definition.event_types.iter().flatten().all(|name| types.contains(name));
            has_only_counted_types(condition) && condition.event_types.as_ref().is_some_and(has)
                || !condition.predicates.is_empty()
                    && condition.predicates.iter().all(|required| definition.predicates.contains(required))
        };
        let remaining = self.conditions.iter().filter(|condition| !is_implied(condition));
        remaining.map(|condition| self.rewrite_to_groups(condition.expr, definition)).collect()
    }

    /// Rewrites an expression over `events` to use the rollup's group columns. Returns `None` if one is missing.
    fn rewrite_to_groups(&self, expr: &Expr, definition: &Definition) -> Option<Expr> {
        let mut has_all_groups = true;
        let found = expr.clone().transform(|expr| {
            let Expr::Column(of_events) = &expr else { return Ok(Transformed::no(expr)) };
            // A group with a width stores ranges instead of values, so a condition cannot be tested on it.
            let is_same_column = |group: &Group| {
                group.width.is_none() && Some(&group.operand.column()) == self.events.column(&of_events.name)
            };
            let index = definition.groups.iter().position(is_same_column);
            has_all_groups &= index.is_some();
            Ok(index.map_or(Transformed::no(expr), |index| Transformed::yes(column(group_name(index)))))
        });
        found.ok().map(|found| found.data).filter(|_| has_all_groups)
    }
}

fn text(reason: impl ToString) -> Reason {
    reason.to_string().into()
}

/// Returns `sum(x)` if `function` is `sum(CAST(x AS DOUBLE))`.
fn total(function: &AggregateFunction) -> Option<Expr> {
    let [Expr::Cast(cast)] = function.params.args.as_slice() else { return None };
    let is_total = function.func.name() == "sum" && *cast.field.data_type() == DataType::Float64;
    let params = AggregateFunctionParams { args: vec![cast.expr.as_ref().clone()], ..function.params.clone() };
    is_total.then(|| Expr::AggregateFunction(AggregateFunction { func: function.func.clone(), params }))
}
