//! Chooses a segment's columns and runs. Readers depend on none of these choices, which only affect speed and size.

use std::{cmp::Reverse, collections::BTreeMap};

use roaring::RoaringBitmap;

use super::{
    buffer::{Census, FieldId, Names, Usage},
    column_names::Tag,
    footer::TypeId,
};

/// A field has a column to itself if at least one in this many events has it, so that it is read without the types.
const COMMON_SHARE: u64 = 4;
/// A field of more event types has a column to itself too, and the footer does not list them.
const LISTED_TYPES_MAX: u64 = 64;
/// The maximum number of runs in a window. Each run repeats its players and their context, and a read by player
/// decodes a page of each.
const GROUPS_MAX: usize = 8;
/// Every run has a page and an entry in the footer for each column, so runs grow with each multiple of this many.
const USUAL_COLUMNS: usize = 48;

/// How segments are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The unit of windows, whose bounds are multiples of it.
    pub day_ms: i64,
    /// The limit on a window's events times its days. A scan of one day decodes a whole window, whereas a scan of all
    /// days pays for each window, so the best length falls with the square root of the events per day.
    pub window_event_days_max: u64,
    /// A window gets one group of event types for each multiple of this many events.
    pub run_events_min: usize,
    /// A window gets at most one group for each multiple of this many events per player. Otherwise the runs would
    /// consist mostly of repeated player ids.
    pub player_events_min: usize,
    /// The size of the events that a merge holds in memory at a time. A larger window gets further runs.
    pub buffer_bytes: usize,
}

impl Default for Layout {
    fn default() -> Self {
        Self {
            day_ms: 86_400_000,
            window_event_days_max: 1 << 19,
            run_events_min: 12_288,
            player_events_min: 3,
            buffer_bytes: 64 << 20,
        }
    }
}

impl Layout {
    /// Returns the layout for a segment with this many columns.
    pub(super) fn for_columns(self, columns: usize) -> Self {
        let factor = columns.div_ceil(USUAL_COLUMNS);
        Self {
            window_event_days_max: self.window_event_days_max * (factor * factor) as u64,
            run_events_min: self.run_events_min * factor,
            ..self
        }
    }

    /// Divides days into windows, given each day's number of events. The few late events of a segment end up apart.
    pub(super) fn windows(&self, days: &BTreeMap<i64, u64>) -> Vec<Window> {
        let mut windows: Vec<Window> = Vec::new();
        let mut first_day = 0;
        for (&day, &events) in days {
            let event_days = |window: &Window| (window.events + events).saturating_mul(day.abs_diff(first_day) + 1);
            match windows.last_mut() {
                Some(last) if event_days(last) <= self.window_event_days_max => {
                    last.events += events;
                }
                _ => {
                    windows.push(Window { start_ms: day.saturating_mul(self.day_ms), events });
                    first_day = day;
                }
            }
        }
        windows
    }

    /// Returns the group of each event type, given each type's number of events in a window, and its number of players.
    ///
    /// Types of similar frequency share a group, and the groups have similar sizes. So a scan of any one type decodes
    /// either mostly its own events, or a small part of the window.
    pub(super) fn groups(&self, events: &[usize], players: usize) -> Vec<usize> {
        let mut events_left: usize = events.iter().sum();
        let events_min = self.run_events_min.max(players * self.player_events_min);
        let count = (events_left / events_min).clamp(1, GROUPS_MAX);
        let mut types: Vec<usize> = (0..events.len()).collect();
        types.sort_by_key(|event_type| Reverse(events[*event_type]));

        let mut groups = vec![0; events.len()];
        let mut group = 0;
        let mut group_events = 0;
        for event_type in types {
            // A type starts a new group if most of it would exceed the current group's share.
            let is_full = group_events + events[event_type] / 2 > events_left / (count - group);
            if is_full && group_events > 0 && group + 1 < count {
                events_left -= std::mem::take(&mut group_events);
                group += 1;
            }
            groups[event_type] = group;
            group_events += events[event_type];
        }
        groups
    }

    /// Assigns each field that has values to a column. Both are in the order of the properties' first appearance.
    pub(super) fn columns<'c>(&self, names: &'c Names, census: &'c Census) -> (Vec<PropertyColumn>, Vec<Placed<'c>>) {
        let mut fields: Vec<Placed<'_>> = Vec::new();
        for (number, name) in names.properties().iter().enumerate() {
            for tag in Tag::ALL {
                let id = FieldId::new(number, tag);
                fields.extend(census.usage(id).map(|usage| Placed { id, name, tag, usage, column: 0 }));
            }
        }

        // A field takes the first column of its kind in which none of its event types has another field.
        let mut columns: Vec<PropertyColumn> = Vec::new();
        let mut open: Vec<(usize, RoaringBitmap)> = Vec::new();
        for field in &mut fields {
            let Usage { values, types, .. } = field.usage;
            let may_share = values * COMMON_SHARE < census.rows && types.len() <= LISTED_TYPES_MAX;
            let fits = |(column, taken): &&mut (usize, RoaringBitmap)| {
                may_share && columns[*column].tag == field.tag && taken.is_disjoint(types)
            };
            if let Some((column, taken)) = open.iter_mut().find(fits) {
                *taken |= types;
                field.column = *column;
                columns[*column].name.clear();
                continue;
            }
            field.column = columns.len();
            columns.push(PropertyColumn { name: format!("{}:{}", field.tag.letter(), field.name), tag: field.tag });
            if may_share {
                open.push((field.column, types.clone()));
            }
        }

        let mut slots = [0; Tag::ALL.len()];
        for column in columns.iter_mut().filter(|column| column.name.is_empty()) {
            column.name = format!("{}{}", column.tag.letter(), slots[column.tag as usize]);
            slots[column.tag as usize] += 1;
        }
        (columns, fields)
    }
}

/// A range of event times, which ends where the next one starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Window {
    pub(super) start_ms: i64,
    pub(super) events: u64,
}

/// A slot, or a field's own column.
pub(super) struct PropertyColumn {
    pub(super) name: String,
    pub(super) tag: Tag,
}

/// A field and its position among the [`PropertyColumn`]s.
pub(super) struct Placed<'c> {
    pub(super) id: FieldId,
    pub(super) name: &'c str,
    tag: Tag,
    pub(super) usage: &'c Usage,
    pub(super) column: usize,
}

impl Placed<'_> {
    /// Returns the event types that the footer lists for the field.
    pub(super) fn listed_types(&self) -> Vec<TypeId> {
        let types = &self.usage.types;
        if types.len() > LISTED_TYPES_MAX { Vec::new() } else { types.iter().map(|id| id as TypeId).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_days(days: impl IntoIterator<Item = (i64, u64)>) -> Vec<i64> {
        let layout = Layout::default();
        layout.windows(&days.into_iter().collect()).iter().map(|window| window.start_ms / layout.day_ms).collect()
    }

    #[test]
    fn windows_shrink_as_a_game_grows_and_late_events_stay_apart() {
        assert_eq!(first_days((0..100).map(|day| (day, 10))), [0]);
        assert_eq!(first_days((0..20).map(|day| (day, 20_000))), [0, 5, 10, 15]);
        let late = (-14..0).map(|day| (day, 1_000));
        assert_eq!(first_days(late.chain((0..3).map(|day| (day, 300_000)))), [-14, 0, 1, 2]);
    }

    #[test]
    fn types_of_similar_frequency_share_a_group() {
        let layout = Layout { run_events_min: 100, ..Layout::default() };
        assert_eq!(layout.groups(&[0, 60, 70, 60], 1), [0; 4]);
        assert_eq!(layout.groups(&[0, 10, 280, 5, 50, 55], 1), [3, 3, 0, 3, 2, 1]);
        assert_eq!(layout.groups(&[1_000; 16], 1), Vec::from_iter((0..16).map(|position| position / 2)));
        assert_eq!(layout.groups(&[1_000; 16], 2_000), Vec::from_iter((0..16).map(|position| position / 8)));
    }
}
