//! Compiled regular expressions, with PostgreSQL's choice among the matches.
//!
//! The `regex` engines prefer the first alternative, and PostgreSQL the longest or the shortest match as a whole. A
//! first search finds where the match starts, and a second, anchored one where it ends. If a match can be divided
//! among the groups in several ways, earlier alternatives still win, whereas PostgreSQL prefers longer ones,
//! and a repeated group such as `(\w+)+` can report a different last repetition.

use std::{cell::RefCell, iter, ops::Range, rc::Rc};

use regex_automata::{Anchored, Input, MatchKind, meta::Regex, util::syntax};

use super::translate::{Options, Preference, invalid, translate};
use crate::{Error, Result};

/// Maximum number of patterns that a thread caches.
const CACHED_MAX: usize = 16;
/// The size above which a thread evicts all patterns but the latest.
const CACHED_BYTES_MAX: usize = 4 << 20;
/// Maximum size of the states that one engine memoizes during searches.
const LAZY_DFA_BYTES_MAX: usize = 1 << 20;
/// Maximum of a compiled pattern's size times its number of groups, to which a search's memory is proportional.
const SEARCH_BYTES_MAX: usize = 128 << 20;

thread_local! {
    /// Compiled patterns, most recently used first.
    static CACHE: RefCell<Vec<Rc<Matcher>>> = const { RefCell::new(Vec::new()) };
}

/// A compiled pattern.
pub(super) struct Matcher {
    pattern: String,
    options: Options,
    /// Prefers the first alternative.
    first: Regex,
    /// Considers all alternatives. `None` if they all have the same length.
    all: Option<(Regex, Preference)>,
}

/// Returns the equivalent of `pattern` in the syntax of the `regex` crate, after checking that it parses.
pub(super) fn checked_translation(pattern: &str, options: Options) -> Result<String> {
    let pattern = translate(pattern, options)?.pattern;
    syntax::parse(&pattern).map_err(|error| syntax_error(&error))?;
    Ok(pattern)
}

/// Keeps the last line of a parser's message, because the others quote the translated pattern.
fn syntax_error(error: &impl ToString) -> Error {
    invalid(error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: "))
}

fn compile(pattern: &str, kind: MatchKind) -> Result<Regex> {
    let too_complex = || invalid("regular expression is too complex");
    let config = Regex::config().match_kind(kind).hybrid_cache_capacity(LAZY_DFA_BYTES_MAX);
    let regex = Regex::builder().configure(config).build(pattern);
    let regex = regex.map_err(|error| error.syntax_error().map_or_else(too_complex, syntax_error))?;
    if regex.memory_usage().saturating_mul(regex.captures_len()) > SEARCH_BYTES_MAX {
        return Err(too_complex());
    }
    Ok(regex)
}

impl Matcher {
    /// Compiles a PostgreSQL regular expression, or finds it in the thread's cache.
    pub(super) fn cached(pattern: &str, options: Options) -> Result<Rc<Self>> {
        CACHE.with_borrow_mut(|cache| {
            if let Some(index) = cache.iter().position(|entry| entry.options == options && entry.pattern == pattern) {
                cache[..=index].rotate_right(1);
                return Ok(cache[0].clone());
            }
            let matcher = Rc::new(Self::new(pattern, options)?);
            let mut bytes = matcher.bytes();
            cache.truncate(CACHED_MAX - 1);
            cache.retain(|entry| {
                bytes += entry.bytes();
                bytes <= CACHED_BYTES_MAX
            });
            cache.insert(0, matcher.clone());
            Ok(matcher)
        })
    }

    fn new(pattern: &str, options: Options) -> Result<Self> {
        let translation = translate(pattern, options)?;
        let first = compile(&translation.pattern, MatchKind::LeftmostFirst)?;
        let all = match translation.preference {
            Some(preference) => Some((compile(&translation.pattern, MatchKind::All)?, preference)),
            None => None,
        };
        Ok(Self { pattern: pattern.to_owned(), options, first, all })
    }

    fn bytes(&self) -> usize {
        self.pattern.len() + self.first.memory_usage() + self.all.as_ref().map_or(0, |(all, _)| all.memory_usage())
    }

    /// Returns the number of capturing groups.
    pub(super) fn group_count(&self) -> usize {
        self.first.captures_len() - 1
    }

    pub(super) fn is_match(&self, text: &str) -> bool {
        self.first.is_match(text)
    }

    fn find(&self, text: &str, from: usize) -> Option<Range<usize>> {
        let found = self.first.search(&Input::new(text).range(from..))?.range();
        let Some((all, preference)) = &self.all else { return Some(found) };
        let input = Input::new(text).range(found.start..).anchored(Anchored::Yes);
        let end = all.search_half(&input.earliest(*preference == Preference::Shortest))?;
        Some(found.start..end.offset())
    }

    /// Returns the matches from byte offset `from`. As in PostgreSQL, an empty match can directly follow another match.
    pub(super) fn matches(&self, text: &str, from: usize) -> impl Iterator<Item = Range<usize>> {
        let mut next = Some(from);
        iter::from_fn(move || {
            let found = self.find(text, next.take()?)?;
            next = if found.is_empty() {
                text[found.end..].chars().next().map(|char| found.end + char.len_utf8())
            } else {
                Some(found.end)
            };
            Some(found)
        })
    }

    /// Returns the range of each group of the match `found`. Group 0 is the whole match.
    pub(super) fn groups(&self, text: &str, found: Range<usize>) -> Vec<Option<Range<usize>>> {
        if self.group_count() == 0 {
            return vec![Some(found)];
        }
        let input = Input::new(text).range(found.clone()).anchored(Anchored::Yes);
        let mut captures = self.first.create_captures();
        self.first.search_captures(&input, &mut captures);
        if let Some((all, _)) = &self.all
            && captures.get_match().is_none_or(|first| first.end() != found.end)
        {
            captures = all.create_captures();
            all.search_captures(&input, &mut captures);
        }
        (0..=self.group_count()).map(|group| captures.get_group(group).map(|span| span.range())).collect()
    }
}
