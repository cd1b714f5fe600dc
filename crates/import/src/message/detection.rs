//! Finds the fields of one record by the names and products that the import knows.
//!
//! A source maps a record again after a crash, and must get the same event. So nothing is learned from other records.

use std::sync::LazyLock;

use crate::{
    fields::{FieldPath, Found, Role},
    json::{Kind, Members},
    mapper::id_of,
    mapping::time_text,
    names::{self, loose},
    plan::TimeRule,
    time_format::{TimeFormat, is_clock},
    vendor::{Entity, PLAYFAB, PLAYFAB_ENTITY_TYPES, PLAYFAB_OWNER, VENDORS, Vendor, names_in_files, names_in_topics},
};

/// A field and its value in a record.
pub(super) type Located<'a> = (&'a FieldPath, Found<'a>);

/// The name of a field, which also matches its other spellings.
#[derive(Debug)]
pub(super) struct Name {
    pub(super) path: FieldPath,
    loose: String,
}

fn all<'n>(names: impl IntoIterator<Item = &'n str>) -> Vec<Name> {
    names.into_iter().map(|name| Name { path: FieldPath::from_name(name), loose: loose(name) }).collect()
}

fn of_tiers(tiers: &[&[&str]]) -> Vec<Name> {
    all(tiers.concat())
}

/// The names of a player's id, and those of fields that only stand in for one.
static IDS: LazyLock<Vec<Name>> = LazyLock::new(|| {
    all([&names::tiers(Role::Player)[..2].concat()[..], &["player.id", "user.id", "account.id", "actor.id"]].concat())
});
static STAND_INS: LazyLock<Vec<Name>> = LazyLock::new(|| of_tiers(&names::tiers(Role::Player)[2..]));
static TIMES: LazyLock<Vec<Name>> = LazyLock::new(|| of_tiers(names::tiers(Role::Time)));
/// Without `name`, which is more often that of an item.
static TYPES: LazyLock<Vec<Name>> = LazyLock::new(|| of_tiers(&names::tiers(Role::Type)[..3]));
/// The only player field and the type fields of a source that detects none.
static FIXED_PLAYER: LazyLock<Vec<Name>> = LazyLock::new(|| all(["player_id"]));
static FIXED_TYPES: LazyLock<Vec<Name>> = LazyLock::new(|| all(["event_type", "type"]));
static PRODUCTS: LazyLock<Vec<Product>> =
    LazyLock::new(|| VENDORS.iter().map(|vendor| Product::new(vendor, true)).collect());

/// A record that is a JSON object.
pub(super) struct Record<'a> {
    pub(super) line: &'a str,
    pub(super) members: &'a Members,
    /// The loose name of each member, or `None` if fields are not detected.
    loose: Option<Vec<String>>,
}

impl<'a> Record<'a> {
    pub(super) fn new(line: &'a str, members: &'a Members, detects_fields: bool) -> Self {
        let names = || members.list().iter().map(|member| loose(&member.name(line))).collect();
        Self { line, members, loose: detects_fields.then(names) }
    }

    fn find(&self, name: &Name) -> Option<Found<'a>> {
        name.path.lookup(self.line, self.members).or_else(|| {
            let index = self.loose.as_ref()?.iter().position(|own| *own == name.loose)?;
            FieldPath::from_name(&self.members.list()[index].name(self.line)).lookup(self.line, self.members)
        })
    }

    fn present(&self, names: &'a [Name]) -> impl Iterator<Item = Located<'a>> {
        names.iter().filter_map(|name| Some((&name.path, self.find(name)?)))
    }

    /// Returns the first of the fields that has a value, or else one that is empty.
    pub(super) fn best(&self, names: &'a [Name]) -> Option<Located<'a>> {
        let mut present = self.present(names);
        let first = present.next()?;
        if first.1.is_empty() { present.find(|(_, found)| !found.is_empty()).or(Some(first)) } else { Some(first) }
    }

    /// Returns the player field, unless the record's key is the better guess.
    pub(super) fn player(&self, has_key: bool) -> Option<Located<'a>> {
        if self.loose.is_none() {
            return self.best(&FIXED_PLAYER).filter(|_| !has_key);
        }
        let is_id = |(_, found): &Located<'_>| {
            !found.is_empty() && !matches!(found.value().kind, Kind::Object | Kind::Array | Kind::Boolean)
        };
        // A device stands in for a player who has not logged in. In a record without a player field, the key may be one.
        let stand_in = || self.present(&STAND_INS).find(is_id).filter(|_| !has_key || self.best(&IDS).is_some());
        self.present(&IDS).find(is_id).or_else(stand_in)
    }

    pub(super) fn event_type(&self) -> Option<Located<'a>> {
        let names = if self.loose.is_some() { &*TYPES } else { &*FIXED_TYPES };
        self.present(names).find(|(_, found)| !found.is_empty() && found.value().string().is_some())
    }

    /// Returns the first field that has a time, or else an invalid one whose name can mean nothing else.
    pub(super) fn time(&self, format: &TimeFormat) -> Option<Located<'a>> {
        self.loose.as_ref()?;
        let is_time = |text: &str| {
            TimeRule::magnitude(text).is_some()
                || [format, &TimeFormat::DayFirst, &TimeFormat::MonthFirst]
                    .iter()
                    .any(|by| by.milliseconds(text).is_some())
        };
        let filled = || self.present(&TIMES).filter(|(_, found)| !found.is_empty());
        let is_certain =
            |(path, _): &Located<'_>| path.name().contains("timestamp") || path.name().starts_with("event_");
        filled()
            .find(|(_, found)| time_text(found.value()).is_some_and(|text| is_time(&text)))
            .or_else(|| filled().find(is_certain))
    }

    /// Returns the time of day that belongs to the field `date`.
    pub(super) fn clock(&self, date: &str) -> Option<String> {
        let names: Vec<String> = names::clocks(date).collect();
        all(names.iter().map(String::as_str))
            .iter()
            .find_map(|name| Some(self.find(name)?.value().string().filter(|text| is_clock(text))?.into_owned()))
    }
}

/// The fields of a product's records.
#[derive(Debug)]
pub(super) struct Product {
    pub(super) name: &'static str,
    /// The player, time and type fields. The first one with a value counts.
    pub(super) fields: [Vec<Name>; 3],
    pub(super) envelopes: Vec<FieldPath>,
    signatures: Vec<Vec<FieldPath>>,
    unique_ids: Vec<Name>,
    entity_types: Vec<Name>,
    owner: Vec<Name>,
}

impl Product {
    pub(super) fn new(vendor: &'static Vendor, detects_fields: bool) -> Self {
        let listed = |names| if detects_fields { all(names_in_files(names)) } else { all(names_in_topics(names)) };
        let paths = |names: &[&str]| names.iter().copied().map(FieldPath::from_name).collect();
        let has_entities = detects_fields && vendor.name == PLAYFAB;
        Self {
            name: vendor.name,
            fields: vendor.fields.map(listed),
            envelopes: paths(vendor.envelopes),
            signatures: vendor.signatures.iter().map(|signature| paths(signature)).collect(),
            unique_ids: listed(if detects_fields { vendor.unique_ids } else { &[] }),
            entity_types: listed(if has_entities { PLAYFAB_ENTITY_TYPES } else { &[] }),
            owner: all([PLAYFAB_OWNER]),
        }
    }

    /// Returns the first product whose signature and fields the record has.
    pub(super) fn detect(record: &Record<'_>) -> Option<&'static Self> {
        let has = |path: &FieldPath| path.lookup(record.line, record.members).is_some();
        // A record with a `player_id` of its own is not in the format of a product that lacks one.
        let has_own_player = record.members.position(record.line, "player_id").is_some();
        PRODUCTS.iter().find(|product| {
            product.signatures.iter().any(|signature| signature.iter().all(has))
                && product.fields.iter().all(|names| names.iter().any(|name| record.find(name).is_some()))
                && (!has_own_player || product.fields[0].iter().any(|name| name.path.name() == "player_id"))
        })
    }

    /// Replaces a PlayFab character with its player. Returns `None` for a title, a group or a server.
    pub(super) fn player_of_entity<'a>(&'a self, record: &Record<'a>, entity: Located<'a>) -> Option<Located<'a>> {
        match Entity::of(entity.0.name(), record.best(&self.entity_types).map(|(_, found)| found)) {
            Entity::Player => Some(entity),
            Entity::Character => record.best(&self.owner).filter(|(_, found)| !found.is_empty()).or(Some(entity)),
            Entity::Other => None,
        }
    }

    /// Returns the id that the product has given to the event. An invalid one is ignored.
    pub(super) fn event_id<'a>(&'a self, record: &Record<'a>) -> Option<String> {
        record.present(&self.unique_ids).find_map(|(path, found)| id_of(Role::EventId, path, found.value(), false).ok())
    }
}
