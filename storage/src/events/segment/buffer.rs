//! Events in memory with their properties parsed, on their way into a segment.
//!
//! An event takes memory for its own values only, however many properties the other events have.

use std::{borrow::Cow, collections::BTreeMap, ops::Range};

use galoo_proto::{Hlc, Seq, Token, limits::PROPERTIES_MAX};
use roaring::RoaringBitmap;

use super::{
    column_names::Tag,
    footer::{OTHER_TYPE, TypeId},
};
use crate::{
    Error, Result,
    chunk::EventRow,
    properties::{Property, json_string},
    shard::HashMap,
};

/// The number of event types that a segment names. It treats all further ones as one type.
const TYPES_MAX: usize = 1_024;
/// A longer text is stored again even if it repeats, so that a buffer's size also bounds that of its columns.
const REPEATED_BYTES_MAX: usize = 64;

/// Identifies a property's values of one kind among [`Names`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FieldId(u32);

impl FieldId {
    /// The JSON members of an event that have no field.
    pub(super) const EXTRA: Self = Self(0);

    pub(super) fn new(property: usize, tag: Tag) -> Self {
        Self((1 + property * Tag::ALL.len() + tag as usize) as u32)
    }

    /// Returns a small number that is unique to the field.
    pub(super) fn index(self) -> usize {
        self.0 as usize
    }

    /// Returns the property's number and the kind, except for [`Self::EXTRA`].
    fn parts(self) -> Option<(usize, Tag)> {
        let index = self.index().checked_sub(1)?;
        Some((index / Tag::ALL.len(), Tag::ALL[index % Tag::ALL.len()]))
    }
}

/// Numbers up to a limit of names in the order of their first appearance.
#[derive(Default)]
struct Numbering {
    names: Vec<String>,
    numbers: HashMap<String, usize>,
}

impl Numbering {
    fn number(&mut self, name: &str, count_max: usize) -> Option<usize> {
        if let Some(number) = self.numbers.get(name) {
            return Some(*number);
        }
        let number = Some(self.names.len()).filter(|number| *number < count_max)?;
        self.names.push(name.to_owned());
        self.numbers.insert(name.to_owned(), number);
        Some(number)
    }
}

/// The event types and properties of one segment.
#[derive(Default)]
pub(super) struct Names {
    types: Numbering,
    properties: Numbering,
}

impl Names {
    /// Returns a property's number, or `None` if it is beyond the limit and belongs in `extra`.
    pub(super) fn property(&mut self, name: &str) -> Option<usize> {
        self.properties.number(name, PROPERTIES_MAX as usize)
    }

    /// Returns the properties by number.
    pub(super) fn properties(&self) -> &[String] {
        &self.properties.names
    }

    /// Returns the event types. The first has the number 1.
    pub(super) fn types(&self) -> &[String] {
        &self.types.names
    }
}

/// A string in a buffer.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Text(u64);

impl Text {
    fn len(self) -> usize {
        self.0 as u32 as usize
    }
}

/// An event without its properties.
pub(super) struct Header {
    pub(super) token: Token,
    pub(super) player: Text,
    pub(super) time_ms: i64,
    pub(super) seq: Seq,
    pub(super) ingest: Hlc,
    pub(super) event_type: Text,
    pub(super) type_id: TypeId,
    values: Range<u32>,
}

/// A value, whose kind is that of its field.
#[derive(Clone, Copy)]
pub(super) struct Bits(u64);

impl Bits {
    pub(super) fn bool(self) -> bool {
        self.0 != 0
    }

    pub(super) fn int(self) -> i64 {
        self.0.cast_signed()
    }

    pub(super) fn float(self) -> f64 {
        f64::from_bits(self.0)
    }

    pub(super) fn text(self) -> Text {
        Text(self.0)
    }
}

/// The strings of a buffer.
#[derive(Default)]
struct Texts(String);

impl Texts {
    fn get(&self, text: Text) -> &str {
        let start = (text.0 >> 32) as usize;
        &self.0[start..start + text.len()]
    }

    /// Stores a string, unless it equals the `previous` one of its field. A player's events repeat most strings.
    fn push(&mut self, previous: &mut Text, text: &str) -> Text {
        if text.len() > REPEATED_BYTES_MAX || self.get(*previous) != text {
            *previous = Text((self.0.len() as u64) << 32 | text.len() as u64);
            self.0.push_str(text);
        }
        *previous
    }
}

/// Returns an element of a vector that grows on demand.
fn grown<T: Default>(elements: &mut Vec<T>, index: usize) -> &mut T {
    if elements.len() <= index {
        elements.resize_with(index + 1, T::default);
    }
    &mut elements[index]
}

/// Events and their values.
#[derive(Default)]
pub(super) struct EventBuffer {
    pub(super) names: Names,
    events: Vec<Header>,
    fields: Vec<FieldId>,
    values: Vec<Bits>,
    texts: Texts,
    /// The latest string of each field, and the name of each event type.
    field_texts: Vec<Text>,
    type_texts: Vec<Text>,
    /// The current event's members for `extra`.
    extra: String,
}

impl EventBuffer {
    /// Adds a value to the current event. `property` is a result of [`Names::property`].
    pub(super) fn push_value(&mut self, property: usize, value: &Property<'_>) {
        let field = FieldId::new(property, Tag::of_value(value));
        let mut text = |text: &str| self.texts.push(grown(&mut self.field_texts, field.index()), text).0;
        self.values.push(Bits(match value {
            Property::Bool(bool) => u64::from(*bool),
            Property::Int(int) => int.cast_unsigned(),
            Property::Float(float) => float.to_bits(),
            Property::String(string) => text(string),
            Property::Json(json) => text(json),
            Property::Null => text("null"),
        }));
        self.fields.push(field);
    }

    /// Returns the text to which the caller appends further members of the current event's `extra`.
    pub(super) fn more_extra(&mut self) -> &mut String {
        if !self.extra.is_empty() {
            self.extra.push(',');
        }
        &mut self.extra
    }

    /// Completes the current event, which has the values since the previous one. `event.properties` is ignored.
    pub(super) fn end_event(&mut self, event: &EventRow<'_>) -> Result<()> {
        if !self.extra.is_empty() {
            self.values.push(Bits(self.texts.push(&mut Text::default(), &self.extra).0));
            self.fields.push(FieldId::EXTRA);
            self.extra.clear();
        }
        let (token, player, start) = match self.events.last() {
            Some(last) if self.texts.get(last.player) == event.player => (last.token, last.player, last.values.end),
            last => {
                let player = self.texts.push(&mut Text::default(), event.player);
                (Token::of(event.player), player, last.map_or(0, |last| last.values.end))
            }
        };
        let type_id = self.names.types.number(event.event_type, TYPES_MAX).map_or(OTHER_TYPE, |at| at as TypeId + 1);
        let event_type = self.texts.push(grown(&mut self.type_texts, type_id.into()), event.event_type);

        // Positions have 32 bits, and so do the offsets of an Arrow column.
        if i32::try_from(self.texts.0.len().max(self.values.len())).is_err() {
            return Err(Error::Engine("the events of one segment exceed 2 GiB; lower storage.seal_bytes".to_owned()));
        }
        let EventRow { time_ms, seq, ingest, .. } = *event;
        let values = start..self.values.len() as u32;
        self.events.push(Header { token, player, time_ms, seq, ingest, event_type, type_id, values });
        Ok(())
    }

    /// Returns the memory that the events use, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let value_bytes = size_of::<FieldId>() + size_of::<Bits>();
        self.events.len() * size_of::<Header>() + self.values.len() * value_bytes + self.texts.0.len()
    }

    /// Removes the events, and keeps the names.
    pub(super) fn clear(&mut self) {
        self.events.clear();
        self.fields.clear();
        self.values.clear();
        self.texts.0.clear();
        self.field_texts.clear();
        self.type_texts.clear();
    }

    /// Sorts the events by (token, player, event time, seq). The buffer must be cleared before it takes more.
    pub(super) fn sort(&mut self) {
        let texts = &self.texts;
        self.events.sort_unstable_by(|left, right| {
            // Strings are scattered in memory, so they are compared only if they may differ.
            let players = || match left.player == right.player {
                true => std::cmp::Ordering::Equal,
                false => texts.get(left.player).cmp(texts.get(right.player)),
            };
            let positions = || (left.time_ms, left.seq).cmp(&(right.time_ms, right.seq));
            left.token.cmp(&right.token).then_with(players).then_with(positions)
        });
    }

    /// Returns whether two players of a sorted buffer have the same token.
    pub(super) fn has_shared_token(&self) -> bool {
        self.events.array_windows().any(|[left, right]| {
            left.token == right.token
                && left.player != right.player
                && self.text(left.player) != self.text(right.player)
        })
    }

    pub(super) fn events(&self) -> &[Header] {
        &self.events
    }

    pub(super) fn text(&self, text: Text) -> &str {
        self.texts.get(text)
    }

    pub(super) fn values(&self, event: &Header) -> impl Iterator<Item = (FieldId, Bits)> {
        let values = event.values.start as usize..event.values.end as usize;
        self.fields[values.clone()].iter().copied().zip(self.values[values].iter().copied())
    }

    /// Calls `visit` with each event and its player's token.
    pub(super) fn visit(&self, visit: &mut dyn FnMut(Token, &EventRow<'_>) -> Result<()>) -> Result<()> {
        let labels: Vec<String> = self.names.properties().iter().map(|name| json_string(name) + ":").collect();
        let mut json = String::new();
        for event in &self.events {
            json.clear();
            json.push('{');
            for (field, bits) in self.values(event) {
                if json.len() > 1 {
                    json.push(',');
                }
                let Some((property, tag)) = field.parts() else {
                    json.push_str(self.text(bits.text()));
                    continue;
                };
                json.push_str(&labels[property]);
                let value = match tag {
                    Tag::Bool => Property::Bool(bits.bool()),
                    Tag::Int => Property::Int(bits.int()),
                    Tag::Float => Property::Float(bits.float()),
                    Tag::String => Property::String(Cow::Borrowed(self.text(bits.text()))),
                    Tag::Json => Property::Json(self.text(bits.text())),
                };
                value.write_json(&mut json);
            }
            json.push('}');
            let Header { token, time_ms, seq, ingest, .. } = *event;
            let player = self.text(event.player);
            let event_type = self.text(event.event_type);
            visit(token, &EventRow { player, time_ms, seq, ingest, event_type, properties: &json })?;
        }
        Ok(())
    }
}

/// How a segment's events use one field.
#[derive(Default)]
pub(super) struct Usage {
    pub(super) values: u64,
    /// The total length of the values, if they are texts.
    pub(super) text_bytes: u64,
    pub(super) types: RoaringBitmap,
}

/// The counts from which a segment's columns and windows are chosen, before its first run is written.
#[derive(Default)]
pub(super) struct Census {
    pub(super) rows: u64,
    /// The size of the events in a buffer.
    pub(super) bytes: u64,
    /// The number of events on each day since 1970.
    pub(super) days: BTreeMap<i64, u64>,
    /// By [`FieldId::index`].
    fields: Vec<Usage>,
}

impl Census {
    pub(super) fn add(&mut self, buffer: &EventBuffer, day_ms: i64) {
        self.rows += buffer.events.len() as u64;
        self.bytes += buffer.bytes() as u64;
        let day = |event: &Header| event.time_ms.div_euclid(day_ms);
        for events in buffer.events.chunk_by(|left, right| day(left) == day(right)) {
            *self.days.entry(day(&events[0])).or_default() += events.len() as u64;
        }

        // Events of one type nearly always have the fields of the previous one, whose types need no update.
        let mut previous: Vec<&[FieldId]> = vec![&[]; buffer.names.types().len() + 1];
        self.fields.resize_with(1 + buffer.names.properties().len() * Tag::ALL.len(), Usage::default);
        for event in &buffer.events {
            let fields = &buffer.fields[event.values.start as usize..event.values.end as usize];
            let is_known = std::mem::replace(&mut previous[usize::from(event.type_id)], fields) == fields;
            for (field, bits) in buffer.values(event) {
                let usage = &mut self.fields[field.index()];
                usage.values += 1;
                let is_text = field.parts().is_none_or(|(_, tag)| matches!(tag, Tag::String | Tag::Json));
                usage.text_bytes += if is_text { bits.text().len() as u64 } else { 0 };
                if !is_known {
                    usage.types.insert(event.type_id.into());
                }
            }
        }
    }

    /// Returns the usage of a field that has values.
    pub(super) fn usage(&self, field: FieldId) -> Option<&Usage> {
        self.fields.get(field.index()).filter(|usage| usage.values > 0)
    }
}
