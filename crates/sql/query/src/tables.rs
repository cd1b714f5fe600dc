//! A game's data as tables, and the scans that read it.

pub(crate) mod ddl;
pub mod entity_kinds;
pub(crate) mod events;
pub(crate) mod game;
pub mod large_table;
pub(crate) mod leaderboards;
pub(crate) mod provider_methods;
pub mod rollup;
pub(crate) mod scan;
pub mod schemas;
pub(crate) mod state;
pub(crate) mod stream;
pub mod views;
