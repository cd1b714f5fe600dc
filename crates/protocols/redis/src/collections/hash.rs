//! The hash commands. Each field is one element.

use std::ops::Bound;

use bytes::Bytes;

use super::sample::Sample;
use crate::{
    reply::{Error, LongDouble, Reply, integer, parse_integer},
    store::{Context, Kind},
};

fn fields(context: &mut Context, key: &[u8]) -> Result<Vec<(Bytes, Bytes)>, Error> {
    context.collection(key, Kind::Hash)?.scan(Bound::Unbounded, usize::MAX)
}

/// Returns the value of the field in `command key field`.
fn value(context: &mut Context, args: &[Bytes]) -> Result<Option<Bytes>, Error> {
    context.collection(&args[1], Kind::Hash)?.get(&args[2])
}

/// Sets the fields in `command key field value...`, and returns how many are new.
fn set_fields(context: &mut Context, args: &[Bytes], command: &str) -> Result<u64, Error> {
    let (pairs, []) = args[2..].as_chunks() else { return Err(Error::arity(command)) };
    let mut hash = context.collection(&args[1], Kind::Hash)?;
    pairs.iter().map(|[field, value]| hash.put(field, value.clone()).map(u64::from)).sum()
}

pub(super) fn hset(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    set_fields(context, args, "hset").map(Reply::count)
}

pub(super) fn hmset(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    set_fields(context, args, "hmset").map(|_| Reply::OK)
}

pub(super) fn hsetnx(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let mut hash = context.collection(&args[1], Kind::Hash)?;
    Ok(Reply::flag(hash.get(&args[2])?.is_none() && hash.put(&args[2], args[3].clone())?))
}

pub(super) fn hget(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    value(context, args).map(Reply::optional)
}

pub(super) fn hmget(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let mut hash = context.collection(&args[1], Kind::Hash)?;
    args[2..].iter().map(|field| hash.get(field).map(Reply::optional)).collect::<Result<_, _>>().map(Reply::Array)
}

pub(super) fn hgetall(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let fields = fields(context, &args[1])?.into_iter();
    Ok(Reply::Map(fields.map(|(field, value)| (Reply::Bulk(field), Reply::Bulk(value))).collect()))
}

pub(super) fn hkeys(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    Ok(Reply::bulks(fields(context, &args[1])?.into_iter().map(|(field, _)| field)))
}

pub(super) fn hvals(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    Ok(Reply::bulks(fields(context, &args[1])?.into_iter().map(|(_, value)| value)))
}

pub(super) fn hdel(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let mut hash = context.collection(&args[1], Kind::Hash)?;
    let removed = args[2..].iter().map(|name| Ok(u64::from(hash.remove(name)?.is_some())));
    removed.sum::<Result<u64, Error>>().map(Reply::count)
}

pub(super) fn hexists(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    Ok(Reply::flag(value(context, args)?.is_some()))
}

pub(super) fn hstrlen(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    Ok(Reply::count(value(context, args)?.map_or(0, |value| value.len())))
}

pub(super) fn hincrby(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let increment = integer(&args[3])?;
    let mut hash = context.collection(&args[1], Kind::Hash)?;
    let old = hash.get(&args[2])?.map_or(Some(0), |value| parse_integer(&value));
    let old = old.ok_or(Error::fixed("ERR hash value is not an integer"))?;
    let new = old.checked_add(increment).ok_or(Error::OVERFLOW)?;
    hash.put(&args[2], new.to_string().into())?;
    Ok(Reply::Integer(new))
}

pub(super) fn hincrbyfloat(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let increment = LongDouble::parse(&args[3]).ok_or(Error::NOT_FLOAT)?;
    if !increment.is_finite() {
        return Err(Error::new("value is NaN or Infinity"));
    }
    let mut hash = context.collection(&args[1], Kind::Hash)?;
    let old = LongDouble::parse(hash.get(&args[2])?.as_deref().unwrap_or(b"0"));
    let old = old.ok_or(Error::fixed("ERR hash value is not a float"))?;
    let new = old.sum_text(&increment).ok_or(Error::NOT_FINITE)?;
    hash.put(&args[2], new.clone())?;
    Ok(Reply::Bulk(new))
}

pub(super) fn hrandfield(context: &mut Context, args: &[Bytes]) -> Result<Reply, Error> {
    let sample = Sample::parse(&args[2..], "withvalues")?;
    let fields = fields(context, &args[1])?;
    sample.reply(fields.len(), |index| Ok((fields[index].0.clone(), Reply::Bulk(fields[index].1.clone()))))
}
