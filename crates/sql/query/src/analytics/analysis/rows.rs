//! The result of an aggregate: for each player, a list of rows with a breakdown value and the fields of a [`Layout`].

use std::{iter, sync::Arc};

use arrow::{
    array::{ArrayRef, Float64Array, Int64Array, ListArray, StringViewBuilder, StructArray},
    buffer::OffsetBuffer,
    datatypes::{DataType, Field, FieldRef, Fields},
};
use datafusion::error::Result;

/// The field with the breakdown value of the player's entry event.
pub(crate) const LABEL: &str = "~label";

/// The names of a row's fields after [`LABEL`], by type.
#[derive(Clone, Copy)]
pub(super) struct Layout {
    pub(super) texts: &'static [&'static str],
    pub(super) ints: &'static [&'static str],
    pub(super) floats: &'static [&'static str],
}

impl Layout {
    fn fields(self) -> Fields {
        let texts = iter::once(&LABEL).chain(self.texts).map(|name| Field::new(*name, DataType::Utf8View, true));
        let ints = self.ints.iter().map(|name| Field::new(*name, DataType::Int64, true));
        let floats = self.floats.iter().map(|name| Field::new(*name, DataType::Float64, true));
        texts.chain(ints).chain(floats).collect()
    }

    /// Returns the element of a player's list.
    pub(super) fn element(self) -> FieldRef {
        Arc::new(Field::new_list_field(DataType::Struct(self.fields()), true))
    }
}

/// Builds the lists of consecutive players.
pub(super) struct Rows {
    layout: Layout,
    labels: StringViewBuilder,
    texts: Vec<StringViewBuilder>,
    ints: Vec<Vec<i64>>,
    floats: Vec<Vec<f64>>,
    /// The number of rows of each finished player.
    lengths: Vec<usize>,
    /// The number of rows of the current player.
    length: usize,
}

impl Rows {
    pub(super) fn new(layout: Layout) -> Self {
        Self {
            layout,
            labels: StringViewBuilder::new(),
            texts: layout.texts.iter().map(|_| StringViewBuilder::new()).collect(),
            ints: vec![Vec::new(); layout.ints.len()],
            floats: vec![Vec::new(); layout.floats.len()],
            lengths: Vec::new(),
            length: 0,
        }
    }

    /// Appends a row to the current player. The values are in the order of the layout.
    pub(super) fn push(&mut self, label: Option<&str>, texts: &[&str], ints: &[i64], floats: &[f64]) {
        self.labels.append_option(label);
        self.texts.iter_mut().zip(texts).for_each(|(column, text)| column.append_value(text));
        self.ints.iter_mut().zip(ints).for_each(|(column, int)| column.push(*int));
        self.floats.iter_mut().zip(floats).for_each(|(column, float)| column.push(*float));
        self.length += 1;
    }

    pub(super) fn end_player(&mut self) {
        self.lengths.push(self.length);
        self.length = 0;
    }

    pub(super) fn finish(self) -> Result<ArrayRef> {
        let Self { layout, labels, texts, ints, floats, lengths, .. } = self;
        let texts = iter::once(labels).chain(texts).map(|mut column| Arc::new(column.finish()) as ArrayRef);
        let ints = ints.into_iter().map(|column| Arc::new(Int64Array::from(column)) as ArrayRef);
        let floats = floats.into_iter().map(|column| Arc::new(Float64Array::from(column)) as ArrayRef);
        let rows = StructArray::try_new(layout.fields(), texts.chain(ints).chain(floats).collect(), None)?;
        let offsets = OffsetBuffer::<i32>::from_lengths(lengths);
        Ok(Arc::new(ListArray::try_new(layout.element(), offsets, Arc::new(rows), None)?))
    }
}
