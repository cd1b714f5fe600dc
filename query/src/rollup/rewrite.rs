//! Answers to aggregates over `events` from rollups: an optimizer rule.
//!
//! ```text
//! SELECT time_bucket('1 day', event_time), sum(price) FROM events WHERE event_time >= '2026-03-01 10:30' GROUP BY 1
//!
//! = sum of   the buckets of a rollup that lie in that time as a whole: of its widest tier that has any
//!   and      the events before the first of them, for which another tier or rollup may answer in turn
//! ```
//!
//! A rollup answers where it counts the same events, and its buckets and groups divide those that are asked for. Quantiles and estimates of
//! players are merged from [`sketches`]. First and last values are answered for exactly its own buckets and groups; `count(distinct player_id)` too, and
//! only where it has counted them one by one. So the answer is the events' own (P4), but that floats are summed exactly. A
//! rollup is not asked where that is more work: it folds first what it has not covered, and those by player are read as a whole.

mod plan;
mod sketches;
#[cfg(test)]
mod tests;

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
    read::{Edges, Parts, RollupRows, Slice, answers_from, full_buckets, without_bounds},
};

use self::plan::{BUCKET, column, group_name, part_name, parts};
use super::analyze::{APPROX_DISTINCT, ExprAnalyzer, GroupExpr, unaliased};
use crate::{EventsTable, external, pushdown, time_bucket};

const DAY_MS: i64 = 86_400_000;
/// Where sketches are merged the events at the edges of a time are always folded into them; with more than so many the tier does not answer.
const SKETCHED_EVENTS_MAX: u64 = 1 << 20;

extensions_options! {
    /// Settings of Galoo's queries.
    pub struct QuerySettings {
        /// Whether rollups answer aggregates over `events`.
        pub rewrite: bool, default = true
        /// Fewer events at the edges of a time are folded into a rollup's buckets. To scan more costs less than that, but has to be planned.
        pub folded_events_max: u64, default = 8_192
    }
}

impl ConfigExtension for QuerySettings {
    const PREFIX: &'static str = "galoo";
}

/// The rule. It comes behind the one that works out constants, and before those that push filters down.
#[derive(Debug)]
pub(crate) struct RollupRewriteRule;

impl OptimizerRule for RollupRewriteRule {
    fn name(&self) -> &'static str {
        "answer_from_rollups"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        // What a rollup leaves to the events is looked at again.
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let settings = config.options();
        let settings = settings.extensions.get::<QuerySettings>().cloned().unwrap_or_default();
        let answer = match &plan {
            LogicalPlan::Aggregate(aggregate) if settings.rewrite => answer(aggregate, &settings)?,
            _ => None,
        };
        Ok(answer.map_or_else(|| Transformed::no(plan), Transformed::yes))
    }
}

fn answer(aggregate: &AggregatePlan, settings: &QuerySettings) -> Result<Option<LogicalPlan>> {
    let (mut filters, mut source) = (Vec::new(), aggregate.input.as_ref());
    while let LogicalPlan::Filter(filter) = source {
        filters.extend(split_conjunction(&filter.predicate));
        source = filter.input.as_ref();
    }
    let source = if let LogicalPlan::SubqueryAlias(alias) = source { alias.input.as_ref() } else { source };
    let LogicalPlan::TableScan(scan) = source else { return Ok(None) };
    let Ok(provider) = source_as_provider(&scan.source) else { return Ok(None) };
    let Some(events) = provider.downcast_ref::<EventsTable>() else { return Ok(None) };
    // A scan that leaves anything out was optimized before, and not answered.
    let was_seen = scan.projection.is_some() || !scan.filters.is_empty() || scan.fetch.is_some();
    if was_seen || events.unanswered.is_some() || events.rollups.all()?.is_empty() {
        return Ok(None);
    }
    match best_answer(aggregate, filters, events, settings)? {
        Ok(plan) => Ok(Some(plan)),
        Err(reason) => {
            Ok(Some(events.unanswered_for(&reason).read_by(LogicalPlan::Aggregate(aggregate.clone()))?.data))
        }
    }
}

/// Why no rollup answers, or a certain one does not.
type Reason = Cow<'static, str>;

fn best_answer(
    aggregate: &AggregatePlan,
    filters: Vec<&Expr>,
    events: &EventsTable,
    settings: &QuerySettings,
) -> Result<Result<LogicalPlan, Reason>> {
    let question = match AggregateQuery::read(aggregate, filters, events) {
        Ok(question) => question,
        Err(reason) => return Ok(Err(reason)),
    };
    let (mut answers, mut reasons) = (Vec::new(), Vec::new());
    for definition in events.rollups.all()?.iter().flat_map(|rollup| rollup.counting()) {
        match question.answer(definition, settings.folded_events_max)? {
            Ok(answer) => answers.push(answer),
            Err(reason) => reasons.push(format!("{}: {reason}", definition.name)),
        }
    }
    answers.sort_by_key(|answer| Reverse(answer.rank()));
    for answer in answers {
        if question.takes_estimates || question.is_exact(&answer)? {
            return question.plan(&answer).map(Ok);
        }
        reasons.push(format!("{}: the number of players is an estimate there", answer.definition.name));
    }
    Ok(Err(reasons.join("; ").into()))
}

/// What is asked of `events`.
struct AggregateQuery<'a> {
    aggregate: &'a AggregatePlan,
    events: &'a EventsTable,
    /// Of which times the events are, Unix milliseconds.
    time_ms: Range<i64>,
    /// Whether that was said.
    is_of_some_time: bool,
    /// What else holds of them.
    conditions: Vec<Condition<'a>>,
    groups: Vec<GroupKey>,
    aggregates: Vec<Aggregate>,
    /// Whether an estimate of the number of players will do.
    takes_estimates: bool,
}

struct Condition<'a> {
    expr: &'a Expr,
    /// The same in the words of a definition; empty where it has none.
    predicates: Vec<Predicate>,
    /// The types of the events that it lets through, if it says nothing else.
    event_types: Option<Vec<String>>,
}

/// What makes a group.
enum GroupKey {
    /// Times: all of some milliseconds are in one group, counted as buckets are.
    Times {
        step_ms: i64,
        is_bucket: bool,
    },
    Group(Group),
}

/// A rollup that answers a question.
struct RollupMatch {
    /// The rollup, with one aggregate for each that is asked for, or parts of them.
    definition: Arc<Definition>,
    tier: usize,
    /// Its buckets that are in the time that is asked for as a whole.
    buckets_ms: Range<i64>,
    /// What lies around them, if the rollup is read with that; else the events there are asked.
    edges: Option<Arc<Edges>>,
    /// Conditions on its groups.
    filters: Vec<Expr>,
    /// Whether it has exactly the groups that are asked for.
    is_whole: bool,
}

impl RollupMatch {
    /// Wide buckets are better, then few groups.
    fn rank(&self) -> (i64, Reverse<usize>) {
        (self.definition.tiers[self.tier].bucket_ms, Reverse(self.definition.groups.len()))
    }
}

impl<'a> AggregateQuery<'a> {
    /// Reads what a rollup might answer.
    fn read(aggregate: &'a AggregatePlan, filters: Vec<&'a Expr>, events: &'a EventsTable) -> Result<Self, Reason> {
        let reading = ExprAnalyzer(events);
        // Before that there are none.
        let from_ms = events.views.iter().map(|view| view.state().events_from_ms).min().filter(|from| *from > 0);
        let (mut time_ms, mut conditions) = (from_ms.unwrap_or(i64::MIN)..i64::MAX, Vec::new());
        let mut is_of_some_time = false;
        for expr in filters {
            if let Some(times) = pushdown::event_times(expr) {
                time_ms = time_ms.start.max(times.start)..time_ms.end.min(times.end);
                is_of_some_time = true;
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
            // Events of one player are found faster than in any rollup.
            if matches!(texts, Some(("player_id", _))) {
                return Err("events of some players are found faster".into());
            }
            if expr.exists(|expr| Ok(!is_simple(expr))).unwrap_or(true) {
                return Err(format!("{expr} is not the same for all events").into());
            }
            let event_types = texts.filter(|(column, _)| *column == "event_type").map(|(_, types)| types);
            let found = reading.predicates(expr).unwrap_or_default();
            let predicates = found.iter().map(Predicate::parse).collect::<Result<_, _>>().map_err(text)?;
            conditions.push(Condition { expr, predicates, event_types });
        }
        let time_ms = without_bounds(&events.views, time_ms).map_err(text)?;
        let mut groups = Vec::new();
        for expr in &aggregate.group_expr {
            groups.push(match reading.group(expr) {
                Ok(GroupExpr::Bucket(step_ms)) => GroupKey::Times { step_ms, is_bucket: true },
                Ok(GroupExpr::Group(group)) => GroupKey::Group(Group::parse("", &group).map_err(text)?),
                Err(reason) => match time_bucket::of_days(unaliased(expr)) {
                    Some(Expr::Column(time)) if time.name == "event_time" => {
                        GroupKey::Times { step_ms: DAY_MS, is_bucket: false }
                    }
                    _ => return Err(text(reason)),
                },
            });
        }
        let mut takes_estimates = true;
        let mut aggregates = Vec::new();
        for expr in &aggregate.aggr_expr {
            let Expr::AggregateFunction(function) = unaliased(expr) else {
                return Err(format!("{expr} is no aggregate").into());
            };
            let parse = |expr: &Expr| Aggregate::parse(&reading.function(expr).map_err(text)?).map_err(text);
            let read = match total(function) {
                // Part of an average that is added up.
                Some(of_integers) => match parse(&of_integers)? {
                    Aggregate::Sum(operand) => Aggregate::Total(operand),
                    _ => return Err(format!("{expr} is computed").into()),
                },
                None => parse(expr)?,
            };
            takes_estimates &= read != Aggregate::DistinctPlayers || function.func.name() == APPROX_DISTINCT;
            aggregates.push(read);
        }
        Ok(Self { aggregate, events, time_ms, is_of_some_time, conditions, groups, aggregates, takes_estimates })
    }

    /// How a rollup answers, if it does.
    fn answer(&self, definition: &Definition, folded_max: u64) -> Result<Result<RollupMatch, Reason>> {
        let not = |reason: &'static str| Ok(Err(reason.into()));
        let Some(filters) = self.filters(definition) else { return not("it counts other events") };
        let has = |wanted: &GroupKey| match wanted {
            GroupKey::Times { .. } => true,
            GroupKey::Group(group) => definition.groups.contains(group),
        };
        let wants =
            |group: &Group| self.groups.iter().any(|wanted| matches!(wanted, GroupKey::Group(one) if one == group));
        let asks_for_groups =
            self.groups.iter().any(|wanted| matches!(wanted, GroupKey::Group(_))) || !filters.is_empty();
        // Some of its groups are not kept by themselves; or it has more of them than there are players.
        if !self.groups.iter().all(has)
            || definition.groups_max.is_some() && asks_for_groups
            || definition.groups.iter().any(|group| group.operand == Operand::PlayerId && !wants(group))
        {
            return not("it has other groups");
        }
        // Cells of groups by player are in the players' order, and all are read.
        if definition.groups_by_player() && self.is_of_some_time {
            return not("its groups are in the order of players, not of time");
        }
        let keeps = |aggregates| definition.showing(aggregates, Vec::new()).is_some();
        let added_up = self.aggregates.iter().map(parts).collect::<Option<Vec<_>>>();
        if !keeps(self.aggregates.clone()) && !added_up.is_some_and(|parts| keeps(parts.concat())) {
            return not("it has other aggregates");
        }
        let (views, cache) = (&self.events.views, &self.events.cache);
        let from_ms = match answers_from(views, definition, &self.time_ms, cache).map_err(external)? {
            Ok(from_ms) => from_ms,
            Err(unready) => return Ok(Err(unready.to_string().into())),
        };
        let mut reason = "none of its buckets is in that time as a whole, and in one group";
        for (tier, of_tier) in definition.tiers.iter().enumerate().rev() {
            let width_ms = of_tier.bucket_ms;
            let divides =
                |wanted: &GroupKey| !matches!(wanted, GroupKey::Times { step_ms, .. } if step_ms % width_ms != 0);
            let buckets_ms = full_buckets(&(self.time_ms.start.max(from_ms[tier])..self.time_ms.end), width_ms);
            if buckets_ms.is_empty() || !self.groups.iter().all(divides) {
                continue;
            }
            let is_bucket = |wanted: &GroupKey| matches!(wanted, GroupKey::Times { step_ms, is_bucket: true } if *step_ms == width_ms);
            let is_whole = definition.groups_max.is_none()
                && self.groups.iter().any(is_bucket)
                && definition.groups.iter().all(wants);
            let wanted = match is_whole {
                true => Some(self.aggregates.clone()),
                false if !self.takes_estimates => None,
                false => self.aggregates.iter().map(parts).collect::<Option<Vec<_>>>().map(|parts| parts.concat()),
            };
            let Some(wanted) = wanted else {
                reason = "an aggregate that does not add up is answered for its own buckets and groups only";
                continue;
            };
            let groups = (0..definition.groups.len()).map(|place| (group_name(place), OutputColumn::Group(place)));
            let shown = (0..wanted.len()).map(|place| (part_name(place), OutputColumn::Aggregate(place)));
            let columns =
                std::iter::once((BUCKET.to_owned(), OutputColumn::Bucket)).chain(groups).chain(shown).collect();
            let Some(definition) = definition.showing(wanted, columns) else { return not("it has other aggregates") };
            let edges = Edges::around(&definition, tier, &buckets_ms, &self.time_ms, &from_ms);
            let merges = !is_whole && self.aggregates.iter().any(Aggregate::has_sketch);
            let is_little =
                edges.events(views).map_err(external)? < if merges { SKETCHED_EVENTS_MAX } else { folded_max };
            if merges && !is_little {
                reason = "too many events are in none of its buckets to merge sketches";
                continue;
            }
            let edges = is_little.then(|| Arc::new(edges));
            return Ok(Ok(RollupMatch { definition: definition.into(), tier, buckets_ms, edges, filters, is_whole }));
        }
        not(reason)
    }

    /// Whether the buckets of an answer have counted players one by one.
    fn is_exact(&self, answer: &RollupMatch) -> Result<bool> {
        let (definition, buckets_ms) = (answer.definition.clone(), answer.buckets_ms.clone());
        let parts = Parts::of(&definition, 0..definition.aggregates.len());
        let slice = Slice { definition, tier: answer.tier, buckets_ms, parts };
        let (edges, none) = (answer.edges.as_deref(), Edges::default());
        let rows = RollupRows::with_edges(&self.events.views, &slice, edges.unwrap_or(&none), &self.events.cache);
        let mut rows = rows.map_err(external)?;
        while let Some(row) = rows.next().map_err(external)? {
            if !row.is_exact() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// What is left to filter in the groups of a rollup so that it counts the same events; `None` if they cannot tell.
    fn filters(&self, definition: &Definition) -> Option<Vec<Expr>> {
        let is_known = |condition: &Condition, predicate: &Predicate| condition.predicates.contains(predicate);
        if !definition.predicates.iter().all(|one| self.conditions.iter().any(|condition| is_known(condition, one))) {
            return None;
        }
        let of_types = |condition: &&Condition| {
            let (Some(types), Some(kept)) = (&condition.event_types, &definition.event_types) else { return false };
            types.iter().all(|one| kept.contains(one))
        };
        if definition.event_types.is_some() && !self.conditions.iter().any(|condition| of_types(&condition)) {
            return None;
        }
        let is_all = |condition: &&Condition| {
            let has = |types: &Vec<String>| definition.event_types.iter().flatten().all(|one| types.contains(one));
            of_types(condition) && condition.event_types.as_ref().is_some_and(has)
                || !condition.predicates.is_empty()
                    && condition.predicates.iter().all(|one| definition.predicates.contains(one))
        };
        let left = self.conditions.iter().filter(|condition| !is_all(condition));
        left.map(|condition| self.of_groups(condition.expr, definition)).collect()
    }

    /// An expression over columns of `events` as one over a rollup's groups.
    fn of_groups(&self, expr: &Expr, definition: &Definition) -> Option<Expr> {
        let mut is_kept = true;
        let found = expr.clone().transform(|expr| {
            let Expr::Column(of_events) = &expr else { return Ok(Transformed::no(expr)) };
            let is_it = |group: &Group| {
                group.width.is_none() && Some(&group.operand.column()) == self.events.column(&of_events.name)
            };
            let place = definition.groups.iter().position(is_it);
            is_kept &= place.is_some();
            Ok(place.map_or(Transformed::no(expr), |place| Transformed::yes(column(group_name(place)))))
        });
        found.ok().map(|found| found.data).filter(|_| is_kept)
    }
}

fn text(reason: impl ToString) -> Reason {
    reason.to_string().into()
}

/// The sum of integers that a sum of floats is made of, if it is.
fn total(function: &AggregateFunction) -> Option<Expr> {
    let [Expr::Cast(cast)] = function.params.args.as_slice() else { return None };
    let is_total = function.func.name() == "sum" && *cast.field.data_type() == DataType::Float64;
    let params = AggregateFunctionParams { args: vec![cast.expr.as_ref().clone()], ..function.params.clone() };
    is_total.then(|| Expr::AggregateFunction(AggregateFunction { func: function.func.clone(), params }))
}
