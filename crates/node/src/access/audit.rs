//! The audit log of a node that has certificates: administrative actions, erasures and failed logins.
//!
//! An entry is logged at once under the target `audit`, and stored as an event of the system game's row [`ROW`], so it
//! is replicated and expires with that game's events. A bounded queue holds entries while the cluster is unavailable.
//!
//! ```text
//! event type    audit.v1
//! properties    {"node":1,"principal":"…","protocol":"…","address":"…","action":"…","game":"…","detail":"…","outcome":"…"}
//! ```

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use galoo_auth::{ApiKeyHash, SIGNATURE_DIGITS};
use galoo_proto::{Seq, Token, access::PLAYER_TOKEN_PREFIX, data::AppendRequest, topic::SYSTEM_GAME, value::Event};
use galoo_storage::{
    engine::Direction,
    scan::{Column, EventFilter},
};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};
use tracing::{debug, info};

use super::Client;
use crate::{Access, Node, NodeError, ObjectKind, blocking};

const ROW: &str = "audit";
const EVENT_TYPE: &str = "audit.v1";
/// Maximum entries that wait to be stored. Failed logins may take half of it.
const QUEUED_MAX: usize = 4_096;
/// Maximum entries per append and per page.
const BATCH_MAX: usize = 256;
/// Maximum length of an entry's text fields.
const FIELD_BYTES_MAX: usize = 1_024;
/// How long an operation waits for its entry to be stored before it responds.
const STORE_WAIT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum failed logins that a node records per second, so that anonymous clients cannot fill its disk.
const FAILED_LOGINS_PER_SECOND_MAX: u32 = 20;

/// An entry of the audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditEntry {
    /// When the action ended, in Unix milliseconds.
    #[serde(skip)]
    pub time_ms: i64,
    /// The id of the node that received the request.
    pub node: u64,
    /// The client, as [`super::Principal`] displays it.
    pub principal: String,
    /// The protocol of the request.
    pub protocol: String,
    /// The client's IP address.
    pub address: String,
    /// The operation in snake case, such as `drop_game`.
    pub action: String,
    /// The affected game, or empty.
    pub game: String,
    /// The operation's other arguments. Never a secret or the id of an erased player.
    pub detail: String,
    /// `ok`, `denied`, `failed`, or `unknown` if the operation may have taken effect.
    pub outcome: String,
}

/// Returns a word, or a placeholder if it is the secret of an API key or the signature of a player token.
fn without_secret(word: &str) -> &str {
    if ApiKeyHash::of(word).is_some() {
        "gk_…"
    } else if word.strip_prefix(PLAYER_TOKEN_PREFIX).is_some_and(|digits| digits.len() == SIGNATURE_DIGITS) {
        "gp_…"
    } else {
        word
    }
}

/// Truncates a client's text, and hides a secret that was passed in place of a name.
fn field(text: &str) -> String {
    let ends_word = |char: char| !char.is_ascii_alphanumeric() && char != '_';
    let mut shown = String::new();
    for piece in text.split_inclusive(ends_word) {
        let word = piece.trim_end_matches(ends_word);
        shown.extend([without_secret(word), &piece[word.len()..]]);
        if shown.len() >= FIELD_BYTES_MAX {
            break;
        }
    }
    shown[..shown.floor_char_boundary(FIELD_BYTES_MAX)].to_owned()
}

impl AuditEntry {
    /// Describes an operation of `client` that ended with `code`.
    pub fn new(client: &Client, action: &str, game: &str, detail: &str, code: tonic::Code) -> Self {
        use tonic::Code;
        let outcome = match code {
            Code::Ok => "ok",
            Code::PermissionDenied | Code::Unauthenticated => "denied",
            Code::Unknown | Code::Cancelled | Code::DeadlineExceeded => "unknown",
            _ => "failed",
        };
        Self {
            principal: client.principal.to_string(),
            protocol: client.protocol.to_owned(),
            address: client.ip.to_string(),
            action: field(action),
            game: field(game),
            detail: field(detail),
            outcome: outcome.to_owned(),
            ..Self::default()
        }
    }

    /// Returns the `detail` that stands for a player: the token, which is a hash of the id.
    pub fn player(player_id: &str) -> String {
        format!("player token {:016x}", Token::of(player_id).0)
    }

    pub(super) fn failed_login(protocol: &str, ip: IpAddr, principal: String) -> Self {
        let protocol = protocol.to_owned();
        let address = ip.to_string();
        Self {
            principal,
            protocol,
            address,
            action: "login".to_owned(),
            outcome: "denied".to_owned(),
            ..Self::default()
        }
    }
}

type Queued = (Event, oneshot::Sender<()>);

/// The entries that have not been stored yet.
pub(crate) struct AuditQueue {
    sender: mpsc::Sender<Queued>,
    receiver: tokio::sync::Mutex<mpsc::Receiver<Queued>>,
    /// The start of the current second, and the failed logins since then.
    failed_logins: Mutex<(Instant, u32)>,
}

impl Default for AuditQueue {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(QUEUED_MAX);
        Self { sender, receiver: receiver.into(), failed_logins: Mutex::new((Instant::now(), 0)) }
    }
}

fn event(entry: &AuditEntry, time_ms: i64) -> Event {
    Event {
        player_id: ROW.to_owned(),
        event_time_ms: time_ms,
        event_type: EVENT_TYPE.to_owned(),
        properties: serde_json::to_string(entry).expect("an entry is valid JSON"),
        // Makes the retries of the append idempotent.
        event_id: format!("{:032x}", rand::random::<u128>()),
    }
}

pub(super) fn count_dropped() {
    metrics::counter!("galoo_audit_entries_dropped_total").increment(1);
}

impl Access {
    /// Records an entry, and waits up to two seconds until it is stored. Does nothing on a node without certificates.
    pub async fn audit(&self, entry: AuditEntry) {
        // Any user can cause denials, so they share the limit of failed logins.
        if entry.outcome == "denied" {
            return self.audit_denial(entry);
        }
        if let Some(stored) = self.enqueue_audit(entry) {
            // The entry stays in the queue after a timeout.
            let _ = tokio::time::timeout(STORE_WAIT, stored).await;
        }
    }

    pub(super) fn audit_failed_login(&self, entry: AuditEntry) {
        metrics::counter!("galoo_login_failures_total").increment(1);
        self.audit_denial(entry);
    }

    fn audit_denial(&self, entry: AuditEntry) {
        if self.local.config().security.certificates().is_none() {
            return;
        }
        let queue = &self.audit;
        let mut second = queue.failed_logins.lock().expect("audit lock poisoned");
        if second.0.elapsed() >= Duration::from_secs(1) {
            *second = (Instant::now(), 0);
        }
        second.1 = second.1.saturating_add(1);
        if second.1 > FAILED_LOGINS_PER_SECOND_MAX || queue.sender.capacity() < QUEUED_MAX / 2 {
            return count_dropped();
        }
        self.enqueue_audit(entry);
    }

    pub(super) fn enqueue_audit(&self, entry: AuditEntry) -> Option<oneshot::Receiver<()>> {
        self.local.config().security.certificates()?;
        let entry = AuditEntry { node: self.local.identity().node().0, ..entry };
        let AuditEntry { principal, protocol, address, action, game, detail, outcome, .. } = &entry;
        info!(target: "audit", principal, protocol, address, action, game, detail, outcome, "audit");
        let event = event(&entry, self.clock.cluster_time_ms().cast_signed());
        let (stored, waiting) = oneshot::channel();
        self.audit.sender.try_send((event, stored)).map(|()| waiting).map_err(|_| count_dropped()).ok()
    }

    /// Stores entries again that were read from a system game which a restore has replaced.
    pub async fn copy_audit(self: &Arc<Self>, entries: &[AuditEntry]) -> Result<(), NodeError> {
        for batch in entries.chunks(BATCH_MAX) {
            if !self.store_audit(batch.iter().map(|entry| event(entry, entry.time_ms)).collect()).await? {
                return Err(NodeError::Internal("the system game did not store the entries".to_owned()));
            }
        }
        Ok(())
    }

    async fn store_audit(self: &Arc<Self>, events: Vec<Event>) -> Result<bool, NodeError> {
        self.catalog.ensure_system_game().await?;
        let parts = self.writes.append(AppendRequest { game: SYSTEM_GAME.to_owned(), producer: None, events }).await?;
        Ok(parts.iter().all(|part| matches!(part.result, Ok(Ok(_)))))
    }
}

/// Stores queued entries until `stopped` becomes true.
pub(crate) async fn run(access: Arc<Access>, mut stopped: watch::Receiver<bool>) {
    let store = async {
        let (mut queue, mut batch) = (access.audit.receiver.lock().await, Vec::new());
        while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
            loop {
                match access.store_audit(batch.iter().map(|(event, _)| event.clone()).collect()).await {
                    Ok(true) => break,
                    // Only a wrong clock makes an entry invalid, and a retry would block all later ones.
                    Err(NodeError::Invalid(_)) => break batch.iter().for_each(|_| count_dropped()),
                    failure => debug!(?failure, "cannot store audit entries; retrying"),
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
            // Dropping the senders wakes the operations that wait.
            batch.clear();
        }
    };
    tokio::select! {
        () = store => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

/// Reads the audit log in time order.
pub struct AuditPages {
    node: Arc<Node>,
    after: Option<(i64, Seq)>,
    is_done: bool,
}

impl AuditPages {
    /// Starts at the oldest entry.
    pub fn new(node: Arc<Node>) -> Self {
        Self { node, after: None, is_done: false }
    }

    /// Returns the next page of up to 256 entries, or `None` after the last.
    pub async fn next_page(&mut self) -> Result<Option<Vec<AuditEntry>>, NodeError> {
        if self.is_done {
            return Ok(None);
        }
        let views = match self.node.reads().game_views(SYSTEM_GAME).await {
            Err(NodeError::NotFound(ObjectKind::Game, _)) => return Ok(None),
            views => views?,
        };
        let view = views.into_iter().find(|view| view.range().contains(Token::of(ROW)));
        let view = view.ok_or_else(|| NodeError::Internal("no shard holds the audit log".to_owned()))?;
        let after = self.after;
        let read = move || {
            view.player_page(&EventFilter::player(ROW), &Column::event(None), Direction::Forward, after, BATCH_MAX)
        };
        let page = blocking(read).await??;
        self.is_done = !page.more;
        let mut entries = Vec::new();
        for (seq, event) in page.events.into_iter().filter_map(|stored| Some((stored.seq, stored.event?))) {
            let entry = serde_json::from_str(&event.properties).ok().filter(|_| event.event_type == EVENT_TYPE);
            let entry =
                entry.ok_or_else(|| NodeError::Internal("an audit entry has an unsupported format".to_owned()))?;
            entries.push(AuditEntry { time_ms: event.event_time_ms, ..entry });
            self.after = Some((event.event_time_ms, Seq(seq)));
        }
        Ok(Some(entries))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Principal, *};

    #[test]
    fn secrets_are_hidden() {
        let digits = "0".repeat(64);
        assert_eq!(field(&format!("gk_{digits}, gp_{digits}.CAE, gp_scores")), "gk_…, gp_….CAE, gp_scores");
    }

    #[test]
    fn the_stored_form_is_stable() {
        let client = Client { principal: Principal::Key("k".into()), protocol: "grpc", ip: [10, 0, 0, 1].into() };
        let entry = AuditEntry { node: 1, ..AuditEntry::new(&client, "drop_game", "rpg", "", tonic::Code::Ok) };
        let stored = r#"{"node":1,"principal":"key k","protocol":"grpc","address":"10.0.0.1","action":"drop_game","game":"rpg","detail":"","outcome":"ok"}"#;
        assert_eq!(serde_json::to_string(&entry).unwrap(), stored);
        assert_eq!(serde_json::from_str::<AuditEntry>(stored).unwrap(), entry);
    }
}
