//! Detects an input's format from its first MiB, never from its name, and reads its records as JSON.
//!
//! Events and player state share these readers. The [`Purpose`] decides only what a file leaves open: which row is the
//! header, which array holds the records, and whether text is tidied.
//!
//! An input in which the basic rules find events is always read as NDJSON, because an earlier import may have stored
//! those lines. This includes a JSON array with one element per line.

mod cells;
mod csv;
mod document;
mod header;
mod parquet;
mod quotes;
pub(crate) mod snowplow;
mod stores;
mod wrapper;

use std::{io::Read, str::FromStr};

use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;
use galoo_proto::limits::CELL_BYTES_MAX;

use self::wrapper::Wrapper;
pub use self::{
    cells::{Cell, Column, DecimalMark, trimmed},
    stores::Store,
};
pub(crate) use self::{csv::is_total, document::KEY_FIELD, header::INDEX_FIELD};
use crate::{
    detect::{SAMPLE_LINES_MAX, detect},
    identity::PREFIX_BYTES_MAX,
    json::Members,
    plan::{Plan, PlanOptions},
    repair,
    runs::Records,
    source::{LINE_BYTES_MAX, Source, SourceError},
    state::StateOptions,
};

/// The formats that are recognized only to explain the fix: an offset, the bytes there, and the message.
const UNSUPPORTED: &[(usize, &[u8], &str)] = &[
    (
        0,
        b"PK\x03\x04",
        "it is a zip archive or an Excel (xlsx) or OpenDocument workbook; extract the archive, or save the sheet as \
         CSV",
    ),
    (0, b"\xd0\xcf\x11\xe0", "it is an Excel (xls) workbook; save the sheet as CSV"),
    (257, b"ustar", "it is a tar archive; extract it and import the directory"),
    (0, b"7z\xbc\xaf", "it is a 7z archive; extract it and import the directory"),
    (4, b"1AY&SY", "it is compressed with bzip2; decompress it, or use gzip or zstd"),
    (0, b"\xfd7zXZ", "it is compressed with xz; decompress it, or use gzip or zstd"),
    (0, b"\x04\x22\x4d\x18", "it is compressed with lz4; decompress it, or use gzip or zstd"),
    (0, b"Obj\x01", "it is an Avro file; export JSON, CSV or Parquet"),
    (0, b"SQLite format 3", "it is an SQLite database; export a table as CSV"),
    (0, b"<", "it is HTML or XML; export JSON, CSV or Parquet"),
];

/// Number of leading characters that are checked for binary data.
const BINARY_CHECK_CHARS: usize = 4096;

/// The format of an input: a value of `--format`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// One JSON object per line.
    Ndjson,
    /// JSON objects in any layout: in arrays, in a wrapper object, or one after another.
    Json,
    /// A table with a header row and any separator.
    Csv,
    /// Apache Parquet.
    Parquet,
}

impl Format {
    /// Returns the format's name as accepted by `--format`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ndjson => "ndjson",
            Self::Json => "json",
            Self::Csv => "csv",
            Self::Parquet => "parquet",
        }
    }
}

impl FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "ndjson" | "jsonl" => Ok(Self::Ndjson),
            "json" => Ok(Self::Json),
            "csv" | "tsv" => Ok(Self::Csv),
            "parquet" => Ok(Self::Parquet),
            _ => Err(format!("unknown format {text:?}: expected ndjson, json, csv, tsv or parquet")),
        }
    }
}

/// A value of `--delimiter`: one ASCII character.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delimiter(u8);

impl FromStr for Delimiter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.as_bytes() {
            b"tab" | b"\\t" => Ok(Self(b'\t')),
            [byte] if !b"\"\r\n".contains(byte) => Ok(Self(*byte)),
            _ => Err(format!("invalid delimiter {text:?}: expected one ASCII character or `tab`")),
        }
    }
}

/// A value of `--encoding`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextEncoding(&'static Encoding);

impl FromStr for TextEncoding {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Encoding::for_label_no_replacement(text.as_bytes()).map(Self).ok_or_else(|| {
            format!("unknown encoding {text:?}: expected a name such as utf-16le, windows-1252 or shift_jis")
        })
    }
}

/// The command-line options that override detection.
#[derive(Debug, Clone, Copy, Default)]
pub struct FormatOptions {
    /// `--format`.
    pub format: Option<Format>,
    /// `--encoding`.
    pub encoding: Option<TextEncoding>,
    /// `--delimiter`.
    pub delimiter: Option<Delimiter>,
    /// `--decimal`.
    pub decimal: Option<DecimalMark>,
    /// `--from`, if it names a database.
    pub store: Store,
}

/// What an input is read as.
#[derive(Clone, Copy)]
pub(crate) enum Purpose<'a> {
    Events(&'a PlanOptions),
    /// Names and text stay as they are, and every cell of a CSV file is a string or null.
    State(&'a StateOptions),
}

impl Purpose<'_> {
    fn is_state(self) -> bool {
        matches!(self, Self::State(_))
    }

    /// Returns the maximum length of a record as JSON. An escape takes up to six bytes for one byte of a cell.
    fn record_bytes_max(self) -> usize {
        if self.is_state() { 7 * CELL_BYTES_MAX } else { LINE_BYTES_MAX }
    }
}

/// An input whose format is known.
pub(crate) struct Opened {
    pub(crate) format: Format,
    /// Whether the records are the input's own lines, as the basic rules read them.
    pub(crate) is_verbatim: bool,
    /// The separator of a CSV file.
    pub(crate) delimiter: Option<u8>,
    /// Where the records were found, for the user. Empty if that is obvious.
    pub(crate) layout: String,
    pub(crate) records: Box<dyn Records>,
}

fn is_object(text: &str) -> bool {
    repair::read(text, &mut Members::unlimited()).is_ok()
}

/// Detects the format of `source` and creates its reader.
pub(crate) fn open(source: Source, options: FormatOptions, purpose: Purpose<'_>) -> Result<Opened, SourceError> {
    let (name, prefix) = (source.name().to_owned(), source.prefix());
    let refuse = |problem: String| SourceError::Format { name: name.clone(), problem };
    let converted =
        |format, records| Opened { format, is_verbatim: false, delimiter: None, layout: String::new(), records };
    if options.format.map_or(prefix.starts_with(b"PAR1"), |format| format == Format::Parquet) {
        return Ok(converted(Format::Parquet, Box::new(parquet::Rows::open(source, purpose)?)));
    }

    // A byte order mark overrides the encoding.
    let (text, encoding, _) = options.encoding.map_or(UTF_8, |given| given.0).decode(&prefix);
    let (format, wrapper) = layout(&prefix, &text, options, purpose).map_err(refuse)?;

    // An invalid line of NDJSON is rejected on its own. In the other formats, it may be the one with the names.
    let invalid = std::str::from_utf8(&prefix).err().filter(|error| error.error_len().is_some());
    if let Some(error) = invalid.filter(|_| encoding == UTF_8 && options.encoding.is_none() && format != Format::Ndjson)
    {
        let line = memchr::memchr_iter(b'\n', &prefix[..error.valid_up_to()]).count() + 1;
        return Err(refuse(format!(
            "line {line} is not UTF-8; specify --encoding, such as windows-1252, windows-1251 or shift_jis"
        )));
    }

    let stream = |source: Source| -> Box<dyn Read + Send> {
        match encoding == UTF_8 {
            true => Box::new(source),
            false => Box::new(DecodeReaderBytesBuilder::new().encoding(Some(encoding)).strip_bom(true).build(source)),
        }
    };
    let bytes_max = purpose.record_bytes_max();
    let mut opened = match format {
        Format::Csv => {
            let is_whole = prefix.len() < PREFIX_BYTES_MAX;
            let table = header::Table::detect(&text, is_whole, options, purpose).map_err(refuse)?;
            let (delimiter, layout) = (Some(table.delimiter), format!("the header is on line {}", table.header_line));
            let stream = quotes::Requoted::new(stream(source), table.delimiter, table.header.len(), table.quoting);
            let records = Box::new(csv::Rows::new(name, Box::new(stream), table));
            return Ok(Opened { delimiter, layout, ..converted(format, records) });
        }
        Format::Json => {
            let layout = wrapper.as_ref().map(Wrapper::to_string).unwrap_or_default();
            let records = Box::new(document::Elements::new(name, stream(source), wrapper, bytes_max));
            Opened { layout, ..converted(format, records) }
        }
        Format::Ndjson | Format::Parquet => {
            let lines =
                if encoding == UTF_8 { source } else { Source::from_reader(&name, stream(source), None, None)? };
            Opened {
                is_verbatim: encoding == UTF_8,
                ..converted(format, Box::new(lines.with_line_bytes_max(bytes_max)))
            }
        }
    };
    if options.store.may_have_typed_values(&text) {
        opened.records = Box::new(stores::Untyped::new(opened.records, purpose.is_state()));
    }
    Ok(opened)
}

/// Returns the format of an input that starts with `prefix`, or `text` when decoded, and the wrapper of its records.
fn layout(
    prefix: &[u8],
    text: &str,
    options: FormatOptions,
    purpose: Purpose<'_>,
) -> Result<(Format, Option<Wrapper>), String> {
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).take(SAMPLE_LINES_MAX).collect();
    let has_objects = || lines.iter().any(|line| is_object(line));
    let has_events = || {
        let Purpose::Events(plan) = purpose else { return false };
        let lines: Vec<&[u8]> = lines.iter().map(|line| line.as_bytes()).collect();
        detect(plan.fields.clone(), lines.iter().copied()).is_ok() || Plan::new(plan, &lines, false).is_ok()
    };
    match options.format {
        Some(Format::Json) => return Ok((Format::Json, Wrapper::find(text, options.store, purpose)?)),
        Some(format) => return Ok((format, None)),
        None if lines.is_empty() || (has_objects() && has_events()) => return Ok((Format::Ndjson, None)),
        None => {}
    }
    if let Some(problem) = unsupported(prefix, text) {
        return Err(problem.to_owned());
    }
    let wrapper = Wrapper::find(text, options.store, purpose)?;
    let format = match document::is_document(text) {
        Some(is_document) if is_document || wrapper.is_some() => Format::Json,
        None if !has_objects() => Format::Csv,
        _ => Format::Ndjson,
    };
    Ok((format, wrapper))
}

/// Explains why an input that starts with `prefix`, or `text` when decoded, is in no supported format.
fn unsupported(prefix: &[u8], text: &str) -> Option<&'static str> {
    let signature =
        UNSUPPORTED.iter().find(|(at, magic, _)| prefix.get(*at..).is_some_and(|rest| rest.starts_with(magic)));
    let head = || text.chars().take(BINARY_CHECK_CHARS);
    // JSON escapes only the control characters below the space, so a valid file may have many of the others.
    let controls = head().filter(|letter| *letter < ' ' && !letter.is_whitespace()).count();
    let is_binary = controls > 2 && controls * 25 > head().count();
    let binary =
        "it is binary data, not JSON, CSV or Parquet; for UTF-16 without a byte order mark, specify --encoding";
    signature.map(|signature| signature.2).or(is_binary.then_some(binary))
}
