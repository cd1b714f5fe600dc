//! Query strings. An unknown or repeated parameter is an error, because ignoring a misspelled filter changes a result.

use std::{fmt::Display, str::FromStr};

use url::form_urlencoded;

use crate::error::ApiError;

/// The parameters of a query string that have not been taken yet.
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn parse(text: Option<&str>) -> Self {
        Self(form_urlencoded::parse(text.unwrap_or_default().as_bytes()).into_owned().collect())
    }

    /// Takes all values of a parameter that may be repeated.
    pub(crate) fn take_all(&mut self, name: &str) -> Vec<String> {
        self.0.extract_if(.., |pair| pair.0 == name).map(|(_, value)| value).collect()
    }

    /// Takes and parses an optional parameter.
    pub(crate) fn take<T: FromStr<Err: Display>>(&mut self, name: &str) -> Result<Option<T>, ApiError> {
        match self.take_all(name).as_slice() {
            [] => Ok(None),
            [text] => match text.parse::<T>() {
                Ok(value) => Ok(Some(value)),
                Err(error) => Err(ApiError::invalid(format!("query parameter {name} is {text:?}: {error}"))),
            },
            _ => Err(ApiError::invalid(format!("query parameter {name} is repeated"))),
        }
    }

    /// Takes a boolean parameter, which is true if it has no value.
    pub(crate) fn take_flag(&mut self, name: &str) -> Result<bool, ApiError> {
        match self.take::<String>(name)?.as_deref() {
            None | Some("false" | "0") => Ok(false),
            Some("" | "true" | "1") => Ok(true),
            Some(text) => Err(ApiError::invalid(format!("query parameter {name} is {text:?}; expected true or false"))),
        }
    }

    /// Fails if a parameter has not been taken.
    pub(crate) fn finish(self) -> Result<(), ApiError> {
        self.0.first().map_or(Ok(()), |(name, _)| Err(ApiError::invalid(format!("unknown query parameter {name:?}"))))
    }
}
