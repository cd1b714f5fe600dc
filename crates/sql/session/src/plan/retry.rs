//! Runs a query again on a new snapshot if a node that serves its shards fails before the first row.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use datafusion::{
    arrow::datatypes::SchemaRef, common::ParamValues, error::DataFusionError, execution::SendableRecordBatchStream,
    physical_plan::stream::RecordBatchStreamAdapter,
};
use futures::{StreamExt, TryStreamExt, stream};
use galoo_pgtypes::sqlstate;

use super::{Planned, executor, plan};
use crate::{
    Shared, SqlError,
    parse::Parsed,
    session::{Identity, Settings},
};

/// Maximum runs of a query after its first.
const RETRIES_MAX: usize = 2;
/// The delay before a retry, in which the node notices the lost connection.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The inputs from which a query can be planned again.
pub(super) struct Retry {
    pub(super) identity: Identity,
    pub(super) settings: Arc<Mutex<Settings>>,
    pub(super) parsed: Parsed,
    pub(super) values: Option<ParamValues>,
    pub(super) columns: SchemaRef,
}

fn is_lost_node(error: &SqlError) -> bool {
    error.code == sqlstate::CANNOT_CONNECT_NOW
}

impl Retry {
    /// Executes `planned`, and repeats it if necessary.
    pub(super) async fn run(self, shared: &Shared, planned: Planned) -> Result<SendableRecordBatchStream, SqlError> {
        let mut retries = 0;
        let started = executor::start(shared, planned).await;
        let mut rows = self.restart_until_running(shared, started, &mut retries).await?;
        let schema = rows.schema();
        let shared = shared.clone();
        let rows = async move {
            loop {
                let error = match rows.try_next().await {
                    Ok(Some(empty)) if empty.num_rows() == 0 => continue,
                    Ok(first) => return Ok(stream::iter(first.map(Ok)).chain(rows.fuse())),
                    Err(error) => SqlError::from(error),
                };
                // The failed run must release its memory, and the identical queries that wait for it.
                drop(rows);
                rows = self.restart_until_running(&shared, Err(error), &mut retries).await?;
            }
        };
        let rows = stream::once(rows).map_err(|error: SqlError| DataFusionError::External(Box::new(error)));
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, rows.try_flatten())))
    }

    async fn restart_until_running(
        &self,
        shared: &Shared,
        mut started: Result<SendableRecordBatchStream, SqlError>,
        retries: &mut usize,
    ) -> Result<SendableRecordBatchStream, SqlError> {
        while let Err(error) = started.as_ref().map(drop).map_err(SqlError::clone) {
            if !is_lost_node(&error) || *retries == RETRIES_MAX {
                break;
            }
            *retries += 1;
            metrics::counter!("galoo_query_retries_total").increment(1);
            tokio::time::sleep(RETRY_DELAY).await;
            let mut planned = plan(shared, &self.identity, &self.settings, &self.parsed, true).await?;
            if let Some(values) = &self.values {
                planned.bind(values)?;
            }
            // The client already knows the columns, and the new snapshot may have others.
            if planned.plan.schema().as_arrow() != &*self.columns {
                return Err(error);
            }
            started = executor::start(shared, planned).await;
        }
        started
    }
}
