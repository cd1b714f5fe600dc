//! Opens one input: detects its format, reads its first run and makes its plan.

use std::{path::Path, sync::Arc};

use bytes::Bytes;

use crate::{
    compression::Meter,
    detect::DetectError,
    format::{self, Format, FormatOptions, Opened},
    json::Members,
    mapping::shown,
    plan::{Plan, PlanOptions},
    repair,
    runs::{Run, RunReader},
    source::{Line, Source, SourceError},
};

/// Why an input cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    /// The input cannot be read.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The fields cannot be chosen. Specify the option that the message names.
    #[error(transparent)]
    Detect(#[from] DetectError),
    /// The input has no records. Among several files, this one can be skipped.
    #[error("{0} is empty: it has no events")]
    Empty(String),
}

/// An input that is ready to be mapped.
pub struct Input {
    /// The base name, or `standard input`.
    pub name: String,
    /// The first MiB after decompression, which identifies the input.
    pub prefix: Bytes,
    /// The source key to use if the input continues no earlier import.
    pub own_key: String,
    /// The counter of raw bytes read.
    pub meter: Arc<Meter>,
    /// The size of the file on disk, or `None` for a pipe.
    pub total_bytes: Option<u64>,
    /// The detected or specified format.
    pub format: Format,
    /// Whether the basic rules can read the input, so that they may have imported it.
    pub is_verbatim: bool,
    /// How the lines become events.
    pub plan: Plan,
    /// The first run, unless the input is empty.
    pub first: Option<Run>,
    /// The runs after the first.
    pub runs: RunReader,
}

impl Input {
    /// Opens the file at `path`, or standard input if it is `-`. `source_name` is the value of `--source`.
    ///
    /// # Errors
    /// See [`InputError`]. An empty input is accepted if the options specify everything.
    pub fn open(
        path: &Path,
        source_name: Option<&str>,
        format: FormatOptions,
        options: &PlanOptions,
    ) -> Result<Self, InputError> {
        let source = Source::open(path, source_name)?;
        let name = source.name().to_owned();
        let prefix = source.prefix();
        let meter = source.meter();
        let own_key = source.source_key();
        let total_bytes = source.total_bytes();

        // Only the first run is sampled to detect the fields.
        let Opened { format, is_verbatim, records } = format::open(source, format, options)?;
        let mut runs = RunReader::of_records(records);
        let first = runs.next_run()?;
        let lines = || first.iter().flat_map(Run::lines);
        let texts: Vec<&[u8]> =
            lines().filter_map(|(_, line)| if let Line::Text(text) = line { Some(text) } else { None }).collect();

        // A detection error is only useful if an option is invalid or the sample has a valid record. Otherwise the
        // first malformed line explains the failure better.
        let plan = match Plan::new(options, &texts, format == Format::Csv) {
            Ok(plan) => plan,
            Err(error @ DetectError::FieldName(_)) => return Err(error.into()),
            Err(error) if texts.iter().any(|text| flaw(Line::Text(text)).is_none()) => return Err(error.into()),
            Err(_) => {
                let Some((number, flaw)) = lines().find_map(|(number, line)| Some((number, flaw(line)?))) else {
                    return Err(InputError::Empty(name));
                };
                let problem = format!("the first lines contain no valid event; line {number}: {flaw}");
                return Err(SourceError::Format { name, problem }.into());
            }
        };
        Ok(Self { name, prefix, own_key, meter, total_bytes, format, is_verbatim, plan, first, runs })
    }
}

/// Explains why a line that is not blank is not a JSON object.
fn flaw(line: Line<'_>) -> Option<String> {
    match line {
        Line::Text(text) => match std::str::from_utf8(text) {
            Ok(text) => {
                repair::read(text, &mut Members::default()).err().map(|error| format!("{error} in {}", shown(text)))
            }
            Err(_) => Some("invalid UTF-8; specify --encoding if the file has another encoding".to_owned()),
        },
        Line::Blank { .. } => None,
        Line::TooLong { bytes, .. } => Some(format!("it has {bytes} bytes, more than an event may have")),
        Line::Invalid { reason, .. } => Some(reason.to_owned()),
    }
}

#[cfg(test)]
#[path = "input_tests.rs"]
mod tests;

#[cfg(test)]
#[path = "input_doubt_tests.rs"]
mod doubt_tests;
