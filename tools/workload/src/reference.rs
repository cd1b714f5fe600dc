//! The reference game: wide events as Galoo's game clients send them, written as NDJSON.
//!
//! A few standard event types come with many custom ones of skewed frequency. Each custom type has six properties of
//! its own, and every event has six properties of context and an id. Like the simulation, the generator uses only
//! integers, so a configuration gives the same bytes on every machine.

use std::fmt::Write;

use crate::{
    ConfigError, Rng,
    config::{DAY_MS, check_range, check_span},
    json::Object,
};

/// The number of events in a session of the history.
pub const SESSION_EVENTS: u32 = 40;
/// The number of events in a live batch.
pub const BATCH_EVENTS: u32 = 20;
/// The number of custom event types of the widest game.
const TYPES_MAX: u32 = 300;
const SESSIONS_PER_DAY_MAX: u32 = 10_000_000;
/// The longest pause between two events of a session.
const PAUSE_MS_MAX: i64 = 30_000;
const LATE_PERCENT: u64 = 2;
const LATE_HOURS_MAX: u32 = 14 * 24;
/// The share of sessions that a new player plays.
const NEW_PLAYER_PERCENT: u64 = 20;
/// The number of players who send live batches.
const LIVE_PLAYERS: u64 = 200_000;
/// The time that a live batch spans.
const BATCH_MS: i64 = 10_000;

// A repeated value is more frequent. The lengths are coprime, so every combination has players.
const PLATFORMS: [&str; 7] = ["android", "android", "android", "ios", "ios", "windows", "web"];
const LOCALES: [&str; 5] = ["en-US", "pt-BR", "de-DE", "ja-JP", "ko-KR"];
const COUNTRIES: [&str; 17] =
    ["US", "US", "US", "BR", "BR", "DE", "JP", "IN", "IN", "KR", "FR", "GB", "TR", "MX", "ID", "PL", "CA"];
const DEVICES: u64 = 499;

/// The parameters of the reference game.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The random seed.
    pub seed: u64,
    /// The number of custom event types.
    pub types: u32,
    /// Whether each event has an `event_id`.
    pub has_ids: bool,
    /// The number of days of history.
    pub days: u32,
    /// The number of sessions that arrive on each day of the history.
    pub sessions_per_day: u32,
    /// The exclusive end of all event times, in Unix milliseconds.
    pub end_ms: i64,
}

/// Draws numbers below a limit. The probability of `n` is proportional to 1 / (`n` + 1.5).
struct Skewed {
    cumulative_weights: Vec<u64>,
}

impl Skewed {
    fn new(end: u32) -> Self {
        let add = |sum: &mut u64, number| {
            *sum += (1 << 32) / (2 * number + 3);
            Some(*sum)
        };
        Self { cumulative_weights: (0..u64::from(end)).scan(0, add).collect() }
    }

    fn draw(&self, rng: &mut Rng) -> i64 {
        let weight = rng.next_below(*self.cumulative_weights.last().expect("the limit is positive"));
        (self.cumulative_weights.partition_point(|sum| *sum <= weight) as u64).cast_signed()
    }
}

/// The place of an event's properties in its line.
#[derive(Clone, Copy)]
enum Layout {
    /// Beside the other fields, for `galoo import`.
    Flat,
    /// In the object `properties`, for the HTTP API.
    Nested,
}

/// An event type.
#[derive(Clone, Copy)]
enum Action {
    Login,
    Logout,
    Purchase,
    LevelStart,
    LevelComplete,
    LevelFail,
    Custom(i64),
}

impl Action {
    fn name(self) -> String {
        match self {
            Self::Login => "login".into(),
            Self::Logout => "logout".into(),
            Self::Purchase => "purchase".into(),
            Self::LevelStart => "level_start".into(),
            Self::LevelComplete => "level_complete".into(),
            Self::LevelFail => "level_fail".into(),
            Self::Custom(number) => format!("action_{number}"),
        }
    }
}

struct Session {
    player: u64,
    start_ms: i64,
    events: u32,
    pause_ms_max: i64,
    layout: Layout,
}

/// Writes the events of the reference game, one session at a time.
pub struct Generator {
    config: Config,
    rng: Rng,
    /// The number of sessions of the history that have been written.
    sessions: u64,
    players: u64,
    types: Skewed,
    levels: Skewed,
    items: Skewed,
    kinds: Skewed,
    targets: Skewed,
    amounts: Skewed,
    late_hours: Skewed,
}

/// Appends a decimal number that is not negative.
fn push_hundredths(out: &mut String, hundredths: i64) {
    // Writing to a string does not fail.
    let _ = write!(out, "{}.{:02}", hundredths / 100, hundredths % 100);
}

fn of_player<'a>(values: &[&'a str], player: u64) -> &'a str {
    values[usize::try_from(player % values.len() as u64).unwrap_or(0)]
}

impl Generator {
    /// Creates a generator.
    ///
    /// # Errors
    /// If a parameter is out of range.
    pub fn new(config: Config) -> Result<Self, ConfigError> {
        check_range("types", config.types.into(), 1, TYPES_MAX.into())?;
        check_range("sessions", config.sessions_per_day.into(), 1, SESSIONS_PER_DAY_MAX.into())?;
        check_span(config.days, config.end_ms)?;
        Ok(Self {
            config,
            rng: Rng::new(config.seed),
            sessions: 0,
            players: config.sessions_per_day.into(),
            types: Skewed::new(config.types),
            levels: Skewed::new(200),
            items: Skewed::new(40),
            kinds: Skewed::new(8),
            targets: Skewed::new(300),
            amounts: Skewed::new(5_000),
            late_hours: Skewed::new(LATE_HOURS_MAX),
        })
    }

    /// Appends the next session of the history in the order of arrival, as lines for `galoo import`. Returns `false`
    /// without a change after the last one.
    pub fn push_history(&mut self, out: &mut String) -> bool {
        let Config { days, sessions_per_day, end_ms, .. } = self.config;
        if self.sessions == u64::from(days) * u64::from(sessions_per_day) {
            return false;
        }
        let player = self.next_player();

        // The sessions arrive evenly. A late one was played earlier, and the last ones must end with the history.
        let first_ms = end_ms - i64::from(days) * DAY_MS;
        let mut start_ms = first_ms + self.sessions.cast_signed() * DAY_MS / i64::from(sessions_per_day);
        if self.rng.percent(LATE_PERCENT) {
            start_ms -= self.late_hours.draw(&mut self.rng) * 3_600_000;
        }
        let start_ms = start_ms.clamp(first_ms, end_ms - i64::from(SESSION_EVENTS) * PAUSE_MS_MAX);

        self.sessions += 1;
        let (events, pause_ms_max) = (SESSION_EVENTS, PAUSE_MS_MAX);
        self.push_session(out, &Session { player, start_ms, events, pause_ms_max, layout: Layout::Flat });
        true
    }

    /// Appends a batch of one player from the last seconds before the end, as the NDJSON body of an HTTP request.
    pub fn push_batch(&mut self, out: &mut String) {
        let session = Session {
            player: self.rng.next_below(LIVE_PLAYERS),
            start_ms: self.config.end_ms - BATCH_MS,
            events: BATCH_EVENTS,
            pause_ms_max: BATCH_MS / i64::from(BATCH_EVENTS),
            layout: Layout::Nested,
        };
        self.push_session(out, &session);
    }

    fn next_player(&mut self) -> u64 {
        if self.rng.percent(NEW_PLAYER_PERCENT) {
            self.players += 1;
            return self.players - 1;
        }
        // Squaring a uniform fraction favours the recent players, so the others churn.
        let uniform = u128::from(self.rng.next_below(self.players));
        self.players - 1 - u64::try_from(uniform * uniform / u128::from(self.players)).unwrap_or(0)
    }

    fn next_action(&mut self, position: u32, events: u32) -> Action {
        match self.rng.next_below(1_000) {
            _ if position == 0 => Action::Login,
            _ if position == events - 1 => Action::Logout,
            0..3 => Action::Purchase,
            3..100 => Action::LevelStart,
            100..160 => Action::LevelComplete,
            160..190 => Action::LevelFail,
            _ => Action::Custom(self.types.draw(&mut self.rng)),
        }
    }

    fn push_session(&mut self, out: &mut String, session: &Session) {
        let Session { player, start_ms, .. } = *session;
        // The multiplier is odd, so the ids are distinct although they look random.
        let player_id = format!("u{:016x}", (player + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let session_id = format!("{:016x}{:016x}", self.rng.next_u64(), self.rng.next_u64());
        // A new build is released every two weeks.
        let build = format!("1.{}.0", start_ms / (14 * DAY_MS) % 50);
        let device = format!("model-{}", player % DEVICES);
        let mut level = 1 + self.levels.draw(&mut self.rng);
        let mut time_ms = start_ms;

        for position in 0..session.events {
            let action = self.next_action(position, session.events);
            let mut event = Object::begin(out);
            event.text("player_id", &player_id).text("event_type", &action.name()).int("event_time_ms", time_ms);
            if self.config.has_ids {
                event.text("event_id", &format!("{session_id}-{position}"));
            }
            let mut write_properties = |properties: &mut Object<'_>| {
                properties.text("session_id", &session_id).text("platform", of_player(&PLATFORMS, player));
                properties.text("build", &build).text("locale", of_player(&LOCALES, player));
                properties.text("country", of_player(&COUNTRIES, player)).text("device", &device);
                self.write_own_properties(properties, action, level);
            };
            match session.layout {
                Layout::Flat => write_properties(&mut event),
                Layout::Nested => _ = event.object("properties", write_properties),
            }
            event.end();
            out.push('\n');

            level += i64::from(matches!(action, Action::LevelComplete));
            time_ms += self.rng.within(1, session.pause_ms_max + 1);
        }
    }

    fn write_own_properties(&mut self, properties: &mut Object<'_>, action: Action, level: i64) {
        let rng = &mut self.rng;
        match action {
            Action::Login | Action::Logout => {}
            Action::Purchase => {
                let item = self.items.draw(rng);
                properties.text("item", &format!("pack-{item}"));
                properties.with("price", |out| push_hundredths(out, item % 20 * 100 + 99));
            }
            Action::LevelStart => _ = properties.int("level", level),
            Action::LevelComplete => {
                properties.int("level", level).int("score", rng.within(0, 100_000));
                properties.int("duration_ms", rng.within(5_000, 125_000));
            }
            Action::LevelFail => _ = properties.int("level", level).int("duration_ms", rng.within(5_000, 125_000)),
            Action::Custom(number) => {
                let name = |property| format!("a{number}_{property}");
                properties.int("level", level);
                properties.text(&name("kind"), &format!("kind-{}", self.kinds.draw(rng)));
                properties.text(&name("target"), &format!("target-{}", self.targets.draw(rng)));
                properties.int(&name("amount"), self.amounts.draw(rng)).int(&name("slot"), rng.within(0, 6));
                properties.with(&name("x"), |out| push_hundredths(out, rng.within(0, 50_000)));
                properties.flag(&name("ok"), rng.percent(75));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use serde_json::Value;

    use super::*;
    use crate::END_MS_DEFAULT;

    const CONFIG: Config =
        Config { seed: 1, types: 80, has_ids: true, days: 20, sessions_per_day: 30, end_ms: END_MS_DEFAULT };

    fn history(config: Config) -> String {
        let (mut generator, mut text) = (Generator::new(config).unwrap(), String::new());
        while generator.push_history(&mut text) {}
        text
    }

    fn parse(text: &str) -> Vec<Value> {
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn time_ms(event: &Value) -> i64 {
        event["event_time_ms"].as_i64().unwrap()
    }

    #[test]
    fn the_history_has_skewed_types_unique_ids_and_late_sessions() {
        let text = history(CONFIG);
        assert!(text == history(CONFIG) && text != history(Config { seed: 2, ..CONFIG }));
        let events = parse(&text);
        assert_eq!(events.len(), 20 * 30 * 40);
        let ids: BTreeSet<_> = events.iter().map(|event| event["event_id"].as_str().unwrap()).collect();
        assert_eq!(ids.len(), events.len());
        assert!(events.iter().all(|event| (END_MS_DEFAULT - 20 * DAY_MS..END_MS_DEFAULT).contains(&time_ms(event))));

        let mut counts = BTreeMap::<&str, u32>::new();
        for event in &events {
            *counts.entry(event["event_type"].as_str().unwrap()).or_default() += 1;
        }
        assert_eq!((counts.len(), counts["login"], counts["logout"]), (86, 600, 600));
        assert!(counts["action_0"] > 20 * counts["action_79"], "{counts:?}");
        let names: BTreeSet<_> = events.iter().flat_map(|event| event.as_object().unwrap().keys()).collect();
        assert_eq!(names.len(), 4 + 6 + 5 + 80 * 6);

        let starts: Vec<_> = events.iter().step_by(40).map(time_ms).collect();
        let late = starts.windows(2).filter(|pair| pair[1] < pair[0]).count();
        assert!((3..30).contains(&late), "{late} late sessions");
    }

    #[test]
    fn a_batch_has_recent_events_of_one_player() {
        let mut text = String::new();
        Generator::new(Config { has_ids: false, ..CONFIG }).unwrap().push_batch(&mut text);
        let events = parse(&text);
        assert_eq!(events.len(), 20);
        for event in &events {
            assert_eq!(event["player_id"], events[0]["player_id"]);
            assert!(event.get("event_id").is_none() && event["properties"]["platform"].is_string(), "{event}");
            assert!((END_MS_DEFAULT - BATCH_MS..END_MS_DEFAULT).contains(&time_ms(event)));
        }
    }

    #[test]
    fn a_parameter_out_of_range_is_named() {
        let failure = Generator::new(Config { types: 0, ..CONFIG }).err().unwrap();
        assert_eq!(failure.to_string(), "types is 0; it must be 1 to 300");
    }
}
