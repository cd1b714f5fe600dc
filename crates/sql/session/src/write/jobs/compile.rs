//! Turns an `UPDATE`, `INSERT` or `DELETE` on player state into a selection query and a [`Program`].
//!
//! The selection returns the key and the [inputs](super::split) of each row. The program's query applies the
//! assignments to a row's current cells, and repeats the conditions on those cells, as PostgreSQL does for a row that
//! another transaction has changed.

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, Parens, Query, SelectItem, SetExpr, TableFactor, TableWithJoins, Values,
};
use galoo_pgtypes::{Type, sqlstate};
use galoo_proto::{
    job::{Assignment, COLUMNS_MAX, Column, Program, column::Attribute, program::Verb},
    validate,
    value::ValueKind,
};
use galoo_query::{semantics::build, text_of};

use super::split::{self, INPUT, Resolve, Splitter, Uses};
use crate::{
    SqlError,
    catalog::PUBLIC,
    parse::{
        check_storable, syntax_error, unsupported,
        write::{Action, Cell, Change, Name, Source},
    },
    trees::{self, nested},
    write::run::not_writable,
};

/// The table with one row per cell.
pub(in crate::write) const STATE: &str = "state";
/// The temporary table with the rows of the program's query.
pub(super) const ROWS: &str = "galoo rows";
/// Its column with the number of each row.
pub(super) const ROW: &str = "galoo row";
/// The start of the names of its columns with the text of each input.
pub(super) const INPUT_TEXT: &str = "galoo text ";

/// Returns the columns that identify a row.
pub(super) fn key_columns(is_per_cell: bool) -> &'static [&'static str] {
    if is_per_cell { &["player_id", "family", "qualifier"] } else { &["player_id"] }
}

/// Returns the SQL type of a column, unless its cells may have any kind.
pub(super) fn fixed_type(column: &Column) -> Option<Type> {
    match column.kind() {
        _ if column.attribute() == Attribute::Expiry => Some(Type::TimestampTz),
        _ if column.attribute() == Attribute::Kind => Some(Type::Text),
        ValueKind::Bool => Some(Type::Bool),
        ValueKind::Int => Some(Type::Int8),
        ValueKind::Float => Some(Type::Float8),
        _ => None,
    }
}

/// Looks up a column of `state` that is not part of its key, or of `state_cells` if `has_attributes`.
pub(super) fn state_column(name: &str, has_attributes: bool) -> Option<Column> {
    let (kind, attribute) = match name {
        "value" => (ValueKind::String, Attribute::Value),
        "version" => (ValueKind::Int, Attribute::Value),
        "kind" if has_attributes => (ValueKind::String, Attribute::Kind),
        "expires_at" if has_attributes => (ValueKind::Int, Attribute::Expiry),
        _ => return None,
    };
    Some(Column {
        name: name.to_owned(),
        kind: kind.into(),
        is_version: name == "version",
        attribute: attribute.into(),
        ..Column::default()
    })
}

/// The parts of a statement that changes player state.
pub(super) struct Statement<'a> {
    pub(super) table: &'a Name,
    /// Whether the table has one row per cell.
    pub(super) is_per_cell: bool,
    pub(super) verb: Verb,
    /// The clauses of `UPDATE`, `DELETE` or `DO UPDATE`.
    pub(super) change: Option<&'a Change>,
    /// The columns of an `INSERT`.
    pub(super) columns: &'a [String],
    /// The rows of an `INSERT`.
    source: Option<&'a Source>,
}

/// A statement's selection and its program, which still lacks its input types and its query.
#[derive(Clone)]
pub(super) struct Compiled {
    pub(super) selection: Query,
    /// The selection without its conditions on cells alone, if it has any. The job repeats those for each row.
    wider_selection: Option<Query>,
    pub(super) program: Program,
    alias: String,
    values: Vec<Expr>,
    conditions: Vec<Expr>,
}

/// The operands of a statement's `WHERE` clause.
#[derive(Default)]
struct Conditions {
    /// Those that the job repeats on a row's current cells.
    repeated: Vec<Expr>,
    /// Those without which the selection would have rows that the job cannot tell from the right ones.
    selecting: Vec<Expr>,
    /// Whether there are others than `selecting`.
    has_optional: bool,
}

/// Returns the conjunction of conditions, or `None` if there are none.
fn all_of(conditions: Vec<Expr>) -> Option<Expr> {
    (!conditions.is_empty()).then(|| trees::combine(&BinaryOperator::And, conditions.into_iter().map(nested).collect()))
}

fn is_same_cell(left: &Column, right: &Column) -> bool {
    (&left.family, &left.qualifier) == (&right.family, &right.qualifier)
        && (left.is_version, left.attribute) == (right.is_version, right.attribute)
}

impl<'a> Statement<'a> {
    /// Checks the form of a statement, which must be an `INSERT`, an `UPDATE` or a `DELETE`. `is_per_cell` tells whether
    /// its table has one row per cell.
    pub(super) fn of(action: &'a Action, is_per_cell: bool) -> Result<Self, SqlError> {
        let (table, verb, change) = match action {
            Action::Update(table, change) => (table, Verb::Update, change),
            Action::Delete(table, change) => (table, Verb::Delete, change),
            Action::Insert { table, columns, source, conflict } => {
                let keys = key_columns(is_per_cell);
                let is_key = |names: &[String]| keys.iter().all(|key| names.iter().any(|name| name == key));
                if !is_key(columns) || columns.len() == keys.len() {
                    let message = format!("INSERT must list {} and at least one other column", keys.join(", "));
                    return Err(syntax_error(&message));
                }
                if let Some(conflict) = conflict
                    && (conflict.constraint.is_some()
                        || !(conflict.columns.is_empty()
                            || (conflict.columns.len() == keys.len() && is_key(&conflict.columns))))
                {
                    let message = format!("ON CONFLICT on \"{}\" must name ({})", table.table, keys.join(", "));
                    return Err(SqlError::new(sqlstate::INVALID_COLUMN_REFERENCE, message));
                }

                let (verb, change) = match conflict.as_ref().map(|conflict| conflict.update.as_ref()) {
                    None => (Verb::Insert, None),
                    Some(None) => (Verb::InsertOrSkip, None),
                    Some(change) => (Verb::InsertOrUpdate, change),
                };
                return Ok(Self { table, is_per_cell, verb, change, columns, source: Some(source) });
            }
            _ => return Err(SqlError::new(sqlstate::INTERNAL_ERROR, "the statement does not change rows")),
        };

        let statement = Self { table, is_per_cell, verb, change: Some(change), columns: &[], source: None };
        if change.filter.is_none() {
            let hint = "add a WHERE clause; to change all rows, write WHERE true";
            return Err(not_writable(&format!("{} without WHERE", statement.command()), &table.table).with_hint(hint));
        }
        Ok(statement)
    }

    /// Returns the statement's first keyword.
    pub(super) fn command(&self) -> &'static str {
        match self.verb {
            Verb::Update => "UPDATE",
            Verb::Delete => "DELETE",
            Verb::Insert | Verb::InsertOrSkip | Verb::InsertOrUpdate => "INSERT",
        }
    }

    pub(super) fn is_insert(&self) -> bool {
        !matches!(self.verb, Verb::Update | Verb::Delete)
    }

    fn assignments(&self) -> &'a [(String, Option<Expr>)] {
        self.change.map(|change| change.assignments.as_slice()).unwrap_or_default()
    }

    /// Describes the statement without its expressions, which may name players.
    pub(super) fn summary(&self) -> String {
        let table = &self.table.table;
        let assigned = Vec::from_iter(self.assignments().iter().map(|(name, _)| name.as_str())).join(", ");
        match self.verb {
            Verb::Update => format!("UPDATE {table} SET {assigned}"),
            Verb::Delete => format!("DELETE FROM {table}"),
            _ => format!("INSERT INTO {table} ({})", self.columns.join(", ")),
        }
    }

    /// Returns the query of an `INSERT`.
    pub(super) fn source(&self) -> Option<Query> {
        let row = |cells: &Vec<Cell>| Parens::with_empty_span(cells.iter().map(Cell::to_expr).collect());
        Some(match self.source? {
            Source::Query(query) => query.as_ref().clone(),
            Source::Values(rows) => {
                let rows = rows.iter().map(row).collect();
                build::query(SetExpr::Values(Values { explicit_row: false, value_keyword: false, rows }))
            }
        })
    }

    fn alias(&self) -> &'a str {
        self.change.map_or(&self.table.table, |change| &change.alias)
    }

    fn filter(&self) -> Option<Expr> {
        self.change?.filter.as_deref().cloned()
    }

    /// Returns the statement's table, followed by the rows of an `INSERT` or else by its other tables.
    fn tables(&self, excluded: Option<TableFactor>) -> Vec<TableWithJoins> {
        // The schema keeps a query of the `WITH` clause from taking the table's place.
        let mut tables = trees::only(trees::table(&[PUBLIC, &self.table.table], Some(self.alias())));
        tables.extend(excluded.into_iter().flat_map(trees::only));
        tables.extend(self.change.into_iter().flat_map(|change| change.from.clone()));
        tables
    }

    /// Returns a query of the values that the statement writes to a column, before their conversion. An upsert's
    /// assignments are left to the job, because the rows that they apply to are not known yet.
    pub(super) fn written_values(&self, column: &str) -> Option<Query> {
        if self.is_insert() {
            self.columns.iter().find(|name| *name == column)?;
            let source = trees::only(trees::derived(self.source()?, "source", self.columns));
            return Some(trees::select(trees::numbered([trees::column(column)]), source, None));
        }
        let (_, value) = self.assignments().iter().find(|(name, _)| name == column)?;
        Some(trees::select(trees::numbered([value.clone()?]), self.tables(None), self.filter()))
    }

    /// Resolves the columns that a statement writes, and returns their indexes. `family:qualifier` may be a new one.
    fn written(&self, splitter: &mut Splitter<'_>, names: &[&str]) -> Result<Vec<usize>, SqlError> {
        let table = &self.table.table;
        let mut indexes: Vec<usize> = Vec::new();
        for name in names.iter().copied() {
            let new = name.split_once(':').filter(|_| !self.is_per_cell).map(|(family, qualifier)| Column {
                name: name.to_owned(),
                family: family.to_owned(),
                qualifier: qualifier.to_owned(),
                ..Column::default()
            });
            let column = match (splitter.resolve)(name)?.or(new) {
                Some(column) if !column.is_version => column,
                None if !splitter.keys.contains(&name) => {
                    let message = format!("column \"{name}\" of relation \"{table}\" does not exist");
                    let hint = if self.is_per_cell {
                        "a statement can set the value in state, and also the kind and expires_at in state_cells"
                    } else {
                        "to write a cell that no row has yet, name it as \"family:qualifier\""
                    };
                    return Err(SqlError::new(sqlstate::UNDEFINED_COLUMN, message).with_hint(hint));
                }
                _ => return Err(unsupported(&format!("changing the {name} of \"{table}\""))),
            };
            if !self.is_per_cell {
                validate::cell(&column.family, &column.qualifier)
                    .map_err(|invalid| SqlError::new(sqlstate::INVALID_NAME, invalid.to_string()))?;
            }
            if indexes.iter().any(|index| is_same_cell(&splitter.columns[*index], &column)) {
                let message = format!("column \"{name}\" specified more than once");
                return Err(SqlError::new(sqlstate::DUPLICATE_COLUMN, message));
            }
            indexes.push(splitter.add_column(column));
        }
        Ok(indexes)
    }

    /// Returns the `FROM` item with the rows of an `INSERT`, and makes its values the first inputs.
    fn excluded(&self, splitter: &mut Splitter<'_>) -> Result<Option<TableFactor>, SqlError> {
        let Some(source) = self.source() else { return Ok(None) };
        let keys = splitter.keys;
        let mut names = Vec::from_iter(self.columns.iter().map(String::as_str).filter(|name| !keys.contains(name)));
        // The inputs must have the order of the program's columns, which start with a cell's value.
        names.sort_by_key(|name| !(self.is_per_cell && *name == "value"));
        if names.len() + keys.len() != self.columns.len() {
            return Err(SqlError::new(sqlstate::DUPLICATE_COLUMN, "a key column is specified more than once"));
        }
        self.written(splitter, &names)?;
        splitter.inputs.extend(names.iter().map(|name| trees::qualified("excluded", name)));

        let mut sources = Vec::new();
        let mut items = Vec::new();
        for (at, name) in self.columns.iter().enumerate() {
            let column = splitter.columns.iter().find(|column| column.name == *name);
            let kind = column.map_or(Some(Type::Text), fixed_type);
            sources.push(format!("c{at}"));
            items.push(trees::aliased(trees::assigned(trees::column(&sources[at]), kind), name));
        }
        let rows = trees::select(items, trees::only(trees::derived(source, "source", &sources)), None);
        Ok(Some(trees::derived(rows, "excluded", &[])))
    }

    /// Splits the statement's condition, and adds the cells that it reads to `cells`.
    fn conditions(&self, splitter: &mut Splitter<'_>, cells: &mut Vec<usize>) -> Result<Conditions, SqlError> {
        let mut conditions = Conditions::default();
        let Some(filter) = self.filter() else { return Ok(conditions) };
        for mut conjunct in split::conjuncts(filter) {
            let inputs = splitter.inputs.len();
            let written = conjunct.clone();
            let uses = splitter.split(&mut conjunct)?;
            if uses.cells.is_empty() || uses.has_snapshot_input {
                conditions.selecting.push(written);
            } else {
                conditions.has_optional = true;
            }
            // The selection of an `INSERT` does not evaluate the condition of its `DO UPDATE`.
            if !self.is_insert() {
                if uses.cells.is_empty() {
                    splitter.inputs.truncate(inputs);
                    continue;
                }
                if uses.is_volatile {
                    let hint = "such a condition is evaluated twice; put the random part into its own AND operand";
                    return Err(unsupported("a random condition on a cell").with_hint(hint));
                }
            }
            cells.extend(uses.cells);
            check_storable(&conjunct)?;
            conditions.repeated.push(conjunct);
        }
        Ok(conditions)
    }

    /// Compiles the statement. `resolve` looks up the table's columns, and `options` starts the program.
    ///
    /// Also returns a query with all of the statement's expressions, which checks them and gives parameters their types.
    pub(super) fn compile(&self, resolve: Resolve<'_>, options: Program) -> Result<(Compiled, Query), SqlError> {
        let is_per_cell = self.is_per_cell;
        let keys = key_columns(is_per_cell);
        let alias = self.alias();
        // In a table of cells, the first column tells whether the row exists.
        let columns = state_column("value", false).filter(|_| is_per_cell).into_iter().collect();
        let mut splitter = Splitter { alias, keys, resolve, columns, inputs: Vec::new() };
        if is_per_cell && self.is_insert() && !self.columns.iter().any(|name| name == "value") {
            // An unknown or read-only column has a more helpful error.
            self.excluded(&mut splitter)?;
            return Err(syntax_error("INSERT must list the column value"));
        }
        let excluded = self.excluded(&mut splitter)?;
        let inserted = splitter.inputs.len();

        let mut cells = Vec::new();
        let conditions = self.conditions(&mut splitter, &mut cells)?;
        let names = Vec::from_iter(self.assignments().iter().map(|(name, _)| name.as_str()));
        let mut split_values = Vec::new();
        let mut checked = Vec::new();
        for (column, (_, value)) in self.written(&mut splitter, &names)?.into_iter().zip(self.assignments()) {
            let mut expr = value.clone().unwrap_or_else(trees::null);
            checked.push(trees::assigned(expr.clone(), fixed_type(&splitter.columns[column])));
            let uses = splitter.split(&mut expr)?;
            cells.extend(uses.cells.iter().copied());
            split_values.push((column, expr, uses));
        }
        let Splitter { columns, inputs, .. } = splitter;
        if columns.len() > COLUMNS_MAX {
            let message = format!("the statement uses {} cells of each row; the limit is {COLUMNS_MAX}", columns.len());
            return Err(SqlError::new(sqlstate::TOO_MANY_COLUMNS, message));
        }

        let mut values = Vec::new();
        let mut assignments = Vec::new();
        for (column, expr, uses) in &split_values {
            let is_addition = uses.cells == [*column] && split::adds_to(expr, &columns[*column].name);
            assignments.push(assignment(&columns, *column, uses, is_addition, &cells));
            check_storable(expr)?;
            values.push(expr.clone());
        }

        let select = |owner: &str, items: Vec<Expr>, from: Vec<TableWithJoins>, filter: Option<Expr>| {
            let keys = keys.iter().map(|key| trees::qualified(owner, key));
            trees::select(trees::numbered(keys.chain(items)), from, filter)
        };
        let described = select(alias, checked, self.tables(excluded.clone()), self.filter());
        let wider_selection = (conditions.has_optional && !self.is_insert())
            .then(|| select(alias, inputs.clone(), self.tables(None), all_of(conditions.selecting)));
        let selection = match excluded {
            Some(excluded) => select("excluded", inputs, trees::only(excluded), None),
            None => select(alias, inputs, self.tables(None), self.filter()),
        };

        let inserted = inserted as u32;
        let program = Program { verb: self.verb.into(), is_per_cell, columns, inserted, assignments, ..options };
        let conditions = conditions.repeated;
        Ok((Compiled { selection, wider_selection, program, alias: alias.to_owned(), values, conditions }, described))
    }
}

/// Classifies the assignment of a column. `cells` has every reference to a cell in the whole statement.
fn assignment(columns: &[Column], index: usize, uses: &Uses, is_addition: bool, cells: &[usize]) -> Assignment {
    let column = &columns[index];
    let reads = |references: &[usize]| references.iter().filter(|at| is_same_cell(&columns[**at], column)).count();
    let is_relative = reads(&uses.cells) > 0;

    // A value that builds on the current one keeps a concurrent write, unless a part of it derives from the cell's
    // value in the snapshot.
    let spellings = [column.name.clone(), column.qualifier.clone(), format!("{}:{}", column.family, column.qualifier)];
    let reads_old_value = uses.snapshot_names.iter().any(|name| spellings.contains(name));
    Assignment {
        column: index as u32,
        is_relative,
        is_additive: is_addition && reads(cells) == 1,
        is_guarded: uses.has_snapshot_input && !is_addition && (!is_relative || reads_old_value),
    }
}

impl Compiled {
    /// Returns the statement with its wider selection, if it has one.
    pub(super) fn widened(&self) -> Option<Self> {
        Some(Self { selection: self.wider_selection.clone()?, ..self.clone() })
    }

    /// Completes the program with the types of the selection's inputs.
    pub(super) fn set_input_types(&mut self, types: &[Type]) {
        let program = &mut self.program;
        program.input_types = types.iter().map(Type::to_string).collect();
        if matches!(program.verb(), Verb::Insert | Verb::InsertOrSkip) {
            return;
        }

        let keys = key_columns(program.is_per_cell).iter().copied();
        let names = [ROW].into_iter().chain(keys).chain(program.columns.iter().map(|column| column.name.as_str()));
        let plain = |name: &str| SelectItem::UnnamedExpr(trees::column(name));
        let mut typed: Vec<SelectItem> = names.map(plain).collect();
        for (at, kind) in types.iter().enumerate() {
            let input = trees::cast(trees::column(&format!("{INPUT_TEXT}{at}")), *kind);
            typed.push(trees::aliased(input, &format!("{INPUT}{at}")));
        }
        let rows = trees::select(typed, trees::only(trees::table(&[ROWS], None)), None);

        let mut items = vec![plain(ROW)];
        items.extend(trees::numbered(self.values.iter().cloned().map(nested)));
        let from = trees::only(trees::derived(rows, &self.alias, &[]));
        program.query = text_of(&trees::select(items, from, all_of(self.conditions.clone())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{self, Kind};

    fn compiled(sql: &str) -> Result<Compiled, SqlError> {
        let resolve = |name: &str| -> Result<Option<Column>, SqlError> {
            let column = Column {
                name: name.to_owned(),
                family: "bag".to_owned(),
                qualifier: name.trim_start_matches("bag:").to_owned(),
                kind: ValueKind::Int.into(),
                ..Column::default()
            };
            Ok(["gold", "bag:gold", "level"].contains(&name).then_some(column))
        };
        let Kind::Write(write) = parse::statement(sql)?.kind else { panic!("{sql} is not a write") };
        Ok(Statement::of(&write.action, false)?.compile(&resolve, Program::default())?.0)
    }

    #[test]
    fn the_job_repeats_only_the_conditions_on_cells() {
        let sql = "UPDATE players p SET gold = gold + s.n FROM s WHERE s.id = p.player_id AND level > s.low";
        let mut compiled = compiled(sql).unwrap();
        let items = r#""p"."player_id" AS "galoo 0", "s"."low" AS "galoo 1", "s"."n" AS "galoo 2""#;
        assert!(compiled.selection.to_string().starts_with(&format!("SELECT {items} FROM ")), "{}", compiled.selection);

        compiled.set_input_types(&[Type::Int4, Type::Int8]);
        let query = compiled.program.query;
        assert!(query.starts_with(r#"SELECT "galoo row", (gold + "galoo input 1") AS "galoo 0" FROM"#), "{query}");
        assert!(query.ends_with(r#"AS "p" WHERE (level > "galoo input 0")"#), "{query}");
    }

    #[test]
    fn a_value_from_the_snapshot_is_guarded_unless_it_builds_on_the_current_one() {
        for (clauses, is_relative, is_additive, is_guarded) in [
            ("gold = 5 WHERE true", false, false, false),
            ("gold = $1 WHERE true", false, false, false),
            ("gold = gold + 5 WHERE level > 3", true, true, false),
            ("gold = gold + 5 WHERE \"bag:gold\" < 3", true, false, false),
            ("gold = gold + (SELECT sum(gold) FROM events) WHERE true", true, true, false),
            ("gold = greatest(gold, s.n) FROM s WHERE true", true, false, false),
            ("gold = q.gold + 5 FROM players q WHERE true", false, false, true),
            ("gold = greatest(gold, (SELECT players.gold + n FROM s)) WHERE true", true, false, true),
        ] {
            let found = compiled(&format!("UPDATE players SET {clauses}")).unwrap().program.assignments[0];
            let expected = (is_relative, is_additive, is_guarded);
            assert_eq!((found.is_relative, found.is_additive, found.is_guarded), expected, "{clauses}");
        }
    }

    #[test]
    fn an_upsert_reuses_the_inserted_values() {
        let sql = "INSERT INTO players (gold, player_id) VALUES (1, 'a') \
                   ON CONFLICT (player_id) DO UPDATE SET gold = players.gold + EXCLUDED.gold";
        let compiled = compiled(sql).unwrap();
        assert_eq!(
            (compiled.program.inserted, compiled.values),
            (1, vec![parse::expression(r#"players.gold + "galoo input 0""#)])
        );
    }

    #[test]
    fn invalid_statements_fail() {
        for (sql, code) in [
            ("UPDATE players SET gold = 1", "25006"),
            ("UPDATE players SET player_id = 'a' WHERE true", "0A000"),
            ("UPDATE players SET gems = 1 WHERE true", "42703"),
            ("UPDATE players SET \":gems\" = 1 WHERE true", "42602"),
            ("UPDATE players SET gold = 1, \"bag:gold\" = 2 WHERE true", "42701"),
            ("UPDATE players SET gold = 1 WHERE level > 1 OR random() < 0.5", "0A000"),
            ("INSERT INTO players VALUES ('a', 1)", "42601"),
            ("INSERT INTO players (player_id, gold) VALUES ('a', 1) ON CONFLICT (gold) DO NOTHING", "42P10"),
        ] {
            assert_eq!(compiled(sql).err().map(|error| error.code), Some(code), "{sql}");
        }
    }
}
