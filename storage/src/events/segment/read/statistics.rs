//! The minimums, maximums and null counts of a segment's pages and runs.

use std::ops::Range;

use parquet::file::{
    metadata::ParquetMetaData, page_index::column_index::ColumnIndexMetaData as Index, statistics::Statistics,
};

use super::{Bounds, SegmentFile};
use crate::{properties::Property, scan::Test};

/// Returns the rows of each page of a column in a run, and the statistics of those pages.
fn pages(file: &ParquetMetaData, run: usize, column: usize) -> (Vec<Range<usize>>, Option<&Index>) {
    let rows = usize::try_from(file.row_group(run).num_rows()).unwrap_or(0);
    let offsets = file.offset_index().and_then(|runs| runs.get(run)?.get(column));
    let locations = offsets.into_iter().flat_map(|offsets| offsets.page_locations()).skip(1);
    let mut start = 0;
    let ends = locations.map(|page| usize::try_from(page.first_row_index).unwrap_or(rows)).chain([rows]);
    let pages: Vec<_> = ends.map(|end| std::mem::replace(&mut start, end)..end).collect();

    let index = file.column_index().and_then(|runs| runs.get(run)?.get(column));
    let index = index.filter(|index| !matches!(index, Index::NONE) && index.num_pages() == pages.len() as u64);
    (pages, index)
}

/// Returns a page's minimum and maximum if they are known.
fn bounds(index: &Index, page: usize) -> Option<[Property<'_>; 2]> {
    Some(match index {
        Index::BOOLEAN(index) => [*index.min_value(page)?, *index.max_value(page)?].map(Property::Bool),
        Index::INT64(index) => [*index.min_value(page)?, *index.max_value(page)?].map(Property::Int),
        Index::DOUBLE(index) => [*index.min_value(page)?, *index.max_value(page)?].map(Property::Float),
        Index::BYTE_ARRAY(index) => {
            let text = |bytes| Some(Property::String(str::from_utf8(bytes).ok()?.into()));
            [text(index.min_value(page)?)?, text(index.max_value(page)?)?]
        }
        _ => return None,
    })
}

/// Returns the pages of a fixed integer column. A page without statistics gets the full `i64` range.
pub(super) fn int_pages(file: &ParquetMetaData, run: usize, column: usize) -> Vec<Bounds<i64>> {
    let (pages, index) = pages(file, run, column);
    let with_values = |(page, rows)| match index.and_then(|index| bounds(index, page)) {
        Some([Property::Int(least), Property::Int(most)]) => Bounds { rows, values: least..=most },
        _ => Bounds { rows, values: i64::MIN..=i64::MAX },
    };
    pages.into_iter().enumerate().map(with_values).collect()
}

impl SegmentFile {
    /// Returns the rows of the pages in which a column may have a value that passes `test`.
    pub(super) fn pages_matching(&self, run: usize, column: usize, test: &Test) -> Vec<Range<usize>> {
        let (pages, index) = pages(self.parquet(), run, column);
        let may_pass = |index: &Index, page: usize| {
            !index.is_null_page(page)
                && bounds(index, page).is_none_or(|[least, most]| test.may_pass_between(&least, &most))
        };
        let pages = pages.into_iter().enumerate();
        pages.filter(|(page, _)| index.is_none_or(|index| may_pass(index, *page))).map(|(_, rows)| rows).collect()
    }

    /// Returns false if a column is null in all rows of a run.
    pub(super) fn has_values(&self, run: usize, column: usize) -> bool {
        let run = self.parquet().row_group(run);
        run.column(column).statistics().and_then(Statistics::null_count_opt) != Some(run.num_rows().cast_unsigned())
    }

    /// Returns the minimum and maximum of an integer column in a run, if they are known.
    pub(super) fn run_bounds(&self, run: usize, column: usize) -> Option<[i64; 2]> {
        match self.parquet().row_group(run).column(column).statistics()? {
            Statistics::Int64(bounds) => Some([*bounds.min_opt()?, *bounds.max_opt()?]),
            _ => None,
        }
    }

    /// Returns the bounds of an integer column in each run that has values, if they are known.
    pub(in crate::events::segment) fn int_bounds(&self, column: usize) -> impl Iterator<Item = Option<[i64; 2]>> {
        let runs = (0..self.runs.len()).filter(move |run| self.has_values(*run, column));
        runs.map(move |run| self.run_bounds(run, column))
    }
}
