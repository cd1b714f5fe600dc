//! The PostgreSQL dialect with bounded parsing time.
//!
//! sqlparser backtracks without memoizing, so some nested expressions take time that is exponential in their depth, and
//! parsing cannot be cancelled. Its PostgreSQL dialect even parses every function argument twice, in case it is an
//! argument name. This dialect requires such names to be identifiers, as DataFusion does, and counts the remaining
//! attempts against a budget.
//!
//! It also accepts some PostgreSQL syntax that sqlparser rejects or misreads: see [`tokens`], [`prefix`] and [`infix`].

mod tokens;

use std::{any::TypeId, cell::Cell, ops::ControlFlow};

use datafusion::sql::sqlparser::{
    ast::{BinaryOperator, Expr, UnaryOperator},
    dialect::{Dialect, PostgreSqlDialect, Precedence},
    keywords::Keyword,
    parser::{Parser, ParserError},
    tokenizer::{Token, TokenWithSpan},
};
use galoo_tokens::tokenize;

pub(crate) use self::tokens::GROUP_BY_DISTINCT;
use super::CHAIN_MAX;
use crate::{
    semantics::expression_syntax::{call, text},
    visit::visit_expressions,
};

/// A parser may start to parse this many expressions, plus [`ATTEMPTS_PER_BYTE`] for each byte of its text.
const ATTEMPTS_BASE: usize = 20_000;
const ATTEMPTS_PER_BYTE: usize = 8;

thread_local! {
    /// The budget of the parser that was created last on this thread. A parser borrows its dialect, so it cannot own
    /// one.
    static ATTEMPTS_LEFT: Cell<usize> = const { Cell::new(0) };
}

/// The rules by which a text is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grammar {
    /// For new statements: prefix operators have PostgreSQL's precedence. The tree has parentheses wherever that
    /// matters, so its formatted text means the same in both grammars.
    Current,
    /// For stored SQL, which must keep its results: `-2^2` is -4, and `~a + 1` is `(~a) + 1`.
    Stored,
    /// For new text that is stored as it was typed, and loaded as [`Self::Stored`]. A prefix operator that the two
    /// grammars read differently is an error.
    Common,
}

impl Grammar {
    /// Returns the grammar of an alert, a schedule or a saved query, which are stored as they were typed.
    pub fn of_saved(has_zoned_times: bool) -> Self {
        if has_zoned_times { Self::Current } else { Self::Stored }
    }

    /// Like [`Self::of_saved`], for checking a new text.
    pub fn of_new(has_zoned_times: bool) -> Self {
        if has_zoned_times { Self::Current } else { Self::Common }
    }
}

/// Creates a parser for the stored text `sql` that fails with [`ParserError::RecursionLimitExceeded`] instead of taking
/// very long. Use it at once, on this thread.
///
/// # Errors
/// The text cannot be tokenized.
pub fn parser(sql: &str) -> Result<Parser<'static>, ParserError> {
    parser_of(tokenize(sql)?, sql.len(), Grammar::Stored)
}

/// Like [`parser`], for the tokens of a text of `bytes`.
///
/// # Errors
/// The tokens have a clause that is not supported.
pub fn parser_of(tokens: Vec<TokenWithSpan>, bytes: usize, grammar: Grammar) -> Result<Parser<'static>, ParserError> {
    let dialect = match grammar {
        Grammar::Current => &Bounded(Some(Grammar::Current)),
        Grammar::Stored => &Bounded(Some(Grammar::Stored)),
        Grammar::Common => &Bounded(Some(Grammar::Common)),
    };
    Ok(with_budget(dialect, tokens::normalize(tokens)?, bytes))
}

/// Checks that sqlparser's own PostgreSQL dialect, which other libraries use, finishes in bounded time with the tokens of
/// a text of `bytes`.
///
/// # Errors
/// [`ParserError::RecursionLimitExceeded`] if it does not. Syntax errors are left to the other parser.
pub fn check_parse_time(tokens: Vec<TokenWithSpan>, bytes: usize) -> Result<(), ParserError> {
    let _ = with_budget(&Bounded(None), tokens, bytes).parse_statements();
    if ATTEMPTS_LEFT.get() == 0 { Err(ParserError::RecursionLimitExceeded) } else { Ok(()) }
}

fn with_budget(dialect: &'static Bounded, tokens: Vec<TokenWithSpan>, bytes: usize) -> Parser<'static> {
    ATTEMPTS_LEFT.set(ATTEMPTS_BASE + ATTEMPTS_PER_BYTE * bytes);
    Parser::new(dialect).with_tokens_with_locations(tokens)
}

/// Parses a prefix operator, and the column in `t.user`, which sqlparser reads as a call.
fn prefix(parser: &mut Parser<'_>, grammar: Grammar) -> Result<Option<Expr>, ParserError> {
    let operator = |token: &Token| match token {
        Token::Minus => Some(UnaryOperator::Minus),
        Token::Plus => Some(UnaryOperator::Plus),
        Token::Tilde => Some(UnaryOperator::BitwiseNot),
        Token::AtSign => Some(UnaryOperator::PGAbs),
        Token::PGSquareRoot => Some(UnaryOperator::PGSquareRoot),
        Token::PGCubeRoot => Some(UnaryOperator::PGCubeRoot),
        _ => None,
    };
    let next = &parser.peek_token_ref().token;
    if matches!(next, Token::Word(word) if word.keyword == Keyword::USER)
        && parser.get_current_token().token == Token::Period
    {
        return parser.parse_identifier().map(|name| Some(Expr::Identifier(name)));
    }
    let Some(op) = operator(next) else { return Ok(None) };
    parser.advance_token();

    // In PostgreSQL, a sign binds more tightly than `^`, and the other operators less tightly than `+`.
    let is_sign = matches!(op, UnaryOperator::Minus | UnaryOperator::Plus);
    let precedence = match (grammar, is_sign) {
        (Grammar::Current | Grammar::Common, true) => Precedence::Caret,
        (Grammar::Current | Grammar::Common, false) => Precedence::PgOther,
        (Grammar::Stored, true) => Precedence::MulDivModOp,
        (Grammar::Stored, false) => Precedence::PlusMinus,
    };
    // The formatter writes no space after the operator, and `--` would begin a comment.
    let has_second_operator = operator(&parser.peek_token_ref().token).is_some();
    let operand = parser.parse_subexpr(PostgreSqlDialect {}.prec_value(precedence))?;

    let nested_if = |is_nested: bool, expr: Expr| if is_nested { Expr::Nested(Box::new(expr)) } else { expr };
    let is_compound = grammar != Grammar::Stored && matches!(operand, Expr::BinaryOp { .. });
    let is_base = parser.peek_token_ref().token == Token::Caret;
    let is_product = matches!(
        operand,
        Expr::BinaryOp { op: BinaryOperator::Multiply | BinaryOperator::Divide | BinaryOperator::Modulo, .. }
    );
    if grammar == Grammar::Common && (is_base || (is_compound && !is_product)) {
        return Err(ParserError::ParserError(format!("use parentheses to show what the prefix {op} applies to")));
    }
    let applied = Expr::UnaryOp { op, expr: Box::new(nested_if(has_second_operator || is_compound, operand)) };
    Ok(Some(nested_if(is_base, applied)))
}

/// Parses `BETWEEN SYMMETRIC` and `IS JSON`, which sqlparser lacks, and `IS DISTINCT FROM`, whose right operand it
/// extends over `AND` and `OR`. Returns `None` for any other operator.
fn infix(parser: &mut Parser<'_>, left: &Expr) -> Result<Option<Expr>, ParserError> {
    use Keyword::{AND, BETWEEN, DISTINCT, FROM, IS, JSON, NOT, SYMMETRIC};

    let operand = |parser: &mut Parser<'_>, precedence: Precedence| {
        parser.parse_subexpr(PostgreSqlDialect {}.prec_value(precedence)).map(Box::new)
    };
    if parser.parse_keywords(&[IS, DISTINCT, FROM]) {
        return Ok(Some(Expr::IsDistinctFrom(copy(left)?, operand(parser, Precedence::Is)?)));
    }
    if parser.parse_keywords(&[IS, NOT, DISTINCT, FROM]) {
        return Ok(Some(Expr::IsNotDistinctFrom(copy(left)?, operand(parser, Precedence::Is)?)));
    }
    let negate = |expr: Expr| Expr::Nested(Box::new(Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(expr) }));
    let is_not_json = parser.parse_keywords(&[IS, NOT, JSON]);
    if is_not_json || parser.parse_keywords(&[IS, JSON]) {
        let next = parser.peek_token().token.to_string().to_lowercase();
        let is_form = ["value", "scalar", "object", "array"].contains(&next.as_str());
        if is_form {
            parser.advance_token();
        }
        let test = call("is_json", [*copy(left)?, text(if is_form { next } else { "value".to_owned() })]);
        return Ok(Some(if is_not_json { negate(test) } else { test }));
    }
    let is_negated = parser.parse_keywords(&[NOT, BETWEEN, SYMMETRIC]);
    if !is_negated && !parser.parse_keywords(&[BETWEEN, SYMMETRIC]) {
        return Ok(None);
    }
    let low = operand(parser, Precedence::Between)?;
    parser.expect_keyword_is(AND)?;
    let high = operand(parser, Precedence::Between)?;
    let forward = Expr::Between { expr: copy(left)?, negated: false, low: copy(&low)?, high: copy(&high)? };
    let backward = Expr::Between { expr: copy(left)?, negated: false, low: high, high: low };
    let either = Expr::BinaryOp { left: Box::new(forward), op: BinaryOperator::Or, right: Box::new(backward) };
    let either = Expr::Nested(Box::new(either));
    Ok(Some(if is_negated { negate(either) } else { either }))
}

/// Clones an operand that is shallow enough, at the cost of one attempt for each of its bytes.
fn copy(expr: &Expr) -> Result<Box<Expr>, ParserError> {
    let mut nodes = 0;
    let counted = visit_expressions(expr, |_| {
        nodes += 1;
        if nodes > CHAIN_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    let cost = if counted.is_break() { usize::MAX } else { expr.to_string().len() };
    ATTEMPTS_LEFT.set(ATTEMPTS_LEFT.get().saturating_sub(cost));
    if ATTEMPTS_LEFT.get() == 0 { Err(ParserError::RecursionLimitExceeded) } else { Ok(Box::new(expr.clone())) }
}

/// Without a grammar, it parses exactly as sqlparser's own dialect does.
#[derive(Debug)]
struct Bounded(Option<Grammar>);

macro_rules! as_postgres {
    ($($feature:ident)*) => {
        $(fn $feature(&self) -> bool {
            PostgreSqlDialect {}.$feature()
        })*
    };
}

// This forwards every method that `PostgreSqlDialect` overrides. Compare the two after upgrading sqlparser.
impl Dialect for Bounded {
    fn dialect(&self) -> TypeId {
        PostgreSqlDialect {}.dialect()
    }

    fn parse_prefix(&self, parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
        ATTEMPTS_LEFT.set(ATTEMPTS_LEFT.get().saturating_sub(1));
        if ATTEMPTS_LEFT.get() == 0 {
            return Some(Err(ParserError::RecursionLimitExceeded));
        }
        prefix(parser, self.0?).transpose()
    }

    fn parse_infix(&self, parser: &mut Parser, left: &Expr, _: u8) -> Option<Result<Expr, ParserError>> {
        self.0.and_then(|_| infix(parser, left).transpose())
    }

    fn supports_named_fn_args_with_expr_name(&self) -> bool {
        self.0.is_none()
    }

    fn identifier_quote_style(&self, identifier: &str) -> Option<char> {
        PostgreSqlDialect {}.identifier_quote_style(identifier)
    }

    fn is_delimited_identifier_start(&self, ch: char) -> bool {
        PostgreSqlDialect {}.is_delimited_identifier_start(ch)
    }

    fn is_identifier_start(&self, ch: char) -> bool {
        PostgreSqlDialect {}.is_identifier_start(ch)
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        PostgreSqlDialect {}.is_identifier_part(ch)
    }

    fn is_reserved_for_identifier(&self, kw: Keyword) -> bool {
        PostgreSqlDialect {}.is_reserved_for_identifier(kw)
    }

    fn is_custom_operator_part(&self, ch: char) -> bool {
        PostgreSqlDialect {}.is_custom_operator_part(ch)
    }

    fn get_next_precedence(&self, parser: &Parser) -> Option<Result<u8, ParserError>> {
        PostgreSqlDialect {}.get_next_precedence(parser)
    }

    fn prec_value(&self, prec: Precedence) -> u8 {
        PostgreSqlDialect {}.prec_value(prec)
    }

    as_postgres! {
        supports_unicode_string_literal supports_filter_during_aggregation supports_group_by_expr allow_extract_custom
        allow_extract_single_quotes supports_create_index_with_clause supports_explain_with_utility_options
        supports_listen_notify supports_factorial_operator supports_bitwise_shift_operators supports_comment_on
        supports_load_extension supports_named_fn_args_with_colon_operator supports_empty_projections
        supports_nested_comments supports_string_escape_constant supports_numeric_literal_underscores
        supports_array_typedef_with_brackets supports_geometric_types supports_set_names
        supports_alter_column_type_using supports_notnull_operator supports_interval_options
        supports_insert_table_alias supports_create_table_like_parenthesized supports_select_wildcard_with_alias
        supports_comma_separated_trim supports_xml_expressions supports_comment_optimizer_hint
    }
}
