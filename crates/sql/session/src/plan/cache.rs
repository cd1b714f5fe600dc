//! The plan cache of a named prepared statement.
//!
//! The cache holds the logical plan with names and types resolved. Like a Postgres custom plan, it is optimized again
//! for each execution, because the rollup rewrite and the value of `now()` depend on the parameter values and the read
//! snapshot. The cached plan refers only to table schemas, so it pins no read snapshot, and it is rebuilt when one of
//! those schemas changes. Statements that read a view or a table function are not cached.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
};

use datafusion::{
    arrow::datatypes::SchemaRef,
    common::{
        TableReference,
        tree_node::{Transformed, TransformedResult},
    },
    datasource::provider_as_source,
    execution::SessionState,
    logical_expr::{LogicalPlan, LogicalTableSource, TableSource, TableType},
    sql::parser::Statement,
};

type Sources = HashMap<TableReference, Arc<dyn TableSource>>;

/// Holds the cached plan of one statement. Clones share the plan.
#[derive(Debug, Clone, Default)]
pub(crate) struct PlanCache(Arc<Mutex<Option<Arc<CachedPlan>>>>);

#[derive(Debug)]
struct CachedPlan {
    plan: LogicalPlan,
    /// The columns of a table of player state depend on the statement.
    statement: Arc<Statement>,
    tables: Vec<(TableReference, SchemaRef)>,
    /// The time zone in which the constants were read, and whether event times had a zone.
    time_zone: Option<(String, bool)>,
}

impl PlanCache {
    /// Returns the cached plan bound to the tables of `session`, or `None` if there is none or a schema has changed.
    pub(crate) async fn load(&self, session: &SessionState) -> Option<LogicalPlan> {
        let cached = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        if cached.time_zone != time_zone(session) {
            return None;
        }
        let mut sources = Sources::new();
        for (name, columns) in &cached.tables {
            let source = table(session, &cached.statement, name).await?;
            if source.schema() != *columns {
                return None;
            }
            sources.insert(name.clone(), source);
        }
        rebind_scans(&cached.plan, &sources)
    }

    /// Caches the plan of `statement` if other sessions can reuse it, and otherwise clears the cache.
    pub(crate) async fn store(&self, session: &SessionState, statement: &Statement, plan: &LogicalPlan) {
        let cached = async {
            let mut tables = Vec::new();
            let mut sources = Sources::new();
            let statement = Arc::new(statement.clone());
            for name in session.resolve_table_references(&statement).ok()? {
                let columns = table(session, &statement, &name).await?.schema();
                sources.insert(name.clone(), Arc::new(LogicalTableSource::new(columns.clone())));
                tables.push((name, columns));
            }
            let plan = rebind_scans(plan, &sources)?;
            Some(Arc::new(CachedPlan { plan, statement, tables, time_zone: time_zone(session) }))
        };
        let cached = cached.await;
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = cached;
    }
}

fn time_zone(session: &SessionState) -> Option<(String, bool)> {
    let settings = session.config_options().extensions.get::<galoo_query::QuerySettings>()?;
    Some((settings.time_zone.clone(), settings.has_zoned_times))
}

/// Resolves a base table. Returns `None` for a view, because its definition is inlined into the plan.
async fn table(
    session: &SessionState,
    statement: &Arc<Statement>,
    name: &TableReference,
) -> Option<Arc<dyn TableSource>> {
    let schema = session.schema_for_ref(name.clone()).ok()?;
    schema.table_type(name.table()).await.ok()?.filter(|kind| *kind == TableType::Base)?;
    let table = galoo_query::table_for_statement(statement, schema.as_ref(), name.table()).await.ok()??;
    table.get_logical_plan().is_none().then(|| provider_as_source(table))
}

/// Rebinds the plan's table scans to `sources` by name. Returns `None` if the plan reads anything else.
fn rebind_scans(plan: &LogicalPlan, sources: &Sources) -> Option<LogicalPlan> {
    let mut reads_more = false;
    let plan = plan.clone().transform_down_with_subqueries(|mut node| {
        match &mut node {
            LogicalPlan::TableScan(scan) => match sources.get(&scan.table_name) {
                Some(source) => scan.source = source.clone(),
                None => reads_more = true,
            },
            // A recursive query scans itself under a name that a table may also have.
            LogicalPlan::RecursiveQuery(_) => reads_more = true,
            _ => {}
        }
        Ok(Transformed::yes(node))
    });
    plan.data().ok().filter(|_| !reads_more)
}

#[cfg(test)]
mod tests {
    use datafusion::{arrow::util::display::array_value_to_string, config::Dialect, prelude::SessionContext};

    use super::*;

    async fn session(table: &str) -> SessionContext {
        let context = SessionContext::new();
        context.sql(table).await.unwrap();
        context
    }

    async fn cache_for(context: &SessionContext, sql: &str) -> PlanCache {
        let (state, cache) = (context.state(), PlanCache::default());
        let statement = state.sql_to_statement(sql, &Dialect::PostgreSQL).unwrap();
        cache.store(&state, &statement, &state.statement_to_plan(statement.clone()).await.unwrap()).await;
        cache
    }

    #[tokio::test]
    async fn a_cached_plan_is_rebound_per_execution_and_pins_no_table() {
        let first = session("create table t as select 1 as n").await;
        let table = Arc::downgrade(&first.table_provider("t").await.unwrap());
        let cache =
            cache_for(&first, "select n + (select max(n) from public.t) from t where n in (select n from t)").await;
        drop(first);
        assert!(table.upgrade().is_none());
        let later = session("create table t as select 20 as n").await;
        let plan = cache.load(&later.state()).await.unwrap();
        let rows = later.execute_logical_plan(plan).await.unwrap().collect().await.unwrap();
        assert_eq!(array_value_to_string(rows[0].column(0), 0).unwrap(), "40");
        for other in ["table t as select 1.5 as n", "view t as select 1 as n", "table u as select 1 as n"] {
            assert!(cache.load(&session(&format!("create {other}")).await.state()).await.is_none(), "{other}");
        }
    }

    #[tokio::test]
    async fn plans_over_views_and_table_functions_are_not_cached() {
        let context = session("create view v as select 1 as n").await;
        for sql in ["select n from v", "select * from generate_series(1, 2)"] {
            assert!(cache_for(&context, sql).await.load(&context.state()).await.is_none(), "{sql}");
        }
    }
}
