//! The byte format of player state in the engine.
//!
//! ```text
//! cells     0x00 version u64 cells u32 bytes u64 expires_first u64 expires_last u64
//!                                                  row header: last change, live cell count, size of those cells' keys
//!                                                  and values, earliest and latest expiry
//!           0x01 version u64 Value                 cell with a single value that never expires
//!           0x02 version u64                       tombstone of a deleted cell (since format 13, it has no row)
//!           0x03 (version u64 expires u64 length u32 Value) ...
//!                                                  cell with a list of values, newest first
//! history   0x01 until u64 Value                   value that is invisible from `until` on; its version is in the key
//!           0x04 until u64 expires u64 Value       the same, for a value with an expiry time (since format 11)
//! ```
//!
//! Integers are big-endian, `Value` is protobuf, and an expiry of 2^64 - 1 means never, as does [`PERMANENT`]. A cell's
//! visible values, up to its family's version limit, share one key without a version, so a single lookup finds them
//! all. Values that leave this list (superseded or deleted) move to the history column family.
//!
//! Each engine row records the interval in which it is visible, so garbage collection can decide on a row without
//! reading any other ([`is_readable`]). An expired value also hides all older values: a cell is gone once its newest
//! value expires. A header keeps counting expired cells until the row is recounted, which is how
//! [`Header::row_version`] detects an expiry.

use galoo_proto::{Hlc, value::Value};
use prost::Message;

use crate::{Error, Result, engine::Family, key::take_u64};

const HEADER: u8 = 0;
const VALUE: u8 = 1;
const DELETED: u8 = 2;
const VALUES: u8 = 3;
const EXPIRING: u8 = 4;

/// The expiry time of a value that never expires.
pub const NEVER: Hlc = Hlc(u64::MAX);

/// The stored expiry of a cell's newest value, if a write exempted the cell from its family's TTL. Since format 14.
/// Decoding turns it into [`NEVER`], and only [`CurrentCell::is_permanent`] tells the two apart.
pub(crate) const PERMANENT: Hlc = Hlc(u64::MAX - 1);

fn decoded_expiry(stored: u64) -> Hlc {
    if stored == PERMANENT.0 { NEVER } else { Hlc(stored) }
}

/// Marks an expiry time as named for its cell, rather than derived from the TTL of the cell's family.
///
/// Expiry times are whole milliseconds, so since format 14 the lowest bit of the HLC's counter is this mark.
pub(crate) fn own_expiry(expires: Hlc) -> Hlc {
    Hlc(expires.0 | 1)
}

/// Returns whether an expiry time is finite and has the mark of [`own_expiry`].
pub(crate) fn is_own_expiry(expires: Hlc) -> bool {
    expires != NEVER && expires.0 & 1 == 1
}

/// Separates the version of a row with an expired cell from that of its last write. It is half the range of an HLC's
/// counter, so that no write has such a version in practice.
const EXPIRED_VERSION_OFFSET: u64 = 1 << 15;

/// The header of a player's row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The HLC of the row's last change.
    pub version: Hlc,
    /// The number of live cells, including those that have expired since they were counted.
    pub cells: u32,
    /// The total size of those cells' keys and encoded values, in bytes.
    pub bytes: u64,
    /// A lower bound on the cells' expiry times.
    pub expires_first: Hlc,
    /// An upper bound on the cells' expiry times.
    pub expires_last: Hlc,
}

impl Default for Header {
    fn default() -> Self {
        Self { version: Hlc(0), cells: 0, bytes: 0, expires_first: NEVER, expires_last: Hlc(0) }
    }
}

impl Header {
    /// Encodes the header as an engine row.
    pub fn encode(self) -> Vec<u8> {
        let mut row = stamped(HEADER, self.version, 28);
        row.extend_from_slice(&self.cells.to_be_bytes());
        for number in [self.bytes, self.expires_first.0, self.expires_last.0] {
            row.extend_from_slice(&number.to_be_bytes());
        }
        row
    }

    /// Decodes a header from an engine row.
    pub fn decode(row: &[u8]) -> Result<Self> {
        let parse = |row| {
            let (version, rest) = take(HEADER, row)?;
            let (cells, mut rest) = rest.split_first_chunk::<4>()?;
            let bytes = take_u64(&mut rest)?;
            let first = take_u64(&mut rest)?;
            let last = take_u64(&mut rest)?;
            let cells = u32::from_be_bytes(*cells);
            let header = Self { version, cells, bytes, expires_first: Hlc(first), expires_last: Hlc(last) };
            rest.is_empty().then_some(header)
        };
        parse(row).ok_or_else(|| Error::row("row header", "malformed"))
    }

    /// Returns the version of a row that has `live` cells now. Since format 12, it changes whenever a cell expires.
    ///
    /// `expired_last` is the latest expiry time among the stored cells that have expired. Replicas differ in the cells
    /// that expired before `gc`, so a header that is older than `gc` and counts too many cells is taken as changed.
    pub fn row_version(self, live: u32, expired_last: Hlc, gc: Hlc) -> Hlc {
        let expired = u64::from(self.cells.saturating_sub(live));
        if live == 0 {
            Hlc(0)
        } else if expired > 0 && expired_last.max(gc) > self.version {
            Hlc(self.version.0.saturating_add(EXPIRED_VERSION_OFFSET + expired))
        } else {
            self.version
        }
    }

    /// Adds a live cell to the totals.
    pub fn add(&mut self, bytes: u64, expires: Hlc) {
        self.cells = self.cells.saturating_add(1);
        self.bytes = self.bytes.saturating_add(bytes);
        self.expires_first = self.expires_first.min(expires);
        self.expires_last = self.expires_last.max(expires);
    }

    /// Removes a cell from the totals.
    pub fn remove(&mut self, bytes: u64) {
        self.cells = self.cells.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
        if self.cells == 0 {
            *self = Self { version: self.version, ..Self::default() };
        }
    }
}

/// One version of a cell's value.
#[derive(Clone, Debug, PartialEq)]
pub struct Version {
    /// The HLC at which the value was written.
    pub at: Hlc,
    /// The time from which the value is invisible, or [`NEVER`].
    pub expires: Hlc,
    /// The value.
    pub value: Value,
}

/// A cell's current state: its last change and its visible values.
#[derive(Clone, Debug, PartialEq)]
pub struct CurrentCell {
    /// The HLC of the last change: the newest value's version, or the time of deletion.
    pub version: Hlc,
    /// The values, newest first. Empty if the cell was deleted.
    pub values: Vec<Version>,
}

impl CurrentCell {
    /// Encodes the cell as an engine row.
    pub fn encode(&self) -> Vec<u8> {
        match self.values.as_slice() {
            [] => stamped(DELETED, self.version, 0),
            [only] if only.expires == NEVER => with_value(only.at, &only.value),
            several => {
                let mut row = vec![VALUES];
                for Version { at, expires, value } in several {
                    row.extend_from_slice(&at.0.to_be_bytes());
                    row.extend_from_slice(&expires.0.to_be_bytes());
                    let length = u32::try_from(value.encoded_len()).expect("a cell's value has at most 1 MiB");
                    row.extend_from_slice(&length.to_be_bytes());
                    value.encode_raw(&mut row);
                }
                row
            }
        }
    }

    /// Decodes a cell from an engine row.
    pub fn decode(row: &[u8]) -> Result<Self> {
        if let Some((version, [])) = take(DELETED, row) {
            return Ok(Self { version, values: Vec::new() });
        }
        let Some(mut rest) = row.strip_prefix(&[VALUES]) else {
            let (at, value) = timed_value("cell", row)?;
            return Ok(Self { version: at, values: vec![Version { at, expires: NEVER, value }] });
        };
        let mut values: Vec<Version> = Vec::new();
        while values.is_empty() || !rest.is_empty() {
            let malformed = || Error::row("cell", "malformed values");
            let (at, expires) = take_u64(&mut rest).zip(take_u64(&mut rest)).ok_or_else(malformed)?;
            let (length, after) = rest.split_first_chunk::<4>().ok_or_else(malformed)?;
            let length = u32::from_be_bytes(*length) as usize;
            let (value, after) = after.split_at_checked(length).ok_or_else(malformed)?;
            if values.last().is_some_and(|newer| newer.at.0 <= at) {
                return Err(malformed());
            }
            values.push(Version { at: Hlc(at), expires: decoded_expiry(expires), value: decode_value("cell", value)? });
            rest = after;
        }
        Ok(Self { version: values[0].at, values })
    }

    /// Returns the time at which the cell expires, which is the expiry time of its newest value.
    pub fn expires(&self) -> Hlc {
        self.values.first().map_or(Hlc(0), |newest| newest.expires)
    }

    /// Like [`Self::expires`] for an engine row, without decoding its values.
    pub fn expiry_of(row: &[u8]) -> Result<Hlc> {
        let expires = match row.first() {
            Some(&VALUE) => Some(NEVER),
            Some(&DELETED) => Some(Hlc(0)),
            _ => take(VALUES, row).and_then(|(_, mut rest)| take_u64(&mut rest)).map(decoded_expiry),
        };
        expires.ok_or_else(|| Error::row("cell", "malformed"))
    }

    /// Decodes only the newest value of an engine row, which must not be a tombstone.
    pub(crate) fn newest_of(row: &[u8]) -> Result<Value> {
        let in_list = || {
            let (length, rest) = take(VALUES, row)?.1.get(8..)?.split_first_chunk::<4>()?;
            rest.get(..u32::from_be_bytes(*length) as usize)
        };
        let value = take(VALUE, row).map(|(_, value)| value).or_else(in_list);
        decode_value("cell", value.ok_or_else(|| Error::row("cell", "malformed"))?)
    }

    /// Returns whether an engine row has the mark [`PERMANENT`].
    pub(crate) fn is_permanent(row: &[u8]) -> bool {
        take(VALUES, row).and_then(|(_, mut rest)| take_u64(&mut rest)) == Some(PERMANENT.0)
    }
}

/// A former value of a cell, stored in the history column family.
#[derive(Clone, Debug, PartialEq)]
pub struct PastVersion {
    /// The time at which the value became invisible because it was deleted, expired or was superseded.
    pub until: Hlc,
    /// The value.
    pub value: Value,
    /// The expiry time that the value was written with. [`NEVER`] if it had none, or was replaced before format 11.
    pub expiry: Hlc,
}

impl PastVersion {
    /// Encodes the value as an engine row.
    pub fn encode(&self) -> Vec<u8> {
        if self.expiry == NEVER {
            return with_value(self.until, &self.value);
        }
        let mut row = stamped(EXPIRING, self.until, 8 + self.value.encoded_len());
        row.extend_from_slice(&self.expiry.0.to_be_bytes());
        self.value.encode_raw(&mut row);
        row
    }

    /// Decodes a former value from an engine row.
    pub fn decode(row: &[u8]) -> Result<Self> {
        if let Some((until, mut rest)) = take(EXPIRING, row) {
            let expiry = take_u64(&mut rest).map(Hlc).filter(|expiry| *expiry != NEVER);
            let expiry = expiry.ok_or_else(|| Error::row("history", "malformed"))?;
            return Ok(Self { until, value: decode_value("history", rest)?, expiry });
        }
        let (until, value) = timed_value("history", row)?;
        Ok(Self { until, value, expiry: NEVER })
    }
}

/// The size of a row's tag and timestamp, in bytes.
const STAMP_BYTES: usize = 9;

fn stamped(tag: u8, at: Hlc, more: usize) -> Vec<u8> {
    let mut row = Vec::with_capacity(STAMP_BYTES + more);
    row.push(tag);
    row.extend_from_slice(&at.0.to_be_bytes());
    row
}

fn with_value(at: Hlc, value: &Value) -> Vec<u8> {
    let mut row = stamped(VALUE, at, value.encoded_len());
    value.encode_raw(&mut row);
    row
}

/// Returns a row's timestamp and the remaining bytes, if the row starts with `tag`.
fn take(tag: u8, row: &[u8]) -> Option<(Hlc, &[u8])> {
    let (at, rest) = row.strip_prefix(&[tag])?.split_first_chunk::<8>()?;
    Some((Hlc(u64::from_be_bytes(*at)), rest))
}

fn timed_value(subject: &'static str, row: &[u8]) -> Result<(Hlc, Value)> {
    let (at, value) = take(VALUE, row).ok_or_else(|| Error::row(subject, "malformed"))?;
    Ok((at, decode_value(subject, value)?))
}

fn decode_value(subject: &'static str, bytes: &[u8]) -> Result<Value> {
    let value = Value::decode(bytes).map_err(|error| Error::row(subject, error))?;
    if value.kind.is_none() {
        return Err(Error::row(subject, "value has no kind"));
    }
    Ok(value)
}

/// Returns whether a read at `gc` or later can see this engine row.
///
/// Each replica may garbage collect unreadable rows independently. Rows outside the cells and history column families
/// are always readable.
pub fn is_readable(family: Family, row: &[u8], gc: Hlc) -> bool {
    match family {
        Family::Cells => match row.first() {
            Some(&DELETED) => take(DELETED, row).is_none_or(|(deleted, _)| deleted > gc),
            Some(&VALUES) => row.get(9..17).is_none_or(|expires| expires > gc.0.to_be_bytes().as_slice()),
            Some(&HEADER) => Header::decode(row).map_or(true, |header| header.version.max(header.expires_last) > gc),
            _ => true,
        },
        Family::History => take(VALUE, row).or_else(|| take(EXPIRING, row)).is_none_or(|(until, _)| until > gc),
        Family::Meta | Family::Chunks | Family::Producers | Family::Rollups => true,
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::value::value::Kind;

    use super::*;

    fn int(value: i64) -> Value {
        Value { kind: Some(Kind::Int(value)) }
    }

    fn version(at: u64, expires: Hlc, value: i64) -> Version {
        Version { at: Hlc(at), expires, value: int(value) }
    }

    #[test]
    fn a_permanent_cell_matches_its_golden_bytes_and_never_expires() {
        let cell = |expires| CurrentCell { version: Hlc(2), values: vec![version(2, expires, -1)] };
        let row = cell(PERMANENT).encode();
        assert_eq!(row[..17], [3, 0, 0, 0, 0, 0, 0, 0, 2, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xfe]);
        assert!(CurrentCell::is_permanent(&row) && !CurrentCell::is_permanent(&cell(NEVER).encode()));
        assert_eq!((CurrentCell::decode(&row).unwrap(), CurrentCell::expiry_of(&row).unwrap()), (cell(NEVER), NEVER));
    }

    #[test]
    fn rows_match_their_golden_bytes() {
        let (at, stamp) = (Hlc(0x0102), [0, 0, 0, 0, 0, 0, 1, 2]);
        let mut header = Header { version: at, ..Header::default() };
        let never = [0xff; 8];
        assert_eq!(header.encode(), [&[0][..], &stamp, &[0; 12], &never, &[0; 8]].concat());
        header.add(0x0405, Hlc(9));
        let times = [0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 9];
        let counted = [0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 4, 5];
        assert_eq!(header.encode(), [&[0][..], &stamp, &counted, &times].concat());
        assert_eq!(Header::decode(&header.encode()).expect("decodes"), header);

        let single = CurrentCell { version: at, values: vec![version(at.0, NEVER, -1)] };
        assert_eq!(single.encode(), [&[1][..], &stamp, &[0x18, 1]].concat());
        let past = PastVersion { until: at, value: int(-1), expiry: NEVER };
        assert_eq!(past.encode(), single.encode());
        assert_eq!(PastVersion::decode(&past.encode()).expect("decodes"), past);
        let past = PastVersion { expiry: Hlc(3), ..past };
        assert_eq!(past.encode(), [&[4][..], &stamp, &[0, 0, 0, 0, 0, 0, 0, 3], &[0x18, 1]].concat());
        assert_eq!(PastVersion::decode(&past.encode()).expect("decodes"), past);
        let deleted = CurrentCell { version: at, values: Vec::new() };
        assert_eq!(deleted.encode(), [&[2][..], &stamp].concat());
        let several = CurrentCell { version: at, values: vec![version(at.0, Hlc(3), -1), version(1, NEVER, 1)] };
        let newest = [&stamp[..], &[0, 0, 0, 0, 0, 0, 0, 3], &[0, 0, 0, 2, 0x18, 1]].concat();
        let older = [&[0, 0, 0, 0, 0, 0, 0, 1][..], &never, &[0, 0, 0, 2, 0x18, 2]].concat();
        assert_eq!(several.encode(), [&[3][..], &newest, &older].concat());
        for row in [single, deleted, several] {
            assert_eq!(CurrentCell::decode(&row.encode()).expect("decodes"), row);
            assert_eq!(CurrentCell::expiry_of(&row.encode()).expect("decodes"), row.expires());
        }
        for row in [
            &[][..],
            &[1],
            &[1, 2, 3],
            &[2, 0, 0, 0, 0, 0, 0, 0, 0, 0],
            &[3, 0, 0, 0, 0, 0, 0, 0, 0],
            &[&[3][..], &newest, &newest].concat(),
            &[4, 0, 0, 0, 0, 0, 0, 0, 0],
        ] {
            assert!(
                CurrentCell::decode(row).is_err() && PastVersion::decode(row).is_err() && Header::decode(row).is_err(),
                "{row:?}"
            );
        }
    }

    #[test]
    fn rows_that_ended_by_the_gc_time_are_unreadable() {
        for (gc, ended_later) in [(4, true), (5, false), (6, false)] {
            let readable = |family, row: Vec<u8>| is_readable(family, &row, Hlc(gc));
            let at = Hlc(5);
            let cell = |version, values| readable(Family::Cells, CurrentCell { version, values }.encode());
            assert_eq!(cell(at, vec![]), ended_later);
            assert_eq!(cell(Hlc(3), vec![version(3, at, 0), version(2, NEVER, 1)]), ended_later);
            assert!(cell(Hlc(3), vec![version(3, NEVER, 0), version(2, at, 1)]));
            assert!(cell(at, vec![version(5, NEVER, 0)]));
            let mut header = Header { version: at, ..Header::default() };
            assert_eq!(readable(Family::Cells, header.encode()), ended_later);
            header.add(9, Hlc(7));
            assert!(readable(Family::Cells, header.encode()));
            header.remove(9);
            assert_eq!(readable(Family::Cells, header.encode()), ended_later);
            for expiry in [NEVER, Hlc(9)] {
                let past = PastVersion { until: at, value: int(0), expiry };
                assert_eq!(readable(Family::History, past.encode()), ended_later);
            }
            assert!(readable(Family::Producers, vec![2, 0, 0, 0, 0, 0, 0, 0, 0]));
        }
    }
}
