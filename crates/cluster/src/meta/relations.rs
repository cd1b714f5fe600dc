//! Schemas, comments, and the command that changes them together with tables and views.
//!
//! A table or view in a schema other than `public` is stored under the name `schema.name`, so a game still has one map
//! of each. Invariant: no relation is in a schema when that schema is created or after it is dropped.

use std::sync::Arc;

use galoo_proto::{
    GameId,
    limits::{VIEW_PARTS_MAX, VIEWS_MAX},
    meta::{
        ChangeLookupTables, ChangeRelations, MetaOutcome, Namespace, NamespaceRecord, ViewChange, ViewRecord,
        meta_outcome, rejection::Reason,
    },
};
use prost::Message;

use super::{MetaDecodeError, MetaState, RecordChange, VIEW, decode, key, named_key, refused};

pub(super) const NAMESPACE: &[u8] = b"namespace/";

impl MetaState {
    /// Returns a game's schemas and comments, or `None` if it has never had one.
    pub fn namespace(&self, game: GameId) -> Option<&Arc<Namespace>> {
        self.namespaces.get(&game)
    }

    /// Returns the schemas of a game other than `public`.
    pub(super) fn schemas(&self, game: GameId) -> &[String] {
        self.namespace(game).map(|namespace| namespace.schemas.as_slice()).unwrap_or_default()
    }

    pub(super) fn load_namespace(&mut self, value: &[u8]) -> Result<(), MetaDecodeError> {
        let record: NamespaceRecord = decode("namespace", value)?;
        self.namespaces.insert(GameId(record.game), Arc::new(record.namespace.unwrap_or_default()));
        Ok(())
    }

    pub(super) fn drop_namespace(&mut self, game: GameId) -> Option<RecordChange> {
        self.namespaces.remove(&game).map(|_| (key(NAMESPACE, &game.0.to_be_bytes()), None))
    }

    /// Applies all changes or none. Success has an empty outcome.
    pub(super) fn change_relations(&mut self, command: ChangeRelations) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.get(&command.game) else { return refused(Reason::GameUnknown, 0, 0) };
        let game = GameId(game.id);
        let revision = self.namespace(game).map_or(0, |namespace| namespace.revision);
        // Revisions are unique, so a command whose namespace is stored already is a duplicate.
        if command.namespace.as_ref().is_some_and(|namespace| namespace.revision == revision) {
            return (MetaOutcome::default(), Vec::new());
        }
        let is_stale = |change: &ViewChange| self.view(game, &change.name) != change.expected.as_ref();
        if revision != command.expected_revision || command.views.iter().any(is_stale) {
            return refused(Reason::TableChanged, 0, 0);
        }

        // Only the final state has to be valid. The tables therefore change in a copy that has no views meanwhile.
        let mut next = self.clone();
        let views: Vec<_> = next.views.extract_if(.., |view_key, _| view_key.0 == game).collect();
        let tables = ChangeLookupTables { game: command.game, changes: command.tables };
        let (outcome, mut records) = next.change_lookup_tables(tables);
        if matches!(outcome.result, Some(meta_outcome::Result::Rejected(_))) {
            return (outcome, Vec::new());
        }

        next.views.extend(views);
        for ViewChange { name, view, .. } in command.views {
            let view_key = (game, name);
            let record = ViewRecord { game: game.0, view };
            records.push((named_key(VIEW, &view_key), record.view.is_some().then(|| record.encode_to_vec())));
            match record.view {
                Some(view) => next.views.insert(view_key, view),
                None => next.views.remove(&view_key),
            };
        }
        if let Some(namespace) = command.namespace {
            let record = NamespaceRecord { game: game.0, namespace: Some(namespace.clone()) };
            records.push((key(NAMESPACE, &game.0.to_be_bytes()), Some(record.encode_to_vec())));
            next.namespaces.insert(game, Arc::new(namespace));
        }

        let count = next.views(game).count();
        if count > VIEWS_MAX {
            return refused(Reason::TooManyViews, VIEWS_MAX as u64, count as u64);
        }
        if next.views(game).any(|view| next.is_table(game, &view.name)) {
            return refused(Reason::TableExists, 0, 0);
        }
        if !next.views(game).all(|view| next.is_whole(game, view)) {
            return refused(Reason::ViewInvalid, VIEW_PARTS_MAX as u64, 0);
        }
        if self.has_stray_relation(&next, game) || next.has_stray_relation(self, game) {
            return refused(Reason::TableChanged, 0, 0);
        }
        *self = next;
        (MetaOutcome::default(), records)
    }

    /// Returns whether this state has a relation in a schema that only `other` has.
    fn has_stray_relation(&self, other: &Self, game: GameId) -> bool {
        let has_schema = |state: &Self, schema: &str| state.schemas(game).iter().any(|name| name == schema);
        let tables = self.lookup_tables(game).map(|table| table.name.as_str());
        let names = tables.chain(self.views(game).map(|view| view.name.as_str()));
        names
            .filter_map(|name| name.split_once('.'))
            .any(|(schema, _)| has_schema(other, schema) && !has_schema(self, schema))
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::meta::{
        CreateGame, CreateView, DropGame, LookupChange, LookupTable, ViewDefinition, meta_command::Body,
    };

    use super::{super::tests::*, *};

    fn table(name: &str, expected_revision: u64, revision: u64) -> LookupChange {
        let table = (revision != 0).then(|| LookupTable { revision, ..LookupTable::default() });
        LookupChange { name: name.into(), expected_revision, table }
    }

    fn reader(name: &str, read: &str) -> ViewDefinition {
        ViewDefinition { name: name.into(), reads: vec![read.into()], ..ViewDefinition::default() }
    }

    /// Changes the view `name` from a reader of `before` to a reader of `after`. An empty string means no view.
    fn view(name: &str, before: &str, after: &str) -> ViewChange {
        let of = |read: &str| (!read.is_empty()).then(|| reader(name, read));
        ViewChange { name: name.into(), expected: of(before), view: of(after) }
    }

    fn change(tables: Vec<LookupChange>, views: Vec<ViewChange>) -> Body {
        let game = "g".to_owned();
        Body::ChangeRelations(ChangeRelations { game, tables, views, expected_revision: 1, namespace: None })
    }

    fn schemas(expected_revision: u64, names: &[&str]) -> Body {
        let schemas = names.iter().map(|name| (*name).to_owned()).collect();
        let namespace = Some(Namespace { revision: expected_revision + 1, schemas, comments: Vec::new() });
        Body::ChangeRelations(ChangeRelations { game: "g".into(), expected_revision, namespace, ..Default::default() })
    }

    #[test]
    fn tables_views_and_schemas_change_together_or_not_at_all() {
        let (mut state, mut apply) = of_one_node();
        let create_view = |name: &str| {
            Body::CreateView(CreateView { game: "g".into(), view: Some(reader(name, "s.t")), replace: false })
        };
        let swap = || vec![table("s.t", 1, 2), table("s.old", 0, 3)];
        for (body, refusal) in [
            (schemas(0, &["s"]), Some(Reason::GameUnknown)),
            (Body::CreateGame(CreateGame { name: "g".into(), shards: 1, replicas: 1, groups: 0 }), None),
            (change(vec![table("s.t", 0, 1)], vec![]), Some(Reason::TableChanged)),
            (schemas(0, &["s"]), None),
            (schemas(0, &["s"]), None),
            (change(vec![table("s.t", 0, 1), table("x.y", 0, 9)], vec![]), None),
            (create_view("missing.v"), Some(Reason::ViewInvalid)),
            (create_view("s.v"), None),
            // A swap, in which the view follows the old table.
            (change(swap(), vec![view("s.v", "s.other", "s.old")]), Some(Reason::TableChanged)),
            (change(swap(), vec![view("s.v", "s.t", "s.other")]), Some(Reason::ViewInvalid)),
            (change(swap(), vec![view("s.old", "", "s.t")]), Some(Reason::TableExists)),
            (change(swap(), vec![view("s.v", "s.t", "s.old")]), None),
            (change(vec![table("s.old", 3, 0)], vec![]), Some(Reason::ViewInvalid)),
            // A table takes the name of a view.
            (change(vec![table("s.old", 3, 0), table("s.v", 0, 4)], vec![view("s.v", "s.old", "")]), None),
            (schemas(1, &[]), Some(Reason::TableChanged)),
            (schemas(1, &["s", "x"]), Some(Reason::TableChanged)),
            (change(vec![table("s.t", 2, 0), table("s.v", 4, 0)], vec![]), None),
            (schemas(1, &[]), None),
        ] {
            let before = state.clone();
            assert_eq!(reason(&apply(&mut state, body.clone())), refusal, "{body:?}");
            assert!(refusal.is_none() || state == before, "{body:?}");
        }
        apply(&mut state, Body::DropGame(DropGame { name: "g".into() }));
        assert!(state.namespaces.is_empty());
    }
}
