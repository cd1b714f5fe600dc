//! Sends the commands of the transaction state machines, and waits for locks, as the `node` crate does.
//!
//! A commit is not idempotent, so a command is sent again only if it definitely had no effect.

use galoo_cluster::{
    machine::ApplyOutcome,
    transaction::{LockWait, Request, Resolver, Response, Step},
};
use galoo_consensus::GroupId;
use galoo_proto::command::Lock;

use super::{BACKOFF_MS, Context, DEADLINE_MS, faults};
use crate::sim::node::Response as NodeResponse;

/// The time after which a command without a response has an unknown outcome.
const RESPONSE_TIMEOUT_MS: u64 = 1_000;
/// The time after which a command that no leader has accepted fails.
const LEADER_TIMEOUT_MS: u64 = 4_000;

/// One command on its way to a shard's leader.
pub(super) struct Submission {
    request: Request,
    state: State,
    fails_at: u64,
}

enum State {
    Unsent { send_at: u64 },
    Sent { call: u64, expires_at: u64 },
    Ended(Response),
}

impl Submission {
    pub(super) fn new(now: u64, request: Request) -> Self {
        Self { request, state: State::Unsent { send_at: now }, fails_at: now + LEADER_TIMEOUT_MS }
    }

    /// Creates a submission that has a response without being sent.
    pub(super) fn ended(request: Request, response: Response) -> Self {
        Self { request, state: State::Ended(response), fails_at: 0 }
    }

    /// Advances the command, and returns whether it has its response.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        let now = cx.world.now;
        let retry = State::Unsent { send_at: now + BACKOFF_MS };
        self.state = match self.state {
            State::Ended(_) => return true,
            State::Unsent { .. } if now >= self.fails_at => State::Ended(Response::Failed),
            State::Unsent { send_at } if now < send_at => return false,
            State::Unsent { .. } => match cx.world.submit(cx.host, GroupId(self.request.shard.0), &self.request.body) {
                Some(call) => State::Sent { call, expires_at: now + RESPONSE_TIMEOUT_MS },
                None => retry,
            },
            State::Sent { call, expires_at } => match cx.world.calls.take_submitted(call) {
                Some(NodeResponse::Done(outcome)) => State::Ended(match *outcome {
                    ApplyOutcome::Shard(outcome) => Response::Applied(outcome),
                    ApplyOutcome::Meta(_) => Response::Unknown,
                }),
                Some(_) => retry,
                None if now >= expires_at => State::Ended(Response::Unknown),
                None => return false,
            },
        };
        matches!(self.state, State::Ended(_))
    }
}

/// Commands that are sent concurrently.
#[derive(Default)]
pub(super) struct Batch(Vec<Submission>);

impl Batch {
    /// Sends commands without the [`faults`] of this workload.
    pub(super) fn plain(now: u64, requests: Vec<Request>) -> Self {
        Self(requests.into_iter().map(|request| Submission::new(now, request)).collect())
    }

    /// Sends commands, of which some are delayed.
    pub(super) fn send(cx: &mut Context<'_>, requests: Vec<Request>) -> Self {
        Self(requests.into_iter().map(|request| faults::submit(cx, request)).collect())
    }

    /// Takes the responses once all have arrived, which leaves the batch empty.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Option<Vec<Response>> {
        let mut is_complete = true;
        for submission in &mut self.0 {
            is_complete &= submission.poll(cx);
        }
        let response = |submission: Submission| match submission.state {
            State::Ended(response) => response,
            State::Unsent { .. } | State::Sent { .. } => Response::Unknown,
        };
        is_complete.then(|| self.0.drain(..).map(response).collect())
    }
}

/// A running [`Resolver`].
struct Recovery {
    resolver: Resolver,
    batch: Batch,
    resume_at: u64,
    deadline: u64,
}

impl Recovery {
    /// Advances the resolver, and returns whether it has finished.
    fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        let now = cx.world.now;
        if now < self.resume_at {
            return false;
        }
        let Some(responses) = self.batch.poll(cx) else { return false };
        match self.resolver.step(&responses, &cx.game.shards, now >= self.deadline) {
            Step::Send(requests) => {
                self.batch = Batch(requests.into_iter().map(|request| faults::submit_recovery(cx, request)).collect());
            }
            Step::Blocked(_) | Step::Backoff => self.resume_at = now + BACKOFF_MS,
            Step::Done(is_released) => {
                cx.world.trace.report.recoveries += u64::from(is_released);
                return true;
            }
        }
        false
    }
}

/// The delays and resolvers that a task waits for before it continues.
#[derive(Default)]
pub(super) struct Waiter {
    wait: LockWait,
    resume_at: u64,
    recoveries: Vec<Recovery>,
}

impl Waiter {
    pub(super) fn back_off(&mut self, now: u64) {
        self.resume_at = now + BACKOFF_MS;
    }

    /// Waits for a lock, or resolves it if it is abandoned.
    pub(super) fn blocked(&mut self, now: u64, lock: Lock) {
        match self.wait.delay_ms(&lock, now) {
            Some(delay_ms) => self.resume_at = now + delay_ms,
            None => self.resolve(now, Resolver::new(lock)),
        }
    }

    pub(super) fn resolve(&mut self, now: u64, resolver: Resolver) {
        self.recoveries.push(Recovery { resolver, batch: Batch::default(), resume_at: 0, deadline: now + DEADLINE_MS });
    }

    /// Advances the resolvers, and returns whether the task can continue.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        self.recoveries.retain_mut(|recovery| !recovery.poll(cx));
        self.recoveries.is_empty() && cx.world.now >= self.resume_at
    }
}
