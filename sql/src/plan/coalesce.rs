//! The same question, asked by many at once, is answered once.
//!
//! A dashboard that fifty people watch asks the same fifty times. Where every processor has a question to answer, whoever asks what is being answered to
//! somebody else waits for that to end, and then one asks for all who waited. So an answer was begun after everybody who gets it had asked: each sees all that
//! was acknowledged before.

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

/// Nobody waits longer for somebody else's answer to end before one for themselves is begun.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// Nor for somebody who asks for others too to begin. Once they do, waiting takes no longer than to ask.
const JOINED_MAX: Duration = Duration::from_secs(1);
/// Whoever waited for others so often without an answer asks alone.
const TRIES: usize = 2;

/// What is asked. The same text may mean another thing in another game, to another user, or with another setting.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct QueryKey {
    pub(crate) user: String,
    pub(crate) database: String,
    pub(crate) text: String,
    pub(crate) rewrites: bool,
}

/// An answer for all who asked.
pub(crate) struct SharedResult {
    pub(crate) session: Arc<SessionState>,
    pub(crate) plan: LogicalPlan,
    pub(crate) schema: SchemaRef,
    pub(crate) batches: Vec<RecordBatch>,
}

/// What connections of a front are being answered.
pub(crate) struct QueryCoalescer {
    asked: Mutex<HashMap<QueryKey, InFlightQuery>>,
    /// So many are answered beside each other before anybody waits.
    at_once: usize,
}

/// A question that is being answered.
struct InFlightQuery {
    /// To so many, each for themselves.
    running: usize,
    /// When the last of them began.
    began: Instant,
    /// Those who wait for them to end.
    next: Option<Arc<Flight>>,
}

/// Some who get one answer.
struct Flight(watch::Sender<State>);

#[derive(Clone)]
enum State {
    /// It waits for the one before.
    Waits,
    Begins,
    /// It is being answered.
    Runs,
    /// Without an answer everybody asks alone.
    Ended(Option<Arc<SharedResult>>),
}

/// What somebody who asks is to do.
pub(crate) enum CoalesceOutcome {
    Shared(Arc<SharedResult>),
    Execute(FlightLeader),
}

/// Asks, perhaps for others too. They ask alone when it is dropped without an answer.
pub(crate) struct FlightLeader {
    questions: Arc<QueryCoalescer>,
    question: QueryKey,
    round: Arc<Flight>,
    has_begun: bool,
}

/// How somebody comes to a question.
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

    /// Waits for whoever is being answered the same, if as many questions are being answered as there are processors.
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

    /// Says to those who wait that it is being answered.
    pub(crate) fn run(&self) {
        self.round.0.send_replace(State::Runs);
    }

    /// Whether others wait for the answer. Nobody joins them any more.
    pub(crate) fn is_awaited(&self) -> bool {
        self.round.0.receiver_count() > 0
    }

    pub(crate) fn answer(self, answer: SharedResult) {
        self.round.0.send_replace(State::Ended(Some(Arc::new(answer))));
    }
}

impl InFlightQuery {
    /// Lets nobody join a round any more.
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
        QueryKey { user: "u".to_owned(), database: "g".to_owned(), text: text.to_owned(), rewrites: true }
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
        // Whoever comes now waits for the next one.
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
        // One that gives up leaves the others alone.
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
