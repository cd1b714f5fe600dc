//! Overflow families, which hold the parts of Redis collections that do not fit in their row.
//!
//! An overflow cell belongs to its player, so it is split, moved, backed up and erased with the row. But it does not
//! count towards the row's limits, has neither history nor expiry, and is not returned by reads of the whole row.
//! Deleting a family takes constant time.
//!
//! The name of an overflow family is that of an internal family, padded with `+` to one byte more than a family may
//! have. Clients therefore cannot name it, and data of earlier cluster versions cannot contain it.

use crate::{
    limits::{FAMILY_BYTES_MAX, QUALIFIER_BYTES_MAX},
    topic::INTERNAL_FAMILY_PREFIX,
    validate,
    value::{Mutation, mutation::Change},
};

/// The length of an overflow family's name. It is persisted.
const NAME_BYTES: usize = 65;
const _: () = assert!(NAME_BYTES > FAMILY_BYTES_MAX);

/// Returns the overflow family of an internal family.
pub fn family_of(family: &str) -> String {
    format!("{family:+<NAME_BYTES$}")
}

/// Returns whether a family is an overflow family.
pub fn is_family(family: &str) -> bool {
    family.len() == NAME_BYTES && family.ends_with('+') && family.starts_with(INTERNAL_FAMILY_PREFIX)
}

/// Returns whether a mutation is one that an overflow family accepts: a put of a valid value without an
/// expiry, or the deletion of a cell or of the family.
pub fn is_valid(mutation: &Mutation) -> bool {
    let names_cell = (1..=QUALIFIER_BYTES_MAX).contains(&mutation.qualifier.len());
    let is_accepted = match &mutation.change {
        Some(Change::Put(value)) => names_cell && validate::cell_value(value).is_ok(),
        Some(Change::Delete(_)) => names_cell,
        Some(Change::DeleteFamily(_)) => mutation.qualifier.is_empty(),
        _ => false,
    };
    is_accepted && is_family(&mutation.family) && mutation.ttl_ms.is_none() && mutation.expires_at_ms.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        data::{GetRequest, TransactRequest},
        value::PlayerWrite,
    };

    #[test]
    fn only_an_internal_transaction_can_name_an_overflow_family() {
        let family = family_of("_galoo.x");
        assert_eq!(family, format!("_galoo.x{}", "+".repeat(57)));
        assert!(is_family(&family) && !is_family("_galoo.x+") && !is_family(&family_of("x")));

        let request = |change| {
            let mutation =
                Mutation { family: family.clone(), qualifier: "q".into(), change: Some(change), ..Default::default() };
            let write = PlayerWrite { player_id: "ann".into(), mutations: vec![mutation], ..Default::default() };
            TransactRequest { writes: vec![write], ..Default::default() }
        };
        assert!(validate::transaction(&request(Change::Delete(0))).is_err());
        assert!(validate::redis_transaction(&request(Change::Delete(0))).is_ok());
        assert!(validate::redis_transaction(&request(Change::Increment(1))).is_err());

        let read = |family| GetRequest { player_id: "ann".into(), family, ..Default::default() };
        assert!(validate::get(&read(family.clone())).is_err());
        assert!(validate::get(&read("_galoo.x".to_owned())).is_ok());
    }
}
