//! Finds a player's variant and totals the player's metrics.
//!
//! The first marks say that an event is an exposure to the variant at their position. The others are metric values.

use datafusion::error::Result;

use super::{
    Analysis, MARKS_MAX,
    rows::{Layout, Rows},
    settings::Settings,
    timelines::{Event, Texts},
};

/// A row for each metric. The numbers start at 1. `variants_seen` counts the variants of all the player's exposures.
pub(super) const LAYOUT: Layout =
    Layout { texts: &[], ints: &["variant_number", "metric_number", "variants_seen"], floats: &["value"] };

pub(super) struct Experiment {
    variant_count: usize,
    metric_count: usize,
    /// A bit for each metric that is 1 if the player has any value, starting with the lowest.
    conversions: i64,
    within_ms: i64,
}

impl Experiment {
    pub(super) fn new(settings: &Settings, mark_count: usize) -> Result<Self> {
        // Only the SQL above the aggregate uses these two, but it would turn invalid values into wrong results.
        settings.get("confidence", "above 0 and below 1", |value| {
            value.as_f64().filter(|confidence| *confidence > 0.0 && *confidence < 1.0)
        })?;
        let variant_count = settings.get("weights", "a number above 0 for each variant", |value| {
            let weights = value.as_array().filter(|weights| weights.len() < mark_count)?;
            weights.iter().all(|weight| weight.as_f64().is_some_and(|weight| weight > 0.0)).then_some(weights.len())
        })?;
        Ok(Self {
            variant_count,
            metric_count: mark_count - variant_count,
            conversions: settings.integer("conversions", 0..=i64::MAX)?,
            within_ms: settings.within_ms()?,
        })
    }
}

impl Analysis for Experiment {
    fn entry_marks(&self) -> u32 {
        (1 << self.variant_count) - 1
    }

    fn add_player(&self, events: &[Event], texts: &Texts, rows: &mut Rows) -> Result<()> {
        let variants = self.entry_marks();
        let Some(exposure) = events.iter().find(|event| event.marks & variants != 0) else { return Ok(()) };
        let variant_number = i64::from(exposure.marks.trailing_zeros()) + 1;
        let seen = events.iter().fold(0_u32, |seen, event| seen | event.marks) & variants;

        let mut totals = [0.0_f64; MARKS_MAX];
        for event in exposure.following(events, self.within_ms) {
            if let Some(metric) = (event.marks >> self.variant_count).checked_ilog2() {
                totals[metric as usize] += event.value;
            }
        }
        for (metric, total) in (0_i64..).zip(totals.into_iter().take(self.metric_count)) {
            let value = if self.conversions & (1 << metric) == 0 { total } else { total.min(1.0) };
            let numbers = [variant_number, metric + 1, i64::from(seen.count_ones())];
            rows.push(texts.get(exposure.label), &[], &numbers, &[value]);
        }
        Ok(())
    }
}
