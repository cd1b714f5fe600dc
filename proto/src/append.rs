//! An append as it lies in a command, written straight from a request's events and read in place.
//!
//! The bytes are those of [`Command`](crate::command::Command) with [`AppendEvents`](crate::command::AppendEvents), or with
//! [`AppendParts`](crate::command::AppendParts) where there are several parts. The generated messages own their texts: three allocations an
//! event and one a part, on every replica. Here a command takes a handful, whatever is in it.

use std::ops::Range;

use prost::{
    Message,
    encoding::{self, WireType, decode_varint, encode_key, encode_varint, encoded_len_varint, key_len},
};

use crate::{
    Hlc, ShardId, TokenRange,
    command::{self, BatchId},
    value::Event,
};

/// `append` in a command.
pub const ALONE_FIELD: u32 = 10;
/// `append_parts` in a command.
pub const PARTS_FIELD: u32 = 28;

/// An [`Event`] whose texts lie elsewhere.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventRef<'a> {
    /// The player.
    pub player_id: &'a str,
    /// Unix milliseconds.
    pub event_time_ms: i64,
    /// The event's type.
    pub event_type: &'a str,
    /// A JSON object, or empty.
    pub properties: &'a str,
    /// The client's name for it, or empty.
    pub event_id: &'a str,
}

impl<'a> From<&'a Event> for EventRef<'a> {
    #[inline]
    fn from(Event { player_id, event_time_ms, event_type, properties, event_id }: &'a Event) -> Self {
        Self { player_id, event_time_ms: *event_time_ms, event_type, properties, event_id }
    }
}

/// A property's name and the union of the kinds of its values, as [`PropertyKinds`](command::PropertyKinds) says them.
pub type PropertyRef<'a> = (&'a str, u32);

/// Parts of a batch for shards of one group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Append<'a> {
    /// The command's format.
    pub version: u32,
    /// The command's stamp; 0 until a leader gives it one.
    pub hlc: Hlc,
    /// `None`: no deduplication.
    pub batch: Option<BatchId>,
    /// Of all parts' events.
    pub properties: Vec<PropertyRef<'a>>,
    /// Of a batch that may grow: how many events it has.
    pub batch_events: u32,
    parts: Vec<Bounds>,
    events: Vec<EventRef<'a>>,
    places: Vec<u32>,
}

/// A part, by where its events and their places are among those of all parts.
#[derive(Clone, Debug, PartialEq)]
struct Bounds {
    shard: Option<ShardId>,
    range: TokenRange,
    events: Range<usize>,
    places: Range<usize>,
}

/// One shard's part of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part<'a> {
    /// `None` of one that was alone in its command, which names the shard.
    pub shard: Option<ShardId>,
    /// The tokens that it was cut for.
    pub range: TokenRange,
    /// Its events, in order.
    pub events: &'a [EventRef<'a>],
    /// Of a batch that may grow: the place of each of them in it.
    pub places: &'a [u32],
}

/// Bytes that are no command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed")]
pub struct Malformed;

impl<'a> Append<'a> {
    /// Takes the parts away; what they had in common stays, and so does their room.
    pub fn clear_parts(&mut self) {
        self.parts.clear();
        self.events.clear();
        self.places.clear();
    }

    /// Puts a part behind the others.
    pub fn push(
        &mut self,
        shard: ShardId,
        range: TokenRange,
        events: impl IntoIterator<Item = EventRef<'a>>,
        places: impl IntoIterator<Item = u32>,
    ) {
        self.events.extend(events);
        self.places.extend(places);
        self.end_part(Some(shard), range);
    }

    fn end_part(&mut self, shard: Option<ShardId>, range: TokenRange) {
        let (events, places) = self.parts.last().map_or((0, 0), |last| (last.events.end, last.places.end));
        let (events, places) = (events..self.events.len(), places..self.places.len());
        self.parts.push(Bounds { shard, range, events, places });
    }

    /// The parts, in order.
    pub fn parts(&self) -> impl ExactSizeIterator<Item = Part<'_>> {
        self.parts.iter().map(|Bounds { shard, range, events, places }| Part {
            shard: *shard,
            range: *range,
            events: &self.events[events.clone()],
            places: &self.places[places.clone()],
        })
    }

    /// Reads a command; `None` where it is no append.
    pub fn read(command: &'a [u8]) -> Result<Option<Self>, Malformed> {
        let (mut append, mut body) = (Self::default(), None);
        for field in Fields(command) {
            match field? {
                (1, Value::Number(version)) => append.version = version as u32,
                (2, Value::Number(hlc)) => append.hlc = Hlc(hlc),
                (field @ (ALONE_FIELD | PARTS_FIELD), Value::Bytes(bytes)) => body = Some((field, bytes)),
                _ => {}
            }
        }
        match body {
            None => return Ok(None),
            Some((ALONE_FIELD, body)) => append.read_alone(body)?,
            Some((_, body)) => append.read_parts(body)?,
        }
        Ok(Some(append))
    }

    fn read_alone(&mut self, body: &'a [u8]) -> Result<(), Malformed> {
        let mut range = TokenRange::FULL;
        self.events.reserve(events_guessed(body));
        for field in Fields(body) {
            match field? {
                (1, Value::Bytes(bytes)) => range = read_range(bytes)?,
                (2, Value::Bytes(bytes)) => self.batch = Some(BatchId::decode(bytes).map_err(|_| Malformed)?),
                (3, Value::Bytes(bytes)) => self.events.push(read_event(bytes)?),
                (4, Value::Bytes(bytes)) => self.properties.push(read_property(bytes)?),
                (5, places) => self.read_places(places)?,
                (6, Value::Number(events)) => self.batch_events = events as u32,
                _ => {}
            }
        }
        self.end_part(None, range);
        Ok(())
    }

    fn read_parts(&mut self, body: &'a [u8]) -> Result<(), Malformed> {
        self.events.reserve(events_guessed(body));
        self.parts.reserve(events_guessed(body));
        for field in Fields(body) {
            match field? {
                (1, Value::Bytes(bytes)) => self.batch = Some(BatchId::decode(bytes).map_err(|_| Malformed)?),
                (2, Value::Bytes(bytes)) => self.properties.push(read_property(bytes)?),
                (3, Value::Number(events)) => self.batch_events = events as u32,
                (4, Value::Bytes(bytes)) => self.read_part(bytes)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn read_part(&mut self, part: &'a [u8]) -> Result<(), Malformed> {
        let (mut shard, mut range) = (ShardId(0), TokenRange::FULL);
        for field in Fields(part) {
            match field? {
                (1, Value::Number(number)) => shard = ShardId(number),
                (2, Value::Bytes(bytes)) => range = read_range(bytes)?,
                (3, Value::Bytes(bytes)) => self.events.push(read_event(bytes)?),
                (4, places) => self.read_places(places)?,
                _ => {}
            }
        }
        self.end_part(Some(shard), range);
        Ok(())
    }

    fn read_places(&mut self, places: Value<'_>) -> Result<(), Malformed> {
        match places {
            Value::Number(place) => self.places.push(place as u32),
            Value::Bytes(mut packed) => {
                while !packed.is_empty() {
                    self.places.push(number(&mut packed)? as u32);
                }
            }
        }
        Ok(())
    }

    /// Returns the command, with room for so many bytes behind it.
    pub fn encode(&self, room: usize) -> Vec<u8> {
        let mut bytes = Bytes(0);
        self.write_body(&mut bytes);
        let mut command = Vec::with_capacity(HEAD_BYTES_MAX + bytes.0 + room);
        command.number(1, self.version.into());
        if self.hlc != Hlc(0) {
            encoding::fixed64::encode(2, &self.hlc.0, &mut command);
        }
        command.head(if self.parts.len() == 1 { ALONE_FIELD } else { PARTS_FIELD }, bytes.0);
        self.write_body(&mut command);
        command
    }

    fn write_body(&self, out: &mut impl Out) {
        if let (1, Some(part)) = (self.parts.len(), self.parts().next()) {
            out.message(1, &command::TokenRange::from(part.range));
            self.batch.iter().for_each(|batch| out.message(2, batch));
            part.events.iter().for_each(|event| out.nested(3, event));
            self.properties.iter().for_each(|property| out.nested(4, property));
            out.packed(5, part.places);
            out.number(6, self.batch_events.into());
        } else {
            self.batch.iter().for_each(|batch| out.message(1, batch));
            self.properties.iter().for_each(|property| out.nested(2, property));
            out.number(3, self.batch_events.into());
            self.parts().for_each(|part| out.nested(4, &part));
        }
    }
}

/// Returns the bytes that properties take in a command.
pub fn properties_bytes(properties: &[PropertyRef<'_>]) -> usize {
    let mut bytes = Bytes(0);
    properties.iter().for_each(|property| bytes.nested(2, property));
    bytes.0
}

/// Of a command's format, its stamp, and what stands before its body.
const HEAD_BYTES_MAX: usize = 32;

/// For how many events room is made before they are read.
fn events_guessed(body: &[u8]) -> usize {
    body.len() / 128 + 1
}

fn read_range(message: &[u8]) -> Result<TokenRange, Malformed> {
    let mut range = TokenRange::FULL;
    for field in Fields(message) {
        match field? {
            (1, Value::Number(start)) => range.start = start,
            (2, Value::Number(end)) => range.end = end,
            _ => {}
        }
    }
    Ok(range)
}

fn read_event(message: &[u8]) -> Result<EventRef<'_>, Malformed> {
    let mut event = EventRef::default();
    for field in Fields(message) {
        match field? {
            (1, Value::Bytes(bytes)) => event.player_id = text(bytes)?,
            (2, Value::Number(time_ms)) => event.event_time_ms = time_ms.cast_signed(),
            (3, Value::Bytes(bytes)) => event.event_type = text(bytes)?,
            (4, Value::Bytes(bytes)) => event.properties = text(bytes)?,
            (5, Value::Bytes(bytes)) => event.event_id = text(bytes)?,
            _ => {}
        }
    }
    Ok(event)
}

fn read_property(message: &[u8]) -> Result<PropertyRef<'_>, Malformed> {
    let mut property = PropertyRef::default();
    for field in Fields(message) {
        match field? {
            (1, Value::Bytes(bytes)) => property.0 = text(bytes)?,
            (2, Value::Number(kinds)) => property.1 = kinds as u32,
            _ => {}
        }
    }
    Ok(property)
}

fn text(bytes: &[u8]) -> Result<&str, Malformed> {
    std::str::from_utf8(bytes).map_err(|_| Malformed)
}

#[inline(always)]
fn number(rest: &mut &[u8]) -> Result<u64, Malformed> {
    match rest {
        // Keys, and most lengths.
        [small @ ..0x80, behind @ ..] => {
            *rest = behind;
            Ok((*small).into())
        }
        _ => decode_varint(rest).map_err(|_| Malformed),
    }
}

/// What a field holds.
#[derive(Clone, Copy)]
enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// The fields of an encoded message, each with its number.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    #[inline(always)]
    fn read(&mut self) -> Result<(u32, Value<'a>), Malformed> {
        let key = u32::try_from(number(&mut self.0)?).map_err(|_| Malformed)?;
        let value = match key & 7 {
            0 => Value::Number(number(&mut self.0)?),
            1 => Value::Number(u64::from_le_bytes(self.take()?)),
            2 => {
                let bytes = usize::try_from(number(&mut self.0)?).map_err(|_| Malformed)?;
                Value::Bytes(self.0.split_off(..bytes).ok_or(Malformed)?)
            }
            5 => Value::Number(u32::from_le_bytes(self.take()?).into()),
            _ => return Err(Malformed),
        };
        Ok((key >> 3, value))
    }

    fn take<const BYTES: usize>(&mut self) -> Result<[u8; BYTES], Malformed> {
        self.0.split_off(..BYTES).and_then(|bytes| bytes.try_into().ok()).ok_or(Malformed)
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Result<(u32, Value<'a>), Malformed>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        (!self.0.is_empty()).then(|| self.read())
    }
}

/// What is a message within another.
trait Nested {
    fn write(&self, out: &mut impl Out);
}

impl Nested for EventRef<'_> {
    fn write(&self, out: &mut impl Out) {
        out.text(1, self.player_id);
        out.number(2, self.event_time_ms.cast_unsigned());
        out.text(3, self.event_type);
        out.text(4, self.properties);
        out.text(5, self.event_id);
    }
}

impl Nested for PropertyRef<'_> {
    fn write(&self, out: &mut impl Out) {
        out.text(1, self.0);
        out.number(2, self.1.into());
    }
}

impl Nested for Part<'_> {
    fn write(&self, out: &mut impl Out) {
        out.number(1, self.shard.map_or(0, |shard| shard.0));
        out.message(2, &command::TokenRange::from(self.range));
        self.events.iter().for_each(|event| out.nested(3, event));
        out.packed(4, self.places);
    }
}

/// Where fields go: they are counted by what writes them, so that a length is never another than that of what follows. Zero and
/// empty are left out.
trait Out {
    fn number(&mut self, field: u32, number: u64);
    /// What stands before so many bytes.
    fn head(&mut self, field: u32, bytes: usize);
    fn text(&mut self, field: u32, text: &str);
    fn packed(&mut self, field: u32, numbers: &[u32]);
    fn message(&mut self, field: u32, message: &impl Message);
    fn nested(&mut self, field: u32, nested: &impl Nested);
}

/// How many bytes fields take.
struct Bytes(usize);

impl Bytes {
    fn of(nested: &impl Nested) -> usize {
        let mut bytes = Self(0);
        nested.write(&mut bytes);
        bytes.0
    }
}

impl Out for Bytes {
    fn number(&mut self, field: u32, number: u64) {
        self.0 += if number == 0 { 0 } else { key_len(field) + encoded_len_varint(number) };
    }

    fn head(&mut self, field: u32, bytes: usize) {
        self.0 += key_len(field) + encoded_len_varint(bytes as u64) + bytes;
    }

    fn text(&mut self, field: u32, text: &str) {
        if !text.is_empty() {
            self.head(field, text.len());
        }
    }

    fn packed(&mut self, field: u32, numbers: &[u32]) {
        self.0 += encoding::uint32::encoded_len_packed(field, numbers);
    }

    fn message(&mut self, field: u32, message: &impl Message) {
        self.head(field, message.encoded_len());
    }

    fn nested(&mut self, field: u32, nested: &impl Nested) {
        self.head(field, Self::of(nested));
    }
}

impl Out for Vec<u8> {
    fn number(&mut self, field: u32, number: u64) {
        if number != 0 {
            encoding::uint64::encode(field, &number, self);
        }
    }

    fn head(&mut self, field: u32, bytes: usize) {
        encode_key(field, WireType::LengthDelimited, self);
        encode_varint(bytes as u64, self);
    }

    fn text(&mut self, field: u32, text: &str) {
        if !text.is_empty() {
            self.head(field, text.len());
            self.extend_from_slice(text.as_bytes());
        }
    }

    fn packed(&mut self, field: u32, numbers: &[u32]) {
        encoding::uint32::encode_packed(field, numbers, self);
    }

    fn message(&mut self, field: u32, message: &impl Message) {
        encoding::message::encode(field, message, self);
    }

    fn nested(&mut self, field: u32, nested: &impl Nested) {
        self.head(field, Bytes::of(nested));
        nested.write(self);
    }
}

#[cfg(test)]
mod tests;
