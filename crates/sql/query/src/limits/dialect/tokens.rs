//! Replaces PostgreSQL syntax that sqlparser cannot parse by equivalent tokens.

use std::collections::HashMap;

use datafusion::sql::sqlparser::{
    keywords::RESERVED_FOR_TABLE_ALIAS,
    parser::ParserError,
    tokenizer::{Token, TokenWithSpan},
};

/// `GROUP BY DISTINCT` is parsed as a first group key that calls this function.
pub(crate) const GROUP_BY_DISTINCT: &str = "group_by.distinct";

/// The words that can follow a complete `GROUP BY` or `TABLE t`.
const CLAUSES: [&str; 12] =
    ["having", "window", "qualify", "order", "limit", "offset", "fetch", "union", "intersect", "except", "for", "with"];

/// The tokens of a statement without whitespace, with their positions among all tokens.
struct Significant<'a>(Vec<(usize, &'a Token)>);

impl Significant<'_> {
    fn token(&self, at: usize) -> &Token {
        static END: Token = Token::EOF;
        self.0.get(at).map_or(&END, |entry| entry.1)
    }

    /// Whether a token is one of the unquoted `words`.
    fn is(&self, at: usize, words: &[&str]) -> bool {
        matches!(self.token(at), Token::Word(word)
            if word.quote_style.is_none() && words.iter().any(|candidate| word.value.eq_ignore_ascii_case(candidate)))
    }

    fn ends_clause(&self, at: usize) -> bool {
        matches!(self.token(at), Token::EOF | Token::SemiColon | Token::RParen) || self.is(at, &CLAUSES)
    }

    /// Whether the word `TABLE` at this position is short for `SELECT * FROM`. It can also be the name of a property.
    fn is_table_query(&self, at: usize) -> bool {
        let before = at.wrapping_sub(1);
        let starts_query = matches!(self.token(before), Token::EOF | Token::SemiColon | Token::LParen | Token::RParen)
            || self.is(before, &["union", "intersect", "except", "all", "explain", "as"]);
        let is_complete = self.ends_clause(at + 2) || *self.token(at + 2) == Token::Period;
        starts_query && (self.is(at + 1, &["only"]) || (self.is_table_name(at + 1) && is_complete))
    }

    fn is_table_name(&self, at: usize) -> bool {
        matches!(self.token(at), Token::Word(word) if !RESERVED_FOR_TABLE_ALIAS.contains(&word.keyword))
            && !self.is(at, &["and", "or", "as"])
    }
}

pub(super) fn normalize(tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>, ParserError> {
    let mut replacements = replacements(&tokens)?;
    if replacements.is_empty() {
        return Ok(tokens);
    }
    let mut normalized = Vec::with_capacity(tokens.len());
    for (index, token) in tokens.into_iter().enumerate() {
        match replacements.remove(&index) {
            Some(others) => normalized.extend(others.into_iter().map(|other| TokenWithSpan::new(other, token.span))),
            None => normalized.push(token),
        }
    }
    Ok(normalized)
}

/// Returns the tokens that take the place of a token, by its position.
fn replacements(tokens: &[TokenWithSpan]) -> Result<HashMap<usize, Vec<Token>>, ParserError> {
    let all = tokens.iter().map(|token| &token.token).enumerate();
    let text = Significant(all.filter(|(_, token)| !matches!(token, Token::Whitespace(_))).collect());
    let mut replacements = HashMap::new();
    let mut replace = |at: usize, count: usize, mut others: Vec<Token>| {
        for (index, _) in text.0.iter().skip(at).take(count) {
            replacements.insert(*index, std::mem::take(&mut others));
        }
    };
    let keyword = Token::make_keyword;
    let mut fetches = Vec::new();
    for at in 0..text.0.len() {
        if !matches!(text.token(at), Token::Word(_)) {
            continue;
        }
        let before = at.wrapping_sub(1);
        let starts_group_by = text.is(before, &["by"]) && text.is(at.wrapping_sub(2), &["group"]);
        if starts_group_by && text.is(at, &["distinct"]) {
            let marker = Token::make_word(GROUP_BY_DISTINCT, Some('"'));
            replace(at, 1, vec![marker, Token::LParen, Token::RParen, Token::Comma]);
        } else if (starts_group_by && text.is(at, &["all"]) && !text.ends_clause(at + 1))
            || (text.is(at, &["asymmetric"]) && text.is(before, &["between"]))
            || (text.is(at, &["only"]) && text.is(before, &["from", "join", "table"]) && text.is_table_name(at + 1))
        {
            replace(at, 1, Vec::new());
        } else if text.is(at, &["table"]) && text.is_table_query(at) {
            replace(at, 1, vec![keyword("SELECT"), Token::Mul, keyword("FROM")]);
        } else if text.is(at, &["using"]) && matches!(text.token(at + 1), Token::Lt | Token::Gt) {
            replace(at, 2, vec![keyword(if *text.token(at + 1) == Token::Lt { "ASC" } else { "DESC" })]);
        } else if text.is(at, &["isnull"])
            && matches!(text.token(before), Token::Word(_) | Token::RParen | Token::RBracket)
            && !text.is(before, &["as", "select", "distinct", "by", "where", "and", "or", "not", "when"])
            && *text.token(at + 1) != Token::LParen
        {
            replace(at, 1, vec![keyword("IS"), keyword("NULL")]);
        } else if *text.token(at + 1) == Token::Assignment {
            replace(at + 1, 1, vec![Token::RArrow]);
        } else if text.is(at, &["trim"]) && *text.token(at + 1) == Token::LParen {
            // `trim([side] FROM text [, characters])`
            let sides = [("both", "btrim"), ("leading", "ltrim"), ("trailing", "rtrim")];
            let side = sides.into_iter().find(|(side, _)| text.is(at + 2, &[*side]));
            let words = 1 + usize::from(side.is_some());
            if text.is(at + 1 + words, &["from"]) {
                replace(at, 1, vec![Token::make_word(side.map_or("btrim", |(_, function)| function), None)]);
                replace(at + 2, words, Vec::new());
            }
        } else if text.is(at, &["interval"]) {
            let is_string = |at: usize| matches!(text.token(at), Token::SingleQuotedString(_));
            let is_cast = *text.token(before) == Token::DoubleColon && is_string(at.wrapping_sub(2));
            if is_cast && text.is(at + 1, &["preceding", "following"]) {
                // sqlparser reads a string in a window frame as an interval, and accepts nothing after it.
                replace(before, 2, Vec::new());
            } else if *text.token(at + 1) == Token::LParen && *text.token(at + 3) == Token::RParen && is_string(at + 4)
            {
                // sqlparser drops the precision of `interval(1) '2.34 s'`.
                let mut cast = vec![keyword("CAST"), Token::LParen, text.token(at + 4).clone(), keyword("AS")];
                cast.extend((at..at + 4).map(|part| text.token(part).clone()));
                cast.push(Token::RParen);
                replace(at, 5, cast);
            }
        } else if text.is(at, &["fetch"]) && text.is(at + 1, &["first", "next"]) {
            fetches.push(at);
        } else if text.is(at, &["row", "rows"]) && text.is(at + 1, &["only"]) && !text.is(before, &["percent"]) {
            // Unlike FETCH, LIMIT accepts any expression and an OFFSET after it.
            if let Some(fetch) = fetches.pop() {
                replace(fetch, 2, vec![keyword("LIMIT")]);
                replace(at, 2, if at == fetch + 2 { vec![Token::Number("1".to_owned(), false)] } else { Vec::new() });
            }
        } else if text.is(at, &["exclude"]) && text.is(before, &["preceding", "following", "row"]) {
            if !text.is(at + 1, &["no"]) || !text.is(at + 2, &["others"]) {
                return Err(ParserError::ParserError("EXCLUDE in a window frame is not supported".to_owned()));
            }
            replace(at, 3, Vec::new());
        }
    }
    Ok(replacements)
}
