//! A multi-producer, single-consumer queue. The receiver takes all inputs at once and blocks without spinning.
//!
//! The receivers of `std` and crossbeam spin and yield for microseconds before they block, which helps when cores are
//! idle. The replication threads share busy cores, so spinning takes CPU time from the other threads.

use std::{
    collections::VecDeque,
    sync::{Arc, Condvar, Mutex, MutexGuard},
    time::Instant,
};

/// Creates an unbounded mailbox. Senders must limit their own queued inputs.
pub(super) fn mailbox<T>() -> (Sender<T>, Receiver<T>) {
    let mailbox = Arc::new(Mailbox { state: Mutex::new(State::default()), filled: Condvar::new() });
    (Sender(mailbox.clone()), Receiver { mailbox, taken: VecDeque::new() })
}

struct Mailbox<T> {
    state: Mutex<State<T>>,
    filled: Condvar,
}

struct State<T> {
    waiting: VecDeque<T>,
    /// A queued input is urgent.
    urgent: bool,
    /// The wake condition of the receiver, if it is blocked and has not been notified yet.
    wakes: Option<Wake>,
    /// The receiver was dropped.
    closed: bool,
}

/// The inputs that wake a blocked receiver.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wake {
    /// Any input.
    Any,
    /// Only urgent inputs.
    Urgent,
}

impl<T> Default for State<T> {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), urgent: false, wakes: None, closed: false }
    }
}

impl<T> Mailbox<T> {
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().expect("mailbox lock poisoned")
    }
}

/// The cloneable sending end of a mailbox.
pub(super) struct Sender<T>(Arc<Mailbox<T>>);

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Sender<T> {
    /// Queues an urgent input. It is dropped if the receiver has been dropped.
    pub(super) fn send(&self, input: T) {
        self.put(input, true);
    }

    /// Queues an input without waking a receiver that waits only for urgent ones.
    pub(super) fn send_without_wake(&self, input: T) {
        self.put(input, false);
    }

    fn put(&self, input: T, urgent: bool) {
        let mut state = self.0.lock();
        if state.closed {
            // Release the lock before the input is dropped, because dropping it may wake another task.
            drop(state);
            return;
        }
        state.waiting.push_back(input);
        state.urgent |= urgent;
        let wakes = state.wakes.take_if(|wake| urgent || *wake == Wake::Any).is_some();
        drop(state);
        if wakes {
            self.0.filled.notify_one();
        }
    }
}

/// The receiving end of a mailbox. Dropping it drops all queued inputs.
pub(super) struct Receiver<T> {
    mailbox: Arc<Mailbox<T>>,
    /// Inputs removed from the shared queue but not yet returned.
    taken: VecDeque<T>,
}

impl<T> Receiver<T> {
    /// Returns the next input without blocking.
    pub(super) fn try_next(&mut self) -> Option<T> {
        self.taken.pop_front().or_else(|| {
            let mut state = self.mailbox.lock();
            state.urgent = false;
            std::mem::swap(&mut self.taken, &mut state.waiting);
            drop(state);
            self.taken.pop_front()
        })
    }

    /// Blocks until an input that matches `wake` is queued, or until `deadline` if there is one.
    pub(super) fn wait(&mut self, wake: Wake, deadline: Option<Instant>) {
        if !self.taken.is_empty() {
            return;
        }
        let mut state = self.mailbox.lock();
        while !(state.urgent || (wake == Wake::Any && !state.waiting.is_empty())) {
            let now = Instant::now();
            state.wakes = Some(wake);
            state = match deadline {
                None => self.mailbox.filled.wait(state).expect("mailbox lock poisoned"),
                Some(deadline) if now < deadline => {
                    let woken = self.mailbox.filled.wait_timeout(state, deadline - now);
                    woken.expect("mailbox lock poisoned").0
                }
                Some(_) => break,
            };
        }
        state.wakes = None;
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.mailbox.lock();
        state.closed = true;
        let left = std::mem::take(&mut state.waiting);
        drop(state);
        drop(left);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns a deadline that no test reaches.
    fn far() -> Option<Instant> {
        Some(Instant::now() + Duration::from_secs(3_600))
    }

    #[test]
    fn inputs_come_in_order_and_a_deadline_ends_the_wait() {
        let (sender, mut receiver) = mailbox();
        let soon = Instant::now() + Duration::from_millis(1);
        receiver.wait(Wake::Any, Some(soon));
        assert!(Instant::now() >= soon);
        assert_eq!(receiver.try_next(), None);
        sender.send(1);
        sender.clone().send_without_wake(2);
        receiver.wait(Wake::Any, far());
        assert_eq!(receiver.try_next(), Some(1));
        sender.send(3);
        receiver.wait(Wake::Any, far());
        assert_eq!([receiver.try_next(), receiver.try_next(), receiver.try_next()], [Some(2), Some(3), None]);
    }

    #[test]
    fn only_what_is_urgent_wakes_a_receiver_that_waits_for_it() {
        let (sender, mut receiver) = mailbox();
        sender.send_without_wake(1);
        let soon = Instant::now() + Duration::from_millis(1);
        receiver.wait(Wake::Urgent, Some(soon));
        assert!(Instant::now() >= soon);
        sender.send(2);
        sender.send_without_wake(3);
        receiver.wait(Wake::Urgent, far());
        assert_eq!([receiver.try_next(), receiver.try_next(), receiver.try_next()], [Some(1), Some(2), Some(3)]);
        sender.send_without_wake(4);
        let soon = Instant::now() + Duration::from_millis(1);
        receiver.wait(Wake::Urgent, Some(soon));
        assert!(Instant::now() >= soon, "the urgent one was taken");
    }

    #[test]
    fn a_receiver_that_sleeps_is_woken_each_time() {
        let (sender, mut receiver) = mailbox();
        let (echo, mut echoed) = mailbox();
        let thread = std::thread::spawn(move || {
            for turn in 0..10_000 {
                receiver.wait(if turn % 2 == 0 { Wake::Any } else { Wake::Urgent }, far());
                echo.send(receiver.try_next());
            }
        });
        for turn in 0..10_000 {
            if turn % 2 == 0 {
                sender.send_without_wake(turn)
            } else {
                sender.send(turn)
            }
            echoed.wait(Wake::Urgent, far());
            assert_eq!(echoed.try_next(), Some(Some(turn)));
        }
        thread.join().expect("the thread ends");
    }

    #[test]
    fn what_nobody_will_take_is_dropped() {
        let (sender, receiver) = mailbox();
        let input = Arc::new(());
        sender.send(input.clone());
        assert_eq!(Arc::strong_count(&input), 2);
        drop(receiver);
        assert_eq!(Arc::strong_count(&input), 1, "it waited");
        sender.send(input.clone());
        assert_eq!(Arc::strong_count(&input), 1, "it came later");
    }
}
