//! The statements about a game's event types, ingest rules, ingest settings and quarantine.

use galoo_node::NodeError;
use galoo_pgtypes::sqlstate;
use galoo_proto::meta::{EventType, IngestPolicy, IngestRule, IngestSettings, ViolationAction};

use crate::{Shared, SqlError, backend::sql_error, session::Identity};

/// A parsed statement about a game's ingest policy or quarantine.
#[derive(Clone, Debug, PartialEq)]
pub struct IngestChange(pub(crate) Action);

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    CreateType(EventType, IfExists),
    CreateRule(IngestRule, IfExists),
    DropType {
        name: String,
        is_conditional: bool,
    },
    DropRule {
        name: String,
        is_conditional: bool,
    },
    Set(Vec<Setting>),
    /// With the event type to select.
    Replay(Option<String>),
    Purge(Option<String>),
}

/// The behaviour of `CREATE` if the name is in use.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum IfExists {
    Fail,
    Keep,
    Replace,
}

/// One assignment of `ALTER INGEST`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Setting {
    OnViolation(ViolationAction),
    OnUnknownType(ViolationAction),
    OnBadTime(ViolationAction),
    TimeMinMs(Option<i64>),
    PastMsMax(Option<u64>),
    FutureMsMax(Option<u64>),
    GeoIp(bool),
}

impl Setting {
    fn apply(self, settings: &mut IngestSettings) {
        match self {
            Self::OnViolation(action) => settings.set_on_violation(action),
            Self::OnUnknownType(action) => settings.set_on_unknown_type(action),
            Self::OnBadTime(action) => settings.set_on_bad_time(action),
            Self::TimeMinMs(time_ms) => settings.time_min_ms = time_ms,
            Self::PastMsMax(past_ms) => settings.past_ms_max = past_ms,
            Self::FutureMsMax(future_ms) => settings.future_ms_max = future_ms,
            Self::GeoIp(is_on) => settings.geoip = is_on,
        }
    }
}

/// The definitions of one kind in a policy, which are sorted by name.
struct Definitions<'p, T> {
    all: &'p mut Vec<T>,
    noun: &'static str,
    name_of: fn(&T) -> &String,
}

impl<T: Clone> Definitions<'_, T> {
    fn position(&self, name: &str) -> Result<usize, usize> {
        self.all.binary_search_by(|existing| (self.name_of)(existing).as_str().cmp(name))
    }

    fn create(self, new: &T, if_exists: IfExists) -> Result<(), NodeError> {
        let name = (self.name_of)(new);
        match (self.position(name), if_exists) {
            (Err(index), _) => self.all.insert(index, new.clone()),
            (Ok(index), IfExists::Replace) => self.all[index] = new.clone(),
            (Ok(_), IfExists::Keep) => {}
            (Ok(_), IfExists::Fail) => {
                return Err(NodeError::ObjectExists(format!("{} {name:?} already exists", self.noun)));
            }
        }
        Ok(())
    }

    fn remove(self, name: &str, is_conditional: bool) -> Result<(), NodeError> {
        if let Ok(index) = self.position(name) {
            self.all.remove(index);
        } else if !is_conditional {
            return Err(NodeError::ObjectMissing(format!("{} {name:?} does not exist", self.noun)));
        }
        Ok(())
    }
}

fn event_types(policy: &mut IngestPolicy) -> Definitions<'_, EventType> {
    Definitions { all: &mut policy.event_types, noun: "event type", name_of: |declared: &EventType| &declared.name }
}

fn rules(policy: &mut IngestPolicy) -> Definitions<'_, IngestRule> {
    Definitions { all: &mut policy.rules, noun: "ingest rule", name_of: |rule: &IngestRule| &rule.name }
}

impl IngestChange {
    /// Returns the command tag, without a count.
    pub(crate) fn tag(&self) -> &'static str {
        match self.0 {
            Action::CreateType(..) => "CREATE EVENT TYPE",
            Action::CreateRule(..) => "CREATE INGEST RULE",
            Action::DropType { .. } => "DROP EVENT TYPE",
            Action::DropRule { .. } => "DROP INGEST RULE",
            Action::Set(_) => "ALTER INGEST",
            Action::Replay(_) => "REPLAY QUARANTINE",
            Action::Purge(_) => "PURGE QUARANTINE",
        }
    }

    /// Returns the detail of the audit entry. It omits the body of a definition, which may name players.
    pub(crate) fn audit_detail(&self) -> String {
        match &self.0 {
            Action::CreateType(EventType { name, .. }, _)
            | Action::CreateRule(IngestRule { name, .. }, _)
            | Action::DropType { name, .. }
            | Action::DropRule { name, .. }
            | Action::Replay(Some(name))
            | Action::Purge(Some(name)) => format!("{} {name:?}", self.tag()),
            Action::Set(settings) => format!("{} {settings:?}", self.tag()),
            Action::Replay(None) | Action::Purge(None) => self.tag().to_owned(),
        }
    }

    fn apply(&self, policy: &mut IngestPolicy) -> Result<(), NodeError> {
        match &self.0 {
            Action::CreateType(declared, if_exists) => event_types(policy).create(declared, *if_exists),
            Action::CreateRule(rule, if_exists) => rules(policy).create(rule, *if_exists),
            Action::DropType { name, is_conditional } => event_types(policy).remove(name, *is_conditional),
            Action::DropRule { name, is_conditional } => rules(policy).remove(name, *is_conditional),
            Action::Set(settings) => {
                settings.iter().for_each(|setting| setting.apply(policy.settings.get_or_insert_default()));
                Ok(())
            }
            Action::Replay(_) | Action::Purge(_) => Ok(()),
        }
    }

    /// Executes the statement on the session's game, and returns its command tag.
    pub(crate) async fn run(&self, shared: &Shared, identity: &Identity) -> Result<String, SqlError> {
        let tag = self.tag();
        let game = identity.database.as_str();
        let Some(node) = shared.backend.node().filter(|_| identity.is_game) else {
            let message = format!("{tag} needs a game, and database {game:?} is not one");
            return Err(
                SqlError::new(sqlstate::INVALID_CATALOG_NAME, message).with_hint("connect to the game's database")
            );
        };
        let count = match &self.0 {
            Action::Replay(event_type) => node.writes().replay_quarantine(game, event_type.as_deref()).await.map(Some),
            Action::Purge(event_type) => node.writes().purge_quarantine(game, event_type.as_deref()).await.map(Some),
            _ => {
                let change = |policy: &mut IngestPolicy| self.apply(policy);
                node.catalog().change_ingest_policy(game, &change).await.map(|()| None)
            }
        };
        match count {
            Ok(Some(count)) => Ok(format!("{tag} {count}")),
            Ok(None) => Ok(tag.to_owned()),
            Err(NodeError::ObjectExists(message)) => Err(SqlError::new(sqlstate::DUPLICATE_OBJECT, message)),
            Err(NodeError::ObjectMissing(message)) => Err(SqlError::new(sqlstate::UNDEFINED_OBJECT, message)),
            Err(error) => Err(sql_error(&error)),
        }
    }
}
