//! Escaping of stored text for output that people read. Players control that text, so it must not act as a terminal
//! command, a spreadsheet formula or markup.
//!
//! `--json` and `galoo export` do not use this module, because programs need the exact values.

use std::borrow::Cow;

/// Returns whether a character controls a terminal or reorders the text that follows it.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces control characters, except those in `allowed`, with visible escapes such as `\u{1b}`.
fn visible<'t>(text: &'t str, allowed: &[char]) -> Cow<'t, str> {
    let is_escaped = |character: char| is_control(character) && !allowed.contains(&character);
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_escaped(character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    Cow::Owned(escaped)
}

/// Escapes text for a terminal. Line feeds and tabs are kept.
pub(crate) fn terminal(text: &str) -> Cow<'_, str> {
    visible(text, &['\n', '\t'])
}

/// Escapes text that must stay on one line of a terminal.
pub(crate) fn terminal_line(text: &str) -> Cow<'_, str> {
    visible(text, &['\t'])
}

/// Returns whether a spreadsheet could evaluate `text` as a formula. A negative number such as `-1.5e3` is not one.
fn is_formula(text: &str) -> bool {
    // Some spreadsheets trim leading spaces, and East Asian editions also accept the full-width signs.
    const SIGNS: [char; 8] = ['=', '+', '-', '@', '\u{ff1d}', '\u{ff0b}', '\u{ff0d}', '\u{ff20}'];
    let is_negative_number = text.starts_with('-') && text.parse::<f64>().is_ok_and(f64::is_finite);
    !is_negative_number && (text.starts_with(['\t', '\r', '\n']) || text.trim_start().starts_with(SIGNS))
}

/// Formats an RFC 4180 field. Text that could be a formula gets a leading `'`, and an empty string is quoted to
/// distinguish it from null.
pub(crate) fn csv(text: &str) -> String {
    let text = visible(text, &['\t', '\r', '\n']);
    let prefix = if is_formula(&text) { "'" } else { "" };
    // Spreadsheets also split fields at semicolons and tabs, depending on the locale.
    if text.is_empty() || !prefix.is_empty() || text.contains(['"', ',', ';', '\t', '\n', '\r']) {
        format!("\"{prefix}{}\"", text.replace('"', "\"\""))
    } else {
        text.into_owned()
    }
}

/// Escapes text for a Markdown heading or table cell. Line breaks become spaces, so the text cannot start a block.
pub(crate) fn markdown(text: &str) -> String {
    let text = visible(text, &['\t', '\r', '\n']);
    let mut escaped = String::with_capacity(text.len());
    for (at, character) in text.char_indices() {
        let (before, after) = (&text[..at], &text[at + character.len_utf8()..]);
        let is_markup = match character {
            '\\' | '`' | '*' | '[' | ']' | '|' | '~' | '#' | '$' | '^' | '{' | '}' | '@' => true,
            // An underscore inside a word, as in `player_id`, is not emphasis.
            '_' => !(before.ends_with(char::is_alphanumeric) && after.starts_with(char::is_alphanumeric)),
            // These would start an automatic link.
            ':' => after.starts_with("//"),
            '.' => before.as_bytes().last_chunk::<3>().is_some_and(|last| last.eq_ignore_ascii_case(b"www")),
            _ => false,
        };
        match character {
            // Not every Markdown dialect accepts a backslash before these.
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '\t' | '\r' | '\n' => escaped.push(' '),
            _ if is_markup => escaped.extend(['\\', character]),
            _ => escaped.push(character),
        }
    }
    escaped
}

/// Escapes text for HTML or SVG, as element content or as a quoted attribute value.
pub(crate) fn html(text: &str) -> String {
    let text = terminal(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    text.replace('"', "&quot;").replace('\'', "&#39;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_fields_are_never_formulas() {
        for text in ["=1+1", "+1", "-1+1", "@SUM(A1)", "\t=1", "\r=1", "\n=1", "  =1", "\u{ff1d}1", "-", "-Infinity"] {
            assert_eq!(csv(text), format!("\"'{text}\""));
        }
        for text in ["-5", "-1.5", "-1.5e-7", "5", "a=b", "2026-01-01 00:00:00", "Zoë 玩家"] {
            assert_eq!(csv(text), text);
        }
        assert_eq!(csv("=\"a\",1"), "\"'=\"\"a\"\",1\"");
        assert_eq!(csv("a;=1"), "\"a;=1\"");
        assert_eq!(csv(""), "\"\"");
    }

    #[test]
    fn markdown_text_is_never_markup() {
        for (text, expected) in [
            ("<b>&amp;", "&lt;b&gt;&amp;amp;"),
            ("![a](b)", r"!\[a\](b)"),
            ("a\n```\r# b", r"a \`\`\` \# b"),
            (r"a\|b", r"a\\\|b"),
            ("*a* _b_ ~c~ $d$", r"\*a\* \_b\_ \~c\~ \$d\$"),
            ("https://a.test WWW.a.test", r"https\://a.test WWW\.a.test"),
            ("player_id -1.5 12:30 玩家.", "player_id -1.5 12:30 玩家."),
        ] {
            assert_eq!(markdown(text), expected);
        }
    }

    #[test]
    fn html_text_is_never_markup() {
        assert_eq!(html("</text><a b='c' d=\"&\">"), "&lt;/text&gt;&lt;a b=&#39;c&#39; d=&quot;&amp;&quot;&gt;");
    }

    #[test]
    fn control_characters_become_visible_in_every_format() {
        let text = "a\u{1b}[2J\u{7}\u{9b}\u{0}\u{202e}";
        for escaped in [terminal(text).into_owned(), csv(text), markdown(text), html(text)] {
            assert!(!escaped.contains(is_control), "{escaped:?}");
        }
        assert_eq!(terminal("a\u{1b}\r\n"), "a\\u{1b}\\r\n");
        assert_eq!(terminal_line("a\nb"), r"a\nb");
    }
}
