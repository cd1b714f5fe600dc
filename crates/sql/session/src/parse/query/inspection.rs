//! The facts about a query that decide how it is planned, from one pass over its syntax tree.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    ArrayElemTypeDef, DataType, Expr, Ident, ObjectName, Query, Statement, TableFactor, Visitor,
};
use galoo_query::visit::visit_tree;

/// Identifiers that mark a statement as using the catalog, in addition to those that start with `pg_`.
const CATALOG_WORDS: &[&str] = &[
    "col_description",
    "current_catalog",
    "current_database",
    "current_role",
    "current_schema",
    "current_schemas",
    "current_setting",
    "current_user",
    "format_type",
    "getdatabaseencoding",
    "has_any_column_privilege",
    "has_column_privilege",
    "has_database_privilege",
    "has_function_privilege",
    "has_schema_privilege",
    "has_sequence_privilege",
    "has_table_privilege",
    "inet_client_addr",
    "inet_server_addr",
    "inet_server_port",
    "information_schema",
    "obj_description",
    "regclass",
    "regnamespace",
    "regproc",
    "regprocedure",
    "regrole",
    "regtype",
    "session_user",
    "set_config",
    "shobj_description",
    "to_regclass",
    "to_regtype",
    "txid_current",
    "version",
];
/// The types and functions that turn a name into an OID.
const OID_WORDS: [&str; 8] =
    ["to_regclass", "to_regtype", "regclass", "regnamespace", "regproc", "regprocedure", "regrole", "regtype"];

#[derive(Default)]
pub(super) struct Inspection {
    /// Whether the query refers to a table, a function or a type of the catalog.
    pub(super) names_catalog: bool,
    /// Whether it casts a name to an OID, which only its rewritten form supports.
    pub(super) casts_to_oid: bool,
    /// Whether it has a clause such as `FOR UPDATE`.
    pub(super) locks_rows: bool,
    /// The number of its queries, tables and expressions.
    pub(super) nodes: usize,
}

/// Returns whether a word names something in the catalog.
pub(super) fn is_catalog_word(word: &str) -> bool {
    let has_prefix = word.get(..3).is_some_and(|prefix| prefix.eq_ignore_ascii_case("pg_"));
    (has_prefix && !word.eq_ignore_ascii_case("pg_input_is_valid"))
        || CATALOG_WORDS.iter().any(|candidate| word.eq_ignore_ascii_case(candidate))
}

impl Inspection {
    pub(super) fn of(statement: &Statement) -> Self {
        let mut inspection = Self::default();
        let _ = visit_tree(statement, &mut inspection);
        inspection
    }

    fn word(&mut self, word: &Ident) {
        if is_catalog_word(&word.value) {
            self.names_catalog = true;
            self.casts_to_oid |= OID_WORDS.iter().any(|candidate| word.value.eq_ignore_ascii_case(candidate));
        }
    }

    fn name(&mut self, name: &ObjectName) {
        name.0.iter().filter_map(|part| part.as_ident()).for_each(|word| self.word(word));
    }

    fn data_type(&mut self, data_type: &DataType) {
        match data_type {
            DataType::Regclass => self.word(&Ident::new("regclass")),
            DataType::Custom(name, _) => self.name(name),
            DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)) => self.data_type(element),
            _ => {}
        }
    }
}

impl Visitor for Inspection {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        self.nodes += 1;
        self.locks_rows |= !query.locks.is_empty();
        ControlFlow::Continue(())
    }

    fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<()> {
        self.name(name);
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        self.nodes += 1;
        if let TableFactor::Function { name, .. } = factor {
            self.name(name);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        self.nodes += 1;
        match expr {
            // `version` is also a common column, and only its call needs the catalog.
            Expr::Identifier(word) if !word.value.eq_ignore_ascii_case("version") => self.word(word),
            Expr::Function(function) => {
                self.names_catalog |= function.name.to_string().eq_ignore_ascii_case("user");
                self.name(&function.name);
            }
            Expr::Collate { collation, .. } => self.name(collation),
            Expr::Cast { data_type, .. } => self.data_type(data_type),
            Expr::TypedString(constant) => self.data_type(&constant.data_type),
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::stored_query;

    #[test]
    fn only_catalog_statements_need_the_catalog() {
        let named = |sql: &str| Inspection::of(&Statement::Query(stored_query(sql).unwrap())).names_catalog;
        assert!(named("select * from pg_catalog.pg_class"));
        assert!(named("SELECT VERSION()"));
        assert!(named("select user"));
        assert!(named("select 'events'::regclass"));
        assert!(named("select '{}'::regtype[]"));
        assert!(!named("select t.user, version from events t where event_type = 'pg_class'"));
        assert!(!named("select count(*) from events"));
    }
}
