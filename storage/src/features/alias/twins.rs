//! Finds the other form of a moved event, so that a correction reaches both the original and the copy.

use std::{collections::HashMap, ops::RangeInclusive};

use galoo_proto::{Seq, Token, record::Link};
use prost::Message;
use roaring::RoaringTreemap;

use super::{
    identities_with,
    moved::{BLOCK_BITS, Form},
};
use crate::{
    Error, Result,
    deletion::decode_seqs,
    engine::{Direction, Family},
    key,
    view::View,
};

/// The copies of one move. They are consecutive, and in the order of their originals.
pub(crate) struct Copies {
    first_seq: u64,
    alias: Token,
    originals: RoaringTreemap,
}

impl Copies {
    pub(crate) fn seqs(&self) -> RangeInclusive<u64> {
        self.first_seq..=self.first_seq + self.originals.len() - 1
    }

    fn original_of(&self, copy: Seq) -> Option<Position> {
        Some((self.alias, Seq(self.originals.select(copy.0.checked_sub(self.first_seq)?)?)))
    }
}

/// The token of an event's player, and its sequence number.
pub type Position = (Token, Seq);

impl View {
    /// Returns the moves that a player has received, in sequence order.
    pub(crate) fn links(&self, player: &str) -> Result<Vec<Copies>> {
        let range = key::links(self.keyspace(), player);
        let mut rows = self.reader().rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        let mut links = Vec::new();
        while let Some((_, value)) = rows.next()? {
            let link = Link::decode(value).map_err(|error| Error::row("link", error))?;
            links.push(Copies {
                first_seq: link.first_seq,
                alias: Token(link.token),
                originals: decode_seqs(&link.seqs)?,
            });
        }
        Ok(links)
    }

    /// Returns for each of `seqs` whether it has a form. Replicas delete expired blocks at different times, so the
    /// events of those have none.
    pub(crate) fn have_form(&self, form: Form, seqs: &[Seq]) -> Result<Vec<bool>> {
        let Some((first, last)) = seqs.iter().min().zip(seqs.iter().max()) else { return Ok(Vec::new()) };
        let moved = self.moved_set(form, first.0..=last.0)?;
        let has_form = |seq: &Seq| {
            seq.0 >> BLOCK_BITS >= self.state().expired_move_blocks
                && moved.as_ref().is_some_and(|set| set.contains(*seq))
        };
        Ok(seqs.iter().map(has_form).collect())
    }

    /// Returns the original of each event that is a copy, whether or not it has been deleted. An erased player has none.
    pub(crate) fn originals_of(&self, events: &[Position]) -> Result<Vec<Option<Position>>> {
        let are_copies = self.have_form(Form::Copy, &events.iter().map(|(_, seq)| *seq).collect::<Vec<_>>())?;
        let mut links_by_token: HashMap<Token, Vec<Copies>> = HashMap::new();
        let mut originals = vec![None; events.len()];
        for (index, (token, seq)) in events.iter().enumerate().filter(|(index, _)| are_copies[*index]) {
            if !links_by_token.contains_key(token) {
                let mut links = Vec::new();
                for player in identities_with(self.reader(), self.keyspace(), *token)? {
                    links.extend(self.links(&player)?);
                }
                links.sort_unstable_by_key(|link| link.first_seq);
                links_by_token.insert(*token, links);
            }
            let links = &links_by_token[token];
            let link = links.get(links.partition_point(|link| *link.seqs().end() < seq.0));
            originals[index] = link.and_then(|link| link.original_of(*seq));
        }
        Ok(originals)
    }

    /// Returns each original that has moved from the alias with a token to `player`, with its copy, oldest first.
    pub(crate) fn copies(&self, player: &str, alias: Token) -> Result<Vec<(Seq, Seq)>> {
        let links = self.links(player)?;
        let pairs =
            links.iter().filter(|link| link.alias == alias).flat_map(|link| link.originals.iter().zip(link.seqs()));
        Ok(pairs.map(|(original, copy)| (Seq(original), Seq(copy))).collect())
    }

    /// Returns the id with `token` whose events have moved, and its player, which is empty if the alias was removed.
    pub fn alias_at(&self, token: Token) -> Result<Option<(String, String)>> {
        for id in identities_with(self.reader(), self.keyspace(), token)? {
            let identity = self.identity(&id)?;
            if identity.moved_seq > 0 {
                return Ok(Some((id, identity.alias_of)));
            }
        }
        Ok(None)
    }
}
