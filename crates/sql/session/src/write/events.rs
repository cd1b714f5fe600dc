//! Converts rows to events.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use datafusion::{
    arrow::datatypes::{Field, Schema, SchemaRef},
    catalog::TableProvider,
};
use galoo_import::names::is_text_column;
use galoo_pgtypes::{Type, Value, Zone, format, sqlstate};
use galoo_proto::{validate, value::Event};
use galoo_query::{EVENT_COLUMNS, EventsTable};
use galoo_storage::properties::{self, ColumnType, Property, Removal};
use serde_json::value::RawValue;

use super::{
    convert::{self, Datum, assign},
    definition::check_distinct,
    unsupported,
};
use crate::SqlError;

/// The columns of a statement without a column list.
pub(super) const DEFAULT_COLUMNS: [&str; 4] = ["player_id", "event_time", "event_type", "properties"];
/// The prefix of the column of a property that is named like a built-in column.
const PROPERTY_PREFIX: &str = "prop.";
/// The metadata key of a column that is text only because some of its values are not numbers.
const MIXED: &str = "galoo.mixed";

/// Returns the columns of `events` for [`EventColumns::new`].
pub(super) fn schema_of(table: &dyn TableProvider) -> SchemaRef {
    let is_mixed =
        |field: &Field| table.downcast_ref::<EventsTable>().is_some_and(|events| events.is_mixed(field.name()));
    let mut fields = table.schema().fields().to_vec();
    for field in fields.iter_mut().filter(|field| is_mixed(field)) {
        Arc::make_mut(field).metadata_mut().insert(MIXED.to_owned(), String::new());
    }
    Arc::new(Schema::new(fields))
}

#[derive(Debug, Clone, PartialEq)]
enum Column {
    Player,
    Time,
    EventType,
    Properties,
    /// A property's name, and the type of its column if it has one.
    Property(String, Option<Type>),
    /// `seq` or `ingest_time` in the header of a `COPY`.
    Ignored,
}

/// The state with which an `UPDATE` preserves values that do not fit their columns.
#[derive(Debug)]
struct Update {
    /// The positions of the columns that are computed from their old value. If that does not fit the column, the
    /// statement sees null, and a null result keeps the value. Each has the number of values that were kept.
    recomputed: Vec<(usize, AtomicUsize)>,
}

/// The target columns of an `INSERT INTO events`, `COPY events` or `UPDATE events`.
#[derive(Debug)]
pub(super) struct EventColumns {
    columns: Vec<Column>,
    /// For each column, whether it is [`MIXED`].
    are_mixed: Vec<bool>,
    /// Whether a sample has shown that the text for the mixed columns is mostly numbers or booleans.
    pub(super) is_sampled: bool,
    /// The default event time in Unix milliseconds.
    now_ms: i64,
    /// Set for an `UPDATE`, in which a null property also removes the member of `properties` with its name.
    update: Option<Update>,
}

impl EventColumns {
    /// Resolves column names. `schema` has the existing property columns.
    pub(super) fn new(names: &[String], schema: &Schema, is_header: bool, now_ms: i64) -> Result<Self, SqlError> {
        check_distinct(names)?;
        let column = |name: &String| -> Result<Column, SqlError> {
            Ok(match name.as_str() {
                "player_id" => Column::Player,
                "event_time" => Column::Time,
                "event_type" => Column::EventType,
                "properties" => Column::Properties,
                "seq" | "ingest_time" if is_header => Column::Ignored,
                "seq" | "ingest_time" => {
                    return Err(SqlError::new(
                        sqlstate::GENERATED_ALWAYS,
                        format!("cannot insert into column \"{name}\""),
                    ));
                }
                _ => {
                    let is_prefixed = EVENT_COLUMNS.contains(&name.trim_start_matches(PROPERTY_PREFIX));
                    let property = name.strip_prefix(PROPERTY_PREFIX).filter(|_| is_prefixed).unwrap_or(name.as_str());
                    let kind = schema.field_with_name(name).ok().and_then(|field| convert::type_of(field).ok());
                    Column::Property(property.to_owned(), kind)
                }
            })
        };
        let is_mixed =
            |name: &String| schema.field_with_name(name).is_ok_and(|field| field.metadata().contains_key(MIXED));
        let columns = names.iter().map(column).collect::<Result<_, _>>()?;
        Ok(Self { columns, are_mixed: names.iter().map(is_mixed).collect(), is_sampled: false, now_ms, update: None })
    }

    /// Returns the columns for an `UPDATE` that computes those at the positions `recomputed` from their old values.
    pub(super) fn for_update(self, recomputed: impl Iterator<Item = usize>) -> Self {
        let recomputed = recomputed.map(|position| (position, AtomicUsize::new(0))).collect();
        Self { update: Some(Update { recomputed }), ..self }
    }

    /// Returns a warning for each property of which an `UPDATE` has left values unchanged.
    pub(super) fn warnings(&self) -> impl Iterator<Item = SqlError> {
        self.update.iter().flat_map(|update| &update.recomputed).filter_map(|(position, unchanged)| {
            let Column::Property(name, Some(kind)) = &self.columns[*position] else { return None };
            let unchanged = Some(unchanged.load(Ordering::Relaxed)).filter(|unchanged| *unchanged > 0)?;
            let message =
                format!("property \"{name}\" is not {kind} in {unchanged} of the events, which keep their value");
            Some(SqlError::new(sqlstate::WARNING, message).with_hint(format!("read it with properties ->> '{name}'")))
        })
    }

    /// Returns whether an `UPDATE` saw null in a column only because the value in `object` does not fit it.
    fn keeps_misfit(&self, position: usize, object: &str) -> bool {
        let mut recomputed = self.update.iter().flat_map(|update| &update.recomputed);
        let Some((_, unchanged)) = recomputed.find(|(other, _)| *other == position) else { return false };
        let Column::Property(name, Some(kind)) = &self.columns[position] else { return false };
        let column_type = match kind {
            Type::Bool => ColumnType::Bool,
            Type::Int8 => ColumnType::Int,
            Type::Numeric => ColumnType::Decimal,
            Type::Float8 => ColumnType::Float,
            _ => return false,
        };
        let stored = properties::members(object).map_while(Result::ok).find(|(other, _)| other == name);
        let value = stored.and_then(|(_, json)| Property::parse(json));
        let is_misfit = value.is_some_and(|value| value != Property::Null && !value.fits(column_type));
        unchanged.fetch_add(usize::from(is_misfit), Ordering::Relaxed);
        is_misfit
    }

    pub(super) fn count(&self) -> usize {
        self.columns.len()
    }

    /// Returns the type of a column, or `None` for a new property.
    pub(super) fn kind(&self, at: usize) -> Option<Type> {
        match self.columns[at] {
            Column::Time => Some(Type::Timestamp),
            Column::Property(_, kind) => kind,
            Column::Ignored => None,
            Column::Player | Column::EventType | Column::Properties => Some(Type::Text),
        }
    }

    /// Returns the position and the name of each property that is new or mixed.
    pub(super) fn untyped(&self) -> Vec<(usize, String)> {
        let named = |(position, column): (usize, &Column)| match column {
            Column::Property(name, kind) if kind.is_none() || self.are_mixed[position] => {
                Some((position, name.clone()))
            }
            _ => None,
        };
        self.columns.iter().enumerate().filter_map(named).collect()
    }

    /// Stores all values of a property as strings.
    pub(super) fn set_text(&mut self, position: usize) {
        if let Column::Property(_, kind) = &mut self.columns[position] {
            *kind = Some(Type::Text);
            self.are_mixed[position] = false;
        }
    }

    /// Returns the value of `DEFAULT` in a column.
    pub(super) fn default_of(&self, at: usize) -> Datum<'static> {
        let is_time = self.columns[at] == Column::Time;
        (if is_time { Value::Timestamp(self.now_ms * 1_000) } else { Value::Null }, Type::Timestamp)
    }

    /// Builds and validates an event.
    pub(super) fn event(&self, row: Vec<Datum<'_>>, zone: &Zone) -> Result<Event, SqlError> {
        let null = |column: &str| {
            let message =
                format!("null value in column \"{column}\" of relation \"events\" violates not-null constraint");
            SqlError::new(sqlstate::NOT_NULL_VIOLATION, message)
        };
        let mut player = None;
        let mut event_type = None;
        let mut object = None;
        let mut event_time_ms = self.now_ms;
        let mut named = Vec::new();
        for (position, (column, datum)) in self.columns.iter().zip(row).enumerate() {
            match column {
                Column::Player => player = text(datum, zone)?,
                Column::EventType => event_type = text(datum, zone)?,
                Column::Properties => object = text(datum, zone)?,
                // Event times are in UTC, whatever the session's time zone is.
                Column::Time => match assign(datum, Type::TimestampTz, "event_time", &Zone::default())? {
                    Value::Timestamp(micros) => event_time_ms = micros.div_euclid(1_000),
                    _ => return Err(null("event_time")),
                },
                Column::Property(name, _) if datum.0 == Value::Null => {
                    if self.update.is_some() && !self.keeps_misfit(position, object.as_deref().unwrap_or_default()) {
                        named.push((name.as_str(), None));
                    }
                }
                Column::Property(name, kind) => {
                    // Other events' odd values must not turn this number into a string.
                    let may_be_number = datum.1.is_number() || (self.is_sampled && datum.1 == Type::AnyAsText);
                    let kind = kind.filter(|_| !(self.are_mixed[position] && may_be_number));
                    named.push((name.as_str(), Some(property(datum, kind, name, zone)?)));
                }
                Column::Ignored => {}
            }
        }
        let event = Event {
            player_id: player.ok_or_else(|| null("player_id"))?,
            event_time_ms,
            event_type: event_type.ok_or_else(|| null("event_type"))?,
            properties: merged(object, named)?,
            ..Event::default()
        };
        validate::event(&event).map_err(|error| SqlError::new(sqlstate::INVALID_PARAMETER_VALUE, error.to_string()))?;
        properties::check(&event.properties).map_err(|error| invalid_properties(&error))?;
        Ok(event)
    }
}

fn invalid_properties(error: &dyn std::fmt::Display) -> SqlError {
    SqlError::new(sqlstate::INVALID_TEXT_REPRESENTATION, format!("invalid event properties: {error}"))
}

fn text(datum: Datum<'_>, zone: &Zone) -> Result<Option<String>, SqlError> {
    Ok(match assign(datum, Type::Text, "", zone)? {
        Value::Text(text) => Some(text.into_owned()),
        _ => None,
    })
}

fn json_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Returns the JSON of a property's value. `column` is the type that the property has so far.
fn property(datum: Datum<'_>, column: Option<Type>, name: &str, zone: &Zone) -> Result<String, SqlError> {
    let datum = match (&datum, column) {
        ((_, Type::Json | Type::Jsonb), _) | ((Value::Array(_), _), _) => datum,
        ((Value::Text(text), Type::AnyAsText), None) => {
            let is_number = text.trim().len() == text.len() && serde_json::from_str::<serde_json::Number>(text).is_ok();
            let is_dotted_code = text.contains('.') && is_text_column(name);
            let is_json = (is_number && !is_dotted_code) || ["true", "false"].contains(&&**text);
            return Ok(if is_json { text.to_string() } else { json_string(text) });
        }
        // A fraction is never rounded to fit a property that has held only integers.
        ((Value::Text(_), _), Some(Type::Int8 | Type::Float8 | Type::Numeric)) => {
            (assign(datum, Type::Numeric, name, zone)?, Type::Numeric)
        }
        ((Value::Text(_), _), Some(Type::Bool)) => (assign(datum, Type::Bool, name, zone)?, Type::Bool),
        (_, Some(Type::Text)) => (assign(datum, Type::Text, name, zone)?, Type::Text),
        _ => datum,
    };
    json(&datum.0, datum.1, zone)
}

fn json(value: &Value<'_>, kind: Type, zone: &Zone) -> Result<String, SqlError> {
    Ok(match (value, kind) {
        (Value::Null, _) => "null".to_owned(),
        (Value::Bool(value), _) => value.to_string(),
        (Value::Text(text), Type::Json | Type::Jsonb) => {
            serde_json::from_str::<&RawValue>(text).map_err(|error| invalid_properties(&error))?.get().to_owned()
        }
        (Value::Text(text), _) => json_string(text),
        (Value::Float(value), _) if !value.is_finite() => return Err(unsupported("NaN or infinity in a property")),
        (Value::Int(_) | Value::Float(_) | Value::Numeric(_), _) => format(value, kind, zone)?,
        (Value::Array(items), Type::Array(element)) => {
            let items = items.iter().map(|item| json(item, *element, zone)).collect::<Result<Vec<_>, _>>()?;
            format!("[{}]", items.join(","))
        }
        _ => json_string(&format(value, kind, zone)?),
    })
}

/// Returns the content of a JSON string if it is an object or an array.
fn nested_in(json: &str) -> Option<String> {
    let content: String = serde_json::from_str(json).ok()?;
    (content.starts_with(['{', '[']) && serde_json::from_str::<&RawValue>(&content).is_ok()).then_some(content)
}

/// Adds named properties, given as JSON, to the object in the `properties` column. They replace its members, and `None`
/// removes one, together with its copies in envelopes.
fn merged(object: Option<String>, named: Vec<(&str, Option<String>)>) -> Result<String, SqlError> {
    if named.is_empty() {
        return Ok(object.unwrap_or_default());
    }
    let object = object.as_deref().filter(|object| !object.is_empty()).unwrap_or("{}");
    let mut others: BTreeMap<String, &RawValue> =
        serde_json::from_str(object).map_err(|error| invalid_properties(&error))?;
    let mut members = Vec::new();
    let mut removed = Vec::new();
    for (name, value) in named {
        let original = others.remove(name).map(RawValue::get);
        let Some(value) = value else {
            removed.extend(original.map(|json| (Cow::Borrowed(name), json)));
            continue;
        };
        // A text column shows a nested or mixed value as its JSON text. Such a text does not become a string.
        let value = match original {
            Some(original) if json_string(original) == value => original.to_owned(),
            Some(original) if original.starts_with(['{', '[']) => nested_in(&value).unwrap_or(value),
            _ => value,
        };
        members.push(format!("{}:{value}", json_string(name)));
    }
    let others = others.into_iter().map(|(name, value)| (Cow::Owned(name), value.get())).collect();
    let others = Removal { properties: &removed, levels_by_name: 0 }.apply(others);
    members.extend(others.iter().map(|(name, json)| format!("{}:{json}", json_string(name))));
    Ok(format!("{{{}}}", members.join(",")))
}
