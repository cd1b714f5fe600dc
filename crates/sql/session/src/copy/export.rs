//! `COPY (query) TO 'directory'`: exports query results as files, to the node's disk or to an object store.
//!
//! Rows are partitioned by the day of the `PARTITION_BY` column, or else of `event_time` if the query has it, in Hive
//! layout (`date=2026-05-01/part-0.parquet`). The manifest, `_copy.json`, records the query, the `AS OF` time at which
//! the game is read, and every completed file. Repeating the statement resumes an interrupted export at the same `AS
//! OF` time. An export of tables without history (rollups, system tables) restarts from the beginning instead. A
//! completed export is never overwritten.
//!
//! The query is planned once. If a filter on the day reaches all of its scans of events, it runs once for each day
//! that has rows, a few days at a time. Otherwise it runs once, sorted by day.
//!
//! The store makes each file durable before the manifest lists it, and aborts the upload of a file that is dropped
//! before it is closed.

mod file;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

use chrono::{DateTime, SecondsFormat};
use datafusion::{
    arrow::{
        array::{Array, ArrayRef, RecordBatch},
        compute::partition,
        datatypes::{DataType, Field, FieldRef, Schema, SchemaRef},
    },
    execution::SendableRecordBatchStream,
    sql::sqlparser::ast::Query,
};
use futures::{StreamExt, TryStreamExt, stream};
use galoo_pgtypes::{
    Type,
    arrow::{UNCONSTRAINED, type_of_field},
    sqlstate,
};
use galoo_query::by_day::{ByDay, days_of};
use object_store::{ObjectStore, ObjectStoreExt, path::Path};
use serde::{Deserialize, Serialize};

use self::file::File;
use crate::{
    Shared, SqlError,
    columns::{Columns, conform, portable_type, zoned_type},
    parse::{Parsed, query::time_of},
    plan::{self, Planned},
    session::{Identity, Settings},
};

/// The file name of the manifest in the export directory.
const MANIFEST: &str = "_copy.json";
/// Maximum number of days that are written at once. Each buffers a row group and a part of its upload.
const DAYS_AT_ONCE_MAX: usize = 4;
/// Maximum number of files of one export. The manifest lists them all, and is written again after each.
const FILES_MAX: usize = 20_000;
const DAY_SECONDS: i64 = 86_400;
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

/// A running export.
struct ExportJob<'a> {
    shared: &'a Shared,
    identity: &'a Identity,
    settings: &'a Arc<Mutex<Settings>>,
    export: &'a Export,
    store: Arc<dyn ObjectStore>,
    dir: Path,
    /// The lock is held while the manifest is written, so that an older one never replaces a newer one.
    manifest: tokio::sync::Mutex<Manifest>,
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
    let mut as_of = manifest.as_of.clone();
    let manifest = manifest.into();
    let mut job = ExportJob { shared, identity, settings, export, store, dir, manifest, fields: Vec::new() };
    if as_of.is_none() {
        // In a transaction that holds a snapshot, the export reads that snapshot and cannot be resumed.
        let holds_snapshot = settings.lock().unwrap_or_else(PoisonError::into_inner).begin_query().is_some();
        if !holds_snapshot || export.as_of.is_some() {
            as_of = job.choose_as_of().await?;
        }
        let start_again = |manifest: &mut Manifest| {
            manifest.files.clear();
            manifest.as_of.clone_from(&as_of);
        };
        job.change_manifest(start_again).await?;
    }
    // Without a time, the queries for the export's files must share one snapshot.
    let own_settings = Arc::new(Mutex::new(settings.lock().unwrap_or_else(PoisonError::into_inner).holding_snapshot()));
    job.settings = &own_settings;
    tracing::info!(dir = export.target, as_of, resumed = is_resumed, "export started");
    job.write_files(as_of.as_deref()).await?;
    job.change_manifest(|manifest| manifest.is_complete = true).await?;
    Ok(job.manifest.into_inner().files.values().sum())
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
        if self.plan(Some(&moment)).await.is_err() && own.is_none() {
            self.plan(None).await?;
            return Ok(None);
        }
        Ok(Some(moment))
    }

    /// Plans the query at `as_of`.
    async fn plan(&self, as_of: Option<&str>) -> Result<(Parsed, Planned), SqlError> {
        let parsed = Parsed::of(self.export.query.clone())?.read_at(as_of.map(str::to_owned))?;
        let planned = plan::plan(self.shared, self.identity, self.settings, &parsed, true).await?;
        planned.check_complete()?;
        Ok((parsed, planned))
    }

    /// Changes the manifest, and writes it.
    async fn change_manifest(&self, change: impl FnOnce(&mut Manifest) + Send) -> Result<(), SqlError> {
        let mut manifest = self.manifest.lock().await;
        change(&mut manifest);
        let text = serde_json::to_vec_pretty(&*manifest)
            .map_err(|error| SqlError::new(sqlstate::INTERNAL_ERROR, error.to_string()))?;
        let path = self.dir.clone().join(MANIFEST);
        self.store.put(&path, text.into()).await.map(|_| ()).map_err(failed)
    }

    async fn write_files(&mut self, as_of: Option<&str>) -> Result<(), SqlError> {
        let (parsed, planned) = self.plan(as_of).await?;
        self.fields = Columns::of_query(&planned.plan, &parsed).fields;
        let Some(column) = self.column(planned.plan.schema().as_arrow())? else {
            let last = self.write_rows(plan::execute(self.shared, planned).await?, None).await?;
            return self.record(last).await;
        };
        let shared = self.shared;
        let rows = |plan| plan::execute(shared, planned.derived(plan));
        let by_day = ByDay::new(planned.plan.clone(), column);
        if !by_day.prunes_days(planned.session())? {
            let last = self.write_rows(rows(by_day.sorted()?).await?, Some(column)).await?;
            return self.record(last).await;
        }

        let mut days = BTreeSet::new();
        let mut found = rows(by_day.days()?).await?;
        while let Some(batch) = found.next().await.transpose()? {
            days.extend(&days_of(batch.column(0))?);
        }
        drop(found);
        check_file_count(days.len())?;

        let job = &*self;
        let written = job.manifest.lock().await.files.clone();
        days.retain(|day| !written.contains_key(&job.name_of(*day)));
        let by_day = &by_day;
        let rows = &rows;
        let mut writes = Vec::new();
        for day in days {
            writes.push(async move { job.write_rows(rows(by_day.of_day(day)?).await?, Some(column)).await });
        }
        // One day more than there are partitions keeps the cores busy while a file is synced.
        let at_once = DAYS_AT_ONCE_MAX.min(planned.session().config().target_partitions() + 1);
        // The files are recorded in order, so a day that fails does not discard the days before it.
        stream::iter(writes).buffered(at_once).try_for_each(|file| job.record(file)).await
    }

    /// Returns the position of the partitioning column, if there is one.
    fn column(&self, schema: &Schema) -> Result<Option<usize>, SqlError> {
        let name = self.export.partition_by.as_deref().unwrap_or(EVENT_TIME);
        let type_of = |field| type_of_field(field).map_or(Type::Text, |(sql, _)| sql);
        match schema.column_with_name(name).map(|(position, field)| (position, type_of(field))) {
            Some((position, Type::Date | Type::Timestamp | Type::TimestampTz)) => Ok(Some(position)),
            _ if self.export.partition_by.is_none() => Ok(None),
            Some((_, sql)) => {
                let message = format!("PARTITION_BY column {name:?} must be a timestamp or date, not {sql}");
                Err(SqlError::new(sqlstate::DATATYPE_MISMATCH, message))
            }
            None => {
                Err(SqlError::new(sqlstate::UNDEFINED_COLUMN, format!("PARTITION_BY column {name:?} does not exist")))
            }
        }
    }

    /// Returns the name of a day's file. Rows with a null time go to Hive's default partition.
    fn name_of(&self, day: Option<i32>) -> String {
        let date = day.and_then(|day| DateTime::from_timestamp(i64::from(day) * DAY_SECONDS, 0));
        let date = date.map_or("__HIVE_DEFAULT_PARTITION__".to_owned(), |date| date.format("%Y-%m-%d").to_string());
        format!("date={date}/part-0.{}", self.export.format)
    }

    /// Writes rows to one file, or to one for each day of `column`, by which they must be grouped. It skips the files
    /// that the manifest has, and writes nothing if there are no rows. The caller must record the last file.
    async fn write_rows(
        &self,
        mut rows: SendableRecordBatchStream,
        column: Option<usize>,
    ) -> Result<Option<ClosedFile>, SqlError> {
        let mut open: Option<OpenFile> = None;
        while let Some(batch) = rows.next().await.transpose()? {
            let mut parts = Vec::new();
            match column {
                Some(column) => {
                    let days = days_of(batch.column(column))?;
                    for range in partition(&[Arc::new(days.clone())])?.ranges() {
                        let day = days.is_valid(range.start).then(|| days.value(range.start));
                        parts.push((self.name_of(day), batch.slice(range.start, range.len())));
                    }
                }
                None if batch.num_rows() == 0 => {}
                None => parts.push((format!("part-0.{}", self.export.format), batch)),
            }

            for (name, part) in parts {
                self.record(close(open.take_if(|open| open.name != name)).await?).await?;
                if open.is_none() && !self.lacks(&name).await? {
                    continue;
                }
                if !self.export.target.contains("://") {
                    self.shared.backend.check_capacity()?;
                }
                let mut current = open.take().map_or_else(|| self.open(name, part.schema_ref()), Ok)?;
                current.rows += part.num_rows() as u64;
                current.file = current.file.write(self.stored(&current.schema, &part)?).await?;
                open = Some(current);
            }
        }
        close(open).await
    }

    /// Returns whether a file has yet to be written, and fails if it would be one too many.
    async fn lacks(&self, name: &str) -> Result<bool, SqlError> {
        let files = &self.manifest.lock().await.files;
        if files.contains_key(name) { Ok(false) } else { check_file_count(files.len() + 1).map(|()| true) }
    }

    fn open(&self, name: String, rows: &Schema) -> Result<OpenFile, SqlError> {
        let stored = |(field, described): (&FieldRef, &FieldRef)| {
            let is_text = self.export.format.needs_text(described);
            let kind = zoned_type(&field.as_ref().clone().with_metadata(described.metadata().clone()));
            let kind = if is_text { DataType::Utf8 } else { portable_type(&kind) };
            field.as_ref().clone().with_name(described.name()).with_data_type(kind)
        };
        let fields: Vec<Field> = rows.fields().iter().zip(&self.fields).map(stored).collect();
        let schema = Arc::new(Schema::new(fields));
        let path = name.split('/').fold(self.dir.clone(), Path::join);
        let file = File::open(self.export.format, self.store.clone(), path, schema.clone())?;
        Ok(OpenFile { name, schema, file, rows: 0 })
    }

    /// Adds a file to the manifest.
    async fn record(&self, file: Option<ClosedFile>) -> Result<(), SqlError> {
        let Some(ClosedFile { name, rows }) = file else { return Ok(()) };
        self.change_manifest(|manifest| manifest.files.extend([(name, rows)])).await
    }

    /// Converts a batch to the schema of its file.
    fn stored(&self, schema: &SchemaRef, batch: &RecordBatch) -> Result<RecordBatch, SqlError> {
        let zone = self.settings.lock().unwrap_or_else(PoisonError::into_inner).time_zone();
        let mut arrays: Vec<ArrayRef> = batch.columns().to_vec();
        for (array, field) in arrays.iter_mut().zip(&self.fields) {
            if self.export.format.needs_text(field)
                && let Some(texts) = Columns::as_text(&**array, type_of_field(field), &zone)?
            {
                *array = texts;
            }
        }
        conform(schema, &arrays, batch.num_rows())
    }
}

fn check_file_count(count: usize) -> Result<(), SqlError> {
    let message = || format!("the rows have more than {FILES_MAX} different days, which is the limit for one export");
    if count > FILES_MAX { Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message())) } else { Ok(()) }
}

/// The file of the latest rows.
struct OpenFile {
    name: String,
    schema: SchemaRef,
    file: File,
    rows: u64,
}

/// A file that is complete and durable.
struct ClosedFile {
    name: String,
    rows: u64,
}

async fn close(open: Option<OpenFile>) -> Result<Option<ClosedFile>, SqlError> {
    let Some(OpenFile { name, file, rows, .. }) = open else { return Ok(None) };
    file.close().await?;
    Ok(Some(ClosedFile { name, rows }))
}
