//! Runs `CREATE TABLE`, `DROP TABLE`, and `CREATE INDEX` on such a table.

use std::sync::Arc;

use galoo_pgtypes::sqlstate;

use super::{
    TEMP_SCHEMA,
    convert::stored_field,
    definition::{Definition, Key, KeyKind, Rule},
    insert::Loader,
    run::{Found, Handle, Run},
    table::Table,
    unsupported,
};
use crate::{
    SqlError,
    catalog::PUBLIC,
    parse::write::{
        Name,
        create::{Contents, Create},
        indexes::CreateIndex,
    },
    plan::Planned,
    trees::with_exact_constants,
};

/// Maximum number of temporary tables of a connection.
const TEMP_TABLES_MAX: usize = 100;

impl Run<'_> {
    /// Creates a table and returns the command tag.
    pub(super) async fn create(&self, create: &Create) -> Result<String, SqlError> {
        let Create { table, is_temp, if_not_exists, on_commit, contents, .. } = create;
        let name = &table.table;
        let is_temp = *is_temp;
        self.check_writable("CREATE TABLE")?;
        // A temporary table may hide a table of any schema.
        let schema = if is_temp && table.qualifiers.is_empty() { None } else { self.schema_of(table)? };
        if schema == Some(PUBLIC) && is_temp {
            return Err(SqlError::new(
                sqlstate::INVALID_TABLE_DEFINITION,
                "cannot create temporary relation in non-temporary schema",
            ));
        }
        super::relations::check_table_name(table.unqualified())?;
        if !is_temp {
            self.writer.backend()?;
        }
        let tag = if matches!(contents, Contents::Columns(_)) { "CREATE TABLE" } else { "CREATE TABLE AS" };
        match self.find(Some(if is_temp { TEMP_SCHEMA } else { PUBLIC }), name).await? {
            Found::Missing => {}
            _ if *if_not_exists => return Ok(tag.to_owned()),
            _ => return Err(SqlError::new(sqlstate::DUPLICATE_TABLE, format!("relation \"{name}\" already exists"))),
        }
        if !is_temp {
            self.require_schema_of(table)?;
        }
        if is_temp && self.writer.state(|state| state.tables.temp.len()) >= TEMP_TABLES_MAX {
            let message = format!("a connection may have at most {TEMP_TABLES_MAX} temporary tables");
            return Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message));
        }
        let player_column = self.player_column(create, is_temp).await?;
        // As in `begin_load`, the part precedes the query.
        let is_loaded = player_column.is_some() && matches!(contents, Contents::Query { has_data: true, .. });
        let part = if is_loaded { Some(self.writer.open_part(true).await?) } else { None };
        let (definition, query) = self.definition_of(contents, true).await?;
        let definition = definition.with_player_column(name, player_column)?;
        let handle = Handle { name: name.clone(), is_temp, definition: Arc::new(definition) };
        for column in 0..handle.definition.schema.fields().len() {
            // An invalid default fails now, and not in every later INSERT.
            self.defaults(&handle, column, 1).await?;
        }
        self.replace(name, is_temp, Some(Table::new(handle.definition.clone(), *on_commit)));
        let Some(planned) = query else { return Ok(tag.to_owned()) };
        let mut loader = Loader::of_table(handle, &[])?;
        loader.part = part;
        self.load(&mut loader, planned).await?;
        Ok(format!("SELECT {}", self.finish(loader, None).await?))
    }

    /// Returns the definition of a new table. If the statement `runs`, also returns the plan of the query that fills it.
    pub(super) async fn definition_of(
        &self,
        contents: &Contents,
        runs: bool,
    ) -> Result<(Definition, Option<Planned>), SqlError> {
        Ok(match contents {
            Contents::Columns(definition) => (definition.clone(), None),
            Contents::Query { query, names, has_data } => {
                let (planned, columns) =
                    self.plan_query(with_exact_constants(query.as_ref().clone()), runs && *has_data).await?;
                if names.len() > columns.fields.len() {
                    return Err(SqlError::new(sqlstate::SYNTAX_ERROR, "too many column names were specified"));
                }
                let mut fields = Vec::new();
                for (at, (shown, field)) in columns.fields.iter().zip(planned.plan.schema().fields().iter()).enumerate()
                {
                    fields.push(stored_field(names.get(at).unwrap_or(shown.name()), field)?);
                }
                let rules = vec![Rule::default(); fields.len()];
                (Definition::new(fields, rules)?, (runs && *has_data).then_some(planned))
            }
        })
    }

    /// Adds a unique constraint for a unique index. Tables are scanned in memory, so any other index has no effect.
    pub(super) async fn index_table(&self, statement: &CreateIndex) -> Result<(), SqlError> {
        let names =
            statement.plain_columns().ok_or_else(|| unsupported("an index on anything but a list of columns"))?;
        self.check_writable("CREATE INDEX")?;
        let handle = self.table(&statement.table, "CREATE INDEX").await?;
        let columns = handle.definition.positions(&handle.name, &names)?;
        if !statement.is_unique || handle.definition.constraints.keys.iter().any(|key| key.columns == columns) {
            return Ok(());
        }
        let default_name = || format!("{}_{}_idx", statement.table.unqualified(), names.join("_"));
        let name = statement.name.clone().unwrap_or_else(default_name);
        self.move_to_memory(&handle).await?;
        self.edit(&handle, |table| table.add_key(Key { name, columns, kind: Some(KeyKind::Index) }))
    }

    pub(super) async fn drop_tables(&self, tables: &[Name], if_exists: bool, cascade: bool) -> Result<(), SqlError> {
        self.check_writable("DROP TABLE")?;
        for table in tables {
            let name = &table.table;
            match self.find(self.schema_of(table)?, name).await? {
                Found::Missing if if_exists => {}
                Found::Missing => {
                    return Err(SqlError::new(sqlstate::UNDEFINED_TABLE, format!("table \"{name}\" does not exist")));
                }
                Found::Events | Found::Other => {
                    return Err(SqlError::new(
                        sqlstate::WRONG_OBJECT_TYPE,
                        format!("\"{name}\" is not a lookup table or temporary table"),
                    )
                    .with_hint("use DROP VIEW for a view and DROP ROLLUP for a rollup"));
                }
                Found::Table(handle) => {
                    if !handle.is_temp {
                        self.drop_dependents(name, cascade)?;
                    }
                    self.replace(name, handle.is_temp, None);
                }
            }
        }
        Ok(())
    }
}
