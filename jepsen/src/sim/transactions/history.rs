//! The history of a transaction workload, and its check for strict serializability.
//!
//! Each write adds a unique *element* to its player's sequence, so a read shows which writes preceded it, and the final
//! sequences give the order of all writes. Every read is checked at once for duplicate, aborted, fractured and missing
//! elements. At the end, the dependency graph must have no cycle (Adya, 1999). Its edges are:
//!
//! - write-write: from the operation of an element to that of the next element;
//! - write-read: from the operation of the last element that a read saw to that read;
//! - read-write: from a read to the operation of the first element that it did not see;
//! - real time: from an operation or read to those that began after it had ended.
//!
//! Reads of the past are not in the graph, because timestamps follow real time only within the clock offset.

use std::collections::{BTreeMap, BTreeSet};

use galoo_proto::{Hlc, command::TransactionId};

use crate::sim::Violation;

/// Maximum writes of one operation.
const WRITES_MAX: usize = 4;

/// Returns the element of an operation's write.
pub(super) fn element(operation: usize, write: usize) -> usize {
    operation * WRITES_MAX + write
}

pub(super) fn operation_of(element: usize) -> usize {
    element / WRITES_MAX
}

/// A player as one read saw it. Only the bank uses the fields after `elements`.
#[derive(Debug, Default)]
pub(super) struct Row {
    pub(super) elements: Vec<usize>,
    /// The timestamp of each element.
    pub(super) timestamps: Vec<u64>,
    pub(super) count: i64,
    pub(super) balance: i64,
}

/// The result of a read, by player.
pub(super) type Rows = BTreeMap<u64, Row>;

/// The definite result of an operation.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) enum Outcome {
    /// `lengths` has, for each write, the length of its player's sequence after it.
    Committed {
        version: u64,
        lengths: Vec<usize>,
    },
    Aborted,
}

/// A transaction or a single-player write, including all its retries.
struct Operation {
    /// The player and the amount of each write.
    writes: Vec<(u64, i64)>,
    began: u64,
    outcome: Option<Outcome>,
    /// The first time at which any client knew of the commit, from the response or from a read.
    visible: Option<u64>,
}

/// A completed linearizable read.
struct Observation {
    began: u64,
    ended: u64,
    sequences: Vec<(u64, Vec<usize>)>,
}

/// All operations and reads of a run. Times are logical: the number of invocations and responses so far.
#[derive(Default)]
pub(super) struct History {
    time: u64,
    operations: Vec<Operation>,
    observations: Vec<Observation>,
    /// The attempts whose commit was sent, which may therefore have had a record.
    pub(super) attempts: Vec<TransactionId>,
}

fn broken<T>(message: String) -> Result<T, Violation> {
    Err(Violation(message))
}

impl History {
    /// Advances the logical time and returns it.
    pub(super) fn tick(&mut self) -> u64 {
        self.time += 1;
        self.time
    }

    /// Adds an operation and returns its index. An invalid one must be rejected.
    pub(super) fn began(&mut self, writes: Vec<(u64, i64)>, is_invalid: bool) -> usize {
        assert!(writes.len() <= WRITES_MAX, "an operation has {} writes", writes.len());
        let (began, outcome) = (self.tick(), is_invalid.then_some(Outcome::Aborted));
        self.operations.push(Operation { writes, began, outcome, visible: None });
        self.operations.len() - 1
    }

    /// Records a response, which must equal the earlier ones. Returns whether the outcome was unknown until now.
    pub(super) fn ended(&mut self, index: usize, outcome: Outcome) -> Result<bool, Violation> {
        let now = self.tick();
        let operation = &mut self.operations[index];
        if let Some(previous) = operation.outcome.as_ref().filter(|previous| **previous != outcome) {
            return broken(format!("P3: operation {index} returned {outcome:?}; expected {previous:?}"));
        }
        if outcome != Outcome::Aborted {
            operation.visible.get_or_insert(now);
        } else if operation.visible.is_some() {
            return broken(format!("operation {index} was aborted after a read had seen it"));
        }
        Ok(operation.outcome.replace(outcome).is_none())
    }

    /// Returns the player and the amount of an element's write.
    pub(super) fn write(&self, element: usize) -> Option<(u64, i64)> {
        self.operations.get(operation_of(element))?.writes.get(element % WRITES_MAX).copied()
    }

    /// Returns an operation's commit timestamp, if a client has received it.
    pub(super) fn version(&self, operation: usize) -> Option<u64> {
        match self.operations.get(operation)?.outcome.as_ref()? {
            Outcome::Committed { version, .. } => Some(*version),
            Outcome::Aborted => None,
        }
    }

    pub(super) fn spans_players(&self, operation: usize) -> bool {
        let writes = self.operations.get(operation).map(|operation| &operation.writes);
        writes.is_some_and(|writes| writes.windows(2).any(|pair| pair[0].0 != pair[1].0))
    }

    /// Checks and records a read that began at the logical time `began`.
    pub(super) fn observed(&mut self, began: u64, as_of: Option<Hlc>, rows: &Rows) -> Result<(), Violation> {
        let (seen, ended) = (self.check_rows(began, as_of, rows)?, self.tick());
        for operation in seen {
            self.operations[operation].visible.get_or_insert(ended);
        }
        if as_of.is_none() {
            let sequences = rows.iter().map(|(of, row)| (*of, row.elements.clone())).collect();
            self.observations.push(Observation { began, ended, sequences });
        }
        Ok(())
    }

    /// Checks the result of one read, and returns the operations that it contains.
    fn check_rows(&self, began: u64, as_of: Option<Hlc>, rows: &Rows) -> Result<Vec<usize>, Violation> {
        let mut found = BTreeSet::new();
        for (of, Row { elements, .. }) in rows {
            for id in elements {
                if self.write(*id).is_none_or(|(owner, _)| owner != *of) || !found.insert(*id) {
                    return broken(format!("P3: element {id} of w{of} is a duplicate or was never sent: {elements:?}"));
                }
            }
        }
        let mut seen = Vec::new();
        for (index, Operation { writes, outcome, visible, .. }) in self.operations.iter().enumerate() {
            let read = (0..writes.len()).filter(|write| rows.contains_key(&writes[*write].0));
            let (present, absent): (Vec<usize>, Vec<usize>) =
                read.map(|write| element(index, write)).partition(|id| found.contains(id));
            let is_due = match as_of {
                Some(time) => self.version(index).is_some_and(|version| version <= time.0),
                None => visible.is_some_and(|visible| visible < began),
            };
            let problem = match (present.is_empty(), absent.is_empty()) {
                (false, false) => "only part of",
                (false, true) if *outcome == Some(Outcome::Aborted) => "the aborted",
                (true, false) if is_due => "nothing of the earlier",
                (false, true) => {
                    seen.push(index);
                    continue;
                }
                (true, _) => continue,
            };
            return broken(format!(
                "P2: a read (as of {as_of:?}) shows {problem} operation {index}: its writes are {writes:?}, \
                 its outcome is {outcome:?}, elements {present:?} are present and {absent:?} absent"
            ));
        }
        Ok(seen)
    }

    /// Checks the whole history against the final rows of all players.
    pub(super) fn check_final(&self, rows: &Rows) -> Result<(), Violation> {
        self.check_rows(u64::MAX, None, rows)?;
        let sequence = |of: u64| rows.get(&of).map_or(&[][..], |row| row.elements.as_slice());
        let (reads_from, times_from) = (self.operations.len(), self.operations.len() + self.observations.len());
        // Each logical time is a vertex, which keeps the number of real-time edges linear.
        let at = |time: u64| times_from + time as usize;
        let mut edges: Vec<(usize, usize)> = (0..self.time).map(|time| (at(time), at(time + 1))).collect();
        for (index, operation) in self.operations.iter().enumerate() {
            edges.push((at(operation.began), index));
            edges.extend(operation.visible.map(|visible| (index, at(visible))));
            let Some(Outcome::Committed { lengths, .. }) = &operation.outcome else { continue };
            for (write, ((of, _), length)) in operation.writes.iter().zip(lengths).enumerate() {
                if sequence(*of).get(length.wrapping_sub(1)) != Some(&element(index, write)) {
                    return broken(format!(
                        "P2: element {} was acknowledged as number {length} of w{of}, which has {:?}",
                        element(index, write),
                        sequence(*of)
                    ));
                }
            }
        }
        for row in rows.values() {
            let pairs = row.elements.windows(2).map(|pair| (operation_of(pair[0]), operation_of(pair[1])));
            edges.extend(pairs.filter(|(earlier, later)| earlier != later));
        }
        for (read, Observation { began, ended, sequences }) in (reads_from..).zip(&self.observations) {
            edges.extend([(at(*began), read), (read, at(*ended))]);
            for (of, seen) in sequences {
                let all = sequence(*of);
                if !all.starts_with(seen) {
                    return broken(format!("P2: a read of w{of} returned {seen:?}, which is not a prefix of {all:?}"));
                }
                edges.extend(seen.last().map(|last| (operation_of(*last), read)));
                edges.extend(all.get(seen.len()).map(|next| (read, operation_of(*next))));
            }
        }
        let Some(cycle) = find_cycle(at(self.time) + 1, &edges) else { return Ok(()) };
        let name = |vertex: usize| match vertex.checked_sub(reads_from) {
            Some(read) => format!("a read of {:?}", self.observations[read].sequences),
            None => format!("operation {vertex}"),
        };
        let names: Vec<String> = cycle.into_iter().filter(|vertex| *vertex < times_from).map(name).collect();
        broken(format!("P2: the history is not strictly serializable; it has the cycle {}", names.join(" -> ")))
    }
}

/// Returns the vertices of a cycle in order, if the graph has one. Removes the acyclic part first (Kahn, 1962).
fn find_cycle(vertices: usize, edges: &[(usize, usize)]) -> Option<Vec<usize>> {
    let (mut successors, mut incoming) = (vec![Vec::new(); vertices], vec![0_usize; vertices]);
    for (from, to) in edges {
        successors[*from].push(*to);
        incoming[*to] += 1;
    }
    let mut free: Vec<usize> = (0..vertices).filter(|vertex| incoming[*vertex] == 0).collect();
    while let Some(vertex) = free.pop() {
        for next in &successors[vertex] {
            incoming[*next] -= 1;
            if incoming[*next] == 0 {
                free.push(*next);
            }
        }
    }
    // Every remaining vertex has a remaining predecessor, so a walk backwards ends in a cycle.
    let remaining = edges.iter().filter(|(from, _)| incoming[*from] > 0);
    let predecessors: BTreeMap<usize, usize> = remaining.map(|(from, to)| (*to, *from)).collect();
    let first = *predecessors.keys().next()?;
    let start = (0..vertices).fold(first, |vertex, _| predecessors[&vertex]);
    let (mut cycle, mut vertex) = (vec![start], predecessors[&start]);
    while vertex != start {
        cycle.push(vertex);
        vertex = predecessors[&vertex];
    }
    cycle.reverse();
    Some(cycle)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rows of players 0 and 1.
    fn rows(first: &[usize], second: &[usize]) -> Rows {
        let row = |elements: &[usize]| Row { elements: elements.to_vec(), ..Row::default() };
        Rows::from([(0, row(first)), (1, row(second))])
    }

    /// Returns a history of concurrent operations without responses, each on the given players.
    fn concurrent(operations: &[&[u64]]) -> History {
        let mut history = History::default();
        for players in operations {
            history.began(players.iter().map(|of| (*of, 0)).collect(), false);
        }
        history
    }

    fn assert_broken(result: Result<(), Violation>, expected: &str) {
        let Violation(message) = result.expect_err(expected);
        assert!(message.contains(expected), "{message}");
    }

    #[test]
    fn transactions_have_one_order_on_all_players() {
        let history = concurrent(&[&[0, 1], &[0, 1]]);
        assert_eq!(history.check_final(&rows(&[4, 0], &[5, 1])), Ok(()));
        assert_broken(history.check_final(&rows(&[0, 4], &[5, 1])), "cycle");
        assert_broken(history.check_final(&rows(&[0, 4], &[1])), "only part of");
        assert_broken(history.check_final(&rows(&[0, 0], &[1, 1])), "duplicate");
    }

    #[test]
    fn concurrent_reads_agree_on_the_order_of_writes() {
        let mut history = concurrent(&[&[0], &[1]]);
        let (first, other) = (history.tick(), history.tick());
        history.observed(first, None, &rows(&[0], &[])).unwrap();
        assert_eq!(history.check_final(&rows(&[0], &[4])), Ok(()));
        history.observed(other, None, &rows(&[], &[4])).unwrap();
        assert_broken(history.check_final(&rows(&[0], &[4])), "cycle");
    }

    #[test]
    fn responses_bind_later_operations_and_reads() {
        let mut history = concurrent(&[&[0], &[1]]);
        history.ended(0, Outcome::Committed { version: 7, lengths: vec![1] }).unwrap();
        history.ended(1, Outcome::Aborted).unwrap();
        let began = history.tick();
        assert_broken(history.observed(began, None, &rows(&[], &[])), "nothing of the earlier");
        assert_broken(history.observed(began, Some(Hlc(7)), &rows(&[], &[])), "nothing of the earlier");
        assert_eq!(history.observed(began, Some(Hlc(6)), &rows(&[], &[])), Ok(()));
        assert_broken(history.observed(began, None, &rows(&[0], &[4])), "the aborted");
        assert_broken(history.ended(0, Outcome::Aborted).map(drop), "P3");
    }

    #[test]
    fn an_operation_follows_those_that_a_read_saw_before_it_began() {
        let mut history = concurrent(&[&[0], &[0, 1]]);
        let began = history.tick();
        history.observed(began, Some(Hlc(1)), &rows(&[0], &[])).unwrap();
        history.began(vec![(1, 0)], false);
        assert_eq!(history.check_final(&rows(&[0, 4], &[8, 5])), Ok(()));
        assert_broken(history.check_final(&rows(&[4, 0], &[8, 5])), "cycle");
    }
}
