//! Whether a register is linearizable: whether what its clients were told could have come from one that does one thing at a time.
//!
//! [`check`] looks for an order in which every call takes effect between its begin and its answer, and every answer is what the
//! register says then (Wing and Gong 1993). It goes from answer to answer, and lets calls take effect only before one that needs
//! it (Lowe 2017, "just in time"). It does not go on twice from one state with the same calls done. What is stored under many keys is
//! linearizable when each key is (Horn and Kroening 2015), so that each is a history of its own.

use std::collections::HashSet;

/// What a register holds; nothing when it is absent.
pub type Value = Option<i64>;

/// What is done to a register, with the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Access {
    /// Sees a value.
    Read(Value),
    /// Sets a value.
    Put(i64),
    /// Removes the value.
    Delete,
    /// Sets a value if another is there.
    CompareAndSet {
        /// What must be there.
        from: Value,
        /// The value that is set.
        to: i64,
        /// Whether it was there, or what else; `None` without an answer.
        answer: Option<Result<(), Value>>,
    },
    /// Adds to the value; one that is absent counts as 0.
    Add {
        /// How much.
        by: i64,
        /// What came out; `None` without an answer.
        answer: Option<i64>,
    },
}

impl Access {
    /// Returns what the register holds behind it, if the answer fits what it held before.
    fn take(self, value: Value) -> Option<Value> {
        match self {
            Self::Read(seen) => (seen == value).then_some(value),
            Self::Put(to) => Some(Some(to)),
            Self::Delete => Some(None),
            Self::CompareAndSet { from, to, answer: None } => Some(if value == from { Some(to) } else { value }),
            Self::CompareAndSet { from, to, answer: Some(Ok(())) } => (value == from).then_some(Some(to)),
            Self::CompareAndSet { from, answer: Some(Err(found)), .. } => {
                (value == found && found != from).then_some(value)
            }
            Self::Add { by, answer } => {
                let sum = value.unwrap_or(0) + by;
                answer.is_none_or(|answer| answer == sum).then_some(Some(sum))
            }
        }
    }

    /// Whether it changes nothing, wherever it fits.
    fn only_reads(self) -> bool {
        matches!(self, Self::Read(_) | Self::CompareAndSet { answer: Some(Err(_)), .. })
    }
}

/// A call of a client. Times are places in the order of all begins and answers.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// What was asked for, and the answer.
    pub access: Access,
    /// When it began.
    pub began: u64,
    /// When it was answered; one that never was may take effect at any time, or not at all.
    pub ended: Option<u64>,
}

/// What a check found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is such an order.
    Linearizable,
    /// There is none. Up to the answer of the call at this place there is.
    Broken(usize),
    /// Too many steps, or more than [`OPEN_MAX`] calls at once.
    Undecided,
}

/// Calls that may be under way at once, those without an answer among them.
pub const OPEN_MAX: u32 = u128::BITS;

/// An answer, and the calls that were under way when it came, each with its bit.
struct Completion {
    call: usize,
    bit: u128,
    open: Vec<(usize, u128)>,
}

/// Where a search goes on: so many answers are explained, by these calls of those under way, and this is there.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct SearchState {
    moment: usize,
    done: u128,
    value: Value,
}

/// Looks for an order of the calls of a register that is absent at first, in so many steps at most.
pub fn check(calls: &[Call], steps_max: usize) -> Verdict {
    let Some(moments) = moments(calls) else { return Verdict::Undecided };
    let mut ways = vec![SearchState { moment: 0, done: 0, value: None }];
    let (mut known, mut furthest) = (HashSet::new(), 0);
    while let Some(way) = ways.pop() {
        let SearchState { moment, done, value } = way;
        let Some(Completion { call, bit, open }) = moments.get(moment) else { return Verdict::Linearizable };
        if known.len() == steps_max {
            return Verdict::Undecided;
        }
        if !known.insert(way) {
            continue;
        }
        furthest = furthest.max(moment);
        if done & bit != 0 {
            ways.push(SearchState { moment: moment + 1, done: done & !bit, value });
            continue;
        }
        let rest = open.iter().filter(|(_, bit)| done & bit == 0);
        let fits = |(call, bit): &(usize, u128)| {
            calls[*call].access.take(value).map(|value| SearchState { moment, done: done | bit, value })
        };
        // What only reads, and fits here, need not wait for another place.
        if let Some(read) = rest.clone().filter(|(call, _)| calls[*call].access.only_reads()).find_map(fits) {
            ways.push(read);
            continue;
        }
        ways.extend(rest.filter(|(other, _)| other != call).filter_map(fits));
        ways.extend(fits(&(*call, *bit)));
    }
    Verdict::Broken(moments[furthest].call)
}

/// The answers in order; `None` when too many calls are under way at once.
fn moments(calls: &[Call]) -> Option<Vec<Completion>> {
    let begins = calls.iter().enumerate().map(|(call, Call { began, .. })| (*began, call, true));
    let ends = calls.iter().enumerate().filter_map(|(call, Call { ended, .. })| Some(((*ended)?, call, false)));
    let mut times: Vec<_> = begins.chain(ends).collect();
    times.sort_unstable();
    let (mut open, mut moments): (Vec<(usize, u128)>, _) = (Vec::new(), Vec::new());
    for (_, call, begins) in times {
        if begins {
            let taken = open.iter().fold(0, |taken, (_, bit)| taken | bit);
            open.push((call, 1u128.checked_shl(u128::trailing_ones(taken))?));
        } else {
            let place = open.iter().position(|(other, _)| *other == call)?;
            moments.push(Completion { call, bit: open[place].1, open: open.clone() });
            open.remove(place);
        }
    }
    Some(moments)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Access::*, *};

    const STEPS_MAX: usize = 100_000;

    fn call(access: Access, began: u64, ended: impl Into<Option<u64>>) -> Call {
        Call { access, began, ended: ended.into() }
    }

    fn swap(from: Value, to: i64, answer: Result<(), Value>) -> Access {
        CompareAndSet { from, to, answer: Some(answer) }
    }

    fn add(answer: i64) -> Access {
        Add { by: 1, answer: Some(answer) }
    }

    #[test]
    fn histories_are_told_apart() {
        let (open, linearizable) = (None, Verdict::Linearizable);
        let histories: &[(&str, Vec<Call>, Verdict)] = &[
            ("empty history", vec![], linearizable),
            (
                "sequential calls",
                vec![call(Put(1), 0, 1), call(Read(Some(1)), 2, 3), call(Delete, 4, 5), call(Read(None), 6, 7)],
                linearizable,
            ),
            (
                "stale read",
                vec![call(Put(1), 0, 1), call(Put(2), 2, 3), call(Read(Some(1)), 4, 5)],
                Verdict::Broken(2),
            ),
            (
                "reads concurrent with a write see either value",
                vec![call(Put(1), 0, 9), call(Read(None), 1, 2), call(Read(Some(1)), 3, 4)],
                linearizable,
            ),
            (
                "new, then old",
                vec![call(Put(1), 0, 9), call(Read(Some(1)), 1, 2), call(Read(None), 3, 4)],
                Verdict::Broken(2),
            ),
            (
                "concurrent writes seen in one order",
                vec![call(Put(1), 0, 5), call(Put(2), 1, 4), call(Read(Some(1)), 6, 7)],
                linearizable,
            ),
            (
                "concurrent writes seen in both orders",
                vec![call(Put(1), 0, 5), call(Put(2), 1, 4), call(Read(Some(1)), 6, 7), call(Read(Some(2)), 8, 9)],
                Verdict::Broken(3),
            ),
            (
                "no response, late effect",
                vec![call(Put(1), 0, open), call(Read(None), 1, 2), call(Read(Some(1)), 3, 4)],
                linearizable,
            ),
            (
                "no response, no effect",
                vec![call(Put(1), 0, open), call(Read(None), 1, 2), call(Read(None), 3, 4)],
                linearizable,
            ),
            (
                "no response, effect disappears",
                vec![call(Put(1), 0, open), call(Read(Some(1)), 1, 2), call(Read(None), 3, 4)],
                Verdict::Broken(2),
            ),
            (
                "one of two swaps succeeds",
                vec![call(swap(None, 1, Ok(())), 0, 5), call(swap(None, 2, Err(Some(1))), 1, 4)],
                linearizable,
            ),
            (
                "both swaps succeed",
                vec![call(swap(None, 1, Ok(())), 0, 5), call(swap(None, 2, Ok(())), 1, 4)],
                Verdict::Broken(0),
            ),
            ("swap fails on its expected value", vec![call(swap(None, 1, Err(None)), 0, 1)], Verdict::Broken(0)),
            ("both increments apply", vec![call(add(2), 0, 5), call(add(1), 1, 4)], linearizable),
            ("lost increment", vec![call(add(1), 0, 5), call(add(1), 1, 4)], Verdict::Broken(0)),
        ];
        for (what, calls, verdict) in histories {
            assert_eq!(check(calls, STEPS_MAX), *verdict, "{what}");
        }
    }

    /// What cannot be decided in time is not taken for either.
    #[test]
    fn a_search_gives_up() {
        let begun =
            |count: i64| (0..count).map(|value| call(Put(value), value.unsigned_abs(), None)).collect::<Vec<_>>();
        let mut calls = begun(20);
        calls.push(call(Read(Some(-1)), 20, 21));
        assert_eq!(check(&calls, 1_000), Verdict::Undecided);
        assert_eq!(check(&begun(i64::from(OPEN_MAX)), 1_000), Verdict::Linearizable);
        assert_eq!(check(&begun(i64::from(OPEN_MAX) + 1), 1_000), Verdict::Undecided);
    }

    /// A history that a register gave, each client with one call at a time: it begins, takes effect and is answered.
    fn played(moves: &[(usize, u8, i64)]) -> Vec<Call> {
        let (mut value, mut calls, mut clients) = (None, Vec::<Call>::new(), vec![(None, false); 6]);
        for (time, (client, kind, to)) in (0..).zip(moves) {
            let (current, is_done) = &mut clients[*client];
            match current {
                None => {
                    let access = match kind {
                        0 => Read(None),
                        1 => Delete,
                        2 => Add { by: *to, answer: None },
                        3 => CompareAndSet { from: Some(*to), to: to + 1, answer: None },
                        _ => Put(*to),
                    };
                    (*current, *is_done) = (Some(calls.len()), false);
                    calls.push(call(access, time, None));
                }
                Some(place) if !*is_done => {
                    let access = &mut calls[*place].access;
                    match access {
                        Read(seen) => *seen = value,
                        Add { by, answer } => *answer = Some(value.unwrap_or(0) + *by),
                        CompareAndSet { from, answer, .. } => {
                            *answer = Some(if *from == value { Ok(()) } else { Err(value) })
                        }
                        Put(_) | Delete => {}
                    }
                    value = access.take(value).expect("the result matches the register");
                    *is_done = true;
                }
                Some(place) => {
                    calls[*place].ended = Some(time);
                    *current = None;
                }
            }
        }
        // Nobody knows what a read without an answer saw.
        calls.retain(|call| call.ended.is_some() || !matches!(call.access, Read(_)));
        calls
    }

    proptest! {
        /// What one register answered is linearizable; with an answer that it cannot give it is not.
        #[test]
        fn a_register_is_linearizable(moves in prop::collection::vec((0..6usize, 0..6u8, 0..4i64), 0..300)) {
            let mut calls = played(&moves);
            prop_assert_eq!(check(&calls, STEPS_MAX), Verdict::Linearizable);
            let read = calls.iter().position(|call| matches!(call.access, Read(_)));
            if let Some(read) = read {
                calls[read].access = Read(Some(1_000_000));
                prop_assert_eq!(check(&calls, STEPS_MAX), Verdict::Broken(read));
            }
        }
    }
}
