//! Detects an input's format and encoding from its first MiB, never from its name, and reads its records as JSON.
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

use std::{borrow::Cow, io::Read, str::FromStr};

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};
use encoding_rs_io::DecodeReaderBytesBuilder;

pub use self::cells::{Cell, Column, DecimalMark, trimmed};
use crate::{
    detect::{SAMPLE_LINES_MAX, detect},
    identity::PREFIX_BYTES_MAX,
    json::Members,
    plan::{Plan, PlanOptions},
    repair,
    runs::Records,
    source::{Source, SourceError},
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
}

/// Decodes records as UTF-8, or as Windows-1252 where that is allowed and UTF-8 fails.
struct Decoder {
    allows_fallback: bool,
    used_fallback: bool,
}

impl Decoder {
    fn new(allows_fallback: bool) -> Self {
        Self { allows_fallback, used_fallback: false }
    }

    fn decode<'a>(&mut self, bytes: &'a [u8]) -> Option<Cow<'a, str>> {
        std::str::from_utf8(bytes).ok().map(Cow::Borrowed).or_else(|| {
            self.used_fallback |= self.allows_fallback;
            self.allows_fallback.then(|| WINDOWS_1252.decode_without_bom_handling(bytes).0)
        })
    }

    fn warning(&self) -> Option<String> {
        let text = "the input is not UTF-8 and was read as Windows-1252; specify --encoding if it has another encoding";
        self.used_fallback.then(|| text.to_owned())
    }
}

/// An input whose format is known.
pub(crate) struct Opened {
    pub(crate) format: Format,
    /// Whether the records are the input's own lines, as the basic rules read them.
    pub(crate) is_verbatim: bool,
    pub(crate) records: Box<dyn Records>,
}

/// Detects the format of `source` and creates its reader.
pub(crate) fn open(source: Source, options: FormatOptions, plan: &PlanOptions) -> Result<Opened, SourceError> {
    let (name, prefix) = (source.name().to_owned(), source.prefix());
    let refuse = |problem: String| SourceError::Format { name: name.clone(), problem };
    if options.format.map_or(prefix.starts_with(b"PAR1"), |format| format == Format::Parquet) {
        let records = Box::new(parquet::Rows::open(source)?);
        return Ok(Opened { format: Format::Parquet, is_verbatim: false, records });
    }
    let encoding = options.encoding.map(|given| given.0).or_else(|| utf16(&prefix)).unwrap_or(UTF_8);
    let (text, _) = encoding.decode_with_bom_removal(&prefix);
    let is_whole = prefix.len() < PREFIX_BYTES_MAX;
    let lines: Vec<&[u8]> =
        text.lines().filter(|line| !line.trim().is_empty()).take(SAMPLE_LINES_MAX).map(str::as_bytes).collect();

    let has_objects = || {
        lines
            .iter()
            .filter_map(|line| std::str::from_utf8(line).ok())
            .any(|line| repair::read(line, &mut Members::default()).is_ok())
    };
    let has_events =
        || detect(plan.fields.clone(), lines.iter().copied()).is_ok() || Plan::new(plan, &lines, false).is_ok();
    let format = match options.format {
        Some(format) => format,
        None if lines.is_empty() || (has_objects() && has_events()) => Format::Ndjson,
        None => {
            if let Some(problem) = unsupported(&prefix, &text) {
                return Err(refuse(problem.to_owned()));
            }
            match document::is_document(&text, plan) {
                Some(true) => Format::Json,
                Some(false) => Format::Ndjson,
                None if has_objects() => Format::Ndjson,
                None => Format::Csv,
            }
        }
    };
    if format == Format::Ndjson && encoding == UTF_8 {
        return Ok(Opened { format, is_verbatim: true, records: Box::new(source) });
    }
    let stream: Box<dyn Read + Send> = match encoding == UTF_8 {
        true => Box::new(source),
        false => Box::new(DecodeReaderBytesBuilder::new().encoding(Some(encoding)).strip_bom(true).build(source)),
    };
    // Without a sign of UTF-8, text that is not UTF-8 is most likely from a Windows program.
    let invalid = text.matches(char::REPLACEMENT_CHARACTER).count();
    let is_utf8 = options.encoding.is_some() || text.chars().filter(|letter| !letter.is_ascii()).count() > 2 * invalid;
    let decoder = Decoder::new(!is_utf8);
    let records: Box<dyn Records> = match format {
        Format::Json => {
            Box::new(document::Elements::new(name.clone(), stream, document::wrapper(&text, plan), decoder))
        }
        Format::Csv => {
            let table = header::Table::detect(&text, is_whole, options, plan).map_err(refuse)?;
            let stream = Box::new(quotes::Requoted::new(stream, table.delimiter, table.header.len()));
            Box::new(csv::Rows::new(name.clone(), stream, table, decoder))
        }
        Format::Ndjson | Format::Parquet => Box::new(Source::from_reader(&name, stream, None, None)?),
    };
    Ok(Opened { format, is_verbatim: false, records })
}

/// Recognizes UTF-16 by its byte order mark, or by two ASCII characters at the start.
fn utf16(prefix: &[u8]) -> Option<&'static Encoding> {
    match prefix {
        [0xff, 0xfe, ..] | [9..=0x7e, 0, 9..=0x7e, 0, ..] => Some(UTF_16LE),
        [0xfe, 0xff, ..] | [0, 9..=0x7e, 0, 9..=0x7e, ..] => Some(UTF_16BE),
        _ => None,
    }
}

/// Explains why an input that starts with `prefix`, or `text` when decoded, is in no supported format.
fn unsupported(prefix: &[u8], text: &str) -> Option<&'static str> {
    let signature =
        UNSUPPORTED.iter().find(|(at, magic, _)| prefix.get(*at..).is_some_and(|rest| rest.starts_with(magic)));
    let head = || text.chars().take(BINARY_CHECK_CHARS);
    let controls = head().filter(|letter| letter.is_control() && !letter.is_whitespace()).count();
    let is_binary = controls > 2 && controls * 25 > head().count();
    signature.map(|signature| signature.2).or(is_binary.then_some("it is binary data, not JSON, CSV or Parquet"))
}
