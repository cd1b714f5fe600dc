//! Plans a query, or that of a rollup, view or alert, whose properties or cells lack the column that it needs.
//!
//! A definition outlives the data that exists when it is created. It may name a property that no event has yet, and one
//! mistyped value may later turn a numeric column into text. Such a property gets an **assumed type**: for this
//! definition only, the `events` table behaves as if the property had been declared. A declared type is never replaced.
//! An ordinary query assumes only that a text column with numbers is numeric where it computes with it, compares it
//! with a number or takes its extreme, and that a float column with strings is text where it only tells its values
//! apart. All queries but rollups read the columns of cells and of rollups in that way too.
//!
//! The first guess comes from the syntax ([`usage`]), and the planner decides whether a guess is valid. Nothing is
//! stored for a view or an alert, so each read follows the values of its snapshot. A rollup stores the types in its
//! definition, which [`galoo_storage::rollup::definition::drift`] maintains from then on. [`crate::omissions`] warns
//! about the resulting nulls.

#[cfg(test)]
mod tests;
pub(crate) mod usage;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    sync::{Arc, Mutex, PoisonError},
};

use datafusion::{
    common::SchemaError,
    error::{DataFusionError, Result},
    execution::SessionState,
    logical_expr::LogicalPlan,
    sql::sqlparser::ast::Statement,
};
use futures::future::BoxFuture;
use galoo_pgtypes::sqlstate;
use galoo_proto::{limits::PROPERTY_NAME_BYTES_MAX, meta::ViewDefinition, value::ValueKind};
use galoo_storage::{
    properties::{ColumnType, Kinds, Profile},
    view::{Catalog, CatalogEntry},
};

use self::usage::{Usage, Usages};
use crate::{
    dialect::syntax,
    external, omissions, semantics,
    tables::{events::property_name, game::GameTables},
    type_warnings::NumericUses,
    views,
    visit::visit_relations,
};

/// Maximum number of properties without an event in one definition. A further one is an unknown column.
const MISSING_MAX: usize = 64;
/// Maximum number of guesses that are planned after the first ones have failed.
const GUESSES_MAX: usize = 32;

/// Column types by property name.
pub(crate) type Types = BTreeMap<String, ColumnType>;

/// The assumed types of a session's tables, or `None` for an ordinary query. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct AssumedTypes {
    properties: Arc<Mutex<Option<Types>>>,
    /// The names of the mixed columns of cells and rollups that are read as numbers.
    cells: Arc<Mutex<BTreeSet<String>>>,
}

impl AssumedTypes {
    pub(crate) fn get(&self) -> Option<Types> {
        self.properties.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, types: Types) {
        *self.properties.lock().unwrap_or_else(PoisonError::into_inner) = Some(types);
    }

    pub(crate) fn numeric_cells(&self) -> BTreeSet<String> {
        self.cells.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_numeric_cells(&self, names: BTreeSet<String>) {
        *self.cells.lock().unwrap_or_else(PoisonError::into_inner) = names;
    }

    fn clear(&self) {
        *self.properties.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.set_numeric_cells(BTreeSet::new());
    }
}

/// The reason for planning a definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A rollup is created.
    NewRollup,
    /// A view or an alert is created. Like a rollup, it cannot give a property a type that none of its values has.
    NewQuery,
    /// A view is read or an alert is evaluated. It must work whichever values have arrived.
    Stored,
    /// An ordinary query runs once.
    Query,
}

/// Returns whether [`plan`] may give an ordinary query other types. `plain` is its plan without them, if that is valid.
pub fn may_assume_numbers(statement: &Statement, plain: Option<&LogicalPlan>) -> bool {
    match plain {
        Some(plan) => NumericUses::of(plan, Vec::new()).has_mixed(),
        None => !Usages::of(statement).numbers_and_extremes().is_empty(),
    }
}

/// Plans the query of a definition. The tables of `session` keep the assumed types for later planning.
///
/// # Errors
/// The query is invalid with all types that were tried.
pub fn plan<'a>(
    session: &'a SessionState,
    statement: &'a Statement,
    purpose: Purpose,
) -> BoxFuture<'a, Result<LogicalPlan>> {
    Box::pin(search_types(session, statement, purpose))
}

async fn search_types(session: &SessionState, statement: &Statement, purpose: Purpose) -> Result<LogicalPlan> {
    let schema = session.schema_for_ref("events")?;
    let Some(tables) = schema.downcast_ref::<GameTables>() else {
        return semantics::plan(session, statement.clone()).await;
    };
    let mut usages = Usages::of(statement);
    let mut stored: BTreeSet<String> = BTreeSet::new();
    for query in queries_of_views(statement, &tables.snapshot.views) {
        usages.add(&query);
        stored.extend(Usages::of(&query).iter().map(|(name, _)| name.to_owned()));
    }

    // Most definitions assume nothing, and then need no catalog.
    tables.assumed.set(Types::new());
    let mut cells = BTreeSet::new();
    if purpose != Purpose::NewRollup {
        cells = usages.numbers_and_extremes();
        if let Ok(plan) = semantics::plan(session, statement.clone()).await {
            let uses = NumericUses::of(&plan, usages.numbers());
            if uses.compared.is_empty() && !uses.has_mixed() {
                return Ok(plan);
            }
            cells = uses.cells;
        }
    }

    let catalog = catalog_with(tables, usages.iter().map(|(name, _)| name)).map_err(external)?;
    let assumed = &tables.assumed;
    let mut search = Search { session, statement, purpose, assumed, catalog, usages, stored, missing: Types::new() };
    if !cells.is_empty() {
        assumed.set_numeric_cells(cells);
        if let Ok(plan) = search.run().await {
            return Ok(plan);
        }
        // The query may also use such a column as text.
        assumed.set_numeric_cells(BTreeSet::new());
    }
    let planned = search.run().await;
    if planned.is_err() && purpose == Purpose::Query {
        assumed.clear();
    }
    planned
}

/// Returns the catalog with the listed properties and those of `names`.
fn catalog_with<'n>(tables: &GameTables, names: impl Iterator<Item = &'n str>) -> galoo_storage::Result<Arc<Catalog>> {
    let shards = &tables.snapshot.shards;
    tables.layouts.catalog(shards)?.with_unlisted(shards, names)
}

/// Like [`plan`], for the text of one query.
pub(crate) async fn plan_text(session: &SessionState, sql: &str, purpose: Purpose) -> Result<LogicalPlan> {
    let statement = syntax::query(sql)?;
    plan(session, &statement, purpose).await
}

/// Returns a warning for each property of the definition planned in `session` that has no value yet.
pub fn warnings(session: &SessionState) -> Vec<String> {
    let Ok(schema) = session.schema_for_ref("events") else { return Vec::new() };
    let Some(tables) = schema.downcast_ref::<GameTables>() else { return Vec::new() };
    let types = tables.assumed.get().unwrap_or_default();
    if types.is_empty() {
        return Vec::new();
    }
    // Planning has read the same catalog.
    let catalog = catalog_with(tables, types.keys().map(String::as_str)).unwrap_or_default();
    types.keys().filter(|name| !has_values(&catalog, name)).map(|name| omissions::missing_warning(name)).collect()
}

/// Returns whether some event has a value other than null for a property.
pub(crate) fn has_values(catalog: &Catalog, name: &str) -> bool {
    catalog.get(name).is_some_and(|entry| !entry.profile().kinds.within(Kinds::NULL))
}

/// Returns whether `written` differs from `existing` only in case and underscores, by one letter, or by two swapped
/// ones. Names that differ in a digit, such as `slot1` and `slot2`, are distinct, and so are very short ones.
pub fn is_likely_meant(written: &str, existing: &str) -> bool {
    /// The length from which one letter is more likely a slip than a difference.
    const LENGTH_MIN: usize = 5;
    let plain = |name: &str| name.to_lowercase().replace('_', "");
    let digits = |name: &str| name.chars().filter(char::is_ascii_digit).collect::<String>();
    let is_close = written.len().max(existing.len()) >= LENGTH_MIN && digits(written) == digits(existing);
    strsim::osa_distance(&plain(written), &plain(existing)) <= usize::from(is_close)
}

/// Returns the queries of the views that `statement` reads, directly or through other views.
fn queries_of_views(statement: &Statement, all: &[ViewDefinition]) -> Vec<Statement> {
    let mut names: Vec<String> = Vec::new();
    let _all = visit_relations(statement, |name| {
        names.extend(views::table(name));
        ControlFlow::<()>::Continue(())
    });
    let mut seen = BTreeSet::new();
    let mut queries = Vec::new();
    while let Some(name) = names.pop() {
        if let Some(view) = all.iter().find(|view| view.name == name)
            && seen.insert(name)
        {
            names.extend(view.reads.iter().cloned());
            queries.extend(syntax::query(&view.query).ok());
        }
    }
    queries
}

/// The search for types with which one definition can be planned.
struct Search<'a> {
    session: &'a SessionState,
    statement: &'a Statement,
    purpose: Purpose,
    assumed: &'a AssumedTypes,
    catalog: Arc<Catalog>,
    /// The names in the query and in the views that it reads.
    usages: Usages,
    /// The names in those views.
    stored: BTreeSet<String>,
    /// The properties without a column that the planner has reported, each with its first guess.
    missing: Types,
}

impl Search<'_> {
    async fn run(&mut self) -> Result<LogicalPlan> {
        let mut types = Types::new();
        let mut planned = self.attempt(&types).await;
        if planned.is_err() {
            for guess in self.guesses() {
                if let Ok(plan) = self.attempt(&guess).await {
                    planned = Ok(plan);
                    types = guess;
                    break;
                }
            }
        }
        let Ok(plan) = planned else {
            // The error for the real types is the one that the user can act on.
            return self.attempt(&Types::new()).await;
        };

        let mut numeric = self.numbers_in_text(&plan);
        if numeric.is_empty() {
            return Ok(plan);
        }
        numeric.extend(types.clone());
        // The query may also use the property as text, as in `price <> 'free'`.
        if let Ok(plan) = self.attempt(&numeric).await {
            return Ok(plan);
        }
        self.attempt(&types).await
    }

    /// Plans the query with `types`, and with the first guess for each other property that has no column.
    async fn attempt(&mut self, types: &Types) -> Result<LogicalPlan> {
        loop {
            let mut all = self.missing.clone();
            all.extend(types.clone());
            self.assumed.set(all);
            let planned = semantics::plan(self.session, self.statement.clone()).await;
            let Some((name, usage)) = planned.as_ref().err().and_then(|error| self.missing_property(error)) else {
                return planned;
            };
            self.check_spelling(&name)?;
            let column_type = self.implied_type(&name, usage).unwrap_or(ColumnType::Text);
            self.missing.insert(name, column_type);
        }
    }

    /// Returns the property whose column would resolve an unknown name, unless that has been tried.
    fn missing_property(&self, error: &DataFusionError) -> Option<(String, Usage)> {
        let DataFusionError::SchemaError(error, _) = error.find_root() else { return None };
        let SchemaError::FieldNotFound { field, valid_fields } = &**error else { return None };
        let name = property_name(&field.name)?;
        // A name that differs from a column only in case is a mistake, for which the error has a hint.
        let is_misspelled = valid_fields.iter().any(|valid| valid.name.eq_ignore_ascii_case(&field.name));
        let is_new = self.catalog.get(name).is_none() && !self.missing.contains_key(name);
        let has_capacity = self.missing.len() < MISSING_MAX && !self.catalog.is_incomplete();
        let usage = self.usages.get(name).filter(|_| self.purpose != Purpose::Query || self.stored.contains(name))?;
        (is_new && has_capacity && !is_misspelled && name.len() <= PROPERTY_NAME_BYTES_MAX)
            .then(|| (name.to_owned(), usage))
    }

    /// Fails if a new definition names a property that no event has, and that is almost an existing one.
    fn check_spelling(&self, name: &str) -> Result<()> {
        if !matches!(self.purpose, Purpose::NewRollup | Purpose::NewQuery) || self.stored.contains(name) {
            return Ok(());
        }
        let Some((meant, _)) = self.catalog.iter().find(|(own, _)| is_likely_meant(name, own)) else { return Ok(()) };
        let message = format!(
            "no event has the property {name:?}; perhaps you meant {meant:?}. Otherwise declare it first, with `galoo \
             property declare`"
        );
        Err(semantics::failure(sqlstate::UNDEFINED_COLUMN, message))
    }

    fn profile(&self, name: &str) -> Profile {
        self.catalog.get(name).map(CatalogEntry::profile).unwrap_or_default()
    }

    /// Returns the type that a use of a property suggests.
    fn implied_type(&self, name: &str, usage: Usage) -> Option<ColumnType> {
        match usage {
            Usage::Any => None,
            Usage::Ordered | Usage::Cast | Usage::Number => Some(self.profile(name).number_type()),
            Usage::Fraction => Some(ColumnType::Float),
            Usage::Bool => Some(ColumnType::Bool),
        }
    }

    /// Returns whether the definition may read a property as `wanted` instead of its present type.
    fn may_assume(&self, name: &str, wanted: ColumnType) -> bool {
        let Some(entry) = self.catalog.get(name) else {
            return self.missing.get(name).is_some_and(|guessed| *guessed != wanted);
        };
        let current = entry.column_type;
        if entry.declared != ValueKind::Any || wanted == current || wanted.is_number() && current.is_number() {
            return false;
        }
        let profile = entry.profile();
        if self.purpose == Purpose::Query && !self.stored.contains(name) {
            return wanted.is_number() && current == ColumnType::Text && profile.has_numbers();
        }
        let has_such_values = match wanted {
            ColumnType::Bool => Kinds::BOOL.within(profile.kinds),
            ColumnType::Text => false,
            ColumnType::Int | ColumnType::Decimal | ColumnType::Float => profile.has_numbers(),
        };
        has_such_values || entry.known_type().is_none() || self.purpose == Purpose::Stored || self.stored.contains(name)
    }

    /// Returns the types to try if the query is invalid with the real ones: first all those that the syntax requires,
    /// and then one other type for one property at a time.
    fn guesses(&self) -> Vec<Types> {
        let mut required = Types::new();
        for (name, usage) in self.usages.iter().filter(|(_, usage)| *usage >= Usage::Bool) {
            let wanted = self.implied_type(name, usage).filter(|wanted| self.may_assume(name, *wanted));
            required.extend(wanted.map(|wanted| (name.to_owned(), wanted)));
        }
        let mut guesses = vec![required.clone()];

        // The properties without values come first, because their first guess is the least certain.
        let mut names: Vec<&str> = self.usages.iter().map(|(name, _)| name).collect();
        names.sort_by_key(|name| has_values(&self.catalog, name));
        for name in names {
            if required.contains_key(name) {
                let mut guess = required.clone();
                guess.remove(name);
                guesses.push(guess);
            }
            for wanted in [self.profile(name).number_type(), ColumnType::Text, ColumnType::Bool] {
                if self.may_assume(name, wanted) && required.get(name) != Some(&wanted) {
                    let mut guess = required.clone();
                    guess.insert(name.to_owned(), wanted);
                    guesses.push(guess);
                }
            }
            if guesses.len() > GUESSES_MAX {
                break;
            }
        }
        guesses.retain(|guess| !guess.is_empty());
        guesses.truncate(GUESSES_MAX);
        guesses
    }

    /// Returns numeric types for the text columns that `plan` accepts, but treats as numbers. It would fail at their
    /// first mistyped value, or find the wrong minimum or maximum. Also returns text for the reverse case.
    fn numbers_in_text(&self, plan: &LogicalPlan) -> Types {
        let uses = NumericUses::of(plan, self.usages.numbers());
        let mut types = Types::new();
        for (name, entry) in self.catalog.iter() {
            // A rollup reads one table, so each of its names is known to be the property.
            let usage = match self.purpose {
                Purpose::NewRollup => self.usages.get(name),
                _ if uses.mixed.contains(name) => Some(Usage::Number),
                // A column that has only strings stays text in the result of a valid query.
                Purpose::Query if !self.stored.contains(name) => None,
                _ if !uses.compared.contains(name) => None,
                // The profile of strings from release 0.1.0 does not show whether they hold fractions.
                _ if !entry.profile().has_numbers() => Some(Usage::Fraction),
                _ => Some(Usage::Number),
            };
            let wanted = usage.and_then(|usage| self.implied_type(name, usage));
            let is_doubtful =
                entry.known_type().is_none() || entry.profile().has_non_numbers() || uses.mixed.contains(name);
            if let Some(wanted) = wanted
                && is_doubtful
                && wanted.is_number()
                && self.may_assume(name, wanted)
            {
                types.insert(name.to_owned(), wanted);
            }
            // As floats, the builds "1.10" and "1.1" would be one.
            let is_label = match self.purpose {
                Purpose::NewRollup => entry.has_strings_as_floats(),
                _ => uses.labels().any(|label| label == name),
            };
            if is_label && self.usages.get(name) == Some(Usage::Any) {
                types.insert(name.to_owned(), ColumnType::Text);
            }
        }
        types
    }
}
