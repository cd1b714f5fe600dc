//! Finds the other form of a moved event, so that a deletion removes both the original and the copy.

use std::{
    collections::{BTreeMap, HashMap},
    ops::RangeInclusive,
};

use galoo_proto::{Seq, Token, TokenRange, record::Link};
use prost::Message;
use roaring::RoaringTreemap;

use super::{
    Attribution,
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
}

/// An event's sequence number, and the token that identifies its shard.
pub type Position = (Token, Seq);

/// The moved originals among the events of a deletion.
#[derive(Debug, Default)]
pub struct Originals {
    /// Their number, including those that are hidden or belong to another shard. It is the `moved` of the command.
    pub count: u64,
    /// The visible ones, by the player who has their copies.
    pub by_player: BTreeMap<String, Vec<Position>>,
}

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

    /// Returns how many of `seqs` have a form, and those of them that the shard shows, by player.
    fn moved_among(&self, form: Form, seqs: &[Seq]) -> Result<(u64, HashMap<String, Vec<Seq>>)> {
        let Some((first, last)) = seqs.iter().min().zip(seqs.iter().max()) else { return Ok(Default::default()) };
        let Some(moved) = self.moved_set(form, first.0..=last.0)? else { return Ok(Default::default()) };
        let is_moved = |seq: &&Seq| moved.contains(**seq) && seq.0 >> BLOCK_BITS >= self.state().expired_move_blocks;
        let wanted: RoaringTreemap = seqs.iter().filter(is_moved).map(|seq| seq.0).collect();
        let mut by_player: HashMap<String, Vec<Seq>> = HashMap::new();
        self.attributed(Attribution::Stored).visit_events(&wanted, TokenRange::FULL, &mut |seq, player| {
            by_player.entry(player.to_owned()).or_default().push(seq);
        })?;
        Ok((wanted.len(), by_player))
    }

    /// Returns the originals of the copies among `seqs`.
    pub fn originals_of(&self, seqs: &[Seq]) -> Result<Vec<Position>> {
        let mut originals = Vec::new();
        for (player, copies) in self.moved_among(Form::Copy, seqs)?.1 {
            let links = self.links(&player)?;
            for seq in copies {
                let link = links.get(links.partition_point(|link| *link.seqs().end() < seq.0));
                let original = link.and_then(|link| {
                    Some((link.alias, Seq(link.originals.select(seq.0.checked_sub(link.first_seq)?)?)))
                });
                originals.push(original.ok_or_else(|| Error::row("link", format!("missing for the copy {seq}")))?);
            }
        }
        Ok(originals)
    }

    /// Returns the moved originals among `seqs`.
    pub fn originals_among(&self, seqs: &[Seq]) -> Result<Originals> {
        let (count, by_alias) = self.moved_among(Form::Original, seqs)?;
        let mut originals = Originals { count, ..Originals::default() };
        for (alias, seqs) in by_alias {
            let token = Token::of(&alias);
            let of_player = originals.by_player.entry(self.identity(&alias)?.alias_of).or_default();
            of_player.extend(seqs.into_iter().map(|seq| (token, seq)));
        }
        Ok(originals)
    }

    /// Returns the copies that `player` has of `originals`. An erased player has none.
    pub fn copies_of(&self, player: &str, originals: &[Position]) -> Result<Vec<Position>> {
        let mut wanted: HashMap<u64, RoaringTreemap> = HashMap::new();
        for (alias, seq) in originals {
            wanted.entry(alias.0).or_default().insert(seq.0);
        }
        let token = Token::of(player);
        let mut copies = Vec::new();
        for link in self.links(player)? {
            let Some(wanted) = wanted.get(&link.alias.0) else { continue };
            let pairs = link.seqs().zip(&link.originals).filter(|(_, original)| wanted.contains(*original));
            copies.extend(pairs.map(|(copy, _)| (token, Seq(copy))));
        }
        Ok(copies)
    }
}
