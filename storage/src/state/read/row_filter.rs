//! Restricts a [scan of player state](crate::view::StateScan) to some ids and families.

use std::collections::BTreeSet;

use galoo_proto::Keyspace;

use crate::key::{self, Selection};

/// A set of row ids, by the prefixes of [entities](galoo_proto::entity).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Ids {
    /// Players and entities.
    #[default]
    All,
    /// The ids with none of these prefixes, which are the players.
    Without(Vec<String>),
    /// The ids with this prefix, which are the entities of one kind.
    With(String),
}

impl Ids {
    /// Returns whether the set has `id`.
    pub fn contains(&self, id: &str) -> bool {
        match self {
            Self::All => true,
            Self::Without(prefixes) => !prefixes.iter().any(|prefix| id.starts_with(prefix.as_str())),
            Self::With(prefix) => id.starts_with(prefix.as_str()),
        }
    }
}

/// The rows and cells that a scan returns. The default is all of them.
#[derive(Clone, Debug, Default)]
pub struct RowFilter {
    /// The ids of the rows.
    pub ids: Ids,
    /// The families of the cells, or `None` for all.
    pub families: Option<BTreeSet<String>>,
    /// Whether a row also gets its first live cell of any family, which shows that the row exists.
    pub proves_existence: bool,
}

impl RowFilter {
    /// Returns whether a scan reads a cell. `has_cells` tells whether it has found a live cell in the same row.
    pub(crate) fn reads(&self, id: &str, family: &str, has_cells: bool) -> bool {
        let is_wanted = self.families.as_ref().is_none_or(|families| families.contains(family));
        self.ids.contains(id) && (is_wanted || (self.proves_existence && !has_cells))
    }

    /// Returns the next key that a scan may need after a cell that it does not read.
    pub(super) fn next_key(&self, keyspace: Keyspace, id: &str, family: &str) -> Vec<u8> {
        let next = self.families.iter().flatten().find(|wanted| wanted.as_str() > family);
        match next.filter(|_| self.ids.contains(id)) {
            Some(next) => key::cells(keyspace, id, &Selection::Family(next)).start,
            None => key::player(keyspace, id).end,
        }
    }
}
