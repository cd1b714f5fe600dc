//! Converts rows to events.

use std::{collections::BTreeMap, sync::Arc};

use datafusion::{
    arrow::datatypes::{Field, Schema, SchemaRef},
    catalog::TableProvider,
};
use galoo_import::{
    fields::Role,
    names::{is_text_column, is_time_column, role_of},
};
use galoo_pgtypes::{Type, Value, Zone, format, sqlstate};
use galoo_proto::{validate, value::Event};
use galoo_query::{EVENT_COLUMNS, EventsTable};
use galoo_storage::properties::{self, json_string};
use serde_json::value::RawValue;

use super::{
    Writer,
    convert::{self, Datum, assign},
    definition::check_distinct,
    payload::nested_in,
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

/// The target columns of an `INSERT INTO events`, `COPY events` or `UPDATE events`.
#[derive(Debug)]
pub(super) struct EventColumns {
    columns: Vec<Column>,
    /// For each column, whether it is [`MIXED`].
    are_mixed: Vec<bool>,
    /// The positions of the properties that are named like the time of an event, unless `event_time` is a column.
    time_names: Vec<usize>,
    /// The default event time in Unix milliseconds.
    now_ms: i64,
    /// The SQL type of `event_time`.
    time_type: Type,
}

impl EventColumns {
    /// Resolves column names. `schema` has the existing property columns.
    pub(super) fn new(
        names: &[String],
        schema: &Schema,
        is_header: bool,
        writer: Writer<'_>,
    ) -> Result<Self, SqlError> {
        let now_ms = writer.shared.backend.now_ms();
        let is_zoned = writer.shared.backend.node().is_some_and(|node| crate::backend::has_zoned_times(node));
        let time_type =
            if is_zoned && !writer.settings().has_plain_times { Type::TimestampTz } else { Type::Timestamp };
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
                    let kind = match schema.field_with_name(name) {
                        Ok(field) => convert::type_of(field).ok(),
                        Err(_) => check_case(name, schema).map(|()| None)?,
                    };
                    Column::Property(property.to_owned(), kind)
                }
            })
        };
        let is_mixed =
            |name: &String| schema.field_with_name(name).is_ok_and(|field| field.metadata().contains_key(MIXED));
        let columns = names.iter().map(column).collect::<Result<_, _>>()?;
        let is_timed = names.iter().any(|name| name == "event_time");
        let time_names = (0..names.len()).filter(|at| !is_timed && role_of(&names[*at]) == Some(Role::Time)).collect();
        Ok(Self { columns, are_mixed: names.iter().map(is_mixed).collect(), time_names, now_ms, time_type })
    }

    pub(super) fn count(&self) -> usize {
        self.columns.len()
    }

    /// Returns the type of a column, or `None` for a new property.
    pub(super) fn kind(&self, at: usize) -> Option<Type> {
        match self.columns[at] {
            Column::Time => Some(self.time_type),
            Column::Property(_, kind) => kind,
            Column::Ignored => None,
            Column::Player | Column::EventType | Column::Properties => Some(Type::Text),
        }
    }

    /// Iterates over the position and the name of each property.
    pub(super) fn properties(&self) -> impl Iterator<Item = (usize, String)> {
        self.columns.iter().enumerate().filter_map(|(position, column)| match column {
            Column::Property(name, _) => Some((position, name.clone())),
            _ => None,
        })
    }

    /// Returns whether a property is new or mixed.
    pub(super) fn is_untyped(&self, position: usize) -> bool {
        self.kind(position).is_none() || self.are_mixed[position]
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
        (if is_time { Value::Timestamp(self.now_ms * 1_000) } else { Value::Null }, self.time_type)
    }

    /// Returns the JSON of a value for the property `name`, which is the column at `position`.
    pub(super) fn property_json(
        &self,
        position: usize,
        name: &str,
        datum: Datum<'_>,
        zone: &Zone,
    ) -> Result<String, SqlError> {
        // Other events' odd values must not turn this number into a string.
        let kind = self.kind(position).filter(|_| !(self.are_mixed[position] && datum.1.is_number()));
        property(datum, kind, name, zone)
    }

    /// Builds and validates an event.
    pub(super) fn event(&self, row: Vec<Datum<'_>>, zone: &Zone) -> Result<Event, SqlError> {
        let null = |column: &str| {
            let message =
                format!("null value in column \"{column}\" of relation \"events\" violates not-null constraint");
            SqlError::new(sqlstate::NOT_NULL_VIOLATION, message)
        };
        let time_zone = if self.time_type == Type::TimestampTz { zone } else { &Zone::UTC };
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
                Column::Time => match assign(datum, Type::TimestampTz, "event_time", time_zone)? {
                    Value::Timestamp(micros) => event_time_ms = micros.div_euclid(1_000),
                    _ => return Err(null("event_time")),
                },
                Column::Property(..) if datum.0 == Value::Null => {}
                Column::Property(name, _) => {
                    let json = self.property_json(position, name, datum, zone)?;
                    if self.time_names.contains(&position) && is_time_column(name, json.trim_matches('"')) {
                        return Err(untimed(name));
                    }
                    named.push((name.as_str(), json));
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

/// Returns the error for an event that has its time in a property, and would get the time of the statement.
fn untimed(property: &str) -> SqlError {
    let message = format!("column \"{property}\" has a time, but the statement does not set event_time");
    let hint = "set event_time, or load the file with galoo import, which reads such a column as the time";
    SqlError::new(sqlstate::INVALID_PARAMETER_VALUE, message).with_hint(hint)
}

/// Fails if a new column differs from one of `schema` only in case, which SQL folds unless the name is quoted.
fn check_case(name: &str, schema: &Schema) -> Result<(), SqlError> {
    let Some(own) = schema.fields().iter().find(|own| own.name().eq_ignore_ascii_case(name)) else { return Ok(()) };
    let message = format!("column \"{name}\" of relation \"events\" does not exist");
    let hint = format!("perhaps you meant the column \"{}\", which needs its double quotes", own.name());
    Err(SqlError::new(sqlstate::UNDEFINED_COLUMN, message).with_hint(hint))
}

pub(super) fn invalid_properties(error: &dyn std::fmt::Display) -> SqlError {
    SqlError::new(sqlstate::INVALID_TEXT_REPRESENTATION, format!("invalid event properties: {error}"))
}

pub(super) fn text(datum: Datum<'_>, zone: &Zone) -> Result<Option<String>, SqlError> {
    Ok(match assign(datum, Type::Text, "", zone)? {
        Value::Text(text) => Some(text.into_owned()),
        _ => None,
    })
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

/// Returns the JSON that replaces `original`. A text column shows a nested or mixed value as its JSON text, and such a
/// text does not become a string.
pub(super) fn with_original_kind(json: String, original: Option<&str>) -> String {
    match original {
        Some(original) if json_string(original) == json => original.to_owned(),
        Some(original) if original.starts_with(['{', '[']) => nested_in(&json).unwrap_or(json),
        _ => json,
    }
}

/// Adds named properties, given as JSON, to the object in the `properties` column. They replace its members.
fn merged(object: Option<String>, named: Vec<(&str, String)>) -> Result<String, SqlError> {
    if named.is_empty() {
        return Ok(object.unwrap_or_default());
    }
    let object = object.as_deref().filter(|object| !object.is_empty()).unwrap_or("{}");
    let mut others: BTreeMap<String, &RawValue> =
        serde_json::from_str(object).map_err(|error| invalid_properties(&error))?;
    let mut members = Vec::new();
    for (name, value) in named {
        let value = with_original_kind(value, others.remove(name).map(RawValue::get));
        members.push(format!("{}:{value}", json_string(name)));
    }
    members.extend(others.iter().map(|(name, json)| format!("{}:{}", json_string(name), json.get())));
    Ok(format!("{{{}}}", members.join(",")))
}
