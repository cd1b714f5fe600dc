//! Parses the supported subset of SQL/JSON path expressions, all in lax mode.
//!
//! ```text
//! path      = ("$" | "@") { "." key | ".*" | "[*]" | "[" range { "," range } "]" | "?" "(" predicate ")" }
//! range     = index [ "to" index ]
//! index     = integer | "last" [ "-" integer ]
//! predicate = term { ("&&" | "||") term }
//! term      = [ "!" ] "(" predicate ")" | [ "!" ] "exists" "(" path ")" | operand comparison operand
//! operand   = path | JSON scalar
//! ```

use std::{
    borrow::Cow,
    cmp::Ordering::{self, Equal, Greater, Less},
};

use super::{scan, tree::Node};
use crate::{Error, Result, sqlstate};

/// Maximum length of a path expression.
const PATH_BYTES_MAX: usize = 64 << 10;

/// Maximum nesting depth of predicates.
const PREDICATE_DEPTH_MAX: usize = 32;

/// The comparison operators, and the orderings that satisfy them. An operator precedes its prefixes.
const COMPARISONS: [(&str, &[Ordering]); 7] = [
    ("==", &[Equal]),
    ("!=", &[Less, Greater]),
    ("<>", &[Less, Greater]),
    ("<=", &[Less, Equal]),
    (">=", &[Greater, Equal]),
    ("<", &[Less]),
    (">", &[Greater]),
];

pub(super) struct Path<'a> {
    pub(super) start: Start<'a>,
    pub(super) steps: Vec<Step<'a>>,
}

pub(super) enum Start<'a> {
    Root,
    /// The item that the enclosing filter tests.
    Current,
    Literal(Node<'a>),
}

pub(super) enum Step<'a> {
    Member(Cow<'a, str>),
    AllMembers,
    /// Inclusive ranges of array elements.
    Elements(Vec<(Index, Index)>),
    Filter(Predicate<'a>),
}

#[derive(Clone, Copy)]
pub(super) enum Index {
    FromFirst(i32),
    BeforeLast(i32),
}

pub(super) enum Predicate<'a> {
    Any(Vec<Predicate<'a>>),
    All(Vec<Predicate<'a>>),
    Not(Box<Predicate<'a>>),
    Exists(Path<'a>),
    Compare(Path<'a>, &'static [Ordering], Path<'a>),
}

/// Parses a path expression.
pub(super) fn parse(text: &str) -> Result<Path<'_>> {
    if text.len() > PATH_BYTES_MAX {
        return Err(Error::new(
            sqlstate::PROGRAM_LIMIT_EXCEEDED,
            format!("JSON path exceeds the limit of {PATH_BYTES_MAX} bytes"),
        ));
    }
    let mut parser = Parser { rest: text, depth: 0 };
    parser.accept_word("lax");
    match parser.path() {
        Some(path) if parser.rest.trim_ascii().is_empty() => Ok(path),
        _ if parser.depth > PREDICATE_DEPTH_MAX => Err(Error::new(
            sqlstate::STATEMENT_TOO_COMPLEX,
            format!("JSON path nesting exceeds the limit of {PREDICATE_DEPTH_MAX} levels"),
        )),
        _ => Err(Error::unsupported(format_args!("the JSON path \"{text:.200}\""))
            .with_hint("Use keys, array subscripts, wildcards, and filters with comparisons, in lax mode.")),
    }
}

/// A recursive-descent parser. Its methods return `None` for syntax that is invalid or not supported.
struct Parser<'a> {
    rest: &'a str,
    /// The number of enclosing predicates.
    depth: usize,
}

impl<'a> Parser<'a> {
    fn accept(&mut self, symbol: &str) -> bool {
        self.rest.trim_ascii_start().strip_prefix(symbol).map(|rest| self.rest = rest).is_some()
    }

    fn expect(&mut self, symbol: &str) -> Option<()> {
        self.accept(symbol).then_some(())
    }

    fn take_while(&mut self, is_part: impl Fn(char) -> bool) -> &'a str {
        let (text, taken) = (self.rest.trim_ascii_start(), self.rest.trim_ascii_start().trim_start_matches(is_part));
        self.rest = taken;
        &text[..text.len() - taken.len()]
    }

    fn word(&mut self) -> &'a str {
        self.take_while(|letter| letter.is_ascii_alphanumeric() || letter == '_' || !letter.is_ascii())
    }

    fn accept_word(&mut self, word: &str) -> bool {
        let before = self.rest;
        let is_found = self.word().eq_ignore_ascii_case(word);
        if !is_found {
            self.rest = before;
        }
        is_found
    }

    /// Reads a string literal, if there is one.
    fn string(&mut self) -> Option<Cow<'a, str>> {
        let text = Some(self.rest.trim_ascii_start()).filter(|text| text.starts_with('"'))?;
        let (literal, rest) = text.split_at_checked(scan::string_length(text)?)?;
        scan::unquote(literal).inspect(|_| self.rest = rest)
    }

    fn path(&mut self) -> Option<Path<'a>> {
        let start = if self.accept("$") {
            Start::Root
        } else if self.depth > 0 && self.accept("@") {
            Start::Current
        } else if let Some(string) = self.string() {
            Start::Literal(Node::String(string))
        } else {
            let literal = self.take_while(|letter| letter.is_ascii_alphanumeric() || "+-.".contains(letter));
            Start::Literal(Node::parse(literal).ok()??)
        };
        let mut steps = Vec::new();
        loop {
            steps.push(if self.accept(".") {
                self.member()?
            } else if self.accept("[") {
                self.subscripts()?
            } else if self.accept("?") {
                Step::Filter(self.parenthesized(Self::disjunction)?)
            } else {
                return Some(Path { start, steps });
            });
        }
    }

    fn member(&mut self) -> Option<Step<'a>> {
        if self.accept("*") {
            return Some(Step::AllMembers);
        }
        let is_name = |word: &&str| word.starts_with(|first: char| !first.is_ascii_digit());
        self.string().or_else(|| Some(self.word()).filter(is_name).map(Cow::Borrowed)).map(Step::Member)
    }

    fn subscripts(&mut self) -> Option<Step<'a>> {
        let ranges = if self.accept("*") {
            vec![(Index::FromFirst(0), Index::BeforeLast(0))]
        } else {
            self.list(",", |parser| {
                let first = parser.index()?;
                Some((first, if parser.accept_word("to") { parser.index()? } else { first }))
            })?
        };
        self.expect("]").map(|()| Step::Elements(ranges))
    }

    fn index(&mut self) -> Option<Index> {
        let (is_last, is_negative) = (self.accept_word("last"), self.accept("-"));
        let number: i32 = if is_last && !is_negative { 0 } else { self.word().parse().ok()? };
        Some(if is_last {
            Index::BeforeLast(number)
        } else {
            Index::FromFirst(if is_negative { -number } else { number })
        })
    }

    fn list<T>(&mut self, separator: &str, item: fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.accept(separator) {
            items.push(item(self)?);
        }
        Some(items)
    }

    fn parenthesized<T>(&mut self, content: fn(&mut Self) -> Option<T>) -> Option<T> {
        self.expect("(")?;
        self.depth += 1;
        if self.depth > PREDICATE_DEPTH_MAX {
            return None;
        }
        let content = content(self)?;
        self.depth -= 1;
        self.expect(")").map(|()| content)
    }

    fn disjunction(&mut self) -> Option<Predicate<'a>> {
        self.list("||", |parser| parser.list("&&", Self::term).map(Predicate::All)).map(Predicate::Any)
    }

    fn term(&mut self) -> Option<Predicate<'a>> {
        let is_negated = self.accept("!");
        let term = if self.accept_word("exists") {
            Predicate::Exists(self.parenthesized(Self::path)?)
        } else if is_negated || self.rest.trim_ascii_start().starts_with('(') {
            self.parenthesized(Self::disjunction)?
        } else {
            let left = self.path()?;
            let (_, orderings) = COMPARISONS.into_iter().find(|(symbol, _)| self.accept(symbol))?;
            Predicate::Compare(left, orderings, self.path()?)
        };
        Some(if is_negated { Predicate::Not(Box::new(term)) } else { term })
    }
}
