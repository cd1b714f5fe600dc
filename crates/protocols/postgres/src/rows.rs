//! Encodes record batches as protocol rows.
//!
//! Each column has a wire type, which is fixed when the statement is described:
//!
//! * Widths that Postgres lacks map to the nearest Postgres type. For example, `Int8` becomes `smallint`.
//! * `UInt64` becomes `bigint`, which clients expect for counts and positions. A value that does not fit is an error
//!   (22003) with a hint, and is never wrapped.
//! * Types that Postgres lacks (maps, structs, nested lists) are sent as text.
//!
//! [`text`] encodes the most common types in text format, and [`ValueEncoder`] everything else.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use datafusion::{
    arrow::{
        array::{ArrayRef, RecordBatch},
        buffer::NullBuffer,
        datatypes::DataType,
    },
    execution::SendableRecordBatchStream,
};
use futures::StreamExt;
use galoo_pgtypes::{Zone, sqlstate};
use galoo_sql::{
    Columns, SqlError,
    copy::{
        Copy,
        encoder::{CopyEncoder, value_formats},
    },
    parse::Parsed,
};
use pgwire::api::{
    Type,
    results::{FieldFormat, FieldInfo},
};

use super::{
    link::{ConnectionReader, ConnectionWriter, Failure},
    text,
    values::{NULL, ValueEncoder},
    wire::violation,
};

/// Returns the format codes of a query's columns: those that `Bind` requested, unless the query is a `COPY`.
pub(super) fn result_formats<'a>(parsed: &Parsed, requested: &'a [i16]) -> &'a [i16] {
    match &parsed.copy {
        Some(copy) => value_formats(copy),
        None => requested,
    }
}

/// Converts result columns to the fields of a `RowDescription` message.
pub(super) trait Describe {
    /// Describes the columns in the formats that `Bind` requested: no code (text), one for all columns, or one per
    /// column.
    fn describe(&self, formats: &[i16]) -> Result<Arc<Vec<FieldInfo>>, SqlError>;
}

impl Describe for Columns {
    fn describe(&self, formats: &[i16]) -> Result<Arc<Vec<FieldInfo>>, SqlError> {
        if formats.len() > 1 && formats.len() != self.fields.len() {
            return Err(violation(format!(
                "bind message has {} result formats but query has {} columns",
                formats.len(),
                self.fields.len()
            )));
        }
        let described = self.fields.iter().enumerate().map(|(index, field)| {
            let code = formats.get(index).or(formats.first()).copied().unwrap_or(0);
            let kind = match field.data_type() {
                DataType::List(element) if self.has_oid_lists && *element.data_type() == DataType::Int32 => {
                    Type::OID_ARRAY
                }
                _ => Columns::pg_type(field),
            };
            FieldInfo::new(field.name().clone(), None, None, kind, FieldFormat::from(code))
        });
        Ok(Arc::new(described.collect()))
    }
}

/// A query result that is being sent to the client.
pub(super) struct Cursor {
    columns: Columns,
    fields: Arc<Vec<FieldInfo>>,
    stream: SendableRecordBatchStream,
    encoders: Vec<ValueEncoder>,
    /// The time zone in which a `timestamptz` is shown.
    zone: Zone,
    /// Each column of the current batch, with its nulls.
    batch: Vec<(ArrayRef, Option<NullBuffer>, Option<text::TextEncoder>)>,
    next_row: usize,
    copy: Option<CopyEncoder>,
    /// Rows sent so far, which must not exceed `rows_max`.
    sent: usize,
    rows_max: usize,
}

/// The outcome of one [`Cursor::send`] call.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The result is exhausted. Holds the number of rows that this call sent.
    Done(usize),
    /// The requested number of rows was sent, and more remain.
    Suspended,
}

impl Cursor {
    pub(super) fn new(columns: Columns, fields: Arc<Vec<FieldInfo>>, stream: SendableRecordBatchStream) -> Self {
        let encoders =
            columns.fields.iter().zip(fields.iter()).map(|(field, info)| ValueEncoder::new(field, info)).collect();
        Self {
            columns,
            fields,
            stream,
            encoders,
            zone: Zone::UTC,
            batch: Vec::new(),
            next_row: 0,
            copy: None,
            sent: 0,
            rows_max: usize::MAX,
        }
    }

    /// Shows `timestamptz` values in `zone` instead of UTC.
    pub(super) fn in_zone(self, zone: Zone) -> Self {
        Self { zone, ..self }
    }

    /// Makes the cursor fail (54000) if the result has more than `rows_max` rows. `COPY` is exempt.
    pub(super) fn limited(self, rows_max: usize) -> Self {
        Self { rows_max, ..self }
    }

    /// Sends the rows as `COPY` data if `copy` is set.
    pub(super) fn copying(self, copy: Option<Copy>) -> Self {
        Self { copy: copy.map(CopyEncoder::new), ..self }
    }

    /// Returns the columns as described to the client.
    pub(super) fn fields(&self) -> &[FieldInfo] {
        &self.fields
    }

    /// Sends up to `rows_max` rows. Holds one batch in memory, plus the larger of the outbox limit and one row.
    pub(super) async fn send(
        &mut self,
        link: &mut ConnectionReader,
        sender: &mut ConnectionWriter,
        rows_max: usize,
    ) -> Result<Progress, Failure> {
        let mut values = BytesMut::new();
        let mut sent = 0;
        // A `COPY` cannot be suspended.
        let rows_max = if self.copy.is_some() { usize::MAX } else { rows_max };
        let mut head = BytesMut::new();
        if let Some(copy) = &self.copy {
            sender.outbox.copy_begins(copy.value_formats()[0], self.fields.len());
            copy.begin(self.fields.iter().map(FieldInfo::name), &mut head);
            // Drivers expect the binary header in the same message as the data after it, but one text line per message.
            if !copy.is_binary() {
                sender.outbox.copy_data(|out| out.put(head.split()));
            }
        }
        loop {
            while self.next_row >= self.rows_here() {
                let stream = &mut self.stream;
                let next = link.guard(async { Ok(stream.next().await.transpose().map_err(SqlError::from)?) }).await?;
                match next {
                    Some(batch) => self.take(&batch)?,
                    None => {
                        if let Some(copy) = &self.copy {
                            sender.outbox.copy_data(|out| {
                                out.put(head.split());
                                copy.end(out);
                            });
                            sender.outbox.copy_done();
                        }
                        return Ok(Progress::Done(sent));
                    }
                }
            }
            if sent == rows_max {
                return Ok(Progress::Suspended);
            }
            if self.sent == self.rows_max && self.copy.is_none() {
                let message = format!("result exceeds the limit of {} rows (query.rows_max)", self.rows_max);
                return Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message)
                    .with_hint("use LIMIT, or COPY (query) TO STDOUT")
                    .into());
            }
            self.sent += 1;
            values.clear();
            self.encode_row(&mut values)?;
            let count = self.fields.len();
            match &self.copy {
                Some(copy) => sender.outbox.copy_data(|out| {
                    out.put(head.split());
                    copy.row(count, &values, out);
                }),
                None => sender.outbox.data_row(count, &values),
            }
            self.next_row += 1;
            sent += 1;
            if sender.is_full() {
                link.guard(sender.flush()).await?;
            }
        }
    }

    fn rows_here(&self) -> usize {
        // A result without columns is sent with no rows.
        self.batch.first().map_or(0, |(array, ..)| array.len())
    }

    fn take(&mut self, batch: &RecordBatch) -> Result<(), SqlError> {
        if batch.num_columns() != self.columns.fields.len() {
            return Err(SqlError::new(
                sqlstate::FEATURE_NOT_SUPPORTED,
                format!("result has {} columns but {} were described", batch.num_columns(), self.columns.fields.len()),
            ));
        }
        let columns = batch.columns().iter().zip(&self.columns.fields).zip(self.fields.iter());
        let columns = columns.map(|((array, field), info)| {
            Columns::to_wire(array, field.data_type(), &self.zone)
                .map(|array| (array.clone(), array.nulls().cloned(), text::writer(&array, info, &self.zone)))
        });
        self.batch = columns.collect::<Result<_, _>>()?;
        self.next_row = 0;
        Ok(())
    }

    /// Appends the length-prefixed values of the next row.
    fn encode_row(&mut self, values: &mut BytesMut) -> Result<(), SqlError> {
        let row = self.next_row;
        // Most values of a wide table are null, so each run of them is written at once. Their length is -1.
        let put_nulls = |values: &mut BytesMut, count: usize| values.put_bytes(u8::MAX, count * size_of_val(&NULL));
        let mut null_count = 0;
        for ((array, nulls, writer), encoder) in self.batch.iter_mut().zip(&self.encoders) {
            if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
                null_count += 1;
                continue;
            }
            if null_count > 0 {
                put_nulls(values, std::mem::take(&mut null_count));
            }
            if !writer.as_mut().is_some_and(|put| put(values, row)) {
                encoder.put(values, &**array, row, &self.zone)?;
            }
        }
        put_nulls(values, null_count);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::datatypes::{Field, Schema, TimeUnit};
    use galoo_sql::parse::OutputNames;

    use super::*;

    fn list_of(inner: DataType) -> DataType {
        DataType::new_list(inner, true)
    }

    #[test]
    fn every_type_has_a_wire_type_that_postgres_knows() {
        let text = || Field::new("f", DataType::Utf8, true);
        let cases = [
            (DataType::Int8, Type::INT2),
            (DataType::UInt64, Type::INT8),
            (DataType::Decimal256(70, 2), Type::NUMERIC),
            (DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8View)), Type::TEXT),
            (DataType::Timestamp(TimeUnit::Millisecond, None), Type::TIMESTAMP),
            (DataType::Timestamp(TimeUnit::Nanosecond, Some("Europe/Rome".into())), Type::TIMESTAMPTZ),
            (DataType::Struct(vec![text()].into()), Type::TEXT),
            (list_of(DataType::Int64), Type::INT8_ARRAY),
            (list_of(DataType::Decimal256(76, 38)), Type::NUMERIC_ARRAY),
            (list_of(list_of(DataType::Int64)), Type::TEXT),
            (DataType::Null, Type::TEXT),
        ];
        for (kind, wire) in cases {
            let columns =
                Columns::new(&Schema::new(vec![Field::new("c", kind.clone(), true)]), &OutputNames::default());
            let described = columns.describe(&[]).unwrap();
            assert_eq!(*described[0].datatype(), wire, "{kind}");
        }
    }

    #[test]
    fn the_format_count_must_match_the_columns() {
        let columns = Columns::new(&Schema::new(vec![Field::new("c", DataType::Int64, true)]), &OutputNames::default());
        assert_eq!(columns.describe(&[0, 1]).unwrap_err().code, "08P01");
        assert_eq!(columns.describe(&[1]).unwrap()[0].format(), FieldFormat::Binary);
    }
}
