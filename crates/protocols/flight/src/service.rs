//! The Arrow Flight SQL service, which returns query results as Arrow batches to ADBC, JDBC and other clients.
//!
//! It accepts the same SQL as the Postgres protocol ([`galoo_sql::Queries`]). The `database` header selects the game,
//! and may be omitted if there is exactly one. The service is stateless: a ticket or prepared statement handle contains
//! the SQL text and the parameter values. It has no result and no identity, so it runs with the permissions of the
//! client that presents it.

mod runner;

use std::{
    pin::Pin,
    sync::{Arc, LazyLock},
};

use arrow_flight::{
    Action, FlightData, FlightDescriptor, FlightEndpoint, FlightInfo, HandshakeRequest, HandshakeResponse, IpcMessage,
    SchemaAsIpc, Ticket,
    decode::FlightRecordBatchStream,
    encode::FlightDataEncoderBuilder,
    error::FlightError,
    sql::{
        ActionClosePreparedStatementRequest, ActionCreatePreparedStatementRequest, ActionCreatePreparedStatementResult,
        CommandGetCatalogs, CommandGetDbSchemas, CommandGetSqlInfo, CommandGetTableTypes, CommandGetTables,
        CommandPreparedStatementQuery, CommandPreparedStatementUpdate, CommandStatementQuery, CommandStatementUpdate,
        DoPutPreparedStatementResult, ProstMessageExt, SqlInfo, TicketStatementQuery,
        metadata::{SqlInfoData, SqlInfoDataBuilder},
        server::{FlightSqlService, PeekableFlightDataStream},
    },
};
use datafusion::{
    arrow::{
        array::{ArrayRef, RecordBatch},
        datatypes::Schema,
        error::ArrowError,
        ipc::{
            reader::StreamReader,
            writer::{IpcWriteOptions, StreamWriter},
        },
    },
    common::{ParamValues, ScalarValue},
};
use futures::{Stream, StreamExt, TryStreamExt, future::ready, stream};
use galoo_node::NodeHandle;
use galoo_proto::limits::GRPC_MESSAGE_BYTES_MAX;
use galoo_sql::{SqlError, sqlstate};
use prost::Message;
use tonic::{Request, Response, Status, Streaming};

use self::runner::{NodeRunner, Runner};
use crate::QueryGate;

/// The response metadata that states the delay of a rate limit, as in Galoo's other gRPC services.
const RETRY_AFTER: &str = "galoo-retry-after-ms";
/// Maximum total size of the messages that bind a statement's parameters. The values are returned in the statement's
/// handle, which must fit into one message.
const PARAMETER_BYTES_MAX: usize = GRPC_MESSAGE_BYTES_MAX;

/// The Flight SQL service of one node.
#[derive(Clone)]
pub(super) struct FlightSqlServer {
    runner: Arc<dyn Runner>,
}

/// A statement and its parameter values, serialized into a ticket or prepared statement handle.
#[derive(Clone, PartialEq, Message)]
struct Handle {
    #[prost(string, tag = "1")]
    sql: String,
    /// One row of parameter values as an Arrow IPC stream. Empty if there are no parameters.
    #[prost(bytes = "vec", tag = "2")]
    values: Vec<u8>,
}

type RpcResult<T> = Result<T, Status>;
type DataStream = Pin<Box<dyn Stream<Item = RpcResult<FlightData>> + Send>>;

fn status_of(error: &SqlError) -> Status {
    let message = match &error.hint {
        Some(hint) => format!("{} ({}); {hint}", error.message, error.code),
        None => format!("{} ({})", error.message, error.code),
    };
    let mut status = match (error.code, &error.code[..2]) {
        (sqlstate::INSUFFICIENT_PRIVILEGE, _) => Status::permission_denied(message),
        (sqlstate::QUERY_CANCELED, _) => Status::cancelled(message),
        // The other errors map by their class.
        (_, "28") => Status::unauthenticated(message),
        (_, "57") => Status::unavailable(message),
        (_, "53" | "54") => Status::resource_exhausted(message),
        (_, "3D") => Status::not_found(message),
        (_, "0A") => Status::unimplemented(message),
        (_, "XX" | "58") => Status::internal(message),
        _ => Status::invalid_argument(message),
    };
    if let Some(delay_ms) = error.retry_after_ms() {
        status.metadata_mut().insert(RETRY_AFTER, delay_ms.into());
    }
    status
}

fn of_arrow(error: ArrowError) -> Status {
    FlightError::from(error).into()
}

/// Returns a response with a single in-memory batch.
fn relation(batch: Result<RecordBatch, FlightError>) -> Response<DataStream> {
    let messages = FlightDataEncoderBuilder::new().build(stream::once(async { batch }));
    Response::new(Box::pin(messages.map_err(Status::from)))
}

/// Builds a `FlightInfo` with one endpoint, which directs the client to redeem `ticket` at this server.
fn info(
    request: Request<FlightDescriptor>,
    ticket: &impl ProstMessageExt,
    schema: &Schema,
) -> RpcResult<Response<FlightInfo>> {
    let ticket = Ticket { ticket: ticket.as_any().encode_to_vec().into() };
    let info = FlightInfo::new().try_with_schema(schema).map_err(of_arrow)?;
    let info = info.with_endpoint(FlightEndpoint::new().with_ticket(ticket));
    Ok(Response::new(info.with_descriptor(request.into_inner())))
}

fn schema_bytes(schema: &Schema) -> RpcResult<bytes::Bytes> {
    Ok(IpcMessage::try_from(SchemaAsIpc::new(schema, &IpcWriteOptions::default())).map_err(of_arrow)?.0)
}

impl Handle {
    fn read(bytes: &[u8]) -> RpcResult<Self> {
        Self::decode(bytes).map_err(|_| Status::invalid_argument("invalid statement handle"))
    }

    fn write(&self) -> bytes::Bytes {
        self.encode_to_vec().into()
    }

    /// Binds the parameters that a client streams. Holds one batch at a time; a later batch replaces an earlier one.
    async fn bind_stream(&mut self, messages: PeekableFlightDataStream) -> RpcResult<()> {
        let mut bytes = 0;
        let counted = messages.map(move |message| -> Result<FlightData, FlightError> {
            let message = message?;
            bytes += message.encoded_len();
            if bytes > PARAMETER_BYTES_MAX {
                let text = format!("parameters exceed the limit of {PARAMETER_BYTES_MAX} bytes");
                return Err(status_of(&SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, text)).into());
            }
            Ok(message)
        });
        // Without parameters, drivers send a message with only the descriptor, or a batch without columns.
        let data = counted.try_filter(|message| ready(!message.data_header.is_empty()));
        let mut batches = FlightRecordBatchStream::new_from_flight_data(data);
        while let Some(batch) = batches.try_next().await.map_err(Status::from)? {
            if batch.num_columns() > 0 {
                self.bind(&batch)?;
            }
        }
        Ok(())
    }

    /// Binds the values of `$1`, `$2` and so on from a batch with exactly one row.
    fn bind(&mut self, batch: &RecordBatch) -> RpcResult<()> {
        if batch.num_rows() != 1 {
            let message = format!("parameter batch has {} rows; expected exactly one", batch.num_rows());
            return Err(Status::invalid_argument(message));
        }
        let mut writer = StreamWriter::try_new(Vec::new(), &batch.schema()).map_err(of_arrow)?;
        writer.write(batch).map_err(of_arrow)?;
        self.values = writer.into_inner().map_err(of_arrow)?;
        Ok(())
    }

    fn values(&self) -> RpcResult<Option<ParamValues>> {
        if self.values.is_empty() {
            return Ok(None);
        }
        let batch = StreamReader::try_new(self.values.as_slice(), None).map_err(of_arrow)?.next();
        let batch = batch
            .ok_or_else(|| Status::invalid_argument("statement handle has no parameter row"))?
            .map_err(of_arrow)?;
        let value = |column: &ArrayRef| ScalarValue::try_from_array(column, 0);
        let values = batch.columns().iter().map(value).collect::<Result<Vec<_>, _>>();
        Ok(Some(ParamValues::from(values.map_err(|error| Status::invalid_argument(error.to_string()))?)))
    }
}

impl FlightSqlServer {
    pub(super) fn new(node_handle: Arc<NodeHandle>, gate: QueryGate) -> Self {
        Self { runner: Arc::new(NodeRunner { node_handle, gate }) }
    }
}

/// Returns the metadata and the extensions of a request, which identify its client and game.
fn head<T>(request: &Request<T>) -> Request<()> {
    Request::from_parts(request.metadata().clone(), request.extensions().clone(), ())
}

/// The server metadata that `GetSqlInfo` returns.
static SERVER: LazyLock<Result<SqlInfoData, FlightError>> = LazyLock::new(|| {
    let mut builder = SqlInfoDataBuilder::new();
    builder.append(SqlInfo::FlightSqlServerName, "Galoo");
    builder.append(SqlInfo::FlightSqlServerVersion, env!("CARGO_PKG_VERSION"));
    builder.append(SqlInfo::FlightSqlServerArrowVersion, "1.3");
    builder.append(SqlInfo::FlightSqlServerReadOnly, true);
    builder.append(SqlInfo::FlightSqlServerSql, true);
    builder.append(SqlInfo::FlightSqlServerSubstrait, false);
    builder.append(SqlInfo::SqlIdentifierQuoteChar, "\"");
    builder.build()
});

fn server() -> RpcResult<&'static SqlInfoData> {
    SERVER.as_ref().map_err(|error| Status::internal(error.to_string()))
}

#[tonic::async_trait]
impl FlightSqlService for FlightSqlServer {
    type FlightService = Self;

    /// The caller has been authenticated, and [`crate::authentication`] adds its token to the response.
    async fn do_handshake(
        &self,
        _: Request<Streaming<HandshakeRequest>>,
    ) -> RpcResult<Response<Pin<Box<dyn Stream<Item = RpcResult<HandshakeResponse>> + Send>>>> {
        Ok(Response::new(Box::pin(stream::once(async { Ok(HandshakeResponse::default()) }))))
    }

    async fn get_flight_info_statement(
        &self,
        query: CommandStatementQuery,
        request: Request<FlightDescriptor>,
    ) -> RpcResult<Response<FlightInfo>> {
        let handle = Handle { sql: query.query, values: Vec::new() };
        let described = self.runner.describe(head(&request), handle.clone()).await?;
        info(request, &TicketStatementQuery { statement_handle: handle.write() }, &described.columns)
    }

    async fn do_get_statement(
        &self,
        ticket: TicketStatementQuery,
        request: Request<Ticket>,
    ) -> RpcResult<Response<DataStream>> {
        self.runner.execute(head(&request), ticket.statement_handle).await.map(Response::new)
    }

    async fn do_action_create_prepared_statement(
        &self,
        query: ActionCreatePreparedStatementRequest,
        request: Request<Action>,
    ) -> RpcResult<ActionCreatePreparedStatementResult> {
        let handle = Handle { sql: query.query, values: Vec::new() };
        let described = self.runner.describe(head(&request), handle.clone()).await?;
        Ok(ActionCreatePreparedStatementResult {
            prepared_statement_handle: handle.write(),
            dataset_schema: schema_bytes(&described.columns)?,
            parameter_schema: schema_bytes(&described.parameters)?,
        })
    }

    async fn do_action_close_prepared_statement(
        &self,
        _: ActionClosePreparedStatementRequest,
        _: Request<Action>,
    ) -> RpcResult<()> {
        Ok(())
    }

    async fn do_put_prepared_statement_query(
        &self,
        query: CommandPreparedStatementQuery,
        request: Request<PeekableFlightDataStream>,
    ) -> RpcResult<DoPutPreparedStatementResult> {
        let mut handle = Handle::read(&query.prepared_statement_handle)?;
        handle.bind_stream(request.into_inner()).await?;
        Ok(DoPutPreparedStatementResult { prepared_statement_handle: Some(handle.write()) })
    }

    async fn get_flight_info_prepared_statement(
        &self,
        query: CommandPreparedStatementQuery,
        request: Request<FlightDescriptor>,
    ) -> RpcResult<Response<FlightInfo>> {
        let handle = Handle::read(&query.prepared_statement_handle)?;
        let described = self.runner.describe(head(&request), handle).await?;
        info(request, &query, &described.columns)
    }

    async fn do_get_prepared_statement(
        &self,
        query: CommandPreparedStatementQuery,
        request: Request<Ticket>,
    ) -> RpcResult<Response<DataStream>> {
        self.runner.execute(head(&request), query.prepared_statement_handle).await.map(Response::new)
    }

    async fn do_put_statement_update(
        &self,
        update: CommandStatementUpdate,
        request: Request<PeekableFlightDataStream>,
    ) -> RpcResult<i64> {
        let head = head(&request);
        self.runner.update(head, update.query).await
    }

    async fn do_put_prepared_statement_update(
        &self,
        update: CommandPreparedStatementUpdate,
        request: Request<PeekableFlightDataStream>,
    ) -> RpcResult<i64> {
        let head = head(&request);
        self.runner.update_prepared(head, update.prepared_statement_handle, request.into_inner()).await
    }

    async fn get_flight_info_catalogs(
        &self,
        query: CommandGetCatalogs,
        request: Request<FlightDescriptor>,
    ) -> RpcResult<Response<FlightInfo>> {
        info(request, &query, &query.into_builder().schema())
    }

    async fn do_get_catalogs(
        &self,
        query: CommandGetCatalogs,
        request: Request<Ticket>,
    ) -> RpcResult<Response<DataStream>> {
        let mut catalogs = query.into_builder();
        self.runner.games(&head(&request))?.into_iter().for_each(|game| catalogs.append(game));
        Ok(relation(catalogs.build()))
    }

    async fn get_flight_info_schemas(
        &self,
        query: CommandGetDbSchemas,
        request: Request<FlightDescriptor>,
    ) -> RpcResult<Response<FlightInfo>> {
        info(request, &query, &query.clone().into_builder().schema())
    }

    async fn do_get_schemas(
        &self,
        query: CommandGetDbSchemas,
        request: Request<Ticket>,
    ) -> RpcResult<Response<DataStream>> {
        let games = self.runner.games(&head(&request))?;
        let mut schemas = query.into_builder();
        for game in &games {
            ["galoo", "public"].iter().for_each(|schema| schemas.append(game, schema));
        }
        Ok(relation(schemas.build()))
    }

    async fn get_flight_info_tables(
        &self,
        query: CommandGetTables,
        request: Request<FlightDescriptor>,
    ) -> RpcResult<Response<FlightInfo>> {
        info(request, &query, &query.clone().into_builder().schema())
    }

    async fn do_get_tables(
        &self,
        query: CommandGetTables,
        request: Request<Ticket>,
    ) -> RpcResult<Response<DataStream>> {
        let (game, listed) = self.runner.tables(head(&request), query.catalog.clone()).await?;
        let mut tables = query.into_builder();
        for table in listed {
            let appended = tables.append(&game, &table.schema, &table.name, TABLE, &table.columns);
            appended.map_err(Status::from)?;
        }
        Ok(relation(tables.build()))
    }

    async fn get_flight_info_table_types(
        &self,
        query: CommandGetTableTypes,
        request: Request<FlightDescriptor>,
    ) -> RpcResult<Response<FlightInfo>> {
        info(request, &query, &query.into_builder().schema())
    }

    async fn do_get_table_types(
        &self,
        query: CommandGetTableTypes,
        _: Request<Ticket>,
    ) -> RpcResult<Response<DataStream>> {
        let mut types = query.into_builder();
        types.append(TABLE);
        Ok(relation(types.build()))
    }

    async fn get_flight_info_sql_info(
        &self,
        query: CommandGetSqlInfo,
        request: Request<FlightDescriptor>,
    ) -> RpcResult<Response<FlightInfo>> {
        info(request, &query, &query.clone().into_builder(server()?).schema())
    }

    async fn do_get_sql_info(&self, query: CommandGetSqlInfo, _: Request<Ticket>) -> RpcResult<Response<DataStream>> {
        Ok(relation(query.into_builder(server()?).build()))
    }

    async fn register_sql_info(&self, _: i32, _: &SqlInfo) {}
}

/// The table type reported for every table.
const TABLE: &str = "TABLE";
