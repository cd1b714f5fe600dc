//! A small per-thread cache of parsed arguments. Kernels run once per row, mostly with the same zone or format.

use std::{cell::RefCell, collections::VecDeque};

/// The number of entries that a cache holds. The oldest entry is evicted first.
const ENTRIES_MAX: usize = 32;

/// Longer keys are not cached.
const KEY_BYTES_MAX: usize = 1024;

/// Maps a text and a context, on which its meaning depends, to the parsed form.
pub(crate) struct Cache<C, T>(RefCell<VecDeque<(C, Box<str>, T)>>);

impl<C: PartialEq, T: Clone> Cache<C, T> {
    pub(crate) const fn new() -> Self {
        Self(RefCell::new(VecDeque::new()))
    }

    /// Returns the cached value, or computes and stores it.
    pub(crate) fn get(&self, context: C, key: &str, compute: impl FnOnce() -> T) -> T {
        if let Some((_, _, value)) = self.0.borrow().iter().find(|entry| *entry.1 == *key && entry.0 == context) {
            return value.clone();
        }
        let value = compute();
        if key.len() <= KEY_BYTES_MAX {
            let mut entries = self.0.borrow_mut();
            entries.truncate(ENTRIES_MAX - 1);
            entries.push_front((context, key.into(), value.clone()));
        }
        value
    }
}
