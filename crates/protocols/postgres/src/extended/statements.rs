//! Creates prepared statements, for `Parse` and for SQL's `PREPARE`, and expands SQL's `EXECUTE`.
//!
//! Both kinds of statement share one namespace and one limit, and outlive the transaction that created them.

use std::sync::Arc;

use datafusion::arrow::{array::AsArray, compute::cast, datatypes::DataType};
use futures::StreamExt;
use galoo_pgtypes::sqlstate;
use galoo_sql::{
    SqlError,
    parse::{self, Execute, Kind, Parsed, Prepare, Statement},
    plan,
    session::no_statement,
};

use super::Prepared;
use crate::{connection::Connection, link::Failure};

/// The SQLSTATEs of an unknown or hidden table, and of an unknown column and type.
const UNKNOWN_NAMES: [&str; 4] = [
    sqlstate::UNDEFINED_TABLE,
    sqlstate::INSUFFICIENT_PRIVILEGE,
    sqlstate::UNDEFINED_COLUMN,
    sqlstate::UNDEFINED_OBJECT,
];

impl Connection {
    /// Handles a `Parse` message.
    pub(crate) fn parse(&mut self, name: String, sql: &str, oids: Vec<u32>) -> Result<(), Failure> {
        let mut statements = parse::statements(sql)?;
        if statements.len() > 1 {
            let message = "cannot insert multiple commands into a prepared statement";
            return Err(SqlError::new(sqlstate::SYNTAX_ERROR, message).into());
        }
        let prepared = self.prepare(&name, statements.pop().unwrap_or(Statement::EMPTY), oids)?;
        self.objects.statements.insert(name, Arc::new(prepared));
        self.sender.outbox.parse_complete();
        Ok(())
    }

    /// Runs `PREPARE`.
    pub(crate) async fn run_prepare(&mut self, prepare: &Prepare) -> Result<(), Failure> {
        let statement = prepare.statement(self.shared.sql.limits.statement_bytes_max)?;
        let mut prepared = self.prepare(&prepare.name, statement, Vec::new())?;
        let failure = match &prepared.statement.kind {
            Kind::Query(parsed) => self.plan(parsed, false).await.err(),
            Kind::Write(write) => self.write_parameters(write, &[]).await.err(),
            _ => None,
        };
        match failure {
            // Some functions can be planned only with constant arguments, which `EXECUTE` will supply.
            Some(Failure::Statement(error))
                if prepared.statement.parameter_count > 0
                    && error.code != sqlstate::QUERY_CANCELED
                    && !UNKNOWN_NAMES.contains(&error.code) => {}
            Some(failure) => return Err(failure),
            None => {}
        }
        prepared.argument_types.clone_from(&prepare.types);
        self.objects.statements.insert(prepare.name.clone(), Arc::new(prepared));
        Ok(())
    }

    /// Returns the statement that an `EXECUTE` runs.
    pub(crate) async fn expand(&mut self, execute: &Execute) -> Result<Statement, Failure> {
        let name = &execute.name;
        let prepared = self.objects.statements.get(name).cloned().ok_or_else(|| no_statement(name))?;
        let is_executable =
            matches!(prepared.statement.kind, Kind::Query(_) | Kind::Write(_)) && prepared.declares.is_none();
        if !is_executable || prepared.oids.iter().any(|oid| *oid != 0) {
            let message = format!("statement \"{name}\" was prepared by the driver, and EXECUTE cannot run it");
            return Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message).into());
        }

        let expected = prepared.statement.parameter_count.max(prepared.argument_types.len());
        let given = execute.arguments.len();
        if given != expected {
            let message = format!("wrong number of parameters for prepared statement \"{name}\"");
            return Err(
                SqlError::new(sqlstate::SYNTAX_ERROR, format!("{message}: expected {expected}, got {given}")).into()
            );
        }
        let values = match given {
            0 => Vec::new(),
            _ => self.first_row(&execute.arguments_query(&prepared.argument_types)?).await?,
        };
        Ok(execute.expand(&prepared.statement, &values, self.shared.sql.limits.statement_bytes_max)?)
    }

    /// Replaces an `EXECUTE` with the statement that it runs, and returns any other statement unchanged.
    pub(super) async fn expanded(&mut self, prepared: Arc<Prepared>) -> Result<Arc<Prepared>, Failure> {
        if let Kind::Execute(execute) = &prepared.statement.kind {
            let statement = Box::pin(self.expand(execute)).await?;
            let reported = prepared.reported.clone();
            return Ok(Arc::new(Prepared { reported, ..self.prepare("", statement, Vec::new())? }));
        }
        Ok(prepared)
    }

    /// Runs a query and returns its first row as text.
    async fn first_row(&mut self, parsed: &Parsed) -> Result<Vec<Option<String>>, Failure> {
        let planned = self.plan(parsed, true).await?;
        let shared = &self.shared.sql;
        let work = async {
            let mut stream = plan::execute(shared, planned).await?;
            while let Some(batch) = stream.next().await.transpose()? {
                if batch.num_rows() > 0 {
                    let mut row = Vec::new();
                    for column in batch.columns() {
                        let texts = cast(column, &DataType::Utf8)?;
                        row.push(texts.as_string::<i32>().iter().next().flatten().map(str::to_owned));
                    }
                    return Ok(row);
                }
            }
            let message = "set-returning functions are not allowed in the arguments of EXECUTE";
            Err::<Vec<Option<String>>, SqlError>(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message))
        };
        self.link.guard(async { Ok(work.await?) }).await
    }
}
