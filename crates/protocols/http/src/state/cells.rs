//! The JSON form of cells and players.

use std::{cmp::Ordering, collections::BTreeMap, fmt::Write};

use galoo_proto::{data::PlayerCells, value::Cell};
use schemars::JsonSchema;
use serde::{Serialize, Serializer};

use super::omit::Omit;
use crate::value::{Encoded, Version};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Cell")]
pub(crate) struct CellJson<'a> {
    family: &'a str,
    qualifier: &'a str,
    value: Encoded,
    version: Version,
    expires_ms: Option<u64>,
}

impl<'a> CellJson<'a> {
    pub(crate) fn all(cells: &'a [Cell]) -> Vec<Self> {
        let encode = |cell: &'a Cell| Self {
            family: &cell.family,
            qualifier: &cell.qualifier,
            value: Encoded::of_field(cell.value.as_ref()),
            version: Version(cell.version),
            expires_ms: (cell.expires_ms != 0).then_some(cell.expires_ms),
        };
        cells.iter().map(encode).collect()
    }
}

/// The newest value of each cell, by family and qualifier.
#[derive(Serialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub(crate) struct StateJson<'a>(
    #[serde(serialize_with = "by_family")]
    #[schemars(with = "BTreeMap<String, BTreeMap<String, Encoded>>")]
    pub(crate) &'a [CellJson<'a>],
);

/// Only with `Galoo-Compact`, instead of `cells`: the version of each cell of `state` in its order, separated by
/// commas. An expiry time follows its version after `@`.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub(crate) struct Versions(String);

impl Versions {
    /// Returns `None` if `state` cannot stand for the cells, because one has several versions.
    pub(crate) fn of(cells: &[CellJson<'_>]) -> Option<Self> {
        let order =
            |pair: &[CellJson<'_>]| (pair[0].family, pair[0].qualifier).cmp(&(pair[1].family, pair[1].qualifier));
        let is_sorted = |direction| cells.windows(2).all(|pair| order(pair) == direction);
        if !is_sorted(Ordering::Less) && !is_sorted(Ordering::Greater) {
            return None;
        }
        let mut text = String::with_capacity(cells.len() * 20);
        for cell in cells {
            let separator = if text.is_empty() { "" } else { "," };
            let _ = write!(text, "{separator}{}", cell.version.0);
            if let Some(expires_ms) = cell.expires_ms {
                let _ = write!(text, "@{expires_ms}");
            }
        }
        Some(Self(text))
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Player<'a> {
    player_id: &'a str,
    /// The row's version. Present only in a read of the whole current row, or with `with_row_version`.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<Version>,
    /// The argument of the precondition `guard`. Present only with `Galoo-Guard`.
    #[serde(skip_serializing_if = "Option::is_none")]
    guard: Option<String>,
    state: StateJson<'a>,
    cells: &'a [CellJson<'a>],
    #[serde(skip_serializing_if = "Option::is_none")]
    versions: Option<Versions>,
    /// Present only in a read with a `limit`. Null after the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("nullable" = true))]
    cursor: Option<Option<&'a str>>,
}

impl<'a> Player<'a> {
    /// `cells` are those of `player`. `state` shares them, because escaping the values is most of the work.
    pub(super) fn new(player: &'a PlayerCells, cells: &'a [CellJson<'a>], omit: Omit, has_limit: bool) -> Self {
        let versions = omit.is_compact.then(|| Versions::of(cells)).flatten();
        Self {
            player_id: &player.player_id,
            version: player.row_version.map(Version),
            guard: player.guard.map(|guard| format!("{}@{}", guard.last_write, guard.expires_ms)),
            state: StateJson(if omit.state && versions.is_none() { &[] } else { cells }),
            cells: if omit.cells || versions.is_some() { &[] } else { cells },
            versions,
            cursor: has_limit.then(|| Some(player.cursor.as_str()).filter(|cursor| !cursor.is_empty())),
        }
    }
}

/// Encodes cells that are sorted by family and qualifier, with each cell's newest version first.
fn by_family<S: Serializer>(cells: &&[CellJson<'_>], to: S) -> Result<S::Ok, S::Error> {
    to.collect_map(cells.chunk_by(|a, b| a.family == b.family).map(|family| (family[0].family, Family(family))))
}

struct Family<'a>(&'a [CellJson<'a>]);

impl Serialize for Family<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let cells = self.0.chunk_by(|a, b| a.qualifier == b.qualifier);
        to.collect_map(cells.map(|versions| (versions[0].qualifier, &versions[0].value)))
    }
}
