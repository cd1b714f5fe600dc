//! A game's quarantined events, which are dead letters in the system game.
//!
//! Each player has a row of its own there, so that a flood spreads over the shards and an erasure removes one row. A
//! dead letter's event type names the game, its time is that of the quarantine, and its properties are a
//! [`QuarantinedEvent`]. Its event id derives from the command that withheld the event, so a retry stores it only once.
//!
//! A replay appends an event under an id that derives from the dead letter, and then deletes the dead letter.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::BoxFuture;
use galoo_proto::{
    GameId, Hlc, Seq, Token,
    admin::ErasedPlace,
    command::{ForgetPlayer, WithheldEvent, command::Body, outcome},
    data::AppendRequest,
    holder::Holder,
    limits::{BATCH_BYTES_MAX, BATCH_EVENTS_MAX},
    meta::ViolationAction,
    topic::{QUARANTINE_ROW_PREFIX, SYSTEM_GAME},
    validate::event_bytes,
    value::{Event, StoredEvent},
};
use galoo_storage::{scan::EventFilter, view::View};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::append::{AppendOptions, check_event};
use crate::{EventChange, NodeError, ObjectKind, Writes, blocking, error::unexpected, ingest::policy::Policy};

/// The size of dead letters at which a page ends.
const PAGE_BYTES: usize = 1 << 20;

/// An event in a game's quarantine, after the ingest rules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuarantinedEvent {
    /// The event's player.
    pub player_id: String,
    /// The event's time in Unix milliseconds.
    pub event_time_ms: i64,
    /// The event's type.
    pub event_type: String,
    /// The event's properties as JSON text.
    pub properties: String,
    /// The violation.
    pub reason: String,
    /// When the event was quarantined, in Unix milliseconds.
    #[serde(skip)]
    pub quarantined_ms: i64,
    /// The id of the dead letter's row, its sequence number and its HLC.
    #[serde(skip)]
    position: (String, u64, u64),
}

impl QuarantinedEvent {
    fn parse(stored: &StoredEvent) -> Result<Self, NodeError> {
        let unreadable = || NodeError::Internal("a quarantined event has an unsupported format".to_owned());
        let letter = stored.event.as_ref().ok_or_else(unreadable)?;
        let parsed: Self = serde_json::from_str(&letter.properties).map_err(|_| unreadable())?;
        let position = (letter.player_id.clone(), stored.seq, stored.ingest_hlc);
        Ok(Self { quarantined_ms: letter.event_time_ms, position, ..parsed })
    }

    /// Returns the event to append, `Some(None)` if its player is now blocked, or `None` if it must stay.
    fn released(&self, policy: &Policy) -> Option<Option<Event>> {
        let (_, seq, hlc) = self.position;
        let event = Event {
            player_id: self.player_id.clone(),
            event_time_ms: self.event_time_ms,
            event_type: self.event_type.clone(),
            properties: self.properties.clone(),
            event_id: format!("quarantine:{hlc:x}:{seq}"),
        };
        if policy.blocks(&event) {
            return Some(None);
        }
        let event = policy.rewrite(&event, &Vec::new()).ok()?.unwrap_or(event);
        let finding = policy.check(&event, Some(self.quarantined_ms));
        let passes = finding.is_none_or(|finding| finding.action == ViolationAction::Warn);
        (passes && check_event(&event).is_ok()).then_some(Some(event))
    }
}

fn letter_type(policy: &Policy) -> String {
    format!("{QUARANTINE_ROW_PREFIX}{}", policy.key)
}

fn row(policy: &Policy, player: &str) -> String {
    format!("{}/{:032x}", letter_type(policy), xxh3_128(player.as_bytes()))
}

/// Returns the dead letter of an event that a shard has withheld.
pub(super) fn dead_letter(policy: &Policy, event: &Event, withheld: &WithheldEvent, reason: &str) -> Event {
    // An event with an id can return at another position of another batch.
    let identity =
        if event.event_id.is_empty() { withheld.ordinal.into() } else { xxh3_128(event.event_id.as_bytes()) };
    let quarantined = QuarantinedEvent {
        player_id: event.player_id.clone(),
        event_time_ms: event.event_time_ms,
        event_type: event.event_type.clone(),
        properties: event.properties.clone(),
        reason: reason.to_owned(),
        ..QuarantinedEvent::default()
    };
    Event {
        player_id: row(policy, &event.player_id),
        event_time_ms: Hlc(withheld.hlc).millis().cast_signed(),
        event_type: letter_type(policy),
        properties: serde_json::to_string(&quarantined).expect("strings and integers are valid JSON"),
        event_id: format!("{:x}/{identity:x}", withheld.hlc),
    }
}

type Letters = Box<dyn Iterator<Item = galoo_storage::Result<StoredEvent>> + Send>;

/// Reads the events that were in a game's quarantine when it was opened. Each player's are in order of arrival.
pub struct QuarantinePages {
    /// `None` after the last page.
    letters: Option<Letters>,
}

impl QuarantinePages {
    /// Returns the next page, which is not empty, or `None` after the last.
    pub async fn next_page(&mut self) -> Result<Option<Vec<QuarantinedEvent>>, NodeError> {
        let Some(mut letters) = self.letters.take() else { return Ok(None) };
        let read = move || {
            let mut page = Vec::new();
            let mut bytes = 0;
            while bytes < PAGE_BYTES && page.len() < BATCH_EVENTS_MAX {
                let Some(stored) = letters.next().transpose()? else { return Ok((page, None)) };
                bytes += stored.event.as_ref().map_or(0, event_bytes);
                page.push(QuarantinedEvent::parse(&stored)?);
            }
            Ok::<_, NodeError>((page, Some(letters)))
        };
        let (page, letters) = blocking(read).await??;
        self.letters = letters;
        Ok(Some(page).filter(|page| !page.is_empty()))
    }
}

impl Writes {
    /// Returns a view of the system game's shard for `token`, or `None` if there is no system game.
    pub(super) async fn system_view(&self, token: Token) -> Result<Option<View>, NodeError> {
        match self.reads.open_views(SYSTEM_GAME, Some(&[token]), &BTreeMap::new()).await {
            Err(NodeError::NotFound(ObjectKind::Game, _)) => Ok(None),
            opened => Ok(opened?.views.pop()),
        }
    }

    /// Appends any number of events that have ids, without an ingest policy. After an error, some may be stored.
    async fn append_all(self: &Arc<Self>, game: &str, events: Vec<Event>) -> Result<(), NodeError> {
        let mut events = events.into_iter().peekable();
        while events.peek().is_some() {
            let mut request = AppendRequest { game: game.to_owned(), ..AppendRequest::default() };
            let mut bytes = 0;
            while bytes < BATCH_BYTES_MAX / 4 && request.events.len() < BATCH_EVENTS_MAX {
                let Some(event) = events.next() else { break };
                bytes += event_bytes(&event);
                request.events.push(event);
            }
            let options = AppendOptions { is_exempt: true, ..AppendOptions::default() };
            for part in self.append_with(request, options).await? {
                part.result?.map_err(|rejection| NodeError::InvalidState(rejection.detail))?;
            }
        }
        Ok(())
    }

    /// Stores dead letters. The future is boxed, because an append awaits it and it appends.
    pub(super) fn store_dead_letters(
        self: Arc<Self>,
        letters: Vec<Event>,
    ) -> BoxFuture<'static, Result<(), NodeError>> {
        Box::pin(async move {
            self.catalog.prepare_quarantine().await?;
            self.append_all(SYSTEM_GAME, letters).await
        })
    }

    /// Starts reading a game's quarantine.
    pub async fn quarantined(&self, game: &str) -> Result<QuarantinePages, NodeError> {
        let Some(policy) = self.latest_policy(game).await? else { return Ok(QuarantinePages { letters: None }) };
        let views = match self.reads.game_views(SYSTEM_GAME).await {
            Err(NodeError::NotFound(ObjectKind::Game, _)) => Vec::new(),
            views => views?,
        };
        let filter = EventFilter { event_types: Some(vec![letter_type(&policy)]), ..EventFilter::default() };
        let letters: Letters =
            Box::new(views.into_iter().flat_map(move |view| view.events_after(Seq(0), filter.clone())));
        Ok(QuarantinePages { letters: Some(letters) })
    }

    /// Returns a player's quarantined events, in order of arrival. The iterator blocks.
    pub(crate) async fn quarantined_of(
        &self,
        game: &str,
        player: &str,
    ) -> Result<impl Iterator<Item = Result<QuarantinedEvent, NodeError>> + use<>, NodeError> {
        let mut letters = None;
        if let Some(row) = self.latest_policy(game).await?.map(|policy| row(&policy, player)) {
            letters = self.system_view(Token::of(&row)).await?.map(|view| (view, EventFilter::player(&row)));
        }
        let letters = letters.into_iter().flat_map(|(view, filter)| view.events_after(Seq(0), filter));
        Ok(letters.map(|stored| QuarantinedEvent::parse(&stored?)))
    }

    /// Appends the quarantined events that the game's policy now accepts, and returns their number. `event_type`
    /// selects events by the type under which they were quarantined.
    ///
    /// # Errors
    /// Some events may be replayed. Within the game's event id window, a repeat does not store them again.
    pub async fn replay_quarantine(self: &Arc<Self>, game: &str, event_type: Option<&str>) -> Result<usize, NodeError> {
        let Some(policy) = self.latest_policy(game).await? else { return Ok(0) };
        let mut pages = self.quarantined(game).await?;
        let mut count = 0;
        while let Some(page) = pages.next_page().await? {
            let mut page = self.still_quarantined(page).await?;
            let mut events = Vec::new();
            page.retain(|letter| {
                let is_selected = event_type.is_none_or(|selected| selected == letter.event_type);
                let Some(released) = is_selected.then(|| letter.released(&policy)).flatten() else { return false };
                events.extend(released);
                true
            });
            count += events.len();
            self.append_all(game, events).await?;
            self.delete_dead_letters(&page).await?;
        }
        Ok(count)
    }

    /// Returns the events that have not been erased, replayed or purged since their page's snapshot.
    async fn still_quarantined(&self, page: Vec<QuarantinedEvent>) -> Result<Vec<QuarantinedEvent>, NodeError> {
        let views = self.reads.game_views(SYSTEM_GAME).await?;
        let filter = move || -> galoo_storage::Result<_> {
            let mut left = Vec::new();
            for view in views {
                let own = || page.iter().filter(|letter| view.range().contains(Token::of(&letter.position.0)));
                let is_stored = view.has_events(&own().map(|letter| Seq(letter.position.1)).collect::<Vec<_>>())?;
                left.extend(own().zip(is_stored).filter(|(_, is_stored)| *is_stored).map(|(letter, _)| letter.clone()));
            }
            Ok(left)
        };
        Ok(blocking(filter).await??)
    }

    /// Deletes a game's quarantined events, or those of one type. Returns their number.
    pub async fn purge_quarantine(self: &Arc<Self>, game: &str, event_type: Option<&str>) -> Result<usize, NodeError> {
        let mut pages = self.quarantined(game).await?;
        let mut count = 0;
        while let Some(mut page) = pages.next_page().await? {
            page.retain(|letter| event_type.is_none_or(|selected| selected == letter.event_type));
            count += page.len();
            self.delete_dead_letters(&page).await?;
        }
        Ok(count)
    }

    async fn delete_dead_letters(self: &Arc<Self>, letters: &[QuarantinedEvent]) -> Result<(), NodeError> {
        if letters.is_empty() {
            return Ok(());
        }
        let mut changes = Vec::new();
        for QuarantinedEvent { position: (row, seq, _), .. } in letters {
            changes.push(EventChange::new(row, Seq(*seq), None));
        }
        let id = GameId(self.dispatcher.game(SYSTEM_GAME).await?.record.id);
        self.correct_events(SYSTEM_GAME, id, changes).await.failure.map_or(Ok(()), Err)
    }

    /// Erases a player's quarantined events, and returns the entries for the receipt of the player's erasure.
    pub async fn erase_quarantined(self: &Arc<Self>, game: &str, player: &str) -> Vec<ErasedPlace> {
        let routed = self.local.router().game(game).cloned();
        let Some(policy) = routed.and_then(|routed| self.policy_of(&routed.record)) else { return Vec::new() };
        let mut entries = vec![match self.forget_row(row(&policy, player)).await {
            Ok(count) => ErasedPlace { count: Some(count), ..Holder::Quarantine.standard_entry() },
            Err(error) => {
                Holder::Quarantine.incomplete_entry("", format!("not confirmed: {error}; repeat the erasure"))
            }
        }];
        if policy.blocks(&Event { player_id: player.to_owned(), ..Event::default() }) {
            entries.push(Holder::IngestRules.standard_entry());
        }
        entries
    }

    /// Erases a row of the system game, and returns its number of events. A row without any is erased too, because the
    /// files and the backups may still hold replayed ones.
    async fn forget_row(self: &Arc<Self>, row: String) -> Result<u64, NodeError> {
        let token = Token::of(&row);
        let Some(view) = self.system_view(token).await? else { return Ok(0) };
        let counted = row.clone();
        let count = blocking(move || view.count_events(&counted)).await??;

        let forget = Body::ForgetPlayer(ForgetPlayer { range: None, player_id: row.clone(), ..Default::default() });
        let (shard, outcome) = self.propose_for(SYSTEM_GAME, token, forget).await?;
        let Some(outcome::Result::PlayerForgotten(forgotten)) = &outcome.result else {
            return Err(unexpected(shard, &outcome));
        };
        match self.backups.erase_in_backups(SYSTEM_GAME, &row, forgotten.hlc).await {
            Some(entry) if entry.incomplete => Err(NodeError::InvalidState("a restore could undo it".to_owned())),
            _ => Ok(count),
        }
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::meta::IngestPolicy;

    use super::*;

    #[test]
    fn the_stored_form_is_stable() {
        let policy = Policy::compile("g", &IngestPolicy { id: 1, ..IngestPolicy::default() });
        let properties = r#"{"a":1.0}"#.to_owned();
        let event = Event { player_id: "p".into(), event_type: "e".into(), properties, ..Event::default() };
        let withheld = WithheldEvent { ordinal: 2, hlc: Hlc::from_millis(3).0, ..WithheldEvent::default() };
        let letter = dead_letter(&policy, &event, &withheld, "r");
        assert_eq!(
            (&*letter.event_type, &*letter.event_id, letter.event_time_ms),
            ("quarantine/0000000000000001/g", "30000/2", 3)
        );
        assert_eq!(
            letter.properties,
            r#"{"player_id":"p","event_time_ms":0,"event_type":"e","properties":"{\"a\":1.0}","reason":"r"}"#
        );
        let parsed = QuarantinedEvent::parse(&StoredEvent { event: Some(letter), ..StoredEvent::default() }).unwrap();
        assert_eq!((parsed.properties, parsed.quarantined_ms), (event.properties, 3));
    }
}
