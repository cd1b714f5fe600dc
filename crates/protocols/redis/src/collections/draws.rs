//! Draws the members that `SPOP` removes, many at a time, because a fair draw must read the whole set.
//!
//! The *draws* are the start of a uniformly random order of the set's members. Removing one of them leaves that true.
//! A new member takes a random position in the order, and any other removal discards the draws.
//!
//! Layout, version 1: header number 0 is the number of remaining draws, which are used from the
//! last to the first. Draw `i` is member `i % PAGE_DRAWS` of the encoded [`Page`] with the id `i / PAGE_DRAWS`.

use std::ops::Bound;

use bytes::Bytes;
use prost::Message;
use rand::RngExt;

use super::sample;
use crate::{reply::Error, store::Collection};

const REMAINING_NUMBER: usize = 0;
const PAGE_DRAWS: usize = 32;
/// A set with fewer members is read for each pop.
const MEMBERS_MIN: usize = 256;
/// The members that are read for each draw, unless the draws reach [`DRAWS_BYTES_MAX`].
const MEMBERS_PER_DRAW: usize = 16;
const DRAWS_BYTES_MAX: usize = 512 << 10;
/// The longest member that a page holds, so that the page fits in a cell.
const MEMBER_BYTES_MAX: usize = 16 << 10;

const CORRUPT: Error = Error::fixed("ERR the set is corrupt; delete the key");

#[derive(Clone, PartialEq, Message)]
struct Page {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    members: Vec<Bytes>,
}

fn remaining(set: &Collection) -> usize {
    set.number(REMAINING_NUMBER) as usize
}

/// Reads the page of a draw, which has at least the members up to that draw.
fn page_of(set: &mut Collection, draw: usize) -> Result<Page, Error> {
    let stored = set.page((draw / PAGE_DRAWS) as u64)?.ok_or(CORRUPT)?;
    Page::decode(stored).ok().filter(|page| page.members.len() > draw % PAGE_DRAWS).ok_or(CORRUPT)
}

/// Forgets the draws of a set that has lost a member in another way than through [`pop`].
pub(super) fn discard(set: &mut Collection) {
    if remaining(set) > 0 {
        set.set_number(REMAINING_NUMBER, 0);
    }
}

/// Gives a member that was just added the same chance as the others. This is a step of the Fisher-Yates shuffle: the
/// member whose position it takes moves to the end of the order, which is not stored.
pub(super) fn add(set: &mut Collection, member: &Bytes) -> Result<(), Error> {
    if member.len() > MEMBER_BYTES_MAX {
        discard(set);
    }
    if remaining(set) == 0 {
        return Ok(());
    }
    let draw = rand::rng().random_range(0..set.len()? as usize);
    if draw < remaining(set) {
        let mut page = page_of(set, draw)?;
        page.members[draw % PAGE_DRAWS] = member.clone();
        set.put_page((draw / PAGE_DRAWS) as u64, page.encode_to_vec().into())?;
    }
    Ok(())
}

/// Removes and returns up to `count` random members. Stores further draws if the set is large.
pub(super) fn pop(set: &mut Collection, count: u64) -> Result<Vec<Bytes>, Error> {
    let remaining = remaining(set);
    let mut popped = Vec::new();
    if count == 0 {
        return Ok(popped);
    }
    if count <= remaining as u64 {
        let left = remaining - count as usize;
        for draw in left..remaining {
            popped.push(page_of(set, draw)?.members.swap_remove(draw % PAGE_DRAWS));
        }
        set.set_number(REMAINING_NUMBER, left as i64);
    } else {
        let members = set.scan(Bound::Unbounded, usize::MAX)?;
        if count >= members.len() as u64 {
            set.clear();
            return Ok(members.into_iter().map(|(member, _)| member).collect());
        }

        // The number of draws must not depend on which members are drawn, or short ones would be more likely.
        let longest = members.iter().map(|(member, _)| member.len()).max().unwrap_or(0);
        let draws_ahead = members.len() >= MEMBERS_MIN && longest <= MEMBER_BYTES_MAX;
        let ahead = (members.len() / MEMBERS_PER_DRAW).min(DRAWS_BYTES_MAX / (longest + 4));
        let chosen = sample::distinct(members.len(), count + if draws_ahead { ahead as u64 } else { 0 });
        popped.extend(chosen.into_iter().map(|index| members[index].0.clone()));
        store(set, &popped.split_off(count as usize))?;
    }
    for member in &popped {
        set.remove(member)?.ok_or(CORRUPT)?;
    }
    Ok(popped)
}

/// Replaces the draws. Pages beyond the new ones stay until they are reused, or the set is deleted.
fn store(set: &mut Collection, draws: &[Bytes]) -> Result<(), Error> {
    discard(set);
    for (id, members) in draws.chunks(PAGE_DRAWS).enumerate() {
        set.put_page(id as u64, Page { members: members.to_vec() }.encode_to_vec().into())?;
        set.set_number(REMAINING_NUMBER, draws.len() as i64);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{
        reply::Reply,
        store::{Context, Kind},
    };

    fn add_members(context: &mut Context, numbers: std::ops::Range<u32>) {
        let words = ["SADD".to_owned(), "s".to_owned()].into_iter().chain(numbers.map(|number| number.to_string()));
        context.call(&words.collect::<Vec<_>>());
    }

    fn pop_number(context: &mut Context) -> u32 {
        let Reply::Bulk(member) = context.call(&["SPOP", "s"]) else { panic!("the set is empty") };
        str::from_utf8(&member).unwrap().parse().unwrap()
    }

    #[test]
    fn the_layout_is_stable() {
        let mut context = Context::empty();
        let mut set = context.collection(b"s", Kind::Set).unwrap();
        store(&mut set, &vec![Bytes::from("a"); PAGE_DRAWS + 1]).unwrap();
        assert_eq!((set.number(0), set.page(1).unwrap().unwrap()), (33, Bytes::from("\x0a\x01a")));
    }

    #[test]
    fn members_that_are_added_after_a_draw_are_as_likely_as_the_others() {
        let mut added_later = 0;
        for _ in 0..60 {
            let mut context = Context::empty();
            add_members(&mut context, 0..321);
            pop_number(&mut context);
            add_members(&mut context, 1_000..1_320);
            added_later += (0..20).filter(|_| pop_number(&mut context) >= 1_000).count();
        }
        // The standard deviation is 17.
        assert!((500..700).contains(&added_later), "{added_later} of 1,200");
    }

    #[test]
    fn each_member_is_popped_once_while_others_are_removed_and_moved() {
        let mut context = Context::empty();
        add_members(&mut context, 0..1_000);
        let mut left: BTreeSet<u32> = (0..1_000).collect();
        while !left.is_empty() {
            assert!(left.remove(&pop_number(&mut context)));
            if left.len() % 50 == 49 {
                let command = ["SREM s", "SMOVE s other"][left.len() / 50 % 2];
                (0..10).for_each(|_| context.check(&format!("{command} {} => :1", left.pop_first().unwrap())));
            }
        }
        context.check("EXISTS s => :0");
        assert_eq!(context.collection(b"s", Kind::Set).unwrap().page(0).unwrap(), None);
    }

    #[test]
    fn a_pop_reads_few_members_of_a_large_set() {
        let bytes_per_pop = |members| {
            let mut context = Context::empty();
            add_members(&mut context, 0..members);
            let before = context.read_bytes_left();
            for _ in 0..members / 8 {
                pop_number(&mut context);
            }
            (before - context.read_bytes_left()) / (members as usize / 8)
        };
        assert!(bytes_per_pop(20_000) * 2 <= bytes_per_pop(2_000) * 3);
    }
}
