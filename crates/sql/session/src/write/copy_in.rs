//! Runs `COPY ... FROM STDIN` over data that the protocol supplies in pieces.

use datafusion::arrow::datatypes::SchemaRef;
use galoo_pgtypes::sqlstate;

use super::{
    binary,
    copy_guards::{self, Readers, Row},
    events::EventColumns,
    insert::{Loader, Sink},
    records::{self, Scanner, malformed},
    run::Run,
    state::{EVENTS_BYTES_MAX, State},
    unsupported,
};
use crate::parse::write::Name;
use crate::{
    SqlError,
    copy::{Copy, Format},
};

/// Maximum size of one row of input.
const ROW_BYTES_MAX: usize = 8 << 20;
/// Maximum number and size of the first rows of events, which decide how new properties are read.
const SAMPLE_ROWS_MAX: usize = 1_000;
const SAMPLE_BYTES_MAX: usize = 1 << 20;

/// A `COPY ... FROM STDIN` in progress.
pub struct CopyIn<'a> {
    run: Run<'a>,
    loader: Loader,
    options: Copy,
    /// The columns of `events`, if the header may name the target columns.
    event_schema: Option<SchemaRef>,
    readers: Readers,
    /// Whether the header is ignored, although the statement lists no columns.
    ignores_header: bool,
    /// The first rows of events with their line numbers, and their size, until there are enough of them.
    sample: Option<(Vec<(usize, Row)>, usize)>,
    /// The start of an incomplete row.
    rest: Vec<u8>,
    scanner: Scanner,
    /// The number of records read, including the header.
    line: usize,
    expects_header: bool,
    /// Whether the end marker has been read. Later data is ignored.
    has_ended: bool,
}

impl<'a> CopyIn<'a> {
    pub(super) async fn begin(run: Run<'a>, table: &Name, names: &[String], options: &Copy) -> Result<Self, SqlError> {
        if !options.delimiter.is_ascii() || !options.quote.is_ascii() {
            return Err(unsupported("a COPY delimiter or quote of more than one byte"));
        }
        let mut loader = run.loader(table, names, "COPY FROM").await?;
        run.begin_load(&mut loader).await?;
        let has_named_header = options.has_header && names.is_empty() && matches!(loader.sink, Sink::Events(_));
        let event_schema = if has_named_header { Some(run.event_schema(&[]).await?) } else { None };
        let sample = matches!(loader.sink, Sink::Events(_)).then(Default::default);
        Ok(Self {
            run,
            ignores_header: false,
            sample,
            loader,
            options: options.clone(),
            event_schema,
            readers: Readers::default(),
            rest: Vec::new(),
            scanner: Scanner::default(),
            line: 0,
            expects_header: options.has_header || options.format == Format::Binary,
            has_ended: false,
        })
    }

    /// Returns the number of target columns.
    pub fn columns(&self) -> usize {
        self.loader.width()
    }

    /// Whether the data has the binary format.
    pub fn is_binary(&self) -> bool {
        self.options.format == Format::Binary
    }

    /// Whether the transaction's events take half of their limit. A `COPY` outside a transaction block then stores
    /// them, so that its size is unlimited.
    pub fn is_half_full(&self) -> bool {
        self.run.writer.state(|state| state.events_charge.bytes()) >= EVENTS_BYTES_MAX / 2
    }

    /// Reads the next piece of data.
    pub async fn push(&mut self, data: &[u8]) -> Result<(), SqlError> {
        self.read_rows(data)?;
        self.run.flush_if_full(&mut self.loader).await
    }

    fn read_rows(&mut self, data: &[u8]) -> Result<(), SqlError> {
        let mut buffer = std::mem::take(&mut self.rest);
        buffer.extend_from_slice(data);
        let mut start = 0;
        while !self.has_ended {
            let read =
                if self.is_binary() { self.binary_row(&buffer[start..]) } else { self.text_row(&buffer[start..]) };
            match read.map_err(|error| self.located(error))? {
                Some(length) => start += length,
                None => break,
            }
        }
        let consumed = if self.has_ended { buffer.len() } else { start };
        buffer.drain(..consumed);
        if buffer.len() > ROW_BYTES_MAX {
            let message = format!("COPY line {} exceeds the limit of {ROW_BYTES_MAX} bytes", self.line + 1);
            return Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message));
        }
        self.rest = buffer;
        Ok(())
    }

    /// Ends the data, and returns the command tag.
    pub async fn finish(mut self) -> Result<String, SqlError> {
        let rest = std::mem::take(&mut self.rest);
        if !rest.is_empty() {
            if self.is_binary() {
                return Err(malformed("unexpected end of COPY data"));
            }
            self.record(&rest).map_err(|error| self.located(error))?;
        }
        self.end_sample().map_err(|error| self.located(error))?;
        let Self { run, loader, readers, .. } = self;
        run.writer.state(|state| state.warnings.extend(readers.warnings()));
        let rows = Box::pin(run.finish(loader, None)).await?;
        run.writer.state(State::release_unchanged);
        Ok(format!("COPY {rows}"))
    }

    fn located(&self, error: SqlError) -> SqlError {
        SqlError { message: format!("{} (COPY line {})", error.message, self.line.max(1)), ..error }
    }

    fn check_width(&self, found: usize) -> Result<(), SqlError> {
        match self.columns() {
            expected if expected == found => Ok(()),
            expected if self.ignores_header => {
                let message = format!("row has {found} fields, but {expected} columns are expected");
                Err(malformed(message)
                    .with_hint("the header names the columns only if it has player_id; check the DELIMITER"))
            }
            expected => Err(malformed(format!("row has {found} fields, but {expected} columns are expected"))),
        }
    }

    /// Reads the header or one row, and returns its length. Returns `None` if it is incomplete.
    fn binary_row(&mut self, data: &[u8]) -> Result<Option<usize>, SqlError> {
        if self.expects_header {
            let length = binary::header(data)?;
            self.expects_header = length.is_none();
            return Ok(length);
        }
        let Some((length, fields)) = binary::row(data) else { return Ok(None) };
        self.line += 1;
        self.has_ended = fields.is_none();
        if let Some(fields) = fields {
            self.check_width(fields.len())?;
            let row = fields.into_iter().enumerate().map(|(at, field)| binary::datum(field, self.loader.kind(at)));
            let row = row.collect::<Result<_, _>>()?;
            self.run.push(&mut self.loader, row)?;
        }
        Ok(Some(length))
    }

    fn text_row(&mut self, data: &[u8]) -> Result<Option<usize>, SqlError> {
        let Some(length) = self.scanner.record(data, &self.options) else { return Ok(None) };
        self.record(&data[..length - 1])?;
        Ok(Some(length))
    }

    fn record(&mut self, line: &[u8]) -> Result<(), SqlError> {
        self.line += 1;
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let line = line.strip_prefix("\u{feff}".as_bytes()).filter(|_| self.line == 1).unwrap_or(line);
        if line == b"\\." {
            self.has_ended = true;
            return Ok(());
        }
        let fields = records::fields(line, &self.options)?;
        if std::mem::take(&mut self.expects_header) {
            let names: Vec<String> = fields.into_iter().map(Option::unwrap_or_default).collect();
            let Some(schema) = self.event_schema.take() else { return Ok(()) };
            self.ignores_header = !copy_guards::names_columns(&names)?;
            if !self.ignores_header {
                self.loader = Loader::of_events(EventColumns::new(&names, &schema, true, self.run.writer)?, true);
            }
            return Ok(());
        }
        if line.trim_ascii().is_empty() && fields.len() != self.columns() {
            return Err(
                malformed("the line is empty").with_hint("remove empty lines, or load events with galoo import")
            );
        }
        self.check_width(fields.len())?;
        let Some((rows, bytes)) = &mut self.sample else { return self.push_row(fields) };
        rows.push((self.line, fields));
        *bytes += line.len();
        if rows.len() >= SAMPLE_ROWS_MAX || *bytes >= SAMPLE_BYTES_MAX { self.end_sample() } else { Ok(()) }
    }

    /// Chooses the types of new properties, and stores the rows that have waited for that.
    fn end_sample(&mut self) -> Result<(), SqlError> {
        let (Some((rows, _)), Sink::Events(columns)) = (self.sample.take(), &mut self.loader.sink) else {
            return Ok(());
        };
        self.readers = Readers::choose(columns, &rows, self.options.delimiter)?;
        for (line, row) in rows {
            self.line = line;
            self.push_row(row)?;
        }
        Ok(())
    }

    fn push_row(&mut self, row: Row) -> Result<(), SqlError> {
        let row = row.into_iter().enumerate().map(|(position, field)| self.readers.read(position, field));
        self.run.push(&mut self.loader, row.collect::<Result<_, _>>()?)
    }
}
