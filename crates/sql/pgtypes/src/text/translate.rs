//! Translates PostgreSQL's advanced regular expressions into the syntax of the `regex` crate.
//!
//! Back references and lookaround are refused, because they cannot be matched in linear time. Syntax that PostgreSQL
//! rejects but the crate accepts is passed through: `\p{Greek}`, `\z`, `\x{41}`, `(?i:a)`, named groups, and bounds
//! above 255.

use super::check_pattern;
use crate::{Error, Result, sqlstate};

/// Maximum number of bracket expressions and Unicode classes in a pattern. Each can take kilobytes when parsed.
const CLASSES_MAX: usize = 4_096;
/// The letters that [`Options::set`] knows.
const OPTION_LETTERS: &str = "bceimnpqstwx";

/// The options of a pattern. The default is PostgreSQL's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    ignores_case: bool,
    /// `.` and negated bracket expressions do not match a newline.
    stops_at_newline: bool,
    /// `^` and `$` also match at newlines.
    anchors_at_newline: bool,
    /// White space and `#` comments are ignored.
    is_expanded: bool,
    is_literal: bool,
}

impl Options {
    /// Applies one flag letter.
    pub(super) fn set(&mut self, letter: char) -> Result<()> {
        match letter {
            'c' | 'i' => self.ignores_case = letter == 'i',
            't' | 'x' => self.is_expanded = letter == 'x',
            'q' => self.is_literal = true,
            'm' | 'n' | 'p' | 's' | 'w' => {
                self.stops_at_newline = matches!(letter, 'm' | 'n' | 'p');
                self.anchors_at_newline = matches!(letter, 'm' | 'n' | 'w');
            }
            'b' | 'e' => return Err(Error::unsupported(format!("regular expression option \"{letter}\""))),
            _ => {
                return Err(Error::new(
                    sqlstate::INVALID_PARAMETER_VALUE,
                    format!("invalid regular expression option: \"{letter}\""),
                ));
            }
        }
        Ok(())
    }
}

/// Which of the matches that start at one position PostgreSQL picks. The first quantifier or alternation decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Preference {
    Longest,
    Shortest,
}

/// A translated pattern.
pub(super) struct Translation {
    pub(super) pattern: String,
    /// `None` if all matches have the same number of characters.
    pub(super) preference: Option<Preference>,
}

pub(super) fn invalid(reason: impl std::fmt::Display) -> Error {
    Error::new(sqlstate::INVALID_REGULAR_EXPRESSION, format!("invalid regular expression: {reason}"))
}

/// Translates a pattern. The result can still be invalid in the syntax that is passed through.
pub(super) fn translate(pattern: &str, options: Options) -> Result<Translation> {
    check_pattern(pattern)?;
    let mut translator = Translator { rest: pattern, options, ..Translator::default() };
    translator.read_prefix()?;
    translator.read_body()?;
    let Translator { out, options, has_dot, preference, .. } = translator;
    let flags =
        [(options.ignores_case, 'i'), (options.anchors_at_newline, 'm'), (has_dot && !options.stops_at_newline, 's')];
    let flags: String = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
    Ok(Translation { pattern: if flags.is_empty() { out } else { format!("(?{flags}){out}") }, preference })
}

/// The meaning of a backslash escape, or of an item in a bracket expression.
enum Item<'a> {
    Char(char),
    /// A class, in a form that is valid inside brackets.
    Class(&'a str),
    Constraint(&'static str),
}

/// Something that a quantifier can follow.
#[derive(Clone, Copy)]
struct Atom {
    /// The offset in the output.
    start: usize,
    preference: Option<Preference>,
}

#[derive(Default)]
struct Translator<'a> {
    rest: &'a str,
    options: Options,
    out: String,
    /// For each open group, its offset in the output and the preference of the enclosing group so far.
    open: Vec<(usize, Option<Preference>)>,
    /// The preference of the innermost open group so far.
    preference: Option<Preference>,
    has_dot: bool,
    classes: usize,
}

impl<'a> Translator<'a> {
    fn next(&mut self) -> Option<char> {
        let char = self.rest.chars().next()?;
        self.rest = &self.rest[char.len_utf8()..];
        Some(char)
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    /// Consumes at most `count_max` ASCII characters that `accepts` holds for.
    fn take(&mut self, count_max: usize, accepts: impl Fn(char) -> bool) -> &'a str {
        let count = self.rest.chars().take(count_max).take_while(|&char| char.is_ascii() && accepts(char)).count();
        let (taken, rest) = self.rest.split_at(count);
        self.rest = rest;
        taken
    }

    /// Consumes the text up to `end`, and `end` itself.
    fn take_until(&mut self, end: &str) -> Option<&'a str> {
        let (taken, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(taken)
    }

    /// Reads a leading `***=`, `***:` or `(?options)`.
    fn read_prefix(&mut self) -> Result<()> {
        if self.options.is_literal || self.eat("***=") {
            self.options.is_literal = true;
            return Ok(());
        }
        self.eat("***:");
        if let Some((letters, rest)) = self.rest.strip_prefix("(?").and_then(|rest| rest.split_once(')'))
            && !letters.is_empty()
            && letters.chars().all(|letter| OPTION_LETTERS.contains(letter))
        {
            self.rest = rest;
            letters.chars().try_for_each(|letter| self.options.set(letter))?;
        }
        Ok(())
    }

    fn skip_comments(&mut self) {
        loop {
            if self.options.is_expanded {
                self.rest = self.rest.trim_start();
            }
            let end = match () {
                () if self.eat("(?#") => ")",
                () if self.options.is_expanded && self.eat("#") => "\n",
                () => return,
            };
            if self.take_until(end).is_none() {
                self.rest = "";
            }
        }
    }

    fn read_body(&mut self) -> Result<()> {
        if self.options.is_literal {
            self.out = regex::escape(self.rest);
            return Ok(());
        }
        self.skip_comments();
        while let Some(char) = self.next() {
            let atom = self.read_atom(char)?;
            self.skip_comments();
            if let Some(atom) = atom {
                let preference = self.read_quantifier(atom)?;
                self.preference = self.preference.or(preference);
                self.skip_comments();
            }
        }
        if self.open.is_empty() { Ok(()) } else { Err(invalid("parentheses () not balanced")) }
    }

    /// Translates the token that starts with `char`. Returns `None` if no quantifier may follow it.
    fn read_atom(&mut self, char: char) -> Result<Option<Atom>> {
        let start = self.out.len();
        let item = match char {
            '*' | '+' | '?' => return Err(invalid("quantifier operand invalid")),
            '{' if self.rest.starts_with(|char: char| char.is_ascii_digit()) => {
                return Err(invalid("quantifier operand invalid"));
            }
            '(' => return self.open_group().map(|()| None),
            ')' => {
                let (start, outer) = self.open.pop().ok_or_else(|| invalid("parentheses () not balanced"))?;
                self.out.push(')');
                return Ok(Some(Atom { start, preference: std::mem::replace(&mut self.preference, outer) }));
            }
            '|' => {
                self.preference = Some(Preference::Longest);
                Item::Constraint("|")
            }
            '^' => Item::Constraint("^"),
            '$' => Item::Constraint("$"),
            '.' => {
                self.has_dot = true;
                Item::Class(".")
            }
            '[' if self.eat("[:<:]]") => Item::Constraint(r"\b{start}"),
            '[' if self.eat("[:>:]]") => Item::Constraint(r"\b{end}"),
            '[' => return self.read_bracket().map(|()| Some(Atom { start, preference: None })),
            '\\' => self.read_escape()?,
            _ => Item::Char(char),
        };
        self.push(&item);
        Ok((!matches!(item, Item::Constraint(_))).then_some(Atom { start, preference: None }))
    }

    fn push(&mut self, item: &Item) {
        match *item {
            Item::Char(char) => {
                if r"\.+*?()|[]{}^$&-~".contains(char) {
                    self.out.push('\\');
                }
                self.out.push(char);
            }
            Item::Class(text) | Item::Constraint(text) => self.out.push_str(text),
        }
    }

    fn open_group(&mut self) -> Result<()> {
        if ["?=", "?!", "?<=", "?<!"].iter().any(|prefix| self.rest.starts_with(prefix)) {
            return Err(Error::unsupported("lookahead or lookbehind in a regular expression"));
        }
        let start = self.out.len();
        self.out.push('(');
        if self.rest.starts_with('?') {
            let end = self.rest.find([':', '>', ')']).ok_or_else(|| invalid("quantifier operand invalid"))?;
            let (header, rest) = self.rest.split_at(end + 1);
            self.out.push_str(header);
            self.rest = rest;
            if header.ends_with(')') {
                return Ok(());
            }
        }
        self.open.push((start, self.preference.take()));
        Ok(())
    }

    /// Translates the quantifier after `atom`, if there is one, and returns the preference of both together.
    fn read_quantifier(&mut self, atom: Atom) -> Result<Option<Preference>> {
        let mut quantifier = self.take(1, |char| "*+?".contains(char)).to_owned();
        if quantifier.is_empty() {
            if !matches!(self.rest.as_bytes(), [b'{', b'0'..=b'9', ..]) {
                return Ok(atom.preference);
            }
            let bound = self.take_until("}").ok_or_else(|| invalid("braces {} not balanced"))?;
            if !bound[1..].chars().all(|char| char.is_ascii_digit() || char == ',') {
                return Err(invalid("invalid repetition count(s)"));
            }
            quantifier = format!("{bound}}}");
        }
        let is_lazy = self.eat("?");
        if is_lazy && quantifier == "{1,1}" && atom.preference == Some(Preference::Longest) {
            // This idiom makes a whole group prefer the shortest match.
            self.out.insert_str(atom.start, "(?U:");
            self.out.push(')');
        } else {
            self.out.push_str(&quantifier);
            self.out.extend(is_lazy.then_some('?'));
        }
        if quantifier.starts_with('{') && !quantifier.contains(',') {
            return Ok(atom.preference);
        }
        Ok(Some(if is_lazy { Preference::Shortest } else { Preference::Longest }))
    }

    fn count_class(&mut self) -> Result<()> {
        self.classes += 1;
        if self.classes > CLASSES_MAX {
            return Err(invalid(format!("too complex: the limit is {CLASSES_MAX} character classes")));
        }
        Ok(())
    }

    /// Reads what follows a backslash.
    fn read_escape(&mut self) -> Result<Item<'a>> {
        let bad = || invalid("invalid escape \\ sequence");
        let code = |digits: &str, radix| u32::from_str_radix(digits, radix).ok().and_then(char::from_u32);
        let before = self.rest;
        let letter = self.next().ok_or_else(bad)?;
        let char = match letter {
            'A' => return Ok(Item::Constraint(r"\A")),
            'Z' | 'z' => return Ok(Item::Constraint(r"\z")),
            'm' => return Ok(Item::Constraint(r"\b{start}")),
            'M' => return Ok(Item::Constraint(r"\b{end}")),
            'y' => return Ok(Item::Constraint(r"\b")),
            'Y' => return Ok(Item::Constraint(r"\B")),
            'd' => return Ok(Item::Class("[0-9]")),
            'D' => return Ok(Item::Class("[^0-9]")),
            's' => return Ok(Item::Class(r"\s")),
            'S' => return Ok(Item::Class(r"\S")),
            'w' | 'W' => return self.count_class().map(|()| Item::Class(if letter == 'w' { r"\w" } else { r"\W" })),
            'p' | 'P' => {
                self.count_class()?;
                let name = if self.eat("{") { self.take_until("}").map(drop) } else { self.next().map(drop) };
                name.ok_or_else(bad)?;
                self.out.push('\\');
                return Ok(Item::Class(&before[..before.len() - self.rest.len()]));
            }
            'a' => Some('\x07'),
            'b' => Some('\x08'),
            'B' => Some('\\'),
            'e' => Some('\x1b'),
            'f' => Some('\x0c'),
            'n' => Some('\n'),
            'r' => Some('\r'),
            't' => Some('\t'),
            'v' => Some('\x0b'),
            'c' => self.next().and_then(|char| char::from_u32(u32::from(char) & 0x1f)),
            'u' | 'U' | 'x' if self.eat("{") => self.take_until("}").and_then(|digits| code(digits, 16)),
            'x' => code(self.take(255, |char| char.is_ascii_hexdigit()), 16),
            'u' | 'U' => {
                let length = if letter == 'u' { 4 } else { 8 };
                let digits = self.take(length, |char| char.is_ascii_hexdigit());
                code(digits, 16).filter(|_| digits.len() == length)
            }
            '0'..='9' => {
                self.rest = before;
                let digits = self.take(3, |char| char.is_digit(8));
                if letter != '0' && digits.len() < 3 {
                    return Err(Error::unsupported("a back reference in a regular expression"));
                }
                code(digits, 8)
            }
            _ => Some(letter).filter(|letter| !letter.is_ascii_alphanumeric()),
        };
        char.map(Item::Char).ok_or_else(bad)
    }

    /// Translates a bracket expression, whose `[` has been consumed.
    fn read_bracket(&mut self) -> Result<()> {
        self.count_class()?;
        self.out.push('[');
        if self.eat("^") {
            self.out.push_str(if self.options.stops_at_newline { r"^\n" } else { "^" });
        }
        loop {
            let item = self.read_bracket_item()?;
            self.push(&item);
            if !self.rest.starts_with("-]") && self.eat("-") {
                let last = self.read_bracket_item()?;
                let is_chained = self.rest.starts_with('-') && !self.rest.starts_with("-]");
                if is_chained || !matches!((&item, &last), (Item::Char(first), Item::Char(last)) if first <= last) {
                    return Err(invalid("invalid character range"));
                }
                self.out.push('-');
                self.push(&last);
            }
            if self.eat("]") {
                self.out.push(']');
                return Ok(());
            }
        }
    }

    fn read_bracket_item(&mut self) -> Result<Item<'a>> {
        let unbalanced = || invalid("brackets [] not balanced");
        if self.eat("[:") {
            self.count_class()?;
            let class = posix_class(self.take_until(":]").ok_or_else(unbalanced)?);
            return class.map(Item::Class).ok_or_else(|| invalid("invalid character class"));
        }
        for (open, close) in [("[.", ".]"), ("[=", "=]")] {
            if self.eat(open) {
                let char = self.take_until(close).ok_or_else(unbalanced)?.parse();
                return char.map(Item::Char).map_err(|_| Error::unsupported("a named collating element"));
            }
        }
        match self.next().ok_or_else(unbalanced)? {
            '\\' => match self.read_escape()? {
                Item::Constraint(_) => Err(invalid("invalid escape \\ sequence")),
                item => Ok(item),
            },
            char => Ok(Item::Char(char)),
        }
    }
}

/// Returns the members of a POSIX class. The crate's own POSIX classes cover only ASCII.
fn posix_class(name: &str) -> Option<&'static str> {
    Some(match name {
        "alnum" => r"\p{Alphabetic}0-9",
        "alpha" => r"\p{Alphabetic}",
        "ascii" => "[:ascii:]",
        "blank" => "[:blank:]",
        "cntrl" => r"\p{Cc}",
        "digit" => "0-9",
        "graph" => r"[^\s\p{Cc}]",
        "lower" => r"\p{Lowercase}",
        "print" => r"\P{Cc}",
        "punct" => r"\p{P}\p{S}",
        "space" => r"\s",
        "upper" => r"\p{Uppercase}",
        "word" => r"\w",
        "xdigit" => "[:xdigit:]",
        _ => return None,
    })
}
