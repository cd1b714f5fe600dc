//! The index of all functions and operators by name.

use std::{collections::HashMap, sync::LazyLock};

use crate::{Function, array, cast, json, math, support, text, time};

static OVERLOADS: LazyLock<HashMap<&'static str, Vec<&'static Function>>> = LazyLock::new(|| {
    let mut overloads: HashMap<_, Vec<_>> = HashMap::new();
    let functions = time::functions()
        .chain(json::functions())
        .chain(math::functions())
        .chain(text::functions())
        .chain(cast::FUNCTIONS);
    for function in functions.chain(support::FUNCTIONS).chain(array::functions::FUNCTIONS) {
        overloads.entry(function.name).or_default().push(function);
    }
    overloads
});

/// Returns the overloads of a function or operator. A name with a dot belongs to a function that the planner inserts.
pub fn overloads(name: &str) -> &'static [&'static Function] {
    OVERLOADS.get(name).map_or(&[], Vec::as_slice)
}

/// Returns the names of all functions and operators, in no particular order.
pub fn function_names() -> impl Iterator<Item = &'static str> {
    OVERLOADS.keys().copied()
}
