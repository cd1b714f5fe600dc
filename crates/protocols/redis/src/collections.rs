//! The commands on hashes, lists, sets and sorted sets.
//!
//! Each type is built on a [`Collection`](crate::store::Collection). Replies, error texts and the order in which
//! arguments and types are checked are those of Redis 8, which `server/tests/redis/differential.py` verifies.

mod algebra;
mod arguments;
mod draws;
mod hash;
mod list;
mod pops;
mod ranges;
mod ring;
mod sample;
mod scan;
mod set;
mod sort;
mod sorted_set;
#[cfg(test)]
mod tests;
mod tree;

use bytes::Bytes;

use self::{
    algebra::{
        Operation::{Difference, Intersection, Union},
        Output, combine_sorted_sets,
    },
    pops::Side,
    ranges::By,
    ring::End::{Left, Right},
    sorted_set::Order::{Ascending, Descending},
};
use crate::{
    command::{Command, Keys},
    reply::{Error, Reply},
    store::{Context, Kind},
};

/// The destination and the inputs of `ZUNIONSTORE` and `ZINTERSTORE`.
const STORE_KEYS: Keys = Keys::Counted { count_at: 2 };
/// The keys after a number in argument 1.
const COUNTED_KEYS: Keys = Keys::After { count_at: 1 };
/// The keys after a timeout and a number.
const TIMED_COUNTED_KEYS: Keys = Keys::After { count_at: 2 };
/// The keys before a timeout.
const TIMED_KEYS: Keys = Keys::Range { first: 1, last: -2, step: 1 };

/// The command table of all collection types.
pub(crate) const COMMANDS: &[Command] = &[
    // Hashes
    Command::write("hdel", -3, Keys::ONE, hash::hdel),
    Command::read("hexists", 3, Keys::ONE, hash::hexists),
    Command::read("hget", 3, Keys::ONE, hash::hget),
    Command::read("hgetall", 2, Keys::ONE, hash::hgetall),
    Command::write("hincrby", 4, Keys::ONE, hash::hincrby),
    Command::write("hincrbyfloat", 4, Keys::ONE, hash::hincrbyfloat),
    Command::read("hkeys", 2, Keys::ONE, hash::hkeys),
    Command::read("hlen", 2, Keys::ONE, |c, args| len(c, args, Kind::Hash)),
    Command::read("hmget", -3, Keys::ONE, hash::hmget),
    Command::write("hmset", -4, Keys::ONE, hash::hmset),
    Command::read("hrandfield", -2, Keys::ONE, hash::hrandfield),
    Command::read("hscan", -3, Keys::ONE, |c, args| scan::scan(c, args, Kind::Hash)),
    Command::write("hset", -4, Keys::ONE, hash::hset),
    Command::write("hsetnx", 4, Keys::ONE, hash::hsetnx),
    Command::read("hstrlen", 3, Keys::ONE, hash::hstrlen),
    Command::read("hvals", 2, Keys::ONE, hash::hvals),
    // Lists
    Command::write("blmove", 6, Keys::TWO, pops::move_or_block).blocking(),
    Command::write("blmpop", -5, TIMED_COUNTED_KEYS, |c, args| pops::multi_pop_or_block(c, args, Kind::List))
        .blocking(),
    Command::write("blpop", -3, TIMED_KEYS, |c, args| pops::pop_or_block(c, args, Side::List(Left))).blocking(),
    Command::write("brpop", -3, TIMED_KEYS, |c, args| pops::pop_or_block(c, args, Side::List(Right))).blocking(),
    Command::write("brpoplpush", 4, Keys::TWO, pops::move_or_block).blocking(),
    Command::read("lindex", 3, Keys::ONE, list::lindex),
    Command::write("linsert", 5, Keys::ONE, list::linsert),
    Command::read("llen", 2, Keys::ONE, |c, args| len(c, args, Kind::List)),
    Command::write("lmove", 5, Keys::TWO, list::lmove),
    Command::write("lmpop", -4, COUNTED_KEYS, |c, args| pops::multi_pop(c, args, Kind::List)),
    Command::write("lpop", -2, Keys::ONE, |c, args| list::pop(c, args, Left)),
    Command::read("lpos", -3, Keys::ONE, list::lpos),
    Command::write("lpush", -3, Keys::ONE, |c, args| list::push(c, args, Left)),
    Command::write("lpushx", -3, Keys::ONE, |c, args| list::push_if_exists(c, args, Left)),
    Command::read("lrange", 4, Keys::ONE, list::lrange),
    Command::write("lrem", 4, Keys::ONE, list::lrem),
    Command::write("lset", 4, Keys::ONE, list::lset),
    Command::write("ltrim", 4, Keys::ONE, list::ltrim),
    Command::write("rpop", -2, Keys::ONE, |c, args| list::pop(c, args, Right)),
    Command::write("rpoplpush", 3, Keys::TWO, |c, args| list::move_value(c, args, Right, Left)),
    Command::write("rpush", -3, Keys::ONE, |c, args| list::push(c, args, Right)),
    Command::write("rpushx", -3, Keys::ONE, |c, args| list::push_if_exists(c, args, Right)),
    // Sets
    Command::write("sadd", -3, Keys::ONE, set::sadd),
    Command::read("scard", 2, Keys::ONE, |c, args| len(c, args, Kind::Set)),
    Command::read("sdiff", -2, Keys::ALL, |c, args| algebra::read_set(c, args, Difference)),
    Command::write("sdiffstore", -3, Keys::ALL, |c, args| algebra::store_set(c, args, Difference)),
    Command::read("sinter", -2, Keys::ALL, |c, args| algebra::read_set(c, args, Intersection)),
    Command::read("sintercard", -3, COUNTED_KEYS, algebra::sintercard),
    Command::write("sinterstore", -3, Keys::ALL, |c, args| algebra::store_set(c, args, Intersection)),
    Command::read("sismember", 3, Keys::ONE, set::sismember),
    Command::read("smembers", 2, Keys::ONE, set::smembers),
    Command::read("smismember", -3, Keys::ONE, set::smismember),
    Command::write("smove", 4, Keys::TWO, set::smove),
    Command::write("spop", -2, Keys::ONE, set::spop),
    Command::read("srandmember", -2, Keys::ONE, set::srandmember),
    Command::write("srem", -3, Keys::ONE, set::srem),
    Command::read("sscan", -3, Keys::ONE, |c, args| scan::scan(c, args, Kind::Set)),
    Command::read("sunion", -2, Keys::ALL, |c, args| algebra::read_set(c, args, Union)),
    Command::write("sunionstore", -3, Keys::ALL, |c, args| algebra::store_set(c, args, Union)),
    // Sorted sets
    Command::write("bzmpop", -5, TIMED_COUNTED_KEYS, |c, args| pops::multi_pop_or_block(c, args, Kind::SortedSet))
        .blocking(),
    Command::write("bzpopmax", -3, TIMED_KEYS, |c, args| pops::pop_or_block(c, args, Side::SortedSet(Descending)))
        .blocking(),
    Command::write("bzpopmin", -3, TIMED_KEYS, |c, args| pops::pop_or_block(c, args, Side::SortedSet(Ascending)))
        .blocking(),
    Command::write("zadd", -4, Keys::ONE, sorted_set::zadd),
    Command::read("zcard", 2, Keys::ONE, |c, args| len(c, args, Kind::SortedSet)),
    Command::read("zcount", 4, Keys::ONE, |c, args| ranges::count(c, args, By::Score)),
    Command::read("zdiff", -3, COUNTED_KEYS, |c, args| combine_sorted_sets(c, args, Difference, Output::Reply)),
    Command::write("zdiffstore", -4, STORE_KEYS, |c, args| combine_sorted_sets(c, args, Difference, Output::Store)),
    Command::write("zincrby", 4, Keys::ONE, sorted_set::zincrby),
    Command::read("zinter", -3, COUNTED_KEYS, |c, args| combine_sorted_sets(c, args, Intersection, Output::Reply)),
    Command::read("zintercard", -3, COUNTED_KEYS, |c, args| combine_sorted_sets(c, args, Intersection, Output::Count)),
    Command::write("zinterstore", -4, STORE_KEYS, |c, args| combine_sorted_sets(c, args, Intersection, Output::Store)),
    Command::read("zlexcount", 4, Keys::ONE, |c, args| ranges::count(c, args, By::Member)),
    Command::write("zmpop", -4, COUNTED_KEYS, |c, args| pops::multi_pop(c, args, Kind::SortedSet)),
    Command::read("zmscore", -3, Keys::ONE, sorted_set::zmscore),
    Command::write("zpopmax", -2, Keys::ONE, |c, args| ranges::pop(c, args, Descending)),
    Command::write("zpopmin", -2, Keys::ONE, |c, args| ranges::pop(c, args, Ascending)),
    Command::read("zrandmember", -2, Keys::ONE, sorted_set::zrandmember),
    Command::read("zrange", -4, Keys::ONE, |c, args| ranges::read(c, args, None)),
    Command::read("zrangebylex", -4, Keys::ONE, |c, args| ranges::read(c, args, Some((By::Member, Ascending)))),
    Command::read("zrangebyscore", -4, Keys::ONE, |c, args| ranges::read(c, args, Some((By::Score, Ascending)))),
    Command::write("zrangestore", -5, Keys::TWO, algebra::zrangestore),
    Command::read("zrank", -3, Keys::ONE, |c, args| sorted_set::rank(c, args, Ascending)),
    Command::write("zrem", -3, Keys::ONE, sorted_set::zrem),
    Command::write("zremrangebylex", 4, Keys::ONE, |c, args| ranges::remove(c, args, By::Member)),
    Command::write("zremrangebyrank", 4, Keys::ONE, |c, args| ranges::remove(c, args, By::Rank)),
    Command::write("zremrangebyscore", 4, Keys::ONE, |c, args| ranges::remove(c, args, By::Score)),
    Command::read("zrevrange", -4, Keys::ONE, |c, args| ranges::read(c, args, Some((By::Rank, Descending)))),
    Command::read("zrevrangebylex", -4, Keys::ONE, |c, args| ranges::read(c, args, Some((By::Member, Descending)))),
    Command::read("zrevrangebyscore", -4, Keys::ONE, |c, args| ranges::read(c, args, Some((By::Score, Descending)))),
    Command::read("zrevrank", -3, Keys::ONE, |c, args| sorted_set::rank(c, args, Descending)),
    Command::read("zscan", -3, Keys::ONE, |c, args| scan::scan(c, args, Kind::SortedSet)),
    Command::read("zscore", 3, Keys::ONE, sorted_set::zscore),
    Command::read("zunion", -3, COUNTED_KEYS, |c, args| combine_sorted_sets(c, args, Union, Output::Reply)),
    Command::write("zunionstore", -4, STORE_KEYS, |c, args| combine_sorted_sets(c, args, Union, Output::Store)),
    // Lists, sets and sorted sets
    Command::write("sort", -2, Keys::ONE, |c, args| sort::sort(c, args, true)),
    Command::read("sort_ro", -2, Keys::ONE, |c, args| sort::sort(c, args, false)),
];

/// Evaluates `HLEN`, `LLEN`, `SCARD` or `ZCARD`.
fn len(context: &mut Context, args: &[Bytes], kind: Kind) -> Result<Reply, Error> {
    context.collection(&args[1], kind)?.len().map(Reply::count)
}
