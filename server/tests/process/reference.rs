//! Checks the pages in `docs/reference/` against the code.
//!
//! The tests read the pages' tables by their first column heading. Numbers are written as `600,000`, `16 MiB` or
//! `2^40`, and other default values as TOML in backticks.

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use galoo_server::config::{Config, ConfigError, File, Overrides};

use crate::scripts::run_script;

/// Directories whose contents are not part of the product.
const EXCLUDED: [&str; 4] = ["jepsen", "target", "tests", "tools"];

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace directory")
}

/// Returns the path of a page in `docs/reference/`.
fn page_path(page: &str) -> PathBuf {
    workspace().join("docs/reference").join(page)
}

/// Returns the rows of all tables in a reference page whose first column heading is `heading`.
fn table_rows(page: &str, heading: &str) -> Vec<Vec<String>> {
    let text = fs::read_to_string(page_path(page)).expect("a readable page");
    let mut rows = Vec::new();
    for table in text.split("\n\n").filter(|block| block.starts_with(&format!("| {heading} |"))) {
        for line in table.lines().skip(2) {
            rows.push(line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect());
        }
    }
    assert!(!rows.is_empty(), "{page} has no table that starts with the heading {heading}");
    rows
}

/// Returns the text of a cell without its enclosing backticks, or `None` if it has none.
fn code(cell: &str) -> Option<&str> {
    cell.strip_prefix('`')?.strip_suffix('`')
}

/// Parses a number such as `600,000`, `16 MiB` or `2^40`.
fn number(text: &str) -> Option<u64> {
    if let Some(exponent) = text.strip_prefix("2^") {
        return 2u64.checked_pow(exponent.parse().ok()?);
    }
    let (digits, unit) = text.split_once(' ').unwrap_or((text, ""));
    let power = ["", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"].iter().position(|suffix| *suffix == unit)?;
    digits.replace(',', "").parse::<u64>().ok()?.checked_mul(1u64 << (10 * power))
}

/// A documented configuration key.
struct Key {
    /// The dotted name, such as `storage.seal_bytes`.
    name: String,
    default: String,
    range: String,
}

fn documented_keys() -> Vec<Key> {
    let key = |row: Vec<String>| Key {
        name: code(&row[0]).expect("a key in backticks").to_owned(),
        default: row[1].clone(),
        range: row[2].clone(),
    };
    table_rows("configuration.md", "Key").into_iter().map(key).collect()
}

/// Returns the dotted names of the keys below `prefix`, or `None` if `prefix` does not name a section.
///
/// serde's error lists them: "unknown field `x`, expected one of `a`, `b`, `c`".
fn accepted_keys(prefix: &str) -> Option<BTreeSet<String>> {
    let error = toml::from_str::<File>(&format!("{prefix}no_such_key = 1")).expect_err("unknown keys are rejected");
    let (_, expected) = error.message().split_once("unknown field `no_such_key`, expected")?;
    let mut keys = BTreeSet::new();
    for field in expected.split('`').skip(1).step_by(2) {
        let name = format!("{prefix}{field}");
        match accepted_keys(&format!("{name}.")) {
            Some(section) => keys.extend(section),
            None => keys.extend([name]),
        }
    }
    Some(keys)
}

/// Parses a configuration file that consists of `line`. Publishing and cold storage are enabled, so that their
/// other keys are visible.
fn parse(line: &str) -> Result<File, toml::de::Error> {
    toml::from_str(&format!("iceberg.folder = \"lake\"\ncold.location = \"/cold\"\n{line}"))
}

/// Validates the file that [`parse`] returns.
fn load(line: &str) -> Result<Config, ConfigError> {
    let file = parse(line).unwrap_or_else(|error| panic!("cannot parse {line}: {error}"));
    Config::new(file, Overrides { data_dir: Some(PathBuf::from("data")), ..Overrides::default() })
}

/// Returns all settings that result from `line`, as text.
fn settings(line: &str) -> String {
    format!("{:?}", load(line).unwrap_or_else(|error| panic!("{line} is rejected: {error}")))
}

/// Returns the limits in the error if `value` is out of range for the key `name`.
fn violated_range(name: &str, value: u64) -> Option<(u64, u64)> {
    match load(&format!("{name} = {value}")) {
        Err(ConfigError::Range { field, min, max, .. }) if field == name => Some((min, max)),
        _ => None,
    }
}

/// Parses `MIN to MAX` or `MIN or more`. A maximum that names another key stands for that key's default.
fn range(text: &str, keys: &[Key]) -> Option<(u64, u64)> {
    if let Some(min) = text.strip_suffix(" or more") {
        return Some((number(min)?, u64::MAX));
    }
    let (min, max) = text.split_once(" to ")?;
    let other = keys.iter().find(|key| code(max) == Some(key.name.as_str()));
    Some((number(min)?, number(other.map_or(max, |key| key.default.as_str()))?))
}

fn assert_same(subject: &str, documented: &BTreeSet<String>, real: &BTreeSet<String>) {
    let missing: Vec<_> = real.difference(documented).collect();
    let extra: Vec<_> = documented.difference(real).collect();
    assert!(missing.is_empty() && extra.is_empty(), "{subject}: undocumented {missing:?}; only in the docs {extra:?}");
}

#[test]
fn documented_keys_match_accepted_keys() {
    let documented: BTreeSet<String> = documented_keys().into_iter().map(|key| key.name).collect();
    assert_same("configuration keys", &documented, &accepted_keys("").expect("the error lists the top-level keys"));
}

#[test]
fn documented_defaults_match_the_code() {
    let defaults = settings("");
    for Key { name, default, .. } in documented_keys() {
        if let Some(value) = number(&default) {
            assert_eq!(settings(&format!("{name} = {value}")), defaults, "the default of {name} is not {default}");
            assert_ne!(settings(&format!("{name} = {}", value + 1)), defaults, "{name} has no visible effect");
        } else if let Some(value) = code(&default) {
            assert_eq!(settings(&format!("{name} = {value}")), defaults, "the default of {name} is not {default}");
        } else {
            assert!(["none", "required"].contains(&default.as_str()), "cannot parse the default of {name}: {default}");
        }
    }
}

#[test]
fn documented_ranges_are_enforced() {
    let keys = documented_keys();
    for Key { name, range: text, .. } in &keys {
        if parse(&format!("{name} = 1")).is_err() {
            continue; // The key does not take a number.
        }
        let (min, max) = range(text, &keys).unwrap_or_else(|| panic!("cannot parse the range of {name}: {text}"));
        for value in [min.checked_sub(1), max.checked_add(1)].into_iter().flatten() {
            assert_eq!(violated_range(name, value), Some((min, max)), "{name} = {value}");
        }
        // TOML integers are signed. A bound may still conflict with another key, which is a different error.
        for value in [min, max.min(i64::MAX.unsigned_abs())] {
            assert_eq!(violated_range(name, value), None, "{name} = {value}");
        }
    }
}

#[test]
fn documented_flags_and_variables_match_server_help() {
    let output = Command::new(env!("CARGO_BIN_EXE_galoo")).args(["server", "--help"]).output().expect("galoo runs");
    let help = String::from_utf8(output.stdout).expect("UTF-8 help");
    // `--help` and `--version` are skipped, because their lines start with the short flag.
    let flags = help.lines().filter_map(|line| line.split_whitespace().next()).filter(|word| word.starts_with("--"));
    let variables = help.split([' ', '\n', '=']).filter(|word| word.starts_with("GALOO_"));
    let real: BTreeSet<String> = flags.chain(variables).map(str::to_owned).collect();

    let rows = table_rows("configuration.md", "Flag");
    let cells = rows.iter().flat_map(|row| row.iter().take(2));
    let documented: BTreeSet<String> = cells.filter_map(|cell| code(cell)).map(str::to_owned).collect();
    assert_same("flags and variables", &documented, &real);
}

/// Adds `NAME TYPE` to `metrics` for each `"galoo_..."` string literal in the non-test source below `dir`.
fn collect_metrics(dir: &Path, metrics: &mut BTreeSet<String>) {
    for entry in fs::read_dir(dir).expect("a readable directory") {
        let entry = entry.expect("a directory entry");
        let file_name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type().expect("a file type").is_dir() {
            if !file_name.starts_with('.') && !EXCLUDED.contains(&file_name.as_str()) {
                collect_metrics(&entry.path(), metrics);
            }
        } else if file_name.ends_with(".rs") && file_name != "tests.rs" {
            let text = fs::read_to_string(entry.path()).expect("a readable source file");
            let source = text.split_once("#[cfg(test)]\nmod tests {").map_or(text.as_str(), |(source, _)| source);
            for (start, _) in source.match_indices("\"galoo_") {
                let (name, _) = source[start + 1..].split_once('"').expect("a closing quote");
                let before = source[..start].trim_end();
                let is_macro = |kind: &&str| before.ends_with(&format!("{kind}!("));
                let kind = ["counter", "gauge", "histogram"].into_iter().find(is_macro).unwrap_or("of unknown type");
                metrics.insert(format!("{name} {kind}"));
            }
        }
    }
}

#[test]
fn documented_metrics_match_the_source() {
    let mut real = BTreeSet::new();
    collect_metrics(workspace(), &mut real);
    let metric = |row: &Vec<String>| format!("{} {}", code(&row[0]).expect("a name in backticks"), row[1]);
    let documented: BTreeSet<String> = table_rows("metrics.md", "Metric").iter().map(metric).collect();
    assert_same("metrics", &documented, &real);
}

#[test]
fn cli_reference_matches_help_output() {
    // The generator needs only the standard library, so any Python 3 interpreter can run it.
    let python = env::var("GALOO_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    let generator = workspace().join("tools/docs/cli_reference.py");
    let output = Command::new(python).arg(generator).arg(env!("CARGO_BIN_EXE_galoo")).output().expect("Python runs");
    assert!(output.status.success(), "the generator failed: {}", String::from_utf8_lossy(&output.stderr));
    let generated = String::from_utf8(output.stdout).expect("a UTF-8 page");

    let path = page_path("cli.md");
    if env::var_os("GALOO_BLESS").is_some() {
        fs::write(&path, &generated).expect("a writable page");
    }

    // The page is too long for a failure message, so report only the first difference.
    let committed = fs::read_to_string(&path).expect("a readable page");
    let difference = committed.lines().zip(generated.lines()).find(|(old, new)| old != new);
    assert!(
        committed == generated,
        "docs/reference/cli.md is outdated; rerun this test with GALOO_BLESS=1. First changed line: {difference:?}"
    );
}

#[test]
fn unsupported_features_are_refused_as_documented() {
    run_script("manual/unsupported.py", "import adbc_driver_flightsql, httpx, kafka, psycopg", &["refusals"]);
}

#[test]
fn documented_limits_routes_and_methods_match_the_code() {
    run_script("manual/tables.py", "import json", &["limits", "routes", "methods"]);
}
