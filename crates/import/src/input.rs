//! Opens one input: detects its format, reads its first run and makes its plan.

use std::{path::Path, sync::Arc};

use bytes::Bytes;

use crate::{
    compression::Meter,
    detect::DetectError,
    fields::FieldPath,
    format::{self, Format, FormatOptions, Opened, Purpose},
    json::Members,
    mapping::shown,
    partitions::{self, Partition, Partitioned},
    plan::{Plan, PlanOptions},
    repair,
    runs::{Records, Run, RunReader},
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
    /// Whether the input is NDJSON in UTF-8, which needs no conversion.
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
        let read_start = || Self::of_source(Source::open(path, source_name)?, path, format, options.clone());
        let mut input = read_start()?;
        let (Some(mut absent), Some(name)) = (input.plan.absent_id.take(), &options.fields.id_field) else {
            return Ok(input);
        };

        // An event need not have an id, so the first one may follow the sample. A pipe cannot be read twice.
        if input.total_bytes.is_none() && input.first.as_ref().is_some_and(|run| !run.may_grow()) {
            input.plan.warnings.push(format!("{absent}; events without it are not deduplicated"));
            return Ok(input);
        }
        let path = FieldPath::from_name(name);
        let mut members = Members::default();
        while let Some(run) = input.runs.next_run()? {
            for (_, line) in run.lines() {
                let Line::Text(text) = line else { continue };
                let Ok(text) = std::str::from_utf8(text) else { continue };
                let Ok(repaired) = repair::read(text, &mut members) else { continue };
                let text = repaired.as_ref().map_or(text, |repaired| repaired.text.as_str());
                if path.lookup(text, &members).is_some() {
                    return read_start();
                }
                if let DetectError::Absent { sampled, .. } = &mut absent {
                    *sampled += 1;
                }
            }
        }
        Err(absent.into())
    }

    fn of_source(
        source: Source,
        path: &Path,
        format: FormatOptions,
        mut options: PlanOptions,
    ) -> Result<Self, InputError> {
        let name = source.name().to_owned();
        let prefix = source.prefix();
        let meter = source.meter();
        let own_key = source.source_key();
        let total_bytes = source.total_bytes();

        let is_pipe = total_bytes.is_none();
        let mut partitions = if is_pipe { Vec::new() } else { partitions::of_path(path) };
        if let Some(event_type) = &options.event_type {
            const FIELD: &str = "event_type";
            partitions.retain(|partition| partition.name() != FIELD);
            partitions.push(Partition::constant(FIELD, event_type));
            options.fields.type_field = Some(FIELD.to_owned());
        }

        // Only the first run is sampled to detect the fields.
        let Opened { format, is_verbatim, records, .. } = format::open(source, format, Purpose::Events(&options))?;
        let records: Box<dyn Records> =
            if partitions.is_empty() { records } else { Box::new(Partitioned::new(records, partitions)) };
        let mut runs = RunReader::of_records(records);
        let first = runs.next_run()?;
        options.partition_columns = runs.partition_columns();
        let lines = || first.iter().flat_map(Run::lines);
        let texts: Vec<&[u8]> =
            lines().filter_map(|(_, line)| if let Line::Text(text) = line { Some(text) } else { None }).collect();

        // A detection error is only useful if an option is invalid or the sample has a valid record. Otherwise the
        // first malformed line explains the failure better.
        let plan = match Plan::new(&options, &texts, format == Format::Csv) {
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

#[cfg(test)]
#[path = "input_export_tests.rs"]
mod export_tests;
