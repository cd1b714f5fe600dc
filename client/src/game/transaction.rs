//! Builds and commits transactions.

use std::{ops::RangeInclusive, time::Duration};

use galoo_proto::{
    data::TransactRequest,
    value::{IntRange, ListAppend, Mutation, Null, PlayerWrite, Precondition, mutation::Change, precondition::Test},
};

use super::{Error, Event, Game, Json, Result, Value, millis_rounded_up};
use crate::{keyed::checked_key, random_key};

const NULL: i32 = Null::Null as i32;

/// Changes to up to 256 players that are applied all or nothing. Nothing is sent before the commit.
///
/// All preconditions see the state before the transaction, and mutations apply in order. After
/// [`Error::OutcomeUnknown`], commit a clone with the error's key.
///
/// ```no_run
/// use galoo_client::game::{Error, json};
///
/// # async fn example(game: galoo_client::game::Game) -> galoo_client::game::Result<()> {
/// let mut purchase = game.transaction();
/// // The gold leaves the game and the sword enters it.
/// purchase.sink().source();
/// purchase.player("ann").increment("wallet", "gold", -50).floor(0).increment("items", "sword", 1);
/// purchase.player("ann").event("purchase", json!({"item": "sword"}));
/// match purchase.commit_with_key("order-17").await {
///     Ok(committed) => println!("gold left: {:?}", committed.results[0][0]),
///     Err(Error::Rejected(rejected)) => println!("not bought: {}", rejected.message),
///     Err(error) => return Err(error),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct Transaction {
    game: Game,
    pub(super) writes: Vec<Write>,
    source: bool,
    sink: bool,
    sources: Vec<String>,
    sinks: Vec<String>,
}

/// The result of a committed transaction.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Committed {
    /// The version of every cell that the transaction wrote.
    pub version: u64,
    /// For each call of [`Transaction::player`], the cell's value after each mutation. A delete or a merge patch
    /// gives null.
    pub results: Vec<Vec<Value>>,
    /// Whether the caller's idempotency key was used before, so that this is its first result.
    pub duplicate: bool,
}

impl Game {
    /// Starts an empty transaction.
    pub fn transaction(&self) -> Transaction {
        Transaction {
            game: self.clone(),
            writes: Vec::new(),
            source: false,
            sink: false,
            sources: Vec::new(),
            sinks: Vec::new(),
        }
    }
}

impl Transaction {
    /// Adds a write to a player. A transaction has at most 2,048 writes, and a player may have several.
    pub fn player(&mut self, player_id: &str) -> &mut Write {
        let index = self.writes.len();
        self.writes.push(Write::new(player_id));
        &mut self.writes[index]
    }

    /// Allows the transaction to increase conserved sums.
    pub fn source(&mut self) -> &mut Self {
        self.source = true;
        self
    }

    /// Allows the transaction to decrease conserved sums.
    pub fn sink(&mut self) -> &mut Self {
        self.sink = true;
        self
    }

    /// Instead of [`Self::source`], allows only the sums of one invariant to increase. Each further call adds another
    /// invariant.
    pub fn source_of(&mut self, invariant: &str) -> &mut Self {
        self.sources.push(invariant.to_owned());
        self
    }

    /// Instead of [`Self::sink`], allows only the sums of one invariant to decrease. Each further call adds another
    /// invariant.
    pub fn sink_of(&mut self, invariant: &str) -> &mut Self {
        self.sinks.push(invariant.to_owned());
        self
    }

    /// Commits the transaction once, under a random idempotency key.
    pub async fn commit(self) -> Result<Committed> {
        // A new key is a duplicate only of this call's own attempts.
        match self.commit_with_key(&random_key()).await {
            Ok(committed) => Ok(Committed { duplicate: false, ..committed }),
            Err(Error::Rejected(mut rejected)) => {
                rejected.duplicate = false;
                Err(Error::Rejected(rejected))
            }
            Err(error) => Err(error),
        }
    }

    /// Commits the transaction under an idempotency key of 1 to 128 visible ASCII characters.
    ///
    /// While the game remembers the key, by default for a day, a repeat with the same key and the same players in any
    /// order returns the first result, even if that is a rejection.
    pub async fn commit_with_key(self, key: &str) -> Result<Committed> {
        checked_key(key)?;
        let Self { game, writes, source, sink, sources, sinks } = self;
        let writes = writes.into_iter().map(Write::into_proto).collect::<Result<Vec<_>>>()?;
        let puts: Vec<_> = writes.iter().map(put_values).collect();
        let request = TransactRequest {
            game: game.name().to_owned(),
            writes,
            idempotency_key: key.to_owned(),
            source,
            sink,
            sources,
            sinks,
            omit_put_values: true,
            is_maintenance: false,
        };
        let outcome = game.client.transact(request).await.map_err(|error| Error::of_write(error, key))?;
        let committed = outcome.map_err(Error::rejected)?;

        // The response does not repeat the values of puts, so they come from the request.
        let mut results: Vec<Vec<Value>> = Vec::new();
        for (returned, puts) in committed.results.into_iter().zip(puts) {
            let values = returned.values.into_iter().zip(puts);
            results.push(values.map(|(value, put)| put.unwrap_or_else(|| Value::from_proto(value))).collect());
        }
        Ok(Committed { version: committed.version, results, duplicate: committed.duplicate })
    }
}

/// Returns the value of each mutation that is a put.
fn put_values(write: &PlayerWrite) -> Vec<Option<Value>> {
    let put_value = |mutation: &Mutation| match &mutation.change {
        Some(Change::Put(value)) => Some(Value::from_proto(value.clone())),
        _ => None,
    };
    write.mutations.iter().map(put_value).collect()
}

/// One player's preconditions, mutations and events in a [`Transaction`].
///
/// [`floor`](Self::floor), [`ceiling`](Self::ceiling), [`clamp`](Self::clamp), [`keep`](Self::keep),
/// [`ttl`](Self::ttl), [`expires_at_ms`](Self::expires_at_ms) and [`keep_expiry`](Self::keep_expiry) modify the
/// preceding mutation. If they do not fit it, the commit fails. By default, every mutation replaces the cell's expiry.
#[derive(Clone, Debug)]
pub struct Write {
    pub(super) write: PlayerWrite,
    /// Describes a modifier that did not follow a suitable mutation.
    misuse: Option<&'static str>,
}

impl Write {
    pub(super) fn new(player_id: &str) -> Self {
        Self { write: PlayerWrite { player_id: player_id.to_owned(), ..Default::default() }, misuse: None }
    }

    fn into_proto(self) -> Result<PlayerWrite> {
        match self.misuse {
            Some(misuse) => Err(Error::Invalid(format!("player {:?}: {misuse}", self.write.player_id))),
            None => Ok(self.write),
        }
    }

    fn mutate(&mut self, family: &str, qualifier: &str, change: Change) -> &mut Self {
        let (family, qualifier) = (family.to_owned(), qualifier.to_owned());
        self.write.mutations.push(Mutation { family, qualifier, change: Some(change), ..Default::default() });
        self
    }

    /// Changes the preceding mutation. If there is none, the commit fails with the message `misuse`.
    fn modify(&mut self, misuse: &'static str, change: impl FnOnce(&mut Mutation)) -> &mut Self {
        match self.write.mutations.last_mut() {
            Some(mutation) => change(mutation),
            None => self.misuse = Some(misuse),
        }
        self
    }

    fn require(&mut self, family: &str, qualifier: &str, test: Test) -> &mut Self {
        let (family, qualifier) = (family.to_owned(), qualifier.to_owned());
        self.write.preconditions.push(Precondition { family, qualifier, test: Some(test) });
        self
    }

    /// Sets a cell.
    pub fn put(&mut self, family: &str, qualifier: &str, value: impl Into<Value>) -> &mut Self {
        self.mutate(family, qualifier, Change::Put(value.into().into_proto()))
    }

    /// Adds to an integer. An absent cell counts as 0.
    pub fn increment(&mut self, family: &str, qualifier: &str, amount: i64) -> &mut Self {
        self.mutate(family, qualifier, Change::Increment(amount))
    }

    /// Stores the lower of the cell's number and a finite `number`. An absent cell takes `number`.
    pub fn min(&mut self, family: &str, qualifier: &str, number: impl Into<Value>) -> &mut Self {
        self.mutate(family, qualifier, Change::Min(number.into().into_proto()))
    }

    /// Like [`Self::min`], but stores the higher number.
    pub fn max(&mut self, family: &str, qualifier: &str, number: impl Into<Value>) -> &mut Self {
        self.mutate(family, qualifier, Change::Max(number.into().into_proto()))
    }

    /// Applies a JSON object as a merge patch (RFC 7396), in which null removes a member. An absent cell counts as an
    /// empty object.
    pub fn merge_patch(&mut self, family: &str, qualifier: &str, patch: impl Into<Json>) -> &mut Self {
        self.mutate(family, qualifier, Change::MergePatch(Value::Json(patch.into()).into_proto()))
    }

    /// Appends an element to a list. An absent cell counts as an empty list.
    pub fn append(&mut self, family: &str, qualifier: &str, element: impl Into<Value>) -> &mut Self {
        let append = ListAppend { value: Some(element.into().into_proto()), elements_max: 0 };
        self.mutate(family, qualifier, Change::Append(append))
    }

    /// Adds an element to a set.
    pub fn set_add(&mut self, family: &str, qualifier: &str, element: impl Into<Value>) -> &mut Self {
        self.mutate(family, qualifier, Change::SetAdd(element.into().into_proto()))
    }

    /// Removes an element from a set.
    pub fn set_remove(&mut self, family: &str, qualifier: &str, element: impl Into<Value>) -> &mut Self {
        self.mutate(family, qualifier, Change::SetRemove(element.into().into_proto()))
    }

    /// Deletes a cell.
    pub fn delete(&mut self, family: &str, qualifier: &str) -> &mut Self {
        self.mutate(family, qualifier, Change::Delete(NULL))
    }

    /// Deletes every cell of a family.
    pub fn delete_family(&mut self, family: &str) -> &mut Self {
        self.mutate(family, "", Change::DeleteFamily(NULL))
    }

    /// Deletes every cell of the player.
    pub fn delete_row(&mut self) -> &mut Self {
        self.mutate("", "", Change::DeleteRow(NULL))
    }

    /// Rejects the transaction if the preceding increment gives a result below `floor`.
    pub fn floor(&mut self, floor: i64) -> &mut Self {
        self.modify("floor must follow an increment", |mutation| mutation.floor = Some(floor))
    }

    /// Rejects the transaction if the preceding increment gives a result above `ceiling`.
    pub fn ceiling(&mut self, ceiling: i64) -> &mut Self {
        self.modify("ceiling must follow an increment", |mutation| mutation.ceiling = Some(ceiling))
    }

    /// Makes the preceding increment stop at its floor or ceiling, instead of rejecting the transaction.
    pub fn clamp(&mut self) -> &mut Self {
        self.modify("clamp must follow an increment", |mutation| mutation.clamp = true)
    }

    /// Skips the preceding put if its cell exists. Its value in the result is then a
    /// [`PutResult`](galoo_proto::value::PutResult) as an integer.
    pub fn if_absent(&mut self) -> &mut Self {
        self.modify("if_absent must follow a put", |mutation| mutation.if_absent = true)
    }

    /// Like [`Self::if_absent`], but skips the put if the player has ever been erased.
    pub fn unless_erased(&mut self) -> &mut Self {
        self.modify("unless_erased must follow a put", |mutation| mutation.unless_erased = true)
    }

    /// Keeps only this many of the newest elements after the preceding append. 0 keeps all.
    pub fn keep(&mut self, elements_max: u32) -> &mut Self {
        match self.write.mutations.last_mut().and_then(|mutation| mutation.change.as_mut()) {
            Some(Change::Append(append)) => append.elements_max = elements_max,
            _ => self.misuse = Some("keep must follow an append"),
        }
        self
    }

    /// Expires the value of the preceding mutation after `ttl`, instead of the family's TTL. Zero means never.
    pub fn ttl(&mut self, ttl: Duration) -> &mut Self {
        self.modify("ttl must follow a mutation", |mutation| mutation.ttl_ms = Some(millis_rounded_up(ttl)))
    }

    /// Instead of [`Self::ttl`], expires the value of the preceding mutation at a time in Unix milliseconds. A time in
    /// the past deletes the cell.
    pub fn expires_at_ms(&mut self, time_ms: u64) -> &mut Self {
        self.modify("expires_at_ms must follow a mutation", |mutation| mutation.expires_at_ms = Some(time_ms))
    }

    /// Makes the preceding mutation leave the expiry of an existing cell unchanged. A TTL or an expiry time then
    /// applies only to a new cell.
    pub fn keep_expiry(&mut self) -> &mut Self {
        self.modify("keep_expiry must follow a mutation", |mutation| mutation.keep_expiry = true)
    }

    /// Requires that a cell has this value.
    pub fn require_equals(&mut self, family: &str, qualifier: &str, value: impl Into<Value>) -> &mut Self {
        self.require(family, qualifier, Test::Equals(value.into().into_proto()))
    }

    /// Requires that a cell is an integer in `range`.
    pub fn require_within(&mut self, family: &str, qualifier: &str, range: RangeInclusive<i64>) -> &mut Self {
        self.require(family, qualifier, Test::Within(IntRange { min: Some(*range.start()), max: Some(*range.end()) }))
    }

    /// Requires that a cell is absent. With an empty family and qualifier, requires that the player has no cells.
    pub fn require_absent(&mut self, family: &str, qualifier: &str) -> &mut Self {
        self.require(family, qualifier, Test::Absent(NULL))
    }

    /// Requires that a cell exists. With an empty family and qualifier, requires that the player has a cell.
    pub fn require_exists(&mut self, family: &str, qualifier: &str) -> &mut Self {
        self.require(family, qualifier, Test::Exists(NULL))
    }

    /// Requires that a cell has this version, where 0 means absent. With an empty family and qualifier, tests the
    /// [version of the row](super::Player::version).
    pub fn require_version(&mut self, family: &str, qualifier: &str, version: u64) -> &mut Self {
        self.require(family, qualifier, Test::Version(version))
    }

    /// Stores an event of this player, with the server's time. `properties` must be a JSON object.
    pub fn event(&mut self, event_type: &str, properties: impl Into<Json>) -> &mut Self {
        let event = Event::new(self.write.player_id.as_str(), event_type).with_properties(properties);
        self.write.events.push(event.into_proto());
        self
    }

    /// Like [`Write::event`], with an event time in Unix milliseconds.
    pub fn event_at(&mut self, time_ms: i64, event_type: &str, properties: impl Into<Json>) -> &mut Self {
        let event = Event::new(self.write.player_id.as_str(), event_type).with_properties(properties);
        self.write.events.push(event.with_time_ms(time_ms).into_proto());
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_modifier_changes_only_the_preceding_mutation() {
        let mut write = Write::new("ann");
        write.increment("s", "a", 1).increment("s", "b", -1).floor(0).ttl(Duration::from_micros(1));
        let mutations = write.into_proto().expect("valid").mutations;
        let modifiers: Vec<_> = mutations.iter().map(|mutation| (mutation.floor, mutation.ttl_ms)).collect();
        assert_eq!(modifiers, [(None, None), (Some(0), Some(1))]);
    }

    #[test]
    fn a_misplaced_modifier_is_an_error() {
        let (mut floor, mut keep) = (Write::new("ann"), Write::new("ann"));
        floor.floor(0).increment("s", "a", -1);
        keep.put("s", "a", 1).keep(3);
        assert!(floor.into_proto().is_err() && keep.into_proto().is_err());
    }
}
