//! A bounded queue through which reads ask background maintenance for work.

use std::{
    collections::VecDeque,
    sync::{Mutex, PoisonError},
};

/// The maximum number of queued reports. Further ones are dropped, and a later read repeats them.
const REPORTS_MAX: usize = 64;

/// Distinct reports, oldest first.
#[derive(Debug)]
pub(crate) struct Reports<T>(Mutex<VecDeque<T>>);

impl<T> Default for Reports<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: PartialEq> Reports<T> {
    pub(crate) fn add(&self, report: T) {
        let mut reports = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if reports.len() < REPORTS_MAX && !reports.contains(&report) {
            reports.push_back(report);
        }
    }

    pub(crate) fn take(&self) -> Option<T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pop_front()
    }
}
