//! Chooses the rows that a commit removes, reading only the columns that identify an event.

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
    sync::Arc,
};

use arrow::{
    array::AsArray,
    compute::cast,
    datatypes::{DataType, Int64Type, TimeUnit, TimestampMillisecondType},
};
use bytes::Bytes;
use futures::{FutureExt, TryStreamExt, future::BoxFuture};
use iceberg::spec::{DataFileFormat, Literal, ManifestEntry, PrimitiveLiteral};
use object_store::{ObjectStore, ObjectStoreExt, path::Path};
use parquet::{
    arrow::{
        ParquetRecordBatchStreamBuilder, ProjectionMask, arrow_reader::ArrowReaderOptions,
        async_reader::AsyncFileReader,
    },
    errors::{ParquetError, Result as ParquetResult},
    file::metadata::{ParquetMetaData, ParquetMetaDataReader},
};
use roaring::RoaringTreemap;

use crate::{
    EVENT_TIME, Error, Result, Table,
    columns::{id_of, sources_of},
};

/// The source columns that identify an event.
const KEY_COLUMNS: [&str; 3] = ["player_id", "seq", EVENT_TIME];

/// The rows that a commit removes. It is valid only for the version of the table in which they were chosen.
#[derive(Debug, Default)]
pub struct Removal {
    /// The positions of the rows, by the URI of their file.
    pub(crate) rows: HashMap<String, RoaringTreemap>,
}

/// A data file of the table's current snapshot.
#[derive(Debug)]
pub struct TableFile {
    uri: String,
    bytes: u64,
    /// The number of rows.
    pub rows: u64,
}

impl Table {
    /// Returns the data files of the current snapshot, by days since the Unix epoch.
    ///
    /// # Errors
    /// [`Error::Foreign`] if the table has delete files, or data files of another format or partition spec.
    pub async fn files_by_day(&self) -> Result<BTreeMap<i64, Vec<TableFile>>> {
        let mut days: BTreeMap<i64, Vec<TableFile>> = BTreeMap::new();
        for manifest in self.manifests().await? {
            let is_ours = self.is_ours(&manifest)?;
            for entry in self.entries(&manifest).await?.into_iter().filter(ManifestEntry::is_alive) {
                let file = &entry.data_file;
                let (true, DataFileFormat::Parquet, [Some(Literal::Primitive(PrimitiveLiteral::Int(day)))]) =
                    (is_ours, file.file_format(), file.partition().fields())
                else {
                    return Err(Error::Foreign);
                };
                let uri = file.file_path().to_owned();
                let file = TableFile { uri, bytes: file.file_size_in_bytes(), rows: file.record_count() };
                days.entry(i64::from(*day)).or_default().push(file);
            }
        }
        Ok(days)
    }

    /// Adds the rows of `file` for which `is_removed` holds to `removal`.
    ///
    /// `is_removed` receives a row's player, sequence number and event time in Unix milliseconds. A row that lacks one
    /// of them is another writer's, and stays.
    ///
    /// # Errors
    /// [`Error::Foreign`] if the file lacks one of those columns, or a rewrite would lose a column of another writer.
    pub async fn choose_rows(
        &self,
        file: &TableFile,
        removal: &mut Removal,
        is_removed: &mut (dyn FnMut(&str, u64, i64) -> Result<bool> + Send),
    ) -> Result<()> {
        let Some(current) = &self.current else { return Ok(()) };
        let sources = sources_of(&current.metadata)?;
        let reader = RangeReader { store: self.store.clone(), path: self.path(&file.uri)?, bytes: file.bytes };
        let builder = ParquetRecordBatchStreamBuilder::new(reader).await?;

        // Other writers may rename and reorder fields, so only their ids identify them.
        let schema = builder.schema().clone();
        let ids: Vec<Option<i32>> = schema.fields().iter().map(|field| id_of(field)).collect();
        let mut indices = Vec::new();
        for name in KEY_COLUMNS {
            let id = sources.iter().find(|(_, source)| source.as_str() == name).map(|(id, _)| *id);
            indices.push(ids.iter().position(|found| found.is_some() && *found == id).ok_or(Error::Foreign)?);
        }
        let projection = ProjectionMask::roots(builder.parquet_schema(), indices.clone());
        let mut batches = builder.with_projection(projection).build()?;

        let mut removed = RoaringTreemap::new();
        let mut position = 0;
        while let Some(batch) = batches.try_next().await? {
            let column =
                |key: usize, data_type: DataType| cast(&batch[schema.field(indices[key]).name().as_str()], &data_type);
            let players = column(0, DataType::Utf8View)?;
            let seqs = column(1, DataType::Int64)?;
            let times = column(2, DataType::Timestamp(TimeUnit::Millisecond, None))?;
            let keys = players.as_string_view().iter().zip(seqs.as_primitive::<Int64Type>());
            for key in keys.zip(times.as_primitive::<TimestampMillisecondType>()) {
                if let ((Some(player), Some(seq)), Some(time_ms)) = key
                    && is_removed(player, seq.cast_unsigned(), time_ms)?
                {
                    removed.insert(position);
                }
                position += 1;
            }
        }
        if removed.is_empty() {
            return Ok(());
        }

        let table_schema = current.metadata.current_schema();
        let is_foreign = |id: i32| !sources.contains_key(&id) && table_schema.field_by_id(id).is_some();
        if ids.iter().any(|id| id.is_none_or(is_foreign)) {
            return Err(Error::Foreign);
        }
        removal.rows.insert(file.uri.clone(), removed);
        Ok(())
    }
}

/// Reads parts of a Parquet file whose size is `bytes`.
struct RangeReader {
    store: Arc<dyn ObjectStore>,
    path: Path,
    bytes: u64,
}

impl AsyncFileReader for RangeReader {
    fn get_bytes(&mut self, range: Range<u64>) -> BoxFuture<'_, ParquetResult<Bytes>> {
        async move {
            let bytes = self.store.get_range(&self.path, range).await;
            bytes.map_err(|error| ParquetError::External(Box::new(error)))
        }
        .boxed()
    }

    fn get_metadata<'a>(
        &'a mut self,
        _options: Option<&'a ArrowReaderOptions>,
    ) -> BoxFuture<'a, ParquetResult<Arc<ParquetMetaData>>> {
        let bytes = self.bytes;
        async move { ParquetMetaDataReader::new().load_and_finish(self, bytes).await.map(Arc::new) }.boxed()
    }
}
