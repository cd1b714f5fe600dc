//! The settings and transaction state of one connection.
//!
//! A [`Session`] executes the statements that change them; a protocol only encodes each [`Outcome`].
//!
//! A transaction block has a state (none, open or failed), its uncommitted writes and possibly a snapshot.
//! Settings are stored as text, and only a few have an effect:
//!
//! * `transaction_isolation` and `default_transaction_isolation` select the [`Isolation`] level.
//! * `transaction_read_only` and `default_transaction_read_only` reject writes.
//! * `statement_timeout` cancels long statements.
//! * `idle_in_transaction_session_timeout` closes connections that are idle in a transaction block and may hold
//!   portals.
//! * `galoo.rewrite` enables the rollup rewrite.
//! * `galoo.max_staleness` lets queries reuse a recent snapshot.
//! * `TimeZone` is the zone in which `timestamptz` values are read and shown.
//! * `search_path` has the schemas of names without one.
//! * `client_encoding` must be UTF8, and `standard_conforming_strings` must be on.
//!
//! A setting that would change results but has one supported value, such as `DateStyle`, refuses any other.
//! `IntervalStyle` only warns, because drivers set it when they connect. `SET LOCAL` lasts until the transaction ends,
//! and a rollback undoes `SET`.

mod builtins;
mod state;
mod utility;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use galoo_node::Staleness;
use galoo_pgtypes::{Zone, sqlstate};
use galoo_proto::limits::STALENESS_MS_MAX;

use self::builtins::{BUILTIN_SETTINGS, BuiltinSetting, Kind, builtin};
pub use self::{
    state::{Session, SessionObjects},
    utility::{Outcome, PendingCommand, no_cursor, no_statement, text_batch},
};
use crate::{
    SqlError,
    access::Access,
    parse::Modes,
    search_path::SearchPath,
    transaction::{Isolation, Transaction, TransactionSnapshot},
    write::{SessionWrites, read_only_transaction},
};

/// Maximum number of settings per connection. Further ones are rejected with 54000.
const SETTINGS_MAX: usize = 500;

/// Maximum length of a setting's name or value. A longer one is rejected with 22023.
const SETTING_BYTES_MAX: usize = 8 << 10;

/// The setting that enables rewriting aggregates over events to read rollups.
const REWRITE: &str = "galoo.rewrite";
/// The setting for the highest age of a snapshot that a query accepts.
pub(crate) const MAX_STALENESS: &str = "galoo.max_staleness";

/// The key under which `TimeZone` is stored.
const TIME_ZONE: &str = "timezone";

const SEARCH_PATH: &str = "search_path";
/// The settings that change the meaning of a statement, which `ROLLBACK TO SAVEPOINT` therefore restores.
const RESTORED: [&str; 2] = [TIME_ZONE, SEARCH_PATH];

/// The settings with which PostgreSQL changes a session's rights.
const ROLE_SETTINGS: [&str; 2] = ["role", "session_authorization"];

const IDLE_TIMEOUT: &str = "idle_in_transaction_session_timeout";

const ISOLATION: &str = "transaction_isolation";
/// The setting that selects the isolation level of new transactions.
const DEFAULT_ISOLATION: &str = "default_transaction_isolation";

/// The setting that makes the current transaction reject writes.
pub(crate) const READ_ONLY: &str = "transaction_read_only";
/// The setting that makes new transactions reject writes.
pub(crate) const DEFAULT_READ_ONLY: &str = "default_transaction_read_only";

/// The value of `server_version`. The number is the Postgres version with the closest dialect.
pub(crate) const SERVER_VERSION: &str = concat!("16.0 (Galoo ", env!("CARGO_PKG_VERSION"), ")");

/// The result of `select version()`. Tools expect it to start with `PostgreSQL NUMBER`.
pub(crate) const VERSION_TEXT: &str = concat!("PostgreSQL 16.0 (Galoo ", env!("CARGO_PKG_VERSION"), ")");

/// The transaction state of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionState {
    /// Outside a transaction block.
    None,
    /// After `BEGIN`.
    Open,
    /// After an error in a transaction block. Only `COMMIT` and `ROLLBACK` are accepted.
    Failed,
}

/// The user, database and process id of a session.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The user name.
    pub user: String,
    /// The database that the client connected to.
    pub database: String,
    /// Whether the database is a game. Other databases have only a catalog.
    pub is_game: bool,
    /// The process id of the connection; 0 for a protocol without connections.
    pub pid: i32,
    /// The client and its permissions.
    pub access: Access,
}

/// How long a `SET` lasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Until the session ends.
    Session,
    /// Until the transaction block ends.
    Local,
}

/// The settings that are reported to the client at startup.
pub const REPORTED_AT_STARTUP: &[&str] = &[
    "server_version",
    "server_encoding",
    "client_encoding",
    "application_name",
    "is_superuser",
    "DateStyle",
    "IntervalStyle",
    "TimeZone",
    "integer_datetimes",
    "standard_conforming_strings",
    "in_hot_standby",
    "default_transaction_read_only",
];

/// The settings whose changes are reported to the client.
pub const REPORTED_ON_CHANGE: [&str; 3] = ["application_name", "TimeZone", DEFAULT_READ_ONLY];

/// The settings of one connection.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    startup: BTreeMap<String, String>,
    session: BTreeMap<String, String>,
    local: BTreeMap<String, String>,
    /// The value of `session` before the transaction first changed it.
    committed: Option<BTreeMap<String, String>>,
    /// The settings without effect that the client tried to change and has not been warned about.
    ignored: BTreeSet<&'static str>,
    transaction: Transaction,
    writes: SessionWrites,
    /// Whether the current transaction has run a write or DDL.
    has_written: bool,
    /// When the last such transaction ended.
    wrote_at: Option<Instant>,
    /// Whether the session runs SQL that was stored when event times had the type `timestamp`.
    pub(crate) has_plain_times: bool,
}

/// The session and local values of the settings that a savepoint restores.
#[derive(Debug, Clone)]
pub struct SavedSettings([[Option<String>; RESTORED.len()]; 2]);

fn unknown(name: &str) -> SqlError {
    SqlError::new(sqlstate::UNDEFINED_OBJECT, format!("unrecognized configuration parameter \"{name}\""))
}

fn other_role() -> SqlError {
    SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, "a session cannot change its role")
        .with_hint("connect as the other user")
}

impl Settings {
    /// Returns the default settings for SQL that was written for event times with or without a zone.
    pub(crate) fn of_stored_sql(has_zoned_times: bool) -> Self {
        Self { has_plain_times: !has_zoned_times, ..Self::default() }
    }

    /// Applies a setting from the startup message. `RESET` restores this value.
    pub fn set_at_startup(&mut self, name: &str, value: &str) -> Result<(), SqlError> {
        let value = self.check(name, value)?;
        self.startup.insert(name.to_ascii_lowercase(), value);
        Ok(())
    }

    /// Validates and applies a `SET`.
    pub fn set(&mut self, scope: Scope, name: &str, value: &str) -> Result<(), SqlError> {
        let value = self.check(name, value)?;
        let key = name.to_ascii_lowercase();
        if let Some(level) = Isolation::parse(&value).filter(|_| key == ISOLATION) {
            return self.set_isolation(level);
        }
        let scope = if key == READ_ONLY { Scope::Local } else { scope };
        match scope {
            Scope::Session => {
                self.local.remove(&key);
                self.session_mut().insert(key, value);
            }
            Scope::Local => {
                self.local.insert(key, value);
            }
        }
        Ok(())
    }

    /// Restores a setting to its startup value.
    pub fn reset(&mut self, scope: Scope, name: &str) -> Result<(), SqlError> {
        let key = name.to_ascii_lowercase();
        let initial = self.startup.get(&key).cloned().or_else(|| builtin(name).map(|builtin| builtin.value.to_owned()));
        if scope == Scope::Local && self.session.contains_key(&key) {
            self.local.insert(key, initial.unwrap_or_default());
            return Ok(());
        }
        self.local.remove(&key);
        if self.session_mut().remove(&key).is_none() && initial.is_none() {
            return Err(unknown(name));
        }
        Ok(())
    }

    /// Restores all settings to their startup values.
    pub fn reset_all(&mut self) {
        self.session_mut().clear();
        self.local.clear();
    }

    /// Returns the session's values for a change that [`Self::roll_back`] can undo.
    fn session_mut(&mut self) -> &mut BTreeMap<String, String> {
        if self.committed.is_none() {
            self.committed = Some(self.session.clone());
        }
        &mut self.session
    }

    /// Undoes the transaction's `SET` and `RESET` statements.
    pub fn roll_back(&mut self) {
        if let Some(committed) = self.committed.take() {
            self.session = committed;
        }
    }

    /// Returns the session's time zone.
    pub fn time_zone(&self) -> Zone {
        // Only valid names are stored.
        self.get(TIME_ZONE).and_then(|name| Zone::for_session(&name).ok()).unwrap_or_default()
    }

    /// Saves the settings that a savepoint restores.
    pub fn save(&self) -> SavedSettings {
        SavedSettings([&self.session, &self.local].map(|level| RESTORED.map(|name| level.get(name).cloned())))
    }

    /// Returns to saved settings.
    pub fn restore(&mut self, saved: SavedSettings) {
        for (level, values) in [&mut self.session, &mut self.local].into_iter().zip(saved.0) {
            for (name, value) in RESTORED.into_iter().zip(values) {
                level.remove(name);
                level.extend(value.map(|value| (name.to_owned(), value)));
            }
        }
    }

    /// Returns a warning for each setting whose change was ignored since the last call.
    pub fn take_warnings(&mut self) -> Vec<SqlError> {
        let warning = |setting: &BuiltinSetting| {
            let BuiltinSetting { name, value, .. } = setting;
            SqlError::new(sqlstate::WARNING, format!("{name} remains \"{value}\": galoo supports no other value"))
        };
        std::mem::take(&mut self.ignored).into_iter().filter_map(builtin).map(warning).collect()
    }

    /// Starts a transaction block at the current isolation level.
    pub fn begin_block(&mut self) -> Result<(), SqlError> {
        self.set_isolation(self.isolation())?;
        self.transaction.is_block = true;
        Ok(())
    }

    /// Whether a transaction block is open.
    pub(crate) fn is_in_block(&self) -> bool {
        self.transaction.is_block
    }

    /// Returns a copy of the settings whose queries all read `snapshot`.
    pub(crate) fn with_snapshot(&self, snapshot: TransactionSnapshot) -> Self {
        Self { transaction: Transaction::holding(snapshot), ..self.clone() }
    }

    /// Sets the isolation level of the current transaction.
    pub fn set_isolation(&mut self, level: Isolation) -> Result<(), SqlError> {
        self.transaction.set_isolation(level)
    }

    /// Sets the modes of the current transaction, or with [`Scope::Session`] the default of later ones.
    fn set_modes(&mut self, scope: Scope, Modes { isolation, is_read_only }: Modes) -> Result<(), SqlError> {
        if let Some(is_read_only) = is_read_only {
            let name = if scope == Scope::Session { DEFAULT_READ_ONLY } else { READ_ONLY };
            self.set(scope, name, if is_read_only { "on" } else { "off" })?;
        }
        match isolation {
            Some(level) if scope == Scope::Session => self.set(scope, DEFAULT_ISOLATION, level.name()),
            Some(level) => self.set_isolation(level),
            None => Ok(()),
        }
    }

    /// Returns the modes of the current transaction.
    fn modes(&self) -> Modes {
        Modes { isolation: Some(self.isolation()), is_read_only: Some(self.is_read_only()) }
    }

    fn isolation(&self) -> Isolation {
        let default = || Isolation::parse(&self.get(DEFAULT_ISOLATION)?);
        self.transaction.isolation.or_else(default).unwrap_or_default()
    }

    /// Registers a query. Returns the transaction's snapshot, or `None` if the query opens its own.
    pub(crate) fn begin_query(&mut self) -> Option<TransactionSnapshot> {
        self.transaction.query(self.isolation())
    }

    /// Returns a copy of the settings whose queries all read one snapshot: the transaction's, or else a new one.
    pub(crate) fn holding_snapshot(&self) -> Self {
        let mut copy = self.clone();
        if !self.isolation().holds_snapshot() {
            copy.transaction = Transaction::default();
            copy.transaction.isolation = Some(Isolation::RepeatableRead);
        }
        copy
    }

    /// Ends a transaction: discards `SET LOCAL` values and releases the snapshot.
    pub fn end_block(&mut self) {
        if std::mem::take(&mut self.has_written) {
            self.wrote_at = Some(Instant::now());
        }
        self.committed = None;
        self.local.clear();
        self.transaction = Transaction::default();
    }

    /// Returns the value of a setting, or `None` if it is neither built in nor set.
    pub fn get(&self, name: &str) -> Option<String> {
        let key = name.to_ascii_lowercase();
        if key == ISOLATION {
            return Some(self.isolation().name().to_owned());
        }
        if key == READ_ONLY && !self.local.contains_key(&key) {
            return self.get(DEFAULT_READ_ONLY);
        }
        [&self.local, &self.session, &self.startup]
            .into_iter()
            .find_map(|level| level.get(&key).cloned())
            .or_else(|| builtin(name).map(|builtin| builtin.value.to_owned()))
    }

    /// Returns the value of a setting for `SHOW`, or error 42704 if it is unknown.
    pub fn show(&self, name: &str) -> Result<String, SqlError> {
        self.get(name).ok_or_else(|| unknown(name))
    }

    /// Returns all settings, sorted by name.
    pub fn all(&self) -> Vec<(String, String)> {
        let mut all: BTreeMap<String, String> =
            BUILTIN_SETTINGS.iter().map(|builtin| (builtin.name.to_owned(), builtin.value.to_owned())).collect();
        for (name, value) in self.startup.iter().chain(&self.session).chain(&self.local) {
            let name = builtin(name).map_or(name.as_str(), |builtin| builtin.name);
            all.insert(name.to_owned(), value.clone());
        }
        all.insert(ISOLATION.to_owned(), self.isolation().name().to_owned());
        all.into_iter().collect()
    }

    /// Returns `statement_timeout`, or `None` if it is disabled.
    pub fn statement_timeout(&self) -> Option<Duration> {
        self.limit("statement_timeout")
    }

    /// Returns how long a client may be idle in a transaction block, or `None` if there is no limit.
    pub fn idle_timeout(&self) -> Option<Duration> {
        self.limit(IDLE_TIMEOUT)
    }

    /// Records that a statement is about to run, so that later queries see its changes.
    pub(crate) fn note_statement(&mut self, kind: &crate::parse::Kind) {
        self.has_written |= kind.is_ddl() || matches!(kind, crate::parse::Kind::Write(_));
    }

    /// Returns the conditions under which the next query accepts an earlier snapshot. A write never does.
    pub(crate) fn staleness(&self) -> Staleness {
        let age_max = self.limit(MAX_STALENESS).filter(|_| !self.has_written).unwrap_or_default();
        Staleness { age_max, not_before: self.wrote_at, includes: None }
    }

    /// Returns a duration setting, or `None` if it is zero or invalid.
    fn limit(&self, name: &str) -> Option<Duration> {
        duration(&self.get(name)?).ok().filter(|limit| !limit.is_zero())
    }

    /// Whether the current transaction rejects writes.
    pub fn is_read_only(&self) -> bool {
        self.get(READ_ONLY).and_then(|text| boolean(&text)).unwrap_or(false)
    }

    /// Fails if the current transaction must not run the write `verb`.
    pub(crate) fn check_writable(&self, verb: &str) -> Result<(), SqlError> {
        if self.is_read_only() {
            return Err(read_only_transaction(verb));
        }
        // A commit does not check what the transaction has read, so two could each act on what the other changes.
        if self.isolation() == Isolation::Serializable {
            let message = format!("{verb} is not supported in a SERIALIZABLE transaction");
            return Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message)
                .with_hint("use REPEATABLE READ, which is snapshot isolation"));
        }
        Ok(())
    }

    /// Returns the connection's temporary tables and uncommitted writes.
    pub fn writes(&self) -> &SessionWrites {
        &self.writes
    }

    pub(crate) fn writes_mut(&mut self) -> &mut SessionWrites {
        &mut self.writes
    }

    /// Returns `search_path` for the session of `user`.
    pub(crate) fn search_path(&self, user: &str) -> SearchPath {
        let setting = [&self.local, &self.session, &self.startup].into_iter().find_map(|level| level.get(SEARCH_PATH));
        setting.map_or_else(SearchPath::default, |setting| SearchPath::parse(setting, user))
    }

    /// Whether the rollup rewrite is enabled.
    pub(crate) fn rewrites(&self) -> bool {
        self.get(REWRITE).and_then(|text| boolean(&text)).unwrap_or(true)
    }

    fn check(&mut self, name: &str, value: &str) -> Result<String, SqlError> {
        if name.eq_ignore_ascii_case(SEARCH_PATH) {
            SearchPath::check(value)?;
        }
        let invalid = || {
            SqlError::new(
                sqlstate::INVALID_PARAMETER_VALUE,
                format!("invalid value for parameter \"{name}\": \"{value}\""),
            )
        };
        if name.len() > SETTING_BYTES_MAX || value.len() > SETTING_BYTES_MAX {
            return Err(SqlError::new(
                sqlstate::INVALID_PARAMETER_VALUE,
                format!(
                    "setting of {} bytes exceeds the limit of {SETTING_BYTES_MAX} bytes",
                    name.len().max(value.len())
                ),
            ));
        }
        if self.session.len() + self.local.len() + self.startup.len() >= SETTINGS_MAX {
            return Err(SqlError::new(
                sqlstate::PROGRAM_LIMIT_EXCEEDED,
                format!("a connection may set at most {SETTINGS_MAX} parameters"),
            ));
        }
        match builtin(name) {
            Some(builtin) if builtin.kind == Kind::Fixed => {
                return Err(SqlError::new(
                    sqlstate::CANT_CHANGE_RUNTIME_PARAM,
                    format!("parameter \"{name}\" cannot be changed"),
                ));
            }
            Some(builtin) if builtin.name == "client_encoding" => {
                let plain = value.replace(['-', '_', '\''], "");
                if ["UTF8", "UNICODE", "SQLASCII", "AUTO"].iter().all(|good| !good.eq_ignore_ascii_case(&plain)) {
                    return Err(invalid().with_hint("galoo supports only the UTF8 encoding"));
                }
                return Ok("UTF8".to_owned());
            }
            Some(builtin) if builtin.name == "standard_conforming_strings" && boolean(value) != Some(true) => {
                return Err(invalid().with_hint("galoo always treats backslashes in ordinary strings literally"));
            }
            Some(builtin) if ["statement_timeout", IDLE_TIMEOUT].contains(&builtin.name) => {
                duration(value).map_err(|()| invalid())?;
            }
            Some(builtin) if builtin.name == MAX_STALENESS => {
                let is_valid = duration(value).is_ok_and(|age| age <= Duration::from_millis(STALENESS_MS_MAX));
                if !is_valid {
                    return Err(invalid().with_hint(format!("use a duration of at most {STALENESS_MS_MAX} ms")));
                }
            }
            Some(builtin) if [ISOLATION, DEFAULT_ISOLATION].contains(&builtin.name) => {
                let hint = "valid values are serializable, repeatable read, read committed and read uncommitted";
                return Ok(Isolation::parse(value).ok_or_else(|| invalid().with_hint(hint))?.name().to_owned());
            }
            Some(builtin)
                if [REWRITE, READ_ONLY, DEFAULT_READ_ONLY].contains(&builtin.name) && boolean(value).is_none() =>
            {
                return Err(invalid().with_hint("valid values are on and off"));
            }
            Some(builtin) if builtin.name == "TimeZone" => return Ok(Zone::for_session(value)?.name().to_owned()),
            Some(builtin) if builtin.kind == Kind::Pinned => {
                if !means(value, builtin) {
                    if builtin.name != "IntervalStyle" {
                        return Err(invalid().with_hint(format!("galoo supports only \"{}\"", builtin.value)));
                    }
                    self.ignored.insert(builtin.name);
                }
                return Ok(builtin.value.to_owned());
            }
            // A pool or `set_config` must not appear to have given up the session's rights.
            None if ROLE_SETTINGS.iter().any(|role| role.eq_ignore_ascii_case(name)) && value != "none" => {
                return Err(other_role());
            }
            _ => {}
        }
        Ok(value.to_owned())
    }
}

/// Whether `value` is a spelling of a setting's default.
fn means(value: &str, setting: &BuiltinSetting) -> bool {
    if setting.name == "DateStyle" {
        let words = ["", "ISO", "MDY", "US", "NONEURO", "NONEUROPEAN", "DEFAULT"];
        return value.to_ascii_uppercase().split([',', ' ']).all(|word| words.contains(&word));
    }
    value.eq_ignore_ascii_case(setting.value) || boolean(value).is_some_and(|flag| boolean(setting.value) == Some(flag))
}

/// Parses a boolean as Postgres does, except that abbreviations are not accepted.
fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "1" => Some(true),
        "off" | "false" | "no" | "0" => Some(false),
        _ => None,
    }
}

/// Parses a duration as Postgres does: a number with `us`, `ms`, `s`, `min`, `h` or `d`. The default unit is `ms`.
fn duration(text: &str) -> Result<Duration, ()> {
    let text = text.trim();
    let split = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(split);
    let number: f64 = number.parse().map_err(|_| ())?;
    let millis = match unit.trim() {
        "us" => 0.001,
        "" | "ms" => 1.0,
        "s" => 1e3,
        "min" => 60e3,
        "h" => 3_600e3,
        "d" => 86_400e3,
        _ => return Err(()),
    } * number;
    // As in Postgres, the value in milliseconds must fit in 31 bits.
    if millis > f64::from(i32::MAX) {
        return Err(());
    }
    Ok(Duration::from_micros((millis * 1e3).round() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_as_in_postgres() {
        for (text, millis) in
            [("5s", 5_000), ("500ms", 500), ("250", 250), ("1min", 60_000), ("1.5 s", 1_500), ("0", 0)]
        {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "s", "5 parsecs", "-1", "99999999999"] {
            assert_eq!(duration(text), Err(()), "{text}");
        }
    }

    #[test]
    fn set_local_ends_with_its_block_and_reset_restores_the_startup_value() {
        let mut settings = Settings::default();
        settings.set_at_startup("statement_timeout", "1s").unwrap();
        settings.set(Scope::Local, "STATEMENT_TIMEOUT", "2s").unwrap();
        assert_eq!(settings.statement_timeout(), Some(Duration::from_secs(2)));
        settings.end_block();
        assert_eq!(settings.statement_timeout(), Some(Duration::from_secs(1)));
        settings.set(Scope::Session, "statement_timeout", "3s").unwrap();
        settings.reset(Scope::Session, "statement_timeout").unwrap();
        assert_eq!(settings.show("statement_timeout").unwrap(), "1s");
    }

    #[test]
    fn invalid_settings_are_rejected() {
        let mut settings = Settings::default();
        assert_eq!(settings.show("nope").unwrap_err().code, "42704");
        assert_eq!(settings.set(Scope::Session, "client_encoding", "latin1").unwrap_err().code, "22023");
        assert_eq!(settings.set(Scope::Session, "server_version", "9").unwrap_err().code, "55P02");
        assert_eq!(settings.set(Scope::Session, "statement_timeout", "soon").unwrap_err().code, "22023");
        assert_eq!(settings.set(Scope::Session, "galoo.rewrite", "perhaps").unwrap_err().code, "22023");
        for (name, value) in [
            (IDLE_TIMEOUT, "soon"),
            ("timezone", "Mars"),
            ("standard_conforming_strings", "0"),
            ("DateStyle", "ISO, DMY"),
            ("bytea_output", "escape"),
        ] {
            assert_eq!(settings.set(Scope::Session, name, value).unwrap_err().code, "22023", "{name}");
        }
        settings.set(Scope::Session, "timezone", "europe/rome").unwrap();
        assert_eq!(settings.show("TimeZone").unwrap(), "Europe/Rome");
        settings.set(Scope::Session, "my.own", "1").unwrap();
        assert_eq!(settings.show("my.own").unwrap(), "1");
    }

    #[test]
    fn an_unsupported_style_warns_and_keeps_the_real_value() {
        let mut settings = Settings::default();
        for (name, value, real, warnings) in [
            ("datestyle", "iso", "ISO, MDY", 0),
            ("intervalstyle", "iso_8601", "postgres", 1),
            ("array_nulls", "true", "on", 0),
        ] {
            settings.set(Scope::Session, name, value).unwrap();
            assert_eq!((settings.show(name).unwrap().as_str(), settings.take_warnings().len()), (real, warnings));
        }
    }
}
