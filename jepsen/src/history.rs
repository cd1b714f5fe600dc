//! Histories of client operations, and checks that the stored data is consistent with them.
//!
//! An *acknowledged* operation must take effect exactly once, one with an *unknown* outcome at most once, and one that
//! was never sent not at all. The checks are pure: the test passes in the data that it read back.

use std::collections::{BTreeMap, HashMap};

/// The history of appended events, by event id.
#[derive(Clone, Debug, Default)]
pub struct Appends {
    /// Every id that was sent, and whether it was acknowledged.
    sent: HashMap<String, bool>,
}

impl Appends {
    /// Records that an event was sent. Its outcome is unknown until it is acknowledged.
    pub fn sent(&mut self, id: &str) {
        self.sent.entry(id.to_owned()).or_insert(false);
    }

    /// Records that an event was acknowledged.
    pub fn acknowledged(&mut self, id: &str) {
        self.sent.insert(id.to_owned(), true);
    }

    /// Returns the numbers of acknowledged and unacknowledged events.
    pub fn counts(&self) -> (usize, usize) {
        let acknowledged = self.sent.values().filter(|acknowledged| **acknowledged).count();
        (acknowledged, self.sent.len() - acknowledged)
    }

    /// Checks the history against the ids of all stored events, including any duplicates.
    ///
    /// # Errors
    /// One message for each id that is lost, duplicated or was never sent.
    pub fn check<'a>(&self, stored: impl IntoIterator<Item = &'a str>) -> Result<(), Vec<String>> {
        let mut times: BTreeMap<&str, u64> = BTreeMap::new();
        for id in stored {
            *times.entry(id).or_default() += 1;
        }
        let mut wrong: Vec<_> = times
            .iter()
            .filter_map(|(id, times)| match self.sent.get(*id) {
                None => Some(format!("{id}: stored and never sent")),
                Some(_) if *times > 1 => Some(format!("{id}: stored {times} times")),
                Some(_) => None,
            })
            .collect();
        let lost = self.sent.iter().filter(|(id, acknowledged)| **acknowledged && !times.contains_key(id.as_str()));
        wrong.extend(lost.map(|(id, _)| format!("{id}: acknowledged and lost")));
        wrong.sort();
        if wrong.is_empty() { Ok(()) } else { Err(wrong) }
    }
}

/// The history of a counter that starts at 0 and is incremented by one.
#[derive(Clone, Debug, Default)]
pub struct Counter {
    sent: u64,
    unknown: u64,
    /// How often each value was returned by an acknowledged increment.
    returned: BTreeMap<u64, u64>,
    /// The highest value that any client observed.
    highest: u64,
    wrong: Vec<String>,
}

/// The lowest value that the counter could have when an operation began.
#[derive(Clone, Copy, Debug)]
pub struct LowerBound(u64);

impl Counter {
    /// Returns the counter's lower bound: the highest observed value or the number of acknowledged increments.
    fn floor(&self) -> u64 {
        self.highest.max(self.returned.values().sum())
    }

    /// Records that a client observed `value`.
    fn observe(&mut self, operation: &str, value: u64) {
        if value > self.sent {
            self.wrong.push(format!("{operation} returned {value}; only {} increments were sent", self.sent));
        }
        self.highest = self.highest.max(value);
    }

    /// Records that an increment was sent.
    pub fn increment(&mut self) -> LowerBound {
        self.sent += 1;
        LowerBound(self.floor())
    }

    /// Returns the lower bound for a read that is about to be sent.
    pub fn read(&self) -> LowerBound {
        LowerBound(self.floor())
    }

    /// Records that an increment was acknowledged with the new `value`.
    pub fn incremented(&mut self, begun: LowerBound, value: u64) {
        if value <= begun.0 {
            self.wrong.push(format!("an increment returned {value} after {} was observed", begun.0));
        }
        self.observe("an increment", value);
        *self.returned.entry(value).or_default() += 1;
    }

    /// Records that the outcome of an increment is unknown.
    pub fn unknown(&mut self) {
        self.unknown += 1;
    }

    /// Records the result of a linearizable read.
    pub fn was_read(&mut self, begun: LowerBound, value: u64) {
        if value < begun.0 {
            self.wrong.push(format!("a read returned {value} after {} was observed", begun.0));
        }
        self.observe("a read", value);
    }

    /// Returns the numbers of acknowledged increments and of increments with an unknown outcome.
    pub fn counts(&self) -> (u64, u64) {
        (self.returned.values().sum(), self.unknown)
    }

    /// Checks the history against the counter's final value.
    ///
    /// # Errors
    /// One message for each anomaly.
    pub fn check(&self, value: u64) -> Result<(), Vec<String>> {
        let (acknowledged, unknown) = self.counts();
        let mut wrong = self.wrong.clone();
        if !(acknowledged..=acknowledged + unknown).contains(&value) {
            wrong.push(format!("the counter is {value}; {acknowledged} were acknowledged, {unknown} are unknown"));
        }
        if value < self.highest {
            wrong.push(format!("the counter is {value}; a client observed {}", self.highest));
        }
        let twice = self.returned.iter().filter(|(_, times)| **times > 1);
        wrong.extend(twice.map(|(returned, times)| format!("{times} increments returned {returned}")));
        if wrong.is_empty() { Ok(()) } else { Err(wrong) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_duplicated_and_phantom_events_are_detected() {
        let mut appends = Appends::default();
        for id in ["a", "b", "c"] {
            appends.sent(id);
        }
        appends.acknowledged("a");
        appends.acknowledged("b");
        assert_eq!(appends.counts(), (2, 1));
        assert_eq!(appends.check(["b", "a"]), Ok(()));
        assert_eq!(appends.check(["b", "a", "c"]), Ok(()));
        let wrong = appends.check(["b", "b", "c", "d"]).expect_err("wrong");
        assert_eq!(wrong, ["a: acknowledged and lost", "b: stored 2 times", "d: stored and never sent"]);
        assert!(appends.check(["a", "b", "c", "c"]).is_err());
    }

    #[test]
    fn a_counter_stays_between_acknowledged_and_unknown() {
        let mut counter = Counter::default();
        for value in 1..=3 {
            let begun = counter.increment();
            counter.incremented(begun, value);
        }
        counter.increment();
        counter.unknown();
        assert!(counter.check(2).is_err());
        assert_eq!(counter.check(3), Ok(()));
        assert_eq!(counter.check(4), Ok(()));
        assert!(counter.check(5).is_err());
    }

    #[test]
    fn a_decreasing_value_is_detected() {
        let mut counter = Counter::default();
        let first = counter.increment();
        counter.incremented(first, 1);
        // Concurrent increments can complete in any order.
        let (concurrent, other) = (counter.increment(), counter.increment());
        counter.incremented(concurrent, 3);
        counter.incremented(other, 2);
        let read = counter.read();
        counter.was_read(read, 3);
        assert_eq!(counter.check(3), Ok(()));
        let mut stale = counter.clone();
        stale.was_read(read, 2);
        assert!(stale.check(3).is_err());
        // An unacknowledged increment may take effect. Once a read has seen it, no later read may return less.
        let mut back = counter.clone();
        back.increment();
        back.unknown();
        back.was_read(read, 4);
        assert_eq!(back.check(4), Ok(()));
        assert!(back.check(3).is_err());
        let again = back.read();
        back.was_read(again, 3);
        assert!(back.check(4).is_err());
        let mut invented = counter.clone();
        invented.was_read(read, 9);
        assert!(invented.check(3).is_err());
        let mut twice = counter.clone();
        let begun = twice.increment();
        twice.incremented(begun, 3);
        assert!(twice.check(3).is_err() && twice.check(4).is_err());
    }
}
