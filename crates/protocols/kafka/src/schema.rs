//! Checks the lengths and counts of a request before `kafka-protocol` decodes it.
//!
//! That library allocates an array from the count on the wire, before it has read any element, and its structs are up
//! to 50 times as large as their encoding. A request that passes [`measure`] has all the elements that it announces,
//! and at most [`ELEMENTS_MAX`] of them. Only the encoding without tagged fields is described.

use crate::request::Malformed;

/// Maximum number of array elements in a request, at all levels. A request for every partition of a cluster fits.
pub(crate) const ELEMENTS_MAX: usize = 25_000;

/// A field of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Field {
    /// Integers and booleans with this total size in bytes.
    Fixed(usize),
    /// An `i16` length, which is -1 for null, and the bytes.
    Text,
    /// An `i32` length, which is -1 for null, and the bytes.
    Blob,
    /// An `i32` count, which is -1 for null, and the elements with these fields.
    Array(&'static [Field]),
    /// Fields that exist from this version on.
    Since(i16, &'static [Field]),
    /// Fields that exist up to and including this version.
    Until(i16, &'static [Field]),
}

/// The extent of a request's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    /// The size of the fields. As in Kafka, further bytes are ignored.
    pub(crate) bytes: usize,
    /// The number of array elements.
    pub(crate) elements: usize,
}

/// Walks over the fields at the start of `body`, without allocating.
pub(crate) fn measure(fields: &[Field], version: i16, body: &[u8]) -> Result<Extent, Malformed> {
    let mut walk = Walk { rest: body, version, elements: 0 };
    walk.fields(fields)?;
    Ok(Extent { bytes: body.len() - walk.rest.len(), elements: walk.elements })
}

struct Walk<'a> {
    rest: &'a [u8],
    version: i16,
    elements: usize,
}

impl Walk<'_> {
    /// The depth of the recursion is that of the schema, whatever the input.
    fn fields(&mut self, fields: &[Field]) -> Result<(), Malformed> {
        for field in fields {
            match *field {
                Field::Fixed(bytes) => self.skip(bytes)?,
                Field::Text => {
                    let length = i16::from_be_bytes(self.take()?);
                    self.skip(length_or_null(length.into())?)?;
                }
                Field::Blob => {
                    let length = i32::from_be_bytes(self.take()?);
                    self.skip(length_or_null(length)?)?;
                }
                Field::Array(element) => {
                    let count = length_or_null(i32::from_be_bytes(self.take()?))?;
                    self.elements += count;
                    if self.elements > ELEMENTS_MAX {
                        return Err(Malformed::TooManyElements);
                    }
                    (0..count).try_for_each(|_| self.fields(element))?;
                }
                Field::Since(first, fields) if self.version >= first => self.fields(fields)?,
                Field::Until(last, fields) if self.version <= last => self.fields(fields)?,
                Field::Since(..) | Field::Until(..) => {}
            }
        }
        Ok(())
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    fn skip(&mut self, bytes: usize) -> Result<(), Malformed> {
        self.rest = self.rest.get(bytes..).ok_or(Malformed::Truncated)?;
        Ok(())
    }
}

/// Converts a length or a count from the wire. Null counts as 0.
pub(crate) fn length_or_null(length: i32) -> Result<usize, Malformed> {
    if length == -1 { Ok(0) } else { usize::try_from(length).map_err(|_| Malformed::Length(length)) }
}
