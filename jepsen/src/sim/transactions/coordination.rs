//! Drives the production [`Coordinator`] of one request, as the `node` crate does.

use galoo_cluster::transaction::{Coordinator, Layout, Plan, Response, Step, Verdict};
use galoo_proto::{
    Token,
    command::{Outcome, TransactionId, command::Body, outcome},
};

use super::{
    Context, DEADLINE_MS,
    commands::{Batch, Waiter},
    faults,
};

/// One request of a transaction, on the node that coordinates it.
pub(super) struct Coordination {
    coordinator: Coordinator,
    home: Token,
    ignores_groups: bool,
    deadline: u64,
    batch: Batch,
    waiter: Waiter,
    /// The verdict that the client has received, which may precede the end of the coordinator.
    pub(super) verdict: Option<Verdict>,
    /// The attempts whose commit was sent.
    pub(super) attempts: Vec<TransactionId>,
    /// Whether a claim that the transaction needs has had another owner.
    pub(super) takes_over: bool,
}

fn names_former_owner(response: &Response) -> bool {
    let Response::Applied(Outcome { result: Some(outcome::Result::ClaimsNeeded(needed)) }) = response else {
        return false;
    };
    needed.claims.iter().any(|claim| !claim.yielding.is_empty())
}

impl Coordination {
    pub(super) fn new(cx: &mut Context<'_>, plan: Plan) -> Self {
        let home = *cx.world.rng.of(plan.tokens());
        let nonce = cx.world.rng.next();
        Self {
            coordinator: Coordinator::new(plan, home, nonce),
            home,
            ignores_groups: nonce.is_multiple_of(3),
            deadline: cx.world.now + DEADLINE_MS,
            batch: Batch::default(),
            waiter: Waiter::default(),
            verdict: None,
            attempts: Vec::new(),
            takes_over: false,
        }
    }

    pub(super) fn plan(&self) -> &Plan {
        self.coordinator.plan()
    }

    /// Advances the coordinator, and returns whether it has finished or crashed.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        let now = cx.world.now;
        let host = &cx.world.nodes[cx.host];
        if !host.runs(now) {
            return !host.is_up();
        }
        if !self.waiter.poll(cx) {
            return false;
        }
        let Some(responses) = self.batch.poll(cx) else { return false };
        self.takes_over |= responses.iter().any(names_former_owner);

        // Some transactions ignore the groups, like those of the previous release.
        let groups = if self.ignores_groups { &[][..] } else { &cx.game.groups };
        let layout = Layout { shards: &cx.game.shards, groups };
        let step = self.coordinator.step(&responses, layout, cx.clock(), now >= self.deadline);
        if self.verdict.is_none() {
            let verdict =
                if let Step::Done(verdict) = &step { Some(verdict) } else { self.coordinator.early_verdict() };
            self.verdict = verdict.cloned();
        }
        match step {
            Step::Send(requests) => {
                if let Some(Body::CommitTransaction(commit)) = requests.first().map(|request| &request.body) {
                    self.attempts.extend(commit.id);
                }
                if faults::crashes_coordinator(cx, self.home, &requests) {
                    return true;
                }
                self.batch = Batch::send(cx, requests);
            }
            Step::Blocked(lock) => self.waiter.blocked(now, lock),
            Step::Backoff => self.waiter.back_off(now),
            Step::Done(_) => return true,
        }
        false
    }
}
