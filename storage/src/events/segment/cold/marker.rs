//! The persisted formats of the cold tier: markers and object names.
//!
//! A marker is the text file `k<keyspace>/<segment>.cold`, in place of `<segment>.parquet`. It has five lines:
//!
//! ```text
//! galoo-cold 1     the format version
//! LOCATION         the store's location, as configured
//! NAME             the object's name below the location
//! BYTES            the object's size, in decimal
//! CRC              the CRC-32 of the preceding lines, as 8 hex digits
//! ```
//!
//! An object is an exact copy of the segment's file, named `PREFIX/g<game>-<first>-<last>-<run>-<count>.parquet`.
//! `first` and `last` are its lowest and highest token, so the name shows which erasures must wait for its deletion.
//! `run` identifies the process and `count` its upload. The tokens and `run` have 16 hex digits.

use std::{
    fs,
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use galoo_proto::{GameId, Keyspace, SegmentId};

use super::SegmentKey;
use crate::{Result, segment::files::list};

const HEADER: &str = "galoo-cold 1";
const EXTENSION: &str = "cold";

/// The contents of a marker file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::events::segment) struct Marker {
    pub(in crate::events::segment) location: String,
    pub(super) name: String,
    pub(super) bytes: u64,
}

impl Marker {
    pub(super) fn encode(&self) -> String {
        let body = format!("{HEADER}\n{}\n{}\n{}\n", self.location, self.name, self.bytes);
        format!("{body}{:08x}\n", crc32fast::hash(body.as_bytes()))
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        let mut lines = text.lines().skip(1);
        let location = lines.next()?.to_owned();
        let name = lines.next()?.to_owned();
        let marker = Self { location, name, bytes: lines.next()?.parse().ok()? };
        // This checks the header and the CRC.
        (marker.encode() == text).then_some(marker)
    }
}

/// Returns the path of the marker that replaces the segment file `file`.
pub(in crate::events::segment) fn path(file: &Path) -> PathBuf {
    file.with_extension(EXTENSION)
}

/// Reads the markers below the segment directory `dir`, except those whose segment file still exists. An unreadable
/// marker is returned as the reason.
pub(in crate::events::segment) fn read_all(dir: &Path) -> Result<Vec<(SegmentKey, Result<Marker, String>)>> {
    let stem = |path: &Path| Some(path.file_stem()?.to_str()?.to_owned());
    let mut markers = Vec::new();
    for dir in list(dir)? {
        let Some(keyspace) = stem(&dir).and_then(|name| name.strip_prefix('k')?.parse().ok()) else { continue };
        for path in list(&dir)?.into_iter().filter(|path| path.extension().is_some_and(|found| found == EXTENSION)) {
            let Some(segment) = stem(&path).and_then(|name| name.parse().ok()) else { continue };
            if !path.with_extension("parquet").exists() {
                let text = fs::read_to_string(&path).map_err(|error| error.to_string());
                let marker = text.and_then(|text| Marker::decode(&text).ok_or_else(|| "invalid contents".to_owned()));
                markers.push(((Keyspace(keyspace), SegmentId(segment)), marker));
            }
        }
    }
    Ok(markers)
}

/// The players whose events an object may hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ObjectScope {
    pub(super) game: GameId,
    pub(super) tokens: RangeInclusive<u64>,
}

impl ObjectScope {
    /// Returns the last component of an object's name.
    pub(super) fn file_name(&self, run: u64, count: u64, tag: Option<&str>) -> String {
        let game = self.game.0;
        let first = self.tokens.start();
        let last = self.tokens.end();
        let tag = tag.map(|tag| format!("-k{tag}")).unwrap_or_default();
        format!("g{game}-{first:016x}-{last:016x}-{run:016x}-{count}{tag}.parquet")
    }

    /// Parses an object's name. Returns `None` if the object is not a segment.
    pub(super) fn of(name: &str) -> Option<Self> {
        let mut parts = name.rsplit('/').next()?.strip_prefix('g')?.strip_suffix(".parquet")?.split('-');
        let game = GameId(parts.next()?.parse().ok()?);
        let mut token = || u64::from_str_radix(parts.next()?, 16).ok();
        Some(Self { game, tokens: token()?..=token()? })
    }
}
