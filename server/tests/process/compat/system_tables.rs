//! The built-in tables and the tables of the `galoo` schema still have their released columns and Postgres types.

use std::{collections::BTreeSet, net::SocketAddr};

use super::release::Release;
use crate::support;

const COLUMNS: &str = "SELECT table_schema || '.' || table_name || '.' || column_name || ' ' || udt_name \
                       FROM information_schema.columns";

/// Describes each released column that the game `g` lacks or has with another type.
pub fn regressions(release: &Release, address: SocketAddr) -> Vec<String> {
    let rows = support::psql(address.port(), "g", COLUMNS).expect("a readable information schema");
    let actual: BTreeSet<String> = rows.into_iter().flatten().flatten().collect();
    let missing = release.surface("columns").into_iter().filter(|column| !actual.contains(column));
    missing.map(|column| format!("removed or retyped column: {column}")).collect()
}
