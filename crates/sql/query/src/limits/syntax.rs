//! Limits on a statement's tokens and on its syntax tree.

use std::{collections::HashMap, ops::ControlFlow, ptr};

use datafusion::{
    error::{DataFusionError, Result},
    sql::sqlparser::{
        ast::{ArrayElemTypeDef, BinaryOperator, DataType, Expr, ObjectName, Query, Select, TableFactor, Visitor},
        keywords::Keyword,
        tokenizer::Token,
    },
};

use super::{CHAIN_MAX, at_most};
use crate::{
    dialect::syntax::spelled,
    visit::{SyntaxNode, visit_expressions, visit_tree},
};

/// Maximum number of tokens. Each takes up to a kilobyte in the copies of the syntax tree and the plan.
const TOKENS_MAX: usize = 1_000_000;
/// Maximum of the depth bound that is computed from tokens. A tree this deep can be dropped, but not cloned.
const DEPTH_BOUND_MAX: usize = 50_000;
/// Maximum nesting of everything other than binary operators, such as brackets, casts and subscripts.
const NESTING_MAX: usize = 128;
/// Maximum number of set operations, of joins, of `WITH` queries and of window function calls. Each can add a level to
/// the plan.
const PLAN_LEVELS_MAX: usize = 1_000;
/// Maximum number of `AND` and `OR` operators. The optimizer can combine them into one chain.
const BOOLEAN_OPERATORS_MAX: usize = 16_384;
/// Maximum number of `SELECT`s and tables, where each use of a `WITH` query counts as a copy of it.
const RELATIONS_MAX: usize = 5_000;
/// Maximum number of tables in one `FROM` clause.
const FROM_TABLES_MAX: usize = 250;
/// Maximum number of items in one select list.
const SELECT_ITEMS_MAX: usize = 4_096;
/// Maximum number of elements of a `CUBE`, as in PostgreSQL. Each doubles the number of grouping sets.
const CUBE_ELEMENTS_MAX: usize = 12;
/// Maximum number of elements of a `ROLLUP`.
const ROLLUP_ELEMENTS_MAX: usize = 64;
/// Maximum number of elements of a fixed-size array type such as `int[3]`. Even its null allocates all of them.
const FIXED_ELEMENTS_MAX: usize = 4_096;
/// Maximum number of calls in the arguments of a table function. The planner evaluates them without a shared budget.
const TABLE_FUNCTION_CALLS_MAX: usize = 16;

/// The tokens between a pair of brackets, or of the whole statement.
#[derive(Default)]
struct Group {
    /// The operators and keywords since the last comma.
    operators: usize,
    /// The highest bound of a nested group since the last comma.
    nested: usize,
    /// The highest bound of the items before the last comma.
    earlier: usize,
    /// The length of the current run of subscripts, as in `a[1][2]`.
    subscripts: usize,
}

impl Group {
    fn bound(&self) -> usize {
        self.earlier.max(self.operators + self.nested)
    }
}

/// Checks that a statement is safe to parse. `tokens` must not include whitespace. Uses no recursion.
///
/// # Errors
/// The statement exceeds a limit.
pub fn check_tokens(tokens: &[Token]) -> Result<()> {
    at_most(depth_bound(tokens)?, DEPTH_BOUND_MAX, "operators and keywords in one expression")
}

/// Returns whether the tokens alone show that a statement's syntax tree is safe to clone and print.
pub fn is_shallow(tokens: &[Token]) -> bool {
    depth_bound(tokens).is_ok_and(|bound| bound <= CHAIN_MAX)
}

/// Returns an upper bound of the depth of a statement's expressions. Every level needs an operator, a keyword or a
/// bracket, and only set operations and joins, which have their own limits, nest across commas.
fn depth_bound(tokens: &[Token]) -> Result<usize> {
    at_most(tokens.len(), TOKENS_MAX, "tokens")?;
    let keyword = |token: &Token| match token {
        Token::Word(word) => word.keyword,
        _ => Keyword::NoKeyword,
    };
    let (mut group, mut outer) = (Group::default(), Vec::<Group>::new());
    let mut set_operations = 0;
    let mut joins = 0;
    let mut prefixes = 0;
    let mut previous = &Token::EOF;
    for token in tokens {
        match (keyword(previous), keyword(token)) {
            (_, Keyword::UNION | Keyword::INTERSECT | Keyword::EXCEPT | Keyword::MINUS) => set_operations += 1,
            (_, Keyword::JOIN) => joins += 1,
            // The parser's own recursion limit misses `INTERVAL INTERVAL ...` and `ARRAY<ARRAY<...`.
            (Keyword::INTERVAL, Keyword::INTERVAL) => prefixes += 1,
            (Keyword::ARRAY, _) if *token == Token::Lt => prefixes += 1,
            _ => {}
        }
        match token {
            Token::LParen | Token::LBracket | Token::LBrace => {
                group.subscripts = if *previous == Token::RBracket { group.subscripts + 1 } else { 1 };
                at_most(group.subscripts, NESTING_MAX, "subscripts or array dimensions in a row")?;
                outer.push(std::mem::take(&mut group));
                at_most(outer.len(), NESTING_MAX, "levels of brackets")?;
            }
            Token::RParen | Token::RBracket | Token::RBrace => {
                if let Some(parent) = outer.pop() {
                    group = Group { nested: parent.nested.max(group.bound() + 1), ..parent };
                }
            }
            Token::Comma => group = Group { earlier: group.bound(), ..Group::default() },
            Token::Number(..) | Token::SingleQuotedString(_) | Token::Placeholder(_) => {}
            Token::Word(word) if matches!(word.keyword, Keyword::NoKeyword | Keyword::WHEN | Keyword::THEN) => {}
            _ => group.operators += 1,
        }
        previous = token;
    }
    at_most(set_operations, PLAN_LEVELS_MAX, "UNION, INTERSECT and EXCEPT operators")?;
    at_most(joins, PLAN_LEVELS_MAX, "joins")?;
    at_most(prefixes, NESTING_MAX, "nested types or intervals")?;
    // The parser builds the contents of unclosed brackets before it reports them.
    Ok(group.bound() + outer.iter().map(Group::bound).sum::<usize>())
}

/// Checks that a syntax tree, whose tokens have passed [`check_tokens`], is safe to clone, print and plan. The check
/// stops at the first level that exceeds a limit.
///
/// # Errors
/// The statement exceeds a limit.
pub fn check_syntax(tree: &impl SyntaxNode) -> Result<()> {
    visit_tree(tree, &mut Counts::default()).break_value().map_or(Ok(()), Err)
}

#[derive(Default)]
struct Counts {
    /// The binary operators above the current node.
    chain: usize,
    /// The other expressions and the tables above the current node.
    nesting: usize,
    boolean_operators: usize,
    windows: usize,
    relations: usize,
    /// The value of `relations` at the start of each enclosing query.
    relations_before: Vec<usize>,
    /// The names of the `WITH` queries, by the address of the query.
    with_names: HashMap<usize, String>,
    /// The number of relations to which each `WITH` query expands.
    with_relations: HashMap<String, usize>,
}

impl Counts {
    fn add_relations(&mut self, count: usize) -> Result<()> {
        self.relations += count;
        at_most(self.relations, RELATIONS_MAX, "SELECTs and tables after WITH queries are expanded")
    }

    fn enter_select(&mut self, select: &Select) -> Result<()> {
        let tables = select.from.iter().map(|from| 1 + from.joins.len()).sum();
        at_most(tables, FROM_TABLES_MAX, "tables in one FROM clause")?;
        at_most(select.projection.len(), SELECT_ITEMS_MAX, "items in one select list")?;
        self.add_relations(1)
    }

    fn enter_table(&mut self) -> Result<()> {
        self.nesting += 1;
        at_most(self.nesting, NESTING_MAX, "levels of nesting")?;
        self.add_relations(1)
    }

    fn enter_expr(&mut self, expr: &Expr) -> Result<()> {
        if let Expr::BinaryOp { op, .. } = expr {
            self.chain += 1;
            self.boolean_operators += usize::from(matches!(op, BinaryOperator::And | BinaryOperator::Or));
            at_most(self.boolean_operators, BOOLEAN_OPERATORS_MAX, "AND and OR operators")?;
            return at_most(self.chain, CHAIN_MAX, "operators in one chain");
        }
        self.nesting += 1;
        // These are lists in the syntax tree, but nested calls in the plan.
        let steps = match expr {
            Expr::CompoundIdentifier(parts) => parts.len(),
            Expr::CompoundFieldAccess { access_chain, .. } => access_chain.len(),
            _ => 0,
        };
        at_most(self.nesting + steps, NESTING_MAX, "levels of nesting")?;
        match expr {
            // The optimizer can turn the conditions into an OR chain.
            Expr::Case { operand: None, conditions, .. } => {
                at_most(conditions.len(), CHAIN_MAX, "conditions in a CASE")
            }
            Expr::Cube(sets) => at_most(sets.iter().map(Vec::len).sum(), CUBE_ELEMENTS_MAX, "elements in a CUBE"),
            Expr::Rollup(sets) => at_most(sets.iter().map(Vec::len).sum(), ROLLUP_ELEMENTS_MAX, "elements in a ROLLUP"),
            Expr::Cast { data_type, .. } => check_fixed_size(data_type),
            Expr::TypedString(typed) => check_fixed_size(&typed.data_type),
            Expr::Function(function) if function.over.is_some() => {
                self.windows += 1;
                at_most(self.windows, PLAN_LEVELS_MAX, "window function calls")
            }
            _ => Ok(()),
        }
    }
}

fn check_fixed_size(mut data_type: &DataType) -> Result<()> {
    let mut elements = 1_usize;
    loop {
        data_type = match data_type {
            DataType::Array(ArrayElemTypeDef::AngleBracket(inner)) => inner.as_ref(),
            DataType::Array(ArrayElemTypeDef::SquareBracket(inner, size)) => {
                elements = elements.saturating_mul(usize::try_from(size.unwrap_or(1).max(1)).unwrap_or(usize::MAX));
                inner.as_ref()
            }
            _ => return at_most(elements, FIXED_ELEMENTS_MAX, "elements in a fixed-size array type"),
        };
    }
}

fn check_table_function(table: &TableFactor) -> Result<()> {
    if !matches!(table, TableFactor::Table { args: Some(_), .. } | TableFactor::Function { .. }) {
        return Ok(());
    }
    // The planner does not evaluate the arguments of these functions, which expand into subqueries.
    if matches!(table, TableFactor::Table { name, .. } if crate::analytics::analysis::Kind::of_table(name).is_some()) {
        return Ok(());
    }
    let mut calls = 0;
    let _ = visit_expressions(table, |expr| {
        calls += usize::from(matches!(expr, Expr::Function(_)));
        ControlFlow::<()>::Continue(())
    });
    at_most(calls, TABLE_FUNCTION_CALLS_MAX, "function calls in the arguments of a table function")
}

fn flow(checked: Result<()>) -> ControlFlow<DataFusionError> {
    checked.map_or_else(ControlFlow::Break, ControlFlow::Continue)
}

impl Visitor for Counts {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<Self::Break> {
        self.relations_before.push(self.relations);
        for with in query.with.iter().flat_map(|with| &with.cte_tables) {
            self.with_names.insert(ptr::from_ref::<Query>(&with.query).addr(), spelled(&with.alias.name));
        }
        flow(at_most(self.with_names.len(), PLAN_LEVELS_MAX, "WITH queries"))
    }

    fn post_visit_query(&mut self, query: &Query) -> ControlFlow<Self::Break> {
        let before = self.relations_before.pop().unwrap_or(0);
        if let Some(name) = self.with_names.get(&ptr::from_ref(query).addr()) {
            // A `WITH` query counts where it is used. Scopes are not tracked, so a reused name has its largest size.
            let relations = self.with_relations.entry(name.clone()).or_default();
            *relations = (*relations).max(self.relations - before);
            self.relations = before;
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<Self::Break> {
        flow(self.enter_select(select))
    }

    fn pre_visit_relation(&mut self, relation: &ObjectName) -> ControlFlow<Self::Break> {
        let name = relation.0.last().and_then(|part| part.as_ident()).map(spelled);
        let expanded = name.and_then(|name| self.with_relations.get(&name).copied());
        flow(self.add_relations(expanded.unwrap_or(0)))
    }

    fn pre_visit_table_factor(&mut self, _: &TableFactor) -> ControlFlow<Self::Break> {
        flow(self.enter_table())
    }

    fn post_visit_table_factor(&mut self, table: &TableFactor) -> ControlFlow<Self::Break> {
        self.nesting -= 1;
        flow(check_table_function(table))
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<Self::Break> {
        flow(self.enter_expr(expr))
    }

    fn post_visit_expr(&mut self, expr: &Expr) -> ControlFlow<Self::Break> {
        match expr {
            Expr::BinaryOp { .. } => self.chain -= 1,
            _ => self.nesting -= 1,
        }
        ControlFlow::Continue(())
    }
}
