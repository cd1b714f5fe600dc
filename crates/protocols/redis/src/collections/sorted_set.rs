//! The storage of a sorted set, and the commands on single members. [`super::ranges`] has the commands on ranges.
//!
//! Each member is one element, whose value is the score as text. [`super::tree`] keeps the members in score order.

use std::ops::Range;

use bytes::Bytes;

use super::{
    sample::Sample,
    tree::{CORRUPT, Entry, Tree},
};
use crate::{
    command::is,
    limits::REPLY_BYTES_MAX,
    reply::{Error, Reply, double, format_double, parse_double},
    store::{Context, Kind},
};

/// Maximum length of a member. A page of the tree has a few members at least, and must fit in a cell.
const MEMBER_BYTES_MAX: usize = 64 << 10;
/// Maximum number of members in a range that is read. More would not fit in a reply.
const RANGE_MEMBERS_MAX: u64 = (REPLY_BYTES_MAX / 32) as u64;
/// The most members that are removed one by one if none remains. Clearing costs as much as all members that the set
/// has had within the history period.
const SINGLE_REMOVALS_MAX: u64 = 128;

/// A set is cleared and its remaining members are added again if this many times their number are removed.
const REWRITE_FACTOR: u64 = 4;

/// The order in which ranks are counted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// From the lowest score.
    Ascending,
    /// From the highest score.
    Descending,
}

/// Parses the value of a member's element.
pub(super) fn stored_score(value: &[u8]) -> Result<f64, Error> {
    parse_double(value).ok_or(CORRUPT)
}

/// An open sorted set, which keeps the elements and the tree consistent.
pub(super) struct SortedSet<'a> {
    tree: Tree<'a>,
}

impl<'a> SortedSet<'a> {
    /// Opens a sorted set for reading. It is empty if the key does not exist.
    pub fn open(context: &'a mut Context, key: &[u8]) -> Result<Self, Error> {
        Ok(Self { tree: Tree::new(context.collection(key, Kind::SortedSet)?) })
    }

    /// Opens a sorted set, calls `change`, and saves the changes.
    pub fn update(
        context: &'a mut Context,
        key: &[u8],
        change: impl FnOnce(&mut Self) -> Result<Reply, Error>,
    ) -> Result<Reply, Error> {
        let mut set = Self::open(context, key)?;
        let reply = change(&mut set)?;
        set.tree.save()?;
        Ok(reply)
    }

    /// Returns the number of members.
    pub fn len(&mut self) -> Result<u64, Error> {
        self.tree.collection.len()
    }

    /// Returns the number of members before the first one for which `is_before` is false.
    pub fn partition_point(&mut self, is_before: impl Fn(&Entry) -> bool) -> Result<u64, Error> {
        self.tree.partition_point(is_before)
    }

    /// Returns the members in a range of ascending ranks, which must exist.
    pub fn range(&mut self, ranks: Range<u64>) -> Result<Vec<Entry>, Error> {
        if ranks.end.saturating_sub(ranks.start) > RANGE_MEMBERS_MAX {
            return Err(Error::REPLY_TOO_LARGE);
        }
        self.tree.range(ranks)
    }

    /// Adds a member or changes its score, which must not be NaN.
    pub fn put(&mut self, member: &Bytes, score: f64) -> Result<(), Error> {
        if member.len() > MEMBER_BYTES_MAX {
            let len = member.len();
            return Err(Error::new(format_args!(
                "a sorted set member of {len} bytes exceeds the limit of {MEMBER_BYTES_MAX} bytes"
            )));
        }
        if let Some(old) = self.score(member)? {
            self.tree.remove(old, member)?;
        }
        // Adding zero turns -0 into 0, as Redis does in small sorted sets.
        let score = score + 0.0;
        self.tree.collection.put(member, format_double(score).into())?;
        self.tree.insert(score, member.clone())
    }

    /// Removes the members in a range of ascending ranks, which must exist, and returns them.
    pub fn remove_range(&mut self, ranks: Range<u64>) -> Result<Vec<Entry>, Error> {
        let entries = self.range(ranks.clone())?;
        self.discard_range(ranks)?;
        Ok(entries)
    }

    /// Like [`Self::remove_range`], without the members. If few remain, only those are read and written.
    pub fn discard_range(&mut self, ranks: Range<u64>) -> Result<(), Error> {
        let count = ranks.end.saturating_sub(ranks.start);
        let len = self.len()?;
        let left = len - count;
        if count > SINGLE_REMOVALS_MAX && (left == 0 || left * REWRITE_FACTOR <= count) {
            self.tree.collection.check_change_count(left)?;
            let mut entries = self.range(0..ranks.start)?;
            entries.extend(self.range(ranks.end..len)?);
            self.tree.clear();
            return entries.iter().try_for_each(|entry| self.put(&entry.member, entry.score));
        }
        self.tree.collection.check_change_count(count)?;
        self.range(ranks)?.iter().try_for_each(|entry| self.remove(&entry.member).map(drop))
    }

    fn score(&mut self, member: &[u8]) -> Result<Option<f64>, Error> {
        self.tree.collection.get(member)?.map(|value| stored_score(&value)).transpose()
    }

    fn remove(&mut self, member: &[u8]) -> Result<bool, Error> {
        let Some(value) = self.tree.collection.remove(member)? else { return Ok(false) };
        self.tree.remove(stored_score(&value)?, member)?;
        Ok(true)
    }
}

/// The options of `ZADD`.
#[derive(Default)]
struct AddOptions {
    only_new: bool,
    only_existing: bool,
    only_greater: bool,
    only_less: bool,
    counts_changes: bool,
    is_increment: bool,
}

impl AddOptions {
    /// Parses the arguments after the key, and returns the (score, member) pairs that follow the options.
    fn parse<'a>(&mut self, mut args: &'a [Bytes]) -> Result<&'a [[Bytes; 2]], Error> {
        while let [option, rest @ ..] = args {
            let flags = [
                ("nx", &mut self.only_new),
                ("xx", &mut self.only_existing),
                ("gt", &mut self.only_greater),
                ("lt", &mut self.only_less),
                ("ch", &mut self.counts_changes),
                ("incr", &mut self.is_increment),
            ];
            let Some((_, flag)) = flags.into_iter().find(|(name, _)| is(option, name)) else { break };
            (*flag, args) = (true, rest);
        }
        let (pairs @ [_, ..], []) = args.as_chunks() else { return Err(Error::SYNTAX) };
        if self.only_new && self.only_existing {
            Err(Error::new("XX and NX options at the same time are not compatible"))
        } else if u8::from(self.only_new) + u8::from(self.only_greater) + u8::from(self.only_less) > 1 {
            Err(Error::new("GT, LT, and/or NX options at the same time are not compatible"))
        } else if self.is_increment && pairs.len() > 1 {
            Err(Error::new("INCR option supports a single increment-element pair"))
        } else {
            Ok(pairs)
        }
    }

    /// Returns a member's new score, or `None` if the options leave the member alone.
    fn new_score(&self, old: Option<f64>, given: f64) -> Result<Option<f64>, Error> {
        let Some(old) = old else { return Ok((!self.only_existing).then_some(given)) };
        if self.only_new {
            return Ok(None);
        }
        let new = if self.is_increment { old + given } else { given };
        if new.is_nan() {
            return Err(Error::new("resulting score is not a number (NaN)"));
        }
        let is_refused = (self.only_greater && new <= old) || (self.only_less && new >= old);
        Ok((!is_refused).then_some(new))
    }
}

fn add(context: &mut Context, args: &[Bytes], mut options: AddOptions) -> Result<Reply, Error> {
    let pairs = options.parse(&args[2..])?;
    let scores = pairs.iter().map(|[score, _]| double(score)).collect::<Result<Vec<_>, _>>()?;
    SortedSet::update(context, &args[1], |set| {
        let (mut count, mut last_score) = (0_u64, None);
        for ([_, member], given) in pairs.iter().zip(scores) {
            let old = set.score(member)?;
            last_score = options.new_score(old, given)?;
            if let Some(new) = last_score.filter(|new| Some(*new) != old) {
                set.put(member, new)?;
                count += u64::from(old.is_none() || options.counts_changes);
            }
        }
        Ok(if options.is_increment { score_reply(last_score) } else { Reply::count(count) })
    })
}

fn score_reply(score: Option<f64>) -> Reply {
    score.map_or(Reply::Null, Reply::Double)
}

pub(super) fn zadd(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    add(context, args, AddOptions::default())
}

pub(super) fn zincrby(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    add(context, args, AddOptions { is_increment: true, ..AddOptions::default() })
}

pub(super) fn zscore(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    SortedSet::open(context, &args[1])?.score(&args[2]).map(score_reply)
}

pub(super) fn zmscore(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let mut set = SortedSet::open(context, &args[1])?;
    args[2..].iter().map(|member| set.score(member).map(score_reply)).collect::<Result<_, _>>().map(Reply::Array)
}

pub(super) fn zrem(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    SortedSet::update(context, &args[1], |set| {
        args[2..].iter().map(|member| set.remove(member).map(u64::from)).sum::<Result<u64, _>>().map(Reply::count)
    })
}

/// Evaluates `ZRANK` or `ZREVRANK key member [WITHSCORE]`.
pub(super) fn rank(context: &mut Context, args: &[Bytes], order: Order) -> Result<Reply, Error> {
    let with_score = match &args[3..] {
        [] => false,
        [option] if is(option, "withscore") => true,
        [_] => return Err(Error::SYNTAX),
        _ => return Err(Error::arity(if order == Order::Ascending { "zrank" } else { "zrevrank" })),
    };
    let mut set = SortedSet::open(context, &args[1])?;
    let Some(score) = set.score(&args[2])? else { return Ok(if with_score { Reply::NullArray } else { Reply::Null }) };
    let lower_count = set.partition_point(|entry| entry.compare(score, &args[2]).is_lt())?;
    let higher_count = set.len()?.checked_sub(lower_count + 1).ok_or(CORRUPT)?;
    let rank = Reply::count(if order == Order::Ascending { lower_count } else { higher_count });
    Ok(if with_score { Reply::Array(vec![rank, Reply::Double(score)]) } else { rank })
}

pub(super) fn zrandmember(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let sample = Sample::parse(&args[2..], "withscores")?;
    let mut set = SortedSet::open(context, &args[1])?;
    sample.reply(set.len()? as usize, |rank| {
        let entry = set.range(rank as u64..rank as u64 + 1)?.pop().ok_or(CORRUPT)?;
        Ok((entry.member, Reply::Double(entry.score)))
    })
}
