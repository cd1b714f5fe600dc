//! Chooses random elements for `HRANDFIELD`, `SRANDMEMBER`, `SPOP` and `ZRANDMEMBER`. All are equally likely.

use bytes::Bytes;
use rand::{RngExt, seq::index};

use super::arguments::signed_count;
use crate::{
    command::is,
    reply::{Error, Reply},
};

/// Maximum magnitude of a negative count, which the size of the collection does not bound.
const REPEATS_MAX: u64 = 1_000_000;

/// Returns `count` distinct random indexes below `len`, or all of them.
pub(super) fn distinct(len: usize, count: u64) -> Vec<usize> {
    index::sample(&mut rand::rng(), len, count.min(len as u64) as usize).into_vec()
}

/// The arguments `[count [WITHVALUES]]`.
pub(super) struct Sample {
    /// A negative count allows an element to be chosen several times.
    count: Option<i64>,
    with_values: bool,
}

impl Sample {
    /// Parses the arguments after the key. `values_option` is the command's name for `WITHVALUES`.
    pub fn parse(args: &[Bytes], values_option: &str) -> Result<Self, Error> {
        let Some((count, options)) = args.split_first() else { return Ok(Self { count: None, with_values: false }) };
        let count = signed_count(count)?;
        match options {
            [] => Ok(Self { count: Some(count), with_values: false }),
            [option] if !is(option, values_option) => Err(Error::SYNTAX),
            [_] if count.abs() > i64::MAX / 2 => Err(Error::new("value is out of range")),
            [_] => Ok(Self { count: Some(count), with_values: true }),
            _ => Err(Error::SYNTAX),
        }
    }

    /// Chooses among `len` elements. `element` returns the name and the value at an index.
    pub fn reply(
        &self,
        len: usize,
        mut element: impl FnMut(usize) -> Result<(Bytes, Reply), Error>,
    ) -> Result<Reply, Error> {
        let count = self.count.unwrap_or(1);
        let indexes = if count >= 0 || len == 0 {
            distinct(len, count.unsigned_abs())
        } else if count.unsigned_abs() <= REPEATS_MAX {
            let mut rng = rand::rng();
            (count..0).map(|_| rng.random_range(0..len)).collect()
        } else {
            return Err(Error::new(format_args!("count {count} is below the limit of -{REPEATS_MAX}")));
        };
        let chosen = indexes.into_iter().map(|index| element(index).map(|(name, value)| (Reply::Bulk(name), value)));
        if self.with_values {
            return Ok(Reply::Pairs(chosen.collect::<Result<_, _>>()?));
        }
        let mut names: Vec<_> = chosen.map(|pair| pair.map(|(name, _)| name)).collect::<Result<_, _>>()?;
        Ok(if self.count.is_some() { Reply::Array(names) } else { names.pop().unwrap_or(Reply::Null) })
    }
}
