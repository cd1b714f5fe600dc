//! Page pruning for event type and property predicates, using each page's minimum, maximum and null count.

use arrow::{
    array::{Array, ArrayRef, AsArray},
    datatypes::{DataType, Float64Type, Int64Type},
};
use parquet::arrow::arrow_reader::{RowSelection, statistics::StatisticsConverter};

use super::{SegmentFile, property_columns};
use crate::{
    Result,
    properties::Property,
    scan::{Condition, Scalar, Test},
    segment::{PropertyTag, names},
};

impl SegmentFile {
    /// Selects the rows of the pages that may have events of these types.
    pub(super) fn pages_of_types(&self, types: &[String]) -> Result<RowSelection> {
        self.pages_matching(names::EVENT_TYPE, &Test::Is(types.iter().cloned().map(Scalar::String).collect()))
    }

    /// Selects the rows of the pages in which the property may be present and pass its test.
    pub(super) fn pages_with(&self, condition: &Condition) -> Result<RowSelection> {
        // The bounds of JSON text do not bound the values, so `extra` and JSON columns are tested only for presence.
        let mut rows = self.pages_matching(names::EXTRA, &Test::Exists)?;
        for column in property_columns(&condition.property) {
            let is_json = column == PropertyTag::Json.column(&condition.property);
            rows = rows.union(&self.pages_matching(&column, if is_json { &Test::Exists } else { &condition.test })?);
        }
        Ok(rows)
    }

    fn pages_matching(&self, column: &str, test: &Test) -> Result<RowSelection> {
        let first = |rows: usize| RowSelection::from_consecutive_ranges(std::iter::once(0..rows), self.rows());
        if self.schema().index_of(column).is_err() {
            return Ok(first(0));
        }
        let file = self.metadata.metadata();
        let (Some(index), Some(offsets)) = (file.column_index(), file.offset_index()) else {
            return Ok(first(self.rows()));
        };
        let of = StatisticsConverter::try_new(column, self.schema(), file.file_metadata().schema_descr())?;
        let groups: Vec<_> = (0..file.num_row_groups()).collect();
        let least = of.data_page_mins(index, offsets, &groups)?;
        let most = of.data_page_maxes(index, offsets, &groups)?;
        let nulls = of.data_page_null_counts(index, offsets, &groups)?;
        let counts = of.data_page_row_counts(offsets, file.row_groups(), &groups)?;
        let Some(counts) = counts.filter(|counts| [least.len(), most.len(), nulls.len()] == [counts.len(); 3]) else {
            return Ok(first(self.rows()));
        };
        let mut next = 0;
        let pages = counts.values().iter().zip(&nulls).enumerate().filter_map(|(page, (count, nulls))| {
            let rows = next..next + *count as usize;
            next = rows.end;
            let bounds = bound(&least, page).zip(bound(&most, page));
            let may_pass = bounds.is_none_or(|(least, most)| test.may_pass_between(&least, &most));
            (nulls != Some(*count) && may_pass).then_some(rows)
        });
        Ok(RowSelection::from_consecutive_ranges(pages, self.rows()))
    }
}

/// Returns a page's bound if it is known.
fn bound(bounds: &ArrayRef, page: usize) -> Option<Property<'_>> {
    Some(match bounds.data_type() {
        _ if bounds.is_null(page) => return None,
        DataType::Boolean => Property::Bool(bounds.as_boolean().value(page)),
        DataType::Int64 => Property::Int(bounds.as_primitive::<Int64Type>().value(page)),
        DataType::Float64 => Property::Float(bounds.as_primitive::<Float64Type>().value(page)),
        DataType::Utf8View => Property::String(bounds.as_string_view().value(page).into()),
        _ => return None,
    })
}
