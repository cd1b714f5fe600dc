//! Narrows the property list of a command to some of its events.

use std::collections::{BTreeSet, HashMap};

use galoo_proto::{command::PropertyKinds, value::Event};

use super::members;

/// The names and kinds of the properties of a command's events.
pub struct PropertyList<'a> {
    all: &'a [PropertyKinds],
    positions: HashMap<&'a str, usize>,
}

impl<'a> PropertyList<'a> {
    /// Indexes a list by name.
    pub fn new(all: &'a [PropertyKinds]) -> Self {
        Self { all, positions: all.iter().map(|property| property.name.as_str()).zip(0..).collect() }
    }

    /// Returns the entries that `events` name, in the order of the list. The cost depends only on those events.
    pub fn named_by<'e>(&self, events: impl IntoIterator<Item = &'e Event>) -> Vec<PropertyKinds> {
        // The events were validated before they were proposed.
        let names = events.into_iter().flat_map(|event| members(&event.properties).map_while(Result::ok));
        let positions: BTreeSet<usize> = names.filter_map(|(name, _)| self.positions.get(&*name).copied()).collect();
        positions.into_iter().map(|position| self.all[position].clone()).collect()
    }
}
