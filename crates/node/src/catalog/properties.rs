//! Declaring and listing event properties. Like families, declarations are committed in the meta group and then
//! propagated to every shard of the game.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use galoo_cluster::meta::MetaState;
use galoo_proto::{
    GameId,
    admin::{ListPropertiesResponse, PropertyIndexStatus, PropertyStatus},
    command::command::Body,
    meta::{DeclareProperty, meta_command, meta_outcome, rejection::Reason},
    validate,
    value::{PropertyDeclarations, PropertyDefinition, ValueKind},
};
use galoo_storage::{
    properties::{ColumnType, Kinds, Property},
    scan::EventFilter,
    view::{Catalog as PropertyCatalog, Source, View},
};

use super::declaration::Declaration;
use crate::{Catalog, NodeError, ObjectKind};

impl Declaration for PropertyDeclarations {
    fn limited(change: &meta_command::Body) -> &'static str {
        let is_index = matches!(change, meta_command::Body::SetPropertyIndex(_));
        if is_index { "indexed event properties" } else { "declared properties" }
    }

    fn of_outcome(result: meta_outcome::Result) -> Option<Self> {
        let meta_outcome::Result::Properties(record) = result else { return None };
        Some(record.declared.unwrap_or_default())
    }

    fn refusal(_: &Catalog, _: &str, name: &str, reason: Reason) -> Option<NodeError> {
        (reason == Reason::PropertyUnknown).then(|| NodeError::NotFound(ObjectKind::Property, name.to_owned()))
    }

    fn missing(meta: &MetaState, game: GameId, view: &View) -> galoo_storage::Result<Vec<Body>> {
        let Some(declared) = meta.properties(game) else { return Ok(Vec::new()) };
        let is_behind = view.declared()?.revision < declared.revision;
        Ok(is_behind.then(|| Body::DeclareProperties(declared.clone())).into_iter().collect())
    }
}

impl Catalog {
    /// Declares a property's type, or removes the declaration. Returns once every shard of the game has the change.
    pub async fn declare_property(self: &Arc<Self>, game: &str, property: PropertyDefinition) -> Result<(), NodeError> {
        validate::property(&property)?;
        let name = property.name.clone();
        let declare = DeclareProperty { game: game.to_owned(), property: Some(property) };
        self.change_properties(game, &name, meta_command::Body::DeclareProperty(declare)).await
    }

    /// Commits a change of the declaration or the index of the property `name`, and propagates it.
    pub(super) async fn change_properties(
        &self,
        game: &str,
        name: &str,
        change: meta_command::Body,
    ) -> Result<(), NodeError> {
        let commands = |all: &PropertyDeclarations| vec![Body::DeclareProperties(all.clone())];
        self.commit_and_propagate(game, name, change, commands).await.map(drop)
    }

    /// Lists the properties of a game's events, with counts from one read snapshot of its shards.
    pub async fn properties(&self, game: &str) -> Result<ListPropertiesResponse, NodeError> {
        let indexes = self.known_property_indexes(game).await?;
        let views = self.reads.game_views(game).await?;
        self.reads.full_scan(views, move |views| count(views, &indexes)).await
    }
}

fn count(views: &[View], indexes: &[PropertyIndexStatus]) -> galoo_storage::Result<ListPropertiesResponse> {
    let mut counts = BTreeMap::new();
    let mut events = 0;
    for view in views {
        view.count_properties(&mut counts)?;
        events += view.sources()?.iter().map(Source::rows).sum::<u64>();
    }
    let catalog = Arc::new(PropertyCatalog::of(views)?).with_unlisted(views, counts.keys().map(String::as_str))?;
    // The kinds do not tell which values of a declared numeric property are converted, so those columns are read.
    let mut converted: BTreeMap<&str, u64> = BTreeMap::new();
    for (name, entry) in catalog.iter().filter(|(_, entry)| entry.declared != ValueKind::Any && entry.converts_values())
    {
        let column_type = entry.column_type;
        let is_converted = |value: &Property<'_>| !value.kind().within(column_type.kinds()) && value.fits(column_type);
        for view in views {
            *converted.entry(name).or_default() += view.count_values(name, EventFilter::default(), is_converted)?;
        }
    }
    // A property that is declared or indexed but unused has no counts.
    let mut names: BTreeSet<&str> = counts.keys().map(String::as_str).collect();
    names.extend(catalog.iter().map(|(name, _)| name));
    // The counts include hidden events, whose names may be those of an erased player.
    names.retain(|name| catalog.get(name).map_or(catalog.is_incomplete(), |entry| !entry.is_dead));
    names.extend(indexes.iter().map(|index| index.property.as_str()));
    let status = |name: &str| {
        let of = counts.get(name).copied().unwrap_or_default();
        let entry = catalog.get(name);
        let fits = entry.and_then(|entry| ColumnType::of_kind(entry.declared)).map(ColumnType::kinds);
        PropertyStatus {
            name: name.to_owned(),
            declared: entry.map(|entry| entry.declared).unwrap_or_default().into(),
            column_type: entry.map_or("", |entry| entry.column_type.sql_name()).to_owned(),
            nulls: of.of(Kinds::NULL),
            bools: of.of(Kinds::BOOL),
            ints: of.of(Kinds::INT.with(Kinds::WIDE_INT)),
            floats: of.of(Kinds::FLOAT),
            strings: of.of(Kinds::STRING),
            objects_and_arrays: of.of(Kinds::NESTED),
            other_numbers: of.of(Kinds::NUMBER),
            misfits: fits
                .map_or(0, |fits| of.of(Kinds(!fits.0)))
                .saturating_sub(converted.get(name).copied().unwrap_or(0)),
            first_seen_ms: entry.map_or(0, |entry| entry.property.first_seen_ms),
            last_seen_ms: entry.map_or(0, |entry| entry.property.last_seen_ms),
            index: indexes.iter().find(|index| index.property == name).cloned(),
        }
    };
    Ok(ListPropertiesResponse { events, properties: names.into_iter().map(status).collect() })
}
