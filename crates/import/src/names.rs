//! The field names that suggest a role, compared without regard to case, spaces and punctuation.

use crate::{fields::Role, time_format::TimeFormat, timestamp::TimeUnit};

/// Endings of the names of columns whose digits are not quantities: `1.10` is not `1.1`.
const TEXT_ENDINGS: &[&str] = &["version", "zipcode", "postcode", "postalcode", "phone"];

/// Names of ids that identify a device or an anonymous visitor, in order of preference.
pub(crate) const ANONYMOUS: &[&str] =
    &["anonymous_id", "anon_id", "user_pseudo_id", "device_id", "install_id", "installation_id", "visitor_id"];

/// Names of the account ids of game platforms. They are chosen only if no other field suggests a player.
pub(crate) const PLATFORM: &[&str] = &[
    "steam_id",
    "steam_id_64",
    "xuid",
    "xbox_id",
    "psn_id",
    "epic_id",
    "epic_account_id",
    "product_user_id",
    "puid",
    "puuid",
    "playfab_id",
    "nintendo_id",
    "nsa_id",
    "game_center_id",
    "roblox_id",
    "discord_id",
    "platform_user_id",
    "player_guid",
    "user_guid",
    "gamer_id",
    "profile_id",
    "member_id",
];

const PLAYER: &[&[&str]] = &[
    &["player_id", "user_id", "player", "user"],
    &["uid", "account_id", "account", "actor", "actor_id", "distinct_id", "player_uuid", "user_uuid", "customer_id"],
    &["username", "player_name"],
    ANONYMOUS,
];

const TIME: &[&[&str]] = &[
    &[
        "ts_ms",
        "ts",
        "time",
        "timestamp",
        "timestamp_ms",
        "time_ms",
        "event_time",
        "event_time_ms",
        "event_timestamp",
        "event_ts",
        "timestamp_utc",
        "time_utc",
        "event_time_utc",
    ],
    &["occurred_at", "datetime", "client_ts", "event_datetime"],
    &["created_at", "at"],
    &["date", "event_date"],
];

const TYPE: &[&[&str]] = &[&["event_type", "event_name", "event"], &["type", "action"], &["kind"], &["name"]];

/// Returns the names for a role, in tiers from the most to the least specific.
pub(crate) fn tiers(role: Role) -> &'static [&'static [&'static str]] {
    match role {
        Role::Player => PLAYER,
        Role::Time => TIME,
        Role::Type => TYPE,
        Role::EventId => &[],
    }
}

/// Reduces a name to its lowercase letters and digits, so that `Player ID`, `playerId` and `player.id` are equal.
pub(crate) fn loose(name: &str) -> String {
    name.chars().filter(|letter| letter.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Returns the index of the tier in which `name` suggests `role`.
pub(crate) fn tier(role: Role, name: &str) -> Option<usize> {
    let name = loose(name);
    tiers(role).iter().position(|tier| tier.iter().any(|candidate| loose(candidate) == name))
}

/// Returns the role that a column's name suggests.
pub fn role_of(name: &str) -> Option<Role> {
    Role::ALL.into_iter().find(|role| tier(*role, name).is_some())
}

/// Returns whether a column's name says that it has ids.
pub(crate) fn is_id_column(name: &str) -> bool {
    name.to_lowercase().ends_with("_id") || name.ends_with("Id") || name == "id"
}

/// Returns the names of the fields that may have the time of day for the field `date`.
pub(crate) fn clocks(date: &str) -> impl Iterator<Item = String> {
    let usual = ["time", "event_time", "time_of_day", "clock", "time_utc", "local_time", "hour"];
    usual.into_iter().map(str::to_owned).chain([loose(date).replace("date", "time")])
}

/// Returns whether a column has text even where that looks like a number.
pub fn is_text_column(name: &str) -> bool {
    let name = loose(name);
    TEXT_ENDINGS.iter().any(|ending| name.ends_with(ending))
}

/// Returns whether a column's name and one of its cells suggest the time of an event.
pub fn is_time_column(name: &str, cell: &str) -> bool {
    let integer = cell.split_once('.').map_or(cell, |(integer, _)| integer);
    let is_instant = integer.parse().ok().and_then(TimeUnit::of_magnitude).is_some()
        || TimeUnit::Rfc3339.milliseconds(cell).is_some()
        || [TimeFormat::DayFirst, TimeFormat::MonthFirst].iter().any(|order| order.milliseconds(cell).is_some());
    is_instant && tier(Role::Time, name).is_some()
}
