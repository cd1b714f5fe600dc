//! Draws random steps. Each kind takes its arguments from their whole range, and none aims at a particular bug.

use std::{ops::Range, time::Duration};

use anyhow::{Result, ensure};
use galoo_workload::Rng;

use super::{
    definitions::{self, CELLS, Object},
    model::{Event, Events, Model},
    step::{Action, Assignment, Batch, Change, Checkpoint, Scope, Step},
};

/// The cells hold positive numbers of about this size, so two writes hardly ever have the same value.
pub(super) const VALUE_MAX: i64 = 1_000_000;

const EVENT_TYPES: [&str; 3] = ["login", "play", "purchase"];
/// 2024-01-01 in Unix milliseconds. Events are spread over this day and the next in random order, so most are late.
const FIRST_DAY_MS: u64 = 1_704_067_200_000;
const MINUTES: u64 = 2 * 24 * 60;
const MINUTE_MS: u64 = 60_000;
/// The number of events above which batches are small, because each round reads all events.
const EVENTS_SOFT_MAX: usize = 4_000;
/// The number of events with junk names that together exceed the properties that a shard lists.
const JUNK_EVENTS: u64 = 9;
/// The number of draws after which the selected kinds count as inapplicable, and the step is a compaction.
const DRAWS_MAX: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Append,
    Insert,
    Import,
    Undo,
    Delete,
    Update,
    Alias,
    Unalias,
    Forget,
    Transact,
    Job,
    Rollback,
    RemoveEntry,
    Redefine,
    Copy,
    Junk,
    Compact,
}

/// Each kind with its name in `--steps` and its weight.
pub(super) const KINDS: [(Kind, &str, u32); 17] = [
    (Kind::Append, "append", 6),
    (Kind::Insert, "insert", 2),
    (Kind::Import, "import", 3),
    (Kind::Undo, "undo", 3),
    (Kind::Delete, "delete", 3),
    (Kind::Update, "update", 5),
    (Kind::Alias, "alias", 5),
    (Kind::Unalias, "unalias", 4),
    (Kind::Forget, "forget", 1),
    (Kind::Transact, "transact", 6),
    (Kind::Job, "job", 1),
    (Kind::Rollback, "rollback", 2),
    (Kind::RemoveEntry, "remove-entry", 1),
    (Kind::Redefine, "redefine", 2),
    (Kind::Copy, "copy", 1),
    (Kind::Junk, "junk", 1),
    (Kind::Compact, "compact", 1),
];

/// A pair has at most one of these, because the result of two could be one that a read does not reveal or a refusal.
const EXCLUSIVE: [Kind; 4] = [Kind::Alias, Kind::Rollback, Kind::RemoveEntry, Kind::Redefine];

/// Returns an error unless `selection` is a valid value of `--steps`.
pub(super) fn check_selection(selection: &[String]) -> Result<()> {
    let names = KINDS.map(|(_, name, _)| name);
    for selected in selection {
        let name = selected.strip_prefix("no-").unwrap_or(selected);
        ensure!(names.contains(&name), "unknown step {selected:?}; expected one of {}", names.join(", "));
    }
    ensure!(names.iter().any(|name| is_selected(selection, name)), "--steps excludes every step");
    Ok(())
}

fn is_selected(selection: &[String], name: &str) -> bool {
    let has_only_exclusions = selection.iter().all(|selected| selected.starts_with("no-"));
    let is_listed = selection.iter().any(|selected| selected == name);
    (has_only_exclusions || is_listed) && !selection.contains(&format!("no-{name}"))
}

/// The ids that a step prefers: a device, and its player if it is an alias.
struct Subject {
    device: String,
    player: String,
}

pub(super) struct Generator {
    rng: Rng,
    /// The weight of each of [`KINDS`], or 0 if it is not selected.
    weights: [u32; KINDS.len()],
    /// The last number that a step or an event has taken.
    last_number: u64,
    /// The number of series of events so far.
    series: u64,
    /// The step number and the event numbers of each import that can be undone.
    imports: Vec<(u64, Range<u64>)>,
    checkpoints: Vec<Checkpoint>,
}

impl Generator {
    pub(super) fn new(rng: Rng, selection: &[String]) -> Self {
        let weights = KINDS.map(|(_, name, weight)| if is_selected(selection, name) { weight } else { 0 });
        Self { rng, weights, last_number: 0, series: 0, imports: Vec::new(), checkpoints: Vec::new() }
    }

    /// Returns one step, or two that run concurrently.
    pub(super) fn draw(&mut self, model: &Model) -> Vec<Step> {
        let mut subject = self.subject(model);
        let (kind, first) = self.step(model, &subject, &[]);
        let mut steps = vec![first];
        if self.rng.percent(70) {
            if self.rng.percent(20) {
                subject = self.subject(model);
            }
            let excluded: &[Kind] = if EXCLUSIVE.contains(&kind) { &EXCLUSIVE } else { &[] };
            let (_, second) = self.step(model, &subject, excluded);
            steps.push(Step { delay: self.pause(), ..second });
        }

        for step in &steps {
            match &step.action {
                Action::Import(batch) => self.imports.push((step.number, batch.numbers())),
                // No rule says whether a rollback across these restores an entry.
                Action::RemoveEntry(_) | Action::Redefine(Object::Board(..)) => self.checkpoints.clear(),
                _ => {}
            }
        }
        steps
    }

    /// Lets later steps roll a player back to the current row, which a write at `time_ms` has left.
    pub(super) fn add_checkpoint(&mut self, model: &Model, player: &str, time_ms: u64) {
        // A rollback to a time without state is refused once the shard has erased any player.
        if let Some(row) = model.data.rows.get(player) {
            self.checkpoints.push(Checkpoint { player: player.to_owned(), time_ms, row: row.clone() });
        }
    }

    fn subject(&mut self, model: &Model) -> Subject {
        // Most steps have little effect on a device without events.
        let mut devices = model.devices();
        let has_events = |device: &String| model.data.events.values().any(|event| event.sender == *device);
        if devices.iter().any(has_events) && self.rng.percent(70) {
            devices.retain(has_events);
        }
        let device = self.rng.pick(&devices).clone();
        let any_player = self.rng.pick(&model.players()).clone();
        let player = model.aliases.get(&device).cloned().unwrap_or(any_player);
        Subject { device, player }
    }

    fn step(&mut self, model: &Model, subject: &Subject, excluded: &[Kind]) -> (Kind, Step) {
        let mut drawn = None;
        for _ in 0..DRAWS_MAX {
            let (kind, ..) = KINDS[self.rng.weighted(&self.weights)];
            if !excluded.contains(&kind)
                && let Some(action) = self.action(kind, model, subject)
            {
                drawn = Some((kind, action));
                break;
            }
        }
        let (kind, action) = drawn.unwrap_or((Kind::Compact, Action::Compact));
        (kind, Step { number: self.number(), delay: Duration::ZERO, action })
    }

    /// Returns `None` if the kind does not apply, such as an undo without an import.
    fn action(&mut self, kind: Kind, model: &Model, subject: &Subject) -> Option<Action> {
        let (device, player) = (subject.device.clone(), subject.player.clone());
        let id = if self.rng.percent(50) { device.clone() } else { player.clone() };
        let is_alias = model.aliases.contains_key(&device);
        match kind {
            Kind::Append => Some(Action::Append(self.batch(model, id))),
            Kind::Insert => {
                let count = *self.rng.pick(&[1, 5, 100]);
                Some(Action::Insert(Batch(self.events(&player, count))))
            }
            Kind::Import => Some(Action::Import(self.batch(model, id))),
            Kind::Undo => {
                let index = self.index(self.imports.len())?;
                let (import, events) = self.imports.swap_remove(index);
                Some(Action::Undo { import, events })
            }
            Kind::Delete => Some(Action::Delete { scope: self.scope(model, &id)?, block: self.block() }),
            Kind::Update => {
                let assignment = if self.rng.percent(70) {
                    Assignment::Amount(self.amount())
                } else {
                    Assignment::Type(self.event_type())
                };
                Some(Action::Update { scope: self.scope(model, &id)?, assignment, block: self.block() })
            }
            Kind::Alias => (!is_alias).then_some(Action::Alias { device, player }),
            Kind::Unalias => is_alias.then_some(Action::Unalias(device)),
            Kind::Forget => Some(Action::Forget(id)),
            Kind::Transact => {
                let other = self.rng.pick(&model.players()).clone();
                let mut writes = vec![(player, self.change())];
                if other != subject.player {
                    writes.push((other, self.change()));
                }
                Some(Action::Transact(writes))
            }
            Kind::Job => {
                let player = self.rng.percent(50).then_some(player);
                Some(Action::Job { player, cell: self.cell(), amount: self.rng.within(1, VALUE_MAX) })
            }
            Kind::Rollback => {
                let mut checkpoints = self.checkpoints.clone();
                checkpoints.retain(|checkpoint| checkpoint.player == player);
                let index = self.index(checkpoints.len())?;
                Some(Action::Rollback(checkpoints.swap_remove(index)))
            }
            Kind::RemoveEntry => Some(Action::RemoveEntry(player)),
            Kind::Redefine => Some(Action::Redefine(self.rng.pick(&definitions::objects(&id)).clone())),
            Kind::Copy => Some(Action::Copy),
            Kind::Junk => Some(Action::Junk(Batch(self.events(&id, JUNK_EVENTS)))),
            Kind::Compact => Some(Action::Compact),
        }
    }

    /// Returns events of `sender`, and sometimes a few of other ids, which are usually in other shards.
    fn batch(&mut self, model: &Model, sender: String) -> Batch {
        let is_full = model.data.events.len() > EVENTS_SOFT_MAX;
        let limits: &[u64] = if is_full { &[1, 20] } else { &[1, 20, 20, 300, 2_000] };
        let limit = *self.rng.pick(limits);
        let count = 1 + self.rng.next_below(limit);
        let mut events = self.events(&sender, count);
        if self.rng.percent(30) {
            for other in [model.players(), model.devices()].concat().into_iter().chain(model.forgotten_player()) {
                let count = self.rng.next_below(4);
                events.extend(self.events(&other, count));
            }
        }
        Batch(events)
    }

    /// Returns a series of events, within one millisecond or spread over up to two days.
    fn events(&mut self, sender: &str, count: u64) -> Events {
        // Only events of one series share a millisecond, because their order after a move is otherwise unspecified.
        self.series += 1;
        let offset_ms = self.series % MINUTE_MS;
        let first_minute = self.rng.next_below(MINUTES);
        let span = *self.rng.pick(&[1, 10, 200, MINUTES]);

        let mut events = Events::new();
        for _ in 0..count {
            let minute = (first_minute + self.rng.next_below(span)) % MINUTES;
            let event = Event {
                owner: sender.to_owned(),
                sender: sender.to_owned(),
                time_ms: (FIRST_DAY_MS + minute * MINUTE_MS + offset_ms).cast_signed(),
                event_type: self.event_type().to_owned(),
                amount: self.amount(),
                revision: 0,
            };
            events.insert(self.number(), event);
        }
        events
    }

    fn scope(&mut self, model: &Model, id: &str) -> Option<Scope> {
        match self.rng.weighted(&[2, 4, 2, 2]) {
            0 => {
                let sent = model.data.events.iter().filter(|(_, event)| event.sender == id);
                let numbers: Vec<u64> = sent.map(|(number, _)| *number).collect();
                self.index(numbers.len()).map(|index| Scope::Event(numbers[index]))
            }
            // Never an alias, under which a new event is visible for a moment before it moves.
            1 => Some(Scope::Player(model.resolve(id))),
            2 => Some(Scope::Type(self.event_type())),
            _ => Some(Scope::Game),
        }
    }

    fn change(&mut self) -> Change {
        let cell = self.cell();
        match self.rng.weighted(&[5, 3, 1, 3, 1]) {
            0 => Change::Put(cell, self.rng.within(1, VALUE_MAX)),
            1 => Change::Increment(cell, self.rng.within(1, VALUE_MAX)),
            2 => Change::Delete(cell),
            3 => Change::Backfill(cell, self.rng.within(1, VALUE_MAX)),
            _ => Change::DeleteRow,
        }
    }

    fn block(&mut self) -> Option<Duration> {
        if self.rng.percent(60) { Some(self.pause()) } else { None }
    }

    /// Returns a time on the scale of a small step or of a large one.
    fn pause(&mut self) -> Duration {
        let limit_ms = *self.rng.pick(&[5, 40, 40, 200]);
        Duration::from_millis(self.rng.next_below(limit_ms))
    }

    fn index(&mut self, len: usize) -> Option<usize> {
        if len == 0 { None } else { Some(self.rng.next_below(len as u64) as usize) }
    }

    fn event_type(&mut self) -> &'static str {
        EVENT_TYPES[self.rng.weighted(&[1, 3, 2])]
    }

    fn cell(&mut self) -> &'static str {
        CELLS[self.rng.weighted(&[1, 1])]
    }

    fn amount(&mut self) -> i64 {
        self.rng.within(1, 10_000)
    }

    fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}
