//! Writes the Parquet data files. Each file holds rows of a single day.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use arrow::{
    array::{ArrayRef, AsArray, Int64Array},
    compute::{sort_to_indices, take_record_batch},
    datatypes::TimestampMicrosecondType,
    record_batch::RecordBatch,
};
use iceberg::spec::{
    DataContentType, DataFile, DataFileBuilder, DataFileFormat, Datum, Literal, PrimitiveType, Struct,
};
use object_store::buffered::BufWriter;
use parquet::{
    arrow::{AsyncArrowWriter, arrow_writer::ArrowWriterOptions},
    basic::{Compression, ZstdLevel},
    file::{metadata::ParquetMetaData, properties::WriterProperties, statistics::Statistics},
};
use uuid::Uuid;

use crate::{
    Error, Result, Table,
    columns::{Columns, DAY},
    days_at_once,
};

/// A file is closed once it reaches this size, and a new one is started.
const FILE_BYTES_MAX: usize = 256 << 20;
/// Maximum size of a row group, which is buffered in memory until it is written.
const ROW_GROUP_BYTES_MAX: usize = 64 << 20;
/// Size of one part of a multipart upload.
const PART_BYTES: usize = 8 << 20;
/// Memory limit for all open files. Above it, the file that buffers the most is closed.
const BUFFERED_BYTES_MAX: usize = 256 << 20;
const DAY_MICROS: i64 = 86_400_000_000;

/// Writes data files, with at most one open file per day.
pub(crate) struct DataFileWriter<'a> {
    table: &'a Table,
    columns: &'a Columns,
    /// The id of the partition spec.
    spec: i32,
    /// The open files, keyed by days since the Unix epoch.
    open: BTreeMap<i32, OpenFile>,
    written: Vec<DataFile>,
    /// The URIs of all files started, for cleanup after a failure.
    begun: &'a mut Vec<String>,
}

struct OpenFile {
    uri: String,
    writer: AsyncArrowWriter<BufWriter>,
}

impl OpenFile {
    /// Returns the approximate number of bytes buffered in memory.
    fn buffered_bytes(&self) -> usize {
        self.writer.memory_size() + self.writer.bytes_written().min(PART_BYTES)
    }
}

impl<'a> DataFileWriter<'a> {
    /// Creates a writer that records the URI of each file it starts in `begun`.
    pub(crate) fn new(table: &'a Table, columns: &'a Columns, begun: &'a mut Vec<String>) -> Result<Self> {
        let spec = table.days()?.map_or(0, |spec| spec.spec_id());
        Ok(Self { table, columns, spec, open: BTreeMap::new(), written: Vec::new(), begun })
    }

    /// Writes rows that already have the schema of the data files.
    pub(crate) async fn write(&mut self, rows: &RecordBatch) -> Result<()> {
        let times = rows.column(self.columns.time).as_primitive::<TimestampMicrosecondType>();
        let days: Int64Array = times.unary(|time| time.div_euclid(DAY_MICROS));
        let (mut days, mut rows) = (days.values().to_vec(), rows.clone());
        if !days.is_sorted() {
            let order = sort_to_indices(&(Arc::new(Int64Array::from(days.clone())) as ArrayRef), None, None)?;
            rows = take_record_batch(&rows, &order)?;
            days.sort_unstable();
        }
        let mut first = 0;
        while first < days.len() {
            let count = days[first..].partition_point(|day| *day == days[first]);
            let day = i32::try_from(days[first]).map_err(|_| Error::Rows("event time is out of range".into()))?;
            self.write_day(day, &rows.slice(first, count)).await?;
            first += count;
        }
        while self.open.values().map(OpenFile::buffered_bytes).sum::<usize>() > BUFFERED_BYTES_MAX {
            let largest = self.open.iter().max_by_key(|(_, open)| open.buffered_bytes()).map(|(day, _)| *day);
            self.end(largest.unwrap_or_default()).await?;
        }
        Ok(())
    }

    async fn write_day(&mut self, day: i32, rows: &RecordBatch) -> Result<()> {
        if !self.open.contains_key(&day) {
            // Close the earliest day first, since most of its rows have probably arrived.
            while self.open.len() >= days_at_once(self.columns.arrow.fields().len())
                && let Some(first) = self.open.first_key_value().map(|(day, _)| *day)
            {
                self.end(first).await?;
            }
            let begun = self.begin(day)?;
            self.open.insert(day, begun);
        }
        let Some(open) = self.open.get_mut(&day) else { return Ok(()) };
        open.writer.write(rows).await?;
        if open.writer.bytes_written() >= FILE_BYTES_MAX { self.end(day).await } else { Ok(()) }
    }

    fn begin(&mut self, day: i32) -> Result<OpenFile> {
        let uri = self.table.uri(&format!("data/{DAY}={}/{}.parquet", Datum::date(day), Uuid::new_v4()));
        let properties = WriterProperties::builder()
            .set_compression(Compression::ZSTD(ZstdLevel::default()))
            .set_max_row_group_bytes(Some(ROW_GROUP_BYTES_MAX))
            .build();
        // Omit the Arrow schema and use plain Parquet types, because not every reader understands Arrow's.
        let options = ArrowWriterOptions::new().with_properties(properties).with_skip_arrow_metadata(true);
        self.begun.push(uri.clone());
        let out = BufWriter::with_capacity(self.table.store.clone(), self.table.path(&uri)?, PART_BYTES);
        let writer = AsyncArrowWriter::try_new_with_options(out, self.columns.arrow.clone(), options)?;
        Ok(OpenFile { uri, writer })
    }

    /// Closes the open file of `day`, if any.
    async fn end(&mut self, day: i32) -> Result<()> {
        let Some(OpenFile { uri, mut writer }) = self.open.remove(&day) else { return Ok(()) };
        let metadata = writer.finish().await?;
        let bytes = writer.bytes_written() as u64;
        self.written.push(self.describe(&metadata, day, uri, bytes)?);
        Ok(())
    }

    /// Closes all open files.
    pub(crate) async fn end_all(&mut self) -> Result<()> {
        let days: Vec<_> = self.open.keys().copied().collect();
        for day in days {
            self.end(day).await?;
        }
        Ok(())
    }

    /// Closes all open files and returns the manifest metadata of every file written.
    pub(crate) async fn close(&mut self) -> Result<Vec<DataFile>> {
        self.end_all().await?;
        Ok(std::mem::take(&mut self.written))
    }

    /// Aborts the uploads of all open files.
    pub(crate) async fn abandon(&mut self) {
        for OpenFile { uri, writer } in std::mem::take(&mut self.open).into_values() {
            if let Err(error) = writer.into_inner().abort().await {
                tracing::debug!(uri, %error, "failed to abort the upload of an Iceberg data file");
            }
        }
    }

    /// Builds a file's manifest metadata, with the statistics that let readers skip the file.
    fn describe(&self, metadata: &ParquetMetaData, day: i32, uri: String, bytes: u64) -> Result<DataFile> {
        let schema = &self.columns.schema;
        let fields: Vec<_> = self.columns.ids().filter_map(|id| schema.field_by_id(id)).collect();
        let (mut values, mut nulls): (HashMap<i32, u64>, HashMap<i32, u64>) = Default::default();
        let (mut least, mut most): (HashMap<i32, Datum>, HashMap<i32, Datum>) = Default::default();
        let mut offsets = Vec::new();
        for group in metadata.row_groups() {
            offsets.push(group.column(0).byte_range().0.cast_signed());
            for (field, column) in fields.iter().zip(group.columns()) {
                *values.entry(field.id).or_default() += column.num_values().unsigned_abs();
                let Some(statistics) = column.statistics() else { continue };
                *nulls.entry(field.id).or_default() += statistics.null_count_opt().unwrap_or_default();
                // Record bounds only for required fields. Few readers filter on properties, so their bounds would cost
                // more than they save.
                if let (true, Some((low, high))) =
                    (field.required, bounds(field.field_type.as_primitive_type(), statistics))
                {
                    let low = least.remove(&field.id).filter(|bound| *bound < low).unwrap_or(low);
                    least.insert(field.id, low);
                    let high = most.remove(&field.id).filter(|bound| *bound > high).unwrap_or(high);
                    most.insert(field.id, high);
                }
            }
        }
        let built = DataFileBuilder::default()
            .content(DataContentType::Data)
            .file_path(uri)
            .file_format(DataFileFormat::Parquet)
            .partition(Struct::from_iter([Some(Literal::date(day))]))
            .partition_spec_id(self.spec)
            .record_count(metadata.file_metadata().num_rows().unsigned_abs())
            .file_size_in_bytes(bytes)
            .value_counts(values)
            .null_value_counts(nulls)
            .lower_bounds(least)
            .upper_bounds(most)
            .split_offsets(Some(offsets))
            .build();
        built.map_err(|error| Error::Rows(error.into()))
    }
}

fn bounds(of: Option<&PrimitiveType>, statistics: &Statistics) -> Option<(Datum, Datum)> {
    match (of?, statistics) {
        (PrimitiveType::Timestamp, Statistics::Int64(values)) => {
            Some((Datum::timestamp_micros(*values.min_opt()?), Datum::timestamp_micros(*values.max_opt()?)))
        }
        (PrimitiveType::Long, Statistics::Int64(values)) => {
            Some((Datum::long(*values.min_opt()?), Datum::long(*values.max_opt()?)))
        }
        (PrimitiveType::String, Statistics::ByteArray(values)) => {
            let text =
                |bytes: &parquet::data_type::ByteArray| std::str::from_utf8(bytes.data()).ok().map(Datum::string);
            Some((text(values.min_opt()?)?, text(values.max_opt()?)?))
        }
        _ => None,
    }
}
