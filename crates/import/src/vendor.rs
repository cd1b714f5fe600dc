//! The export formats of analytics products: how to recognize each one, and where it keeps its fields.
//!
//! Each list covers the product's JSON form and its flat CSV or Parquet form. Field names are matched without regard to
//! case and punctuation. Signatures are matched more strictly, so that ordinary files are not taken for exports.
//! A field with a leading `+` does not count for a source from before cluster version 5.

use std::{str::FromStr, sync::LazyLock};

use galoo_proto::Token;

use crate::{
    fields::{FieldPath, Found},
    json::Members,
    names::loose,
};

type Names = &'static [&'static str];

/// Returns those of `names` that count in a file.
pub(crate) fn names_in_files(names: Names) -> impl Iterator<Item = &'static str> + Clone {
    names.iter().map(|name| name.strip_prefix('+').unwrap_or(name))
}

/// Returns those of `names` that count for a source that detects no fields. It must give the same event for a record
/// that it reads again, so these cannot grow.
pub(crate) fn names_in_topics(names: Names) -> impl Iterator<Item = &'static str> {
    names.iter().copied().filter(|name| !name.starts_with('+'))
}

/// The layout of one product's exports.
#[derive(Debug, PartialEq, Eq)]
pub struct Vendor {
    /// The value of `--from`.
    pub name: &'static str,
    /// Sets of fields. An input that has all fields of one set is an export of this product.
    pub(crate) signatures: &'static [Names],
    /// The player, time and type fields. In each line, the first one with a value counts.
    pub(crate) fields: [Names; 3],
    /// The fields with the id that a player had before logging in. In each line, the first one with a value counts.
    pub(crate) anonymous_ids: Names,
    /// The fields that identify an event. In each line, the first one with a value counts.
    pub(crate) unique_ids: Names,
    /// Further id fields, whose values different events may share. They identify an event with its type and time.
    pub(crate) reusable_ids: Names,
    /// Values of `type` that name a class of messages instead of an event.
    pub(crate) message_classes: Names,
    /// The objects whose keys become properties. An earlier one takes precedence. A final `*` matches any ending.
    pub(crate) envelopes: Names,
}

/// The product whose events need no player.
pub(crate) const AWS: &str = "aws";
/// The product whose player field has the device id until a login, with or without [`MIXPANEL_DEVICE_PREFIX`].
pub(crate) const MIXPANEL: &str = "mixpanel";
/// The prefix of an anonymous `distinct_id` in Mixpanel's newer SDKs.
pub(crate) const MIXPANEL_DEVICE_PREFIX: &str = "$device:";
/// The fields that a Mixpanel event has only after a login.
pub(crate) const MIXPANEL_LOGIN_FIELDS: Names = &["properties.$user_id", "user_id"];
/// The product whose events may be about a title or a group instead of a player.
pub(crate) const PLAYFAB: &str = "playfab";
/// The fields with the kind of entity that a PlayFab event is about.
pub(crate) const PLAYFAB_ENTITY_TYPES: Names = &["Entity.Type", "EntityType"];
/// The field with the player to whom a PlayFab character belongs.
pub(crate) const PLAYFAB_OWNER: &str = "PlayerId";
/// Stands for the device's id in a Snowplow event, which is in a list of contexts. [`FieldPath::lookup`] finds it.
pub(crate) const SNOWPLOW_DEVICE: &str = "contexts.client_session.userId";

/// What the player field of a PlayFab event names.
pub(crate) enum Entity {
    Player,
    Character,
    /// A title, a group or a server.
    Other,
}

impl Entity {
    /// Classifies an event by the name of its player field and the value of its entity type.
    pub(crate) fn of(player_field: &str, entity_type: Option<Found<'_>>) -> Self {
        let Some(found) = entity_type.filter(|_| loose(player_field) == "entityid") else { return Self::Player };
        match found.value().string().as_deref() {
            None | Some("" | "player" | "title_player_account" | "master_player_account") => Self::Player,
            Some("character") => Self::Character,
            Some(_) => Self::Other,
        }
    }
}

impl Vendor {
    /// Returns the events that link two ids: the event's type, the field of the alias, and that of its player.
    pub(crate) fn alias_events(&self) -> &'static [[&'static str; 3]] {
        match self.name {
            "segment" => &[["alias", "previousId", "userId"]],
            "posthog" => &[["$create_alias", "properties.alias", "distinct_id"]],
            // Mixpanel's `alias` is the new id, whereas PostHog's is the one that disappears.
            MIXPANEL => &[
                ["$identify", "properties.$anon_id", "properties.$identified_id"],
                ["$identify", "properties.$anon_distinct_id", "properties.distinct_id"],
                ["$create_alias", "properties.distinct_id", "properties.alias"],
            ],
            _ => &[],
        }
    }
}

/// The known products, in the order in which their signatures are tried.
pub(crate) const VENDORS: &[Vendor] = &[
    Vendor {
        name: "amplitude",
        signatures: &[
            &["amplitude_id", "event_type"],
            &["event_properties", "event_type", "device_id"],
            &["event_properties", "event_type", "event_time"],
        ],
        fields: [
            &["user_id", "device_id", "amplitude_id"],
            &["event_time", "time", "client_event_time"],
            &["event_type"],
        ],
        anonymous_ids: &["device_id"],
        unique_ids: &["uuid"],
        reusable_ids: &["$insert_id"],
        message_classes: &[],
        envelopes: &["event_properties", "user_properties"],
    },
    Vendor {
        name: "ga4",
        signatures: &[&["user_pseudo_id", "event_name"], &["event_params", "event_name", "event_timestamp"]],
        fields: [&["user_id", "user_pseudo_id"], &["event_timestamp"], &["event_name"]],
        anonymous_ids: &["user_pseudo_id"],
        unique_ids: &[],
        reusable_ids: &[],
        message_classes: &[],
        envelopes: &["event_params", "user_properties"],
    },
    Vendor {
        name: "posthog",
        signatures: &[&["distinct_id", "event", "timestamp"], &["properties.distinct_id", "event", "timestamp"]],
        fields: [&["distinct_id", "properties.distinct_id", "properties.$device_id"], &["timestamp"], &["event"]],
        // `$device_id` outlives a logout, so it need not be the `distinct_id` of any anonymous line.
        anonymous_ids: &["properties.$anon_distinct_id"],
        unique_ids: &[],
        reusable_ids: &["uuid", "properties.$insert_id"],
        message_classes: &[],
        envelopes: &["properties"],
    },
    Vendor {
        name: MIXPANEL,
        signatures: &[
            &["event", "properties.time", "properties.distinct_id"],
            &["event", "properties.time", "properties.$device_id"],
            &["distinct_id", "time", "event_name"],
            &["distinct_id", "time", "event"],
        ],
        fields: [
            &[
                "properties.distinct_id",
                "distinct_id",
                "properties.$user_id",
                "user_id",
                "properties.$device_id",
                "device_id",
            ],
            &["properties.time", "time"],
            &["event", "event_name"],
        ],
        anonymous_ids: &["properties.$device_id", "device_id"],
        unique_ids: &[],
        reusable_ids: &["properties.$insert_id", "$insert_id"],
        message_classes: &[],
        envelopes: &["properties"],
    },
    Vendor {
        name: "segment",
        signatures: &[
            &["messageId", "type"],
            &["anonymousId", "type"],
            &["anonymousId", "event"],
            &["userId", "type", "event", "properties"],
            &["anonymous_id", "event", "received_at"],
        ],
        fields: [
            &["userId", "anonymousId"],
            &["timestamp", "originalTimestamp", "sentAt", "receivedAt"],
            &["event", "type"],
        ],
        anonymous_ids: &["anonymousId"],
        unique_ids: &["messageId"],
        reusable_ids: &["id"],
        message_classes: &["track", "page", "screen", "identify", "group", "alias"],
        envelopes: &["properties", "traits"],
    },
    Vendor {
        name: "unity",
        signatures: &[
            &["userid", "ts", "custom_params"],
            &["userid", "ts", "type", "appid"],
            &["userid", "ts", "type", "sessionid"],
            &["userID", "eventName", "eventTimestamp"],
            &["EVENT_JSON", "EVENT_NAME", "EVENT_TIMESTAMP"],
        ],
        fields: [
            &["userID", "EVENT_JSON.userID", "unityInstallationID", "deviceid"],
            &["eventTimestamp", "ts"],
            &["eventName", "name", "type"],
        ],
        // Every event has a user, and several users may share an installation.
        anonymous_ids: &[],
        unique_ids: &["eventUUID", "EVENT_JSON.eventUUID"],
        reusable_ids: &[],
        message_classes: &["custom", "appStart", "appRunning", "deviceInfo", "transaction", "userInfo"],
        envelopes: &["custom_params", "eventParams", "EVENT_JSON.eventParams", "EVENT_JSON"],
    },
    Vendor {
        name: PLAYFAB,
        signatures: &[
            &["EventName", "EntityId", "Timestamp"],
            &["EventName", "PlayFabId", "Timestamp"],
            &["FullName.Name", "Timestamp"],
        ],
        fields: [
            // The master account is the id that version 1 events have as their entity.
            &["EntityLineage.master_player_account", "EntityLineage.MasterPlayerAccountId", "Entity.Id", "PlayFabId"],
            // `Timestamp` is the time of arrival if the client sent its own.
            &["+OriginalTimestamp", "Timestamp"],
            &["FullName.Name", "EventName"],
        ],
        anonymous_ids: &[],
        unique_ids: &["EventId", "Id"],
        reusable_ids: &["+OriginalEventId", "+OriginalId"],
        message_classes: &[],
        envelopes: &["Payload", "EventData.Payload", "EventData"],
    },
    Vendor {
        name: "gameanalytics",
        signatures: &[
            &["data.category", "data.user_id"],
            &["category", "user_id", "client_ts"],
            &["event_category", "user_id", "client_ts"],
        ],
        fields: [
            &["data.user_id", "user_id"],
            &["data.client_ts", "client_ts", "arrival_ts"],
            &["data.category", "category", "event_category"],
        ],
        anonymous_ids: &[],
        unique_ids: &[],
        reusable_ids: &[],
        message_classes: &[],
        envelopes: &["data", "data.custom_fields", "custom_fields"],
    },
    Vendor {
        name: AWS,
        signatures: &[
            &["event.event_timestamp", "event.event_type"],
            &["event_timestamp", "event_type", "event_data"],
            &["event_timestamp", "event_name", "event_data"],
            &["event_timestamp", "event_type", "application_id"],
        ],
        // The pipeline's schema has no player, so games put one into the event's data.
        fields: [
            &[
                "user_id",
                "player_id",
                "event.user_id",
                "event.player_id",
                "event_data.user_id",
                "event_data.player_id",
                "event.event_data.user_id",
                "event.event_data.player_id",
                "client_id",
                "event.client_id",
                "device_id",
                "event_data.device_id",
                "event.event_data.device_id",
            ],
            &["event_timestamp_ms", "event.event_timestamp_ms", "event_timestamp", "event.event_timestamp"],
            &["event_type", "event.event_type", "event_name", "event.event_name"],
        ],
        anonymous_ids: &[
            "client_id",
            "event.client_id",
            "device_id",
            "event_data.device_id",
            "event.event_data.device_id",
        ],
        unique_ids: &["event_id", "event.event_id"],
        reusable_ids: &[],
        message_classes: &[],
        envelopes: &["event_data", "event.event_data", "event"],
    },
    Vendor {
        name: "snowplow",
        signatures: &[
            &["collector_tstamp", "event"],
            &["collector_tstamp", "event_name"],
            &["derived_tstamp", "event_name"],
        ],
        fields: [
            // An app keeps no cookie, so its `network_userid` changes between requests.
            &["user_id", "domain_userid", "+contexts.client_session.userId", "network_userid"],
            // The derived time is the device's, corrected for the error of its clock.
            &["derived_tstamp", "collector_tstamp", "dvce_created_tstamp"],
            // The `event_name` of every structured event is `event`.
            &["se_action", "event_name", "event"],
        ],
        anonymous_ids: &["domain_userid", "+contexts.client_session.userId", "network_userid"],
        unique_ids: &[],
        reusable_ids: &["event_id"],
        message_classes: &["struct", "unstruct"],
        envelopes: &["unstruct_event.data.data", "unstruct_event_*"],
    },
    // The form in which the HTTP API takes events.
    Vendor {
        name: "galoo",
        signatures: &[&["player_id", "event_type", "event_time_ms", "properties"]],
        fields: [&["player_id"], &["event_time_ms", "+event_time"], &["event_type"]],
        anonymous_ids: &[],
        unique_ids: &["event_id"],
        reusable_ids: &[],
        message_classes: &[],
        envelopes: &["properties"],
    },
];

/// Returns whether a dotted path, such as `event.event_data`, is that of an envelope in some product's exports.
pub fn is_envelope(path: &str) -> bool {
    /// The loose form of each envelope, and whether it matches any ending.
    static ENVELOPES: LazyLock<Vec<(String, bool)>> = LazyLock::new(|| {
        VENDORS.iter().flat_map(|vendor| vendor.envelopes).map(|name| (loose(name), name.ends_with('*'))).collect()
    });
    let name = loose(path);
    ENVELOPES.iter().any(|(envelope, is_prefix)| match *is_prefix {
        true => !path.contains('.') && name.len() > envelope.len() && name.starts_with(envelope.as_str()),
        false => name == *envelope,
    })
}

/// Returns the pseudo-player of an event without a player.
///
/// For AWS, it must equal the one that the pipeline's REST API in `galoo-http` assigns, so that an event which arrives on both
/// routes is deduplicated. A line without an event id, which that API rejects, is hashed as a whole.
pub(crate) fn pseudo_player(line: &str, members: &Members) -> String {
    const PSEUDO_PLAYERS: u64 = 256;
    let id = ["event_id", "event.event_id"].into_iter().find_map(|name| {
        let found = FieldPath::from_name(name).lookup(line, members)?;
        found.value().string().map(|id| id.into_owned())
    });
    format!("anonymous-{}", Token::of(id.as_deref().unwrap_or(line)).0 % PSEUDO_PLAYERS)
}

/// A value of `--from`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum VendorOption {
    /// Recognize the product from the fields.
    #[default]
    Auto,
    /// Treat the input as no product's export.
    None,
    /// Use this product's layout.
    Given(&'static Vendor),
}

impl FromStr for VendorOption {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.to_lowercase();
        let name = match name.as_str() {
            "auto" => return Ok(Self::Auto),
            "none" => return Ok(Self::None),
            "firebase" => "ga4",
            other => other,
        };
        VENDORS.iter().find(|vendor| vendor.name == name).map(Self::Given).ok_or_else(|| {
            let names: Vec<&str> = VENDORS.iter().map(|vendor| vendor.name).collect();
            format!("unknown product {text:?}: expected {}, firebase, none or auto", names.join(", "))
        })
    }
}
