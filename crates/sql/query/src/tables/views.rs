//! `CREATE VIEW` and `DROP VIEW`. A view is a named query that is planned again each time it is read.

mod references;

use std::{collections::HashSet, ops::ControlFlow};

use datafusion::{
    prelude::SessionContext,
    sql::sqlparser::{
        ast::{
            CreateView, Expr, ObjectName, ObjectType, Query, SelectItem, SetExpr, Statement as Parsed, TableFactor,
            Visitor,
        },
        parser::Parser,
    },
};
use galoo_proto::{entity::STATE_CELLS_TABLE, meta::ViewDefinition};

pub use self::references::{for_each_table, with_renamed_table};
pub(crate) use self::references::{is_in_game, table};
use crate::{
    assumed_types::{self, Purpose},
    dialect::syntax::{self, spelled, text_of},
    limits,
    rollup::define::{self, DefineError},
    schemas, semantics,
    tables::game::OWN_TABLES,
    visit::visit_tree,
};

/// A statement about views.
#[derive(Clone, Debug, PartialEq)]
pub enum Statement {
    /// `CREATE [OR REPLACE] VIEW [IF NOT EXISTS] name [(column, ...)] AS SELECT ...`
    Create {
        /// The view.
        view: NewView,
        /// Whether to replace an existing view of the same name.
        replace: bool,
        /// Whether to succeed if the view already exists.
        if_not_exists: bool,
    },
    /// `DROP VIEW [IF EXISTS] name, ... [CASCADE | RESTRICT]`
    Drop {
        /// The views' stored names.
        names: Vec<String>,
        /// Whether to succeed if a view does not exist.
        if_exists: bool,
        /// Whether to drop the dependent views too.
        cascade: bool,
    },
}

/// A parsed view definition that has not been planned yet.
#[derive(Clone, Debug, PartialEq)]
pub struct NewView {
    /// The view's stored name, which includes its [schema](schemas).
    pub name: String,
    /// Explicit names for the leading columns. The other columns keep the query's names.
    pub columns: Vec<String>,
    /// The view's query.
    pub query: Box<Query>,
}

/// Checks the stored name of a view. In `public`, the rules for the names of rollups apply, because they share it.
///
/// # Errors
/// The name is invalid.
pub fn check_name(stored: &str) -> Result<(), DefineError> {
    match stored.split_once('.') {
        Some((_, name)) if schemas::is_valid_name(name) => Ok(()),
        _ => define::check_name(stored),
    }
}

/// Returns the default column names of a query. As in PostgreSQL, an unaliased function call is named after the
/// function.
fn column_names(query: &Query, fields: &[&str]) -> Vec<String> {
    let items = match query.body.as_ref() {
        SetExpr::Select(select) if select.projection.len() == fields.len() => select.projection.as_slice(),
        _ => &[],
    };
    let own = |index: usize| match items.get(index) {
        Some(SelectItem::UnnamedExpr(Expr::Function(function))) => function.name.0.last()?.as_ident().map(spelled),
        _ => None,
    };
    fields.iter().enumerate().map(|(index, field)| own(index).unwrap_or_else(|| (*field).to_owned())).collect()
}

impl Statement {
    /// Parses a statement. Returns `None` if it is about another kind of object.
    #[cfg(test)]
    pub(crate) fn parse(sql: &str) -> Result<Option<Self>, DefineError> {
        Ok(if let Some(crate::Ddl::View(statement, _)) = crate::Ddl::parse(sql)? { Some(statement) } else { None })
    }

    /// Reads `CREATE VIEW` or `DROP VIEW`. Also returns the views' names as they are written.
    pub(super) fn read(parser: &mut Parser<'_>) -> Result<(Self, Vec<ObjectName>), DefineError> {
        let parsed = parser.parse_statement()?;
        limits::check_syntax(&parsed)?;
        let named = |name: &ObjectName| {
            // A period would be taken for the end of a schema's name.
            let has_period = name.0.iter().filter_map(|part| part.as_ident()).any(|part| part.value.contains('.'));
            table(name).filter(|_| !has_period).ok_or_else(|| DefineError::Name(name.to_string()))
        };
        match parsed {
            Parsed::CreateView(CreateView { materialized: true, .. }) => Err(DefineError::View(
                "materialized views are not supported; use CREATE ROLLUP to maintain aggregates incrementally".into(),
            )),
            Parsed::CreateView(CreateView { temporary: true, .. }) => {
                Err(DefineError::View("temporary views are not supported; use WITH in the query".into()))
            }
            Parsed::CreateView(CreateView { name, columns, query, or_replace: replace, if_not_exists, .. }) => {
                let columns = columns.iter().map(|column| spelled(&column.name)).collect();
                let view = NewView { name: named(&name)?, columns, query };
                Ok((Self::Create { view, replace, if_not_exists }, vec![name]))
            }
            Parsed::Drop { object_type: ObjectType::View, if_exists, names: written, cascade, .. } => {
                let names = written.iter().map(named).collect::<Result<_, _>>()?;
                Ok((Self::Drop { names, if_exists, cascade }, written))
            }
            other => Err(DefineError::Syntax(format!("expected CREATE VIEW or DROP VIEW, found {other}"))),
        }
    }
}

/// Plans a view's query against the game of `context` and builds the view's definition.
///
/// `context` keeps the [`assumed_types`] of the view, so it must not be used for other statements.
///
/// # Errors
/// The name, the query or the column names are invalid.
pub async fn plan(context: &SessionContext, new: &NewView) -> Result<ViewDefinition, DefineError> {
    let NewView { name, columns, query } = new;
    check_name(name)?;
    let game = context.catalog_names().pop().unwrap_or_default();
    let mut query = query.clone();
    let mut reads = references::localize(&mut query, &game)?;
    reads.retain(|name| !OWN_TABLES.contains(&name.as_str()));
    if reads.iter().any(|name| name == STATE_CELLS_TABLE)
        && context.table_provider(STATE_CELLS_TABLE).await?.downcast_ref::<crate::StateTable>().is_some()
    {
        reads.retain(|name| name != STATE_CELLS_TABLE);
    }
    let text = text_of(&query);
    let plan = semantics::unmarked(assumed_types::plan_text(&context.state(), &text, Purpose::NewQuery).await?);
    limits::check_plan(&plan)?;
    let fields: Vec<&str> = plan.schema().fields().iter().map(|field| field.name().as_str()).collect();
    if columns.len() > fields.len() {
        let (named, found) = (columns.len(), fields.len());
        return Err(DefineError::View(format!("it specifies {named} column names, but its query has {found} columns")));
    }
    let mut names = column_names(&query, &fields);
    names[..columns.len()].clone_from_slice(columns);
    let mut seen = HashSet::new();
    if let Some(again) = names.iter().find(|name| !seen.insert(name.as_str())) {
        return Err(DefineError::View(format!("column {again:?} specified more than once; rename one with AS")));
    }
    let query_text = if names == fields {
        text
    } else {
        let quoted = |name: &String| format!("\"{}\"", name.replace('"', "\"\""));
        let names: Vec<_> = names.iter().map(quoted).collect();
        let alias = if name.contains('.') { "renamed_columns" } else { name.as_str() };
        format!("SELECT * FROM ({text}) AS {alias} ({})", names.join(", "))
    };
    let has_zoned_times = crate::QuerySettings::has_zoned_times(&context.state());
    Ok(ViewDefinition { name: name.clone(), query: query_text, reads, is_metric: false, has_zoned_times })
}

/// Rejects the replacement of the view `name` if a direct or indirect dependent view would no longer plan. `context`
/// and `views` already have the new definition.
///
/// # Errors
/// A dependent view is invalid.
pub async fn check_readers(context: &SessionContext, views: &[ViewDefinition], name: &str) -> Result<(), DefineError> {
    let public = context.state().schema_for_ref("events")?;
    let mut changed = vec![name.to_owned()];
    while let Some(read) = changed.pop() {
        for reader in views {
            if reader.name == name || !reader.reads.contains(&read) {
                continue;
            }
            if let Err(error) = public.table(&reader.name).await {
                let message = format!("dependent view {:?} would become invalid: {error}", reader.name);
                return Err(DefineError::View(message));
            }
            changed.push(reader.name.clone());
        }
    }
    Ok(())
}

/// Returns whether adding the columns `added` to a table that the view reads could change or break the view. That is
/// the case if the view selects `*`, or uses one of these names without a table qualifier.
pub fn is_changed_by(view: &ViewDefinition, added: &[&str]) -> Result<bool, DefineError> {
    struct Changed<'a>(&'a [&'a str]);

    impl Visitor for Changed<'_> {
        type Break = ();

        fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
            if has_wildcard(&query.body) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        }

        fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
            match expr {
                Expr::Identifier(name) if self.0.contains(&spelled(name).as_str()) => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            }
        }
    }

    fn has_wildcard(body: &SetExpr) -> bool {
        match body {
            SetExpr::Select(select) => {
                let relations = select.from.iter().flat_map(|from| {
                    std::iter::once(&from.relation).chain(from.joins.iter().map(|join| &join.relation))
                });
                let is_all =
                    |item: &SelectItem| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..));
                select.projection.iter().any(is_all)
                    && relations.into_iter().any(|relation| !matches!(relation, TableFactor::Derived { .. }))
            }
            SetExpr::SetOperation { left, right, .. } => has_wildcard(left) || has_wildcard(right),
            // The visitor reaches nested queries on its own.
            _ => false,
        }
    }

    let query = syntax::parser(&view.query)?.parse_query()?;
    Ok(visit_tree(&query, &mut Changed(added)).is_break())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{fixture::Fixture, rollup::define::DefineError};

    #[test]
    fn statements_are_classified_and_parsed() {
        let parse = |sql: &str| Statement::parse(sql).expect("parses");
        let Some(Statement::Create { view: NewView { name, columns, query }, replace, if_not_exists }) =
            parse("create or replace view public.Days (A, \"B\") as select 1, 2")
        else {
            panic!("no CREATE")
        };
        assert_eq!((name.as_str(), replace, if_not_exists), ("days", true, false));
        assert_eq!((columns, query.to_string()), (vec!["a".to_owned(), "B".to_owned()], "SELECT 1, 2".to_owned()));
        assert!(matches!(
            parse("CREATE VIEW IF NOT EXISTS x AS SELECT 1"),
            Some(Statement::Create { if_not_exists: true, .. })
        ));
        let names = vec!["a".to_owned(), "b".to_owned()];
        assert_eq!(parse("DROP VIEW IF EXISTS a, B"), Some(Statement::Drop { names, if_exists: true, cascade: false }));
        let qualified = parse("DROP VIEW g.s.\"A\" CASCADE");
        assert_eq!(qualified, Some(Statement::Drop { names: vec!["s.A".to_owned()], if_exists: false, cascade: true }));
        assert!(matches!(Statement::parse("DROP VIEW \"s.a\""), Err(DefineError::Name(_))));
        for other in ["CREATE TABLE view (a int)", "DROP TABLE view", "CREATE ROLLUP view AS SELECT 1", "SELECT 1"] {
            assert_eq!(parse(other), None, "{other}");
        }
        for sql in ["CREATE VIEW x", "CREATE VIEW x AS SELECT 1 2 3", "DROP VIEW", "CREATE VIEW AS SELECT 1"] {
            assert!(matches!(Statement::parse(sql), Err(DefineError::Syntax(_))), "{sql}");
        }
        for sql in ["CREATE MATERIALIZED VIEW x AS SELECT 1", "CREATE TEMP VIEW x AS SELECT 1"] {
            assert!(matches!(Statement::parse(sql), Err(DefineError::View(_))), "{sql}");
        }
        assert!(matches!(Statement::parse("CREATE VIEW galoo.x AS SELECT 1"), Err(DefineError::Name(_))));
    }

    fn new(sql: &str) -> NewView {
        match Statement::parse(sql).expect("parses") {
            Some(Statement::Create { view, .. }) => view,
            other => panic!("{other:?} creates none"),
        }
    }

    /// A view returns the rows of its query, including through other views, under its declared column names.
    #[tokio::test]
    async fn a_view_equals_its_query() {
        let mut world = Fixture::new();
        world
            .define(
                1,
                "hours",
                "SELECT time_bucket('1 hour', event_time) AS hour, count(*) AS n FROM events GROUP BY 1",
            )
            .await
            .expect("defined");
        let first = "SELECT event_type, count(*), sum(price) FROM events WHERE price > 5 GROUP BY event_type";
        let view = world.create_view(&new(&format!("CREATE VIEW kinds AS {first}"))).await.expect("a view");
        assert!(view.reads.is_empty(), "{view:?}");
        let named = first.replace("count(*), sum(price)", "count(*) AS count, sum(price) AS sum");
        assert_eq!(world.rows("SELECT event_type, count, sum FROM kinds").await, world.rows(&named).await);
        let second =
            "CREATE VIEW both (kind, of_kind) AS SELECT k.event_type, k.count, h.n FROM kinds k, hours h, public.kinds";
        let view = world.create_view(&new(second)).await.expect("a view");
        assert_eq!(view.reads, ["kinds", "hours", "kinds"]);
        let of = |query: &str| ViewDefinition { query: query.to_owned(), ..ViewDefinition::default() };
        for (query, is_changed) in [
            ("SELECT * FROM hours", true),
            ("SELECT * FROM (hours h JOIN kinds k ON h.n = k.count)", true),
            ("SELECT h.n, revenue FROM hours h, sales", true),
            ("SELECT h.n, sales.revenue FROM hours h, sales", false),
            ("SELECT a FROM (SELECT h.* FROM hours AS h) AS x UNION ALL SELECT 1", true),
            ("SELECT n, count(*) FROM hours GROUP BY 1", false),
            ("SELECT * FROM (SELECT n FROM hours) AS x (m)", false),
        ] {
            assert_eq!(is_changed_by(&of(query), &["revenue"]).expect("parses"), is_changed, "{query}");
        }
        assert!(world.rows("SELECT kind, of_kind, n FROM both WHERE kind = 'buy'").await.len() > 1);
        let own = new("CREATE VIEW again AS WITH hours AS (SELECT 1 AS \"a (b)\") SELECT * FROM hours");
        assert!(world.create_view(&own).await.expect("a view").reads.is_empty());
        assert_eq!(world.rows("SELECT \"a (b)\" FROM again").await.len(), 1);
        for (sql, reason) in [
            ("CREATE VIEW events AS SELECT 1 AS a", "must be"),
            ("CREATE VIEW x AS SELECT nothing FROM state", "nothing"),
            ("CREATE VIEW x AS SELECT count(*), count(price) FROM events", "column \"count\" specified more than once"),
            ("CREATE VIEW x (a, b) AS SELECT 1 AS c", "specifies 2 column names"),
            ("CREATE VIEW x AS SELECT * FROM other.public.hours", "it reads other.public.hours"),
        ] {
            let refused = world.create_view(&new(sql)).await.expect_err(sql).to_string();
            assert!(refused.contains(reason), "{sql}: {refused}");
        }
    }
}
