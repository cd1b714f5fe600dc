//! Tests that corrupted text is never reported as intact, and that the text before it is.

use std::io::{Cursor, Write};

use flate2::{Compression as Level, write::GzEncoder};

use super::*;
use crate::{
    compression::Decoded,
    identity::PREFIX_BYTES_MAX,
    source::{Source, SourceError},
};

/// Generates `count` lines that mix repetitive text with pseudo-random digits.
fn lines(count: usize) -> Vec<u8> {
    let line = |n: usize| format!("{{\"player\":\"p{}\",\"x\":{},\"n\":{n}}}\n", n % 97, n.wrapping_mul(2_654_435_761));
    (0..count).flat_map(|n| line(n).into_bytes()).collect()
}

fn gzip(text: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Level::fast());
    encoder.write_all(text).unwrap();
    encoder.finish().unwrap()
}

/// Builds a frame as `zstd FILE` does, with a declared length and a checksum.
fn zstd_frame(text: &[u8]) -> Vec<u8> {
    let mut encoder = zstd::stream::Encoder::new(Vec::new(), 3).unwrap();
    encoder.include_checksum(true).unwrap();
    encoder.set_pledged_src_size(Some(text.len() as u64)).unwrap();
    encoder.write_all(text).unwrap();
    encoder.finish().unwrap()
}

fn corruption(packed: &[u8]) -> Option<Corruption> {
    find_corruption(Cursor::new(packed)).unwrap()
}

fn flip(packed: &[u8], bit: usize) -> Vec<u8> {
    let mut flipped = packed.to_vec();
    flipped[bit / 8] ^= 1 << (bit % 8);
    flipped
}

/// Flips the first bit from byte `from` onwards whose change only the checksum detects.
fn flip_unnoticed(packed: &[u8], from: usize) -> Vec<u8> {
    let unnoticed =
        |flipped: &Vec<u8>| corruption(flipped).is_some_and(|found| found.error.to_string().contains("checksum"));
    let mut all = (from * 8..packed.len() * 8).map(|bit| flip(packed, bit));
    all.find(unnoticed).expect("a bit that only a checksum shows")
}

#[test]
fn an_intact_file_has_no_corruption() {
    let text = lines(20_000);
    let skippable = [&[0x50, 0x2a, 0x4d, 0x18, 3, 0, 0, 0][..], b"abc"].concat();
    let files = [
        vec![],
        text.clone(),
        [gzip(&text), gzip(b""), gzip(&text)].concat(),
        [skippable, zstd_frame(&text), zstd_frame(b""), zstd_frame(&text)].concat(),
    ];
    for file in files {
        assert!(corruption(&file).is_none());
    }
}

#[test]
fn a_bad_checksum_discards_its_frame_and_truncation_keeps_decoded_bytes() {
    let (first, second) = (lines(30_000), lines(40_000));
    for (first_packed, second_packed) in [(gzip(&first), gzip(&second)), (zstd_frame(&first), zstd_frame(&second))] {
        let intact = [&first_packed[..], &second_packed].concat();
        let within = |found: Option<Corruption>| found.expect("a damage").sure_bytes;
        assert_eq!(within(corruption(&flip_unnoticed(&intact, first_packed.len() / 2))), 0);
        let middle = first_packed.len() + second_packed.len() / 2;
        assert_eq!(within(corruption(&flip_unnoticed(&intact, middle))), first.len() as u64);
        let garbage = [&intact[..], b"garbage"].concat();
        assert_eq!(within(corruption(&garbage)), (first.len() + second.len()) as u64);
        let before_truncation = within(corruption(&intact[..middle]));
        assert!(before_truncation > (first.len() + second.len() / 4) as u64, "{before_truncation} bytes are sure");
    }
}

#[test]
fn a_flipped_bit_never_yields_wrong_verified_bytes() {
    let text = lines(50_000);
    let packed = zstd_frame(&text);
    let mut some_is_sure = false;
    for bit in (packed.len() * 2..packed.len() * 8).step_by(packed.len() / 50) {
        let flipped = flip(&packed, bit);
        // If no corruption is found, the flipped bit decodes to the same text.
        let found = corruption(&flipped);
        let mut decoded = Decoded::new(Box::new(Cursor::new(flipped))).unwrap();
        if let Some(found) = found {
            some_is_sure |= found.sure_bytes > 0;
            decoded.end_before(found);
        }
        let (mut sure, mut buffer) = (Vec::new(), vec![0; 100_000]);
        while let Ok(count) = decoded.read(&mut buffer)
            && count > 0
        {
            sure.extend_from_slice(&buffer[..count]);
        }
        assert!(text.starts_with(&sure), "with bit {bit} flipped {} bytes are not as written", sure.len());
    }
    assert!(some_is_sure);
}

#[test]
fn lines_before_a_corrupt_frame_are_returned_only_if_the_first_mib_is_intact() {
    let dir = tempfile::tempdir().unwrap();
    let (first, second) = (lines(30_000), lines(40_000));
    assert!(first.len() > PREFIX_BYTES_MAX);
    let (members, frames) = ([gzip(&first), gzip(&second)], [zstd_frame(&first), zstd_frame(&second)]);
    for (name, packed) in [("e.gz", members), ("e.zst", frames)] {
        let path = dir.path().join(name);
        let [first_packed, second_packed] = &packed;
        let offset = first_packed.len() + second_packed.len() / 2;
        std::fs::write(&path, flip_unnoticed(&packed.concat(), offset)).unwrap();
        let mut source = Source::open(&path, None).unwrap();
        let error = loop {
            match source.next_line() {
                Ok(line) => assert!(line.is_some(), "an error comes before the end"),
                Err(error) => break error,
            }
        };
        assert_eq!(source.line_last(), 30_000);
        assert!(error.to_string().starts_with(&format!("{name} is corrupt after line 30000: ")), "{error}");

        std::fs::write(&path, flip_unnoticed(&packed.concat(), first_packed.len() / 2)).unwrap();
        let error = Source::open(&path, None).err().expect("a damage");
        assert!(matches!(&error, SourceError::CorruptPrefix { sure_bytes: 0, .. }), "{error}");
        let truncated = &first_packed[..first_packed.len() / 4];
        std::fs::write(&path, truncated).unwrap();
        let error = Source::open(&path, None).err().expect("a damage");
        assert!(matches!(&error, SourceError::CorruptPrefix { sure_bytes, .. } if *sure_bytes > 0), "{error}");
        // A `--source` name does not depend on the content, so the intact lines can be imported.
        let mut named = Source::open(&path, Some("season 4")).unwrap();
        assert!(named.next_line().unwrap().is_some());
    }
}
