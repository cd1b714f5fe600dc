//! Data files: Parquet, none with rows of two days.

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

/// A file that is larger is closed, and another one begun.
const FILE_BYTES_MAX: usize = 256 << 20;
/// Bytes of rows of one file that are held until they are written.
const ROW_GROUP_BYTES_MAX: usize = 64 << 20;
/// Bytes that are written to the store at a time.
const PART_BYTES: usize = 8 << 20;
/// Bytes that all open files hold; beyond it the one that holds most is closed.
const HELD_BYTES_MAX: usize = 256 << 20;
const DAY_MICROS: i64 = 86_400_000_000;

/// Writes data files, one for each day at a time.
pub(crate) struct DataFileWriter<'a> {
    table: &'a Table,
    columns: &'a Columns,
    /// How they are cut.
    spec: i32,
    /// By day since 1970.
    open: BTreeMap<i32, OpenFile>,
    written: Vec<DataFile>,
    /// URIs of all that were begun.
    begun: &'a mut Vec<String>,
}

struct OpenFile {
    uri: String,
    writer: AsyncArrowWriter<BufWriter>,
}

impl OpenFile {
    /// Bytes that it holds, about.
    fn held(&self) -> usize {
        self.writer.memory_size() + self.writer.bytes_written().min(PART_BYTES)
    }
}

impl<'a> DataFileWriter<'a> {
    /// Notes each file that it begins.
    pub(crate) fn new(table: &'a Table, columns: &'a Columns, begun: &'a mut Vec<String>) -> Result<Self> {
        let spec = table.days()?.map_or(0, |spec| spec.spec_id());
        Ok(Self { table, columns, spec, open: BTreeMap::new(), written: Vec::new(), begun })
    }

    /// Writes rows that have the table's columns.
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
        while self.open.values().map(OpenFile::held).sum::<usize>() > HELD_BYTES_MAX {
            let largest = self.open.iter().max_by_key(|(_, open)| open.held()).map(|(day, _)| *day);
            self.end(largest.unwrap_or_default()).await?;
        }
        Ok(())
    }

    async fn write_day(&mut self, day: i32, rows: &RecordBatch) -> Result<()> {
        if !self.open.contains_key(&day) {
            // Most rows of an earlier day have come.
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
        // Types are Parquet's own: not every reader knows Arrow's.
        let options = ArrowWriterOptions::new().with_properties(properties).with_skip_arrow_metadata(true);
        self.begun.push(uri.clone());
        let out = BufWriter::with_capacity(self.table.store.clone(), self.table.path(&uri)?, PART_BYTES);
        let writer = AsyncArrowWriter::try_new_with_options(out, self.columns.arrow.clone(), options)?;
        Ok(OpenFile { uri, writer })
    }

    /// Ends the file of a day.
    async fn end(&mut self, day: i32) -> Result<()> {
        let Some(OpenFile { uri, mut writer }) = self.open.remove(&day) else { return Ok(()) };
        let metadata = writer.finish().await?;
        let bytes = writer.bytes_written() as u64;
        self.written.push(self.describe(&metadata, day, uri, bytes)?);
        Ok(())
    }

    /// Ends all files, and returns what the table says of each.
    pub(crate) async fn close(&mut self) -> Result<Vec<DataFile>> {
        let days: Vec<_> = self.open.keys().copied().collect();
        for day in days {
            self.end(day).await?;
        }
        Ok(std::mem::take(&mut self.written))
    }

    /// Gives up all files that are not whole.
    pub(crate) async fn abandon(&mut self) {
        for OpenFile { uri, writer } in std::mem::take(&mut self.open).into_values() {
            if let Err(error) = writer.into_inner().abort().await {
                tracing::debug!(uri, %error, "failed to abort the upload of an Iceberg data file");
            }
        }
    }

    /// What the table says of a file, so that readers need not open it.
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
                // Of properties, which most readers do not look for, bounds would take more than they spare.
                if let (true, Some((low, high))) =
                    (field.required, bounds(field.field_type.as_primitive_type(), statistics))
                {
                    let low = least.remove(&field.id).filter(|known| *known < low).unwrap_or(low);
                    least.insert(field.id, low);
                    let high = most.remove(&field.id).filter(|known| *known > high).unwrap_or(high);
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
