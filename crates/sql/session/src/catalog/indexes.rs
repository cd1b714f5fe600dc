//! The keys and indexes of a game's tables, in the terms of PostgreSQL.
//!
//! There are four sources: the keys of lookup tables and temporary tables, the implicit primary keys of player state,
//! the indexes on player state, and those on event properties. The last two come from this node's meta replica, so
//! listing them needs neither a quorum nor the shards.

use std::{collections::HashMap, sync::Arc};

use datafusion::catalog::TableProvider;
use galoo_node::Node;
use galoo_proto::{
    GameId,
    index::{Column, Index as StateIndex},
};
use galoo_query::{StateTable, property_name, semantics::KeyedTable};

use super::PUBLIC;
use crate::write::property_index_name;

const EVENTS: &str = "events";
const PLAYERS: &str = "players";
const STATE: &str = "state";

/// Maximum number of indexes whose OIDs a node retains. At the limit, all get new OIDs when they are next used.
const OIDS_MAX: usize = 100_000;
/// The first OID of an index. The OIDs of tables count up from 16384.
const FIRST_OID: i32 = 1 << 29;

/// One of the game's own tables or views.
pub(super) struct Listed {
    pub(super) schema: String,
    pub(super) name: String,
    pub(super) provider: Arc<dyn TableProvider>,
    /// The columns, with the types that a query sees.
    pub(super) columns: datafusion::arrow::datatypes::SchemaRef,
}

/// The kind of constraint that an index enforces, if any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IndexKind {
    PrimaryKey,
    UniqueConstraint,
    UniqueIndex,
    Plain,
}

/// One key column of an index.
#[derive(Debug, Clone)]
pub(super) struct Element {
    /// The position of the table's column, or `None` for an expression.
    pub(super) column: Option<usize>,
    /// The column or the expression as SQL.
    pub(super) text: String,
}

/// An index, and the constraint that it implements if there is one.
#[derive(Debug, Clone)]
pub(super) struct Index {
    pub(super) name: String,
    pub(super) kind: IndexKind,
    pub(super) elements: Vec<Element>,
    /// The condition of a partial index.
    pub(super) predicate: Option<String>,
}

impl Index {
    fn of_columns(table: &Listed, name: String, kind: IndexKind, columns: &[usize]) -> Self {
        let schema = table.provider.schema();
        let element =
            |at: &usize| Some(Element { column: Some(*at), text: identifier(schema.fields().get(*at)?.name()) });
        Self { name, kind, elements: columns.iter().filter_map(element).collect(), predicate: None }
    }

    /// Returns the keywords that declare the constraint, or `None` if the index implements none.
    pub(super) fn constraint_type(&self) -> Option<&'static str> {
        match self.kind {
            IndexKind::PrimaryKey => Some("PRIMARY KEY"),
            IndexKind::UniqueConstraint => Some("UNIQUE"),
            IndexKind::UniqueIndex | IndexKind::Plain => None,
        }
    }

    /// Returns the result of `pg_get_constraintdef`.
    pub(super) fn constraint_definition(&self) -> Option<String> {
        Some(format!("{} ({})", self.constraint_type()?, self.element_list()))
    }

    /// Returns the result of `pg_get_indexdef`. It says `btree` because tools treat that method as the default.
    pub(super) fn definition(&self, schema: &str, table: &str) -> String {
        let unique = if self.kind == IndexKind::Plain { "" } else { "UNIQUE " };
        let [name, schema, table] = [self.name.as_str(), schema, table].map(identifier);
        let condition = self.predicate.as_ref().map(|predicate| format!(" WHERE {predicate}")).unwrap_or_default();
        format!("CREATE {unique}INDEX {name} ON {schema}.{table} USING btree ({}){condition}", self.element_list())
    }

    fn element_list(&self) -> String {
        self.elements.iter().map(|element| element.text.as_str()).collect::<Vec<_>>().join(", ")
    }
}

/// The indexes and the tables of entities that a game has declared.
#[derive(Default)]
pub(super) struct Declared {
    state: Vec<StateIndex>,
    properties: Vec<String>,
    /// The table of each kind of entity, by the prefix of its ids.
    entity_tables: HashMap<String, String>,
}

impl Declared {
    pub(super) fn read(node: &Node, game: &str) -> Self {
        let meta = node.meta();
        let Some(record) = meta.game(game) else { return Self::default() };
        let properties = meta.properties(GameId(record.id));
        Self {
            state: record.indexes.as_ref().map(|declared| declared.indexes.clone()).unwrap_or_default(),
            properties: properties.map(|declared| declared.indexed.clone()).unwrap_or_default(),
            entity_tables: record.entity_kinds.iter().map(|kind| (kind.prefix.clone(), kind.name.clone())).collect(),
        }
    }

    /// Returns the indexes of a table.
    pub(super) fn indexes_of(&self, table: &Listed) -> Vec<Index> {
        if let Some(keyed) = table.provider.downcast_ref::<KeyedTable>() {
            let mut indexes = Vec::new();
            for key in &keyed.unique_keys {
                let kind = match (key.is_primary, key.is_index) {
                    (true, _) => IndexKind::PrimaryKey,
                    (false, true) => IndexKind::UniqueIndex,
                    (false, false) => IndexKind::UniqueConstraint,
                };
                indexes.push(Index::of_columns(table, key.name.clone(), kind, &key.columns));
            }
            return indexes;
        }
        if table.schema != PUBLIC {
            return Vec::new();
        }

        // A row of state is identified by its leading columns: the id, and in `state` the family and the qualifier.
        let name = table.name.as_str();
        let key: &[usize] = match name {
            EVENTS => return self.properties.iter().map(|property| property_index(table, property)).collect(),
            STATE => &[0, 1, 2],
            _ if name == PLAYERS || self.entity_tables.values().any(|entities| entities == name) => &[0],
            _ => return Vec::new(),
        };
        let mut indexes = vec![Index::of_columns(table, format!("{name}_pkey"), IndexKind::PrimaryKey, key)];
        let own = self.state.iter().filter(|index| self.table_of(index) == name);
        indexes.extend(own.map(|index| state_index(table, index)));
        indexes
    }

    /// Returns the table on which `CREATE INDEX` would declare an index on state.
    fn table_of(&self, index: &StateIndex) -> &str {
        if index.is_per_cell() {
            return STATE;
        }
        self.entity_tables.get(&index.id_prefix).map_or(PLAYERS, String::as_str)
    }
}

fn property_index(events: &Listed, property: &str) -> Index {
    // The column is missing until an event has the property.
    let schema = events.provider.schema();
    let column = schema.fields().iter().position(|field| property_name(field.name()) == Some(property));
    let text = identifier(column.map_or(property, |at| schema.field(at).name().as_str()));
    let elements = vec![Element { column, text }];
    Index { name: property_index_name(property), kind: IndexKind::Plain, elements, predicate: None }
}

fn state_index(table: &Listed, index: &StateIndex) -> Index {
    let mut conditions = Vec::new();
    if let Some(column) = index.columns.first().filter(|_| index.is_per_cell()) {
        conditions.push(format!("family = {}", literal(&column.family)));
    }
    // The table of a kind of entity implies its prefix.
    if !index.id_prefix.is_empty() && [STATE, PLAYERS].contains(&table.name.as_str()) {
        conditions.push(format!("starts_with(player_id, {})", literal(&index.id_prefix)));
    }
    Index {
        name: index.name.clone(),
        kind: if index.unique { IndexKind::UniqueIndex } else { IndexKind::Plain },
        elements: index.columns.iter().map(|cell| cell_element(table, cell, index.ignore_case)).collect(),
        predicate: (!conditions.is_empty()).then(|| conditions.join(" AND ")),
    }
}

fn cell_element(table: &Listed, cell: &Column, ignore_case: bool) -> Element {
    let schema = table.provider.schema();
    let column = if cell.qualifier.is_empty() {
        schema.index_of("value").ok()
    } else {
        let rows = table.provider.downcast_ref::<StateTable>();
        rows.and_then(|rows| rows.position_of_cell(&cell.family, &cell.qualifier))
    };

    // The table lists no column for a cell that no row has yet, or whose family is too wide.
    let mut text = match column {
        Some(at) => identifier(schema.field(at).name()),
        None => identifier(&format!("{}:{}", cell.family, cell.qualifier)),
    };
    if let Some((last, parents)) = cell.path.split_last() {
        let parents: Vec<String> = parents.iter().map(|member| format!(" -> {}", literal(member))).collect();
        text = format!("({text}{} ->> {})", parents.concat(), literal(last));
    }
    if ignore_case {
        text = format!("lower({text})");
    }
    Element { column: column.filter(|_| cell.path.is_empty() && !ignore_case), text }
}

/// Quotes a name unless it consists of lower-case letters, digits and underscores.
pub(super) fn identifier(name: &str) -> String {
    let is_plain = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_');
    if is_plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Assigns OIDs to indexes, and keeps them stable across statements and connections.
#[derive(Debug, Default)]
pub(super) struct IndexOids {
    /// By database, table OID and index name. Unlike in PostgreSQL, two tables may have keys of the same name.
    assigned: HashMap<(String, i32, String), i32>,
    next_offset: i32,
}

impl IndexOids {
    /// Returns the OID of an index. The number after it is reserved for the index's constraint.
    pub(super) fn get(&mut self, database: &str, table: i32, name: &str) -> i32 {
        if self.assigned.len() >= OIDS_MAX {
            self.assigned.clear();
        }
        *self.assigned.entry((database.to_owned(), table, name.to_owned())).or_insert_with(|| {
            let oid = FIRST_OID + self.next_offset;
            self.next_offset = (self.next_offset + 2) % FIRST_OID;
            oid
        })
    }
}
