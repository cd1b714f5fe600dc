//! Builds a rollup definition from the SELECT of a `CREATE ROLLUP`.
//!
//! The SELECT is planned like any other query, so names and types are checked by the same rules. The plan must be a
//! single aggregate over `events` that can be maintained incrementally. Anything else is rejected with a reason.

mod buckets;
mod computed;
#[cfg(test)]
mod computed_tests;
#[cfg(test)]
mod distinct_tests;
pub(crate) mod zones;

use arrow::datatypes::FieldRef;
use datafusion::{
    error::DataFusionError,
    logical_expr::{Aggregate as AggregatePlan, Expr, LogicalPlan, Projection},
    prelude::SessionContext,
    sql::sqlparser::{
        ast::{Expr as Written, SelectItem, TableFactor},
        parser::ParserError,
    },
};
use galoo_pgtypes::{Type, arrow::type_of_field};
use galoo_proto::{
    limits::ROLLUP_NAME_BYTES_MAX,
    rollup::{Bucket, Column, Erasure, Rollup, Tier, column::Kind},
};
use galoo_storage::rollup::{
    Accuracy, Aggregate, COMPUTED_VERSION, DISTINCT_VERSION, Definition, FORMAT_VERSION, InvalidRollup, PLAIN_VERSION,
    calendar,
};

use self::computed::Translator;
use super::{
    analyze::{ExprAnalyzer, GroupExpr, unaliased},
    statement::NewRollup,
};
use crate::{
    EventsTable, QuerySettings,
    assumed_types::{self, Purpose},
    semantics,
    tables::game::OWN_TABLES,
};

/// Why a rollup or a view cannot be defined.
#[derive(Debug, thiserror::Error)]
pub enum DefineError {
    /// The statement has a syntax error or an invalid option.
    #[error("{0}")]
    Syntax(String),
    /// The name is not valid for a rollup or a view.
    #[error(
        "invalid name {0:?}: it must be 1 to {ROLLUP_NAME_BYTES_MAX} bytes of a-z, 0-9 and _, start with a letter, \
         and differ from the built-in tables"
    )]
    Name(String),
    /// The view's definition is invalid.
    #[error("cannot create view: {0}")]
    View(String),
    /// The game has no metrics that the statement can change.
    #[error("{0}")]
    Metrics(String),
    /// DataFusion cannot plan the SELECT.
    #[error(transparent)]
    Plan(#[from] DataFusionError),
    /// The SELECT cannot be maintained incrementally.
    #[error("cannot maintain this query as a rollup: {0}")]
    Unsupported(String),
    /// The storage layer rejects the resulting definition.
    #[error("cannot maintain this query as a rollup: {0}")]
    Invalid(#[from] InvalidRollup),
}

impl From<ParserError> for DefineError {
    fn from(error: ParserError) -> Self {
        match error {
            ParserError::RecursionLimitExceeded => Self::Plan(DataFusionError::SQL(Box::new(error), None)),
            _ => Self::Syntax(error.to_string()),
        }
    }
}

pub(super) fn unmaintainable(reason: impl Into<String>) -> DefineError {
    DefineError::Unsupported(reason.into())
}

pub(crate) fn check_name(name: &str) -> Result<(), DefineError> {
    let fits = name.len() <= ROLLUP_NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.chars().all(|char| char.is_ascii_lowercase() || char.is_ascii_digit() || char == '_')
        && !OWN_TABLES.contains(&name);
    if fits { Ok(()) } else { Err(DefineError::Name(name.to_owned())) }
}

/// Builds the definition of a rollup over the game of `context`. The rollup's id is not assigned yet.
///
/// `context` keeps the [`assumed_types`] of the rollup, so it must not be used for other statements.
pub async fn plan(context: &SessionContext, new: &NewRollup) -> Result<Rollup, DefineError> {
    let NewRollup { name, select, options } = new;
    check_name(name)?;
    let (session, written) = (context.state(), computed::select(select)?);
    computed::check_deterministic(&written)?;
    let plan = assumed_types::plan_text(&session, select, Purpose::NewRollup).await?;
    let has_zoned_times = QuerySettings::has_zoned_times(&session);
    let is_zoned = |field: &FieldRef| has_zoned_times && matches!(type_of_field(field), Some((Type::TimestampTz, _)));
    let are_zoned: Vec<bool> = plan.schema().fields().iter().map(is_zoned).collect();
    let plan = semantics::unmarked(plan);
    let has_subquery = written.from.iter().any(|from| !matches!(from.relation, TableFactor::Table { .. }));
    let (shown, rounding, aggregate) = match &plan {
        LogicalPlan::Projection(projection) => {
            // Typing adds a projection that rounds the sums and averages of `numeric` values.
            let (rounding, input) = match projection.input.as_ref() {
                LogicalPlan::Projection(rounding) if !has_subquery => (Some(rounding), rounding.input.as_ref()),
                other => (None, other),
            };
            match input {
                LogicalPlan::Aggregate(aggregate) => (projection.expr.as_slice(), rounding, aggregate),
                LogicalPlan::Filter(_) => {
                    return Err(unmaintainable("HAVING is not supported; filter when you query the rollup"));
                }
                _ => return Err(unmaintainable("it must be a single SELECT with aggregates and GROUP BY")),
            }
        }
        LogicalPlan::Sort(_) | LogicalPlan::Limit(_) => {
            return Err(unmaintainable("ORDER BY and LIMIT are not supported; use them when you query the rollup"));
        }
        LogicalPlan::Distinct(_) => return Err(unmaintainable("DISTINCT is not supported")),
        _ => return Err(unmaintainable("it must be a single SELECT with aggregates and GROUP BY")),
    };
    if aggregate.group_expr.iter().any(|group| matches!(group, Expr::GroupingSet(_))) {
        return Err(unmaintainable(
            "GROUP BY ROLLUP, CUBE and GROUPING SETS are not supported; create one rollup per set",
        ));
    }
    let source = match aggregate.input.as_ref() {
        LogicalPlan::Filter(filter) => filter.input.as_ref(),
        other => other,
    };
    let source = match source {
        LogicalPlan::SubqueryAlias(alias) => alias.input.as_ref(),
        other => other,
    };
    let LogicalPlan::TableScan(scan) = source else { return Err(unmaintainable("it must read only the events table")) };
    if scan.table_name.table() != "events" {
        return Err(unmaintainable(format!("it must read events, not {}", scan.table_name.table())));
    }
    let provider = context.table_provider(scan.table_name.clone()).await?;
    let events = provider.downcast_ref::<EventsTable>().ok_or_else(|| unmaintainable("it must read events"))?;
    let query = crate::dialect::syntax::query(select)?;
    let events = &events.clone().with_unlisted(|| semantics::UsedColumns::of(&query, "events"))?;
    let translator = Translator { session: &session, events };
    let (event_types, predicates) = translator.filter(written.selection.as_ref()).await?;
    let mut columns = Vec::new();
    let mut first_tier = Tier::default();
    let mut groups = Vec::new();
    for (index, expr) in shown.iter().enumerate() {
        let item = written.projection.get(index);
        let unrounded = unrounded(expr, rounding)?;
        let (kind, index) = kind(&translator, aggregate, computed::item(item)?, &unrounded, &mut first_tier)?;
        groups.extend(index);
        columns.push(Column { name: output_name(expr, item), kind: Some(kind) });
    }
    if let Some(hidden) = (0..aggregate.group_expr.len()).find(|index| !groups.contains(index)) {
        return Err(unmaintainable(format!(
            "GROUP BY expression {} must appear in the select list",
            aggregate.group_expr[hidden]
        )));
    }
    let zoned = columns.iter().zip(are_zoned).filter(|(_, is_zoned)| *is_zoned);
    let zoned_columns = zoned.map(|(column, _)| column.name.clone()).collect();
    let version = PLAIN_VERSION;
    let statement = new.text();
    let name = name.clone();
    let groups_max = options.max_groups.unwrap_or(0);
    let rollup = Rollup {
        version,
        name,
        statement,
        event_types,
        predicates,
        columns,
        groups_max,
        has_zoned_times,
        zoned_columns,
        ..Rollup::default()
    };
    if !rollup.columns.iter().any(|column| matches!(column.kind, Some(Kind::Bucket(_)))) {
        return Err(unmaintainable("GROUP BY must include time_bucket('width', event_time)"));
    }
    let tiers = buckets::tiers(first_tier, options)?;
    let mut rollup = checked(Rollup { tiers, ..rollup })?;
    rollup.set_erasure(options.erasure.unwrap_or(default_erasure(&Definition::parse(&rollup)?)));
    checked(rollup)
}

/// Returns the policy with which a rollup stays equal to its query after erasures and aliases.
fn default_erasure(definition: &Definition) -> Erasure {
    if definition.groups_by_player() {
        // Its cells are deleted with their player, so it has no policy.
        Erasure::Keep
    } else if definition.reads_player() {
        // Subtraction would count events under the ids that they were sent with.
        Erasure::Recompute
    } else {
        Erasure::Subtract
    }
}

/// Validates a definition. If erasure by subtraction is impossible, as for a minimum or a set, the policy falls back to
/// recomputing the buckets.
fn checked(mut rollup: Rollup) -> Result<Rollup, DefineError> {
    match Definition::parse(&rollup) {
        Ok(definition) => {
            calendar::check_transitions(&definition.tiers)?;
            let needs_distinct_version = |aggregate: &Aggregate| {
                matches!(aggregate, Aggregate::DistinctPlayers(Accuracy::Exact) | Aggregate::DistinctValues(_))
            };
            if definition.aggregates.iter().any(needs_distinct_version) {
                rollup.version = DISTINCT_VERSION;
            } else if definition.has_expressions() || definition.tiers.iter().any(|tier| tier.calendar.is_some()) {
                rollup.version = COMPUTED_VERSION;
            }
            Ok(rollup)
        }
        Err(InvalidRollup::Subtract(_)) => {
            rollup.set_erasure(Erasure::Recompute);
            checked(rollup)
        }
        Err(invalid) => Err(invalid.into()),
    }
}

/// Builds the next version of the rollup `existing`, with the aggregates `added` appended to its columns.
pub async fn extend(context: &SessionContext, existing: &Rollup, added: &[SelectItem]) -> Result<Rollup, DefineError> {
    let new = NewRollup::from_stored(existing)?.with(added)?;
    let planned = plan(context, &new).await?;
    let added = planned.columns.get(existing.columns.len()..).unwrap_or_default();
    if let Some(other) = added.iter().find(|column| !matches!(column.kind, Some(Kind::Aggregate(_)))) {
        return Err(unmaintainable(format!("{:?} is not an aggregate; only aggregates can be added", other.name)));
    }
    // Existing columns keep their original types, even if a property's type has changed since.
    let columns = [existing.columns.as_slice(), added].concat();
    let version = FORMAT_VERSION;
    let statement = new.text();
    let replaces = existing.id;
    // A stored rollup that keeps forgotten players goes on doing so, whatever the default is today.
    let erasure = if existing.erasure() == Erasure::Subtract { planned.erasure } else { existing.erasure };
    checked(Rollup {
        version,
        id: 0,
        statement,
        columns,
        replaces,
        erasure,
        zoned_columns: planned.zoned_columns,
        ..existing.clone()
    })
}

/// Replaces a column of `rounding` with the aggregate's column from which it is computed.
fn unrounded(expr: &Expr, rounding: Option<&Projection>) -> Result<Expr, DefineError> {
    let (Some(rounding), Expr::Column(column)) = (rounding, unaliased(expr)) else { return Ok(expr.clone()) };
    let rounded = &rounding.expr[rounding.schema.index_of_column(column)?];
    let source = rounded.column_refs().into_iter().next().cloned();
    Ok(source.map_or_else(|| rounded.clone(), Expr::Column))
}

/// Returns the kind of an output column and, for a group or bucket, its index in the GROUP BY. For a bucket, also sets
/// `first_tier`.
fn kind(
    translator: &Translator<'_>,
    aggregate: &AggregatePlan,
    written: &Written,
    expr: &Expr,
    first_tier: &mut Tier,
) -> Result<(Kind, Option<usize>), DefineError> {
    let Expr::Column(column) = unaliased(expr) else {
        return Err(unmaintainable(format!(
            "{written} is computed from aggregates; compute it when you query the rollup"
        )));
    };
    let index = aggregate.schema.index_of_column(column)?;
    let Some(group) = aggregate.group_expr.get(index) else {
        let function = &aggregate.aggr_expr[index - aggregate.group_expr.len()];
        return Ok((Kind::Aggregate(translator.aggregate(written, function)?), None));
    };
    let tier = match ExprAnalyzer(translator.events).group(group) {
        Ok(GroupExpr::Bucket(bucket_ms)) => Some(Tier { bucket_ms, ..Tier::default() }),
        _ => translator.bucket(written)?,
    };
    let Some(tier) = tier else { return Ok((Kind::Group(translator.group(written, group)?), Some(index))) };
    *first_tier = tier;
    Ok((Kind::Bucket(Bucket {}), Some(index)))
}

/// Returns a column's alias, or the name that PostgreSQL would give it. `count(*)` keeps its name from release 0.1.0.
fn output_name(expr: &Expr, item: Option<&SelectItem>) -> String {
    // The plan would give a repeated alias a suffix.
    if let Some(SelectItem::ExprWithAlias { alias, .. }) = item {
        return crate::dialect::syntax::spelled(alias);
    }
    if let Some(SelectItem::UnnamedExpr(written)) = item {
        let mut written = computed::bare(written);
        while let Written::Cast { expr, .. } = written {
            written = computed::bare(expr);
        }
        return match written {
            Written::Identifier(name) => crate::dialect::syntax::spelled(name),
            Written::Function(call) if call.to_string().eq_ignore_ascii_case("count(*)") => "count(*)".to_owned(),
            Written::Function(call) => computed::name_of(call),
            Written::Case { .. } => "case".to_owned(),
            Written::Extract { .. } => "extract".to_owned(),
            _ => "?column?".to_owned(),
        };
    }
    match expr {
        Expr::Alias(alias) => alias.name.clone(),
        Expr::Column(column) => column.name.split('(').next().unwrap_or_default().to_owned(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use galoo_storage::engine::{Direction, Family, WriteBatch};

    use super::*;
    use crate::{
        Engine, Options,
        fixture::{Fixture, KEYSPACE, event},
    };

    #[tokio::test]
    async fn aggregates_need_no_names_and_retention_may_be_years() {
        let mut world = Fixture::new();
        let select = "SELECT time_bucket('1 minute', event_time) AS bucket, event_type, item, count(*), sum(price), \
            count(distinct player_id), approx_quantile(weight, 0.95) FROM events WHERE price > 0 GROUP BY 1, 2, 3 \
            WITH (tiers = '1 minute, 1 hour, 1 day', retention = '90 days, 2 years, forever', erasure = 'subtract', max_groups = 100000)";
        world.define(1, "r", select).await.expect("defined");
        let rollups = world.view().rollups().expect("reads");
        let days: Vec<_> = rollups[0].tiers.iter().map(|tier| tier.retention_ms / 86_400_000).collect();
        assert_eq!(days, [90, 732, 0]);
    }

    #[tokio::test]
    async fn erasure_recomputes_aggregates_that_cannot_be_subtracted() {
        for (aggregate, options, erasure) in [
            ("sum(price)", "", Erasure::Subtract),
            ("max(price)", "", Erasure::Recompute),
            ("count(*) FILTER (WHERE player_id <> 'tester')", "", Erasure::Recompute),
            ("count(*) FILTER (WHERE player_id <> 'tester')", "WITH (erasure = 'subtract')", Erasure::Subtract),
            ("max(price)", "WITH (erasure = 'subtract')", Erasure::Recompute),
            ("count(*)", "WITH (max_groups = 5)", Erasure::Recompute),
            ("sum(price)", "WITH (erasure = 'keep')", Erasure::Keep),
        ] {
            let mut world = Fixture::new();
            let select = format!(
                "SELECT time_bucket('1 hour', event_time) AS b, event_type, {aggregate} FROM events GROUP BY 1, 2 {options}"
            );
            world.define(1, "r", &select).await.expect("defined");
            assert_eq!(world.view().rollups().expect("reads")[0].erasure(), erasure, "{select}");
        }
    }

    const SELECTS: [&str; 7] = [
        "SELECT time_bucket('1 hour', event_time) AS bucket, event_type, count(*) AS events, \
         count(distinct player_id) AS players FROM events GROUP BY 1, 2",
        "SELECT item, date_trunc('day', event_time) AS day, sum(price) AS revenue, avg(price) AS mean, max(weight) AS heaviest, \
         count(item) AS items FROM events WHERE event_type IN ('buy', 'kill') GROUP BY item, date_trunc('day', event_time)",
        "SELECT player_id, pve, time_bucket(INTERVAL '15 minutes', e.event_time) AS b, min(event_time) AS first, sum(weight) AS w \
         FROM events AS e GROUP BY 1, 2, 3",
        "SELECT time_bucket('1 week', event_time) AS week, count(*) AS n FROM events WHERE event_type = 'login' GROUP BY 1",
        "SELECT time_bucket('1 minute', event_time) AS minute, number_bucket(100, price) AS prices, count(*) AS n, avg(price) AS mean, \
         approx_quantile(price, 0.9) AS p90, approx_quantile(weight, 0) AS least FROM events WHERE price > 3 AND 500 >= price \
         AND event_type IN ('buy', 'kill') AND event_type <> 'kill' AND price NOT IN (6, 7) AND item IS NULL \
         AND event_time < '1970-01-01T09:00:00' GROUP BY 1, 2",
        "SELECT time_bucket('1 day', event_time) AS day, number_bucket(0.25, weight) AS weights, event_type, count(*) AS n \
         FROM events WHERE pve AND weight BETWEEN 3 AND 99.5 AND item = 'bow' GROUP BY 1, 2, 3",
        "SELECT time_bucket('1 hour', event_time) AS hour, event_type, first_value(item ORDER BY event_time, seq) AS opened, \
         last_value(price ORDER BY event_time, seq) IGNORE NULLS AS price, last_value(pve ORDER BY event_time, seq) AS pve \
         FROM events GROUP BY 1, 2",
    ];

    /// A rollup equals its SELECT before, during and after materialization (P4, rollup = raw). The comparison must fail
    /// once a cell is corrupt.
    #[tokio::test]
    async fn a_rollup_equals_its_raw_query() {
        let mut world = Fixture::new();
        for (id, select) in (1..).zip(SELECTS) {
            world.define(id, &format!("r{id}"), select).await.expect("defined");
        }
        let more = event("late", 5, "buy", "");
        for step in 0..3 {
            for (id, select) in (1..).zip(SELECTS) {
                let (from_rollup, raw) = (world.rows(&format!("SELECT * FROM r{id}")).await, world.raw(select).await);
                assert!(raw.len() > 1 || id == 4, "{raw:?}");
                assert_eq!(from_rollup, raw, "r{id} at step {step}");
            }
            world.materialize();
            world.append(vec![more.clone()]);
        }
        let part = world
            .rows("SELECT events FROM r1 WHERE bucket >= '1970-01-01T03:00:00' AND bucket < '1970-01-01T04:00:00'");
        assert_eq!(part.await.len(), 3);

        // Flip one bit of the event count in a stored cell.
        let cells = galoo_storage::key::rollup_cells(KEYSPACE, galoo_proto::RollupId(1));
        let snapshot = world.engine.snapshot();
        let mut rows = snapshot.rows(Family::Rollups, &cells.start..&cells.end, Direction::Forward).expect("reads");
        let (key, mut value) =
            rows.next().expect("reads").map(|(key, value)| (key.to_vec(), value.to_vec())).expect("a cell");
        value[1] ^= 1;
        let mut batch = WriteBatch::default();
        batch.put(Family::Rollups, key, value);
        world.engine.write(batch).expect("writes");
        // The write bypassed the shard, so the cache hides it until the engine is restarted.
        assert_eq!(world.rows("SELECT * FROM r1").await, world.raw(SELECTS[0]).await);
        world.queries = Engine::new(Options::default(), Arc::default(), Vec::new()).expect("engine");
        assert_ne!(world.rows("SELECT * FROM r1").await, world.raw(SELECTS[0]).await, "the proof sees nothing");
    }

    /// An altered rollup equals its SELECT at every step (P4, rollup = raw). Buckets whose events were dropped keep
    /// their values.
    #[tokio::test]
    async fn an_altered_rollup_equals_its_raw_query() {
        const HOUR_MS: i64 = 3_600_000;
        let select = |more: &str| {
            format!(
                "SELECT time_bucket('1 hour', event_time) AS hour, event_type, count(*) AS n{more} FROM events GROUP BY 1, 2"
            )
        };
        for dropped_ms in [0, 5 * HOUR_MS + 1] {
            let mut world = Fixture::new();
            world.define(1, "r", &select("")).await.expect("defined");
            world.materialize();
            let retained_from_ms = (dropped_ms + HOUR_MS - 1) / HOUR_MS * HOUR_MS;
            let of_time = |is: &str| format!("hour {is} to_timestamp_millis({retained_from_ms})");
            let old = format!("SELECT hour, event_type, n FROM r WHERE {}", of_time("<"));
            let expired_rows = world.rows(&old).await;
            let mut more = String::new();
            let mut next = 2;
            assert_eq!(expired_rows.is_empty(), dropped_ms == 0);
            if dropped_ms > 0 {
                world.drop_before(dropped_ms);
            }
            for (added, column) in [("sum(price)", "revenue"), ("count(DISTINCT player_id)", "players")] {
                let alter = format!("ALTER ROLLUP r ADD COLUMN {added} AS {column}");
                world.alter(next, &alter).await.expect("altered");
                more += &format!(", {added} AS {column}");
                assert!(world.end_rollups().is_empty(), "it is not filled");
                for step in 0..4 {
                    for columns in ["*", "hour, event_type, n"] {
                        let rows = |of: &str| format!("SELECT {columns} FROM {of} WHERE {}", of_time(">="));
                        let (from_rollup, raw) = (rows("r"), rows(&format!("({}) AS raw", select(&more))));
                        let (from_rollup, raw) = (world.rows(&from_rollup).await, world.raw(&raw).await);
                        assert!(raw.len() > 9);
                        assert_eq!(
                            from_rollup, raw,
                            "{columns} with {column} at step {step}, dropped before {dropped_ms}"
                        );
                    }
                    assert_eq!(world.rows(&old).await, expired_rows, "{column}, step {step}");
                    match step {
                        0 => world.append(vec![event("late", 9 * HOUR_MS, "buy", r#"{"price":7}"#)]),
                        1 => world.materialize(),
                        2 => assert_eq!(world.end_rollups(), [(dropped_ms > 0).then_some(retained_from_ms)]),
                        _ => {}
                    }
                }
                let added = format!("SELECT count(n) > 0, count({column}) FROM r WHERE {}", of_time("<"));
                assert_eq!(world.rows(&added).await.concat().contains("true"), dropped_ms > 0);
                assert!(world.rows(&added).await.concat().contains("| 0 "), "{column} of the expired events");
                next += 1;
            }
            for refused in ["ADD price", "ADD count(*) AS n", "ADD sum(item)", "ADD median(price)"] {
                world.alter(next, &format!("ALTER ROLLUP r {refused}")).await.expect_err(refused);
            }
        }
    }

    /// Rows come ordered by bucket and groups, so that order needs no sort. Any other order must be correct too.
    #[tokio::test]
    async fn rollup_rows_follow_order_by() {
        let mut world = Fixture::new();
        for (id, select) in (1..).zip(SELECTS) {
            world.define(id, &format!("r{id}"), select).await.expect("defined");
        }
        for step in 0..2 {
            for (id, order, is_sorted) in [
                (1, "bucket, event_type", false),
                (1, "bucket", false),
                (1, "event_type, bucket", true),
                (1, "bucket DESC, event_type", true),
                (2, "day, item NULLS FIRST", false),
                (2, "day, item", true),
                (3, "b, player_id, pve", true),
                (4, "week", false),
            ] {
                let all = format!("SELECT * FROM r{id} ORDER BY {order}");
                let plan = world.ordered(&format!("EXPLAIN {all}")).await.concat();
                assert_eq!(plan.contains("SortExec"), is_sorted, "{all}: {plan}");
                let raw = format!("SELECT {order} FROM ({}) AS raw ORDER BY {order}", SELECTS[id - 1]);
                let columns = |sql: String| sql.replacen(" DESC", "", 1).replacen(" NULLS FIRST", "", 1);
                let from_rollup = format!("SELECT {order} FROM r{id} ORDER BY {order}");
                assert_eq!(
                    world.ordered(&columns(from_rollup)).await,
                    world.ordered(&columns(raw)).await,
                    "{all} at step {step}"
                );
            }
            world.materialize();
        }
    }

    /// Each tier is a table. Groups above the limit are merged into one overflow row, so the totals are preserved.
    #[tokio::test]
    async fn tiers_are_tables_and_groups_are_bounded() {
        let mut world = Fixture::new();
        let select = |width: &str| {
            format!(
                "SELECT time_bucket('{width}', event_time) AS b, event_type, count(*) AS n, sum(price) AS s FROM events GROUP BY 1, 2"
            )
        };
        let tiers = "tiers = '1 minute, 1 hour, 7 days'";
        world.define(1, "kept", &select("1 minute")).await.expect("defined");
        world.define(2, "tiered", &format!("{} WITH ({tiers})", select("1 minute"))).await.expect("defined");
        world
            .define(3, "bound", &format!("{} WITH ({tiers}, max_groups = 2)", select("1 minute")))
            .await
            .expect("defined");
        for step in 0..2 {
            for (table, width) in
                [("kept", "1 minute"), ("tiered", "1 minute"), ("tiered_1h", "1 hour"), ("tiered_7d", "7 days")]
            {
                let (from_rollup, raw) =
                    (world.rows(&format!("SELECT * FROM {table}")).await, world.raw(&select(width)).await);
                assert_eq!(from_rollup, raw, "{table} at step {step}");
            }
            // Each hour has three event types. The same two keep their own rows in every bucket.
            let raw = format!("SELECT b, sum(n) AS n, sum(s) AS s FROM ({}) GROUP BY b", select("1 hour"));
            let from_rollup = "SELECT b, sum(n) AS n, sum(s) AS s FROM bound_1h GROUP BY b";
            assert_eq!(world.rows(from_rollup).await, world.raw(&raw).await, "at step {step}");
            let types = world.rows("SELECT DISTINCT is_other, event_type IS NULL FROM bound_1h").await;
            assert_eq!(types.len(), 2, "{types:?}");
            let types = world.rows("SELECT DISTINCT event_type FROM bound_1h WHERE NOT is_other").await;
            assert_eq!(types.len(), 2, "{types:?}");
            let ordered = world.ordered("SELECT b, is_other FROM bound_1h ORDER BY b, is_other").await;
            assert_eq!(ordered.len(), world.rows("SELECT * FROM bound_1h").await.len());
            world.materialize();
        }
    }

    #[tokio::test]
    async fn unmaintainable_rollups_are_rejected_with_a_reason() {
        let mut world = Fixture::new();
        for (select, reason) in [
            ("SELECT count(*) AS n FROM events", "time_bucket"),
            ("SELECT event_type, count(*) AS n FROM events GROUP BY 1", "time_bucket"),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, stddev(price) AS n FROM events GROUP BY 1",
                "stddev is not supported",
            ),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, sum(price) / count(*) AS n FROM events GROUP BY 1",
                "computed",
            ),
            ("SELECT time_bucket('1 hour', event_time) AS b, sum(item) AS n FROM events GROUP BY 1", "sum"),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, count(distinct item) AS n FROM events GROUP BY 1",
                "use approx_distinct(item)",
            ),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, count(*) AS n FROM events GROUP BY 1 HAVING count(*) > 1",
                "HAVING",
            ),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, count(*) AS n FROM events GROUP BY 1 ORDER BY 1",
                "ORDER BY",
            ),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, count(*) AS n FROM events GROUP BY 1, event_type",
                "must appear in the select list",
            ),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, approx_quantile(price, 2) AS n FROM events GROUP BY 1",
                "0 to 1",
            ),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, first_value(price ORDER BY price) AS n FROM events GROUP BY 1",
                "ORDER BY event_time",
            ),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, number_bucket(0, price) AS p, count(*) AS n FROM events GROUP BY 1, 2",
                "above 0",
            ),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, count(*) AS n FROM events GROUP BY 1 WITH (tiers = '1 minute')",
                "the first tier",
            ),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, count(*) AS n FROM events GROUP BY 1 WITH (tiers = '1 hour, 90 minutes')",
                "multiple",
            ),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, player_id, count(*) AS n FROM events GROUP BY 1, 2 WITH (max_groups = 5)",
                "max_groups",
            ),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, count(*) AS n FROM events GROUP BY 1 WITH (retention = '1 day, none')",
                "2 retention periods for 1 tiers",
            ),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, count(*) AS n FROM events GROUP BY 1 WITH (retention = '1 minute')",
                "a retention of 60000 ms for buckets of 3600000 ms",
            ),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, player_id, count(*) AS n FROM events GROUP BY 1, 2 WITH (erasure = 'recompute')",
                "always deleted",
            ),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, first_value(player_id ORDER BY event_time, seq) AS opener FROM events GROUP BY 1",
                "would retain the ids of forgotten players",
            ),
            (
                "SELECT count(*) AS n FROM events GROUP BY ROLLUP(time_bucket('1 hour', event_time), event_type)",
                "GROUPING SETS",
            ),
            (
                "SELECT time_bucket('1 hour', event_time) AS b, weight, count(*) AS n FROM events GROUP BY 1, 2",
                "floats",
            ),
            ("SELECT time_bucket('1 hour', event_time) AS b, count(*) AS b FROM events GROUP BY 1", "name"),
            ("SELECT player_id FROM state", "GROUP BY"),
            ("SELECT player_id, count(*) AS n FROM state GROUP BY 1", "not state"),
            ("SELECT time_bucket('1 hour', event_time) AS b, count(*) AS n FROM nothing GROUP BY 1", "nothing"),
            ("SELECT time_bucket('1 hour', event_time) AS b, sum(\"Price\") AS n FROM events GROUP BY 1", "Price"),
        ] {
            let error = world.define(1, "r", select).await.expect_err(select).to_string();
            assert!(error.contains(reason), "{select}: {error}");
        }
        for name in ["", "events", "1st", "A", "a-b"] {
            assert!(matches!(world.define(1, name, SELECTS[0]).await, Err(DefineError::Name(_))), "{name:?}");
        }
    }
}
