//! Encodes an uncompressed batch.

use bytes::{BufMut, Bytes};

use crate::{
    Compression, HEADER_BYTES, Header,
    batch::{LENGTH_END, set_checksum},
};

/// Builds a batch without compression or a producer id. The caller bounds its size.
#[derive(Clone, Debug, Default)]
pub struct BatchBuilder {
    records: Vec<u8>,
    count: u32,
    base_timestamp: i64,
    timestamp_max: i64,
}

fn put_varint(out: &mut Vec<u8>, value: i64) {
    let mut zigzag = ((value << 1) ^ (value >> 63)).cast_unsigned();
    while zigzag >= 0x80 {
        out.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    out.push(zigzag as u8);
}

fn put_string(out: &mut Vec<u8>, string: Option<&[u8]>) {
    put_varint(out, string.map_or(-1, |string| string.len() as i64));
    out.extend_from_slice(string.unwrap_or_default());
}

impl BatchBuilder {
    /// Adds a record. `timestamp` is in Unix milliseconds.
    pub fn push(&mut self, timestamp: i64, key: Option<&[u8]>, value: Option<&[u8]>, headers: &[(&str, &[u8])]) {
        if self.count == 0 {
            (self.base_timestamp, self.timestamp_max) = (timestamp, timestamp);
        }
        let mut record = vec![0];
        put_varint(&mut record, timestamp.saturating_sub(self.base_timestamp));
        put_varint(&mut record, self.count.into());
        put_string(&mut record, key);
        put_string(&mut record, value);
        put_varint(&mut record, headers.len() as i64);
        for (name, value) in headers {
            put_string(&mut record, Some(name.as_bytes()));
            put_string(&mut record, Some(value));
        }
        put_string(&mut self.records, Some(&record));
        self.count += 1;
        self.timestamp_max = self.timestamp_max.max(timestamp);
    }

    /// Returns the size of the batch so far.
    pub fn bytes(&self) -> usize {
        HEADER_BYTES + self.records.len()
    }

    /// Returns the batch, or `None` if it has no records.
    pub fn finish(self) -> Option<(Bytes, Header)> {
        let Self { count, base_timestamp, timestamp_max, .. } = self;
        let mut batch = Vec::with_capacity(self.bytes());
        batch.put_u64(0);
        batch.put_u32((self.bytes() - LENGTH_END) as u32);
        batch.put_i32(-1);
        batch.put_u8(2);
        // The checksum and the attributes.
        batch.put_bytes(0, 6);
        batch.put_u32(count.checked_sub(1)?);
        batch.put_i64(base_timestamp);
        batch.put_i64(timestamp_max);
        // The producer's id, epoch and sequence number are -1.
        batch.put_bytes(0xff, 14);
        batch.put_u32(count);
        batch.put_slice(&self.records);
        set_checksum(&mut batch);
        let header = Header {
            count,
            base_timestamp,
            timestamp_max,
            compression: Compression::None,
            producer: None,
            is_transactional: false,
            is_control: false,
        };
        Some((batch.into(), header))
    }
}
