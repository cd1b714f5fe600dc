//! Kinds of entities: which ids are not players, and which SQL table shows them.
//!
//! An id's [prefix](prefix_of) depends only on the id, so a shard records it without knowing the game's kinds. An id is
//! an entity while a kind with its prefix is declared. Prefixes end at the first colon, so kinds never overlap.

use crate::{
    leaderboard,
    limits::{ENTITY_PREFIX_BYTES_MAX, ROLLUP_NAME_BYTES_MAX},
    validate::Invalid,
    value::EntityKind,
};

/// The names of the tables that every game has.
pub const BUILT_IN_TABLES: [&str; 4] = ["events", "state", "state_versions", "players"];
/// The table `state` with the kind and the expiry of each cell. The name is not reserved, so the game's own tables and
/// views take precedence.
pub const STATE_CELLS_TABLE: &str = "state_cells";

/// Returns the start of an id up to and including its first colon, if a kind could have that prefix.
///
/// Shards store the result, so it must never change.
pub fn prefix_of(id: &str) -> Option<&str> {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    let length = id.bytes().take(ENTITY_PREFIX_BYTES_MAX - 1).take_while(is_allowed).count();
    let is_prefix = id.as_bytes().get(length) == Some(&b':') && id.as_bytes()[0].is_ascii_alphabetic();
    is_prefix.then(|| &id[..=length])
}

/// Returns the kind of an id among a game's `kinds`, or `None` if the id is a player.
pub fn kind_of<'k>(kinds: &'k [EntityKind], id: &str) -> Option<&'k EntityKind> {
    kinds.iter().find(|kind| id.starts_with(&kind.prefix))
}

/// Returns the kind whose SQL table has this name.
pub fn kind_named<'k>(kinds: &'k [EntityKind], table: &str) -> Option<&'k EntityKind> {
    kinds.iter().find(|kind| kind.name == table)
}

/// Returns the prefixes of `kinds`, in their order.
pub fn prefixes(kinds: &[EntityKind]) -> Vec<String> {
    kinds.iter().map(|kind| kind.prefix.clone()).collect()
}

/// Checks a declaration, and returns it with the default prefix if it has none.
pub fn checked(kind: EntityKind) -> Result<EntityKind, Invalid> {
    let EntityKind { name, prefix } = kind;
    let is_table_name = name.len() <= ROLLUP_NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_');
    if !is_table_name {
        let pattern = "1 to 63 lower-case letters, digits and underscores that start with a letter";
        return Err(Invalid::Pattern { field: "kind.name", value: truncated(&name), pattern });
    }
    if BUILT_IN_TABLES.contains(&name.as_str()) || name == leaderboard::SQL_TABLE {
        return Err(Invalid::Pattern { field: "kind.name", value: name, pattern: "a name that no built-in table has" });
    }

    let prefix = if prefix.is_empty() { format!("{name}:") } else { prefix };
    if prefix_of(&prefix) != Some(prefix.as_str()) {
        let pattern = "a letter, up to 62 letters, digits, underscores and hyphens, and a colon, as in \"guild:\"";
        return Err(Invalid::Pattern { field: "kind.prefix", value: truncated(&prefix), pattern });
    }
    Ok(EntityKind { name, prefix })
}

/// Shortens an invalid value for an error message.
fn truncated(text: &str) -> String {
    text.chars().take(2 * ENTITY_PREFIX_BYTES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(name: &str, prefix: &str) -> EntityKind {
        EntityKind { name: name.to_owned(), prefix: prefix.to_owned() }
    }

    #[test]
    fn a_prefix_ends_at_the_first_colon() {
        let longest = format!("{}:", "a".repeat(63));
        let too_long = format!("a{longest}");
        for (id, prefix) in [
            ("guild:7", Some("guild:")),
            ("guild:", Some("guild:")),
            ("Pvp-match_2:eu:7", Some("Pvp-match_2:")),
            (longest.as_str(), Some(longest.as_str())),
            (too_long.as_str(), None),
            ("", None),
            ("guild", None),
            (":7", None),
            ("7:guild", None),
            ("my guild:7", None),
            ("gülde:7", None),
        ] {
            assert_eq!(prefix_of(id), prefix, "{id}");
        }
    }

    #[test]
    fn ids_and_tables_find_their_kind() {
        let kinds = [kind("guilds", "guild:"), kind("config", "config:")];
        assert_eq!(kind_of(&kinds, "config:shop"), Some(&kinds[1]));
        assert_eq!(["guild", "guilds:7", "Guild:7", "ann"].map(|id| kind_of(&kinds, id)), [None; 4]);
        assert_eq!(["guilds", "guild"].map(|table| kind_named(&kinds, table)), [Some(&kinds[0]), None]);
    }

    #[test]
    fn declarations_are_checked() {
        assert_eq!(checked(kind("guild", "")), Ok(kind("guild", "guild:")));
        assert_eq!(checked(kind("guilds", "G-1:")), Ok(kind("guilds", "G-1:")));
        for (name, prefix, field) in [
            ("", "a:", "kind.name"),
            ("Guild", "", "kind.name"),
            ("guild:", "", "kind.name"),
            ("players", "p:", "kind.name"),
            ("leaderboards", "", "kind.name"),
            ("guilds", "guild", "kind.prefix"),
            ("guilds", "guild:eu:", "kind.prefix"),
            ("guilds", "g'|.:", "kind.prefix"),
        ] {
            let error = checked(kind(name, prefix)).expect_err(name).to_string();
            assert!(error.starts_with(field), "{error}");
        }
    }
}
