//! Definitions stored in the meta group: games, cell families, declared properties, rollups, views and users.

pub(crate) mod api_keys;
pub(crate) mod applications;
pub(crate) mod families;
pub(crate) mod games;
pub(crate) mod history_retention;
pub(crate) mod invariants;
pub(crate) mod leaderboards;
pub(crate) mod lookups;
pub(crate) mod properties;
pub(crate) mod rollup_types;
pub(crate) mod rollups;
pub(crate) mod topics;
pub(crate) mod users;
pub(crate) mod views;
