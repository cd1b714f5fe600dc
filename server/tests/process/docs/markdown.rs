//! Splits a Markdown page into fenced code blocks, test directives and prose.

#[derive(Debug, PartialEq, Eq)]
pub enum Element<'a> {
    /// A fenced block. `info` is the text after the opening fence, such as `sh no-run`.
    Code { info: &'a str, body: String },
    /// The text of a `<!-- test: ... -->` comment that is on a line of its own.
    Directive(&'a str),
    /// Any other line.
    Prose(&'a str),
}

/// Returns the elements of a page, each with the number of its first line.
pub fn parse(page: &str) -> Vec<(usize, Element<'_>)> {
    let mut elements = Vec::new();
    let mut lines = page.lines().enumerate();
    while let Some((index, line)) = lines.next() {
        let text = line.trim();
        let element = if let Some(info) = text.strip_prefix("```") {
            // A block in a list item is indented like its fence.
            let indent = &line[..line.len() - line.trim_start().len()];
            let mut body = String::new();
            for (_, code) in lines.by_ref().take_while(|(_, code)| code.trim() != "```") {
                body.push_str(code.strip_prefix(indent).unwrap_or(code));
                body.push('\n');
            }
            Element::Code { info: info.trim(), body }
        } else if let Some(directive) = text.strip_prefix("<!-- test:").and_then(|rest| rest.strip_suffix("-->")) {
            Element::Directive(directive.trim())
        } else {
            Element::Prose(line)
        };
        elements.push((index + 1, element));
    }
    elements
}

/// Returns the file name in an info string such as `python title="backend.py"`.
pub fn title(info: &str) -> Option<&str> {
    info.split_once(" title=\"")?.1.strip_suffix('"')
}

#[test]
fn a_title_names_a_file() {
    assert_eq!(title(r#"python title="backend.py""#), Some("backend.py"));
    assert_eq!(title("python"), None);
}

#[test]
fn a_page_is_split_into_elements() {
    let page = "<!-- test: game g -->\n  ```sh no-run\n  a\n    b\n  ```\nText\n";
    let code = Element::Code { info: "sh no-run", body: "a\n  b\n".to_owned() };
    assert_eq!(parse(page), [(1, Element::Directive("game g")), (2, code), (6, Element::Prose("Text"))]);
}
