//! A linearizability checker for the history of one register.
//!
//! [`check`] searches for a total order in which every call takes effect between its invocation and its response, and
//! every response matches the register's value at that point (Wing and Gong 1993). The search advances from response to
//! response and linearizes a call only when a response requires it (Lowe 2017, "just in time"). Visited states are
//! memoized. A multi-key store is linearizable if each key is (Horn and Kroening 2015), so each key is checked
//! separately.

use std::collections::HashSet;

/// The value of a register, or `None` if it is absent.
pub type Value = Option<i64>;

/// An operation on a register, together with its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Access {
    /// A read that returned this value.
    Read(Value),
    /// Sets a value.
    Put(i64),
    /// Removes the value.
    Delete,
    /// Sets the value if the current value is the expected one.
    CompareAndSet {
        /// The expected value.
        from: Value,
        /// The new value.
        to: i64,
        /// `Ok` on a match, `Err` with the actual value on a mismatch, or `None` if there was no response.
        response: Option<Result<(), Value>>,
    },
    /// Adds to the value. An absent value counts as 0.
    Add {
        /// The amount to add.
        by: i64,
        /// The new value, or `None` if there was no response.
        response: Option<i64>,
    },
}

impl Access {
    /// Applies the operation to `value` and returns the new value, or `None` if the recorded result contradicts
    /// `value`.
    fn take(self, value: Value) -> Option<Value> {
        match self {
            Self::Read(seen) => (seen == value).then_some(value),
            Self::Put(to) => Some(Some(to)),
            Self::Delete => Some(None),
            Self::CompareAndSet { from, to, response: None } => Some(if value == from { Some(to) } else { value }),
            Self::CompareAndSet { from, to, response: Some(Ok(())) } => (value == from).then_some(Some(to)),
            Self::CompareAndSet { from, response: Some(Err(found)), .. } => {
                (value == found && found != from).then_some(value)
            }
            Self::Add { by, response } => {
                let sum = value.unwrap_or(0) + by;
                response.is_none_or(|response| response == sum).then_some(Some(sum))
            }
        }
    }

    /// Returns whether the operation leaves the register unchanged wherever it is linearized.
    fn only_reads(self) -> bool {
        matches!(self, Self::Read(_) | Self::CompareAndSet { response: Some(Err(_)), .. })
    }
}

/// A client call. Times are logical: positions in the order of all invocations and responses.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// The operation and its result.
    pub access: Access,
    /// The time of the invocation.
    pub began: u64,
    /// The time of the response. A call without a response may take effect at any later time, or never.
    pub ended: Option<u64>,
}

/// The result of a linearizability check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A valid order exists.
    Linearizable,
    /// No valid order exists. The history is linearizable until just before the response of the call at this index.
    Broken(usize),
    /// The search reached its step limit, or more than [`OPEN_MAX`] calls were concurrent.
    Undecided,
}

/// Maximum number of concurrent calls, including calls that never get a response.
pub const OPEN_MAX: u32 = u128::BITS;

/// A response and the calls that were pending at that time, each with its bit in `SearchState::done`.
struct Completion {
    call: usize,
    bit: u128,
    open: Vec<(usize, u128)>,
}

/// A search state: the number of responses explained, the pending calls already linearized, and the register's value.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct SearchState {
    moment: usize,
    done: u128,
    value: Value,
}

/// Checks the history of an initially absent register, visiting at most `steps_max` states.
pub fn check(calls: &[Call], steps_max: usize) -> Verdict {
    let Some(moments) = moments(calls) else { return Verdict::Undecided };
    let mut stack = vec![SearchState { moment: 0, done: 0, value: None }];
    let (mut visited, mut furthest) = (HashSet::new(), 0);
    while let Some(state) = stack.pop() {
        let SearchState { moment, done, value } = state;
        let Some(Completion { call, bit, open }) = moments.get(moment) else { return Verdict::Linearizable };
        if visited.len() == steps_max {
            return Verdict::Undecided;
        }
        if !visited.insert(state) {
            continue;
        }
        furthest = furthest.max(moment);
        if done & bit != 0 {
            stack.push(SearchState { moment: moment + 1, done: done & !bit, value });
            continue;
        }
        let rest = open.iter().filter(|(_, bit)| done & bit == 0);
        let fits = |(call, bit): &(usize, u128)| {
            calls[*call].access.take(value).map(|value| SearchState { moment, done: done | bit, value })
        };
        // A read-only call that is valid here can be linearized immediately, without exploring alternatives.
        if let Some(read) = rest.clone().filter(|(call, _)| calls[*call].access.only_reads()).find_map(fits) {
            stack.push(read);
            continue;
        }
        stack.extend(rest.filter(|(other, _)| other != call).filter_map(fits));
        stack.extend(fits(&(*call, *bit)));
    }
    Verdict::Broken(moments[furthest].call)
}

/// Returns the responses in order, or `None` if more than [`OPEN_MAX`] calls are concurrent.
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
            let index = open.iter().position(|(other, _)| *other == call)?;
            moments.push(Completion { call, bit: open[index].1, open: open.clone() });
            open.remove(index);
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

    fn swap(from: Value, to: i64, response: Result<(), Value>) -> Access {
        CompareAndSet { from, to, response: Some(response) }
    }

    fn add(response: i64) -> Access {
        Add { by: 1, response: Some(response) }
    }

    #[test]
    fn linearizable_and_invalid_histories_are_distinguished() {
        let (open, linearizable) = (None, Verdict::Linearizable);
        let histories: &[(&str, Vec<Call>, Verdict)] = &[
            ("empty history", vec![], linearizable),
            (
                "sequential calls",
                vec![call(Put(1), 0, 1), call(Read(Some(1)), 2, 3), call(Delete, 4, 5), call(Read(None), 6, 7)],
                linearizable,
            ),
            ("stale read", vec![call(Put(1), 0, 1), call(Put(2), 2, 3), call(Read(Some(1)), 4, 5)], Verdict::Broken(2)),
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
        for (description, calls, verdict) in histories {
            assert_eq!(check(calls, STEPS_MAX), *verdict, "{description}");
        }
    }

    /// A history that exceeds a limit is undecided, not linearizable or broken.
    #[test]
    fn a_search_is_undecided_at_its_step_limit() {
        let begun =
            |count: i64| (0..count).map(|value| call(Put(value), value.unsigned_abs(), None)).collect::<Vec<_>>();
        let mut calls = begun(20);
        calls.push(call(Read(Some(-1)), 20, 21));
        assert_eq!(check(&calls, 1_000), Verdict::Undecided);
        assert_eq!(check(&begun(i64::from(OPEN_MAX)), 1_000), Verdict::Linearizable);
        assert_eq!(check(&begun(i64::from(OPEN_MAX) + 1), 1_000), Verdict::Undecided);
    }

    /// Generates a history from a correct register. Each move advances one client's call: invoke, apply or respond.
    fn generate_history(moves: &[(usize, u8, i64)]) -> Vec<Call> {
        let (mut value, mut calls, mut clients) = (None, Vec::<Call>::new(), vec![(None, false); 6]);
        for (time, (client, kind, to)) in (0..).zip(moves) {
            let (current, is_done) = &mut clients[*client];
            match current {
                None => {
                    let access = match kind {
                        0 => Read(None),
                        1 => Delete,
                        2 => Add { by: *to, response: None },
                        3 => CompareAndSet { from: Some(*to), to: to + 1, response: None },
                        _ => Put(*to),
                    };
                    (*current, *is_done) = (Some(calls.len()), false);
                    calls.push(call(access, time, None));
                }
                Some(index) if !*is_done => {
                    let access = &mut calls[*index].access;
                    match access {
                        Read(seen) => *seen = value,
                        Add { by, response } => *response = Some(value.unwrap_or(0) + *by),
                        CompareAndSet { from, response, .. } => {
                            *response = Some(if *from == value { Ok(()) } else { Err(value) })
                        }
                        Put(_) | Delete => {}
                    }
                    value = access.take(value).expect("the result matches the register");
                    *is_done = true;
                }
                Some(index) => {
                    calls[*index].ended = Some(time);
                    *current = None;
                }
            }
        }
        // A read without a response has no known result.
        calls.retain(|call| call.ended.is_some() || !matches!(call.access, Read(_)));
        calls
    }

    proptest! {
        /// The history of a correct register is linearizable, and stops being so when a read returns an impossible
        /// value.
        #[test]
        fn a_register_is_linearizable(moves in prop::collection::vec((0..6usize, 0..6u8, 0..4i64), 0..300)) {
            let mut calls = generate_history(&moves);
            prop_assert_eq!(check(&calls, STEPS_MAX), Verdict::Linearizable);
            let read = calls.iter().position(|call| matches!(call.access, Read(_)));
            if let Some(read) = read {
                calls[read].access = Read(Some(1_000_000));
                prop_assert_eq!(check(&calls, STEPS_MAX), Verdict::Broken(read));
            }
        }
    }
}
