//! Writes events to an Iceberg table, which Spark, DuckDB and other engines can read without Galoo.
//!
//! A [`Table`] is a directory in an object store and needs no catalog. As with Hadoop tables,
//! `metadata/v7.metadata.json` is version 7, and a writer commits atomically by creating version 8. Rows are stored
//! in Parquet files partitioned by day. A commit adds rows, and removes rows by rewriting their files, so readers need
//! no support for delete files. The same commit sets a table property that records the progress. Small manifests are
//! merged and old snapshots expire as the table's properties allow, so frequent commits do not accumulate snapshots and
//! manifests. Galoo does not compact data files.
//!
//! A commit writes data files, manifests, the metadata version and the version hint in that order, and deletes files
//! last. The table survives a power loss if the store makes each write atomic and durable before it returns.
//!
//! The schema evolves by adding fields and widening types: integers to floats, and anything else to text. Iceberg does
//! not support these promotions, so the files that hold values of the old type are rewritten.
//!
//! The format is version 2 of <https://iceberg.apache.org/spec/>. Other writers may compact the table, delete rows and
//! add columns concurrently, but a rewrite can fail after they have deleted rows or added columns. This crate knows
//! nothing about shards: the caller defines the rows and decides which are new and which are removed.

mod columns;
mod commit;
mod expiry;
mod files;
mod removal;
mod rewrite;
mod timestamps;

use std::{error, sync::Arc};

use arrow::{datatypes::Schema, error::ArrowError, record_batch::RecordBatch};
use futures::{Stream, StreamExt, TryStreamExt};
use iceberg::spec::TableMetadata;
use object_store::{ObjectStore, ObjectStoreExt, path::Path};
use parquet::errors::ParquetError;

use crate::{columns::Columns, files::DataFileWriter};
pub use crate::{
    columns::PROPERTY,
    removal::{Removal, TableFile},
};

/// Returns how many days can be written concurrently for a table with `columns` columns, from 1 to 32.
///
/// Each day has an open file, and each column of an open file uses memory.
pub fn days_at_once(columns: usize) -> usize {
    (COLUMNS_AT_ONCE / columns.max(1)).clamp(1, 32)
}

/// Target for the total number of columns across all open files.
const COLUMNS_AT_ONCE: usize = 2_000;
/// The column by which files are partitioned into days.
const EVENT_TIME: &str = "event_time";

/// Why a table cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An object store operation failed.
    #[error(transparent)]
    Store(#[from] object_store::Error),
    /// The table's Iceberg metadata is invalid.
    #[error("invalid table metadata: {0}")]
    Metadata(#[from] iceberg::Error),
    /// The JSON in the table's metadata is invalid.
    #[error("invalid table metadata: {0}")]
    Json(#[from] serde_json::Error),
    /// A data file cannot be read or written.
    #[error("cannot read or write a data file: {0}")]
    Parquet(#[from] ParquetError),
    /// The rows cannot be converted to the table's schema.
    #[error("cannot convert rows to the table's schema: {0}")]
    Arrow(#[from] ArrowError),
    /// The source of the rows failed, or a row is invalid.
    #[error(transparent)]
    Rows(Box<dyn error::Error + Send + Sync>),
    /// Another writer committed first. The table was not changed by this commit.
    #[error("the table was changed concurrently by another writer")]
    Conflict,
    /// The directory has metadata files written by a catalog, so the current version cannot be determined.
    #[error("tables managed by a catalog are not supported: found {0}")]
    Catalog(String),
    /// Another writer added a file outside the table's directory.
    #[error("the table references a file outside its directory: {0}")]
    Outside(String),
    /// A column must be widened, but its files cannot be rewritten because another writer changed the table.
    #[error("cannot widen column {0:?}: another writer has deleted rows, added columns or changed the partitioning")]
    Changed(String),
    /// Rows must be removed, but their files cannot be rewritten because another writer changed the table.
    #[error("cannot remove rows: another writer has added delete files, or changed the columns or the partitioning")]
    Foreign,
    /// The rows have no event time, or another writer removed that column or the partition spec by day.
    #[error("the table is not partitioned by the day of event_time")]
    Days,
    /// The commit may or may not have succeeded.
    #[error("the outcome of the commit is unknown: {0}")]
    Unknown(object_store::Error),
}

/// The result of a table operation.
pub type Result<T> = std::result::Result<T, Error>;

/// An Iceberg table in a directory of an object store.
pub struct Table {
    store: Arc<dyn ObjectStore>,
    dir: Path,
    /// The directory's URI, as readers refer to it.
    location: String,
    current: Option<Version>,
    /// The latest time by which a commit judges the age of snapshots, in Unix milliseconds.
    expiry_time_ms: i64,
}

/// A numbered version of the table's metadata.
struct Version {
    number: u64,
    metadata: TableMetadata,
}

impl Table {
    /// Opens the table in `dir`, whose URI is `location`. The table need not exist yet.
    pub async fn open(store: Arc<dyn ObjectStore>, dir: Path, location: &str) -> Result<Self> {
        let mut table = Self {
            store,
            dir,
            location: location.trim_end_matches('/').to_owned(),
            current: None,
            expiry_time_ms: i64::MAX,
        };
        if let Some(number) = table.newest().await? {
            let text = table.store.get(&table.version_path(number)).await?.bytes().await?;
            let metadata = timestamps::parse(&text)?;
            table.current = Some(Version { number, metadata });
            table.hint(number).await;
        }
        Ok(table)
    }

    /// Makes commits judge the age of snapshots by `time_ms` if that is before their own time, as after a clock jump.
    pub fn limit_expiry(&mut self, time_ms: i64) {
        self.expiry_time_ms = time_ms;
    }

    /// Returns whether the table has not been created yet.
    pub fn is_new(&self) -> bool {
        self.current.is_none()
    }

    /// Returns the value of a table property.
    pub fn property(&self, name: &str) -> Option<&str> {
        self.current.as_ref()?.metadata.properties().get(name).map(String::as_str)
    }

    /// Adds `rows`, applies `removal` and sets a table property in one atomic commit. Returns the number of added rows.
    ///
    /// Every row must have an event time. Rows that span more than [`days_at_once`] days should arrive in consecutive
    /// windows of that many days, which produces fewer files.
    ///
    /// A field of `schema` may name, under the metadata key [`PROPERTY`], the member of the `properties` column that it
    /// holds.
    ///
    /// `now_ms` must come from a trusted clock. Timestamps of earlier commits that lie in its future are reset to it.
    ///
    /// # Errors
    /// After any error except [`Error::Unknown`], the table is unchanged.
    pub async fn update<S>(
        &mut self,
        schema: &Schema,
        rows: S,
        removal: &Removal,
        property: (&str, String),
        now_ms: i64,
    ) -> Result<u64>
    where
        S: Stream<Item = Result<RecordBatch>> + Send,
    {
        if let Some(current) = &mut self.current {
            timestamps::reset_future(&mut current.metadata, now_ms)?;
        }
        let columns = Columns::of(self.current.as_ref().map(|current| &current.metadata), schema)?;
        let (mut begun, mut count) = (Vec::new(), 0);
        let mut files = DataFileWriter::new(self, &columns, &mut begun)?;
        let written = async {
            let mut rows = std::pin::pin!(rows);
            while let Some(batch) = rows.next().await.transpose()? {
                count += batch.num_rows() as u64;
                files.write(&columns.conform(&batch)?).await?;
            }
            let replaced = self.rewrite(&columns, removal, &mut files).await?;
            Ok((files.close().await?, replaced))
        };
        let changed = match written.await {
            Ok((added, replaced)) => self.commit(&columns, added, &replaced, property, now_ms, &mut begun).await,
            Err(error) => {
                files.abandon().await;
                Err(error)
            }
        };
        match changed {
            Ok(version) => {
                self.current = Some(version);
                Ok(count)
            }
            Err(error) => {
                if !matches!(error, Error::Unknown(_)) {
                    self.delete(&begun).await;
                }
                Err(error)
            }
        }
    }

    /// Returns the number of the newest metadata version, or `None` if there is no table.
    async fn newest(&self) -> Result<Option<u64>> {
        let names = self.store.list(Some(&self.dir.clone().join("metadata"))).map_ok(|found| found.location);
        let names: Vec<Path> = names.try_collect().await?;
        let mut newest = None;
        for path in &names {
            let Some(name) = path.filename().and_then(|name| name.strip_suffix(".metadata.json")) else { continue };
            // Other writers stage a version under an unnumbered name. Catalogs number theirs as `00001-...`.
            let is_number = |text: &str| text.len() >= 5 && text.bytes().all(|byte| byte.is_ascii_digit());
            if name.split_once('-').is_some_and(|(number, _)| is_number(number)) {
                return Err(Error::Catalog(path.to_string()));
            }
            newest = newest.max(name.strip_prefix('v').and_then(|number| number.parse::<u64>().ok()));
        }
        Ok(newest)
    }

    /// Writes the version hint that points readers to the newest version. A failure is only logged, because the next
    /// open or commit writes the hint again.
    async fn hint(&self, number: u64) {
        let hint = self.dir.clone().join("metadata").join("version-hint.text");
        if let Err(error) = self.store.put(&hint, number.to_string().into()).await {
            tracing::warn!(%hint, %error, "failed to write the Iceberg version hint; readers may see an old version");
        }
    }

    fn version_path(&self, number: u64) -> Path {
        self.dir.clone().join("metadata").join(format!("v{number}.metadata.json"))
    }

    /// Returns the URI of a file, given its path relative to the table's directory.
    fn uri(&self, relative: &str) -> String {
        format!("{}/{relative}", self.location)
    }

    /// Converts a URI from the table's metadata to an object store path. Other writers may use another scheme.
    fn path(&self, uri: &str) -> Result<Path> {
        let relative = bare(uri).strip_prefix(bare(&self.location)).and_then(|relative| relative.strip_prefix('/'));
        let relative = relative.ok_or_else(|| Error::Outside(uri.to_owned()))?;
        Ok(relative.split('/').fold(self.dir.clone(), Path::join))
    }

    /// Deletes unreferenced files. A failure is only logged, because a leftover file is harmless.
    async fn delete(&self, uris: &[String]) {
        for path in uris.iter().filter_map(|uri| self.path(uri).ok()) {
            match self.store.delete(&path).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => {
                    tracing::warn!(%path, %error, "failed to delete an unreferenced Iceberg file");
                }
            }
        }
    }
}

/// Strips the scheme from a URI, so that `file:/x`, `file:///x` and `/x` compare equal, as do `s3://x` and `s3a://x`.
fn bare(uri: &str) -> &str {
    let rest = uri.split_once(':').filter(|(scheme, _)| !scheme.contains('/')).map_or(uri, |(_, rest)| rest);
    rest.trim_start_matches('/')
}

#[cfg(test)]
mod tests {
    use arrow::array::{Array, AsArray, Float64Array, Int64Array, StringArray, TimestampMillisecondArray};
    use iceberg::spec::ManifestEntry;
    use object_store::local::LocalFileSystem;
    use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;

    use super::*;

    mod history;
    mod removal;

    const DAY_MS: i64 = 86_400_000;

    struct Fixture {
        dir: tempfile::TempDir,
        now_ms: i64,
    }

    impl Fixture {
        async fn open(&self) -> Table {
            let store = LocalFileSystem::new_with_prefix(self.dir.path()).expect("a directory");
            Table::open(Arc::new(store), Path::from("game/events"), "file:///lake/game/events").await.expect("opens")
        }

        /// Appends one event per day, each with a level.
        async fn add(&mut self, days: std::ops::Range<i64>, levels: impl Array + 'static) -> Result<u64> {
            self.add_to(self.open().await, days, levels).await
        }

        async fn add_to(
            &mut self,
            mut table: Table,
            days: std::ops::Range<i64>,
            levels: impl Array + 'static,
        ) -> Result<u64> {
            let times = TimestampMillisecondArray::from_iter_values(days.map(|day| day * DAY_MS + 5));
            let columns: [(&str, Arc<dyn Array>); 2] = [(EVENT_TIME, Arc::new(times)), ("level", Arc::new(levels))];
            let rows =
                RecordBatch::try_from_iter_with_nullable(columns.map(|(name, array)| (name, array, name == "level")));
            let rows = rows.expect("rows");
            self.now_ms += 1;
            let (schema, rows) = (rows.schema(), futures::stream::iter([Ok(rows)]));
            table.update(&schema, rows, &Removal::default(), ("galoo.seq", self.now_ms.to_string()), self.now_ms).await
        }

        async fn files(&self) -> Vec<ManifestEntry> {
            let (table, mut all) = (self.open().await, Vec::new());
            for manifest in table.manifests().await.expect("manifests") {
                all.extend(
                    table.entries(&manifest).await.expect("entries").into_iter().filter(ManifestEntry::is_alive),
                );
            }
            all
        }

        /// Returns the levels of all rows, formatted according to their column's type, sorted.
        async fn levels(&self) -> Vec<String> {
            let (table, mut levels) = (self.open().await, Vec::new());
            for file in self.files().await {
                let bytes = table.fetch(file.file_path()).await.expect("a file");
                for batch in ParquetRecordBatchReaderBuilder::try_new(bytes).expect("Parquet").build().expect("rows") {
                    let batch = batch.expect("rows");
                    let texts =
                        arrow::compute::cast(&batch["level"], &arrow::datatypes::DataType::Utf8).expect("texts");
                    levels.extend(texts.as_string::<i32>().iter().map(|text| text.unwrap_or("-").to_owned()));
                }
            }
            levels.sort();
            levels
        }

        /// Counts the files under the directory whose names end with `kind`.
        fn on_disk(&self, kind: &str) -> usize {
            let mut dirs = vec![self.dir.path().to_owned()];
            let mut found = Vec::new();
            while let Some(dir) = dirs.pop() {
                for entry in std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path()) {
                    match entry.is_dir() {
                        true => dirs.push(entry),
                        false => found.push(entry),
                    }
                }
            }
            found.iter().filter(|path| path.to_string_lossy().ends_with(kind)).count()
        }
    }

    #[tokio::test]
    async fn widening_a_type_rewrites_all_rows_and_old_files_expire() {
        let mut world = Fixture { dir: tempfile::tempdir().expect("a directory"), now_ms: 100 * DAY_MS };
        assert_eq!(world.add(1..4, Int64Array::from_iter_values(1..4)).await.expect("added"), 3);
        assert_eq!(world.add(3..4, Int64Array::from_iter([None])).await.expect("added"), 1);
        assert_eq!(
            (world.levels().await, world.on_disk(".parquet")),
            (["-", "1", "2", "3"].map(str::to_owned).to_vec(), 4)
        );
        assert_eq!(world.open().await.property("galoo.seq"), Some((world.now_ms).to_string().as_str()));
        assert_eq!(world.add(5..6, Float64Array::from(vec![0.5])).await.expect("added"), 1);
        assert_eq!(world.levels().await, ["-", "0.5", "1.0", "2.0", "3.0"]);
        // The file that has only nulls was not rewritten.
        assert_eq!((world.files().await.len(), world.on_disk(".parquet")), (5, 8));
        assert_eq!(world.add(5..6, StringArray::from(vec!["six"])).await.expect("added"), 1);
        assert_eq!(world.add(5..6, Int64Array::from(vec![7])).await.expect("added"), 1);
        assert_eq!(world.levels().await, ["-", "0.5", "1.0", "2.0", "3.0", "7", "six"]);
        world.now_ms += 6 * DAY_MS;
        world.add(7..8, Int64Array::from(vec![8])).await.expect("added");
        world.now_ms += 6 * DAY_MS;
        world.add(7..8, Int64Array::from(vec![9])).await.expect("added");
        assert_eq!(world.files().await.len(), world.on_disk(".parquet"), "something is left of what was replaced");
        assert_eq!(world.levels().await.len(), 9);
    }

    #[tokio::test]
    async fn a_clock_jump_expires_no_snapshot() {
        let mut world = Fixture { dir: tempfile::tempdir().expect("a directory"), now_ms: 100 * DAY_MS };
        for _ in 0..3 {
            world.add(1..2, Int64Array::from(vec![1])).await.expect("added");
        }
        let before_jump_ms = world.now_ms;
        world.now_ms += 20 * DAY_MS;
        let snapshots = |table: &Table| table.current.as_ref().expect("exists").metadata.snapshots().count();
        for (expiry_time_ms, keeps_all) in [(before_jump_ms, true), (i64::MAX, false)] {
            let mut table = world.open().await;
            let before = snapshots(&table);
            table.limit_expiry(expiry_time_ms);
            world.add_to(table, 1..2, Int64Array::from(vec![1])).await.expect("added");
            assert_eq!(snapshots(&world.open().await) > before, keeps_all);
        }
    }

    #[test]
    fn equivalent_uris_have_the_same_bare_location() {
        for uri in ["file:///lake/x/a", "file:/lake/x/a", "/lake/x/a"] {
            assert_eq!(bare(uri), "lake/x/a");
        }
        assert_eq!((bare("s3a://b/x"), bare("/a:b/c")), ("b/x", "a:b/c"));
    }

    #[tokio::test]
    async fn table_metadata_stays_bounded_over_many_commits() {
        let mut world = Fixture { dir: tempfile::tempdir().expect("a directory"), now_ms: 100 * DAY_MS };
        for _ in 0..230 {
            world.now_ms += DAY_MS / 12;
            world.add(1..2, Int64Array::from(vec![1])).await.expect("added");
        }
        let manifests = world.open().await.manifests().await.expect("manifests").len();
        assert!(manifests < 100, "{manifests}");
        assert_eq!((world.files().await.len(), world.levels().await.len()), (230, 230));
        let (metadata, avro) = (world.on_disk(".json"), world.on_disk(".avro"));
        assert!(metadata <= 101 && avro < 260, "{metadata} versions, {avro} manifests and lists");
    }

    #[tokio::test]
    async fn a_conflicting_commit_fails_and_leaves_no_files() {
        let mut world = Fixture { dir: tempfile::tempdir().expect("a directory"), now_ms: 100 * DAY_MS };
        world.add(1..2, Int64Array::from(vec![1])).await.expect("added");
        let mut late = world.open().await;
        world.add(1..2, Int64Array::from(vec![2])).await.expect("added");
        let times = TimestampMillisecondArray::from(vec![5]);
        let rows = RecordBatch::try_from_iter([(EVENT_TIME, Arc::new(times) as Arc<dyn Array>)]).expect("rows");
        let (schema, rows) = (rows.schema(), futures::stream::iter([Ok(rows)]));
        let refused = late.update(&schema, rows, &Removal::default(), ("galoo.seq", String::new()), world.now_ms).await;
        assert!(matches!(refused, Err(Error::Conflict)), "{refused:?}");
        assert_eq!((world.levels().await, world.on_disk(".parquet")), (vec!["1".to_owned(), "2".to_owned()], 2));
    }
}
