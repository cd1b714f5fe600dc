//! Runs the statements about schemas, names and comments, and the view statements that join a transaction.
//!
//! A statement changes the transaction's tables like any other write, and records its effect on views, schemas and
//! comments as an [`Edit`]. Nothing is stored before the commit.

mod views;

use std::collections::BTreeSet;

use galoo_operations::statements;
use galoo_pgtypes::sqlstate;
use galoo_proto::meta::{LookupChange, RelationComment};
use galoo_query::schemas::{NAME_BYTES_MAX, is_user_schema, is_valid_name, stored_name};

use super::{
    Relation, TEMP_SCHEMA, Writer,
    run::{Found, Handle, Run, missing},
    unsupported,
    visible::Entries,
};
use crate::{
    SqlError,
    backend::{define_error, sql_error},
    catalog::PUBLIC,
    definitions::{self, Definitions, Edit, duplicate, no_schema},
    parse::write::{
        Name,
        relations::{Statement, Target},
    },
    session::Identity,
    trees,
};

/// Maximum number of edits of a transaction. Each statement applies all earlier ones.
const EDITS_MAX: usize = 1_000;

/// A relation that users can rename and comment on.
enum Owned {
    Table(Handle),
    View,
}

fn wrong_kind(name: &str, kind: &str) -> SqlError {
    SqlError::new(sqlstate::WRONG_OBJECT_TYPE, format!("\"{name}\" is not a {kind}"))
}

/// Fails unless a table can have this name.
pub(super) fn check_table_name(name: &str) -> Result<(), SqlError> {
    if is_valid_name(name) {
        return Ok(());
    }
    let message = format!("invalid table name {name:?}: use 1 to {NAME_BYTES_MAX} bytes, and no prefix pg_");
    Err(SqlError::new(sqlstate::INVALID_NAME, message))
}

/// Fails if the stored name of a new relation in `schema` would be taken for one in another schema.
fn check_unambiguous(definitions: &Definitions, schema: &str, stored: &str) -> Result<(), SqlError> {
    let (other, _) = definitions.split(stored);
    if other == schema {
        return Ok(());
    }
    let message = format!("invalid name {stored:?}: it begins with the name of the schema \"{other}\" and a period");
    Err(SqlError::new(sqlstate::INVALID_NAME, message))
}

impl Writer<'_> {
    /// Returns whether the transaction has changes that only a commit of definitions can store.
    pub(super) fn has_edits(self) -> bool {
        self.state(|state| !state.tables.edits.is_empty())
    }

    pub(crate) fn is_temporary(self, name: &str) -> bool {
        self.settings().writes().is_temporary(name)
    }

    /// Returns whether the transaction sees a relation `schema.name`.
    pub(crate) async fn has_relation(self, schema: &str, name: &str) -> Result<bool, SqlError> {
        let stored = stored_name(schema, name);
        let run = Run::new(self, None, None)?;
        let exists = match self.state(|state| state.tables.lookups.get(&stored).map(|open| open.table.is_some())) {
            Some(is_table) => is_table || run.definitions()?.view(&stored).is_some(),
            None => {
                let committed = self.backend()?.relation(&self.identity.database, &stored, &self.scope()).await?;
                !matches!(run.with_edits(&stored, committed)?, Relation::Missing)
            }
        };
        // The name of a table in `public` may have a period.
        Ok(exists && (schema == PUBLIC || run.definitions()?.has_schema(schema)))
    }

    /// Returns the users' schemas that the transaction sees, including every acknowledged one.
    pub(crate) async fn current_schemas(self) -> Result<Vec<String>, SqlError> {
        let run = Run::new(self, None, None)?;
        run.node()?.catalog().sync_catalog().await.map_err(|error| sql_error(&error))?;
        Ok(run.definitions()?.namespace.schemas.to_vec())
    }

    /// Stores changed tables and the transaction's edits atomically.
    pub(super) async fn change_tables(self, changes: Vec<LookupChange>) -> Result<(), SqlError> {
        let Identity { access, database, .. } = self.identity;
        let edits = self.state(|state| state.tables.edits.clone());
        let mut operations: BTreeSet<(&str, String)> = edits.iter().filter_map(Edit::audit).collect();
        operations.extend(changes.iter().map(|change| match (change.expected_revision, &change.table) {
            (_, None) => ("drop_table", change.name.clone()),
            (0, Some(_)) => ("create_table", change.name.clone()),
            (_, Some(_)) => ("change_table", change.name.clone()),
        }));
        let rules: Vec<_> =
            operations.iter().map(|(action, name)| statements::analysis(database, action, name)).collect();

        let result = match self.shared.backend.node().filter(|_| !edits.is_empty()) {
            Some(node) => definitions::commit(node, database, &edits, changes).await,
            None => self.backend()?.change_tables(database, changes).await,
        };
        access.audit_commit(&rules, &result).await;
        result
    }
}

impl Run<'_> {
    /// Runs a statement and returns its command tag.
    pub(super) async fn change_relations(&self, statement: &Statement) -> Result<&'static str, SqlError> {
        Ok(match statement {
            Statement::CreateSchema { name, if_not_exists } => {
                self.create_schema(name, *if_not_exists).await?;
                "CREATE SCHEMA"
            }
            Statement::DropSchemas { names, if_exists, cascade } => {
                for name in names {
                    self.drop_schema(name, *if_exists, *cascade).await?;
                }
                "DROP SCHEMA"
            }
            Statement::Rename { relation, to, is_view, if_exists } => {
                let tag = if *is_view { "ALTER VIEW" } else { "ALTER TABLE" };
                self.check_writable(tag)?;
                match self.find_owned(relation).await? {
                    Some(Owned::Table(_)) if *is_view => return Err(wrong_kind(&relation.table, "view")),
                    Some(Owned::Table(handle)) if handle.is_temp => self.rename_temp(&handle.name, to)?,
                    Some(owned) => self.rename(&relation.table, to, matches!(owned, Owned::View)).await?,
                    None if *if_exists => {}
                    None => return Err(missing(&relation.table)),
                }
                tag
            }
            Statement::Comment { relation, target, text } => {
                self.comment(relation, target, text).await?;
                "COMMENT"
            }
        })
    }

    /// Returns the definitions on this node, without the transaction's edits.
    fn committed_definitions(&self) -> Result<Definitions, SqlError> {
        Ok(Definitions::of(self.node()?, &self.writer.identity.database))
    }

    /// Returns the definitions that the transaction sees.
    fn definitions(&self) -> Result<Definitions, SqlError> {
        let committed = self.committed_definitions()?;
        self.writer.state(|state| committed.edited(&state.tables.edits))
    }

    /// Checks an edit against the transaction's definitions, and adds it to the transaction.
    fn add_edit(&self, edit: Edit) -> Result<(), SqlError> {
        self.definitions()?.apply(&edit)?;
        self.writer.state(|state| {
            if state.tables.edits.len() >= EDITS_MAX {
                let message = format!("a transaction may change schemas, names and comments {EDITS_MAX} times");
                return Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message));
            }
            state.tables.edits.push(edit);
            Ok(())
        })
    }

    /// Corrects what the committed catalog has under a name by the views that the transaction has changed.
    pub(super) fn with_edits(&self, name: &str, committed: Relation) -> Result<Relation, SqlError> {
        if !self.writer.has_edits() {
            return Ok(committed);
        }
        Ok(match committed {
            _ if self.definitions()?.view(name).is_some() => Relation::Other,
            Relation::Other if self.committed_definitions()?.view(name).is_some() => Relation::Missing,
            other => other,
        })
    }

    /// Returns the stored names of the tables that begin with `schema` and a period, and perhaps of some dropped ones.
    fn tables_in(&self, schema: &str) -> Result<BTreeSet<String>, SqlError> {
        let committed = self.node()?.catalog().lookup_tables(&self.writer.identity.database);
        let mut names: BTreeSet<String> = committed.iter().map(|table| table.name.clone()).collect();
        self.writer.state(|state| names.extend(state.tables.lookups.keys().cloned()));
        let prefix = stored_name(schema, "");
        names.retain(|name| name.starts_with(&prefix));
        Ok(names)
    }

    /// Keeps `schema.name` from resolving to a table in `public` whose name has a period. Other names in an unknown
    /// schema fail later, when this node has caught up with the meta group.
    pub(super) fn check_qualified(&self, schema: &str, stored: &str) -> Result<(), SqlError> {
        if self.tables_in(schema)?.contains(stored) && !self.definitions()?.has_schema(schema) {
            return Err(no_schema(schema));
        }
        Ok(())
    }

    /// Checks the schema of a new table. The commit fails if that schema has been dropped by then.
    pub(super) fn require_schema_of(&self, table: &Name) -> Result<(), SqlError> {
        match table.qualifiers.last().filter(|schema| is_user_schema(schema)) {
            Some(schema) => self.add_edit(Edit::RequireSchema(schema.clone())),
            None if table.table.contains('.') => check_unambiguous(&self.definitions()?, PUBLIC, &table.table),
            None => Ok(()),
        }
    }

    /// Drops the comments on a dropped table and, with `cascade`, its readers. Otherwise fails if it has a reader.
    pub(super) fn drop_dependents(&self, table: &str, cascade: bool) -> Result<(), SqlError> {
        let edit = Edit::Drop { names: vec![table.to_owned()], cascade };
        let before = self.definitions()?;
        let mut after = before.clone();
        after.apply(&edit)?;
        // A table without dependents needs no edit, and so no particular cluster version.
        if after == before { Ok(()) } else { self.add_edit(edit) }
    }

    /// Authorizes a statement about the object `name`, and waits until this node has every acknowledged definition.
    async fn begin_definition(&self, verb: &str, name: &str) -> Result<(), SqlError> {
        let node = self.node()?;
        self.check_writable(verb)?;
        self.writer.authorize_table(name).await?;
        node.catalog().sync_catalog().await.map_err(|error| sql_error(&error))
    }

    async fn create_schema(&self, name: &str, if_not_exists: bool) -> Result<(), SqlError> {
        self.begin_definition("CREATE SCHEMA", name).await?;
        if name == PUBLIC || self.definitions()?.has_schema(name) {
            let error = SqlError::new(sqlstate::DUPLICATE_SCHEMA, format!("schema \"{name}\" already exists"));
            return if if_not_exists { Ok(()) } else { Err(error) };
        }
        if !is_user_schema(name) {
            let hint = format!(
                "use 1 to {NAME_BYTES_MAX} bytes without a period; galoo, information_schema and the prefix pg_ are \
                 reserved"
            );
            return Err(SqlError::new(sqlstate::INVALID_NAME, format!("invalid schema name {name:?}")).with_hint(hint));
        }
        for table in self.tables_in(name)? {
            if matches!(self.find(Some(PUBLIC), &table).await?, Found::Table(_)) {
                let message = format!("the table {table:?} in public would be taken for a table in this schema");
                return Err(SqlError::new(sqlstate::DUPLICATE_SCHEMA, message).with_hint("rename that table first"));
            }
        }
        self.add_edit(Edit::CreateSchema(name.to_owned()))
    }

    async fn drop_schema(&self, name: &str, if_exists: bool, cascade: bool) -> Result<(), SqlError> {
        self.begin_definition("DROP SCHEMA", name).await?;
        if [PUBLIC, TEMP_SCHEMA, "galoo", "pg_catalog", "information_schema"].contains(&name) {
            let message = format!("cannot drop schema \"{name}\", because every game has it");
            return Err(SqlError::new(sqlstate::DEPENDENT_OBJECTS_STILL_EXIST, message));
        }
        let definitions = self.definitions()?;
        if !definitions.has_schema(name) {
            return if if_exists { Ok(()) } else { Err(no_schema(name)) };
        }

        let mut names: Vec<String> = definitions.views.iter().map(|view| view.name.clone()).collect();
        names.retain(|view| definitions.split(view).0 == name);
        for table in self.tables_in(name)? {
            if matches!(self.find(Some(PUBLIC), &table).await?, Found::Table(_)) {
                self.replace(&table, false, None);
                names.push(table);
            }
        }
        if let Some(relation) = names.first().filter(|_| !cascade) {
            let message = format!("cannot drop schema \"{name}\" because \"{relation}\" depends on it");
            return Err(SqlError::new(sqlstate::DEPENDENT_OBJECTS_STILL_EXIST, message)
                .with_hint("use CASCADE to drop its tables and views too"));
        }
        if !names.is_empty() {
            self.add_edit(Edit::Drop { names, cascade })?;
        }
        self.add_edit(Edit::DropSchema(name.to_owned()))
    }

    /// Resolves a table or view that a user has created. Returns `None` if the name is free.
    async fn find_owned(&self, name: &Name) -> Result<Option<Owned>, SqlError> {
        let schema = self.schema_of(name)?;
        let found = self.find(schema, &name.table).await?;
        let definitions = self.definitions()?;
        let view = definitions.view(&name.table).filter(|_| schema != Some(TEMP_SCHEMA));
        match (found, view) {
            (Found::Table(handle), _) => Ok(Some(Owned::Table(handle))),
            (_, Some(view)) if !view.is_metric => Ok(Some(Owned::View)),
            (Found::Missing, None) => Ok(None),
            _ => Err(wrong_kind(&name.table, "table or view that CREATE TABLE or CREATE VIEW has made")),
        }
    }

    fn rename_temp(&self, from: &str, to: &str) -> Result<(), SqlError> {
        check_table_name(to)?;
        self.writer.state(|state| {
            if state.tables.temp.contains_key(to) {
                return Err(duplicate(to));
            }
            let table = state.tables.temp.remove(from).ok_or_else(|| missing(from))?;
            state.tables.temp.insert(to.to_owned(), table);
            state.temp_changes += 1;
            Ok(())
        })
    }

    /// Renames the table or view with the stored name `from`. It stays in its schema.
    async fn rename(&self, from: &str, name: &str, is_view: bool) -> Result<(), SqlError> {
        let definitions = self.definitions()?;
        let (schema, _) = definitions.split(from);
        let to = stored_name(schema, name);
        check_table_name(name)?;
        if is_view {
            galoo_query::views::check_name(&to).map_err(define_error)?;
            definitions.check_schema_of_view(&to)?;
        }
        check_unambiguous(&definitions, schema, &to)?;
        if !matches!(self.find(Some(PUBLIC), &to).await?, Found::Missing) {
            return Err(duplicate(&to));
        }

        self.add_edit(Edit::Rename { from: from.to_owned(), to: to.clone(), is_view })?;
        if !is_view {
            // Both names are open. The commit replaces them at the revisions that were read.
            self.writer.state(|state| {
                let mut moved = None;
                for name in [from, to.as_str()] {
                    if let Some(opened) = state.tables.lookups.get_mut(name) {
                        std::mem::swap(&mut opened.table, &mut moved);
                        opened.is_changed = true;
                    }
                }
            });
        }
        Ok(())
    }

    async fn comment(&self, name: &Name, target: &Target, text: &str) -> Result<(), SqlError> {
        self.check_writable("COMMENT")?;
        let relation = &name.table;
        let owned = self.find_owned(name).await?.ok_or_else(|| missing(relation))?;
        let column = match (owned, target) {
            (Owned::Table(handle), _) if handle.is_temp => return Err(unsupported("a comment on a temporary table")),
            (Owned::Table(_), Target::View) => return Err(wrong_kind(relation, "view")),
            (Owned::View, Target::Table) => return Err(wrong_kind(relation, "table")),
            (_, Target::Table | Target::View) => String::new(),
            (Owned::Table(handle), Target::Column(column)) => {
                handle.definition.positions(relation, std::slice::from_ref(column))?;
                column.clone()
            }
            (Owned::View, Target::Column(column)) => {
                // Only planning tells which columns a view has.
                let (schema, view) = self.definitions()?.split(relation);
                let from = trees::only(trees::table(&[schema, view], None));
                let query = trees::select(trees::numbered([trees::column(column)]), from, None);
                self.plan(query, Entries::new(), false).await?;
                column.clone()
            }
        };
        self.add_edit(Edit::Comment(RelationComment { relation: relation.clone(), column, text: text.to_owned() }))
    }
}
