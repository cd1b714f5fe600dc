//! Decides which columns of a table name the player and the cells, and converts its rows.

use std::collections::HashSet;

use galoo_proto::{
    lossless,
    value::{Mutation, Value, value::Kind},
};

use super::{
    Flaw, StateOptions, Write, put,
    types::{Types, has_whole_floats},
};
use crate::{
    fields::{FieldPath, Role},
    format::{INDEX_FIELD, is_total},
    json::{self, Members},
    mapper::id_of,
    mapping::shown,
    names, repair,
    sample::Sample,
};

/// Maximum number of columns that a message lists.
const LISTED_MAX: usize = 40;
/// Separates the parts of a qualifier that comes from several columns.
const SEPARATOR: &str = ":";

/// A column that names the player, the family or the qualifier.
struct Key {
    path: FieldPath,
    /// Whether it is a column of a CSV file in which pandas has written integers as `12.0`.
    has_floats: bool,
}

/// Where a row that is one cell has its value.
enum Content {
    /// In the column of `--value-field`. Other columns are not imported.
    Given(FieldPath),
    /// In the only other column of the sample.
    Only(String),
    /// In all other columns, which become a JSON object.
    Object,
    /// The sample has no other column, so the value is `true`.
    Presence,
}

/// The columns of a table in which each row is one cell.
struct CellColumns {
    family: Option<Key>,
    qualifiers: Vec<Key>,
    content: Content,
}

/// How the rows of a table become cells.
pub(super) struct Layout {
    player: Key,
    family: Option<String>,
    /// `None` if each column is a cell.
    cell: Option<CellColumns>,
    /// The sample's columns other than the keys.
    columns: Vec<String>,
    types: Types,
    is_csv: bool,
    members: Members,
    /// For a CSV file, the sum of each column's numbers so far, and the number of rows.
    sums: (Vec<f64>, u64),
}

fn listed(items: &[String]) -> String {
    let more = if items.len() > LISTED_MAX { ", ..." } else { "" };
    format!("{}{more}", items[..items.len().min(LISTED_MAX)].join(", "))
}

/// Chooses the column of the player's id, unless that is in doubt.
fn player_column<'c>(columns: &'c [String], options: &StateOptions) -> Result<&'c str, String> {
    let mut candidates: Vec<&String> = columns.iter().filter(|name| names::loose(name) == "playerid").collect();
    if candidates.is_empty() {
        candidates = columns.iter().filter(|name| options.may_be_player(name)).collect();
    }
    match candidates[..] {
        [only] => Ok(only),
        _ => Err(format!("specify --player-field with one of the columns {}", listed(columns))),
    }
}

/// Returns the family and the qualifier for which a column is named.
fn cell_name<'a>(column: &'a str, family: Option<&'a str>) -> Option<(&'a str, &'a str)> {
    column.split_once(':').or(family.map(|family| (family, column)))
}

fn number(value: &Value) -> Option<f64> {
    match value.kind {
        Some(Kind::Int(int)) => Some(int as f64),
        Some(Kind::Float(float)) => Some(float),
        _ => None,
    }
}

impl Layout {
    /// Chooses the layout of a table that starts with `texts`. Returns `None` if none of them is a row.
    pub(super) fn choose(
        texts: &[&[u8]],
        options: &StateOptions,
        delimiter: Option<u8>,
    ) -> Result<Option<Self>, String> {
        let sample = Sample::new(texts, &Members::unlimited());
        let is_csv = delimiter.is_some();
        let mut seen = HashSet::new();
        let mut columns: Vec<String> =
            sample.members().filter(|(name, _)| seen.insert(name.clone())).map(|(name, _)| name.into_owned()).collect();
        if columns.is_empty() {
            let mut lines = texts.iter().filter_map(|text| std::str::from_utf8(text).ok());
            let error = lines.find_map(|line| repair::read(line, &mut Members::unlimited()).err());
            return error.map_or(Ok(None), |error| Err(format!("the first lines contain no valid row: {error}")));
        }

        let hint = |problem: String| match is_csv {
            true => problem,
            false => format!("{problem}, or --rows-field if one of them has the rows"),
        };
        let key = |option: &str, name: &str| -> Result<Key, String> {
            let missing = || format!("{option} names {name:?}, but the columns are {}", listed(&columns));
            let path = sample.resolve(name).ok_or_else(missing)?;
            let texts =
                || sample.values(&path).flatten().filter_map(|found| Some(found.value().string()?.into_owned()));
            let has_floats = is_csv && has_whole_floats(texts());
            Ok(Key { path, has_floats })
        };
        let player = match &options.player_field {
            Some(given) => key("--player-field", given)?,
            None => key("--player-field", player_column(&columns, options).map_err(hint)?)?,
        };

        // `SELECT * FROM state` as CSV needs no options.
        let is_state = options.qualifier_fields.is_empty() && columns == ["player_id", "family", "qualifier", "value"];
        let qualifiers = if is_state { &columns[2..3] } else { &options.qualifier_fields[..] };
        let qualifiers = qualifiers.iter().map(|name| key("--qualifier-field", name)).collect::<Result<Vec<_>, _>>()?;
        let family = options.family_field.as_deref().or(is_state.then_some("family"));
        let family = family.map(|name| key("--family-field", name)).transpose()?;
        let value = options.value_field.as_deref().map(|name| key("--value-field", name)).transpose()?;

        let keys = || [&player].into_iter().chain(&qualifiers).chain(&family);
        columns.retain(|name| name != INDEX_FIELD && keys().all(|key| key.path.name() != name));
        let types = Types::choose(&columns, &sample, options, delimiter)?;
        let content = match (value, &columns[..]) {
            (Some(value), _) => Content::Given(value.path),
            (None, []) => Content::Presence,
            (None, [only]) => Content::Only(only.clone()),
            (None, _) => Content::Object,
        };
        Ok(Some(Self {
            player,
            family: options.family.clone(),
            cell: (!qualifiers.is_empty()).then_some(CellColumns { family, qualifiers, content }),
            columns,
            types,
            is_csv,
            members: Members::unlimited(),
            sums: Default::default(),
        }))
    }

    /// Describes the layout and the types, one decision per line.
    pub(super) fn choices(&self) -> Vec<String> {
        let family = self.family.as_deref();
        let typed = |column: &str, family: Option<&str>| match self.types.describe(column, family) {
            Some(kind) => format!("{column} ({kind})"),
            None => column.to_owned(),
        };
        let mut choices = vec![format!("player field: {}", self.player.path.name())];
        let Some(CellColumns { family: family_key, qualifiers, content }) = &self.cell else {
            let of_column = |column: &String| match cell_name(column, family) {
                Some((family, _)) if !column.contains(':') => format!("{family}:{}", typed(column, Some(family))),
                named => typed(column, named.map(|(family, _)| family)),
            };
            choices.push(format!("cells: {}", listed(&self.columns.iter().map(of_column).collect::<Vec<_>>())));
            return choices;
        };

        let others = || listed(&self.columns.iter().map(|column| typed(column, None)).collect::<Vec<_>>());
        let qualifiers: Vec<&str> = qualifiers.iter().map(|key| key.path.name()).collect();
        choices.extend(family_key.iter().map(|key| format!("family field: {}", key.path.name())));
        choices.push(format!("qualifier field: {}", qualifiers.join(", ")));
        choices.push(match content {
            Content::Given(path) => format!("value field: {}; other columns are ignored", typed(path.name(), family)),
            Content::Only(column) => format!("value field: {}", typed(column, family)),
            Content::Object => format!("value: a JSON object of {}", others()),
            Content::Presence => "value: true".to_owned(),
        });
        choices
    }

    /// Returns warnings about the rows read so far.
    pub(super) fn warnings(&self) -> Vec<String> {
        self.types.warnings()
    }

    /// Converts a row, which is given as a JSON object.
    pub(super) fn map(&mut self, row: &str) -> Result<Write, Flaw> {
        let repaired = repair::read(row, &mut self.members).map_err(|error| Flaw::Invalid(error.to_string()))?;
        self.types.non_finite += repaired.as_ref().map_or(0, |repaired| repaired.non_finite);
        let row = repaired.as_ref().map_or(row, |repaired| &repaired.text);

        let player = self.key_text(&self.player, "player", row)?;
        let mut is_sum = false;
        let puts = if self.cell.is_some() { self.cell_of_row(row)? } else { self.cells_of_columns(row, &mut is_sum)? };
        if is_sum && is_total(&[&player]) {
            return Err(Flaw::Invalid(format!("{player:?} has the sum of the rows above it, so it is no player")));
        }
        Ok((player, puts))
    }

    /// Returns the text of a key, which is read as the player id of an event is.
    fn key_text(&self, key: &Key, role: &str, row: &str) -> Result<String, Flaw> {
        let name = key.path.name();
        let found = key.path.lookup(row, &self.members).filter(|found| !found.is_empty());
        let found = found.ok_or_else(|| Flaw::Invalid(format!("the row has no value in the {role} field {name}")))?;
        let mut value = found.value();
        if self.is_csv {
            self.types.check_text(name, &value.string().unwrap_or_default())?;
        }
        if key.has_floats {
            value = json::Value::parse(value.text.trim_matches('"')).unwrap_or(value);
        }
        // Some writers of Parquet do not mark text as such.
        if value.kind == json::Kind::Object
            && let Ok(Value { kind: Some(Kind::Bytes(bytes)) }) = lossless::decode(value.text)
        {
            return Ok(String::from_utf8(bytes).unwrap_or_else(|error| hex::encode(error.as_bytes())));
        }
        let reworded = |reason: String| Flaw::Invalid(reason.replacen("player", role, 1));
        id_of(Role::Player, &key.path, value, self.is_csv).map_err(|reason| reworded(reason.to_string()))
    }

    /// Sets `is_sum` if a number of a CSV file equals the sum of those above it.
    fn cells_of_columns(&mut self, row: &str, is_sum: &mut bool) -> Result<Vec<Mutation>, Flaw> {
        let Self { members, types, sums: (sums, rows), .. } = self;
        let mut puts = Vec::with_capacity(members.list().len());
        sums.resize(if self.is_csv { members.list().len() } else { 0 }, 0.0);
        for (index, member) in members.list().iter().enumerate() {
            let column = member.name(row);
            if column == self.player.path.name() || column == INDEX_FIELD {
                continue;
            }
            let named = cell_name(&column, self.family.as_deref());
            let Some(value) = types.read(&column, named.map(|(family, _)| family), member.value(row))? else {
                continue;
            };
            let (family, qualifier) = named.ok_or_else(|| {
                Flaw::Doubt(format!(
                    "the column {column:?} has no family; specify --family, or name it FAMILY:QUALIFIER"
                ))
            })?;
            if let (Some(sum), Some(number)) = (sums.get_mut(index), number(&value)) {
                *is_sum |= *rows >= 2 && number != 0.0 && (number - *sum).abs() < 0.01;
                *sum += number;
            }
            puts.push(put(family.to_owned(), qualifier.to_owned(), value));
        }
        *rows += 1;
        Ok(puts)
    }

    fn cell_of_row(&mut self, row: &str) -> Result<Vec<Mutation>, Flaw> {
        let CellColumns { family: family_key, qualifiers, content } =
            self.cell.as_ref().expect("the caller has checked");
        let family = match (family_key, &self.family) {
            (Some(key), _) => self.key_text(key, "family", row)?,
            (None, Some(family)) => family.clone(),
            (None, None) => {
                return Err(Flaw::Doubt("the cell has no family; specify --family or --family-field".into()));
            }
        };
        let parts = qualifiers.iter().map(|key| self.key_text(key, "qualifier", row));
        let qualifier = parts.collect::<Result<Vec<_>, _>>()?.join(SEPARATOR);

        let keys = || [&self.player].into_iter().chain(qualifiers).chain(family_key);
        let is_key = |name: &str| name == INDEX_FIELD || keys().any(|key| key.path.name() == name);
        let others = self.members.list().iter().filter(|member| !is_key(&member.name(row)));
        let value = match content {
            Content::Given(path) => match path.lookup(row, &self.members) {
                Some(found) => self.types.read(path.name(), Some(&family), found.value())?,
                None => return Err(Flaw::Invalid(format!("the row lacks the value field {}", path.name()))),
            },
            Content::Object => {
                let mut members = Vec::new();
                for member in others {
                    let value = self.types.read(&member.name(row), None, member.value(row))?;
                    members.extend(value.map(|value| format!("{}:{}", member.key_text(row), lossless::encode(&value))));
                }
                Some(Value { kind: Some(Kind::Json(format!("{{{}}}", members.join(",")))) })
            }
            Content::Only(_) | Content::Presence => {
                let mut value = matches!(content, Content::Presence).then_some(Value { kind: Some(Kind::Bool(true)) });
                for member in others {
                    let name = member.name(row);
                    if !matches!(content, Content::Only(only) if *only == name) {
                        let name = shown(&name);
                        return Err(Flaw::Invalid(format!("the first rows lack the column {name}; see --value-field")));
                    }
                    value = self.types.read(&name, Some(&family), member.value(row))?;
                }
                value
            }
        };
        Ok(Vec::from_iter(value.map(|value| put(family, qualifier, value))))
    }
}
