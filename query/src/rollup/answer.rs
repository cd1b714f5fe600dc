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

use std::{borrow::Cow, cmp::Reverse, ops::Range, sync::Arc};

use arrow::datatypes::DataType;
use datafusion::{
    common::{
        extensions_options,
        tree_node::{Transformed, TreeNode},
    },
    config::ConfigExtension,
    datasource::{provider_as_source, source_as_provider},
    error::Result,
    logical_expr::{
        Aggregate as AggregatePlan, Expr, LogicalPlan,
        expr::{AggregateFunction, AggregateFunctionParams},
        utils::split_conjunction,
    },
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
};
use galoo_storage::rollup::{
    Aggregate, Definition, Group, Operand, Shown,
    definition::Predicate,
    read::{Edges, Parts, RollupRows, Slice, answers_from, whole_buckets, without_bounds},
};

use self::plan::{BUCKET, column, group_name, part_name, parts};
use super::reading::{APPROX_DISTINCT, Grouped, Reading, unaliased};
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
pub(crate) struct AnswerFromRollups;

impl OptimizerRule for AnswerFromRollups {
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
    if was_seen || events.unanswered.is_some() || events.rollups.is_empty() {
        return Ok(None);
    }
    match best_answer(aggregate, filters, events, settings)? {
        Ok(plan) => Ok(Some(plan)),
        Err(reason) => saying_why(aggregate, events, &reason).map(Some),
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
    let question = match Question::read(aggregate, filters, events) {
        Ok(question) => question,
        Err(reason) => return Ok(Err(reason)),
    };
    let (mut answers, mut reasons) = (Vec::new(), Vec::new());
    for definition in events.rollups.iter() {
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

/// The same aggregate, over events that know why they are read.
fn saying_why(aggregate: &AggregatePlan, events: &EventsTable, reason: &str) -> Result<LogicalPlan> {
    let events = Arc::new(events.unanswered_for(reason));
    let input = aggregate.input.as_ref().clone().transform_down(|plan| {
        let LogicalPlan::TableScan(mut scan) = plan else { return Ok(Transformed::no(plan)) };
        scan.source = provider_as_source(events.clone());
        Ok(Transformed::yes(LogicalPlan::TableScan(scan)))
    });
    let mut aggregate = aggregate.clone();
    aggregate.input = Arc::new(input?.data);
    Ok(LogicalPlan::Aggregate(aggregate))
}

/// What is asked of `events`.
struct Question<'a> {
    aggregate: &'a AggregatePlan,
    events: &'a EventsTable,
    /// Of which times the events are, Unix milliseconds.
    time_ms: Range<i64>,
    /// Whether that was said.
    is_of_some_time: bool,
    /// What else holds of them.
    conditions: Vec<Condition<'a>>,
    groups: Vec<Wanted>,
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
enum Wanted {
    /// Times: all of some milliseconds are in one group, counted as buckets are.
    Times {
        step_ms: i64,
        is_bucket: bool,
    },
    Group(Group),
}

/// A rollup that answers a question.
struct Answer {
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

impl Answer {
    /// Wide buckets are better, then few groups.
    fn rank(&self) -> (i64, Reverse<usize>) {
        (self.definition.tiers[self.tier].bucket_ms, Reverse(self.definition.groups.len()))
    }
}

impl<'a> Question<'a> {
    /// Reads what a rollup might answer.
    fn read(aggregate: &'a AggregatePlan, filters: Vec<&'a Expr>, events: &'a EventsTable) -> Result<Self, Reason> {
        let reading = Reading(events);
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
                Ok(Grouped::Bucket(step_ms)) => Wanted::Times { step_ms, is_bucket: true },
                Ok(Grouped::Group(group)) => Wanted::Group(Group::parse("", &group).map_err(text)?),
                Err(reason) => match time_bucket::of_days(unaliased(expr)) {
                    Some(Expr::Column(time)) if time.name == "event_time" => {
                        Wanted::Times { step_ms: DAY_MS, is_bucket: false }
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
    fn answer(&self, definition: &Definition, folded_max: u64) -> Result<Result<Answer, Reason>> {
        let not = |reason: &'static str| Ok(Err(reason.into()));
        let Some(filters) = self.filters(definition) else { return not("it counts other events") };
        let has = |wanted: &Wanted| match wanted {
            Wanted::Times { .. } => true,
            Wanted::Group(group) => definition.groups.contains(group),
        };
        let wants =
            |group: &Group| self.groups.iter().any(|wanted| matches!(wanted, Wanted::Group(one) if one == group));
        let asks_for_groups =
            self.groups.iter().any(|wanted| matches!(wanted, Wanted::Group(_))) || !filters.is_empty();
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
            let divides = |wanted: &Wanted| !matches!(wanted, Wanted::Times { step_ms, .. } if step_ms % width_ms != 0);
            let buckets_ms = whole_buckets(&(self.time_ms.start.max(from_ms[tier])..self.time_ms.end), width_ms);
            if buckets_ms.is_empty() || !self.groups.iter().all(divides) {
                continue;
            }
            let is_bucket =
                |wanted: &Wanted| matches!(wanted, Wanted::Times { step_ms, is_bucket: true } if *step_ms == width_ms);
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
            let groups = (0..definition.groups.len()).map(|place| (group_name(place), Shown::Group(place)));
            let shown = (0..wanted.len()).map(|place| (part_name(place), Shown::Aggregate(place)));
            let columns = std::iter::once((BUCKET.to_owned(), Shown::Bucket)).chain(groups).chain(shown).collect();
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
            return Ok(Ok(Answer { definition: definition.into(), tier, buckets_ms, edges, filters, is_whole }));
        }
        not(reason)
    }

    /// Whether the buckets of an answer have counted players one by one.
    fn is_exact(&self, answer: &Answer) -> Result<bool> {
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

#[cfg(test)]
mod tests {
    use std::{
        sync::LazyLock,
        time::{Duration, Instant},
    };

    use proptest::{prelude::*, sample::subsequence};
    use tokio::runtime::Runtime;

    use crate::world::{World, event};

    const ROLLUPS: [&str; 5] = [
        "SELECT time_bucket('1 minute', event_time) AS t, event_type, count(*) AS n, sum(price) AS s, avg(weight) AS w, \
         count(distinct player_id) AS p FROM events GROUP BY 1, 2 WITH (tiers = '1 minute, 1 hour, 1 day')",
        "SELECT time_bucket('1 hour', event_time) AS t, item, event_type, min(price) AS least, max(event_time) AS last, \
         count(price) AS c, last_value(price ORDER BY event_time, seq) AS l FROM events GROUP BY 1, 2, 3",
        "SELECT time_bucket('1 day', event_time) AS t, count(*) AS n, approx_quantile(price, 0.5) AS q, avg(price) AS a \
         FROM events WHERE event_type IN ('buy', 'kill') AND price > 3 GROUP BY 1",
        "SELECT time_bucket('10 minutes', event_time) AS t, item, count(*) AS n, sum(price) AS s FROM events GROUP BY 1, 2 \
         WITH (max_groups = 1)",
        "SELECT time_bucket('1 hour', event_time) AS t, player_id, count(*) AS n FROM events GROUP BY 1, 2",
    ];

    /// Twelve days of events, of which the first hours were dropped and most are covered, and its rollups.
    async fn world_with(rollups: &[&str]) -> World {
        let mut world = World::empty();
        for part in 0..3_i64 {
            let events = (0..if part == 2 { 70 } else { 700_i64 }).map(|number| {
                let at_ms = (number * 1_500_000 + part * 7_000_000) % 1_036_800_000 + 86_400_000;
                let properties = match number % 4 {
                    0 => r#"{"item":null,"pve":true}"#.to_owned(),
                    1 => format!(r#"{{"item":"bow","price":{}}}"#, number % 13),
                    2 => format!(r#"{{"item":"axe","price":{},"weight":{}.25}}"#, number % 7, number % 5),
                    _ => format!(r#"{{"weight":{}.5,"pve":false}}"#, number % 3),
                };
                event(&format!("p{}", number % 11), at_ms, ["login", "buy", "kill"][number as usize % 3], &properties)
            });
            world.append(events.collect());
            if part == 0 {
                for (id, select) in (1..).zip(rollups) {
                    world.define(id, &format!("r{id}"), select).await.expect("defined");
                }
            }
            if part < 2 {
                world.cover();
            }
        }
        world.drop_before(100_000_000);
        world
    }

    static WORLD: LazyLock<(Runtime, World)> = LazyLock::new(|| {
        let runtime = Runtime::new().expect("starts");
        let world = runtime.block_on(world_with(&ROLLUPS));
        (runtime, world)
    });

    const GROUPS: [&str; 9] = [
        "event_type",
        "item",
        "player_id",
        "time_bucket('1 minute', event_time)",
        "time_bucket('1 hour', event_time)",
        "date_trunc('hour', event_time)",
        "date_trunc('day', event_time)",
        "time_bucket('1 week', event_time)",
        "date_trunc('month', event_time)",
    ];
    const AGGREGATES: [&str; 13] = [
        "count(*)",
        "count(price)",
        "count(weight)",
        "sum(price)",
        "min(price)",
        "max(event_time)",
        "avg(price)",
        "avg(weight)",
        "count(distinct player_id)",
        "approx_quantile(price, 0.5)",
        "last_value(price ORDER BY event_time, seq)",
        "sum(weight)",
        "count(*) FILTER (WHERE pve)",
    ];
    const CONDITIONS: [&str; 13] = [
        "event_time >= '1970-01-03T10:30:00'",
        "event_time >= '1970-01-04'",
        "event_time < '1970-01-09T23:59:59.5'",
        "event_time BETWEEN '1970-01-03' AND '1970-01-08T01:02:03'",
        "event_time > now() - INTERVAL '30000 days'",
        "event_type = 'buy'",
        "event_type IN ('buy', 'kill')",
        "event_type <> 'login'",
        "price > 3",
        "item IS NULL",
        "item LIKE 'b%' OR event_type = 'kill'",
        "player_id <> 'p3'",
        "extract(hour FROM event_time) < 12",
    ];

    fn select(groups: &[&str], aggregates: &[&str], conditions: &[&str]) -> String {
        let filter = if conditions.is_empty() { String::new() } else { format!(" WHERE {}", conditions.join(" AND ")) };
        let by: Vec<_> = (1..=groups.len()).map(|place| place.to_string()).collect();
        let by = if by.is_empty() { String::new() } else { format!(" GROUP BY {}", by.join(", ")) };
        let shown = groups.iter().chain(aggregates).enumerate().map(|(place, expr)| format!("{expr} AS c{place}"));
        format!("SELECT {} FROM events{filter}{by}", shown.collect::<Vec<_>>().join(", "))
    }

    /// The question, and whether a rollup answers it.
    async fn asked(world: &World, groups: &[&str], aggregates: &[&str], conditions: &[&str]) -> (String, bool) {
        let sql = select(groups, aggregates, conditions);
        let plan = world.ordered(&format!("EXPLAIN {sql}")).await.concat();
        (sql, plan.contains("TableScan: r") || plan.contains("TableScan: hourly"))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]

        /// P4: whatever is asked, the answer is that of the events.
        #[test]
        fn rollups_answer_as_the_events_do(
            groups in subsequence(GROUPS.to_vec(), 0..3),
            aggregates in subsequence(AGGREGATES.to_vec(), 1..4),
            conditions in subsequence(CONDITIONS.to_vec(), 0..3),
        ) {
            let (runtime, world) = &*WORLD;
            runtime.block_on(async {
                let (sql, _) = asked(world, &groups, &aggregates, &conditions).await;
                let raw = world.raw(&sql).await;
                prop_assert_eq!(&world.rows(&sql).await, &raw, "{}", sql);
                // As where many events are at the edges.
                let mut scanned = world.with_setting("galoo.folded_events_max", "0", &sql).await;
                scanned.sort();
                prop_assert_eq!(scanned, raw, "{}", sql);
                Ok(())
            })?;
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]

        /// P4: and whatever the rollup is. It is asked for some of what it has, in any buckets.
        #[test]
        fn any_rollup_answers_as_the_events_do(
            tiers in subsequence(vec!["1 minute", "10 minutes", "1 hour", "1 day"], 1..4),
            (groups, some_groups) in with_some(&GROUPS[..3], 0),
            (aggregates, some_aggregates) in with_some(&AGGREGATES[..12], 1),
            conditions in subsequence(CONDITIONS[5..10].to_vec(), 0..2),
            buckets in subsequence(GROUPS[3..].to_vec(), 0..2),
            times in subsequence(CONDITIONS[..5].to_vec(), 0..2),
        ) {
            let bucket = format!("time_bucket('{}', event_time)", tiers[0]);
            let rollup = select(&[&[bucket.as_str()], &groups[..]].concat(), &aggregates, &conditions);
            let rollup = format!("{rollup} WITH (tiers = '{}')", tiers.join(", "));
            let sql = select(&[buckets, some_groups].concat(), &some_aggregates, &[conditions, times].concat());
            WORLD.0.block_on(async {
                let world = world_with(&[&rollup]).await;
                prop_assert_eq!(world.rows(&sql).await, world.raw(&sql).await, "{}\n{}", rollup, sql);
                Ok(())
            })?;
        }
    }

    /// Some of a list, and some of those.
    fn with_some(
        all: &[&'static str],
        least: usize,
    ) -> impl Strategy<Value = (Vec<&'static str>, Vec<&'static str>)> + use<> {
        let chosen = subsequence(all.to_vec(), least..=3);
        chosen.prop_flat_map(move |chosen| (Just(chosen.clone()), subsequence(chosen.clone(), least..=chosen.len())))
    }

    #[test]
    fn sketches_are_merged_over_buckets_and_groups() {
        let (runtime, world) = &*WORLD;
        let weeks = ["time_bucket('1 week', event_time)"];
        for groups in [&weeks[..], &[]] {
            for (aggregates, conditions) in [
                (["count(*)", "approx_distinct(player_id)"], ["event_type <> 'login'", CONDITIONS[3]]),
                (["approx_quantile(price, 0.9)", "avg(price)"], ["event_type IN ('buy', 'kill')", "price > 3"]),
            ] {
                runtime.block_on(async {
                    let (sql, is_answered) = asked(world, groups, &aggregates, &conditions).await;
                    assert!(is_answered, "{sql}");
                    // So few are counted one by one.
                    let exact = sql.replace("approx_distinct(", "count(distinct ");
                    assert_eq!(world.rows(&sql).await, world.raw(&exact).await, "{sql}");
                });
            }
        }
    }

    /// Which rollup answers, from its widest tier that can, and what is left to the events.
    #[test]
    fn the_widest_buckets_answer() {
        let (runtime, world) = &*WORLD;
        // With the events at the edges folded in, and where they are too many for that.
        let from = |groups: &[&str], aggregates: &[&str], conditions: &[&str]| {
            let scans = |plan: &str| {
                let scans = plan.split("TableScan: ").skip(1).filter_map(|scan| scan.split([' ', '|']).next());
                scans.map(str::to_owned).collect::<Vec<_>>().join(", ")
            };
            runtime.block_on(async {
                let (sql, _) = asked(world, groups, aggregates, conditions).await;
                let sql = format!("EXPLAIN {sql}");
                let few = world.ordered(&sql).await.concat();
                let many = world.with_setting("galoo.folded_events_max", "0", &sql).await.concat();
                [scans(&few), scans(&many)]
            })
        };
        assert_eq!(from(&[], &["count(*)"], &[]), ["r1_1d", "r1_1d, r1_1h, r4, r1, events"]);
        let hour = "time_bucket('1 hour', event_time)";
        assert_eq!(from(&[hour], &["count(*)", "count(distinct player_id)"], &[]), ["events"; 2]);
        let of_types = from(&[hour, "event_type"], &["count(*)", "count(distinct player_id)"], &[]);
        assert_eq!(of_types, ["r1_1h", "r1_1h, events"]);
        let of_time = from(&[], &["sum(price)"], &["event_time >= '1970-01-03T10:30:00'"]);
        assert_eq!(of_time, ["r1_1d", "r1_1d, r1_1h, r4"]);
        let of_time = from(&[], &["count(*)"], &["event_time >= '1970-01-03T10:30:00.5'"]);
        assert_eq!(of_time, ["r1_1d", "r1_1d, r1_1h, r4, r1, events"]);
        let of_some = from(&[], &["count(*)"], &["event_type IN ('buy', 'kill')", "price > 3"]);
        assert_eq!(of_some, ["r3", "r3, events"]);
        assert_eq!(from(&[], &["count(*)"], &["event_type = 'buy'", "price > 3"]), ["events"; 2]);
        assert_eq!(from(&["item"], &["count(price)"], &[]), ["r2", "r2, events"]);
        assert_eq!(from(&["player_id"], &["count(*)"], &[]), ["r5", "r5, events"]);
        assert_eq!(from(&["player_id"], &["count(*)"], &["player_id = 'p1'"]), ["events"; 2]);
    }

    /// EXPLAIN says why the events are read, and what was read of them, or how fresh a rollup is.
    #[test]
    fn a_plan_says_why_no_rollup_answers() {
        let (runtime, world) = &*WORLD;
        let explain = |sql: &str| runtime.block_on(async { world.ordered(&format!("EXPLAIN {sql}")).await.concat() });
        let plan = explain("SELECT item, stddev(price) FROM events GROUP BY 1");
        assert!(plan.contains("no rollup (") && plan.contains("stddev"), "{plan}");
        let plan = explain("SELECT item, min(price), count(weight) FROM events GROUP BY 1");
        assert!(plan.contains("r2: it has other aggregates") && plan.contains("r3: it counts other events"), "{plan}");
        let plan = explain("SELECT count(*) FROM events WHERE player_id = 'p1'");
        assert!(plan.contains("events of some players are found faster"), "{plan}");
        let plan = explain("SELECT event_type, count(*) FROM events WHERE event_time >= '1970-01-03' GROUP BY 1");
        assert!(plan.contains("rollup r1_1d of 1 shards, 70 events are added"), "{plan}");
        let plan = explain("ANALYZE SELECT count(*) FROM events WHERE player_id = 'p1'");
        assert!(plan.contains("chunks=3") && plan.contains("bytes_read="), "{plan}");
    }

    /// What the rule leaves alone, and what has to be planned around it.
    #[test]
    fn other_queries_are_answered_as_before() {
        let (runtime, world) = &*WORLD;
        for sql in [
            "SELECT DISTINCT event_type FROM events",
            "SELECT count(DISTINCT item) FROM events",
            "SELECT count(*) FROM (SELECT * FROM events) AS e",
            "WITH e AS (SELECT event_type FROM events WHERE price > 1) SELECT event_type, count(*) FROM e GROUP BY 1",
            "SELECT x, (SELECT count(*) FROM events AS e WHERE e.event_type = t.x AND e.event_time >= '1970-01-05T10:30:00') \
             FROM (VALUES ('buy'), ('kill')) AS t(x)",
            "SELECT avg(CAST(weight AS DECIMAL(10, 0))), avg(CAST(price AS DOUBLE)) FROM events",
            "SELECT event_type, count(*) AS n FROM events GROUP BY 1 HAVING count(*) > 400",
            "SELECT count(*) FROM events WHERE player_id IN (SELECT player_id FROM events WHERE price = 6)",
            "SELECT e.event_type, sum(e.price) FROM events AS e WHERE e.event_time < '1970-01-09T10:30:00' GROUP BY e.event_type",
            "SELECT a.n, b.n FROM (SELECT count(*) AS n FROM events) AS a, (SELECT sum(price) AS n FROM events) AS b",
            "SELECT count(*) FROM events WHERE event_time > '2000-01-01'",
            "SELECT event_type, sum(count(*)) OVER (ORDER BY event_type) FROM events GROUP BY 1",
        ] {
            let (answered, raw) = runtime.block_on(async { (world.rows(sql).await, world.raw(sql).await) });
            assert_eq!(answered, raw, "{sql}");
        }
    }

    /// Who asks again has nothing to fold of what came meanwhile, and sees it.
    #[tokio::test]
    async fn a_rollup_that_is_read_again_is_kept_warm() {
        let mut world = world_with(&ROLLUPS[..1]).await;
        let (cache, sql) = (world.queries.cache.clone(), "SELECT sum(n) AS n FROM r1_1d");
        for expected in [0, 1] {
            world.rows(sql).await;
            assert_eq!(cache.last_reads().expected(Instant::now()).len(), expected);
        }
        for (is_warmed, events) in [(false, "| 1471 |"), (true, "| 1472 |")] {
            world.append(vec![event("ann", 200_000_000, "login", "")]);
            if is_warmed {
                cache.last_reads().expected(Instant::now())[0].warm(&[world.view()], &cache).expect("warms");
            }
            let plan = world.ordered(&format!("EXPLAIN ANALYZE {sql}")).await.concat();
            assert_eq!(plan.contains("bytes_read"), !is_warmed, "{plan}");
            assert_eq!(world.rows(sql).await, [events]);
        }
        assert!(cache.last_reads().expected(Instant::now() + Duration::from_secs(100)).is_empty());
    }

    /// A bucket with more players than are kept one by one has an estimate of them.
    #[tokio::test]
    async fn an_estimate_answers_whoever_takes_one() {
        let mut world = World::empty();
        let players = 1_500;
        world.append((0..players).map(|player| event(&format!("p{player}"), player, "login", "")).collect());
        let select =
            "SELECT time_bucket('1 hour', event_time) AS t, count(distinct player_id) AS p FROM events GROUP BY 1";
        world.define(1, "hourly", select).await.expect("defined");
        world.cover();
        let hour = ["time_bucket('1 hour', event_time)"];
        let (exact, is_answered) = asked(&world, &hour, &["count(distinct player_id)"], &[]).await;
        assert!(!is_answered);
        assert!(world.rows(&exact).await[0].contains(&format!(" {players} ")));
        let (estimate, is_answered) = asked(&world, &hour, &["approx_distinct(player_id)"], &[]).await;
        assert!(is_answered);
        let row = world.rows(&estimate).await.concat();
        let found: i64 = row.split('|').nth(2).and_then(|cell| cell.trim().parse().ok()).expect("a number");
        assert!((found - players).abs() < players / 20, "{found}");
    }
}
