//! The wire format of Raft messages between nodes.
//!
//! ```text
//! crc u32 of the rest (little-endian, CRC-32) | raft-rs's eraftpb.Message, protobuf
//! ```

use bytes::Bytes;
use protobuf::Message as _;
pub use raft::eraftpb::Message;
use raft::eraftpb::MessageType;
use raft::eraftpb::{Entry, EntryType};

const CRC_BYTES: usize = 4;

/// Encodes a message with its checksum.
pub fn encode(message: &Message) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(CRC_BYTES + message.compute_size() as usize);
    bytes.extend_from_slice(&[0; CRC_BYTES]);
    // Encoding into a `Vec` cannot fail, because the message has no required fields.
    message.write_to_vec(&mut bytes).expect("encoding a Raft message into memory cannot fail");

    let crc = crc(&bytes[CRC_BYTES..]);
    bytes[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Returns the CRC-32 used for data that is sent between nodes.
pub fn crc(bytes: &[u8]) -> u32 {
    crc32fast::hash(bytes)
}

/// Decodes a message without copying its entries. Returns `None` if it is corrupt.
pub fn decode(bytes: &Bytes) -> Option<Message> {
    let (stated, body) = bytes.split_first_chunk::<CRC_BYTES>()?;
    let parse = || Message::parse_from_carllerche_bytes(&bytes.slice(CRC_BYTES..)).ok();
    (crc(body) == u32::from_le_bytes(*stated)).then(parse).flatten()
}

/// Returns whether a message is a log append, which carries entries or a new commit index.
///
/// Appends should be delivered in order. A follower rejects one that overtakes another, and the leader then resends
/// everything from that point.
pub fn is_append(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgAppend
}

/// Returns the commands of an append. The empty entry of a new leader has none.
pub fn commands(message: &Message) -> impl Iterator<Item = &[u8]> {
    let is_normal = |entry: &&Entry| is_append(message) && entry.get_entry_type() == EntryType::EntryNormal;
    message.entries.iter().filter(is_normal).flat_map(|entry| crate::entry::commands(&entry.data).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_round_trips_and_a_corrupt_one_is_rejected() {
        let message = Message { from: 1, to: 2, term: 7, context: vec![9; 100].into(), ..Default::default() };
        let mut bytes = encode(&message);
        let decode = |bytes: &[u8]| decode(&Bytes::copy_from_slice(bytes));
        assert_eq!(decode(&bytes), Some(message));
        for at in 0..bytes.len() {
            bytes[at] ^= 0x10;
            assert_eq!(decode(&bytes), None, "byte {at} changed");
            bytes[at] ^= 0x10;
        }
        assert_eq!(decode(&bytes[..bytes.len() - 1]), None);
    }
}
