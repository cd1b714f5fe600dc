//! Writes one file of an export. Rows are encoded on blocking threads, so that several files use several cores.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use datafusion::{
    arrow::{
        array::{Array, RecordBatch},
        datatypes::SchemaRef,
        json,
        util::display::{ArrayFormatter, FormatOptions},
    },
    parquet::{
        arrow::{ArrowWriter, arrow_writer::ArrowWriterOptions},
        basic::{Compression, ZstdLevel},
        file::properties::WriterProperties,
    },
};
use object_store::{ObjectStore, buffered::BufWriter, path::Path};
use tokio::{io::AsyncWriteExt, task::spawn_blocking};

use super::{Format, failed};
use crate::{
    SqlError,
    copy::{self, Copy, encoder::CopyEncoder},
};

/// Size at which a buffered Parquet row group is flushed.
const ROW_GROUP_BYTES_MAX: usize = 32 << 20;

/// A file that is being written. It becomes visible only when it is closed.
pub(super) struct File {
    encoder: Encoder,
    out: BufWriter,
}

impl File {
    pub(super) fn open(
        format: Format,
        store: Arc<dyn ObjectStore>,
        path: Path,
        schema: SchemaRef,
    ) -> Result<Self, SqlError> {
        Ok(Self { encoder: Encoder::new(format, schema)?, out: BufWriter::new(store, path) })
    }

    pub(super) async fn write(self, batch: RecordBatch) -> Result<Self, SqlError> {
        self.put(move |encoder| encoder.rows(&batch)).await
    }

    pub(super) async fn close(self) -> Result<(), SqlError> {
        self.put(Encoder::end).await?.out.shutdown().await.map_err(failed)
    }

    /// Appends the bytes that `encode` returns.
    async fn put(
        self,
        encode: impl FnOnce(&mut Encoder) -> Result<Bytes, SqlError> + Send + 'static,
    ) -> Result<Self, SqlError> {
        let Self { mut encoder, mut out } = self;
        let encoded = spawn_blocking(move || encode(&mut encoder).map(|bytes| (encoder, bytes)));
        let (encoder, bytes) = encoded.await.map_err(failed)??;
        out.put(bytes).await.map_err(failed)?;
        Ok(Self { encoder, out })
    }
}

enum Encoder {
    Parquet(Box<ArrowWriter<Vec<u8>>>),
    Csv { has_header: bool },
    Ndjson,
}

impl Encoder {
    fn new(format: Format, schema: SchemaRef) -> Result<Self, SqlError> {
        Ok(match format {
            Format::Csv => Self::Csv { has_header: true },
            Format::Ndjson => Self::Ndjson,
            Format::Parquet => {
                let properties = WriterProperties::builder().set_compression(Compression::ZSTD(ZstdLevel::default()));
                // Omit the Arrow schema and use only Parquet types, because not every reader supports Arrow's.
                let options =
                    ArrowWriterOptions::new().with_properties(properties.build()).with_skip_arrow_metadata(true);
                let writer = ArrowWriter::try_new_with_options(Vec::new(), schema, options);
                Self::Parquet(Box::new(writer.map_err(failed)?))
            }
        })
    }

    /// Adds rows, and returns the next bytes of the file. Parquet has none until a row group is complete.
    fn rows(&mut self, batch: &RecordBatch) -> Result<Bytes, SqlError> {
        match self {
            Self::Parquet(writer) => {
                writer.write(batch).map_err(failed)?;
                if writer.in_progress_size() >= ROW_GROUP_BYTES_MAX {
                    writer.flush().map_err(failed)?;
                }
                Ok(std::mem::take(writer.inner_mut()).into())
            }
            Self::Csv { has_header } => csv_lines(batch, std::mem::take(has_header)),
            Self::Ndjson => {
                let mut lines = json::LineDelimitedWriter::new(Vec::new());
                lines.write(batch)?;
                lines.finish()?;
                Ok(lines.into_inner().into())
            }
        }
    }

    /// Returns the last bytes of the file.
    fn end(&mut self) -> Result<Bytes, SqlError> {
        let Self::Parquet(writer) = self else { return Ok(Bytes::new()) };
        writer.finish().map_err(failed)?;
        Ok(std::mem::take(writer.inner_mut()).into())
    }
}

/// Encodes rows as CSV. Arrow's writer would make an empty text and a null alike.
fn csv_lines(batch: &RecordBatch, has_header: bool) -> Result<Bytes, SqlError> {
    let format = copy::Format::Csv;
    let encoder = CopyEncoder::new(Copy { format, has_header, delimiter: ',', null: String::new(), quote: '"' });
    let mut lines = BytesMut::new();
    encoder.begin(batch.schema_ref().fields().iter().map(|field| field.name().as_str()), &mut lines);

    let options = FormatOptions::default();
    let mut columns = Vec::new();
    for column in batch.columns() {
        columns.push((ArrayFormatter::try_new(column.as_ref(), &options)?, column.logical_nulls(), String::new()));
    }
    for row in 0..batch.num_rows() {
        for (formatter, _, text) in &mut columns {
            text.clear();
            formatter.value(row).write(text)?;
        }
        let cells = columns
            .iter()
            .map(|(_, nulls, text)| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)).then_some(text.as_bytes()));
        encoder.line(cells, &mut lines);
    }
    Ok(lines.freeze())
}
