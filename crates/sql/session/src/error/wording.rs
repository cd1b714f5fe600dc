//! Expresses the messages of DataFusion and Arrow in SQL terms.

/// Maximum number of characters of a message that is shown or logged. DataFusion may include a whole plan.
const CHARS_MAX: usize = 1_000;

/// The prefixes that DataFusion and Arrow add when they display an error.
const PREFIXES: [&str; 11] = [
    "Error during planning: ",
    "Execution error: ",
    "Arrow error: ",
    "External error: ",
    "Internal error: ",
    "Schema error: ",
    "Compute error: ",
    "Cast error: ",
    "Parser error: ",
    "Invalid argument error: ",
    "This feature is not implemented: ",
];

/// Words that occur only in descriptions of DataFusion's internals.
const INTERNALS: [&str; 9] =
    ["DataFusion", "datafusion", "Arrow", "LogicalPlan", "TypeSignature", "NativeType", "ScalarValue", "Expr", "None"];

pub(super) fn has_prefix(text: &str) -> bool {
    PREFIXES.iter().any(|prefix| text.contains(*prefix))
}

/// Returns the first line of a message with SQL's type names, or `None` if it shows Rust values or expression trees.
/// Text in double quotes is a name or value of the client, and is left as it is.
pub(super) fn presentable(text: &str) -> Option<String> {
    let line = shortened(text).lines().next()?.trim_end_matches('.');
    let line = PREFIXES.iter().fold(line.to_owned(), |line, prefix| line.replace(*prefix, ""));
    let parts = line.split('"').enumerate();
    let parts = parts.map(|(index, part)| if index % 2 == 0 { translated(part) } else { Some(part.to_owned()) });
    let mut message = parts.collect::<Option<Vec<_>>>()?.join("\"");
    // A keyword such as LIMIT keeps its case.
    if message.as_bytes().get(1).is_some_and(u8::is_ascii_lowercase)
        && let Some(first) = message.get_mut(..1)
    {
        first.make_ascii_lowercase();
    }
    Some(message)
}

fn translated(text: &str) -> Option<String> {
    if text.contains(" { ") {
        return None;
    }
    let is_separator = |char: char| !char.is_alphanumeric() && char != '_' && char != '.';
    let mut out = String::new();
    for piece in text.split_inclusive(is_separator) {
        let word = piece.strip_suffix(is_separator).unwrap_or(piece);
        // A variant such as `Int64(1)`, or an internal function such as `cast.date(x)`. `LOWER(x)` is SQL.
        let is_variant = word.starts_with(char::is_uppercase)
            && word.contains(|char: char| char.is_lowercase() || char.is_ascii_digit());
        let is_internal_call = piece.ends_with('(') && (is_variant || word.contains('.'));
        if is_internal_call || INTERNALS.contains(&word) || word.ends_with("Exec") || word.ends_with("Array") {
            return None;
        }
        out.push_str(sql_name(word).unwrap_or(word));
        out.push_str(&piece[word.len()..]);
    }
    Some(out)
}

/// Returns the SQL name of an Arrow type without parameters.
fn sql_name(arrow: &str) -> Option<&'static str> {
    Some(match arrow {
        "Utf8" | "Utf8View" | "LargeUtf8" => "text",
        "Int8" | "Int16" | "UInt8" => "smallint",
        "Int32" | "UInt16" => "integer",
        "Int64" | "UInt32" | "UInt64" => "bigint",
        "Float16" | "Float32" => "real",
        "Float64" => "double precision",
        "Decimal128" | "Decimal256" => "numeric",
        "Boolean" => "boolean",
        "Binary" | "BinaryView" | "LargeBinary" => "bytea",
        "Date32" | "Date64" => "date",
        "Null" => "unknown",
        _ => return None,
    })
}

/// Returns the first [`CHARS_MAX`] characters.
pub(super) fn shortened(text: &str) -> &str {
    text.char_indices().nth(CHARS_MAX).map_or(text, |(at, _)| &text[..at])
}

/// Returns the text between two phrases. An empty `after` stands for the end of the line.
pub(super) fn between<'a>(text: &'a str, before: &str, after: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(before)?;
    if after.is_empty() { rest.lines().next() } else { rest.split_once(after).map(|(inner, _)| inner) }
}
