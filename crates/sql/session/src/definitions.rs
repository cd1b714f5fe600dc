//! A game's views, schemas and comments, and the edits that a transaction makes to them.
//!
//! A transaction holds its [`Edit`]s, not their result. Each of its statements and its commit apply them to the newest
//! committed [`Definitions`]. Two transactions that rename two tables of one view therefore both succeed, as they do in
//! PostgreSQL, although each rewrites that view.
//!
//! All names here are stored names ([`galoo_query::schemas`]). Applying an edit is pure, and [`commit()`] stores the
//! result.

mod commit;

use std::sync::Arc;

use galoo_node::{Node, NodeError, ObjectKind};
use galoo_pgtypes::sqlstate;
use galoo_proto::{
    GameId,
    limits::{COMMENTS_BYTES_MAX, SCHEMAS_MAX, VIEW_BYTES_MAX},
    meta::{Namespace, RelationComment, ViewDefinition},
};
use galoo_query::{schemas, views};

pub(crate) use self::commit::commit;
use crate::{
    SqlError,
    backend::{define_error, sql_error},
    write::{CONFLICT, Lookups},
};

/// The views, schemas and comments of a game at one instant. A statement's context has them as an extension.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Definitions {
    pub(crate) views: Arc<[ViewDefinition]>,
    pub(crate) namespace: Arc<Namespace>,
}

/// An uncommitted change to the definitions. The transaction changes the tables themselves separately.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Edit {
    /// Creates a schema, unless it exists.
    CreateSchema(String),
    /// Drops a schema, if it exists. The meta group checks that it is empty.
    DropSchema(String),
    /// Changes nothing, but fails unless the schema exists.
    RequireSchema(String),
    PutView {
        view: ViewDefinition,
        replace: bool,
    },
    /// Drops the views among `names` and the comments on all of them. With `cascade`, also drops their readers.
    Drop {
        names: Vec<String>,
        cascade: bool,
    },
    /// Makes the readers and the comments of a relation follow it. If it is a view, also renames that.
    Rename {
        from: String,
        to: String,
        is_view: bool,
    },
    /// Sets a comment. An empty text removes it.
    Comment(RelationComment),
}

impl Edit {
    /// Returns the action and the detail of the edit's audit entry, if it has one.
    pub(crate) fn audit(&self) -> Option<(&'static str, String)> {
        Some(match self {
            Self::CreateSchema(name) => ("create_schema", name.clone()),
            Self::DropSchema(name) => ("drop_schema", name.clone()),
            Self::RequireSchema(_) => return None,
            Self::PutView { view, .. } => ("create_view", view.name.clone()),
            Self::Drop { names, cascade } => {
                ("drop_relations", names.join(", ") + if *cascade { " CASCADE" } else { "" })
            }
            Self::Rename { from, to, .. } => ("rename_relation", format!("{from} to {to}")),
            Self::Comment(comment) => ("comment", comment.relation.clone()),
        })
    }
}

/// Returns a game's committed definitions and tables, from one state of this node's meta replica. A rename changes both
/// together. An unknown game has none.
pub(crate) fn with_tables(node: &Node, game: &str) -> (Definitions, Lookups) {
    let meta = node.meta();
    let Some(game) = meta.game(game).map(|game| GameId(game.id)) else { return Default::default() };
    let views = meta.views(game).cloned().collect();
    let namespace = meta.namespace(game).cloned().unwrap_or_default();
    (Definitions { views, namespace }, meta.lookup_tables(game).cloned().collect())
}

/// Returns the error (3F000) for an unknown schema.
pub(crate) fn no_schema(name: &str) -> SqlError {
    SqlError::new(sqlstate::INVALID_SCHEMA_NAME, format!("schema \"{name}\" does not exist"))
}

/// Returns the error (42P07) for a name that is in use.
pub(crate) fn duplicate(name: &str) -> SqlError {
    SqlError::new(sqlstate::DUPLICATE_TABLE, format!("relation \"{name}\" already exists"))
}

/// The game metrics recognize their views by name and text, so no edit may change one in passing.
fn check_not_metric(view: &ViewDefinition) -> Result<(), SqlError> {
    if !view.is_metric {
        return Ok(());
    }
    let message = format!("the statement would change view \"{}\", which belongs to the game metrics", view.name);
    Err(SqlError::new(sqlstate::DEPENDENT_OBJECTS_STILL_EXIST, message)
        .with_hint("use ALTER GAME METRICS, or give another table that name in the same transaction"))
}

fn limit_exceeded(message: String) -> SqlError {
    SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message)
}

impl Definitions {
    /// Returns a game's committed definitions on this node.
    pub(crate) fn of(node: &Node, game: &str) -> Self {
        with_tables(node, game).0
    }

    pub(crate) fn view(&self, name: &str) -> Option<&ViewDefinition> {
        self.views.iter().find(|view| view.name == name)
    }

    /// Returns whether a user has created this schema.
    pub(crate) fn has_schema(&self, name: &str) -> bool {
        self.namespace.schemas.iter().any(|schema| schema == name)
    }

    /// Splits a stored name into its schema and its name.
    pub(crate) fn split<'a>(&self, stored: &'a str) -> (&'a str, &'a str) {
        schemas::split(&self.namespace.schemas, stored)
    }

    /// Fails with 3F000 if the stored name of a view has an unknown schema.
    pub(crate) fn check_schema_of_view(&self, name: &str) -> Result<(), SqlError> {
        match name.split_once('.') {
            Some((schema, _)) if !self.has_schema(schema) => Err(no_schema(schema)),
            _ => Ok(()),
        }
    }

    /// Returns the edit for `DROP VIEW`, or `None` if none of the views exists.
    pub(crate) fn drop_views(
        &self,
        mut names: Vec<String>,
        if_exists: bool,
        cascade: bool,
    ) -> Result<Option<Edit>, SqlError> {
        if let Some(unknown) = names.iter().find(|name| !if_exists && self.view(name).is_none()) {
            return Err(sql_error(&NodeError::NotFound(ObjectKind::View, unknown.clone())));
        }
        names.retain(|name| self.view(name).is_some());
        Ok((!names.is_empty()).then_some(Edit::Drop { names, cascade }))
    }

    /// Applies the edits of a transaction. Each has succeeded before, so a failure is a conflict (40001).
    pub(crate) fn edited(mut self, edits: &[Edit]) -> Result<Self, SqlError> {
        for edit in edits {
            self.apply(edit).map_err(|error| {
                SqlError::new(CONFLICT, format!("could not serialize access due to concurrent update: {error}"))
                    .with_hint("retry this transaction")
            })?;
        }
        Ok(self)
    }

    /// Applies one edit. After an error, the definitions must be discarded.
    pub(crate) fn apply(&mut self, edit: &Edit) -> Result<(), SqlError> {
        match edit {
            Edit::CreateSchema(name) | Edit::RequireSchema(name) if self.has_schema(name) => {}
            Edit::CreateSchema(_) if self.namespace.schemas.len() >= SCHEMAS_MAX => {
                return Err(limit_exceeded(format!("a game may have at most {SCHEMAS_MAX} schemas")));
            }
            Edit::CreateSchema(name) => Arc::make_mut(&mut self.namespace).schemas.push(name.clone()),
            Edit::RequireSchema(name) => return Err(no_schema(name)),
            Edit::DropSchema(name) => Arc::make_mut(&mut self.namespace).schemas.retain(|schema| schema != name),
            Edit::PutView { view, replace } => self.put_view(view, *replace)?,
            Edit::Drop { names, cascade } => self.drop_relations(names, *cascade)?,
            Edit::Rename { from, to, is_view } => self.rename(from, to, *is_view)?,
            Edit::Comment(comment) => self.set_comment(comment)?,
        }
        Ok(())
    }

    fn put_view(&mut self, view: &ViewDefinition, replace: bool) -> Result<(), SqlError> {
        self.check_schema_of_view(&view.name)?;
        if !replace && self.view(&view.name).is_some() {
            return Err(duplicate(&view.name));
        }
        if view.query.len() > VIEW_BYTES_MAX {
            let bytes = view.query.len();
            return Err(limit_exceeded(format!("the view's query has {bytes} bytes; the limit is {VIEW_BYTES_MAX}")));
        }
        self.views = self.views.iter().filter(|other| other.name != view.name).chain([view]).cloned().collect();
        Ok(())
    }

    fn drop_relations(&mut self, names: &[String], cascade: bool) -> Result<(), SqlError> {
        let mut dropped = names.to_vec();
        while let Some((reader, read)) = self.reader_of(&dropped) {
            if !cascade {
                let error = NodeError::HasDependents { name: read.clone(), by: reader.name.clone() };
                return Err(sql_error(&error).with_hint("use CASCADE to drop the dependent views too"));
            }
            check_not_metric(reader)?;
            dropped.push(reader.name.clone());
        }
        self.views = self.views.iter().filter(|view| !dropped.contains(&view.name)).cloned().collect();
        Arc::make_mut(&mut self.namespace).comments.retain(|comment| !dropped.contains(&comment.relation));
        Ok(())
    }

    /// Returns a view outside `names` that reads one of them, and the name that it reads.
    fn reader_of(&self, names: &[String]) -> Option<(&ViewDefinition, &String)> {
        let mut others = self.views.iter().filter(|view| !names.contains(&view.name));
        others.find_map(|view| Some((view, view.reads.iter().find(|read| names.contains(read))?)))
    }

    fn rename(&mut self, from: &str, to: &str, is_view: bool) -> Result<(), SqlError> {
        if is_view && self.view(from).is_none() {
            return Err(sql_error(&NodeError::NotFound(ObjectKind::View, from.to_owned())));
        }
        if self.view(to).is_some() {
            return Err(duplicate(to));
        }
        let (schema, name) = self.split(to);
        let mut renamed = self.views.to_vec();
        for view in &mut renamed {
            if is_view && view.name == from {
                check_not_metric(view)?;
                view.name = to.to_owned();
            }
            // The metrics read their exchange rates by name, so that a transaction can swap in another table.
            if view.reads.iter().any(|read| read == from) && !view.is_metric {
                view.query = views::with_renamed_table(&view.query, from, schema, name).map_err(define_error)?;
                view.reads.iter_mut().filter(|read| read.as_str() == from).for_each(|read| *read = to.to_owned());
            }
        }
        self.views = renamed.into();
        let comments = Arc::make_mut(&mut self.namespace).comments.iter_mut();
        comments.filter(|comment| comment.relation == from).for_each(|comment| comment.relation = to.to_owned());
        Ok(())
    }

    fn set_comment(&mut self, comment: &RelationComment) -> Result<(), SqlError> {
        let comments = &mut Arc::make_mut(&mut self.namespace).comments;
        comments.retain(|other| other.relation != comment.relation || other.column != comment.column);
        if comment.text.is_empty() {
            return Ok(());
        }
        comments.push(comment.clone());
        let bytes: usize = comments.iter().map(|each| each.relation.len() + each.column.len() + each.text.len()).sum();
        if bytes > COMMENTS_BYTES_MAX {
            return Err(limit_exceeded(format!("a game's comments may take at most {COMMENTS_BYTES_MAX} bytes")));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(name: &str, reads: &[&str]) -> Edit {
        let query = format!("SELECT 1 FROM {}", reads.join(", "));
        let reads = reads.iter().map(|read| (*read).to_owned()).collect();
        Edit::PutView {
            view: ViewDefinition { name: name.into(), query, reads, ..ViewDefinition::default() },
            replace: false,
        }
    }

    fn rename(from: &str, to: &str, is_view: bool) -> Edit {
        Edit::Rename { from: from.into(), to: to.into(), is_view }
    }

    fn drop_one(name: &str, cascade: bool) -> Edit {
        Edit::Drop { names: vec![name.into()], cascade }
    }

    fn example() -> Definitions {
        let comment = RelationComment { relation: "s.v".into(), column: String::new(), text: "joined".into() };
        let schema = Edit::CreateSchema("s".into());
        let edits = [schema, put("s.v", &["s.a", "b"]), put("w", &["s.v"]), put("x", &["b"]), Edit::Comment(comment)];
        Definitions::default().edited(&edits).unwrap()
    }

    #[test]
    fn renames_of_two_tables_of_a_view_commute() {
        let first = rename("s.a", "s.a2", false);
        let second = rename("b", "b2", false);
        let edited = example().edited(&[first.clone(), second.clone()]).unwrap();
        assert_eq!(edited, example().edited(&[second, first]).unwrap());
        let view = edited.view("s.v").unwrap();
        assert_eq!(view.query, r#"SELECT 1 FROM "s"."a2" AS a, "public"."b2" AS b"#);
        assert_eq!(view.reads, ["s.a2", "b2"]);
    }

    #[test]
    fn readers_and_comments_follow_a_rename_and_a_cascade() {
        let renamed = example().edited(&[rename("s.v", "s.old", true)]).unwrap();
        assert_eq!(renamed.view("w").unwrap().reads, ["s.old"]);
        assert_eq!(renamed.namespace.comments[0].relation, "s.old");
        let dropped = renamed.edited(&[drop_one("s.a", true)]).unwrap();
        assert_eq!(dropped.views.iter().map(|view| view.name.as_str()).collect::<Vec<_>>(), ["x"]);
        assert!(dropped.namespace.comments.is_empty());
    }

    #[test]
    fn an_invalid_edit_fails_and_is_a_conflict_if_it_was_valid_before() {
        let long = RelationComment { text: "x".repeat(COMMENTS_BYTES_MAX), ..RelationComment::default() };
        for (edit, code) in [
            (drop_one("b", false), "2BP01"),
            (rename("w", "x", true), "42P07"),
            (rename("missing", "y", true), "42P01"),
            (put("x", &["b"]), "42P07"),
            (put("other.x", &["b"]), "3F000"),
            (Edit::RequireSchema("other".into()), "3F000"),
            (Edit::Comment(long), "54000"),
        ] {
            assert_eq!(example().apply(&edit).unwrap_err().code, code, "{edit:?}");
            assert_eq!(example().edited(&[edit]).unwrap_err().code, CONFLICT);
        }
    }
}
