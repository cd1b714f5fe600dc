//! Finds the names of the events that follow a player's first start event, which is the only mark.

use datafusion::error::Result;
use serde_json::Value;

use super::{
    Analysis,
    rows::{Layout, Rows},
    settings::Settings,
    timelines::{Event, Texts},
};

/// One row, with the names as a JSON array. Text is cheaper to group by than a list.
pub(super) const LAYOUT: Layout = Layout { texts: &["path_json"], ints: &[], floats: &[] };

const DEPTH_MAX: i64 = 32;

pub(super) struct Paths {
    depth: usize,
    within_ms: i64,
    collapses_repeats: bool,
}

impl Paths {
    pub(super) fn new(settings: &Settings) -> Result<Self> {
        Ok(Self {
            depth: settings.integer("depth", 1..=DEPTH_MAX)? as usize,
            within_ms: settings.within_ms()?,
            collapses_repeats: settings.boolean("collapse_repeats")?,
        })
    }
}

impl Analysis for Paths {
    fn add_player(&self, events: &[Event], texts: &Texts, rows: &mut Rows) -> Result<()> {
        let Some(start) = events.iter().find(|event| event.has(0)) else { return Ok(()) };
        let mut path: Vec<&str> = Vec::new();
        for name in start.following(events, self.within_ms).iter().filter_map(|event| texts.get(event.name)) {
            if !self.collapses_repeats || path.last() != Some(&name) {
                path.push(name);
            }
            if path.len() == self.depth {
                break;
            }
        }
        let json = Value::from(path).to_string();
        rows.push(texts.get(start.label), &[json.as_str()], &[], &[]);
        Ok(())
    }
}
