//! The built-in tables and the tables of the `galoo` schema still have their released columns and Postgres types.

use std::{collections::BTreeSet, net::SocketAddr};

use super::{
    changelog::{BREAKS, removals},
    release::Release,
};
use crate::support;

const COLUMNS: &str = "SELECT table_schema || '.' || table_name || '.' || column_name || ' ' || udt_name \
                       FROM information_schema.columns";

/// Describes each released column that the game `g` lacks or has with another type, unless the changelog lists it.
pub fn regressions(release: &Release, address: SocketAddr) -> Vec<String> {
    let rows = support::psql(address.port(), "g", COLUMNS).expect("a readable information schema");
    let actual: BTreeSet<String> = rows.into_iter().flatten().flatten().collect();
    let name = |line: &str| line.split_once(' ').expect("a column and its type").0.to_owned();
    BREAKS.unlisted(removals(&release.surface("columns"), name, &['.'], |line| actual.contains(line)))
}
