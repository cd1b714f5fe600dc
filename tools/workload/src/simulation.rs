//! The scheduler. It opens sessions minute by minute, queues their actions in a ring of minutes, and performs the
//! actions in time order.
//!
//! Each minute has a target for the cumulative number of events, proportional to the share of total activity up to that
//! minute. Sessions are opened until the emitted and scheduled events reach the target. The total is therefore exact
//! without a second pass, and memory holds only the players and the scheduled actions.

use std::collections::{HashMap, VecDeque};

use galoo_proto::value::Event;

use crate::{
    Config, ConfigError, Rng, StateChange, Step,
    activity::{MINUTE_MS, REGIONS, liveliness, session_ms},
    changes::Changes,
    player::{Match, Player, Session},
    world::{ITEMS, PLATFORMS, player_id},
};

/// How far ahead actions can be scheduled. This exceeds the longest session, including a match at its end.
const RING_MINUTES: usize = 512;
/// Number of random draws for an offline player before falling back to a linear search.
const DRAWS_MAX: u32 = 8;

/// The type of a player action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ActionKind {
    Login,
    Logout,
    MatchStart,
    Kill,
    MatchEnd,
    Purchase,
    Loot,
    Chat,
    Latency,
    Trade,
    Guild,
}

/// A scheduled action. Actions with equal times run in the order in which they were scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Action {
    at_ms: i64,
    order: u64,
    player: u32,
    deed: ActionKind,
}

/// A region's players, the most active ones first.
struct RegionPlayers {
    players: Vec<u32>,
    /// Cumulative weights, parallel to `players`.
    weights: Vec<u64>,
}

/// An iterator over the events and state changes of a simulated game. See [`crate`] for its guarantees.
pub struct Simulation {
    pub(crate) config: Config,
    pub(crate) rng: Rng,
    pub(crate) players: Vec<Player>,
    pub(crate) matches: HashMap<u64, Match>,
    /// Per region, the match that players can still join.
    pub(crate) lobbies: [Option<u64>; REGIONS.len()],
    pub(crate) matches_opened: u64,
    /// The players that are logged in.
    pub(crate) online: Vec<u32>,
    /// Generated steps that the iterator has not returned yet.
    out: VecDeque<Step>,
    /// The number of events left to generate.
    pub(crate) events_left: u64,
    crowds: [RegionPlayers; REGIONS.len()],
    /// The current minute since the Unix epoch. `current` holds its remaining actions, with the next one last.
    minute: i64,
    current: Vec<Action>,
    /// Scheduled actions by minute, starting at the current minute.
    ring: VecDeque<Vec<Action>>,
    waiting: u64,
    scheduled: u64,
    sessions: u64,
    /// Cumulative activity through the current minute. `lively_total` is the sum over the whole time range.
    lively: u128,
    lively_total: u128,
    saved: bool,
}

impl Simulation {
    /// Creates a simulation.
    ///
    /// # Errors
    /// A field of `config` is out of range.
    pub fn new(config: Config) -> Result<Self, ConfigError> {
        config.validate()?;
        let mut rng = Rng::new(config.seed);
        let shares = REGIONS.map(|region| region.share);
        let mut crowds: [RegionPlayers; REGIONS.len()] =
            std::array::from_fn(|_| RegionPlayers { players: Vec::new(), weights: Vec::new() });
        // A shifted Zipf distribution, which keeps the top player's activity humanly plausible.
        let shift = u64::from(config.players / 1_000).max(10);
        let mut players = Vec::new();
        for index in 0..config.players {
            let region = rng.weighted(&shares);
            let weight = (1 << 40) / (u64::from(index) + shift);
            let crowd = &mut crowds[region];
            crowd.players.push(index);
            crowd.weights.push(crowd.weights.last().unwrap_or(&0) + weight);
            let small = |value: u64| u8::try_from(value).unwrap_or(0);
            players.push(Player {
                id: player_id(index),
                region: small(region as u64),
                platform: small(rng.next_below(PLATFORMS.len() as u64)),
                language: small(rng.next_below(REGIONS[region].languages.len() as u64)),
                level: 1,
                xp: 0,
                gold: 0,
                rating: 1_000,
                guild: None,
                inventory: [0; ITEMS.len()],
                has_logged_in: false,
                session: None,
            });
        }
        let mut simulation = Self {
            rng,
            players,
            matches: HashMap::new(),
            lobbies: [None; REGIONS.len()],
            matches_opened: 0,
            online: Vec::new(),
            out: VecDeque::new(),
            events_left: config.events,
            crowds,
            minute: config.start_ms().div_euclid(MINUTE_MS),
            current: Vec::new(),
            ring: std::iter::repeat_with(Vec::new).take(RING_MINUTES).collect(),
            waiting: 0,
            scheduled: 0,
            sessions: 0,
            lively: 0,
            lively_total: 0,
            saved: false,
            config,
        };
        let minutes = simulation.minute..=simulation.last_minute();
        simulation.lively_total = minutes.map(|minute| simulation.liveliness(minute).1).sum();
        simulation.fill_minute();
        Ok(simulation)
    }

    fn last_minute(&self) -> i64 {
        (self.config.end_ms - 1).div_euclid(MINUTE_MS)
    }

    /// Returns the activity of each region, with 0 for regions without players, and the total.
    fn liveliness(&self, minute: i64) -> ([u32; REGIONS.len()], u128) {
        let mut regions = liveliness(minute);
        for (level, crowd) in regions.iter_mut().zip(&self.crowds) {
            if crowd.players.is_empty() {
                *level = 0;
            }
        }
        (regions, regions.iter().map(|level| u128::from(*level)).sum())
    }

    /// Emits an event for `player`. Panics if the requested number of events has been reached.
    pub(crate) fn emit(&mut self, player: u32, at_ms: i64, event_type: &str, properties: String) {
        assert!(self.events_left > 0, "generated more than the {} requested events", self.config.events);
        self.events_left -= 1;
        let player = &mut self.players[player as usize];
        if let Some(session) = &mut player.session {
            session.events += 1;
        }
        let event = Event {
            player_id: player.id.clone(),
            event_time_ms: at_ms,
            event_type: event_type.to_owned(),
            properties,
            ..Default::default()
        };
        self.out.push_back(Step::Event(event));
    }

    /// Emits the unsaved state changes of a player's session.
    pub(crate) fn save(&mut self, player: u32) {
        let player = &mut self.players[player as usize];
        let mutations = player.session.as_mut().map(|session| session.changes.take()).unwrap_or_default();
        if !mutations.is_empty() {
            self.out.push_back(Step::State(StateChange { player_id: player.id.clone(), mutations }));
        }
    }

    fn schedule(&mut self, at_ms: i64, player: u32, deed: ActionKind) {
        if at_ms >= self.config.end_ms {
            return;
        }
        let ahead = usize::try_from(at_ms.div_euclid(MINUTE_MS) - self.minute).unwrap_or(usize::MAX);
        assert!(ahead < RING_MINUTES, "action is {ahead} minutes ahead; the limit is {RING_MINUTES}");
        self.ring[ahead].push(Action { at_ms, order: self.scheduled, player, deed });
        self.scheduled += 1;
        self.waiting += 1;
    }

    /// Opens sessions until the current minute's event target is reached, then sorts the minute's actions.
    fn fill_minute(&mut self) {
        let (regions, all) = self.liveliness(self.minute);
        self.lively = (self.lively + all).min(self.lively_total);
        let target = u128::from(self.config.events) * self.lively / self.lively_total;
        let came = self.config.events - self.events_left;
        while u128::from(came + self.waiting) < target {
            let region = self.rng.weighted(&regions);
            let start = (self.minute * MINUTE_MS).max(self.config.start_ms());
            let end = ((self.minute + 1) * MINUTE_MS).min(self.config.end_ms);
            let at_ms = self.rng.within(start, end);
            match self.free_player(region) {
                Some(player) => self.open_session(at_ms, player),
                // Every player of the region has a session, so schedule a filler action for one of them.
                None => {
                    let player = *self.rng.pick(&self.crowds[region].players);
                    let since = self.players[player as usize].session.as_ref().map_or(0, |session| session.started_ms);
                    self.schedule(at_ms.max(since + 1), player, ActionKind::Latency);
                }
            }
        }
        self.current = std::mem::take(&mut self.ring[0]);
        self.current.sort_unstable_by(|left, other| other.cmp(left));
    }

    /// Draws a player of a region who has no session, weighted by activity.
    fn free_player(&mut self, region: usize) -> Option<u32> {
        let crowd = &self.crowds[region];
        let all = *crowd.weights.last()?;
        let free = |rank: usize| {
            let player = crowd.players[rank];
            self.players[player as usize].session.is_none().then_some(player)
        };
        let mut rank = 0;
        for _ in 0..DRAWS_MAX {
            let drawn = self.rng.next_below(all);
            rank = crowd.weights.partition_point(|sum| *sum <= drawn);
            if let Some(player) = free(rank) {
                return Some(player);
            }
        }
        (rank..crowd.players.len()).chain(0..rank).find_map(free)
    }

    /// Opens a session and schedules all of its actions. Their effects are determined when they run.
    fn open_session(&mut self, at_ms: i64, player: u32) {
        self.sessions += 1;
        let session = Session {
            id: self.sessions,
            started_ms: at_ms,
            events: 0,
            matches: 0,
            playing: None,
            changes: Changes::default(),
        };
        self.players[player as usize].session = Some(Box::new(session));
        let until = at_ms + session_ms(&mut self.rng);
        self.schedule(at_ms, player, ActionKind::Login);
        let mut at_ms = at_ms + self.rng.within(2_000, 20_000);
        /// The possible next actions with their weights.
        const NEXT: [(ActionKind, u32); 7] = [
            (ActionKind::MatchStart, 14),
            (ActionKind::Loot, 30),
            (ActionKind::Chat, 26),
            (ActionKind::Latency, 16),
            (ActionKind::Purchase, 5),
            (ActionKind::Trade, 7),
            (ActionKind::Guild, 2),
        ];
        while at_ms < until {
            let deed = NEXT[self.rng.weighted(&NEXT.map(|(_, weight)| weight))].0;
            self.schedule(at_ms, player, deed);
            if deed == ActionKind::MatchStart {
                let over = at_ms + self.rng.within(150_000, 720_000);
                for _ in 0..self.rng.next_below(9) {
                    let kill_ms = self.rng.within(at_ms + 1, over);
                    self.schedule(kill_ms, player, ActionKind::Kill);
                }
                self.schedule(over, player, ActionKind::MatchEnd);
                at_ms = over;
            }
            at_ms += self.rng.within(3_000, 50_000);
        }
        self.schedule(at_ms, player, ActionKind::Logout);
    }

    /// Advances by one step: performs an action, starts the next minute, or emits the final saves.
    fn proceed(&mut self) {
        if self.events_left == 0 {
            self.saved = true;
            let mut online = std::mem::take(&mut self.online);
            online.sort_unstable();
            online.into_iter().for_each(|player| self.save(player));
        } else if let Some(action) = self.current.pop() {
            self.waiting -= 1;
            self.act(action.player, action.at_ms, action.deed);
        } else {
            if self.minute < self.last_minute() {
                self.minute += 1;
                self.ring.pop_front();
                self.ring.push_back(Vec::new());
            }
            self.fill_minute();
        }
    }
}

impl Iterator for Simulation {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        loop {
            if let Some(step) = self.out.pop_front() {
                return Some(step);
            }
            if self.saved {
                return None;
            }
            self.proceed();
        }
    }
}
