//! The model: a game as plain maps, and the effect of each step on them. It does no I/O.
//!
//! Ids are *players* (`p0`, ...), which have state, or *devices* (`d0`, ...), which can become aliases. No step names
//! a forgotten id, so it does not matter which of its aliases survived a concurrent erasure.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::{
    definitions::{BEST_BOARD, BOARDS, CELLS, Object, PERMANENT_PLAYER},
    step::{Action, Assignment, Change, Scope, Step},
};

/// The type of the event that a rollback stores.
pub(super) const ROLLBACK_TYPE: &str = "galoo.rollback";
/// The number of players, and of devices, that steps choose from. It is small so that the steps interact.
const ACTIVE_IDS: usize = 3;

/// Events by their number, which is their property `n`. Events of one millisecond are in the order of their numbers.
pub(super) type Events = BTreeMap<u64, Event>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Event {
    /// The id under which reads return the event.
    pub(super) owner: String,
    /// The id that the event was sent with.
    pub(super) sender: String,
    pub(super) time_ms: i64,
    pub(super) event_type: String,
    pub(super) amount: i64,
    /// The number of the step that last updated the event, or 0.
    pub(super) revision: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Row {
    /// The values by qualifier.
    pub(super) cells: BTreeMap<String, i64>,
    /// The scores by leaderboard. They are not a function of the cells, because they depend on earlier writes.
    pub(super) entries: BTreeMap<String, i64>,
}

/// The part of a game that a client can read.
#[derive(Clone, Default, Serialize)]
pub(super) struct Data {
    #[serde(skip)]
    pub(super) events: Events,
    /// The numbers that a read has returned more than once.
    pub(super) duplicates: Vec<u64>,
    /// The rows that are not empty, by player.
    pub(super) rows: BTreeMap<String, Row>,
}

#[derive(Clone, Default)]
pub(super) struct Model {
    pub(super) data: Data,
    /// The player of each device that is an alias.
    pub(super) aliases: BTreeMap<String, String>,
    /// The id in the condition of the rollup `watched`.
    pub(super) watched: String,
    /// The ids that are forgotten, or may be.
    forgotten: BTreeSet<String>,
    /// The forgotten players who have had events again, through an alias that was made concurrently with the erasure.
    returned: BTreeSet<String>,
}

impl Event {
    /// Returns the event of a rollback. The server chooses its time, so the model has one after all others.
    pub(super) fn of_rollback(player: &str) -> Self {
        Self {
            owner: player.to_owned(),
            sender: player.to_owned(),
            time_ms: i64::MAX,
            event_type: ROLLBACK_TYPE.to_owned(),
            amount: 0,
            revision: 0,
        }
    }

    fn is_selected(&self, number: u64, scope: &Scope) -> bool {
        let is_in_scope = match scope {
            Scope::Event(selected) => number == *selected,
            Scope::Player(id) => self.owner == *id,
            Scope::Type(event_type) => self.event_type == *event_type,
            Scope::Game => true,
        };
        is_in_scope && self.event_type != ROLLBACK_TYPE
    }
}

impl Row {
    /// Puts or deletes a cell, and updates its leaderboard.
    fn write(&mut self, cell: &str, value: Option<i64>) {
        set(&mut self.cells, cell, value);
        for (board, ranked_cell) in BOARDS {
            if ranked_cell == cell {
                let best = self.entries.get(board).copied().filter(|_| board == BEST_BOARD);
                set(&mut self.entries, board, value.map(|value| value.max(best.unwrap_or(value))));
            }
        }
    }

    fn change(&mut self, change: &Change) {
        match *change {
            Change::Backfill(cell, _) if self.cells.contains_key(cell) => {}
            Change::Put(cell, value) | Change::Backfill(cell, value) => self.write(cell, Some(value)),
            Change::Increment(cell, amount) => {
                let value = self.cells.get(cell).copied().unwrap_or(0) + amount;
                self.write(cell, Some(value));
            }
            Change::Delete(cell) => self.write(cell, None),
            Change::DeleteRow => *self = Self::default(),
        }
    }
}

fn set(map: &mut BTreeMap<String, i64>, key: &str, value: Option<i64>) {
    match value {
        Some(value) => map.insert(key.to_owned(), value),
        None => map.remove(key),
    };
}

impl Data {
    /// Returns the kind and the description of an anomaly, unless each event and each row is as in one of `outcomes`.
    ///
    /// They need not all follow the same outcome, because corrections are atomic only for an event, and jobs for a row.
    pub(super) fn mismatch(&self, outcomes: &[Model]) -> Option<(&'static str, String)> {
        if let Some(number) = self.duplicates.first() {
            let count = self.duplicates.len();
            return Some(("duplicate-events", format!("{count} events are repeated, such as event {number}")));
        }

        let allowed: Vec<&Events> = outcomes.iter().map(|outcome| &outcome.data.events).collect();
        let wrong = wrong_keys(&self.events, &allowed);
        let lost = wrong.iter().find(|number| !self.events.contains_key(*number));
        if let Some(number) = lost.or(wrong.first()) {
            let kind = if lost.is_some() { "lost-events" } else { "wrong-events" };
            let expected: Vec<_> = allowed.iter().map(|events| events.get(number)).collect();
            let (count, actual) = (wrong.len(), self.events.get(number));
            return Some((kind, format!("{count} events differ; event {number} is {actual:?}, not in {expected:?}")));
        }

        let allowed: Vec<&BTreeMap<String, Row>> = outcomes.iter().map(|outcome| &outcome.data.rows).collect();
        let player = wrong_keys(&self.rows, &allowed).pop()?;
        let expected: Vec<_> = allowed.iter().map(|rows| rows.get(&player)).collect();
        Some(("wrong-state", format!("the row of {player} is {:?}, not in {expected:?}", self.rows.get(&player))))
    }
}

/// Returns the keys whose value, or absence, is in none of the `allowed` maps.
fn wrong_keys<K: Clone + Ord, V: PartialEq>(actual: &BTreeMap<K, V>, allowed: &[&BTreeMap<K, V>]) -> Vec<K> {
    // A key that only the other maps have is absent from both of these, so it is right.
    let keys = actual.keys().chain(allowed[0].keys().filter(|key| !actual.contains_key(*key)));
    keys.filter(|key| allowed.iter().all(|map| map.get(*key) != actual.get(*key))).cloned().collect()
}

impl Model {
    /// Returns the game after its setup.
    pub(super) fn initial() -> Self {
        let mut model = Self { watched: "p0".to_owned(), ..Self::default() };
        for cell in CELLS {
            model.row(PERMANENT_PLAYER).write(cell, Some(1));
        }
        model
    }

    /// Returns the players that steps may name.
    pub(super) fn players(&self) -> Vec<String> {
        self.active_ids('p')
    }

    /// Returns the devices that steps may name.
    pub(super) fn devices(&self) -> Vec<String> {
        self.active_ids('d')
    }

    /// Returns a player who was forgotten. A forgotten device may be so only in one order of two steps.
    pub(super) fn forgotten_player(&self) -> Option<String> {
        self.forgotten.iter().rfind(|id| id.starts_with('p')).cloned()
    }

    /// Returns a player who was forgotten and has had no event since, so that no copy may name her.
    pub(super) fn absent_player(&self) -> Option<String> {
        self.forgotten.difference(&self.returned).filter(|id| id.starts_with('p')).last().cloned()
    }

    fn active_ids(&self, prefix: char) -> Vec<String> {
        let ids = (0..u32::MAX).map(|number| format!("{prefix}{number}"));
        ids.filter(|id| !self.forgotten.contains(id)).take(ACTIVE_IDS).collect()
    }

    /// Returns the player of an alias, or any other id itself.
    pub(super) fn resolve(&self, id: &str) -> String {
        self.aliases.get(id).cloned().unwrap_or_else(|| id.to_owned())
    }

    /// Returns the games that one step, or two concurrent ones, may leave.
    pub(super) fn outcomes(&self, steps: &[Step]) -> Vec<Self> {
        let [first, second] = steps else { return vec![self.after(&steps[0])] };
        vec![self.after(first).after(second), self.after(second).after(first)]
    }

    /// Returns the game that has the `observed` data. Outcomes differ otherwise only in the ids that were forgotten.
    pub(super) fn merge(mut outcomes: Vec<Self>, observed: Data) -> Self {
        let forgotten: BTreeSet<String> = outcomes.iter().flat_map(|outcome| &outcome.forgotten).cloned().collect();
        let Self { mut aliases, watched, mut returned, .. } = outcomes.swap_remove(0);
        let owners = observed.events.values().map(|event| &event.owner);
        returned.extend(owners.filter(|owner| forgotten.contains(*owner)).cloned());
        aliases.retain(|device, _| !forgotten.contains(device));
        Self { data: observed, aliases, watched, forgotten, returned }
    }

    fn after(&self, step: &Step) -> Self {
        let mut model = self.clone();
        model.apply(step);
        model.data.rows.retain(|_, row| *row != Row::default());
        model
    }

    fn row(&mut self, player: &str) -> &mut Row {
        self.data.rows.entry(player.to_owned()).or_default()
    }

    fn apply(&mut self, step: &Step) {
        match &step.action {
            Action::Append(batch) | Action::Insert(batch) | Action::Import(batch) | Action::Junk(batch) => {
                // Every event is dated before the run, and so before any erasure.
                for (number, event) in batch.0.iter().filter(|(_, event)| !self.forgotten.contains(&event.sender)) {
                    let owner = self.resolve(&event.sender);
                    self.data.events.insert(*number, Event { owner, ..event.clone() });
                }
            }
            Action::Undo { events, .. } => self.data.events.retain(|number, _| !events.contains(number)),
            Action::Delete { scope, .. } => self.data.events.retain(|number, event| !event.is_selected(*number, scope)),
            Action::Update { scope, assignment, .. } => {
                for (number, event) in &mut self.data.events {
                    if event.is_selected(*number, scope) {
                        event.revision = step.number;
                        match *assignment {
                            Assignment::Amount(amount) => event.amount = amount,
                            Assignment::Type(event_type) => event.event_type = event_type.to_owned(),
                        }
                    }
                }
            }
            Action::Alias { device, player } => {
                self.aliases.insert(device.clone(), player.clone());
                for event in self.data.events.values_mut().filter(|event| event.owner == *device) {
                    event.owner.clone_from(player);
                }
            }
            Action::Unalias(device) => {
                self.aliases.remove(device);
                for event in self.data.events.values_mut().filter(|event| event.sender == *device) {
                    event.owner.clone_from(device);
                }
            }
            // It is refused.
            Action::Forget(id) if self.aliases.contains_key(id) => {}
            Action::Forget(id) => {
                let player = id.clone();
                for (device, target) in &self.aliases {
                    if *target == player {
                        self.forgotten.insert(device.clone());
                    }
                }
                self.aliases.retain(|_, target| *target != player);
                self.data.events.retain(|_, event| event.owner != player);
                self.data.rows.remove(&player);
                self.forgotten.insert(player);
            }
            Action::Transact(writes) => {
                for (player, change) in writes {
                    if !(matches!(change, Change::Backfill(..)) && self.forgotten.contains(player)) {
                        self.row(player).change(change);
                    }
                }
            }
            Action::Job { player, cell, amount } => {
                for (id, row) in &mut self.data.rows {
                    if player.as_ref().is_none_or(|player| player == id) && row.cells.contains_key(*cell) {
                        row.change(&Change::Increment(cell, *amount));
                    }
                }
            }
            Action::Rollback(checkpoint) => {
                let player = &checkpoint.player;
                // A rollback is refused after an erasure, and writes nothing if no cell differs.
                if !self.forgotten.contains(player) && self.row(player).cells != checkpoint.row.cells {
                    self.data.rows.insert(player.clone(), checkpoint.row.clone());
                    self.data.events.insert(step.number, Event::of_rollback(player));
                }
            }
            Action::RemoveEntry(player) => set(&mut self.row(player).entries, BEST_BOARD, None),
            // A new leaderboard starts from the cells.
            Action::Redefine(Object::Board(board, cell)) => {
                for row in self.data.rows.values_mut() {
                    set(&mut row.entries, board, row.cells.get(*cell).copied());
                }
            }
            Action::Redefine(Object::Watched(id)) => self.watched.clone_from(id),
            Action::Redefine(Object::Rollup(_) | Object::Metrics | Object::StateIndex | Object::PropertyIndex)
            | Action::Copy
            | Action::Compact => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_player_who_gets_an_alias_after_her_erasure_is_not_absent() {
        let mut model = Model::initial();
        model.data.events.insert(1, Event { sender: "d0".to_owned(), ..Event::of_rollback("d0") });
        let alias = Action::Alias { device: "d0".to_owned(), player: "p1".to_owned() };
        let steps = [(2, Action::Forget("p1".to_owned())), (3, alias)];
        let steps = steps.map(|(number, action)| Step { number, delay: Duration::ZERO, action });
        for (order, absent) in [(0, None), (1, Some("p1"))] {
            let outcomes = model.outcomes(&steps);
            let observed = outcomes[order].data.clone();
            assert_eq!(Model::merge(outcomes, observed).absent_player().as_deref(), absent);
        }
    }

    #[test]
    fn an_update_during_the_removal_of_an_alias_neither_skips_nor_loses_an_event() {
        let moved = Event { sender: "d0".to_owned(), event_type: "play".to_owned(), ..Event::of_rollback("p0") };
        let mut model = Model::initial();
        model.aliases.insert("d0".to_owned(), "p0".to_owned());
        model.data.events.insert(1, moved.clone());
        let update = Action::Update { scope: Scope::Game, assignment: Assignment::Amount(7), block: None };
        let steps = [(2, update), (3, Action::Unalias("d0".to_owned()))];
        let steps = steps.map(|(number, action)| Step { number, delay: Duration::ZERO, action });
        let outcomes = model.outcomes(&steps);

        let returned = Event { owner: "d0".to_owned(), ..moved.clone() };
        for (event, anomaly) in [
            (Some(Event { amount: 7, revision: 2, ..returned.clone() }), None),
            (Some(returned), Some("wrong-events")),
            (Some(moved), Some("wrong-events")),
            (None, Some("lost-events")),
        ] {
            let events = event.into_iter().map(|event| (1, event)).collect();
            let observed = Data { events, ..model.data.clone() };
            assert_eq!(observed.mismatch(&outcomes).map(|(kind, _)| kind), anomaly);
        }
    }
}
