//! The errors of the game API, organised by what the caller should do next.

use galoo_proto::command::{Rejection, rejection};
use tonic::Code;

use super::{Value, non_empty};

/// The result type of the game API.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason that a call failed. Transient failures have already been retried until the client's deadline.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The write conflicts with the stored state. A rejected transaction changed nothing. The rejection is the result
    /// of its idempotency key, so use a new key for a new decision.
    #[error("{}", .0.message)]
    Rejected(Box<Rejected>),
    /// The write may or may not have been applied. Send the same write with `key` to complete it or get its result.
    #[error("the outcome of {} is unknown: {cause}", describe_write(.key))]
    OutcomeUnknown {
        /// The write's idempotency key. Empty for a call that is safe to repeat without one, such as a declaration.
        key: String,
        /// The last failure.
        cause: crate::Error,
    },
    /// Other writers kept changing the players of [`Game::update`](super::Game::update). Nothing changed.
    #[error("the players changed between the read and the commit in all {attempts} attempts")]
    Contended {
        /// The number of decisions that were discarded.
        attempts: u32,
    },
    /// An argument is invalid. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// The event buffer is full, so [`Buffer::try_push`](super::Buffer::try_push) did not take the event.
    #[error("the event buffer is full")]
    BufferFull,
    /// The event buffer's task has stopped, because its runtime shut down or its callback panicked. Events that were
    /// not flushed may be lost.
    #[error("the event buffer's background task has stopped")]
    BufferStopped,
    /// Buffered events failed since the last flush. The buffer's callback has received them.
    #[error("{count} buffered events failed; the first error was: {cause}")]
    EventsFailed {
        /// The number of failed events.
        count: u64,
        /// The first failure.
        cause: Box<Error>,
    },
    /// The request was refused or the cluster is unavailable. A write that fails this way had no effect.
    #[error(transparent)]
    Request(#[from] crate::Error),
}

/// The details of a rejected write.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Rejected {
    /// The kind of conflict.
    pub reason: Reason,
    /// A description with the cell and its values.
    pub message: String,
    /// The index of the write, counting the calls of [`Transaction::player`](super::Transaction::player) from 0. `None`
    /// if the cause is the transaction as a whole.
    pub write: Option<usize>,
    /// The index of the failed precondition or mutation within that write.
    pub index: Option<usize>,
    /// The cell's value before the transaction, or the change of a conserved sum.
    pub found: Option<Value>,
    /// The version of the cell or row that was found, or 0 if it is absent.
    pub found_version: u64,
    /// The name of the violated invariant.
    pub invariant: Option<String>,
    /// The name of the violated unique index.
    pub unique_index: Option<String>,
    /// Whether the idempotency key was used before, so that this is its first result.
    pub duplicate: bool,
}

/// The kind of conflict that made the cluster reject a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// A precondition does not hold.
    PreconditionFailed,
    /// A mutation does not fit its cell: it crosses its floor or ceiling, overflows, or finds another type.
    CellConflict,
    /// The player's row would exceed its size limit.
    RowTooLarge,
    /// The change violates one of the game's invariants.
    InvariantViolated,
    /// The idempotency key was used for a different request.
    KeyConflict,
    /// A reason that only the message describes.
    Other,
    /// The id cannot become an alias of that player.
    AliasRefused,
    /// The write repeats a value of a unique index.
    UniqueViolated,
}

impl Error {
    /// Returns the error's code as the HTTP API names it, such as `precondition_failed`.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Rejected(rejected) => match rejected.reason {
                Reason::PreconditionFailed => "precondition_failed",
                Reason::CellConflict => "cell_conflict",
                Reason::RowTooLarge => "row_too_large",
                Reason::InvariantViolated => "invariant_violated",
                Reason::KeyConflict => "idempotency_key_conflict",
                Reason::Other => "failed_precondition",
                Reason::AliasRefused => "alias_refused",
                Reason::UniqueViolated => "unique_violated",
            },
            Self::OutcomeUnknown { .. } => "outcome_unknown",
            Self::Contended { .. } => "aborted",
            Self::Invalid(_) => "invalid_argument",
            Self::BufferFull => "resource_exhausted",
            Self::BufferStopped => "internal",
            Self::EventsFailed { cause, .. } => cause.code(),
            Self::Request(error) => request_code(error),
        }
    }

    /// Classifies the failure of a write that had the idempotency key `key`.
    pub(super) fn of_write(error: crate::Error, key: &str) -> Self {
        match error {
            crate::Error::Rejected { rejection, .. } => Self::rejected(*rejection),
            cause if cause.is_uncertain() => Self::OutcomeUnknown { key: key.to_owned(), cause },
            error => Self::Request(error),
        }
    }

    /// Classifies the failure of a write that is safe to repeat without a key. A transient error describes only the
    /// last attempt, so an earlier one may have been applied.
    pub(super) fn of_idempotent_write(cause: crate::Error) -> Self {
        if cause.is_retryable() || cause.is_uncertain() {
            Self::OutcomeUnknown { key: String::new(), cause }
        } else {
            Self::Request(cause)
        }
    }

    /// Creates an error that the client derives from a response, with the code that a node would give it.
    pub(super) fn status(code: Code, message: String) -> Self {
        Self::Request(crate::Error::Status { code, message })
    }

    /// Returns whether a request was refused with `code`.
    pub(super) fn has_status(&self, code: Code) -> bool {
        matches!(self, Self::Request(crate::Error::Status { code: actual, .. }) if *actual == code)
    }

    pub(super) fn rejected(rejection: Rejection) -> Self {
        let reason = match rejection.reason() {
            rejection::Reason::PreconditionFailed => Reason::PreconditionFailed,
            rejection::Reason::CellConflict => Reason::CellConflict,
            rejection::Reason::RowTooLarge => Reason::RowTooLarge,
            rejection::Reason::InvariantViolated => Reason::InvariantViolated,
            rejection::Reason::KeyConflict => Reason::KeyConflict,
            rejection::Reason::UniqueViolated => Reason::UniqueViolated,
            _ => Reason::Other,
        };
        let has_index = matches!(reason, Reason::PreconditionFailed | Reason::CellConflict);
        // One field of the response names either kind of rule.
        let rule = non_empty(rejection.invariant);
        let (invariant, unique_index) = if reason == Reason::UniqueViolated { (None, rule) } else { (rule, None) };
        Self::Rejected(Box::new(Rejected {
            reason,
            message: rejection.detail,
            write: rejection.write.map(|write| write as usize),
            index: has_index.then_some(rejection.index as usize),
            found: rejection.found.map(Value::from_proto),
            found_version: rejection.found_version,
            invariant,
            unique_index,
            duplicate: rejection.duplicate,
        }))
    }
}

fn describe_write(key: &str) -> String {
    if key.is_empty() { "the write".to_owned() } else { format!("the write with the idempotency key {key:?}") }
}

fn request_code(error: &crate::Error) -> &'static str {
    match error {
        crate::Error::Status { code: Code::InvalidArgument, .. } => "invalid_argument",
        crate::Error::Status { code: Code::OutOfRange, .. } => "out_of_range",
        crate::Error::Status { code: Code::NotFound, .. } => "not_found",
        crate::Error::Status { code: Code::AlreadyExists, .. } => "already_exists",
        crate::Error::Status { code: Code::FailedPrecondition, .. } => "failed_precondition",
        crate::Error::Status { code: Code::Unauthenticated, .. } => "unauthenticated",
        crate::Error::Status { code: Code::PermissionDenied, .. } => "permission_denied",
        crate::Error::Status { code: Code::ResourceExhausted, .. } => "resource_exhausted",
        crate::Error::Status { code: Code::Aborted, .. } => "aborted",
        crate::Error::Status { code: Code::DataLoss, .. } => "data_loss",
        error if error.is_retryable() => "unavailable",
        _ => "internal",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_that_may_have_been_applied_has_an_unknown_outcome() {
        let status = |code| crate::Error::Status { code, message: String::new() };
        for (error, code) in [
            (status(Code::Unavailable), "unavailable"),
            (status(Code::NotFound), "not_found"),
            (status(Code::DeadlineExceeded), "outcome_unknown"),
            (crate::Error::StreamEnded, "outcome_unknown"),
            (crate::Error::PartRetry { shard: 2, message: String::new() }, "outcome_unknown"),
        ] {
            let error = Error::of_write(error, "trade-17");
            assert_eq!(error.code(), code);
            assert_eq!(error.to_string().contains("trade-17"), code == "outcome_unknown");
        }
    }

    #[test]
    fn a_transient_failure_of_an_idempotent_write_has_an_unknown_outcome() {
        let failure = |code| Error::of_idempotent_write(crate::Error::Status { code, message: "cause".to_owned() });
        assert_eq!(failure(Code::Unavailable).to_string(), "the outcome of the write is unknown: cause");
        assert_eq!(failure(Code::PermissionDenied).code(), "permission_denied");
    }
}
