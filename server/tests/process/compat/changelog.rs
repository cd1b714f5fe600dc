//! Decides which regressions the changelog allows. The Python guards only report theirs, so this is the only rule.
//!
//! Each regression has one name. It is allowed if a code span under "Upgrade warnings", in the first section of
//! `CHANGELOG.md`, equals that name. A mention of `galoo import` therefore allows nothing about the command's flags.
//! `docs/contributing/compatibility.md` lists the forms of the names. The data fixtures never use this module.

use std::{collections::HashSet, fs, sync::LazyLock};

use serde::Deserialize;

/// The breaks that the next release announces.
pub static BREAKS: LazyLock<Breaks> = LazyLock::new(|| {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../CHANGELOG.md");
    Breaks::parse(&fs::read_to_string(path).expect("a readable changelog"))
});

/// An incompatible change of an interface.
#[derive(Debug, Deserialize)]
pub struct Regression {
    /// The text by which the changelog can list the change.
    pub name: String,
    /// The difference from the release.
    pub problem: String,
}

/// The code spans in the upgrade warnings of a changelog's first section.
pub struct Breaks {
    names: HashSet<String>,
}

impl Breaks {
    fn parse(changelog: &str) -> Self {
        let section = changelog.split("\n## ").nth(1).unwrap_or_default();
        let warnings = section.split("\n### ").find_map(|part| part.strip_prefix("Upgrade warnings\n"));
        Self { names: warnings.unwrap_or_default().split('`').skip(1).step_by(2).map(unwrapped).collect() }
    }

    /// Returns whether the changelog has exactly this name.
    pub fn lists(&self, name: &str) -> bool {
        self.names.contains(&unwrapped(name))
    }

    /// Describes the regressions that the changelog does not list, each with the name that would list it.
    pub fn unlisted(&self, regressions: impl IntoIterator<Item = Regression>) -> Vec<String> {
        let unlisted = regressions.into_iter().filter(|regression| !self.lists(&regression.name));
        unlisted.map(|Regression { name, problem }| format!("`{name}`: {problem}")).collect()
    }
}

/// Replaces each run of whitespace with a space, because a code span can continue on the next line.
fn unwrapped(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns a regression for each recorded line that is not intact.
///
/// `path_of` returns the path of a line's item, whose parts are divided by `separators`. A regression is named by the
/// shortest prefix of its path under which no line is intact, so a removed table is listed once, without its columns.
pub fn removals(
    lines: &[String],
    path_of: impl Fn(&str) -> String,
    separators: &[char],
    is_intact: impl Fn(&str) -> bool,
) -> Vec<Regression> {
    let prefixes = |line: &str| -> Vec<String> {
        let path = path_of(line);
        let ends = path.match_indices(separators).map(|(end, _)| end).chain([path.len()]);
        ends.map(|end| path[..end].to_owned()).collect()
    };
    let (intact, broken): (Vec<&str>, Vec<&str>) = lines.iter().map(String::as_str).partition(|line| is_intact(line));
    let remaining: HashSet<String> = intact.into_iter().flat_map(&prefixes).collect();

    let regression = |line: &str| Regression {
        name: prefixes(line).into_iter().find(|prefix| !remaining.contains(prefix)).unwrap_or_else(|| path_of(line)),
        problem: format!("removed or changed: {line}"),
    };
    broken.into_iter().map(regression).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHANGELOG: &str = "\
# Changelog

`introduction`

## 2.0.0 (unreleased)

`summary`

### Upgrade warnings

- `galoo import` loses its flag `galoo import
  --old`, and `galoo tail` is removed.

### Analytics

- `feature`

## 1.0.0

### Upgrade warnings

- `released`
";

    #[test]
    fn only_exact_names_in_the_first_upgrade_warnings_are_listed() {
        let breaks = Breaks::parse(CHANGELOG);
        for name in ["galoo import --old", "galoo tail"] {
            assert!(breaks.lists(name), "{name}");
        }
        for name in ["galoo", "--old", "galoo import --older", "introduction", "summary", "feature", "released"] {
            assert!(!breaks.lists(name), "{name}");
        }

        let without_warnings = Breaks::parse(&CHANGELOG.replacen("Upgrade warnings", "Fixes", 1));
        assert!(!without_warnings.lists("galoo tail") && !without_warnings.lists("released"));
    }

    #[test]
    fn a_listed_break_passes_and_an_unlisted_one_fails() {
        let lines =
            ["galoo", "galoo import", "galoo import --old=1", "galoo import --new", "galoo tail", "galoo tail --json"];
        let lines = lines.map(str::to_owned);
        let unlisted_without = |removed: &str| {
            let regressions = removals(&lines, str::to_owned, &[' ', '='], |line| !line.starts_with(removed));
            assert!(!regressions.is_empty(), "{removed}");
            Breaks::parse(CHANGELOG).unlisted(regressions)
        };

        assert!(unlisted_without("galoo import --old").is_empty());
        assert!(unlisted_without("galoo tail").is_empty());
        // The changelog mentions both commands, which still exist.
        for flag in ["galoo import --new", "galoo tail --json"] {
            assert_eq!(unlisted_without(flag), [format!("`{flag}`: removed or changed: {flag}")]);
        }
    }
}
