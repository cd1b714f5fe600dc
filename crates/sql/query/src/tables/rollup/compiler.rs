//! Compiles the expressions of rollups for the storage layer ([`galoo_storage::rollup::expression`]).
//!
//! An expression is planned as `SELECT expression FROM events`, over a table that has only its inputs, so it means the
//! same as in a query. The session is the engine's base session, whose time zone is UTC.

use std::{error::Error, sync::Arc, thread};

use arrow::{
    array::ArrayRef,
    datatypes::{DataType, Field, Schema, SchemaRef},
    error::ArrowError,
    record_batch::{RecordBatch, RecordBatchOptions},
};
use datafusion::{
    catalog::{MemorySchemaProvider, SchemaProvider},
    common::plan_err,
    datasource::empty::EmptyTable,
    error::{DataFusionError, Result},
    execution::SessionState,
    logical_expr::LogicalPlan,
    physical_expr::{PhysicalExpr, expressions},
};
use futures::FutureExt;
use galoo_pgtypes::sqlstate;
use galoo_storage::{
    rollup::expression::{self, Compiler, DATA_EXCEPTION, Program},
    scan::Column,
};
use moka::sync::Cache;

use crate::assumed_types::usage::{Usage, Usages};

/// The number of compiled expressions that are cached.
const PROGRAMS_MAX: u64 = 4_096;
/// The stack size for planning, which is recursive and may be requested from any thread.
const STACK_BYTES: usize = 32 << 20;

/// An expression's text and its inputs.
type Key = (String, Vec<(String, Column)>);

struct SessionCompiler {
    session: SessionState,
    programs: Cache<Key, Arc<dyn Program>>,
}

/// Makes the storage layer compile expressions with the functions of `session`.
pub(crate) fn install(session: &SessionState) {
    expression::install(|| Box::new(SessionCompiler { session: session.clone(), programs: Cache::new(PROGRAMS_MAX) }));
}

impl Compiler for SessionCompiler {
    fn compile(&self, sql: &str, inputs: &[(String, Column)]) -> Result<Arc<dyn Program>, String> {
        let key = (sql.to_owned(), inputs.to_vec());
        if let Some(program) = self.programs.get(&key) {
            return Ok(program);
        }
        let stages = thread::scope(|scope| -> Result<Stages, String> {
            let planner = thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, || self.plan(sql, inputs));
            let planned = planner.map_err(|error| error.to_string())?.join().map_err(|_| "the planner failed")?;
            planned.map_err(|error| error.find_root().message().into_owned())
        })?;
        let program: Arc<dyn Program> = Arc::new(stages);
        self.programs.insert(key, program.clone());
        Ok(program)
    }

    fn numeric_inputs(&self, sql: &str) -> Vec<String> {
        let usages = thread::scope(|scope| {
            let parse =
                || crate::dialect::syntax::query(&format!("SELECT ({sql})")).ok().map(|query| Usages::of(&query));
            thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, parse).ok()?.join().ok().flatten()
        });
        let usages = usages.unwrap_or_default();
        let numeric = usages.iter().filter(|(_, usage)| matches!(usage, Usage::Cast | Usage::Number | Usage::Fraction));
        numeric.map(|(name, _)| name.to_owned()).collect()
    }
}

impl SessionCompiler {
    fn plan(&self, sql: &str, inputs: &[(String, Column)]) -> Result<Stages> {
        let fields: Vec<_> = inputs.iter().map(|(name, column)| Field::new(name, column.data_type(), true)).collect();
        let tables = MemorySchemaProvider::new();
        tables.register_table("events".to_owned(), Arc::new(EmptyTable::new(Arc::new(Schema::new(fields)))))?;
        let session = crate::context(&self.session, "rollup", Arc::new(tables))?.state();
        let select = format!("SELECT ({sql}) AS result FROM events");
        // The catalog is in memory, so planning never waits.
        let Some(plan) = crate::dialect::syntax::plan(&session, &select).now_or_never() else {
            return plan_err!("it must depend only on the event");
        };
        let plan = session.optimize(&plan?)?;
        let (mut stages, mut node) = (Vec::new(), &plan);
        loop {
            let fields =
                node.schema().fields().iter().map(|field| Field::new(field.name(), field.data_type().clone(), true));
            let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
            match node {
                LogicalPlan::SubqueryAlias(alias) => node = alias.input.as_ref(),
                LogicalPlan::Projection(projection) => {
                    node = projection.input.as_ref();
                    let exprs =
                        projection.expr.iter().map(|expr| session.create_physical_expr(expr.clone(), node.schema()));
                    stages.push(Stage { exprs: exprs.collect::<Result<_>>()?, schema });
                }
                LogicalPlan::TableScan(scan) => {
                    let column = |index: usize| -> Arc<dyn PhysicalExpr> {
                        Arc::new(expressions::Column::new(&inputs[index].0, index))
                    };
                    let indices = scan.projection.clone().unwrap_or_else(|| (0..inputs.len()).collect());
                    stages.push(Stage { exprs: indices.into_iter().map(column).collect(), schema });
                    stages.reverse();
                    return Ok(Stages { stages, data_type: plan.schema().field(0).data_type().clone() });
                }
                _ => return plan_err!("it must compute one value from each event"),
            }
        }
    }
}

/// The projections of an optimized plan, from the scan upwards. Common subexpressions have a stage of their own.
struct Stages {
    stages: Vec<Stage>,
    data_type: DataType,
}

struct Stage {
    exprs: Vec<Arc<dyn PhysicalExpr>>,
    schema: SchemaRef,
}

impl Stage {
    fn evaluate(&self, batch: &RecordBatch) -> Result<RecordBatch> {
        let rows = batch.num_rows();
        let columns = self.exprs.iter().map(|expr| expr.evaluate(batch)?.into_array(rows)).collect::<Result<_>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        Ok(RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)?)
    }
}

impl Program for Stages {
    fn data_type(&self) -> DataType {
        self.data_type.clone()
    }

    fn evaluate(&self, inputs: &RecordBatch) -> Result<ArrayRef, &'static str> {
        let result = self.stages.iter().try_fold(inputs.clone(), |batch, stage| stage.evaluate(&batch));
        result.map_err(|error| sqlstate_of(&error))?.columns().first().cloned().ok_or(DATA_EXCEPTION)
    }
}

fn sqlstate_of(error: &DataFusionError) -> &'static str {
    let first: &(dyn Error + 'static) = error;
    let mut causes = std::iter::successors(Some(first), |&cause| cause.source());
    let code = causes.find_map(|cause| match cause.downcast_ref::<ArrowError>() {
        Some(ArrowError::CastError(_) | ArrowError::ParseError(_)) => Some(sqlstate::INVALID_TEXT_REPRESENTATION),
        Some(ArrowError::DivideByZero) => Some(sqlstate::DIVISION_BY_ZERO),
        Some(ArrowError::ArithmeticOverflow(_)) => Some(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE),
        _ => cause.downcast_ref::<galoo_pgtypes::Error>().map(|error| error.code),
    });
    code.unwrap_or(DATA_EXCEPTION)
}
