//! The pops that take the first of several keys or that block, on top of the plain pops of lists and sorted sets.
//!
//! A blocking command tries once, and returns [`Reply::Blocked`] if it finds nothing. The session does the waiting.

use std::time::Duration;

use bytes::Bytes;

use super::{
    arguments::positive,
    list::{self, parse_end},
    ranges,
    ring::End,
    sorted_set::Order,
};
use crate::{
    command::is,
    reply::{Blocked, Error, LongDouble, Reply, parse_double, parse_double_bound},
    store::{Context, Kind},
};

/// The type of the keys, and the end from which elements are taken.
#[derive(Clone, Copy)]
pub(super) enum Side {
    List(End),
    SortedSet(Order),
}

impl Side {
    fn parse(argument: &[u8], kind: Kind) -> Result<Self, Error> {
        match kind {
            Kind::List => parse_end(argument, "left", "right").map(Self::List),
            _ if is(argument, "min") => Ok(Self::SortedSet(Order::Ascending)),
            _ if is(argument, "max") => Ok(Self::SortedSet(Order::Descending)),
            _ => Err(Error::SYNTAX),
        }
    }

    /// Pops from the first of `keys` that exists, and returns that key and the reply of the plain pop.
    fn pop_first(self, context: &mut Context, keys: &[Bytes], count: Option<u64>) -> Result<Option<[Reply; 2]>, Error> {
        for key in keys {
            if context.kind(key)?.is_none() {
                continue;
            }
            let count = count.map(|count| count.to_string().into());
            let args: Vec<Bytes> = [Bytes::new(), key.clone()].into_iter().chain(count).collect();
            let popped = match self {
                Self::List(end) => list::pop(context, &args, end)?,
                Self::SortedSet(order) => ranges::pop(context, &args, order)?,
            };
            return Ok(Some([Reply::Bulk(key.clone()), popped]));
        }
        Ok(None)
    }
}

/// Parses a timeout in seconds. 0 waits for ever.
fn timeout(context: &Context, text: &[u8]) -> Result<Option<Duration>, Error> {
    // Redis reads a timeout with extended precision, whose range exceeds that of a score.
    let seconds = parse_double_bound(text).filter(|_| LongDouble::parse(text).is_some());
    let seconds = seconds.ok_or(Error::fixed("ERR timeout is not a float or out of range"))?;
    let is_zero = parse_double(text) == Some(0.0);
    let ms = (seconds * 1_000.0).ceil();
    if ms < 0.0 {
        return Err(Error::fixed("ERR timeout is negative"));
    }
    if ms + context.now_ms() as f64 >= i64::MAX as f64 {
        return Err(Error::fixed("ERR timeout is out of range"));
    }
    // A positive number that is too small for `f64` must not wait for ever.
    let is_positive = !is_zero && seconds.is_sign_positive();
    Ok(is_positive.then(|| Duration::from_millis(ms.max(1.0) as u64)))
}

fn blocked(keys: &[Bytes], timeout: Option<Duration>, otherwise: Reply) -> Reply {
    Reply::Blocked(Box::new(Blocked { keys: keys.to_vec(), timeout, retry: None, otherwise }))
}

/// Evaluates `BLPOP`, `BRPOP`, `BZPOPMIN` or `BZPOPMAX key... timeout`.
pub(super) fn pop_or_block(context: &mut Context, args: &[Bytes], side: Side) -> Result<Reply, Error> {
    let keys = &args[1..args.len() - 1];
    let timeout = timeout(context, &args[args.len() - 1])?;
    Ok(match side.pop_first(context, keys, None)? {
        Some([key, Reply::Array(member_and_score)]) => Reply::Array([vec![key], member_and_score].concat()),
        Some(key_and_value) => Reply::Array(key_and_value.into()),
        None => blocked(keys, timeout, Reply::NullArray),
    })
}

/// Evaluates `BLMOVE from to LEFT|RIGHT LEFT|RIGHT timeout` or `BRPOPLPUSH from to timeout`.
pub(super) fn move_or_block(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let (from, to) = match args {
        [_, _, _, from, to, _] => (parse_end(from, "left", "right")?, parse_end(to, "left", "right")?),
        _ => (End::Right, End::Left),
    };
    let timeout = timeout(context, &args[args.len() - 1])?;
    Ok(match list::move_value(context, args, from, to)? {
        Reply::Null => blocked(&args[1..2], timeout, Reply::Null),
        moved => moved,
    })
}

/// The arguments `numkeys key... side [COUNT count]`.
struct MultiPop<'a> {
    keys: &'a [Bytes],
    side: Side,
    count: u64,
}

impl<'a> MultiPop<'a> {
    fn parse(args: &'a [Bytes], kind: Kind) -> Result<Self, Error> {
        let key_count = positive(&args[0], Error::fixed("ERR numkeys should be greater than 0"))?;
        let Some((keys, [side, options @ ..])) = args[1..].split_at_checked(key_count as usize) else {
            return Err(Error::SYNTAX);
        };
        let side = Side::parse(side, kind)?;
        let count = match options {
            [] => 1,
            [name, count, rest @ ..] if is(name, "count") => {
                let count = positive(count, Error::fixed("ERR count should be greater than 0"))?;
                rest.is_empty().then_some(count).ok_or(Error::SYNTAX)?
            }
            _ => return Err(Error::SYNTAX),
        };
        Ok(Self { keys, side, count })
    }

    fn run(&self, context: &mut Context) -> Result<Option<Reply>, Error> {
        let Some([key, popped]) = self.side.pop_first(context, self.keys, Some(self.count))? else { return Ok(None) };
        let elements = match popped {
            // Unlike those of `ZPOPMIN`, the pairs are nested in RESP2 too.
            Reply::Pairs(pairs) => {
                Reply::Array(pairs.into_iter().map(|(member, score)| Reply::Array(vec![member, score])).collect())
            }
            values => values,
        };
        Ok(Some(Reply::Array(vec![key, elements])))
    }
}

/// Evaluates `LMPOP` or `ZMPOP`.
pub(super) fn multi_pop(context: &mut Context, args: &[Bytes], kind: Kind) -> Result<Reply, Error> {
    Ok(MultiPop::parse(&args[1..], kind)?.run(context)?.unwrap_or(Reply::NullArray))
}

/// Evaluates `BLMPOP` or `BZMPOP`, whose first argument is the timeout.
pub(super) fn multi_pop_or_block(context: &mut Context, args: &[Bytes], kind: Kind) -> Result<Reply, Error> {
    let pop = MultiPop::parse(&args[2..], kind)?;
    let timeout = timeout(context, &args[1])?;
    Ok(pop.run(context)?.unwrap_or_else(|| blocked(pop.keys, timeout, Reply::NullArray)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_key_with_elements_is_popped() {
        Context::empty().check(
            "RPUSH b 1 2 3 4 => :4
            BLPOP a b 0 => *2 $1 b $1 1
            LMPOP 2 a b RIGHT COUNT 2 => *2 $1 b *2 $1 4 $1 3
            BRPOPLPUSH b a 0 => $1 2
            BZPOPMIN b a 0 => -WRONGTYPE Operation against a key holding the wrong kind of value
            ZADD z 1 x 2 y => :2
            BZPOPMAX z 0 => *3 $1 z $1 y $1 2
            BZMPOP 0 1 z MIN COUNT 5 => *2 $1 z *1 *2 $1 x $1 1
            BLPOP a 1e400 => -ERR timeout is out of range
            BLPOP a 1e5000 => -ERR timeout is not a float or out of range
            BLPOP a -1e400 => -ERR timeout is negative
            BLPOP a -1 => -ERR timeout is negative",
        );
    }

    #[test]
    fn a_move_waits_only_for_its_source() {
        let reply = Context::empty().call(&["BLMOVE", "a", "b", "LEFT", "RIGHT", "0.0001"]);
        assert_eq!(reply, blocked(&["a".into()], Some(Duration::from_millis(1)), Reply::Null));
    }
}
