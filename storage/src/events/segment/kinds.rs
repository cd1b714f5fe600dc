//! Counts the values of a segment's properties by kind (boolean, integer, string and so on).
//!
//! The footer gives the totals for booleans, floats and strings, and for integers in columns whose bounds are within
//! ±2^53. Only JSON texts, columns with wider integers and `extra` have to be read.

use std::sync::Arc;

use super::{
    column_names::Tag,
    read::{SegmentFile, StoredScan, Wanted},
};
use crate::{
    Result,
    properties::{Kinds, count_members, exact_float},
};

impl SegmentFile {
    /// Calls `add` with a property's name, a kind and a count. The same property and kind may be reported repeatedly.
    pub(crate) fn count_kinds(self: Arc<Self>, add: &mut dyn FnMut(&str, Kinds, u64)) -> Result<()> {
        let contents = self.contents();
        let is_small = |bounds: Option<[i64; 2]>| bounds.is_some_and(|ends| ends.into_iter().all(is_exact));
        let mut uncounted = Vec::new();
        for (position, field) in contents.fields.iter().enumerate().filter(|(_, field)| field.values > 0) {
            match field.tag {
                Tag::Bool => add(&field.name, Kinds::BOOL, field.values),
                Tag::Float => add(&field.name, Kinds::FLOAT, field.values),
                Tag::String => add(&field.name, Kinds::STRING, field.values),
                Tag::Int if self.int_bounds(field.column).all(is_small) => add(&field.name, Kinds::INT, field.values),
                Tag::Int | Tag::Json => uncounted.push(position),
            }
        }
        if uncounted.is_empty() && contents.extra.is_none() {
            return Ok(());
        }

        let wanted = Wanted { fixed: Vec::new(), fields: uncounted.clone(), has_extra: true };
        for stored in StoredScan::open(self.clone(), wanted, &Arc::default(), None, None)? {
            let stored = stored?;
            let values = stored.values(&uncounted);
            for row in 0..stored.rows {
                values.of(row).for_each(|(field, value)| add(&contents.fields[field].name, value.kind(), 1));
                if let Some(members) = values.extra(row) {
                    count_members(&format!("{{{members}}}"), add)?;
                }
            }
        }
        Ok(())
    }
}

fn is_exact(int: i64) -> bool {
    exact_float(int).is_some()
}
