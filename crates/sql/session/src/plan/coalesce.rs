//! Query coalescing: identical concurrent queries share one execution.
//!
//! A dashboard with fifty viewers sends the same query fifty times. When every CPU is running a query, a query that is
//! identical to a running one waits for it to finish. The waiting queries form a *flight*, and the flight leader then
//! executes once for all of them. A shared execution thus starts after every member of its flight has arrived, so each
//! member sees all writes that were acknowledged before it was submitted.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

use datafusion::{
    arrow::{array::RecordBatch, datatypes::SchemaRef},
    execution::SessionState,
    logical_expr::LogicalPlan,
};
use tokio::{sync::watch, time::timeout};

/// How long a flight leader waits for the running executions to finish before it starts anyway.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// How long a flight member waits for its leader to start. After that, waiting is no slower than executing the query.
const JOINED_MAX: Duration = Duration::from_secs(1);
/// Number of flights that a query joins without getting a result before it executes on its own.
const TRIES: usize = 2;

/// Identifies identical queries. The same text can have a different result for another game, user or setting.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct QueryKey {
    pub(crate) user: String,
    pub(crate) database: String,
    pub(crate) text: String,
    pub(crate) rewrites: bool,
    pub(crate) time_zone: galoo_pgtypes::Zone,
    pub(crate) has_plain_times: bool,
    /// `None` if the query needs a new snapshot.
    pub(crate) staleness: Option<galoo_node::Staleness>,
}

/// A complete result, shared by the members of a flight.
pub(crate) struct SharedResult {
    pub(crate) session: Arc<SessionState>,
    pub(crate) plan: LogicalPlan,
    pub(crate) schema: SchemaRef,
    pub(crate) batches: Vec<RecordBatch>,
}

/// Tracks the running and waiting queries of one protocol.
pub(crate) struct QueryCoalescer {
    in_flight: Mutex<HashMap<QueryKey, InFlightQuery>>,
    /// Number of queries that run concurrently before coalescing starts. Defaults to the number of CPUs.
    at_once: usize,
}

/// The state of one distinct query that is running or waiting.
struct InFlightQuery {
    /// Number of running executions.
    running: usize,
    /// When the latest execution started.
    began: Instant,
    /// The flight that is waiting for the running executions to finish.
    next: Option<Arc<Flight>>,
}

/// A group of identical queries that share one execution.
struct Flight(watch::Sender<State>);

#[derive(Clone)]
enum State {
    /// The flight is waiting for earlier executions to finish.
    Waits,
    Begins,
    /// The leader is executing the query.
    Runs,
    /// The flight has ended. Without a result, its members retry or execute on their own.
    Ended(Option<Arc<SharedResult>>),
}

/// The outcome of coalescing: either a shared result, or the duty to execute the query.
pub(crate) enum CoalesceOutcome {
    Shared(Arc<SharedResult>),
    Execute(FlightLeader),
}

/// The query that executes on behalf of its flight. If it is dropped without a result, the other members retry or
/// execute on their own.
pub(crate) struct FlightLeader {
    coalescer: Arc<QueryCoalescer>,
    key: QueryKey,
    flight: Arc<Flight>,
    has_begun: bool,
}

/// The role of a new query: it runs immediately, leads the next flight, or joins that flight.
enum FlightRole {
    First,
    Next(Arc<Flight>),
    Joins(watch::Receiver<State>),
}

impl Default for QueryCoalescer {
    fn default() -> Self {
        let at_once = thread::available_parallelism().map_or(1, usize::from);
        Self { in_flight: Mutex::default(), at_once }
    }
}

impl QueryCoalescer {
    fn lock(&self) -> MutexGuard<'_, HashMap<QueryKey, InFlightQuery>> {
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn assign_role(&self, key: &QueryKey) -> FlightRole {
        let mut all = self.lock();
        let is_busy = all.values().map(|in_flight| in_flight.running).sum::<usize>() >= self.at_once;
        let in_flight =
            all.get_mut(key).filter(|in_flight| in_flight.running > 0 && in_flight.began.elapsed() < WAIT_MAX);
        let Some(in_flight) = in_flight.filter(|_| is_busy) else { return FlightRole::First };
        match &in_flight.next {
            Some(next) => FlightRole::Joins(next.0.subscribe()),
            None => {
                let next = Arc::new(Flight(watch::Sender::new(State::Waits)));
                in_flight.next = Some(next.clone());
                FlightRole::Next(next)
            }
        }
    }

    /// Admits a query. If all CPUs are busy and an identical query is running, waits to lead or join the next flight.
    pub(crate) async fn admit(self: &Arc<Self>, key: QueryKey) -> CoalesceOutcome {
        let leader = |flight| FlightLeader { coalescer: self.clone(), key: key.clone(), flight, has_begun: false };
        for _ in 0..TRIES {
            match self.assign_role(&key) {
                FlightRole::First => break,
                FlightRole::Next(flight) => {
                    let mut state = flight.0.subscribe();
                    let leader = leader(flight);
                    let _late = timeout(WAIT_MAX, state.wait_for(|state| !matches!(state, State::Waits))).await;
                    return leader.begin();
                }
                FlightRole::Joins(mut state) => {
                    let runs = state.wait_for(|state| matches!(state, State::Runs | State::Ended(_)));
                    if timeout(JOINED_MAX, runs).await.is_ok() {
                        let _closed = state.wait_for(|state| matches!(state, State::Ended(_))).await;
                    }
                    if let State::Ended(Some(result)) = &*state.borrow() {
                        return CoalesceOutcome::Shared(result.clone());
                    }
                }
            }
        }
        leader(Arc::new(Flight(watch::Sender::new(State::Begins)))).begin()
    }
}

impl FlightLeader {
    fn begin(mut self) -> CoalesceOutcome {
        let mut all = self.coalescer.lock();
        let now = Instant::now();
        let in_flight = all.entry(self.key.clone()).or_insert(InFlightQuery { running: 0, began: now, next: None });
        in_flight.leave(&self.flight);
        (in_flight.running, in_flight.began, self.has_begun) = (in_flight.running + 1, now, true);
        drop(all);
        CoalesceOutcome::Execute(self)
    }

    /// Notifies the flight's members that execution has started.
    pub(crate) fn run(&self) {
        self.flight.0.send_replace(State::Runs);
    }

    /// Whether other queries are waiting for the result. The flight accepts no new members at this point.
    pub(crate) fn is_awaited(&self) -> bool {
        self.flight.0.receiver_count() > 0
    }

    pub(crate) fn share(self, result: SharedResult) {
        self.flight.0.send_replace(State::Ended(Some(Arc::new(result))));
    }
}

impl InFlightQuery {
    /// Closes the flight `flight` to new members.
    fn leave(&mut self, flight: &Arc<Flight>) {
        self.next.take_if(|next| Arc::ptr_eq(next, flight));
    }
}

impl Drop for FlightLeader {
    fn drop(&mut self) {
        let end = |state: &mut State| {
            let is_open = !matches!(state, State::Ended(_));
            if is_open {
                *state = State::Ended(None);
            }
            is_open
        };
        self.flight.0.send_if_modified(end);
        let mut all = self.coalescer.lock();
        let Some(in_flight) = all.get_mut(&self.key) else { return };
        in_flight.leave(&self.flight);
        in_flight.running -= usize::from(self.has_begun);
        if in_flight.running > 0 {
            return;
        }
        match &in_flight.next {
            Some(next) => drop(next.0.send_replace(State::Begins)),
            None => drop(all.remove(&self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use datafusion::{arrow::datatypes::Schema, common::DFSchema, logical_expr::EmptyRelation};
    use futures::FutureExt;

    use super::*;

    fn key(text: &str) -> QueryKey {
        QueryKey {
            user: "u".to_owned(),
            database: "g".to_owned(),
            text: text.to_owned(),
            rewrites: true,
            time_zone: Default::default(),
            has_plain_times: false,
            staleness: None,
        }
    }

    fn empty_result() -> SharedResult {
        let plan =
            LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: false, schema: Arc::new(DFSchema::empty()) });
        SharedResult {
            session: datafusion::prelude::SessionContext::new().state().into(),
            plan,
            schema: Arc::new(Schema::empty()),
            batches: Vec::new(),
        }
    }

    async fn admit_as_leader(coalescer: &Arc<QueryCoalescer>, text: &str) -> FlightLeader {
        match coalescer.admit(key(text)).await {
            CoalesceOutcome::Execute(leader) => leader,
            CoalesceOutcome::Shared(_) => panic!("unexpected shared result for {text}"),
        }
    }

    #[tokio::test]
    async fn waiting_queries_share_an_execution_that_starts_after_their_arrival() {
        let coalescer = Arc::new(QueryCoalescer { at_once: 1, ..QueryCoalescer::default() });
        let first = admit_as_leader(&coalescer, "a").await;
        let other = admit_as_leader(&coalescer, "b").await;
        let spawn = || {
            let coalescer = coalescer.clone();
            tokio::spawn(async move { coalescer.admit(key("a")).await })
        };
        let second = spawn();
        tokio::task::yield_now().await;
        let third = spawn();
        tokio::task::yield_now().await;
        assert!(!second.is_finished() && !third.is_finished() && !first.is_awaited());
        first.share(empty_result());
        let Ok(CoalesceOutcome::Execute(second)) = second.await else {
            panic!("a query must not share the result of an earlier execution")
        };
        assert!(second.is_awaited());
        second.run();
        // A query that arrives now waits for the next flight.
        let fourth = spawn();
        tokio::task::yield_now().await;
        second.share(empty_result());
        assert!(matches!(third.await, Ok(CoalesceOutcome::Shared(_))));
        let Ok(CoalesceOutcome::Execute(fourth)) = fourth.await else {
            panic!("no execution started after the fourth query arrived")
        };
        let fifth = spawn();
        tokio::task::yield_now().await;
        let sixth = spawn();
        tokio::task::yield_now().await;
        // When a leader is cancelled, a member of its flight executes the query itself.
        fifth.abort();
        assert!(matches!(sixth.await, Ok(CoalesceOutcome::Execute(_))));
        drop((fourth, other));
        assert!(coalescer.lock().is_empty());
    }

    #[tokio::test]
    async fn queries_wait_only_at_capacity_and_for_a_bounded_time() {
        let coalescer = Arc::new(QueryCoalescer { at_once: 2, ..QueryCoalescer::default() });
        let at_once = || admit_as_leader(&coalescer, "a").now_or_never().expect("the query starts without waiting");
        let (_first, _second) = (at_once(), at_once());
        let began = Instant::now();
        let _third = admit_as_leader(&coalescer, "a").await;
        assert!(began.elapsed() >= WAIT_MAX / 2, "the third query waits for the running ones");
    }
}
