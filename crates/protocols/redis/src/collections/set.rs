//! The commands on one set, and `SMOVE`. Each member is one element with an empty value.

use std::ops::Bound;

use bytes::Bytes;

use super::{arguments::non_negative, draws, sample::Sample};
use crate::{
    reply::{Error, Reply},
    store::{Context, Kind},
};

fn members(context: &mut Context, key: &[u8]) -> Result<Vec<Bytes>, Error> {
    let elements = context.collection(key, Kind::Set)?.scan(Bound::Unbounded, usize::MAX)?;
    Ok(elements.into_iter().map(|(member, _)| member).collect())
}

/// Adds members, and returns how many are new. Adding an existing member is not a write.
pub(super) fn add(context: &mut Context, key: &[u8], members: &[Bytes]) -> Result<u64, Error> {
    let mut set = context.collection(key, Kind::Set)?;
    let mut added = 0;
    for member in members {
        if set.get(member)?.is_none() {
            set.put(member, Bytes::new())?;
            draws::add(&mut set, member)?;
            added += 1;
        }
    }
    Ok(added)
}

/// Removes members, and returns how many existed.
fn remove(context: &mut Context, key: &[u8], members: &[Bytes]) -> Result<u64, Error> {
    let mut set = context.collection(key, Kind::Set)?;
    let mut removed = 0;
    for member in members {
        removed += u64::from(set.remove(member)?.is_some());
    }
    if removed > 0 {
        draws::discard(&mut set);
    }
    Ok(removed)
}

pub(super) fn srem(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    remove(context, &args[1], &args[2..]).map(Reply::count)
}

pub(super) fn sadd(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    add(context, &args[1], &args[2..]).map(Reply::count)
}

pub(super) fn sismember(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    Ok(Reply::flag(context.collection(&args[1], Kind::Set)?.get(&args[2])?.is_some()))
}

pub(super) fn smismember(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let mut set = context.collection(&args[1], Kind::Set)?;
    let flags = args[2..].iter().map(|member| Ok(Reply::flag(set.get(member)?.is_some())));
    flags.collect::<Result<_, _>>().map(Reply::Array)
}

pub(super) fn smembers(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    Ok(Reply::Set(members(context, &args[1])?.into_iter().map(Reply::Bulk).collect()))
}

pub(super) fn smove(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let (source, destination) = (&args[1], &args[2]);
    if context.kind(source)?.is_none() {
        return Ok(Reply::flag(false));
    }
    context.collection(destination, Kind::Set)?;
    let is_member = context.collection(source, Kind::Set)?.get(&args[3])?.is_some();
    if is_member && source != destination {
        remove(context, source, &args[3..])?;
        add(context, destination, &args[3..])?;
    }
    Ok(Reply::flag(is_member))
}

pub(super) fn spop(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let count = match &args[2..] {
        [] => None,
        [count] => Some(non_negative(count, Error::NOT_POSITIVE)?),
        _ => return Err(Error::SYNTAX),
    };
    let mut set = context.collection(&args[1], Kind::Set)?;
    let mut popped = draws::pop(&mut set, count.unwrap_or(1))?.into_iter().map(Reply::Bulk);
    Ok(if count.is_some() { Reply::Set(popped.collect()) } else { popped.next().unwrap_or(Reply::Null) })
}

pub(super) fn srandmember(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    if args.len() > 3 {
        return Err(Error::SYNTAX);
    }
    let sample = Sample::parse(&args[2..], "")?;
    let members = members(context, &args[1])?;
    sample.reply(members.len(), |index| Ok((members[index].clone(), Reply::Null)))
}
