//! Turns the changes of a correction into commands. `DELETE`, `UPDATE`, the undo of an import and the removal of an
//! alias all go through here.
//!
//! An event that has [moved](crate::alias) has two forms, and its original decides: a change of the copy becomes one of
//! the original. A transaction deletes both forms and stores the replacement under the alias, from where it moves again.
//! Any other event takes one command in its shard.
//!
//! Each command applies only if its shard has hidden nothing since the view from which it was planned. So the plan knows
//! which events are gone. A deleted or erased one is skipped, but a replaced one is a conflict, because its replacement
//! would escape the change.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use galoo_proto::{
    Seq, Token, TokenRange,
    command::{
        DeleteEvents,
        alias_change::{Correct, Step},
    },
    record::SourceAppend,
    value::Event,
};
use roaring::RoaringTreemap;

use super::{TOKENS_MAX, encode_seqs};
use crate::{
    Result,
    alias::{
        Attribution, identities_with,
        moved::Form,
        plan::{self, AliasWrite},
        twins::Position,
    },
    erasure::ALWAYS,
    scan::EventFilter,
    view::View,
};

/// The deletion or replacement of one event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventChange {
    /// The token of the event's player. Rollups look for the event under it.
    token: Token,
    seq: Seq,
    /// The event to store instead. It must have the same player and time.
    pub replacement: Option<Box<Event>>,
}

impl EventChange {
    /// Returns the change of the event of `player` that has the number `seq` in her shard.
    pub fn new(player: &str, seq: Seq, replacement: Option<Box<Event>>) -> Self {
        Self { token: Token::of(player), seq, replacement }
    }

    /// Returns a key that identifies the event in its game.
    pub fn position(&self) -> Position {
        (self.token, self.seq)
    }
}

/// What has become of an event since it was chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventStatus {
    /// It can be changed.
    Stored,
    /// It was deleted or erased, or has expired and cannot be replaced.
    Gone,
    /// The event with this number has taken its place.
    Replaced(Seq),
}

/// Returns the view of the shard that owns `token`.
///
/// # Panics
/// If none of `views` does.
pub fn view_of(views: &[View], token: Token) -> &View {
    views.iter().find(|view| view.range().contains(token)).expect("the views were opened for this token")
}

/// Makes the changes of copies name their originals. `views` must cover the game.
pub fn name_originals(views: &[View], changes: &mut [EventChange]) -> Result<()> {
    let mut originals: Vec<(usize, EventChange)> = Vec::new();
    for view in views.iter().filter(|view| view.state().has_aliases) {
        let own = || changes.iter().enumerate().filter(|(_, change)| view.range().contains(change.token));
        let positions: Vec<_> = own().map(|(_, change)| change.position()).collect();
        for ((index, change), original) in own().zip(view.originals_of(&positions)?) {
            originals.extend(original.map(|(token, seq)| (index, EventChange { token, seq, ..change.clone() })));
        }
    }

    // A copy whose original is gone is an event in its own right. Release 0.4.0 left those after a failed correction.
    for view in views {
        let own: Vec<_> = originals.iter().filter(|(_, original)| view.range().contains(original.token)).collect();
        let statuses = view.statuses(&own.iter().map(|(_, original)| original).collect::<Vec<_>>())?;
        for ((index, original), _) in own.into_iter().zip(statuses).filter(|(_, status)| *status != EventStatus::Gone) {
            changes[*index] = original.clone();
        }
    }
    Ok(())
}

/// Returns the writes of the transaction that applies `changes` of stored, moved originals. They must all be deletions
/// or all replacements, and their aliases must have distinct players. `views` has the shards of the aliases, and
/// `targets` later views of those of the players.
pub fn transaction(views: &[View], targets: &[View], changes: &[&EventChange]) -> Result<Vec<AliasWrite>> {
    let mut by_alias: BTreeMap<Token, Vec<&EventChange>> = BTreeMap::new();
    changes.iter().for_each(|change| by_alias.entry(change.token).or_default().push(change));

    let mut writes = Vec::new();
    for (token, mut changes) in by_alias {
        let view = view_of(views, token);
        let Some((alias, player)) = view.alias_at(token)? else { continue };
        changes.sort_unstable_by_key(|change| change.seq);
        let seqs: Vec<_> = changes.iter().map(|change| change.seq).collect();
        let replacements = changes.iter().filter_map(|change| change.replacement.as_deref());
        let events: Vec<_> = replacements.map(|event| Event { player_id: alias.clone(), ..event.clone() }).collect();
        let tie_keys = if events.is_empty() { Vec::new() } else { view.tie_keys_of(&seqs)? };

        // The originals' shard excludes concurrent changes, so the deletion of the copies needs no condition.
        let copies =
            if player.is_empty() { Vec::new() } else { view_of(targets, Token::of(&player)).copies(&player, token)? };
        let copies = copies.into_iter().filter(|(original, _)| seqs.binary_search(original).is_ok());
        let copies: Vec<_> = copies.map(|(_, copy)| copy).collect();
        let hidden_hlc = Some(view.last_hidden().0);
        writes.push(plan::correct(&alias, events, Correct { seqs: encode_seqs(seqs), hidden_hlc, tie_keys }));
        if !copies.is_empty() {
            writes.push(plan::correct(
                &player,
                Vec::new(),
                Correct { seqs: encode_seqs(copies), ..Correct::default() },
            ));
        }
    }
    Ok(writes)
}

/// Returns the command that has the effect of one write of a [`transaction`], in the shard with `range`.
pub fn command_of((write, change): AliasWrite, range: TokenRange) -> DeleteEvents {
    let Some(Step::Correct(Correct { seqs, hidden_hlc, tie_keys })) = change.step else {
        unreachable!("the transaction of a correction has no other step")
    };
    let tokens = vec![Token::of(&write.player_id).0];
    let replacements = write.events;
    DeleteEvents { range: Some(range.into()), seqs, replacements, hidden_hlc, tokens, tie_keys, ..Default::default() }
}

impl View {
    /// Returns the status of the event of each of `changes`, which must belong to this shard.
    pub fn statuses(&self, changes: &[&EventChange]) -> Result<Vec<EventStatus>> {
        let seqs: RoaringTreemap = changes.iter().map(|change| change.seq.0).collect();
        let stored = self.with_expired()?.attributed(Attribution::Stored);
        let mut found = RoaringTreemap::new();
        stored.visit_events(&seqs, self.filter_of(changes)?, &mut |seq, _| _ = found.insert(seq.0))?;
        let missing: Vec<Seq> = (seqs - &found).iter().map(Seq).collect();
        let replacements = self.replacements_of(&missing)?;

        // An expired event may be gone from some replicas, whose rollups would then count its replacement beside it.
        let has_expired = |event: &Event| event.event_time_ms < self.state().events_from_ms;
        let status = |change: &&EventChange| match replacements.get(&change.seq) {
            Some(replacement) => EventStatus::Replaced(*replacement),
            None if !found.contains(change.seq.0) || change.replacement.as_deref().is_some_and(has_expired) => {
                EventStatus::Gone
            }
            None => EventStatus::Stored,
        };
        Ok(changes.iter().map(status).collect())
    }

    /// Returns a narrow filter that the events of `changes` pass.
    fn filter_of(&self, changes: &[&EventChange]) -> Result<EventFilter> {
        let tokens: BTreeSet<u64> = changes.iter().map(|change| change.token.0).collect();
        let (Some(first), Some(last)) = (tokens.first(), tokens.last()) else { return Ok(EventFilter::default()) };
        let mut filter =
            EventFilter { tokens: TokenRange { start: *first, end: last.wrapping_add(1) }, ..Default::default() };

        // The ids of aliases are known, and a few of them are found without a scan.
        if self.state().has_aliases && tokens.len() <= plan::CORRECTED_ALIASES_MAX {
            let ids = tokens.iter().map(|token| identities_with(self.reader(), self.keyspace(), Token(*token)));
            let ids = ids.collect::<Result<Vec<_>>>()?;
            let is_moved = self.are_moved(changes)?.into_iter().all(|is_moved| is_moved);
            filter.players = (is_moved && ids.iter().all(|ids| !ids.is_empty())).then(|| ids.concat());
        }
        Ok(filter)
    }

    /// Returns a view that also shows the expired events that are still stored. Rollups count them.
    fn with_expired(&self) -> Result<Self> {
        Ok(self.reading(ALWAYS, self.range(), self.erasures()?))
    }

    /// Returns for each of `changes` whether its event is a moved original.
    pub fn are_moved(&self, changes: &[&EventChange]) -> Result<Vec<bool>> {
        self.have_form(Form::Original, &changes.iter().map(|change| change.seq).collect::<Vec<_>>())
    }

    /// Returns whether the event with the number `stored` is the replacement of `change`.
    pub fn has_replacement(&self, change: &EventChange, stored: Seq) -> Result<bool> {
        let filter = EventFilter { seqs: stored.0..=stored.0, ..EventFilter::default() };
        let found = self.attributed(Attribution::Stored).events_after(Seq(stored.0 - 1), filter).next().transpose()?;
        let (Some(found), Some(wanted)) = (found.and_then(|found| found.event), &change.replacement) else {
            return Ok(false);
        };
        let members = |event: &Event| crate::shard::checksum::object_hash(&event.properties);
        Ok(found.event_type == wanted.event_type && members(&found)? == members(wanted)?)
    }

    /// Returns the command that applies `changes` of stored events that have not moved. They must be sorted by sequence
    /// number, and all be deletions or all replacements. The caller adds the replacements' properties.
    pub fn deletion_of(&self, changes: &[&EventChange]) -> Result<DeleteEvents> {
        let seqs: Vec<_> = changes.iter().map(|change| change.seq).collect();
        let replacements: Vec<_> = changes.iter().filter_map(|change| change.replacement.as_deref()).cloned().collect();
        let tokens: BTreeSet<u64> = changes.iter().map(|change| change.token.0).collect();
        Ok(DeleteEvents {
            range: Some(self.range().into()),
            tie_keys: if replacements.is_empty() { Vec::new() } else { self.tie_keys_of(&seqs)? },
            seqs: encode_seqs(seqs),
            replacements,
            properties: Vec::new(),
            hidden_hlc: Some(self.last_hidden().0),
            moved: Some(0),
            tokens: if tokens.len() <= TOKENS_MAX { tokens.into_iter().collect() } else { Vec::new() },
        })
    }

    /// Returns the deletions of up to `limit` events that `appends` have stored, or that have replaced those.
    pub fn deletions_of(&self, appends: &[&SourceAppend], limit: usize) -> Result<Vec<EventChange>> {
        let mut seqs = RoaringTreemap::new();
        for append in appends {
            seqs.insert_range(append.first_seq..append.first_seq + u64::from(append.count));
        }

        // The tie key of an event that was appended is its sequence number, and all its replacements inherit it.
        let mut replacements = RoaringTreemap::new();
        self.visit_tie_keys(seqs.min().unwrap_or(u64::MAX)..=u64::MAX, &mut |seq, key| {
            if u64::try_from(key).is_ok_and(|original| seqs.contains(original)) {
                replacements.insert(seq);
            }
        })?;

        let mut changes = Vec::new();
        let sent = self.with_expired()?.attributed(Attribution::AsSent);
        sent.visit_events(&(seqs | replacements), EventFilter::default(), &mut |seq, player| {
            if changes.len() < limit {
                changes.push(EventChange::new(player, seq, None));
            }
        })?;
        Ok(changes)
    }

    /// Returns the first replacement of each of `seqs` that has one. They must be sorted.
    fn replacements_of(&self, seqs: &[Seq]) -> Result<HashMap<Seq, Seq>> {
        let mut replacements = HashMap::new();
        let Some(first) = seqs.first().filter(|_| self.state().has_tie_keys) else { return Ok(replacements) };
        let keys = self.tie_keys_of(seqs)?;
        let wanted: HashSet<i64> = keys.iter().copied().collect();
        let mut by_key: HashMap<i64, Vec<u64>> = HashMap::new();
        self.visit_tie_keys(first.0..=u64::MAX, &mut |seq, key| {
            if wanted.contains(&key) {
                by_key.entry(key).or_default().push(seq);
            }
        })?;
        for (seq, key) in seqs.iter().zip(keys) {
            let later = by_key.get(&key).and_then(|same| same.iter().find(|other| **other > seq.0));
            replacements.extend(later.map(|replacement| (*seq, Seq(*replacement))));
        }
        Ok(replacements)
    }
}
