//! Reads the rows of a Parquet file as JSON objects, a few at a time.
//!
//! Parquet is read from its end, so the decompressed input is first copied to a temporary file. Nulls are omitted,
//! timestamps become RFC 3339 strings, UUIDs get their usual spelling, and the keys of maps become strings. Binary
//! values stay bytes in state. In events they become text if they are UTF-8, and hexadecimal otherwise.

use std::{
    fmt::Display,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use arrow_array::{
    Array, StructArray,
    cast::AsArray,
    types::{Float32Type, Float64Type},
};
use arrow_json::writer::{Encoder, EncoderFactory, EncoderOptions, NullableEncoder, make_encoder};
use arrow_schema::{ArrowError, DataType, Field, FieldRef, Schema, TimeUnit};
use galoo_proto::{
    lossless,
    value::{Value, value::Kind},
};
use parquet::{
    arrow::arrow_reader::{
        ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder,
    },
    basic::{LogicalType, Type as PhysicalType},
    errors::ParquetError,
};

use super::Purpose;
use crate::{
    runs::Records,
    source::{LINE_HEAD_BYTES, Line, Source, SourceError},
};

/// Number of rows decoded at a time.
const BATCH_ROWS: usize = 256;

/// The rows of a Parquet file.
pub(super) struct Rows {
    name: String,
    batches: ParquetRecordBatchReader,
    /// For each leaf column of the file, whether it holds UUIDs.
    uuids: Vec<bool>,
    keeps_bytes: bool,
    bytes_max: usize,
    rows: std::vec::IntoIter<Vec<u8>>,
    row: Vec<u8>,
    number: u64,
}

/// Runs a step of the Parquet library, which panics on some corrupt files.
fn guarded<T, E: Display>(name: &str, step: impl FnOnce() -> Result<T, E>) -> Result<T, SourceError> {
    let cause = match catch_unwind(AssertUnwindSafe(step)) {
        Ok(Ok(value)) => return Ok(value),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "invalid data".to_owned(),
    };
    Err(SourceError::Format {
        name: name.to_owned(),
        problem: format!("the Parquet file is corrupt or unsupported: {cause}"),
    })
}

impl Rows {
    pub(super) fn open(mut source: Source, purpose: Purpose<'_>) -> Result<Self, SourceError> {
        let name = source.name().to_owned();
        let copied = tempfile::tempfile().and_then(|mut file| io::copy(&mut source, &mut file).map(|_| file));
        let file = copied.map_err(|error| SourceError::Format {
            name: name.clone(),
            problem: format!("copying it to a temporary file (see TMPDIR) failed: {error}"),
        })?;
        let (batches, uuids) = guarded(&name, || -> Result<_, ParquetError> {
            // Without the writer's Arrow schema, only the plain types occur, and every time zone is UTC.
            let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
            let mut metadata = ArrowReaderMetadata::load(&file, options)?;
            let leaves = metadata.parquet_schema().columns();
            let uuids: Vec<bool> =
                leaves.iter().map(|leaf| matches!(leaf.logical_type_ref(), Some(LogicalType::Uuid))).collect();
            let int96: Vec<bool> = leaves.iter().map(|leaf| leaf.physical_type() == PhysicalType::INT96).collect();
            if int96.contains(&true) {
                let mut int96 = int96.into_iter();
                let fields: Vec<FieldRef> =
                    metadata.schema().fields().iter().map(|field| in_microseconds(field, &mut int96)).collect();
                let options = ArrowReaderOptions::new().with_schema(Arc::new(Schema::new(fields)));
                metadata = ArrowReaderMetadata::try_new(metadata.metadata().clone(), options)?;
            }
            let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(file, metadata);
            Ok((builder.with_batch_size(BATCH_ROWS).build()?, uuids))
        })?;
        let (keeps_bytes, bytes_max) = (purpose.is_state(), purpose.record_bytes_max());
        Ok(Self {
            name,
            batches,
            uuids,
            keeps_bytes,
            bytes_max,
            rows: Vec::new().into_iter(),
            row: Vec::new(),
            number: 0,
        })
    }
}

/// Returns `field` with its INT96 timestamps in microseconds, because nanoseconds wrap around outside the years 1677 to
/// 2262. `int96` tells for each leaf column, in depth-first order, whether it has that type.
fn in_microseconds(field: &FieldRef, int96: &mut std::vec::IntoIter<bool>) -> FieldRef {
    let data_type = match field.data_type() {
        DataType::Struct(fields) => {
            DataType::Struct(fields.iter().map(|field| in_microseconds(field, int96)).collect())
        }
        DataType::List(item) => DataType::List(in_microseconds(item, int96)),
        DataType::Map(entries, is_sorted) => DataType::Map(in_microseconds(entries, int96), *is_sorted),
        leaf => match int96.next() {
            Some(true) => DataType::Timestamp(TimeUnit::Microsecond, None),
            _ => leaf.clone(),
        },
    };
    Arc::new(Field::clone(field).with_data_type(data_type))
}

fn next_rows(batches: &mut ParquetRecordBatchReader, overrides: Overrides) -> Result<Vec<Vec<u8>>, ArrowError> {
    let Some(batch) = batches.next().transpose()? else { return Ok(Vec::new()) };
    let rows = StructArray::from(batch);
    let field = Arc::new(Field::new("row", rows.data_type().clone(), false));
    let options = EncoderOptions::default().with_encoder_factory(Arc::new(overrides));
    let mut encoder = make_encoder(&field, &rows, &options)?;
    let encode = |index| {
        let mut row = Vec::new();
        encoder.encode(index, &mut row);
        row
    };
    Ok((0..rows.len()).map(encode).collect())
}

impl Records for Rows {
    fn next_record(&mut self) -> Result<Option<(u64, Line<'_>)>, SourceError> {
        if self.rows.len() == 0 {
            let overrides =
                Overrides { uuids: self.uuids.clone(), keeps_bytes: self.keeps_bytes, leaves: AtomicUsize::new(0) };
            self.rows = guarded(&self.name, || next_rows(&mut self.batches, overrides))?.into_iter();
        }
        let Some(row) = self.rows.next() else { return Ok(None) };
        (self.row, self.number) = (row, self.number + 1);
        let line = match self.row.len() {
            bytes if bytes <= self.bytes_max => Line::Text(&self.row),
            bytes => Line::TooLong { head: &self.row[..LINE_HEAD_BYTES], bytes: bytes as u64 },
        };
        Ok(Some((self.number, line)))
    }
}

/// Writes NaN as `NaN`, so that the mapper counts it, and text that was stored as binary as text. Encodes one batch.
#[derive(Debug)]
struct Overrides {
    uuids: Vec<bool>,
    keeps_bytes: bool,
    /// The number of leaf columns that have an encoder. Encoders are created depth-first, in the order of `uuids`.
    leaves: AtomicUsize,
}

/// Writes a map whose keys are not strings as an object.
struct Entries<'a> {
    offsets: &'a [i32],
    keys: NullableEncoder<'a>,
    values: NullableEncoder<'a>,
}

impl Encoder for Entries<'_> {
    fn encode(&mut self, index: usize, out: &mut Vec<u8>) {
        out.push(b'{');
        let start = out.len();
        for entry in self.offsets[index] as usize..self.offsets[index + 1] as usize {
            if self.values.is_null(entry) {
                continue;
            }
            if out.len() > start {
                out.push(b',');
            }
            let mut key = Vec::new();
            self.keys.encode(entry, &mut key);
            if !key.starts_with(b"\"") {
                key = quoted(String::from_utf8_lossy(&key).into_owned()).into_bytes();
            }
            out.extend_from_slice(&key);
            out.push(b':');
            self.values.encode(entry, out);
        }
        out.push(b'}');
    }
}

fn quoted(text: String) -> String {
    serde_json::Value::String(text).to_string()
}

pub(super) fn uuid_text(bytes: &[u8; 16]) -> String {
    [&bytes[..4], &bytes[4..6], &bytes[6..8], &bytes[8..10], &bytes[10..]].map(hex::encode).join("-")
}

fn lossless_bytes(bytes: &[u8]) -> String {
    lossless::encode(&Value { kind: Some(Kind::Bytes(bytes.to_vec())) })
}

/// Returns the text of a value with a fixed length: a UUID, a string without its padding, or else hexadecimal digits.
fn fixed_text(bytes: &[u8], is_uuid: bool) -> String {
    if let Some(uuid) = bytes.as_array().filter(|_| is_uuid) {
        return uuid_text(uuid);
    }
    match std::str::from_utf8(bytes).map(|text| text.trim_end_matches('\0')) {
        Ok(text) if !text.is_empty() && !text.contains(char::is_control) => text.to_owned(),
        _ => hex::encode(bytes),
    }
}

/// An encoder that gets the JSON text of a row from a function.
struct Written<'a>(Box<dyn Fn(usize) -> String + 'a>);

impl Encoder for Written<'_> {
    fn encode(&mut self, index: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(self.0(index).as_bytes());
    }
}

impl EncoderFactory for Overrides {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        options: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        let is_uuid = !array.data_type().is_nested()
            && self.uuids.get(self.leaves.fetch_add(1, Ordering::Relaxed)) == Some(&true);
        let write: Box<dyn Fn(usize) -> String + 'a> = match array.data_type() {
            DataType::Map(..) if array.as_map().keys().data_type() != &DataType::Utf8 => {
                let map = array.as_map();
                let keys = make_encoder(field, map.keys().as_ref(), options)?;
                let values = make_encoder(field, map.values().as_ref(), options)?;
                let entries = Entries { offsets: map.value_offsets(), keys, values };
                return Ok(Some(NullableEncoder::new(Box::new(entries), array.nulls().cloned())));
            }
            DataType::FixedSizeBinary(_) if self.keeps_bytes && !is_uuid => {
                Box::new(|index| lossless_bytes(array.as_fixed_size_binary().value(index)))
            }
            DataType::Binary if self.keeps_bytes => {
                Box::new(|index| lossless_bytes(array.as_binary::<i32>().value(index)))
            }
            DataType::FixedSizeBinary(_) => {
                Box::new(move |index| quoted(fixed_text(array.as_fixed_size_binary().value(index), is_uuid)))
            }
            DataType::Float32 => Box::new(|index| format!("{:?}", array.as_primitive::<Float32Type>().value(index))),
            DataType::Float64 => Box::new(|index| format!("{:?}", array.as_primitive::<Float64Type>().value(index))),
            DataType::Binary => Box::new(|index| {
                let bytes = array.as_binary::<i32>().value(index);
                let as_hex = |_| hex::encode(bytes);
                quoted(std::str::from_utf8(bytes).map_or_else(as_hex, str::to_owned))
            }),
            _ => return Ok(None),
        };
        Ok(Some(NullableEncoder::new(Box::new(Written(write)), array.nulls().cloned())))
    }
}
