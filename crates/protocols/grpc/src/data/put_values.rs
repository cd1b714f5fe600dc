//! The option `omit_put_values`, which keeps a response from repeating the values that the client has just sent.
//!
//! The option is removed from the request, so that it is not part of the hash that identifies a retry.

use galoo_proto::{
    data::{MutateRequest, TransactRequest},
    value::{Mutation, Null, Value, mutation::Change, value::Kind},
};

/// For each mutation of a request, whether its value is omitted. Empty without the option.
pub(super) struct OmittedValues(Vec<bool>);

impl OmittedValues {
    pub(super) fn of_mutation(request: &mut MutateRequest) -> Self {
        Self::new(std::mem::take(&mut request.omit_put_values), request.mutations.iter())
    }

    pub(super) fn of_transaction(request: &mut TransactRequest) -> Self {
        Self::new(
            std::mem::take(&mut request.omit_put_values),
            request.writes.iter().flat_map(|write| &write.mutations),
        )
    }

    fn new<'a>(is_requested: bool, mutations: impl Iterator<Item = &'a Mutation>) -> Self {
        let is_put =
            |mutation: &Mutation| matches!(mutation.change, Some(Change::Put(_))) && !mutation.is_conditional();
        Self(if is_requested { mutations.map(is_put).collect() } else { Vec::new() })
    }

    /// Replaces the omitted ones among the values of all mutations with null.
    pub(super) fn clear<'a>(self, values: impl Iterator<Item = &'a mut Value>) {
        for (value, is_omitted) in values.zip(self.0) {
            if is_omitted {
                value.kind = Some(Kind::Null(Null::Null.into()));
            }
        }
    }
}
