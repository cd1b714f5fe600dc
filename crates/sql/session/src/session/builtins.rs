//! The built-in settings and their defaults.

use super::{
    DEFAULT_ISOLATION, DEFAULT_READ_ONLY, IDLE_TIMEOUT, ISOLATION, MAX_STALENESS, READ_ONLY, REWRITE, SEARCH_PATH,
    SERVER_VERSION,
};

/// A built-in setting and its default value.
pub(super) struct BuiltinSetting {
    pub(super) name: &'static str,
    pub(super) value: &'static str,
    pub(super) kind: Kind,
}

#[derive(PartialEq)]
pub(super) enum Kind {
    /// The setting can be changed.
    Free,
    /// Only the default value is supported.
    Pinned,
    /// A change is an error.
    Fixed,
}

const fn free(name: &'static str, value: &'static str) -> BuiltinSetting {
    BuiltinSetting { name, value, kind: Kind::Free }
}

const fn pinned(name: &'static str, value: &'static str) -> BuiltinSetting {
    BuiltinSetting { name, value, kind: Kind::Pinned }
}

const fn fixed(name: &'static str, value: &'static str) -> BuiltinSetting {
    BuiltinSetting { name, value, kind: Kind::Fixed }
}

pub(super) const BUILTIN_SETTINGS: &[BuiltinSetting] = &[
    free("application_name", ""),
    pinned("array_nulls", "on"),
    pinned("bytea_output", "hex"),
    free("client_encoding", "UTF8"),
    free("client_min_messages", "notice"),
    pinned("DateStyle", "ISO, MDY"),
    free("default_tablespace", ""),
    free("default_transaction_deferrable", "off"),
    free(DEFAULT_ISOLATION, "read committed"),
    free(DEFAULT_READ_ONLY, "off"),
    free("extra_float_digits", "1"),
    free(MAX_STALENESS, "0"),
    free(REWRITE, "on"),
    free(IDLE_TIMEOUT, "10min"),
    fixed("in_hot_standby", "off"),
    fixed("integer_datetimes", "on"),
    pinned("IntervalStyle", "postgres"),
    fixed("is_superuser", "off"),
    fixed("lc_collate", "C"),
    fixed("lc_ctype", "C"),
    free("lc_messages", "C"),
    free("lc_monetary", "C"),
    free("lc_numeric", "C"),
    free("lc_time", "C"),
    free("lock_timeout", "0"),
    fixed("max_identifier_length", "63"),
    fixed("max_index_keys", "32"),
    fixed("password_encryption", "scram-sha-256"),
    free("row_security", "on"),
    free(SEARCH_PATH, "public"),
    fixed("server_encoding", "UTF8"),
    fixed("server_version", SERVER_VERSION),
    fixed("server_version_num", "160000"),
    free("session_replication_role", "origin"),
    free("standard_conforming_strings", "on"),
    free("statement_timeout", "0"),
    free("TimeZone", "UTC"),
    pinned("timezone_abbreviations", "Default"),
    free("transaction_deferrable", "off"),
    free(ISOLATION, "read committed"),
    free(READ_ONLY, "off"),
    pinned("transform_null_equals", "off"),
    free("work_mem", "4MB"),
];

/// Finds a built-in setting, ignoring case.
pub(super) fn builtin(name: &str) -> Option<&'static BuiltinSetting> {
    BUILTIN_SETTINGS.iter().find(|builtin| builtin.name.eq_ignore_ascii_case(name))
}
