//! Roles, grants, rate limits and player tokens (`access.proto`), and the rules by which a grant permits an action.

mod player_tokens;

use std::fmt;

pub use self::player_tokens::*;
pub use crate::galoo::access::v1::*;
use crate::{
    meta::{ApiKeyRecord, ApiKeyScope},
    topic::{self, SYSTEM_GAME},
    validate::{self, Invalid},
    value::Event,
};

/// Maximum grants of one user or API key.
pub const GRANTS_MAX: usize = 256;
/// Maximum grants in the cluster.
pub const CLUSTER_GRANTS_MAX: usize = 65_536;
/// Maximum length of a grant's destination.
pub const DESTINATION_BYTES_MAX: usize = 1_024;

/// A class of operations on a game or a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Seeing that the object exists and where its shards are. Every role permits it.
    Describe,
    /// Appending events or producing records.
    Append,
    /// Reading data and definitions, or consuming records.
    Read,
    /// Changing or erasing player state, or deleting records.
    Write,
    /// Defining views, rollups, lookup tables, sinks and alerts.
    Analyze,
    /// Defining families, properties, invariants, leaderboards and sources, or creating, altering and dropping a topic.
    Define,
    /// Deleting or updating events.
    Repair,
}

/// The type of the event that records a rollback of a player's state.
pub const ROLLBACK_EVENT_TYPE: &str = "galoo.rollback";
/// The type of the event that records an edit of a cell by support staff.
pub const CELL_EDIT_EVENT_TYPE: &str = "galoo.cell_edit";

/// Returns whether only Galoo's own records may have an event type.
pub fn is_reserved_type(event_type: &str) -> bool {
    matches!(event_type, ROLLBACK_EVENT_TYPE | CELL_EDIT_EVENT_TYPE | crate::leaderboard::END_EVENT_TYPE)
}

/// Returns whether an event claims to be Galoo's own record. Storing it needs [`Action::Write`], like the operation
/// that it records, so that an export can be imported again but a game client cannot forge one.
pub fn is_reserved(event: &Event) -> bool {
    is_reserved_type(&event.event_type)
}

/// Rejects a [reserved](is_reserved) event, for a path whose sender has no role to check.
pub fn check_not_reserved(event: &Event) -> Result<(), Invalid> {
    if !is_reserved(event) {
        return Ok(());
    }
    let pattern = "a type that is not reserved for Galoo's own events";
    Err(Invalid::Pattern { field: "event_type", value: event.event_type.clone(), pattern })
}

/// The permission that an operation needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission<'a> {
    /// Valid credentials.
    Login,
    /// An action on a game.
    Game(&'a str, Action),
    /// An action on a topic.
    Topic(&'a str, Action),
    /// Writing to a directory or URL.
    Export(&'a str),
    /// Reading the metrics and the status of the whole cluster.
    Monitor,
    /// Administering the cluster.
    Operate,
}

impl fmt::Display for Permission<'_> {
    /// Writes the grant that is needed.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let roles = |action: &Action| match action {
            Action::Describe => "a role",
            Action::Append => "the ingest or backend role",
            Action::Read => "the viewer, analyst or backend role",
            Action::Analyze => "the analyst or backend role",
            Action::Write | Action::Define => "the backend role",
            Action::Repair => "the repair role",
        };
        let shown = |name: &str| name.chars().take(256).collect::<String>();
        match self {
            Self::Login => f.write_str("valid credentials"),
            Self::Monitor => f.write_str("the monitor or the operator role"),
            Self::Game(SYSTEM_GAME, _) | Self::Operate => f.write_str("the operator role"),
            Self::Game(game, action) => write!(f, "{} on game {:?}", roles(action), shown(game)),
            Self::Topic(topic, action) => write!(f, "{} on topic {:?}", roles(action), shown(topic)),
            // A query string often holds a token.
            Self::Export(to) => write!(f, "an export grant for {:?}", shown(to.split('?').next().unwrap_or(to))),
        }
    }
}

impl Role {
    /// Returns the role's name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unspecified => "unspecified",
            Self::Ingest => "ingest",
            Self::Backend => "backend",
            Self::Analyst => "analyst",
            Self::Operator => "operator",
            Self::Export => "export",
            Self::Viewer => "viewer",
            Self::Monitor => "monitor",
            Self::Repair => "repair",
        }
    }

    /// Returns whether the role applies to the whole cluster, and therefore has no target.
    pub fn is_cluster_wide(self) -> bool {
        matches!(self, Self::Operator | Self::Monitor)
    }

    /// Returns whether the role permits `action` on its game or topic.
    pub fn permits(self, action: Action) -> bool {
        match self {
            Self::Operator => true,
            Self::Backend => action != Action::Repair,
            Self::Repair => matches!(action, Action::Describe | Action::Read | Action::Repair),
            Self::Ingest => matches!(action, Action::Describe | Action::Append),
            Self::Analyst => matches!(action, Action::Describe | Action::Read | Action::Analyze),
            Self::Viewer => matches!(action, Action::Describe | Action::Read),
            Self::Export | Self::Monitor | Self::Unspecified => false,
        }
    }
}

/// Returns whether `destination` is `prefix` or below it.
fn is_below(destination: &str, prefix: &str) -> bool {
    let Some(rest) = destination.strip_prefix(prefix.trim_end_matches('/')) else { return false };
    // URL parsers resolve dot segments, also when they are percent-encoded or contain tabs, and treat a backslash as a
    // slash. Some servers decode an encoded slash first.
    let path = rest.split(['?', '#']).next().unwrap_or(rest).to_ascii_lowercase();
    let path = path.replace("%2e", ".").replace("%2f", "/").replace("%5c", "/");
    let escapes =
        path.split(['/', '\\']).any(|segment| segment.trim().starts_with("..")) || rest.contains(char::is_control);
    !escapes && (rest.is_empty() || rest.starts_with(['/', '?']))
}

impl Grant {
    /// Returns the grant of the operator role.
    pub fn operator() -> Self {
        Self { role: Role::Operator.into(), target: None }
    }

    /// Returns whether this grant alone gives `permission`.
    pub fn permits(&self, permission: Permission<'_>) -> bool {
        use grant::Target;
        match (&self.target, permission) {
            (None, Permission::Monitor) => self.role().is_cluster_wide(),
            (None, _) => self.role() == Role::Operator,
            (Some(Target::Game(game)), Permission::Game(name, action)) => game == name && self.role().permits(action),
            (Some(Target::Topics(pattern)), Permission::Topic(name, action)) => {
                let matches = pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix));
                matches && self.role().permits(action)
            }
            (Some(Target::Destination(prefix)), Permission::Export(to)) => prefix == "*" || is_below(to, prefix),
            _ => false,
        }
    }

    /// Checks that the role fits the target, and that the target is well-formed.
    pub fn check(&self) -> Result<(), Invalid> {
        use grant::Target;
        let invalid = |field, value: &str, pattern| Err(Invalid::Pattern { field, value: value.to_owned(), pattern });
        match (self.role(), &self.target) {
            (Role::Operator | Role::Monitor, None) => Ok(()),
            (Role::Ingest | Role::Backend | Role::Analyst | Role::Viewer | Role::Repair, Some(Target::Game(game))) => {
                validate::game_name(game)
            }
            (Role::Ingest | Role::Backend | Role::Analyst | Role::Viewer, Some(Target::Topics(pattern))) => {
                // A prefix is valid if it can begin a name.
                topic::check_topic_name(
                    &pattern.strip_suffix('*').map_or(pattern.clone(), |prefix| format!("{prefix}x")),
                )
            }
            (Role::Export, Some(Target::Destination(to))) if to.len() > DESTINATION_BYTES_MAX => {
                Err(Invalid::TooLong { field: "destination", bytes: to.len(), bytes_max: DESTINATION_BYTES_MAX })
            }
            (Role::Export, Some(Target::Destination(to))) => {
                let is_wild = to != "*" && to.contains('*');
                let is_scheme = to.trim_end_matches('/').ends_with(':');
                if to.trim_matches('/').is_empty() || is_wild || is_scheme || to.contains(['?', '#', '@']) {
                    let pattern = "a directory, a URL without credentials or a query string, or *";
                    return invalid("destination", to.split(['?', '#', '@']).next().unwrap_or(to), pattern);
                }
                Ok(())
            }
            (role, _) => invalid(
                "role",
                role.name(),
                "ingest, backend, analyst or viewer with a game or topics, repair with a game, export with a \
                 destination, or operator or monitor alone",
            ),
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = self.role().name();
        match &self.target {
            None => f.write_str(role),
            Some(grant::Target::Game(game)) => write!(f, "{role} on game {game}"),
            Some(grant::Target::Topics(pattern)) => write!(f, "{role} on topics {pattern}"),
            Some(grant::Target::Destination(to)) => write!(f, "{role} to {to}"),
        }
    }
}

impl Subject {
    /// Returns the subject of the given kind and name.
    pub fn new(kind: subject::Kind, name: &str) -> Self {
        Self { kind: kind.into(), name: name.to_owned() }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind() {
            subject::Kind::Unspecified => "subject",
            subject::Kind::User => "user",
            subject::Kind::Key => "key",
            subject::Kind::Game => "game",
        };
        write!(f, "{kind} {}", self.name)
    }
}

impl ApiKeyScope {
    /// Returns the role that the scope gives: on the key's game, or in the cluster. A Kinesis key gets none.
    pub fn role(self) -> Role {
        match self {
            Self::Ingest => Role::Ingest,
            Self::Backend => Role::Backend,
            Self::Analyst => Role::Analyst,
            Self::Operator => Role::Operator,
            Self::Viewer => Role::Viewer,
            Self::Monitor => Role::Monitor,
            Self::Kinesis => Role::Unspecified,
        }
    }

    /// Returns the scope's name in lower case.
    pub fn name(self) -> &'static str {
        if self == Self::Kinesis { "kinesis" } else { self.role().name() }
    }

    /// Returns whether a key with this scope belongs to a game.
    pub fn has_game(self) -> bool {
        self != Self::Kinesis && !self.role().is_cluster_wide()
    }
}

impl ApiKeyRecord {
    /// Returns the role of the key's scope.
    pub fn role(&self) -> Role {
        self.scope().role()
    }
}

#[cfg(test)]
mod tests {
    use super::{grant::Target, *};

    fn grant(role: Role, target: Target) -> Grant {
        Grant { role: role.into(), target: Some(target) }
    }

    #[test]
    fn a_destination_covers_only_paths_below_it() {
        for (prefix, destination, is_permitted) in [
            ("daily", "daily", true),
            ("daily/", "daily/players", true),
            ("daily", "daily2", false),
            ("daily", "daily/../other", false),
            ("s3://lake/a", "s3://lake/a/b", true),
            ("s3://lake", "s3://lakes/a", false),
            ("https://a.example", "https://a.example?token=..", true),
            ("https://a.example", "https://a.example.b.example/", false),
            ("https://a.example", "https://a.example@b.example/", false),
            ("https://a.example", "https://a.example:444/", false),
            ("https://a.example/x", "https://a.example/x/%2E%2e/y", false),
            ("https://a.example/x", "https://a.example/x/a\\..\\..\\y", false),
            ("https://a.example/x", "https://a.example/x/.\t./y", false),
            ("*", "anything", true),
        ] {
            let grant = grant(Role::Export, Target::Destination(prefix.into()));
            assert_eq!(grant.check(), Ok(()));
            assert_eq!(grant.permits(Permission::Export(destination)), is_permitted, "{prefix} {destination}");
        }
    }

    #[test]
    fn a_grant_applies_only_to_its_target() {
        let topics = grant(Role::Analyst, Target::Topics("rpg.*".into()));
        assert!(topics.permits(Permission::Topic("rpg.events", Action::Read)));
        let game = grant(Role::Backend, Target::Game("rpg".into()));
        assert!(game.permits(Permission::Game("rpg", Action::Write)));
        for permission in [
            Permission::Topic("rpg", Action::Read),
            Permission::Topic("rpg.events", Action::Append),
            Permission::Game("rpg.events", Action::Read),
            Permission::Export("rpg"),
            Permission::Game("rpg", Action::Repair),
            Permission::Operate,
        ] {
            assert!(!topics.permits(permission) && !game.permits(permission), "{permission:?}");
            assert!(Grant::operator().permits(permission));
        }
    }

    #[test]
    fn a_role_must_fit_its_target() {
        for invalid in [
            Grant { role: Role::Backend.into(), target: None },
            grant(Role::Operator, Target::Game("rpg".into())),
            grant(Role::Analyst, Target::Game(SYSTEM_GAME.into())),
            grant(Role::Analyst, Target::Topics("a*b".into())),
            grant(Role::Analyst, Target::Destination("daily".into())),
            grant(Role::Repair, Target::Topics("rpg".into())),
            grant(Role::Export, Target::Destination("/".into())),
            grant(Role::Export, Target::Destination("s3://".into())),
            grant(Role::Export, Target::Destination("s3://lake/*".into())),
        ] {
            assert!(invalid.check().is_err(), "{invalid}");
        }
    }
}
