//! `COPY (query) TO 'directory'`: exports query results as files, to the node's disk or to an object store.
//!
//! Rows are partitioned by the day of the `PARTITION_BY` column, or else of `event_time` if the query has it, in Hive
//! layout (`date=2026-05-01/part-0.parquet`). The manifest, `_copy.json`, records the query, the `AS OF` time at which
//! the game is read, and every completed file. Repeating the statement resumes an interrupted export at the same `AS
//! OF` time. An export of tables without history (rollups, system tables) restarts from the beginning instead. A
//! completed export is never overwritten.
//!
//! The store makes each file durable before the manifest lists it, and aborts the upload of a file that is dropped
//! before it is closed.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

use chrono::{DateTime, SecondsFormat, Utc};
use datafusion::{
    arrow::{
        array::{ArrayRef, AsArray, RecordBatch},
        compute::cast,
        csv,
        datatypes::{DataType, Field, FieldRef, Schema, SchemaRef, TimeUnit, TimestampMillisecondType},
        json,
    },
    execution::SendableRecordBatchStream,
    parquet::{
        arrow::{arrow_writer::ArrowWriterOptions, async_writer::AsyncArrowWriter},
        basic::{Compression, ZstdLevel},
        file::properties::WriterProperties,
    },
    sql::sqlparser::ast::{BinaryOperator, Expr, Query, SelectItem},
};
use futures::StreamExt;
use galoo_pgtypes::{
    Type,
    arrow::{UNCONSTRAINED, type_of_field},
    sqlstate,
};
use object_store::{ObjectStore, ObjectStoreExt, buffered::BufWriter, path::Path};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;

use crate::{
    Shared, SqlError,
    columns::{Columns, conform, portable_type, zoned_type},
    parse::{Parsed, query::time_of},
    plan::{self, Planned},
    session::{Identity, Settings},
    trees,
};

/// The file name of the manifest in the export directory.
const MANIFEST: &str = "_copy.json";
/// Size at which a buffered Parquet row group is flushed.
const ROW_GROUP_BYTES_MAX: usize = 32 << 20;
/// Maximum number of days that one export may span.
const DAYS_MAX: i64 = 20_000;
const DAY_MS: i64 = 86_400_000;
/// The default partitioning column, used if the query has it and `PARTITION_BY` is not given.
const EVENT_TIME: &str = "event_time";

/// A parsed `COPY ... TO 'directory'` statement.
#[derive(Debug, Clone, PartialEq)]
pub struct Export {
    pub(crate) query: Query,
    /// The text of the query, by which the manifest recognizes a repeated statement.
    pub(crate) text: String,
    /// The query's own `AS OF` time.
    pub(crate) as_of: Option<String>,
    /// The directory or URL as it was written.
    pub(crate) target: String,
    /// Whether to append to an Iceberg table instead of writing plain files.
    pub(crate) is_table: bool,
    pub(crate) format: Format,
    /// The column that partitions rows by day. `None` means `event_time`, if the query has that column.
    pub(crate) partition_by: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Format {
    Parquet,
    Csv,
    Ndjson,
}

impl Format {
    /// Returns whether a column is written in PostgreSQL's text form, because the format has no equivalent type.
    fn needs_text(self, field: &Field) -> bool {
        let Some((sql, scale)) = type_of_field(field) else { return false };
        let is_csv_text = matches!(sql, Type::Array(_)) || scale.is_some() || *field.data_type() == UNCONSTRAINED;
        sql.element() == Type::Interval || (self == Self::Csv && is_csv_text)
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Parquet => "parquet",
            Self::Csv => "csv",
            Self::Ndjson => "ndjson",
        })
    }
}

/// The definition and progress of an export, stored as `_copy.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Manifest {
    query: String,
    format: Format,
    partition_by: Option<String>,
    /// The `AS OF` time of all reads, or `None` if the query reads a table without history.
    as_of: Option<String>,
    /// The row count of each completed file.
    files: BTreeMap<String, u64>,
    #[serde(rename = "is_whole")]
    is_complete: bool,
}

fn failed(error: impl fmt::Display) -> SqlError {
    SqlError::new(sqlstate::IO_ERROR, format!("could not access export file: {error}"))
}

/// The select items and the condition of a query over the rows of an export.
type Over = (Vec<SelectItem>, Option<Expr>);

/// A running export.
struct ExportJob<'a> {
    shared: &'a Shared,
    identity: &'a Identity,
    settings: &'a Arc<Mutex<Settings>>,
    export: &'a Export,
    store: Arc<dyn ObjectStore>,
    dir: Path,
    manifest: Manifest,
    /// The result columns, as Postgres would report them.
    fields: Vec<FieldRef>,
}

/// Runs or resumes an export, and returns its total number of rows.
pub(crate) async fn run(
    shared: &Shared,
    identity: &Identity,
    settings: &Arc<Mutex<Settings>>,
    export: &Export,
) -> Result<u64, SqlError> {
    if export.is_table {
        return shared.backend.publish(&identity.database, &export.target).await;
    }
    let (store, dir) = shared.backend.dir(&export.target)?;
    let existing = match store.get(&dir.clone().join(MANIFEST)).await {
        Ok(found) => {
            let text = found.bytes().await.map_err(failed)?;
            let read = serde_json::from_slice::<Manifest>(&text);
            Some(read.map_err(|error| {
                SqlError::new(sqlstate::IO_ERROR, format!("invalid {MANIFEST} in {:?}: {error}", export.target))
            })?)
        }
        Err(object_store::Error::NotFound { .. }) => None,
        Err(error) => return Err(failed(error)),
    };
    let requested = Manifest {
        query: export.text.clone(),
        format: export.format,
        partition_by: export.partition_by.clone(),
        as_of: None,
        files: BTreeMap::new(),
        is_complete: false,
    };
    let occupied = |contents: &str| {
        let message = format!("directory {:?} already contains {contents}", export.target);
        Err(SqlError::new(sqlstate::DUPLICATE_TABLE, message)
            .with_hint("specify a different directory, or remove this one"))
    };
    let is_resumed = existing.is_some();
    let manifest = match existing {
        Some(existing) if existing.is_complete => return occupied("a completed export"),
        Some(existing) if Manifest { as_of: None, files: BTreeMap::new(), ..existing.clone() } != requested => {
            return occupied("an unfinished export with a different query or options");
        }
        Some(existing) => existing,
        None => match store.list(Some(&dir)).next().await {
            Some(Ok(_)) => return occupied("other files"),
            Some(Err(error)) => return Err(failed(error)),
            None => requested,
        },
    };
    let mut job = ExportJob { shared, identity, settings, export, store, dir, manifest, fields: Vec::new() };
    if job.manifest.as_of.is_none() {
        job.manifest.files.clear();
        // In a transaction that holds a snapshot, the export reads that snapshot and cannot be resumed.
        let holds_snapshot = settings.lock().unwrap_or_else(PoisonError::into_inner).begin_query().is_some();
        if !holds_snapshot || export.as_of.is_some() {
            job.manifest.as_of = job.choose_as_of().await?;
        }
        job.write_manifest().await?;
    }
    // Without a time, the queries for the export's files must share one snapshot.
    let own_settings = Arc::new(Mutex::new(settings.lock().unwrap_or_else(PoisonError::into_inner).holding_snapshot()));
    job.settings = &own_settings;
    tracing::info!(dir = export.target, as_of = job.manifest.as_of, resumed = is_resumed, "export started");
    job.write_files().await?;
    job.manifest.is_complete = true;
    job.write_manifest().await?;
    Ok(job.manifest.files.values().sum())
}

impl ExportJob<'_> {
    /// Chooses the `AS OF` time of the export: the query's own, or else the current time. Returns `None` if the query
    /// reads a table without history.
    async fn choose_as_of(&self) -> Result<Option<String>, SqlError> {
        let own = &self.export.as_of;
        let moment = match own {
            Some(own) => Some(time_of(own, self.shared.backend.now_ms())?),
            None => self.shared.backend.snapshot_time_ms(&self.identity.database).await?,
        };
        let Some(moment) = moment else { return Ok(None) };
        let moment =
            DateTime::from_timestamp_millis(moment).unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true);
        if self.plan(None, Some(&moment)).await.is_err() && own.is_none() {
            self.plan(None, None).await?;
            return Ok(None);
        }
        Ok(Some(moment))
    }

    /// Plans the query at `as_of`. If `over` is given, plans these items and this condition over its rows instead.
    async fn plan(&self, over: Option<Over>, as_of: Option<&str>) -> Result<(Parsed, Planned), SqlError> {
        let is_whole = over.is_none();
        let mut query = self.export.query.clone();
        if let Some((items, filter)) = over {
            query = trees::select(items, trees::only(trees::derived(query, "copied", &[])), filter);
        }
        let parsed = Parsed::of(query)?.read_at(as_of.map(str::to_owned))?;
        let planned = plan::plan(self.shared, self.identity, self.settings, &parsed, true).await?;
        if is_whole {
            planned.check_complete()?;
        }
        Ok((parsed, planned))
    }

    async fn rows(&self, over: Option<Over>) -> Result<SendableRecordBatchStream, SqlError> {
        let (_, planned) = self.plan(over, self.manifest.as_of.as_deref()).await?;
        plan::execute(self.shared, planned).await
    }

    /// Writes the manifest.
    async fn write_manifest(&self) -> Result<(), SqlError> {
        let text = serde_json::to_vec_pretty(&self.manifest)
            .map_err(|error| SqlError::new(sqlstate::INTERNAL_ERROR, error.to_string()))?;
        let path = self.dir.clone().join(MANIFEST);
        self.store.put(&path, text.into()).await.map(|_| ()).map_err(failed)
    }

    async fn write_files(&mut self) -> Result<(), SqlError> {
        let Some((column, sql)) = self.column().await? else {
            let rows = self.rows(None).await?;
            return self.file(format!("part-0.{}", self.manifest.format), rows).await;
        };
        let matching = |condition: Expr| Some((vec![trees::wildcard()], Some(condition)));
        for day in self.days(&column).await? {
            let date = DateTime::from_timestamp_millis(day * DAY_MS).unwrap_or_default();
            let next = date + chrono::Duration::days(1);
            let name = format!("date={}/part-0.{}", date.format("%Y-%m-%d"), self.manifest.format);
            if self.manifest.files.contains_key(&name) {
                continue;
            }
            // Days are in UTC, whatever the session's time zone is.
            let (kind, offset) = if sql == Type::TimestampTz { (sql, "+00") } else { (Type::Timestamp, "") };
            let compare = |op: BinaryOperator, time: DateTime<Utc>| {
                let time = trees::text(&format!("{}{offset}", time.format("%Y-%m-%d 00:00:00")));
                trees::binary(trees::column(&column), op, trees::cast(time, kind))
            };
            let in_day = trees::binary(
                compare(BinaryOperator::GtEq, date),
                BinaryOperator::And,
                compare(BinaryOperator::Lt, next),
            );
            let rows = self.rows(matching(in_day)).await?;
            self.file(name, rows).await?;
        }
        // Rows with a null time go to Hive's default partition.
        let name = format!("date=__HIVE_DEFAULT_PARTITION__/part-0.{}", self.manifest.format);
        let rows = self.rows(matching(Expr::IsNull(Box::new(trees::column(&column))))).await?;
        self.file(name, rows).await
    }

    /// Returns the partitioning column and its type, if any, and records the result columns.
    async fn column(&mut self) -> Result<Option<(String, Type)>, SqlError> {
        let (parsed, planned) = self.plan(None, self.manifest.as_of.as_deref()).await?;
        self.fields = Columns::of_query(&planned.plan, &parsed).fields;
        let schema = planned.plan.schema().as_arrow();
        let name = self.manifest.partition_by.as_deref().unwrap_or(EVENT_TIME);
        match schema.field_with_name(name).map(|field| type_of_field(field).map_or(Type::Text, |(sql, _)| sql)) {
            Ok(sql @ (Type::Date | Type::Timestamp | Type::TimestampTz)) => Ok(Some((name.to_owned(), sql))),
            _ if self.manifest.partition_by.is_none() => Ok(None),
            Ok(sql) => {
                let message = format!("PARTITION_BY column {name:?} must be a timestamp or date, not {sql}");
                Err(SqlError::new(sqlstate::DATATYPE_MISMATCH, message))
            }
            Err(_) => {
                Err(SqlError::new(sqlstate::UNDEFINED_COLUMN, format!("PARTITION_BY column {name:?} does not exist")))
            }
        }
    }

    /// Returns the range of days that the rows span, in days since the Unix epoch.
    async fn days(&self, column: &str) -> Result<std::ops::Range<i64>, SqlError> {
        let bounds = ["min", "max"].map(|function| trees::call(function, vec![trees::column(column)]));
        let mut rows = self.rows(Some((trees::numbered(bounds), None))).await?;
        let Some(batch) = rows.next().await.transpose()? else { return Ok(0..0) };
        let day = |index: usize| -> Result<Option<i64>, SqlError> {
            let times = cast(batch.column(index), &DataType::Timestamp(TimeUnit::Millisecond, None))?;
            let times = times.as_primitive::<TimestampMillisecondType>();
            Ok(times.iter().next().flatten().map(|time| time.div_euclid(DAY_MS)))
        };
        let (Some(first), Some(last)) = (day(0)?, day(1)?) else { return Ok(0..0) };
        if last - first >= DAYS_MAX {
            let message = format!("{column:?} spans {} days; the limit for one export is {DAYS_MAX}", last - first + 1);
            return Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message));
        }
        Ok(first..last + 1)
    }

    /// Writes one file and records it in the manifest once it is complete. Writes nothing if there are no rows.
    async fn file(&mut self, name: String, mut rows: SendableRecordBatchStream) -> Result<(), SqlError> {
        let mut first = None;
        while let Some(batch) = rows.next().await.transpose()? {
            if batch.num_rows() > 0 {
                first = Some(batch);
                break;
            }
        }
        let Some(first) = first else { return Ok(()) };
        let stored = |(field, described): (&FieldRef, &FieldRef)| {
            let is_text = self.manifest.format.needs_text(described);
            let kind = zoned_type(&field.as_ref().clone().with_metadata(described.metadata().clone()));
            let kind = if is_text { DataType::Utf8 } else { portable_type(&kind) };
            field.as_ref().clone().with_name(described.name()).with_data_type(kind)
        };
        let fields: Vec<Field> = first.schema().fields().iter().zip(&self.fields).map(stored).collect();
        let schema = Arc::new(Schema::new(fields));
        let path = name.split('/').fold(self.dir.clone(), Path::join);
        let is_local = !self.export.target.contains("://");
        let check_capacity = || if is_local { self.shared.backend.check_capacity() } else { Ok(()) };
        check_capacity()?;
        let mut file = File::open(self.manifest.format, self.store.clone(), path, schema.clone())?;
        let mut count = first.num_rows() as u64;
        file.write(&self.stored(&schema, &first)?).await?;
        while let Some(batch) = rows.next().await.transpose()? {
            check_capacity()?;
            count += batch.num_rows() as u64;
            file.write(&self.stored(&schema, &batch)?).await?;
        }
        file.close().await?;
        self.manifest.files.insert(name, count);
        self.write_manifest().await
    }

    /// Converts a batch to the schema of its file.
    fn stored(&self, schema: &SchemaRef, batch: &RecordBatch) -> Result<RecordBatch, SqlError> {
        let zone = self.settings.lock().unwrap_or_else(PoisonError::into_inner).time_zone();
        let mut arrays: Vec<ArrayRef> = batch.columns().to_vec();
        for (array, field) in arrays.iter_mut().zip(&self.fields) {
            if self.manifest.format.needs_text(field)
                && let Some(texts) = Columns::as_text(&**array, type_of_field(field), &zone)?
            {
                *array = texts;
            }
        }
        conform(schema, &arrays, batch.num_rows())
    }
}

/// A file that is being written. It becomes visible only when it is closed.
enum File {
    Parquet(Box<AsyncArrowWriter<BufWriter>>),
    Csv { out: BufWriter, has_header: bool },
    Ndjson(BufWriter),
}

impl File {
    fn open(format: Format, store: Arc<dyn ObjectStore>, path: Path, schema: SchemaRef) -> Result<Self, SqlError> {
        Ok(match format {
            Format::Csv => Self::Csv { out: BufWriter::new(store, path), has_header: true },
            Format::Ndjson => Self::Ndjson(BufWriter::new(store, path)),
            Format::Parquet => {
                let properties = WriterProperties::builder().set_compression(Compression::ZSTD(ZstdLevel::default()));
                // Omit the Arrow schema and use only Parquet types, because not every reader supports Arrow's.
                let options =
                    ArrowWriterOptions::new().with_properties(properties.build()).with_skip_arrow_metadata(true);
                let out = BufWriter::new(store, path);
                let writer = AsyncArrowWriter::try_new_with_options(out, schema, options);
                Self::Parquet(Box::new(writer.map_err(failed)?))
            }
        })
    }

    async fn write(&mut self, batch: &RecordBatch) -> Result<(), SqlError> {
        match self {
            Self::Parquet(out) => {
                out.write(batch).await.map_err(failed)?;
                if out.in_progress_size() >= ROW_GROUP_BYTES_MAX {
                    out.flush().await.map_err(failed)?;
                }
            }
            Self::Csv { out, has_header } => {
                let mut text = Vec::new();
                csv::WriterBuilder::new().with_header(std::mem::take(has_header)).build(&mut text).write(batch)?;
                out.put(text.into()).await.map_err(failed)?;
            }
            Self::Ndjson(out) => {
                let mut lines = json::LineDelimitedWriter::new(Vec::new());
                lines.write(batch)?;
                lines.finish()?;
                out.put(lines.into_inner().into()).await.map_err(failed)?;
            }
        }
        Ok(())
    }

    async fn close(self) -> Result<(), SqlError> {
        match self {
            Self::Parquet(out) => {
                out.close().await.map_err(failed)?;
            }
            Self::Csv { mut out, .. } | Self::Ndjson(mut out) => out.shutdown().await.map_err(failed)?,
        }
        Ok(())
    }
}
