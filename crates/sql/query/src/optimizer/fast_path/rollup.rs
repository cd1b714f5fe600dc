//! The fast path for the rows of a rollup in their stored order, as dashboard panels request them.
//!
//! ```sql
//! SELECT columns FROM rollup [WHERE times of the bucket] [ORDER BY bucket [, groups]] [LIMIT n]
//! ```

use std::{ops::Range, sync::Arc};

use datafusion::{
    error::Result,
    execution::SessionState,
    logical_expr::{Filter, LogicalPlan, Sort},
    physical_plan::ExecutionPlan,
};
use galoo_storage::rollup::OutputColumn;

use super::{column_index_in, number, origin, simplified, skip_projections, table};
use crate::{RollupTable, optimizer::pushdown};

/// Returns the execution plan if `plan` matches the fast path, and `None` otherwise.
pub(super) fn read(session: &SessionState, plan: &LogicalPlan) -> Option<Result<Arc<dyn ExecutionPlan>>> {
    let (limit, input) = match plan {
        LogicalPlan::Limit(limit) if limit.skip.is_none() => (Some(number(limit.fetch.as_deref()?)?), &*limit.input),
        other => (None, other),
    };
    let (sort, input) = match skip_projections(input) {
        LogicalPlan::Sort(sort) => (Some(sort), skip_projections(&sort.input)),
        other => (None, other),
    };
    let (filter, input) = match input {
        LogicalPlan::Filter(filter) => (Some(filter), &*filter.input),
        other => (None, other),
    };
    let provider = table(input)?;
    let rollup = provider.downcast_ref::<RollupTable>()?;
    let schema = plan.schema().inner().clone();
    let shown =
        (0..schema.fields().len()).map(|index| rollup.shown(origin(plan, index)?)).collect::<Option<Vec<_>>>()?;
    if sort.is_some_and(|sort| !satisfies_sort(rollup, sort)) {
        return None;
    }
    let buckets_ms = filter.map_or(Some(i64::MIN..i64::MAX), |filter| buckets_ms(session, rollup, filter))?;
    Some(rollup.read(shown, schema, buckets_ms, Arc::default(), limit))
}

/// Returns whether the rollup's stored order satisfies `sort`.
fn satisfies_sort(rollup: &RollupTable, sort: &Sort) -> bool {
    let keys = sort.expr.iter().map(|key| -> Option<OutputColumn> {
        let index = column_index_in(&sort.input, &key.expr)?;
        let has_nulls_alike = key.nulls_first || !sort.input.schema().field(index).is_nullable();
        rollup.shown(origin(&sort.input, index)?).filter(|_| key.asc && has_nulls_alike)
    });
    sort.fetch.is_none() && keys.eq(rollup.order().take(sort.expr.len()).map(Some))
}

/// Returns the range of buckets that pass `filter`, or `None` if it has any other condition.
fn buckets_ms(session: &SessionState, rollup: &RollupTable, filter: &Filter) -> Option<Range<i64>> {
    let filters = simplified(session, &filter.predicate, filter.input.schema())?;
    let is_of_buckets = filters.iter().all(|filter| pushdown::times(filter, rollup.bucket_column()).is_some());
    is_of_buckets.then(|| pushdown::time_range(&filters, rollup.bucket_column()))
}

#[cfg(test)]
mod tests {
    use crate::fixture::{Fixture, event};

    const ROLLUPS: [(&str, &str); 3] = [
        ("event_type AS g, item AS h", ""),
        ("player_id AS g, item AS h", ""),
        ("event_type AS g, item AS h", " WITH (max_groups = 2)"),
    ];

    /// Each query, and whether it takes the fast path for each of `ROLLUPS`.
    const QUERIES: [(&str, [bool; 3]); 14] = [
        ("* FROM r", [true; 3]),
        ("n AS m, b, n FROM r AS t", [true; 3]),
        ("b FROM r ORDER BY b LIMIT 7", [true, false, true]),
        ("n FROM r ORDER BY b, g, h NULLS FIRST", [true, false, false]),
        ("g AS b, b AS g FROM r ORDER BY g, b", [true, false, false]),
        ("* FROM r WHERE b > '1970-01-01T02:00:00' AND b <= TIMESTAMP '1970-01-01T05:00:00'", [true; 3]),
        ("* FROM r WHERE b BETWEEN '1970-01-01T02:00:01' AND '1970-01-01T04:00:00'", [true; 3]),
        ("* FROM r ORDER BY b, g, h", [false; 3]),
        ("g AS b FROM r ORDER BY b", [false; 3]),
        ("b FROM r ORDER BY b DESC", [false; 3]),
        ("b FROM r ORDER BY b LIMIT 7 OFFSET 11", [false; 3]),
        ("* FROM r WHERE b > '1970-01-01T02:00:00' AND n > 2", [false; 3]),
        ("* FROM r WHERE latest > '1970-01-01T02:55:00'", [false; 3]),
        ("n + 1 FROM r", [false; 3]),
    ];

    #[tokio::test]
    async fn fast_path_results_equal_planner_results() {
        for (at, (groups, options)) in ROLLUPS.into_iter().enumerate() {
            let mut world = Fixture::new();
            let select = format!(
                "SELECT time_bucket('1 hour', event_time) AS b, {groups}, count(*) AS n, max(event_time) AS latest \
                 FROM events GROUP BY 1, 2, 3{options}"
            );
            world.define(1, "r", &select).await.expect("defined");
            world.materialize();
            world.append(vec![event("late", 5, "buy", ""), event("late", 10_800_000, "a", "")]);
            for (query, is_direct) in QUERIES {
                let (sql, session) = (format!("SELECT {query}"), world.context().state());
                let plan = session.create_logical_plan(&sql).await.expect("plans");
                assert_eq!(super::read(&session, &plan).is_some(), is_direct[at], "{sql} of {select}");
                let (rows, planned) = (world.ordered(&sql).await, world.planned(&sql).await);
                assert!(rows.len() > 1, "{sql}");
                assert_eq!(rows, planned, "{sql} of {select}");
            }
        }
    }
}
