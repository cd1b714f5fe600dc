//! Reads the rows of a Parquet file as JSON objects, a few at a time.
//!
//! Parquet is read from its end, so the decompressed input is first copied to a temporary file. Nulls are omitted,
//! timestamps become RFC 3339 strings, and binary values become text if they are UTF-8 and hexadecimal otherwise.

use std::{
    fmt::Display,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use arrow_array::{
    Array, StructArray,
    cast::AsArray,
    types::{Float32Type, Float64Type},
};
use arrow_json::writer::{Encoder, EncoderFactory, EncoderOptions, NullableEncoder, make_encoder};
use arrow_schema::{ArrowError, DataType, Field, FieldRef};
use parquet::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder};

use crate::{
    runs::Records,
    source::{LINE_BYTES_MAX, LINE_HEAD_BYTES, Line, Source, SourceError},
};

/// Number of rows decoded at a time.
const BATCH_ROWS: usize = 256;

/// The rows of a Parquet file.
pub(super) struct Rows {
    name: String,
    batches: ParquetRecordBatchReader,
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
    pub(super) fn open(mut source: Source) -> Result<Self, SourceError> {
        let name = source.name().to_owned();
        let copied = tempfile::tempfile().and_then(|mut file| io::copy(&mut source, &mut file).map(|_| file));
        let file = copied.map_err(|error| SourceError::Format {
            name: name.clone(),
            problem: format!("copying it to a temporary file (see TMPDIR) failed: {error}"),
        })?;
        let batches = guarded(&name, || {
            // Without the writer's Arrow schema, only the plain types occur, and every time zone is UTC.
            let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
            ParquetRecordBatchReaderBuilder::try_new_with_options(file, options)?.with_batch_size(BATCH_ROWS).build()
        })?;
        Ok(Self { name, batches, rows: Vec::new().into_iter(), row: Vec::new(), number: 0 })
    }
}

fn next_rows(batches: &mut ParquetRecordBatchReader) -> Result<Vec<Vec<u8>>, ArrowError> {
    let Some(batch) = batches.next().transpose()? else { return Ok(Vec::new()) };
    let rows = StructArray::from(batch);
    let field = Arc::new(Field::new("row", rows.data_type().clone(), false));
    let options = EncoderOptions::default().with_encoder_factory(Arc::new(Overrides));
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
            self.rows = guarded(&self.name, || next_rows(&mut self.batches))?.into_iter();
        }
        let Some(row) = self.rows.next() else { return Ok(None) };
        (self.row, self.number) = (row, self.number + 1);
        let line = match self.row.len() {
            ..=LINE_BYTES_MAX => Line::Text(&self.row),
            bytes => Line::TooLong { head: &self.row[..LINE_HEAD_BYTES], bytes: bytes as u64 },
        };
        Ok(Some((self.number, line)))
    }
}

/// Writes NaN as `NaN`, so that the mapper counts it, and text that was stored as binary as text.
#[derive(Debug)]
struct Overrides;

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
        _: &'a FieldRef,
        array: &'a dyn Array,
        _: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        let write: Box<dyn Fn(usize) -> String + 'a> = match array.data_type() {
            DataType::Float32 => Box::new(|index| format!("{:?}", array.as_primitive::<Float32Type>().value(index))),
            DataType::Float64 => Box::new(|index| format!("{:?}", array.as_primitive::<Float64Type>().value(index))),
            DataType::Binary => Box::new(|index| {
                let bytes = array.as_binary::<i32>().value(index);
                let as_hex = |_| hex::encode(bytes);
                serde_json::Value::String(std::str::from_utf8(bytes).map_or_else(as_hex, str::to_owned)).to_string()
            }),
            _ => return Ok(None),
        };
        Ok(Some(NullableEncoder::new(Box::new(Written(write)), array.nulls().cloned())))
    }
}
