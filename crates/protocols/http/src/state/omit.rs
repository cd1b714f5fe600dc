//! The headers `Galoo-Omit` and `Galoo-Compact`, with which a client declines the parts of a response that repeat other
//! data.
//!
//! They are headers because a node of an earlier release ignores them, whereas it would refuse an unknown field.

use axum::http::HeaderMap;

use crate::error::ApiError;

/// The parts of a response that stay empty.
#[derive(Clone, Copy, Default)]
pub(crate) struct Omit {
    /// A player's `state`.
    pub(super) state: bool,
    /// A player's `cells`.
    pub(super) cells: bool,
    /// The values of puts.
    pub(super) put_values: bool,
    /// The `cells` of each row that has one version per cell. It gets `state` and `versions` instead.
    pub(crate) is_compact: bool,
}

impl Omit {
    pub(crate) fn parse(headers: &HeaderMap) -> Result<Self, ApiError> {
        let mut omit = Self { is_compact: headers.contains_key("galoo-compact"), ..Self::default() };
        for list in headers.get_all("galoo-omit") {
            for name in list.as_bytes().split(|byte| *byte == b',') {
                match name.trim_ascii() {
                    b"state" => omit.state = true,
                    b"cells" => omit.cells = true,
                    b"put-values" => omit.put_values = true,
                    b"" => {}
                    _ => {
                        let message = format!("Galoo-Omit is {list:?}; expected a list of state, cells and put-values");
                        return Err(ApiError::invalid(message));
                    }
                }
            }
        }
        Ok(omit)
    }
}
