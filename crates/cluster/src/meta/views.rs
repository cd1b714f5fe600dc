//! SQL views. The meta group does not parse SQL, but it records the tables that each view reads. It uses them to reject
//! cycles and to prevent dropping a table that a view depends on.

use galoo_proto::{
    GameId,
    limits::{VIEW_PARTS_MAX, VIEWS_MAX},
    meta::{CreateView, DropViews, MetaOutcome, ViewDefinition, ViewRecord, meta_outcome, rejection::Reason},
};
use prost::Message;

use super::{MetaState, RecordChange, VIEW, named_key, refused};

fn outcome(game: GameId, view: Option<ViewDefinition>) -> MetaOutcome {
    MetaOutcome { result: Some(meta_outcome::Result::View(ViewRecord { game: game.0, view })) }
}

impl MetaState {
    /// Returns a game's views in name order.
    pub fn views(&self, game: GameId) -> impl Iterator<Item = &ViewDefinition> {
        self.views.range((game, String::new())..(GameId(game.0 + 1), String::new())).map(|(_, view)| view)
    }

    /// Looks up a view of a game by name.
    pub fn view(&self, game: GameId, name: &str) -> Option<&ViewDefinition> {
        self.views.get(&(game, name.to_owned()))
    }

    /// Returns a dependency that prevents dropping all of `dropped`: one of those names, and a remaining view that
    /// reads it.
    pub fn reader_of(&self, game: GameId, dropped: &[String]) -> Option<(&str, &str)> {
        let mut others = self.views(game).filter(|view| !dropped.contains(&view.name));
        others.find_map(|view| {
            Some((view.reads.iter().find(|read| dropped.contains(read))?.as_str(), view.name.as_str()))
        })
    }

    /// Returns whether `name` is a table of one of the game's rollups.
    pub(super) fn is_rollup_table(&self, game: GameId, name: &str) -> bool {
        self.rollups(game).any(|rollup| rollup.tables().any(|table| table == name))
    }

    /// Returns whether a table has this name, so that no view can have it.
    pub(super) fn is_table(&self, game: GameId, name: &str) -> bool {
        self.is_rollup_table(game, name) || self.lookup_table(game, name).is_some() || self.is_entity_table(game, name)
    }

    /// Returns whether all dependencies of `view` exist and it expands to at most `VIEW_PARTS_MAX` views. A cycle
    /// always exceeds that limit.
    pub(super) fn is_whole(&self, game: GameId, view: &ViewDefinition) -> bool {
        let (mut left, mut parts) = (vec![view], 0);
        while let Some(view) = left.pop() {
            parts += 1;
            let others = view.reads.iter().filter(|name| !self.is_table(game, name));
            let others = others.filter(|name| !self.is_leaderboards_table(game, name));
            let Some(others) = others.map(|name| self.view(game, name)).collect::<Option<Vec<_>>>() else {
                return false;
            };
            if parts + others.len() > VIEW_PARTS_MAX {
                return false;
            }
            left.extend(others);
        }
        true
    }

    pub(super) fn create_view(&mut self, create: CreateView) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.get(&create.game) else { return refused(Reason::GameUnknown, 0, 0) };
        let (game, view) = (GameId(game.id), create.view.unwrap_or_default());
        let (is_known, found) = (self.view(game, &view.name).is_some(), self.views(game).count());
        if self.is_table(game, &view.name) || (is_known && !create.replace) {
            return refused(Reason::TableExists, 0, 0);
        }
        // The schema may have been dropped since the view was planned. No older version allows a period in the name.
        if view.name.split_once('.').is_some_and(|(schema, _)| self.schemas(game).iter().all(|name| name != schema)) {
            return refused(Reason::ViewInvalid, VIEW_PARTS_MAX as u64, 0);
        }
        if found >= VIEWS_MAX && !is_known {
            return refused(Reason::TooManyViews, VIEWS_MAX as u64, found as u64);
        }
        let view_key = (game, view.name.clone());
        let before = self.views.insert(view_key.clone(), view.clone());
        // Check all views, because others may depend on this one.
        if !self.views(game).all(|view| self.is_whole(game, view)) {
            match before {
                Some(before) => self.views.insert(view_key, before),
                None => self.views.remove(&view_key),
            };
            return refused(Reason::ViewInvalid, VIEW_PARTS_MAX as u64, 0);
        }
        let record = ViewRecord { game: game.0, view: Some(view.clone()) };
        (outcome(game, Some(view)), vec![(named_key(VIEW, &view_key), Some(record.encode_to_vec()))])
    }

    pub(super) fn drop_views(&mut self, drop: &DropViews) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.get(&drop.game) else { return refused(Reason::GameUnknown, 0, 0) };
        let game = GameId(game.id);
        if drop.names.iter().any(|name| self.view(game, name).is_none()) {
            return refused(Reason::ViewUnknown, 0, 0);
        }
        if self.reader_of(game, &drop.names).is_some() {
            return refused(Reason::TableIsRead, 0, 0);
        }
        let view_keys = drop.names.iter().map(|name| (game, name.clone()));
        let dropped_keys = view_keys.filter(|view_key| self.views.remove(view_key).is_some());
        let changes = dropped_keys.map(|view_key| (named_key(VIEW, &view_key), None)).collect();
        (outcome(game, None), changes)
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::{
        meta::{CreateGame, CreateRollup, DropGame, DropRollup, meta_command::Body},
        rollup::Rollup,
    };

    use super::{super::tests::*, *};

    #[test]
    fn a_dependency_of_a_view_cannot_be_dropped() {
        let (mut state, mut apply) = of_one_node();
        let create = |name: &str, reads: &[&str], replace| {
            let reads = reads.iter().map(|read| (*read).to_owned()).collect();
            let view =
                ViewDefinition { name: name.into(), query: "SELECT 1".into(), reads, ..ViewDefinition::default() };
            let view = Some(view);
            Body::CreateView(CreateView { game: "sc2".into(), view, replace })
        };
        let drop = |names: &str| {
            let names = names.split(' ').map(str::to_owned).collect();
            Body::DropViews(DropViews { game: "sc2".into(), names })
        };
        let rollup = |name: &str| {
            let rollup = Some(Rollup { name: name.into(), ..Default::default() });
            Body::CreateRollup(CreateRollup { game: "sc2".into(), rollup })
        };
        let drop_rollup = || Body::DropRollup(DropRollup { game: "sc2".into(), name: "days".into() });
        let game = CreateGame { name: "sc2".into(), shards: 1, replicas: 1, groups: 0 };
        for (body, refusal) in [
            (create("a", &[], false), Some(Reason::GameUnknown)),
            (Body::CreateGame(game), None),
            (create("a", &["days"], false), Some(Reason::ViewInvalid)),
            (rollup("days"), None),
            (create("days", &[], true), Some(Reason::TableExists)),
            (create("a", &["days"], false), None),
            (rollup("a"), Some(Reason::TableExists)),
            (create("a", &[], false), Some(Reason::TableExists)),
            (drop_rollup(), Some(Reason::TableIsRead)),
            (create("b", &["a", "days"], false), None),
            (create("a", &["b"], true), Some(Reason::ViewInvalid)),
            (create("a", &["a"], true), Some(Reason::ViewInvalid)),
            (drop("a"), Some(Reason::TableIsRead)),
            (drop("b"), None),
            (drop("b"), Some(Reason::ViewUnknown)),
            (create("b", &["a"], false), None),
            (drop("b c"), Some(Reason::ViewUnknown)),
            (drop("a b"), None),
            (create("a", &["days"], false), None),
            (create("a", &[], true), None),
            (drop_rollup(), None),
        ] {
            assert_eq!(reason(&apply(&mut state, body.clone())), refusal, "{body:?}");
        }
        let names = |state: &MetaState| state.views(GameId(1)).map(|view| view.name.clone()).collect::<Vec<_>>();
        // Each view reads the previous one. A change that makes another view too large is rejected too.
        let mut last = "a".to_owned();
        for parts in 2..=VIEW_PARTS_MAX {
            let name = format!("v{parts}");
            assert_eq!(reason(&apply(&mut state, create(&name, &[&last], false))), None, "{parts}");
            last = name;
        }
        assert_eq!(reason(&apply(&mut state, create("deep", &[&last], false))), Some(Reason::ViewInvalid));
        assert_eq!(reason(&apply(&mut state, create("b", &[], false))), None);
        assert_eq!(reason(&apply(&mut state, create("a", &["b"], true))), Some(Reason::ViewInvalid));
        assert_eq!(reason(&apply(&mut state, create("twice", &["v9", "v9"], false))), None);
        assert_eq!(
            reason(&apply(&mut state, create("thrice", &["v9", "twice", "v9"], false))),
            Some(Reason::ViewInvalid)
        );
        for more in names(&state).len()..VIEWS_MAX {
            assert_eq!(reason(&apply(&mut state, create(&format!("w{more}"), &[], false))), None);
        }
        assert_eq!(reason(&apply(&mut state, create("more", &[], false))), Some(Reason::TooManyViews));
        assert_eq!(reason(&apply(&mut state, create("a", &[], true))), None);
        assert_eq!(names(&state).len(), VIEWS_MAX);
        apply(&mut state, Body::DropGame(DropGame { name: "sc2".into() }));
        assert!(names(&state).is_empty());
    }
}
