//! The API for game backends: transactions, state, indexes, changes, events and leaderboards, with native values.
//!
//! Every write carries an idempotency key, which is random unless the caller gives one, so the client can retry it on
//! any node until its [deadline](Client::with_deadline).
//!
//! A backend can declare its indexes, leaderboards, entity kinds and tracked families at every start. Declarations need
//! the `backend` role. They are idempotent, so they are retried without a key.
//!
//! ```no_run
//! use galoo_client::{Client, game::json};
//!
//! # async fn example() -> galoo_client::game::Result<()> {
//! let game = Client::connect("10.0.0.1:7400,10.0.0.2:7400").await?.game("arena");
//! let mut trade = game.transaction();
//! trade.player("ann").increment("items", "sword", -1).floor(0).increment("wallet", "gold", 50);
//! trade.player("bob").increment("items", "sword", 1).increment("wallet", "gold", -50).floor(0);
//! trade.player("bob").event("bought", json!({"item": "sword", "price": 50}));
//! trade.commit_with_key("trade-17").await?;
//!
//! if let Some(entry) = game.leaderboard("weekly").rank("ann").await? {
//!     println!("ann has rank {}", entry.rank);
//! }
//! # Ok(())
//! # }
//! ```

mod alias;
mod buffer;
mod changes;
mod declarations;
mod error;
mod event;
mod index;
mod leaderboard;
mod pages;
mod scan;
mod state;
mod subscription;
mod token;
mod transaction;
mod update;
mod value;

use std::{fmt, sync::Arc, time::Duration};

use galoo_proto::data::AppendRequest;
pub use serde_json::json;

pub use self::{
    alias::Aliased,
    buffer::{Buffer, BufferOptions},
    changes::{Change, ChangeBatch, ChangeFilter, ChangeKind, Watch, WatchStart},
    declarations::{
        entity_kinds::EntityKind,
        indexes::{IndexColumn, IndexDefinition, IndexLocation, IndexStatus},
        leaderboards::{LeaderboardDefinition, LeaderboardStatus, Period, ScoreMode},
        property_indexes::PropertyIndexStatus,
    },
    error::{Error, Reason, Rejected, Result},
    event::{Event, StoredEvent},
    index::{IndexEntry, IndexPage, IndexQuery},
    leaderboard::{Entry, LEADERBOARD_PERIOD_ENDED, Leaderboard, Standings},
    scan::{Condition, Events, Scan},
    state::{Cell, Player, Selection},
    subscription::{Cursor, EventFilter, Start, Subscription},
    token::{PlayerToken, TokenOptions},
    transaction::{Committed, Transaction, Write},
    value::{Json, Value},
};
use crate::{Appended, Client, random_key};

/// A handle to one game. Clones are cheap and share the client's connections.
#[derive(Clone)]
pub struct Game {
    client: Client,
    name: Arc<str>,
}

impl Client {
    /// Returns a handle to a game, without checking that the game exists.
    pub fn game(&self, name: &str) -> Game {
        Game { client: self.clone(), name: name.into() }
    }
}

impl fmt::Debug for Game {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Game").field(&self.name).finish()
    }
}

impl Game {
    /// Returns the game's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Stores up to 10,000 events and 4 MiB, once. If one event is invalid, none is stored.
    ///
    /// The batch is not atomic across shards: after [`Error::Rejected`] or [`Error::OutcomeUnknown`], some players'
    /// events may be stored. For a steady flow of events, use a [`Buffer`].
    ///
    /// ```no_run
    /// use galoo_client::game::{Event, json};
    ///
    /// # async fn example(game: galoo_client::game::Game) -> galoo_client::game::Result<()> {
    /// game.append(&[Event::new("ann", "login").with_properties(json!({"level": 3}))]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn append(&self, events: &[Event]) -> Result<Appended> {
        // A new key is a duplicate only of this call's own attempts.
        Ok(Appended { duplicate: false, ..self.append_with_key(events, &random_key()).await? })
    }

    /// Like [`Game::append`], with the caller's idempotency key of 1 to 128 visible ASCII characters. Repeating the
    /// call stores nothing twice while the game remembers the key, by default for a day.
    pub async fn append_with_key(&self, events: &[Event], key: &str) -> Result<Appended> {
        let events = events.iter().cloned().map(Event::into_proto).collect();
        let request = AppendRequest { game: self.name().to_owned(), producer: None, events };
        self.client.append_once(request, key).await.map_err(|error| Error::of_write(error, key))
    }
}

fn owned_names(names: &[impl AsRef<str>]) -> Vec<String> {
    names.iter().map(|name| name.as_ref().to_owned()).collect()
}

/// Converts a protobuf string, which is empty if it is absent.
fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// Converts a duration to milliseconds. It is rounded up, because 0 has a meaning of its own in most fields.
fn millis_rounded_up(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
