//! Parses write statements. A write is divided into clauses at its keywords outside parentheses.

pub(crate) mod create;
pub(crate) mod indexes;
pub(crate) mod jobs;
pub(crate) mod relations;

use datafusion::sql::sqlparser::{
    ast::{Expr, Query, TableWithJoins, UnaryOperator, Value, With},
    tokenizer::Token,
};
use galoo_pgtypes::sqlstate;
use galoo_query::limits::Grammar;
use galoo_query::schemas::{is_user_schema, stored_name};

use self::{
    create::Create,
    indexes::CreateIndex,
    jobs::{Control, JobDefinition},
};
use super::{Tokens, copy, syntax_error, tokens, unsupported};
use crate::{SqlError, copy::Copy, search_path::Use, trees};

/// A parsed statement that changes events, player state, a job, an index, a lookup table or a temporary table.
#[derive(Debug, Clone, PartialEq)]
pub struct Write {
    /// The leading `WITH` clause.
    pub(crate) with: Option<With>,
    pub(crate) action: Action,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Action {
    Create(Create),
    Index(CreateIndex),
    DropIndex {
        index: Name,
        if_exists: bool,
    },
    Drop {
        tables: Vec<Name>,
        if_exists: bool,
        cascade: bool,
    },
    /// A statement about schemas, names or comments.
    Relations(relations::Statement),
    Truncate(Vec<Name>),
    Insert {
        table: Name,
        columns: Vec<String>,
        source: Source,
        conflict: Option<Conflict>,
    },
    Update(Name, Change),
    Delete(Name, Change),
    Copy {
        table: Name,
        columns: Vec<String>,
        options: Copy,
    },
    DiscardTemp,
    /// `CREATE JOB`, and its `INSERT`, `UPDATE` or `DELETE`.
    CreateJob(JobDefinition, Box<Action>),
    /// Another statement about the job with this name.
    ControlJob(Control, String),
}

/// A table's name, with the qualifiers that precede it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Name {
    pub(crate) qualifiers: Vec<String>,
    /// The stored name, which includes a user's schema.
    pub(crate) table: String,
}

impl Name {
    /// Returns the name without its schema.
    pub(crate) fn unqualified(&self) -> &str {
        let schema = self.qualifiers.last().filter(|schema| is_user_schema(schema));
        &self.table[schema.map_or(0, |schema| schema.len() + 1)..]
    }
}

/// The rows of an `INSERT`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Source {
    Values(Vec<Vec<Cell>>),
    Query(Box<Query>),
}

/// One item of a `VALUES` row. Only an `Expression` needs the query planner.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Cell {
    Default,
    Null,
    Bool(bool),
    Number(String),
    Text(String),
    Parameter(String),
    Expression(Box<Expr>),
}

/// An `ON CONFLICT` clause.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Conflict {
    pub(crate) columns: Vec<String>,
    pub(crate) constraint: Option<String>,
    /// `None` for `DO NOTHING`.
    pub(crate) update: Option<Change>,
}

/// The clauses of `UPDATE`, `DELETE` or `DO UPDATE`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Change {
    pub(crate) alias: String,
    /// Columns and their expressions. `None` stands for `DEFAULT`.
    pub(crate) assignments: Vec<(String, Option<Expr>)>,
    /// The `FROM` or `USING` list.
    pub(crate) from: Vec<TableWithJoins>,
    pub(crate) filter: Option<Box<Expr>>,
}

impl Write {
    /// Whether the statement is `COPY ... FROM STDIN`, which [`crate::write::Writer::begin_copy`] runs.
    pub fn is_copy(&self) -> bool {
        matches!(self.action, Action::Copy { .. })
    }
}

impl Action {
    /// Returns the names of the tables and views that the statement creates or changes.
    pub(crate) fn targets_mut(&mut self) -> Vec<(&mut Name, Use)> {
        use relations::Statement::{Comment, CreateSchema, DropSchemas, Rename};
        match self {
            Self::Create(Create { table, is_temp: false, .. }) => vec![(table, Use::Create)],
            Self::Index(CreateIndex { table, .. })
            | Self::Insert { table, .. }
            | Self::Update(table, _)
            | Self::Delete(table, _)
            | Self::Copy { table, .. }
            | Self::Relations(Rename { relation: table, .. } | Comment { relation: table, .. }) => {
                vec![(table, Use::Change)]
            }
            Self::Drop { tables, .. } | Self::Truncate(tables) => {
                tables.iter_mut().map(|table| (table, Use::Change)).collect()
            }
            Self::CreateJob(_, change) => change.targets_mut(),
            Self::Create(_)
            | Self::DropIndex { .. }
            | Self::Relations(CreateSchema { .. } | DropSchemas { .. })
            | Self::DiscardTemp
            | Self::ControlJob(..) => Vec::new(),
        }
    }
}

/// Parses a statement. Returns `None` if it is not a write.
pub(super) fn parse(words: Tokens<'_>) -> Option<Result<Write, SqlError>> {
    is_write(words).then(|| statement(words.balanced()?))
}

fn is_write(words: Tokens<'_>) -> bool {
    let tokens = words.items;
    let has_outside = |is_match: &dyn Fn(usize) -> bool| {
        let mut depth = 0;
        tokens.iter().enumerate().any(|(at, token)| {
            depth += tokens::nesting(token);
            depth == 0 && at > 0 && matches!(token, Token::Word(_)) && is_match(at)
        })
    };
    match words.at(0).as_str() {
        _ if relations::is_statement(&words) => true,
        "create" | "drop" | "cancel" | "pause" | "resume" if words.is(1, "job") => true,
        "wait" => words.is(1, "for") && words.is(2, "job"),
        "insert" | "update" | "delete" | "truncate" => true,
        "drop" => words.is(1, "table") || words.is(1, "index"),
        "discard" => words.is(1, "temp") || words.is(1, "temporary"),
        "create" => {
            let modifiers = ["global", "local", "temp", "temporary", "unlogged", "unique"];
            let object = (1..4).map(|at| words.at(at)).find(|word| !modifiers.contains(&word.as_str()));
            matches!(object.as_deref(), Some("table" | "index"))
        }
        "copy" => has_outside(&|at| words.is(at, "from") && words.is(at + 1, "stdin")),
        "select" | "with" => has_outside(&|at| {
            let is_into = words.is(at, "into") && tokens[at - 1] != Token::Period && !words.is(at - 1, "as");
            let follows_with = tokens[at - 1] == Token::RParen && words.is(0, "with");
            is_into || (follows_with && (words.is(at, "update") || words.is(at, "delete")))
        }),
        _ => false,
    }
}

fn statement(mut rest: Tokens<'_>) -> Result<Write, SqlError> {
    if let Some(statement) = relations::parse(rest)? {
        return Ok(Write { with: None, action: Action::Relations(statement) });
    }
    if let Some((control, name)) = jobs::control(rest)? {
        return Ok(Write { with: None, action: Action::ControlJob(control, name) });
    }
    let Some(definition) = jobs::definition(&mut rest)? else { return plain_statement(rest) };
    let is_change = rest.peek(&["with", "insert", "update", "delete"]).is_some();
    match is_change.then(|| plain_statement(rest)).transpose()? {
        Some(Write { with, action: action @ (Action::Insert { .. } | Action::Update(..) | Action::Delete(..)) }) => {
            Ok(Write { with, action: Action::CreateJob(definition, Box::new(action)) })
        }
        _ => Err(syntax_error("expected INSERT, UPDATE or DELETE after CREATE JOB ... AS")),
    }
}

fn plain_statement(mut rest: Tokens<'_>) -> Result<Write, SqlError> {
    let mut with = None;
    if rest.peek(&["with"]).is_some() {
        with = Some(rest.until(&["insert into", "update", "delete from", "select", "merge into"]).with()?);
    }
    let mut tail = rest;
    tail.until(&["returning"]);
    if !tail.is_empty() {
        return Err(unsupported("RETURNING").with_hint("read the rows with a separate SELECT"));
    }
    let action = if rest.eat("insert") {
        insert(rest)?
    } else if rest.eat("update") {
        let table = name(&mut rest)?;
        let alias = alias(&mut rest, &table, &["set"])?;
        Action::Update(table, change(rest, alias, true)?)
    } else if rest.eat("delete") {
        rest.expect("from")?;
        let table = name(&mut rest)?;
        let alias = alias(&mut rest, &table, &["using", "where"])?;
        Action::Delete(table, change(rest, alias, false)?)
    } else if rest.eat("truncate") {
        rest.eat("table");
        let tables = names(&mut rest)?;
        let _ = rest.eat("restart identity") || rest.eat("continue identity");
        end_of_drop(rest)?;
        Action::Truncate(tables)
    } else if rest.eat("drop table") {
        let if_exists = rest.eat("if exists");
        let tables = names(&mut rest)?;
        let cascade = relations::cascade(&mut rest);
        rest.end()?;
        Action::Drop { tables, if_exists, cascade }
    } else if rest.eat("drop index") {
        rest.eat("concurrently");
        let if_exists = rest.eat("if exists");
        let index = name(&mut rest)?;
        end_of_drop(rest)?;
        Action::DropIndex { index, if_exists }
    } else if rest.eat("copy") {
        let table = name(&mut rest)?;
        let columns = rest.names()?;
        rest.expect("from stdin")?;
        Action::Copy { table, columns, options: copy::options(rest)? }
    } else if rest.eat("discard") {
        rest.advance(1);
        rest.end()?;
        Action::DiscardTemp
    } else if rest.eat("create") {
        create::parse(rest)?
    } else if rest.peek(&["select"]).is_some() {
        create::select_into(rest)?
    } else {
        return Err(unsupported("this statement"));
    };
    Ok(Write { with, action })
}

fn end_of_drop(mut rest: Tokens<'_>) -> Result<(), SqlError> {
    let _ = rest.eat("cascade") || rest.eat("restrict");
    rest.end()
}

/// Consumes a table's name.
fn name(rest: &mut Tokens<'_>) -> Result<Name, SqlError> {
    rest.eat("only");
    let mut name = Name { qualifiers: Vec::new(), table: rest.identifier()? };
    while rest.eat_token(&Token::Period) {
        name.qualifiers.push(std::mem::replace(&mut name.table, rest.identifier()?));
    }
    if let Some(schema) = name.qualifiers.last() {
        name.table = stored_name(schema, &name.table);
    }
    Ok(name)
}

fn names(rest: &mut Tokens<'_>) -> Result<Vec<Name>, SqlError> {
    let mut names = vec![name(rest)?];
    while rest.eat_token(&Token::Comma) {
        names.push(name(rest)?);
    }
    Ok(names)
}

/// Consumes the alias of a table, if one precedes the keywords in `next`.
fn alias(rest: &mut Tokens<'_>, table: &Name, next: &[&str]) -> Result<String, SqlError> {
    if rest.is_empty() || rest.peek(next).is_some() {
        return Ok(table.unqualified().to_owned());
    }
    rest.eat("as");
    rest.identifier()
}

fn change(mut rest: Tokens<'_>, alias: String, has_set: bool) -> Result<Change, SqlError> {
    let mut assignments = Vec::new();
    if has_set {
        rest.expect("set")?;
        for mut item in rest.until(&["from", "where"]).list() {
            let listed = item.names()?;
            let is_row = !listed.is_empty();
            let columns = if is_row { listed } else { vec![item.identifier()?] };
            if !item.eat_token(&Token::Eq) {
                return Err(item.unexpected());
            }
            let mut values = vec![item];
            if is_row {
                item.eat("row");
                let row = item.group().filter(|row| row.peek(&["select", "with"]).is_none());
                values = row.ok_or_else(|| unsupported("a multiple-column assignment from a subquery"))?.list();
                item.end()?;
            }
            if values.len() != columns.len() {
                return Err(SqlError::new(sqlstate::SYNTAX_ERROR, "number of columns does not match number of values"));
            }
            for (column, value) in columns.into_iter().zip(values) {
                let is_default = value.items.len() == 1 && value.is(0, "default");
                assignments.push((column, (!is_default).then(|| value.expr()).transpose()?));
            }
        }
    }
    let has_from = rest.eat(if has_set { "from" } else { "using" });
    let from = if has_from { rest.until(&["where"]).tables()? } else { Vec::new() };
    let filter = if rest.eat("where") { Some(Box::new(rest.expr()?)) } else { rest.end().map(|()| None)? };
    Ok(Change { alias, assignments, from, filter })
}

fn insert(mut rest: Tokens<'_>) -> Result<Action, SqlError> {
    rest.expect("into")?;
    let table = name(&mut rest)?;
    let alias = if rest.eat("as") { rest.identifier()? } else { table.unqualified().to_owned() };
    let mut ahead = rest;
    let is_query = ahead.group().is_some_and(|inner| inner.peek(&["select", "with"]).is_some());
    let columns = if is_query { Vec::new() } else { rest.names()? };
    let rows = rest.until(&["on conflict"]);
    let source = match values(rows)? {
        Some(rows) => Source::Values(rows),
        None => Source::Query(rows.query()?),
    };
    if !rest.eat("on conflict") {
        return Ok(Action::Insert { table, columns, source, conflict: None });
    }
    let constraint = rest.eat("on constraint").then(|| rest.identifier()).transpose()?;
    let mut conflict = Conflict { columns: rest.names()?, constraint, update: None };
    if rest.eat("do nothing") {
        rest.end()?;
    } else {
        rest.expect("do update")?;
        if conflict.columns.is_empty() && conflict.constraint.is_none() {
            return Err(syntax_error("ON CONFLICT DO UPDATE requires a list of columns or a constraint name"));
        }
        let update = change(rest, alias, true)?;
        if !update.from.is_empty() {
            return Err(syntax_error("ON CONFLICT DO UPDATE cannot have a FROM clause"));
        }
        conflict.update = Some(update);
    }
    Ok(Action::Insert { table, columns, source, conflict: Some(conflict) })
}

/// Parses a plain `VALUES` list or `DEFAULT VALUES`. Returns `None` for any other query.
fn values(mut rest: Tokens<'_>) -> Result<Option<Vec<Vec<Cell>>>, SqlError> {
    if rest.eat("default values") {
        return rest.end().map(|()| Some(vec![Vec::new()]));
    }
    if !rest.eat("values") {
        return Ok(None);
    }
    let mut rows: Vec<Vec<Cell>> = Vec::new();
    for mut row in rest.list() {
        let Some(cells) = row.group().filter(|_| row.is_empty()) else { return Ok(None) };
        let cells = cells.list().into_iter().map(Cell::of).collect::<Result<Vec<_>, _>>()?;
        if rows.first().is_some_and(|first| first.len() != cells.len()) {
            return Err(SqlError::new(sqlstate::SYNTAX_ERROR, "VALUES lists must all be the same length"));
        }
        rows.push(cells);
    }
    Ok(Some(rows))
}

impl Cell {
    fn of(cell: Tokens<'_>) -> Result<Self, SqlError> {
        let keyword = cell.peek(&["default", "null", "true", "false"]);
        Ok(match (cell.items, keyword) {
            ([_], Some("default")) => Self::Default,
            ([_], Some("null")) => Self::Null,
            ([_], Some(word)) => Self::Bool(word == "true"),
            ([Token::Number(digits, false)], _) => Self::Number(digits.clone()),
            ([Token::Minus, Token::Number(digits, false)], _) => Self::Number(format!("-{digits}")),
            ([Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text)], _) => Self::Text(text.clone()),
            ([Token::Placeholder(name)], _) if name.starts_with('$') => Self::Parameter(name.clone()),
            _ => Self::Expression(Box::new(cell.expr()?)),
        })
    }

    /// Loads a column's default. A column without one defaults to null.
    pub(crate) fn of_default(default: Option<&str>) -> Result<Self, SqlError> {
        default.map_or(Ok(Self::Null), |text| Self::of(tokens::Source::in_grammar(text, Grammar::Stored)?.tokens()))
    }

    /// Returns the cell as an expression, in which `DEFAULT` is null.
    pub(crate) fn to_expr(&self) -> Expr {
        let number = |digits: &str| Expr::value(Value::Number(digits.to_owned(), false));
        match self {
            Self::Default | Self::Null => trees::null(),
            Self::Bool(value) => Expr::value(Value::Boolean(*value)),
            Self::Number(text) => match text.strip_prefix('-') {
                Some(digits) => Expr::UnaryOp { op: UnaryOperator::Minus, expr: Box::new(number(digits)) },
                None => number(text),
            },
            Self::Text(text) => trees::text(text),
            Self::Parameter(name) => Expr::value(Value::Placeholder(name.clone())),
            Self::Expression(expr) => expr.as_ref().clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::expression;

    fn parsed(sql: &str) -> Option<Result<Write, SqlError>> {
        parse(tokens::Source::new(sql).unwrap().tokens())
    }

    #[test]
    fn clauses_end_at_keywords_outside_their_expressions() {
        let sql =
            "UPDATE t x SET a = b IS DISTINCT FROM 'é''', (c, d) = (f(1, 2), DEFAULT) FROM u WHERE (x.k = 1) -- c";
        let Action::Update(_, change) = parsed(sql).unwrap().unwrap().action else { panic!("an update") };
        let values: Vec<_> = change.assignments.into_iter().map(|(_, value)| value).collect();
        assert_eq!(values, [Some("b IS DISTINCT FROM 'é'''"), Some("f(1, 2)"), None].map(|text| text.map(expression)));
        assert_eq!((change.from[0].to_string(), change.filter), ("u".to_owned(), Some(expression("(x.k = 1)").into())));
    }

    #[test]
    fn queries_are_not_writes_and_bad_writes_fail() {
        for sql in ["select 1 for update", "copy (select 1 from stdin) to stdout", "create view v as select 1"] {
            assert!(parsed(sql).is_none(), "{sql}");
        }
        for (sql, code) in [
            ("insert into t values (1), (1, 2)", "42601"),
            ("insert into t values (1) returning *", "0A000"),
            ("delete from t where a) or (b", "42601"),
            ("delete from t where", "42601"),
            ("delete from t using u order by 1", "42601"),
            ("delete from t using u union select 1", "42601"),
            ("update t set a = 1 where b limit 1", "42601"),
            ("delete from t x y", "42601"),
            ("create job j as select 1", "42601"),
            ("create job j as create job k as delete from players where true", "42601"),
            ("create job j with (fast = true) as delete from players where true", "42601"),
            ("create job j with (dry_run = 2) as delete from players where true", "22023"),
            ("create job j with (source = true, sources = 'gold') as delete from players where true", "22023"),
            ("create job 'a b' as delete from players where true", "42602"),
            ("cancel job j now", "42601"),
            ("wait for job", "42601"),
            ("create schema s authorization ann", "0A000"),
            ("create schema a.b", "42601"),
            ("drop schema s cascade restrict", "42601"),
            ("comment on column c is 'no table'", "42601"),
            ("comment on table t is 1", "42601"),
            ("create table t (a int check (a > 0))", "0A000"),
            ("create table t (a int, a text)", "42701"),
            ("create table t (a int primary key, b int primary key)", "42P16"),
        ] {
            assert_eq!(parsed(sql).unwrap().unwrap_err().code, code, "{sql}");
        }
    }
}
