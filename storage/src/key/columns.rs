//! The keys of the [column catalog](crate::columns). The parent module documents their layout.

use std::ops::Range;

use galoo_proto::Keyspace;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::{QUALIFIER, prefix_range, push_text, tagged, take_text, take_u64};
use crate::columns::{CellName, IdGroup};

/// The tag of the column catalog in the meta column family.
pub(crate) const COLUMNS: u8 = 0x17;
/// The second tag of a group's row.
pub(crate) const COLUMN_GROUP: u8 = 0;
/// The second tag of a column's row.
pub(crate) const COLUMN_ENTRY: u8 = 1;
/// The second tag of the row of a column whose name has been removed.
pub(crate) const REMOVED_COLUMN: u8 = 2;
/// The second tag of the row of an [unlisted property](crate::properties::apply).
pub(crate) const UNLISTED_PROPERTY: u8 = 3;

/// The hash that stands for the name of an unlisted property.
pub(crate) type NameHash = [u8; 16];

fn of_group(keyspace: Keyspace, tag: u8, group: IdGroup) -> Vec<u8> {
    let mut key = tagged(keyspace, COLUMNS);
    key.push(tag);
    key.extend_from_slice(&group.0.to_be_bytes());
    key
}

/// The key of the row that makes a shard record a group's columns.
pub(crate) fn column_group(keyspace: Keyspace, group: IdGroup) -> Vec<u8> {
    of_group(keyspace, COLUMN_GROUP, group)
}

/// The range of all keys of [`column_group`].
pub(crate) fn column_groups(keyspace: Keyspace) -> Range<Vec<u8>> {
    let mut key = tagged(keyspace, COLUMNS);
    key.push(COLUMN_GROUP);
    prefix_range(key)
}

/// The range of a group's columns. Each key is the range's start, a family and a qualifier.
pub(crate) fn group_columns(keyspace: Keyspace, group: IdGroup) -> Range<Vec<u8>> {
    prefix_range(of_group(keyspace, COLUMN_ENTRY, group))
}

/// The key of one of a group's columns.
pub(crate) fn group_column(keyspace: Keyspace, group: IdGroup, family: &str, qualifier: &str) -> Vec<u8> {
    let mut key = of_group(keyspace, COLUMN_ENTRY, group);
    push_text(&mut key, family.as_bytes());
    push_text(&mut key, qualifier.as_bytes());
    key
}

/// The range of the columns of all groups.
pub(crate) fn all_group_columns(keyspace: Keyspace) -> Range<Vec<u8>> {
    let mut key = tagged(keyspace, COLUMNS);
    key.push(COLUMN_ENTRY);
    prefix_range(key)
}

/// Decodes a key of [`group_column`], or one of [`super::qualifier`], which has no group.
pub(crate) fn parse_column(key: &[u8]) -> Option<(Option<IdGroup>, CellName)> {
    let (group, mut rest) = match key.get(8..)? {
        [QUALIFIER, rest @ ..] => (None, rest),
        [COLUMNS, COLUMN_ENTRY, rest @ ..] => {
            let mut rest = rest;
            (Some(IdGroup(take_u64(&mut rest)?)), rest)
        }
        _ => return None,
    };
    Some((group, (take_text(&mut rest)?, take_text(&mut rest)?)))
}

/// The range of a group's removed columns. Each key is the range's start, a family and the hash of a qualifier.
pub(crate) fn removed_columns(keyspace: Keyspace, group: IdGroup) -> Range<Vec<u8>> {
    prefix_range(of_group(keyspace, REMOVED_COLUMN, group))
}

/// Appends the hash that stands for a removed qualifier.
pub(crate) fn push_removed_qualifier(key: &mut Vec<u8>, qualifier: &str) {
    key.extend_from_slice(&xxh3_64(qualifier.as_bytes()).to_be_bytes());
}

/// The key of one of a group's removed columns.
pub(crate) fn removed_column(keyspace: Keyspace, group: IdGroup, family: &str, qualifier: &str) -> Vec<u8> {
    let mut key = removed_of_family(keyspace, group, family).start;
    push_removed_qualifier(&mut key, qualifier);
    key
}

/// The range of the removed columns of one family in a group.
pub(crate) fn removed_of_family(keyspace: Keyspace, group: IdGroup, family: &str) -> Range<Vec<u8>> {
    let mut key = of_group(keyspace, REMOVED_COLUMN, group);
    push_text(&mut key, family.as_bytes());
    prefix_range(key)
}

/// Returns the hash of a property's name.
pub(crate) fn name_hash(name: &str) -> NameHash {
    xxh3_128(name.as_bytes()).to_be_bytes()
}

/// The key of the unlisted property whose name has `hash`.
pub(crate) fn unlisted_property(keyspace: Keyspace, hash: &[u8]) -> Vec<u8> {
    [tagged(keyspace, COLUMNS).as_slice(), &[UNLISTED_PROPERTY], hash].concat()
}

/// The range of all keys of [`unlisted_property`].
pub(crate) fn unlisted_properties(keyspace: Keyspace) -> Range<Vec<u8>> {
    prefix_range(unlisted_property(keyspace, &[]))
}
