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
    asked: Mutex<HashMap<QueryKey, InFlightQuery>>,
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
    questions: Arc<QueryCoalescer>,
    question: QueryKey,
    round: Arc<Flight>,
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
        Self { asked: Mutex::default(), at_once }
    }
}

impl QueryCoalescer {
    fn lock(&self) -> MutexGuard<'_, HashMap<QueryKey, InFlightQuery>> {
        self.asked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn place(&self, question: &QueryKey) -> FlightRole {
        let mut all = self.lock();
        let is_busy = all.values().map(|asked| asked.running).sum::<usize>() >= self.at_once;
        let asked = all.get_mut(question).filter(|asked| asked.running > 0 && asked.began.elapsed() < WAIT_MAX);
        let Some(asked) = asked.filter(|_| is_busy) else { return FlightRole::First };
        match &asked.next {
            Some(next) => FlightRole::Joins(next.0.subscribe()),
            None => {
                let next = Arc::new(Flight(watch::Sender::new(State::Waits)));
                asked.next = Some(next.clone());
                FlightRole::Next(next)
            }
        }
    }

    /// Admits a query. If all CPUs are busy and an identical query is running, waits to lead or join the next flight.
    pub(crate) async fn ask(self: &Arc<Self>, question: QueryKey) -> CoalesceOutcome {
        let lead =
            |round| FlightLeader { questions: self.clone(), question: question.clone(), round, has_begun: false };
        for _ in 0..TRIES {
            match self.place(&question) {
                FlightRole::First => break,
                FlightRole::Next(round) => {
                    let (mut state, lead) = (round.0.subscribe(), lead(round));
                    let _late = timeout(WAIT_MAX, state.wait_for(|state| !matches!(state, State::Waits))).await;
                    return lead.begin();
                }
                FlightRole::Joins(mut state) => {
                    let runs = state.wait_for(|state| matches!(state, State::Runs | State::Ended(_)));
                    if timeout(JOINED_MAX, runs).await.is_ok() {
                        let _closed = state.wait_for(|state| matches!(state, State::Ended(_))).await;
                    }
                    if let State::Ended(Some(answer)) = &*state.borrow() {
                        return CoalesceOutcome::Shared(answer.clone());
                    }
                }
            }
        }
        lead(Arc::new(Flight(watch::Sender::new(State::Begins)))).begin()
    }
}

impl FlightLeader {
    fn begin(mut self) -> CoalesceOutcome {
        let mut all = self.questions.lock();
        let now = Instant::now();
        let asked = all.entry(self.question.clone()).or_insert(InFlightQuery { running: 0, began: now, next: None });
        asked.leave(&self.round);
        (asked.running, asked.began, self.has_begun) = (asked.running + 1, now, true);
        drop(all);
        CoalesceOutcome::Execute(self)
    }

    /// Notifies the flight's members that execution has started.
    pub(crate) fn run(&self) {
        self.round.0.send_replace(State::Runs);
    }

    /// Whether other queries are waiting for the result. The flight accepts no new members at this point.
    pub(crate) fn is_awaited(&self) -> bool {
        self.round.0.receiver_count() > 0
    }

    pub(crate) fn answer(self, answer: SharedResult) {
        self.round.0.send_replace(State::Ended(Some(Arc::new(answer))));
    }
}

impl InFlightQuery {
    /// Closes the flight `round` to new members.
    fn leave(&mut self, round: &Arc<Flight>) {
        self.next.take_if(|next| Arc::ptr_eq(next, round));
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
        self.round.0.send_if_modified(end);
        let mut all = self.questions.lock();
        let Some(asked) = all.get_mut(&self.question) else { return };
        asked.leave(&self.round);
        asked.running -= usize::from(self.has_begun);
        if asked.running > 0 {
            return;
        }
        match &asked.next {
            Some(next) => drop(next.0.send_replace(State::Begins)),
            None => drop(all.remove(&self.question)),
        }
    }
}

#[cfg(test)]
mod tests {
    use datafusion::{arrow::datatypes::Schema, common::DFSchema, logical_expr::EmptyRelation};
    use futures::FutureExt;

    use super::*;

    fn question(text: &str) -> QueryKey {
        QueryKey {
            user: "u".to_owned(),
            database: "g".to_owned(),
            text: text.to_owned(),
            rewrites: true,
            time_zone: Default::default(),
        }
    }

    fn answer() -> SharedResult {
        let plan =
            LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: false, schema: Arc::new(DFSchema::empty()) });
        SharedResult {
            session: datafusion::prelude::SessionContext::new().state().into(),
            plan,
            schema: Arc::new(Schema::empty()),
            batches: Vec::new(),
        }
    }

    async fn asks(questions: &Arc<QueryCoalescer>, text: &str) -> FlightLeader {
        match questions.ask(question(text)).await {
            CoalesceOutcome::Execute(lead) => lead,
            CoalesceOutcome::Shared(_) => panic!("unexpected shared result for {text}"),
        }
    }

    #[tokio::test]
    async fn those_who_wait_get_one_answer_that_was_begun_behind_them() {
        let questions = Arc::new(QueryCoalescer { at_once: 1, ..QueryCoalescer::default() });
        let first = asks(&questions, "a").await;
        let other = asks(&questions, "b").await;
        let spawn = || {
            let questions = questions.clone();
            tokio::spawn(async move { questions.ask(question("a")).await })
        };
        let second = spawn();
        tokio::task::yield_now().await;
        let third = spawn();
        tokio::task::yield_now().await;
        assert!(!second.is_finished() && !third.is_finished() && !first.is_awaited());
        first.answer(answer());
        let Ok(CoalesceOutcome::Execute(second)) = second.await else {
            panic!("a query must not share the result of an earlier execution")
        };
        assert!(second.is_awaited());
        second.run();
        // A query that arrives now waits for the next flight.
        let fourth = spawn();
        tokio::task::yield_now().await;
        second.answer(answer());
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
        assert!(questions.lock().is_empty());
    }

    #[tokio::test]
    async fn nobody_waits_where_there_is_room_or_for_long() {
        let questions = Arc::new(QueryCoalescer { at_once: 2, ..QueryCoalescer::default() });
        let at_once = || asks(&questions, "a").now_or_never().expect("the query starts without waiting");
        let (_first, _second) = (at_once(), at_once());
        let began = Instant::now();
        let _third = asks(&questions, "a").await;
        assert!(began.elapsed() >= WAIT_MAX / 2, "the third query waits for the running ones");
    }
}
