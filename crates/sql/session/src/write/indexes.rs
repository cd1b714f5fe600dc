//! Runs `CREATE INDEX` and `DROP INDEX` on player state and on `events`.
//!
//! Both take effect at once, outside any transaction. An index on an event property has no name of its own, so SQL
//! calls it `events_PROPERTY_idx`.

use std::{sync::Arc, time::Duration};

use galoo_node::{Catalog, NodeError, ObjectKind};
use galoo_operations::{Operation, Rule};
use galoo_pgtypes::sqlstate;
use galoo_proto::{
    admin::SetPropertyIndexRequest,
    entity::kind_named,
    index::{Column, CreateIndexRequest, DropIndexRequest, Index, check_name},
};
use galoo_query::{StateTable, property_name};
use tokio::time::sleep;

use super::{
    jobs::{STATE, failed},
    run::Run,
    unsupported,
};
use crate::{
    SessionRequest, SqlError,
    parse::write::{
        Name,
        indexes::{CreateIndex, IndexKey},
    },
};

/// The text before and after the property in the name of its index.
const PROPERTY_PREFIX: &str = "events_";
const PROPERTY_SUFFIX: &str = "_idx";
/// The interval at which `CREATE INDEX` checks whether its index is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the name of the index on an event property.
pub(crate) fn property_index_name(property: &str) -> String {
    format!("{PROPERTY_PREFIX}{property}{PROPERTY_SUFFIX}")
}

/// Returns the property that a statement about `events` indexes.
fn indexed_property(statement: &CreateIndex) -> Result<&str, SqlError> {
    let property = match statement.plain_columns().as_deref() {
        Some([_]) if !statement.is_unique => property_name(&statement.keys[0].column),
        _ => None,
    };
    let property = property.ok_or_else(|| {
        unsupported("this index on events").with_hint("index one property, without UNIQUE, expressions or WHERE")
    })?;

    let name = property_index_name(property);
    if statement.name.as_ref().is_some_and(|given| *given != name) {
        let message = format!("the index on this property is always named \"{name}\"");
        return Err(SqlError::new(sqlstate::INVALID_NAME, message).with_hint("omit the name"));
    }
    Ok(property)
}

/// Returns the given name of an index on state, or else one that is derived from its table and its keys.
fn state_index_name(statement: &CreateIndex) -> String {
    statement.name.clone().unwrap_or_else(|| {
        let keys = statement.keys.iter().flat_map(|key| std::iter::once(&key.column).chain(&key.path));
        let keys = keys.map(String::as_str).collect::<Vec<_>>().join("_");
        let table = statement.family.as_ref().unwrap_or(&statement.table.table);
        format!("{table}_{keys}_idx").replace(|character: char| !character.is_ascii_alphanumeric(), "_")
    })
}

/// Returns the columns of an index on `state`, which has an entry for each cell of one family.
fn family_columns(statement: &CreateIndex) -> Result<Vec<Column>, SqlError> {
    let column = |key: &IndexKey| {
        let family = statement.family.clone().filter(|_| key.column == "value")?;
        Some(Column { family, qualifier: String::new(), path: key.path.clone() })
    };
    statement.keys.iter().map(column).collect::<Option<_>>().ok_or_else(|| {
        unsupported("this index on state").with_hint("index value or its members, and add WHERE family = 'name'")
    })
}

/// Resolves a key of an index on `players` or on a table of entities. `family:qualifier` may be a new cell.
fn cell_column(table: Option<&StateTable>, key: &IndexKey) -> Result<Column, SqlError> {
    let name = key.column.as_str();
    if name == "player_id" {
        return Err(unsupported("an index on player_id").with_hint("rows are always found by their id"));
    }
    let found = table.map(|table| table.resolve_column(name)).transpose()?.flatten();
    let cell = found.as_ref().map(|cell| (cell.family.as_str(), cell.qualifier.as_str()));
    // Without a qualifier, the index would cover the whole family.
    let cell = cell.or_else(|| name.split_once(':')).filter(|(_, qualifier)| !qualifier.is_empty());
    let Some((family, qualifier)) = cell else {
        return Err(SqlError::new(sqlstate::UNDEFINED_COLUMN, format!("column \"{name}\" does not exist"))
            .with_hint("to index a cell that no row has yet, name it as \"family:qualifier\""));
    };
    Ok(Column { family: family.to_owned(), qualifier: qualifier.to_owned(), path: key.path.clone() })
}

/// Creates an index on state unless an equal one exists, and waits until it is ready or has met duplicates.
async fn build(catalog: &Arc<Catalog>, game: &str, definition: Index) -> Result<(), SqlError> {
    let name = definition.name.clone();
    let mut status = catalog.create_index(game, definition).await.map_err(failed)?;
    while !status.ready {
        if let Some(message) = status.duplicates_message() {
            return Err(SqlError::new(sqlstate::UNIQUE_VIOLATION, message));
        }
        sleep(POLL_INTERVAL).await;
        let listed = catalog.indexes(game).await;
        let listed = listed.map_err(|error| failed(error).with_hint("the build continues; see galoo.indexes"))?;
        let current = listed.into_iter().find(|other| other.index == status.index);
        status = current.ok_or_else(|| {
            SqlError::new(sqlstate::UNDEFINED_OBJECT, format!("index \"{name}\" was dropped while it was being built"))
        })?;
    }
    Ok(())
}

/// Drops the index on state with this name, or else that on an event property. Returns false if there is neither.
async fn remove(catalog: &Arc<Catalog>, game: &str, name: &str) -> Result<bool, NodeError> {
    if catalog.declared_indexes(game).await?.named(name).is_some() {
        return match catalog.drop_index(game, name).await {
            Err(NodeError::NotFound(ObjectKind::Index, _)) => Ok(false),
            result => result.map(|()| true),
        };
    }
    let property = name.strip_prefix(PROPERTY_PREFIX).and_then(|rest| rest.strip_suffix(PROPERTY_SUFFIX));
    match property.filter(|property| !property.is_empty()) {
        Some(property) => catalog.set_property_index(game, property, false).await,
        None => Ok(false),
    }
}

impl Run<'_> {
    /// Runs `CREATE INDEX` on any table.
    pub(super) async fn create_index(&self, statement: &CreateIndex) -> Result<(), SqlError> {
        let is_on_state = self.is_state_table(&statement.table).await?;
        if !is_on_state && !self.is_events(&statement.table).await? {
            return self.index_table(statement).await;
        }

        let game = self.writer.identity.database.clone();
        if is_on_state {
            let index = Some(Index { name: state_index_name(statement), ..Index::default() });
            self.run_at_once("CREATE INDEX", &CreateIndexRequest { game, index }.rule(), self.index_state(statement))
                .await
        } else {
            let request = SetPropertyIndexRequest { game, property: statement.keys[0].column.clone(), drop: false };
            self.run_at_once("CREATE INDEX", &request.rule(), self.index_events(statement)).await
        }
    }

    /// Runs `DROP INDEX`.
    pub(super) async fn drop_index(&self, index: &Name, if_exists: bool) -> Result<(), SqlError> {
        let name = index.table.as_str();
        if self.schema_of(index)? == Some(super::TEMP_SCHEMA) {
            return Err(unsupported("dropping an index of a temporary table"));
        }
        let game = &self.writer.identity.database;
        let work = async {
            if remove(self.node()?.catalog(), game, name).await.map_err(failed)? {
                return Ok(());
            }
            let message = format!("index \"{name}\" does not exist on player state or events");
            let error = SqlError::new(sqlstate::UNDEFINED_OBJECT, message);
            self.skip_or_fail(if_exists, error.with_hint("the index of a lookup table is dropped only with its table"))
        };
        self.run_at_once("DROP INDEX", &DropIndexRequest { game: game.clone(), name: name.to_owned() }.rule(), work)
            .await
    }

    /// Runs the `work` of a statement that takes effect at once, under its operation's rule.
    async fn run_at_once(
        &self,
        command: &str,
        rule: &Rule,
        work: impl Future<Output = Result<(), SqlError>>,
    ) -> Result<(), SqlError> {
        self.node()?;
        let access = &self.writer.identity.access;
        access.authorize(rule).await?;
        self.check_writable(command)?;
        if self.writer.settings().is_in_block() {
            let message = format!("{command} cannot run inside a transaction block, because it is not rolled back");
            return Err(SqlError::new(sqlstate::ACTIVE_SQL_TRANSACTION, message).with_hint("enable autocommit"));
        }
        self.writer.state(|state| state.immediate_statements += 1);
        access.audited(rule, work).await
    }

    /// Returns `error`, or turns it into a warning if the statement has `IF [NOT] EXISTS`.
    fn skip_or_fail(&self, skips: bool, error: SqlError) -> Result<(), SqlError> {
        if !skips {
            return Err(error);
        }
        let warning = SqlError { code: sqlstate::WARNING, message: format!("{}, skipping", error.message), ..error };
        self.writer.state(|state| state.warnings.push(warning));
        Ok(())
    }

    fn skip_existing(&self, statement: &CreateIndex, name: &str) -> Result<(), SqlError> {
        let error = SqlError::new(sqlstate::DUPLICATE_OBJECT, format!("index \"{name}\" already exists"));
        self.skip_or_fail(statement.if_not_exists, error)
    }

    async fn index_events(&self, statement: &CreateIndex) -> Result<(), SqlError> {
        let property = indexed_property(statement)?;
        let catalog = self.node()?.catalog();
        let is_new =
            catalog.set_property_index(&self.writer.identity.database, property, true).await.map_err(failed)?;
        if is_new { Ok(()) } else { self.skip_existing(statement, &property_index_name(property)) }
    }

    async fn index_state(&self, statement: &CreateIndex) -> Result<(), SqlError> {
        let game = &self.writer.identity.database;
        let catalog = self.node()?.catalog();
        let definition = self.state_index(statement).await?;
        let declared = catalog.declared_indexes(game).await.map_err(failed)?;
        if let Some(existing) = declared.named(&definition.name) {
            self.skip_existing(statement, &definition.name)?;
            // A repeated statement must not succeed while its index still has duplicates.
            if !existing.is_defined_as(&definition) {
                return Ok(());
            }
        }
        build(catalog, game, definition).await
    }

    /// Translates a statement about a table of player state.
    async fn state_index(&self, statement: &CreateIndex) -> Result<Index, SqlError> {
        let game = &self.writer.identity.database;
        let table = statement.table.table.as_str();
        let name = state_index_name(statement);
        check_name(&name).map_err(|invalid| SqlError::new(sqlstate::INVALID_NAME, invalid.to_string()))?;

        // An index ignores case in all its columns, which would make a unique one stricter than the statement says.
        let ignore_case = statement.keys.iter().any(|key| key.is_lower);
        if statement.is_unique && ignore_case && !statement.keys.iter().all(|key| key.is_lower) {
            return Err(unsupported("a unique index with lower on only some keys")
                .with_hint("apply lower to every key; it does not affect numbers"));
        }

        let columns = if table == STATE {
            family_columns(statement)?
        } else if statement.family.is_some() {
            return Err(unsupported(&format!("an index with WHERE on {table}")));
        } else {
            let context = self.writer.shared.backend.context(game, SessionRequest::default()).await?;
            let provider = context.table_provider(table).await?;
            let rows = provider.downcast_ref::<StateTable>();
            statement.keys.iter().map(|key| cell_column(rows, key)).collect::<Result<Vec<_>, _>>()?
        };
        let kinds = self.node()?.catalog().entity_kinds(game);
        let id_prefix = kind_named(&kinds, table).map(|kind| kind.prefix.clone()).unwrap_or_default();
        Ok(Index { name, columns, unique: statement.is_unique, ignore_case, id_prefix, ..Index::default() })
    }
}
