//! Writes a segment file from buffers of events, one column of one run at a time.

use std::{
    collections::HashMap,
    fs::{self, File},
    io::BufWriter,
    path::{Path, PathBuf},
    sync::Arc,
};

use arrow::{
    array::{ArrayRef, BooleanArray, Float64Array, Int64Array, StringArray},
    datatypes::{DataType, Field, Schema, SchemaRef},
};
use galoo_proto::{SegmentId, record, value::PropertyDeclarations};
use parquet::{
    arrow::{
        ArrowWriter,
        arrow_writer::{ArrowRowGroupWriterFactory, ArrowWriterOptions, compute_leaves},
    },
    basic::{Compression, Encoding, ZstdLevel},
    file::{
        properties::{BloomFilterPosition, EnabledStatistics, WriterProperties},
        writer::SerializedFileWriter,
    },
    schema::types::ColumnPath,
};

use super::{
    blocks::block_crcs,
    buffer::{Bits, Census, EventBuffer, FieldId, Header, Names, Text},
    column_names::{EXTRA, Tag, fixed},
    files::{failed, sync_dirs},
    footer::{Footer, TypeId},
    layout::{Layout, Window},
};
use crate::{
    Result,
    chunk::EventRow,
    properties::{self, ColumnType, Property, json_string},
};

/// The maximum number of rows per page in a new segment. A player lookup decodes a whole page, and a player has few
/// events in a new segment, so larger pages mostly waste decoding.
const PAGE_ROWS_MAX: usize = 2_048;
/// The maximum number of rows per page in a merged segment. Larger pages take less space.
const MERGED_PAGE_ROWS_MAX: usize = 4_096;
/// The size limit of a column's dictionary, in bytes. It holds the players or sessions of a usual run. Reading any page
/// of a run also decodes the dictionary. A column with more distinct values switches to a non-dictionary encoding.
const DICTIONARY_BYTES_MAX: usize = 256 << 10;
/// The share of absent players that a run's bloom filter lets pass. A lookup probes the filters of all runs.
const FALSE_POSITIVES: f64 = 0.002;

/// A merged column is compressed with zstd if its texts have at least this mean length, as ids and JSON do.
const LONG_TEXT_BYTES_MIN: u64 = 16;

/// Receives the number of events that have been processed since its last call. It may block, and an error ends the work.
pub(crate) type Proceed<'p> = &'p mut dyn FnMut(usize) -> Result<()>;

/// Collects the events of chunks in any order, and then writes them as a segment.
///
/// All events are held in memory, so the caller must bound their size.
pub(crate) struct SegmentBuilder {
    declared: HashMap<String, ColumnType>,
    buffer: EventBuffer,
    event_bytes: u64,
}

impl SegmentBuilder {
    /// Creates a builder. Values that do not fit their property's declared type are stored in `extra`.
    pub(crate) fn new(declared: &PropertyDeclarations) -> Self {
        let types = declared.properties.iter();
        let types = types.filter_map(|property| Some((property.name.clone(), ColumnType::of_kind(property.kind())?)));
        Self { declared: types.collect(), buffer: EventBuffer::default(), event_bytes: 0 }
    }

    /// Adds an event.
    ///
    /// # Errors
    /// Fails if the event's properties do not parse, which indicates corruption because they were validated on append.
    pub(crate) fn push(&mut self, event: &EventRow<'_>) -> Result<()> {
        for member in properties::members(event.properties) {
            let (name, raw) = member?;
            let Some(value) = Property::parse(raw) else { continue };
            let fits = self.declared.get(name.as_ref()).is_none_or(|column| value.kind().within(column.kinds()));
            match fits.then(|| self.buffer.names.property(&name)).flatten() {
                Some(property) => self.buffer.push_value(property, &value),
                None => self.buffer.more_extra().extend([json_string(&name).as_str(), ":", raw]),
            }
        }
        self.event_bytes += event.bytes() as u64;
        self.buffer.end_event(event)
    }

    /// Durably writes the file and its directory entry, and returns its record with the chunk range unset.
    ///
    /// No existing segment record may reference `path`.
    pub(crate) fn finish(
        self,
        path: &Path,
        id: SegmentId,
        layout: Layout,
        proceed: Proceed<'_>,
    ) -> Result<record::Segment> {
        let Self { mut buffer, event_bytes, .. } = self;
        let mut census = Census::default();
        census.add(&buffer, layout.day_ms);
        buffer.sort();
        let events = buffer.events();
        let players = events.chunk_by(|left, right| buffer.text(left.player) == buffer.text(right.player));
        let players = players.count() as u64;

        let mut writer = FileWriter::create(path, layout, &buffer.names, &census, Packing::New { players })?;
        let written = writer.write(&buffer, proceed);
        let (file_bytes, block_crcs) = writer.finish(written)?;
        Ok(record::Segment {
            version: super::FORMAT_VERSION,
            id: id.0,
            first_seq: events.iter().map(|event| event.seq.0).min().unwrap_or_default(),
            last_seq: events.iter().map(|event| event.seq.0).max().unwrap_or_default(),
            rows: census.rows,
            time_min_ms: events.iter().map(|event| event.time_ms).min().unwrap_or_default(),
            time_max_ms: events.iter().map(|event| event.time_ms).max().unwrap_or_default(),
            token_min: events.first().map_or(0, |first| first.token.0),
            token_max: events.last().map_or(0, |last| last.token.0),
            file_bytes,
            block_crcs,
            players,
            event_bytes,
            ..record::Segment::default()
        })
    }
}

/// The encoding profile of a segment file. `players` is an upper bound that sizes the bloom filters.
#[derive(Clone, Copy, Debug)]
pub(super) enum Packing {
    /// Optimized for write speed, because the segment will be merged later.
    New { players: u64 },
    /// Optimized for size and for scans.
    Merged { players: u64 },
}

impl Packing {
    /// `long_texts` are the positions of the columns that mostly have those.
    fn properties(self, schema: &Schema, long_texts: &[usize]) -> WriterProperties {
        let (page_rows_max, players) = match self {
            Self::New { players } => (PAGE_ROWS_MAX, players),
            Self::Merged { players } => (MERGED_PAGE_ROWS_MAX, players),
        };
        let path = |column: usize| ColumnPath::new(vec![schema.field(column).name().clone()]);
        let mut properties = WriterProperties::builder()
            .set_created_by("galoo".to_owned())
            .set_compression(Compression::LZ4_RAW)
            .set_statistics_enabled(EnabledStatistics::Page)
            .set_data_page_row_count_limit(page_rows_max)
            .set_dictionary_page_size_limit(DICTIONARY_BYTES_MAX)
            // Together, the filters of a cold segment take one download.
            .set_bloom_filter_position(BloomFilterPosition::End)
            .set_column_bloom_filter_enabled(path(fixed::PLAYER_ID), true)
            .set_column_bloom_filter_fpp(path(fixed::PLAYER_ID), FALSE_POSITIVES)
            .set_column_bloom_filter_max_ndv(path(fixed::PLAYER_ID), players.max(1));
        for column in [fixed::TOKEN, fixed::EVENT_TIME, fixed::SEQ, fixed::INGEST_HLC] {
            properties = properties.set_column_dictionary_enabled(path(column), false);
        }
        // On numbers and dictionary codes, zstd saves little and takes a fifth of a scan's time. It is kept for the
        // columns that it shrinks most, and for those that scans seldom read.
        if matches!(self, Self::Merged { .. }) {
            for column in [fixed::TOKEN, fixed::SEQ, fixed::INGEST_HLC].iter().chain(long_texts) {
                properties = properties.set_column_compression(path(*column), Compression::ZSTD(ZstdLevel::default()));
            }
        }
        // The encodings of values that are not dictionary-encoded.
        properties = properties.set_column_encoding(path(fixed::PLAYER_ID), Encoding::DELTA_BYTE_ARRAY);
        for column in (0..schema.fields().len()).filter(|at| *schema.field(*at).data_type() == DataType::Int64) {
            properties = properties.set_column_encoding(path(column), Encoding::DELTA_BINARY_PACKED);
        }
        properties.build()
    }
}

/// Writes the runs of a segment file.
pub(super) struct FileWriter {
    path: PathBuf,
    file: File,
    writer: SerializedFileWriter<BufWriter<File>>,
    encoders: ArrowRowGroupWriterFactory,
    layout: Layout,
    schema: SchemaRef,
    /// The kind of each column after the fixed ones.
    tags: Vec<Tag>,
    /// Each field's position in `tags`, by [`FieldId::index`].
    placement: Vec<usize>,
    windows: Vec<Window>,
    footer: Footer,
    /// The number of events that are still to be written.
    events_left: u64,
}

impl FileWriter {
    /// Creates the file for the events of `census`, truncating any partial file left by a crash.
    pub(super) fn create(
        path: &Path,
        layout: Layout,
        names: &Names,
        census: &Census,
        packing: Packing,
    ) -> Result<Self> {
        let (columns, placed) = layout.columns(names, census);
        let fixed_field = |(position, name): (usize, &str)| {
            let is_text = matches!(position, fixed::PLAYER_ID | fixed::EVENT_TYPE);
            Field::new(name, if is_text { DataType::Utf8 } else { DataType::Int64 }, false)
        };
        let mut fields: Vec<Field> = fixed::NAMES.into_iter().enumerate().map(fixed_field).collect();
        fields.extend(columns.iter().map(|column| Field::new(&column.name, column.tag.data_type(), true)));
        let mut tags: Vec<Tag> = columns.iter().map(|column| column.tag).collect();

        let mut placement = vec![usize::MAX; placed.last().map_or(0, |last| last.id.index()) + 1];
        let mut footer = Footer { types: names.types().to_vec(), ..Footer::default() };
        let mut values_and_bytes = vec![(0, 0); columns.len()];
        for field in &placed {
            placement[field.id.index()] = field.column;
            values_and_bytes[field.column].0 += field.usage.values;
            values_and_bytes[field.column].1 += field.usage.text_bytes;
            let column = fixed::NAMES.len() + field.column;
            footer.fields.push((field.name.to_owned(), column, field.listed_types(), field.usage.values));
        }
        if let Some(usage) = census.usage(FieldId::EXTRA) {
            values_and_bytes.push((usage.values, usage.text_bytes));
            placement[FieldId::EXTRA.index()] = tags.len();
            tags.push(Tag::Json);
            fields.push(Field::new(EXTRA, DataType::Utf8, true));
        }
        let sizes = (fixed::NAMES.len()..).zip(values_and_bytes);
        let long_texts = sizes.filter(|(_, (values, bytes))| *bytes >= values * LONG_TEXT_BYTES_MIN);
        let long_texts: Vec<usize> = long_texts.map(|(column, _)| column).collect();
        let layout = layout.for_columns(fields.len());
        let schema = Arc::new(Schema::new(fields));

        let dir = path.parent().unwrap_or(Path::new("."));
        fs::create_dir_all(dir).map_err(|source| failed("create", dir, source))?;
        let file = File::options().create(true).truncate(true).read(true).write(true).open(path);
        let file = file.map_err(|source| failed("create", path, source))?;
        let buffered = BufWriter::new(file.try_clone().map_err(|source| failed("create", path, source))?);
        let options = ArrowWriterOptions::new().with_properties(packing.properties(&schema, &long_texts));
        let writer =
            ArrowWriter::try_new_with_options(buffered, schema.clone(), options.with_skip_arrow_metadata(true));
        let (writer, encoders) = writer?.into_serialized_writer()?;
        Ok(Self {
            path: path.to_owned(),
            file,
            writer,
            encoders,
            layout,
            schema,
            tags,
            placement,
            windows: layout.windows(&census.days),
            footer,
            events_left: census.rows,
        })
    }

    pub(super) fn windows(&self) -> &[Window] {
        &self.windows
    }

    /// Writes a sorted buffer as one run for each window and group of types.
    pub(super) fn write(&mut self, buffer: &EventBuffer, proceed: Proceed<'_>) -> Result<()> {
        let first_run = self.footer.runs.len();
        let mut windows: Vec<Vec<&Header>> = vec![Vec::new(); self.windows.len()];
        for event in buffer.events() {
            windows[self.windows.partition_point(|window| window.start_ms <= event.time_ms) - 1].push(event);
        }
        for events in windows.into_iter().filter(|events| !events.is_empty()) {
            let mut counts = vec![0; self.footer.types.len() + 1];
            events.iter().for_each(|event| counts[usize::from(event.type_id)] += 1);
            let players = events.chunk_by(|left, right| left.token == right.token).count();
            let groups = self.layout.groups(&counts, players);
            let mut runs: Vec<Vec<&Header>> = vec![Vec::new(); groups.iter().max().map_or(0, |last| last + 1)];
            events.into_iter().for_each(|event| runs[groups[usize::from(event.type_id)]].push(event));

            for (group, run) in runs.iter().enumerate().filter(|(_, run)| !run.is_empty()) {
                let types = (0..counts.len()).filter(|id| counts[*id] > 0 && groups[*id] == group);
                self.footer.runs.push(types.map(|id| id as TypeId).collect());
                self.write_run(buffer, run, proceed)?;
            }
        }
        if !buffer.has_shared_token() {
            self.footer.unique_tokens.push((first_run, self.footer.runs.len()));
        }
        Ok(())
    }

    fn write_run(&mut self, buffer: &EventBuffer, events: &[&Header], proceed: Proceed<'_>) -> Result<()> {
        let order = |event: &Header| (event.token, buffer.text(event.player), event.time_ms, event.seq);
        assert!(events.is_sorted_by(|left, right| order(left) < order(right)), "INV-S5: a run is not sorted");
        self.events_left = self.events_left.checked_sub(events.len() as u64).expect("INV-S5: an event is repeated");
        let mut values: Vec<Vec<(usize, Bits)>> = vec![Vec::new(); self.tags.len()];
        for (row, event) in events.iter().enumerate() {
            for (field, bits) in buffer.values(event) {
                values[self.placement[field.index()]].push((row, bits));
            }
        }

        // Only one column at a time is padded with nulls and has a working compressor.
        let encoders = self.encoders.create_column_writers(self.writer.flushed_row_groups().len())?;
        let columns = encoders.len();
        let mut run = self.writer.next_row_group()?;
        for (column, mut encoder) in encoders.into_iter().enumerate() {
            let array = match column.checked_sub(fixed::NAMES.len()) {
                None => fixed_column(column, buffer, events),
                Some(at) => property_column(self.tags[at], buffer, &std::mem::take(&mut values[at]), events.len()),
            };
            for leaf in compute_leaves(self.schema.field(column), &array)? {
                encoder.write(&leaf)?;
            }
            encoder.close()?.append_to_row_group(&mut run)?;
            proceed(events.len() * (column + 1) / columns - events.len() * column / columns)?;
        }
        run.close()?;
        Ok(())
    }

    /// Syncs the file and its directory entry, and returns its length and block CRCs. If the events were not `written`,
    /// deletes the file and returns that error.
    pub(super) fn finish(self, written: Result<()>) -> Result<(u64, Vec<u32>)> {
        let Self { path, file, mut writer, footer, .. } = self;
        if let Err(failure) = written {
            fs::remove_file(&path).map_err(|source| failed("remove", &path, source))?;
            return Err(failure);
        }
        assert_eq!(self.events_left, 0, "INV-S5: events are missing from a segment");
        writer.append_key_value_metadata(footer.encode()?);
        writer.into_inner()?.into_inner().map_err(|error| failed("write", &path, error.into_error()))?;
        file.sync_all().map_err(|source| failed("sync", &path, source))?;
        sync_dirs(&path)?;
        block_crcs(&path, &file)
    }
}

fn fixed_column(column: usize, buffer: &EventBuffer, events: &[&Header]) -> ArrayRef {
    let ints = |int: fn(&Header) -> i64| -> ArrayRef {
        Arc::new(Int64Array::from_iter_values(events.iter().map(|event| int(event))))
    };
    let texts = |text: fn(&Header) -> Text| -> ArrayRef {
        Arc::new(StringArray::from_iter_values(events.iter().map(|event| buffer.text(text(event)))))
    };
    match column {
        fixed::TOKEN => ints(|event| event.token.0.cast_signed()),
        fixed::PLAYER_ID => texts(|event| event.player),
        fixed::EVENT_TIME => ints(|event| event.time_ms),
        fixed::EVENT_TYPE => texts(|event| event.event_type),
        fixed::SEQ => ints(|event| event.seq.0.cast_signed()),
        fixed::INGEST_HLC => ints(|event| event.ingest.0.cast_signed()),
        _ => unreachable!("column {column} is not fixed"),
    }
}

/// Builds a column of `rows` rows from its values, which are in the order of their rows.
fn property_column(tag: Tag, buffer: &EventBuffer, values: &[(usize, Bits)], rows: usize) -> ArrayRef {
    // A second value in one row would silently hide all later ones.
    assert!(values.is_sorted_by(|left, right| left.0 < right.0), "INV-S5: two properties share a slot in one event");
    let mut values = values.iter().peekable();
    let padded = (0..rows).map(|row| values.next_if(|(at, _)| *at == row).map(|(_, bits)| *bits));
    match tag {
        Tag::Bool => Arc::new(padded.map(|bits| bits.map(Bits::bool)).collect::<BooleanArray>()),
        Tag::Int => Arc::new(padded.map(|bits| bits.map(Bits::int)).collect::<Int64Array>()),
        Tag::Float => Arc::new(padded.map(|bits| bits.map(Bits::float)).collect::<Float64Array>()),
        Tag::String | Tag::Json => {
            Arc::new(padded.map(|bits| bits.map(|bits| buffer.text(bits.text()))).collect::<StringArray>())
        }
    }
}
