//! Redis's glob patterns: `*`, `?`, `[a-z]`, `[^a]` and `\` as the escape character.

use crate::reply::Error;

/// Maximum number of steps that one pattern may take over all texts that it is matched against, beyond a linear number.
const EXCESS_STEPS_MAX: u64 = 100_000_000;

/// A pattern with a budget, because matching takes up to (pattern length × text length) steps.
pub(crate) struct Glob<'a> {
    pattern: &'a [u8],
    steps_left: u64,
}

impl<'a> Glob<'a> {
    /// Prepares a pattern. Use one `Glob` for all texts of a command, so that the budget bounds the command.
    pub fn new(pattern: &'a [u8]) -> Self {
        Self { pattern, steps_left: EXCESS_STEPS_MAX }
    }

    /// Returns whether the pattern matches all of `text`. Fails if the budget is used up.
    pub fn matches(&mut self, text: &[u8]) -> Result<bool, Error> {
        self.steps_left += 16 * (text.len() as u64 + 1);
        let (mut pattern, mut rest) = (self.pattern, text);
        // Only the last star needs to be retried: it can absorb anything that an earlier one could.
        let mut star = None;
        loop {
            let (is_match, length) = match (pattern, rest) {
                ([], []) => return Ok(true),
                ([b'*'], _) => return Ok(true),
                ([b'*', after @ ..], _) => {
                    self.spend(1)?;
                    (pattern, star) = (after, Some((after, rest)));
                    continue;
                }
                (_, []) => return Ok(false),
                (_, [byte, ..]) => match_one(pattern, *byte),
            };
            self.spend(length.max(1))?;
            if is_match {
                (pattern, rest) = (&pattern[length..], &rest[1..]);
            } else if let Some((after, [_, later @ ..])) = star {
                (pattern, rest, star) = (after, later, Some((after, later)));
            } else {
                return Ok(false);
            }
        }
    }

    fn spend(&mut self, steps: usize) -> Result<(), Error> {
        let left = self.steps_left.checked_sub(steps as u64);
        self.steps_left = left.ok_or(Error::fixed("ERR the pattern is too complex; use a shorter one"))?;
        Ok(())
    }
}

/// Returns whether the first element of `pattern` matches `byte`, and the element's length.
fn match_one(pattern: &[u8], byte: u8) -> (bool, usize) {
    match pattern {
        [] => (false, 0),
        [b'?', ..] => (true, 1),
        [b'\\', literal, ..] => (*literal == byte, 2),
        [b'[', class @ ..] => {
            let (is_negated, mut class) = class.strip_prefix(b"^").map_or((false, class), |class| (true, class));
            let mut is_member = false;
            loop {
                let (low, high, after) = match class {
                    [] => return (is_member != is_negated, pattern.len()),
                    [b']', after @ ..] => return (is_member != is_negated, pattern.len() - after.len()),
                    [b'\\', literal, after @ ..] => (literal, literal, after),
                    [a, b'-', b, after @ ..] => (a.min(b), a.max(b), after),
                    [literal, after @ ..] => (literal, literal, after),
                };
                is_member |= (*low..=*high).contains(&byte);
                class = after;
            }
        }
        [literal, ..] => (*literal == byte, 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("", "a", false),
            ("h?llo", "hello", true),
            ("h*l*o", "heelllo", true),
            ("h*l", "hello", false),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("[c-a]", "b", true),
            ("[\\]]", "]", true),
            ("[ab", "b", true),
            ("\\*", "a", false),
            ("a\\", "a\\", true),
            ("a**", "a", true),
        ] {
            assert_eq!(Glob::new(pattern.as_bytes()).matches(text.as_bytes()).unwrap(), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn backtracking_is_bounded() {
        let text = vec![b'a'; 10_000];
        assert!(!Glob::new(format!("{}b", "a*".repeat(100)).as_bytes()).matches(&text).unwrap());
        let pattern = format!("*{}b", "a".repeat(1_000));
        assert!(Glob { pattern: pattern.as_bytes(), steps_left: 1_000 }.matches(&text).is_err());
    }
}
