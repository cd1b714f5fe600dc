//! Resolves names without a schema through the setting `search_path`.
//!
//! A name is qualified before its statement is planned or run, so no later step knows the setting, and a view keeps the
//! tables that it found. As in PostgreSQL, a temporary table comes first, and a new relation goes to the first schema
//! that exists. If the path omits `public`, a query still finds its relations, but a change finds only the built-in
//! tables: `SET search_path = dev; DROP TABLE IF EXISTS t` must not drop `public.t`.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use datafusion::sql::sqlparser::ast::{self, ObjectName, ObjectNamePart};
use galoo_pgtypes::sqlstate;
use galoo_proto::entity::{BUILT_IN_TABLES, STATE_CELLS_TABLE, kind_named};
use galoo_query::{
    Ddl,
    schemas::{is_user_schema, stored_name},
    semantics::build::quoted,
    spelled, views,
    visit::SyntaxNode,
};

use crate::{
    SqlError,
    catalog::PUBLIC,
    parse::{Kind, Parsed, Statement, Write},
    write::Writer,
};

/// The schemas of the setting that can hold a user's relations, in order. It is empty if that is at most `public`.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct SearchPath(Vec<String>);

impl SearchPath {
    /// Parses the setting of the session of `user`.
    pub(crate) fn parse(setting: &str, user: &str) -> Self {
        let name = |item: &str| match item.trim().trim_matches('"') {
            "$user" => user.to_owned(),
            name if item.contains('"') => name.to_owned(),
            name => name.to_ascii_lowercase(),
        };
        let names = setting.split(',').map(name).filter(|name| name == PUBLIC || is_user_schema(name));
        let names: Vec<String> = names.collect();
        Self(if names.iter().all(|name| name == PUBLIC) { Vec::new() } else { names })
    }

    /// Refuses a setting that gives the temporary tables a position among the schemas with other tables.
    pub(crate) fn check(setting: &str) -> Result<(), SqlError> {
        let names = || setting.split(',').map(|item| item.trim().trim_matches('"').to_ascii_lowercase());
        if names().any(|name| name == "pg_temp") && names().any(|name| name == PUBLIC || is_user_schema(&name)) {
            let error = SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, "pg_temp in search_path is not supported");
            return Err(error.with_hint("omit it; temporary tables are always found first"));
        }
        Ok(())
    }

    /// Returns the schemas of the path that exist, given a game's.
    pub(crate) fn existing(&self, schemas: &[String]) -> Vec<String> {
        if self.0.is_empty() {
            return vec![PUBLIC.to_owned()];
        }
        self.0.iter().filter(|name| *name == PUBLIC || schemas.contains(name)).cloned().collect()
    }
}

/// The use of a name by a statement that is not a query.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Use {
    Create,
    Change,
}

fn unqualified(name: &ObjectName) -> Option<String> {
    if let [ObjectNamePart::Identifier(table)] = name.0.as_slice() { Some(spelled(table)) } else { None }
}

/// Resolves the names of one statement.
struct Resolver<'a> {
    session: Writer<'a>,
    path: SearchPath,
}

impl Resolver<'_> {
    /// Returns the first schema of the path that has a relation `name`.
    async fn find(&self, name: &str) -> Result<Option<&str>, SqlError> {
        for schema in &self.path.0 {
            if self.session.has_relation(schema, name).await? {
                return Ok(Some(schema));
            }
        }
        Ok(None)
    }

    /// Returns the schema of a table or view that a statement creates or changes, unless that is `public` or temporary.
    async fn target_schema(&self, name: &str, usage: Use) -> Result<Option<String>, SqlError> {
        let schema = match usage {
            Use::Create => {
                let existing = self.path.existing(&self.session.current_schemas().await?);
                let message = "no schema has been selected to create in: search_path names none that exists";
                existing.into_iter().next().ok_or_else(|| SqlError::new(sqlstate::INVALID_SCHEMA_NAME, message))?
            }
            Use::Change if self.session.is_temporary(name) => return Ok(None),
            Use::Change => match self.find(name).await? {
                Some(schema) => schema.to_owned(),
                None if self.is_built_in(name) => return Ok(None),
                // The statement finds that the relation is missing.
                None => self.path.0[0].clone(),
            },
        };
        Ok(Some(schema).filter(|schema| schema != PUBLIC))
    }

    fn is_built_in(&self, name: &str) -> bool {
        let Writer { shared, identity, .. } = self.session;
        let kinds = shared.backend.node().map(|node| node.catalog().entity_kinds(&identity.database));
        BUILT_IN_TABLES.contains(&name)
            || name == STATE_CELLS_TABLE
            || kinds.is_some_and(|kinds| kind_named(&kinds, name).is_some())
    }

    /// Returns the schema of each of the names that a query finds outside `public`.
    async fn schemas_of(&self, names: BTreeSet<String>) -> Result<BTreeMap<String, String>, SqlError> {
        let mut schemas = BTreeMap::new();
        for name in names.into_iter().filter(|name| !self.session.is_temporary(name)) {
            if let Some(schema) = self.find(&name).await?.filter(|schema| *schema != PUBLIC) {
                schemas.insert(name, schema.to_owned());
            }
        }
        Ok(schemas)
    }

    /// Qualifies the tables of a tree that are outside `public`. Returns whether there are any.
    async fn qualify(&self, tree: &mut (impl SyntaxNode + Send)) -> Result<bool, SqlError> {
        let mut names = BTreeSet::new();
        views::for_each_table(tree, |name, _| names.extend(unqualified(name)));
        let schemas = self.schemas_of(names).await?;
        views::for_each_table(tree, |name, _| add_schema(name, &schemas));
        Ok(!schemas.is_empty())
    }

    /// Replaces the stored name of a view that the statement writes as `written`.
    async fn resolve_view(&self, stored: &mut String, written: &ObjectName, usage: Use) -> Result<(), SqlError> {
        if unqualified(written).is_some()
            && let Some(schema) = self.target_schema(stored, usage).await?
        {
            *stored = stored_name(&schema, stored);
        }
        Ok(())
    }
}

fn add_schema(name: &mut ObjectName, schemas: &BTreeMap<String, String>) {
    if let Some(schema) = unqualified(name).and_then(|table| schemas.get(&table)) {
        name.0.insert(0, ObjectNamePart::Identifier(quoted(schema)));
    }
}

impl<'a> Writer<'a> {
    pub(crate) fn search_path(self) -> SearchPath {
        self.settings().search_path(&self.identity.user)
    }

    /// Returns `None` if every name without a schema means `public`, which costs a statement nothing more.
    fn resolver(self) -> Option<Resolver<'a>> {
        let path = self.search_path();
        (self.identity.is_game && !path.0.is_empty()).then_some(Resolver { session: self, path })
    }

    /// Returns a query with the schemas of its tables.
    pub(crate) async fn resolve_query(self, parsed: &Parsed) -> Result<Cow<'_, Parsed>, SqlError> {
        let Some(resolver) = self.resolver() else { return Ok(Cow::Borrowed(parsed)) };
        let mut resolved = parsed.clone();
        let mut is_changed = false;
        for statement in resolved.forms_mut() {
            if let ast::Statement::ExplainTable { table_name, .. } = statement {
                let schemas = Box::pin(resolver.schemas_of(unqualified(table_name).into_iter().collect())).await?;
                add_schema(table_name, &schemas);
                is_changed |= !schemas.is_empty();
            }
            is_changed |= Box::pin(resolver.qualify(statement)).await?;
        }
        Ok(if is_changed { Cow::Owned(resolved.unshared()) } else { Cow::Borrowed(parsed) })
    }

    /// Returns a write with the schemas of its targets. Its queries are resolved when they are planned.
    pub(crate) async fn resolve_write(self, write: &Write) -> Result<Cow<'_, Write>, SqlError> {
        let Some(resolver) = self.resolver() else { return Ok(Cow::Borrowed(write)) };
        let mut write = write.clone();
        for (name, usage) in write.action.targets_mut() {
            if name.qualifiers.is_empty()
                && let Some(schema) = Box::pin(resolver.target_schema(&name.table, usage)).await?
            {
                name.table = stored_name(&schema, &name.table);
                name.qualifiers.push(schema);
            }
        }
        Ok(Cow::Owned(write))
    }

    /// Returns a statement about views with the schemas of its views and tables, and any other statement unchanged.
    pub(crate) async fn resolve_views(self, statement: &Statement) -> Result<Cow<'_, Statement>, SqlError> {
        let (Some(resolver), Kind::Define(define)) = (self.resolver(), &statement.kind) else {
            return Ok(Cow::Borrowed(statement));
        };
        let reads_events = matches!(define.ddl, Ddl::Metrics(_) | Ddl::Rollup(_)) && define.destructive_tag().is_none();
        if reads_events && let Some(schema) = resolver.find("events").await?.filter(|schema| *schema != PUBLIC) {
            let message = format!("search_path finds {schema}.events, but this statement can read only public.events");
            return Err(SqlError::new(sqlstate::AMBIGUOUS_COLUMN, message).with_hint("SET search_path = public first"));
        }
        let mut define = define.as_ref().clone();
        match &mut define.ddl {
            Ddl::View(views::Statement::Create { view, .. }, written) => {
                resolver.resolve_view(&mut view.name, &written[0], Use::Create).await?;
                resolver.qualify(&mut view.query).await?;
            }
            Ddl::View(views::Statement::Drop { names, .. }, written) => {
                for (stored, written) in names.iter_mut().zip(written.iter()) {
                    resolver.resolve_view(stored, written, Use::Change).await?;
                }
            }
            // These exist only in `public`.
            Ddl::Metrics(_) | Ddl::EntityKind(_) | Ddl::Rollup(_) => {}
        }
        Ok(Cow::Owned(Statement { kind: Kind::Define(Arc::new(define)), ..statement.clone() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_has_the_schemas_that_can_hold_relations() {
        for (setting, schemas) in [
            ("public", &[][..]),
            ("pg_catalog, public", &[]),
            ("", &[]),
            ("Dev, \"B\", pg_temp, public", &["dev", "B", "public"]),
            ("\"$user\", public", &["ann", "public"]),
        ] {
            assert_eq!(SearchPath::parse(setting, "ann").0, schemas, "{setting}");
        }
    }
}
