//! Appends to which the receiving node has applied an ingest policy or a clock correction.
//!
//! The node's verdicts and changes can differ between the attempts of a batch, and the first attempt decides:
//!
//! - The command has an entry for every event that the client sent, and the content hashes of the client's events. So
//!   a retry has the same parts, counts and hashes, whether or not either attempt was screened.
//! - The outcome lists the quarantined and the rejected events, and a retry gets that list. The node stores the dead
//!   letters after the outcome and before it responds, so a retry completes what a failed attempt left undone.
//! - A quarantined event takes its event id, and a second id records that it was quarantined and not stored.

use std::collections::HashMap;

use galoo_proto::{
    Token,
    command::{Appended, AppendedExcept, Outcome, Rejection, Verdict, WithheldEvent, outcome, rejection::Reason},
    limits::EVENT_ID_BYTES_MAX,
    value::Event,
};

use super::append::Append;
use crate::{Result, shard::apply_batch::ApplyBatch};

/// Returns the outcome of an append that was not rejected.
pub(crate) fn append_outcome(appended: Appended, withheld: Vec<WithheldEvent>) -> Outcome {
    let result = if withheld.is_empty() {
        outcome::Result::Appended(appended)
    } else {
        outcome::Result::AppendedExcept(AppendedExcept { appended: Some(appended), withheld })
    };
    Outcome { result: Some(result) }
}

/// The inverse of [`append_outcome`]. Returns `None` for any other outcome.
pub(crate) fn append_result(outcome: &Outcome) -> Option<(Appended, &[WithheldEvent])> {
    match &outcome.result {
        Some(outcome::Result::Appended(appended)) => Some((*appended, &[])),
        Some(outcome::Result::AppendedExcept(except)) => Some((except.appended?, except.withheld.as_slice())),
        _ => None,
    }
}

/// Returns an event that stands for an id of `event`'s player.
fn with_id(event: &Event, event_id: String) -> Event {
    Event { player_id: event.player_id.clone(), event_id, ..Event::default() }
}

/// Returns the id that records the quarantine of an event with an id. It is too long to be a client's.
fn quarantine_mark(event: &Event) -> Event {
    with_id(event, format!("{}{}", "q".repeat(EVENT_ID_BYTES_MAX), event.event_id))
}

impl Append<'_> {
    fn verdict(&self, index: usize) -> Verdict {
        let number = self.screening.and_then(|screening| screening.verdicts.get(index));
        number.and_then(|number| Verdict::try_from(*number).ok()).unwrap_or(Verdict::Store)
    }

    /// Returns the rejection of a part in which an event from `start` on demands it. It is not recorded, so the client
    /// may use the batch's number or key again.
    pub(crate) fn rejection(&self, start: usize) -> Option<Outcome> {
        let found =
            (start..self.screening?.verdicts.len()).find(|index| self.verdict(*index) == Verdict::RejectPart)?;
        let index = self.positions.get(found).copied().unwrap_or(0);
        let rejection = Rejection { reason: Reason::EventRejected.into(), index, ..Rejection::default() };
        Some(Outcome { result: Some(outcome::Result::Rejected(rejection)) })
    }
}

impl ApplyBatch {
    /// Carries out the verdicts from the event at `start` on. Returns the number of events with a repeated id.
    ///
    /// `late` is the result of [`Self::late_events`] for those events, and overrides their verdicts.
    pub(super) fn store_screened(
        &mut self,
        append: Append<'_>,
        start: usize,
        late: &[bool],
        withheld: &mut Vec<WithheldEvent>,
    ) -> Result<usize> {
        // Dropped and rejected events leave their ids free, so that the client can send a corrected event.
        let is_late = |index: usize| late.get(index - start) == Some(&true);
        let takes_id =
            |index: usize| !is_late(index) && matches!(append.verdict(index), Verdict::Store | Verdict::Quarantine);
        let indexes = start..append.events.len();
        let repeated = if indexes.clone().all(takes_id) {
            self.repeated(&append.events[start..])?
        } else {
            let id_of = |index: usize| {
                let event = &append.events[index];
                if takes_id(index) { with_id(event, event.event_id.clone()) } else { Event::default() }
            };
            self.repeated(&indexes.clone().map(id_of).collect::<Vec<_>>())?
        };

        let mut count = 0;
        let mut found = HashMap::new();
        for index in indexes {
            let event = &append.events[index];
            let verdict = append.verdict(index);
            let is_repeated = repeated.get(index - start) == Some(&true)
                || (verdict == Verdict::Reject && self.time_of_id(event)?.is_some());
            if is_late(index) {
                found.insert(index, (Verdict::Drop, self.hlc));
            } else if is_repeated {
                count += 1;
                if let Some(hlc) = self.time_of_id(&quarantine_mark(event))? {
                    found.insert(index, (Verdict::Quarantine, hlc));
                }
            } else if verdict == Verdict::Store {
                self.store(event);
            } else if verdict != Verdict::Drop {
                if verdict == Verdict::Quarantine && !event.event_id.is_empty() {
                    self.repeated(&[quarantine_mark(event)])?;
                }
                found.insert(index, (verdict, self.hlc));
            }
        }

        if !found.is_empty() {
            let mut ordinals = HashMap::<Token, u32>::new();
            for (index, event) in append.events.iter().enumerate() {
                let token = Token::of(&event.player_id);
                let ordinal = ordinals.entry(token).or_default();
                if let Some(&(verdict, hlc)) = found.get(&index) {
                    let verdict = verdict.into();
                    withheld.push(WithheldEvent { token: token.0, ordinal: *ordinal, verdict, hlc: hlc.0 });
                }
                *ordinal += 1;
            }
        }
        Ok(count)
    }
}
