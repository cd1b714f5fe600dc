//! Resumable subscriptions to a game's events (P6, ordered).

use std::{collections::BTreeMap, fmt, str::FromStr};

use galoo_proto::data::{ScanResponse, ShardPosition, TailRequest};

use super::{
    Error, Game, Result, StoredEvent, owned_names,
    pages::{Open, Pages, Request},
};

/// A position in a game's events. Persist its text and parse it to resume. It stays valid across splits and nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The last delivered sequence number of each shard.
    positions: BTreeMap<u64, u64>,
}

impl Cursor {
    fn advance(&mut self, shard: u64, seq: u64) {
        let position = self.positions.entry(shard).or_default();
        *position = seq.max(*position);
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let positions: Vec<_> = self.positions.iter().map(|(shard, seq)| format!("s{shard}:{seq}")).collect();
        f.write_str(&positions.join(","))
    }
}

impl FromStr for Cursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let position = |text: &str| -> Option<(u64, u64)> {
            let (shard, seq) = text.strip_prefix('s')?.split_once(':')?;
            Some((shard.parse().ok()?, seq.parse().ok()?))
        };
        match text.split(',').map(position).collect() {
            Some(positions) => Ok(Self { positions }),
            None => Err(Error::Invalid("the cursor is invalid; expected positions such as s3:120,s4:7".to_owned())),
        }
    }
}

/// The first event of a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// The oldest stored event.
    Beginning,
    /// The next event that is stored.
    Now,
    /// The event after a cursor of an earlier subscription.
    After(Cursor),
}

/// Selects the events of a subscription. The default selects all. Resume a cursor only with its own filter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "a filter does nothing until it is passed to a subscription"]
pub struct EventFilter {
    player_ids: Option<Vec<String>>,
    event_types: Option<Vec<String>>,
}

impl EventFilter {
    /// Selects only the events of 1 to 1,000 players.
    pub fn players(self, player_ids: &[impl AsRef<str>]) -> Self {
        Self { player_ids: Some(owned_names(player_ids)), ..self }
    }

    /// Selects only the events of 1 to 1,000 types.
    pub fn event_types(self, event_types: &[impl AsRef<str>]) -> Self {
        Self { event_types: Some(owned_names(event_types)), ..self }
    }
}

/// Converts one list of a filter for a request. An empty list is an error, because it would select everything there.
pub(super) fn filter_list(field: &str, names: Option<Vec<String>>) -> Result<Vec<String>> {
    if names.as_ref().is_some_and(Vec::is_empty) {
        return Err(Error::Invalid(format!("the filter's list of {field} is empty; omit it to select all")));
    }
    Ok(names.unwrap_or_default())
}

/// Follows a game's events, in commit order within each shard. It reconnects to any node without losing or repeating an
/// event. Drop it to close it.
///
/// ```no_run
/// use galoo_client::game::Start;
///
/// # async fn example(game: galoo_client::game::Game, saved: &str) -> galoo_client::game::Result<()> {
/// let mut subscription = game.subscribe(Start::After(saved.parse()?)).await?;
/// loop {
///     for event in subscription.next_batch().await? {
///         println!("{} {}", event.player_id, event.event_type);
///     }
///     println!("resume after {}", subscription.cursor());
/// }
/// # }
/// ```
pub struct Subscription {
    /// The request without its positions, which are in `cursor`.
    request: TailRequest,
    pages: Pages<ScanResponse>,
    cursor: Cursor,
}

impl Game {
    /// Subscribes to the game's events. With [`Start::Now`], every event that is written after this call returns is
    /// delivered.
    pub async fn subscribe(&self, start: Start) -> Result<Subscription> {
        self.subscribe_filtered(start, EventFilter::default()).await
    }

    /// Like [`Game::subscribe`], for the events of some players or types. The node applies the filter.
    pub async fn subscribe_filtered(&self, start: Start, filter: EventFilter) -> Result<Subscription> {
        let request = TailRequest {
            game: self.name().to_owned(),
            from_start: start != Start::Now,
            player_ids: filter_list("players", filter.player_ids)?,
            event_types: filter_list("event types", filter.event_types)?,
            ..Default::default()
        };
        let cursor = match start {
            Start::After(cursor) => cursor,
            Start::Beginning | Start::Now => Cursor { positions: BTreeMap::new() },
        };
        let mut subscription = Subscription { request, pages: Pages::new(&self.client), cursor };
        // The first page has the position of every shard and no events.
        if !subscription.next_page().await?.is_empty() {
            return Err(crate::Error::Malformed("Tail did not start with its positions").into());
        }
        // From now on, only a new shard has no position, and none of its events may be skipped.
        subscription.request.from_start = true;
        Ok(subscription)
    }
}

impl Subscription {
    /// Waits for the next events, of which there are at most 1,000. Cancelling the future loses no event.
    ///
    /// Fails if no node has served the subscription until the client's deadline. Call it again to keep trying.
    pub async fn next_batch(&mut self) -> Result<Vec<StoredEvent>> {
        loop {
            let events = self.next_page().await?;
            if !events.is_empty() {
                return Ok(events);
            }
        }
    }

    /// Returns the position after the last batch.
    pub fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    async fn next_page(&mut self) -> Result<Vec<StoredEvent>> {
        let request = &self.request;
        let cursor = &self.cursor;
        let page = self.pages.next(|client| Open::events(client, resumed(request, cursor))).await?.unwrap_or_default();
        for position in &page.positions {
            self.cursor.advance(position.shard, position.seq);
        }
        for event in &page.events {
            self.cursor.advance(event.shard, event.seq);
        }
        Ok(page.events.into_iter().map(StoredEvent::from_proto).collect())
    }
}

fn resumed(request: &TailRequest, cursor: &Cursor) -> Request {
    let after = cursor.positions.iter().map(|(&shard, &seq)| ShardPosition { shard, seq }).collect();
    Request::Tail(TailRequest { after, ..request.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_survives_as_text_and_never_moves_back() {
        let mut cursor: Cursor = "s3:120,s4:0".parse().expect("valid");
        cursor.advance(3, 100);
        cursor.advance(12, 7);
        assert_eq!(cursor.to_string(), "s3:120,s4:0,s12:7");
        for text in ["", "s3", "3:1", "s3:-1", "s3:1,"] {
            assert!(text.parse::<Cursor>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn an_empty_list_does_not_select_everything() {
        assert_eq!(filter_list("players", None).expect("all players"), Vec::<String>::new());
        assert_eq!(filter_list("players", Some(Vec::new())).expect_err("empty").code(), "invalid_argument");
    }
}
