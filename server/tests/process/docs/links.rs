//! Checks that every relative link in the repository's Markdown files names an existing file and heading.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::{
    markdown::{self, Element},
    repository,
};

/// Returns the Markdown files below `dir`, except those in hidden directories and in build output.
fn pages(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).expect("lists a directory") {
        let entry = entry.expect("a directory entry");
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_skipped = name.starts_with('.') || matches!(name.as_str(), "target" | "dist" | "node_modules");
        if name.ends_with(".md") {
            found.push(entry.path());
        } else if !is_skipped && entry.file_type().expect("a file type").is_dir() {
            found.extend(pages(&entry.path()));
        }
    }
    found
}

/// Returns a page's text without its code blocks.
fn prose(page: &Path) -> String {
    let text = fs::read_to_string(page).expect("reads a page");
    let mut prose_text = String::new();
    for (_, element) in markdown::parse(&text) {
        if let Element::Prose(line) = element {
            prose_text.push_str(line);
        }
        prose_text.push('\n');
    }
    prose_text
}

/// Returns the targets of the inline links in `text`, ignoring code spans.
fn targets(text: &str) -> Vec<&str> {
    text.split("\n\n")
        .flat_map(|paragraph| paragraph.split('`').step_by(2))
        .flat_map(|outside_code| outside_code.split("](").skip(1))
        .filter_map(|rest| rest.split([')', ' ']).next())
        .collect()
}

/// Returns the anchor that GitHub gives a heading, or `None` if the line is not a heading.
fn anchor(line: &str) -> Option<String> {
    let title = line.strip_prefix('#')?.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    Some(title.chars().filter(|character| character.is_alphanumeric() || matches!(*character, '-' | '_')).collect())
}

fn resolves(page: &Path, target: &str) -> bool {
    let (path, fragment) = target.split_once('#').unwrap_or((target, ""));
    let file = if path.is_empty() { page.to_owned() } else { page.parent().expect("a directory").join(path) };
    let has_heading = || prose(&file).lines().filter_map(anchor).any(|heading| heading == fragment);
    let needs_heading = !fragment.is_empty() && file.extension().is_some_and(|extension| extension == "md");
    file.exists() && (!needs_heading || has_heading())
}

#[test]
fn links_and_headings_are_recognised() {
    assert_eq!(targets("[`a`](a.md#b), `x[0](y)` and [c\nd](../c)"), ["a.md#b", "../c"]);
    assert_eq!(anchor("## P4: Rollups equal `raw_events`").as_deref(), Some("p4-rollups-equal-raw_events"));
}

#[test]
fn pages_in_nested_directories_are_found() {
    let found = pages(repository());
    for page in ["README.md", "docs/start/install.md", "docs/contributing/internals/README.md"] {
        assert!(found.contains(&repository().join(page)), "{page}");
    }
}

#[test]
fn relative_links_resolve() {
    let mut checked = 0;
    let mut broken = Vec::new();
    for page in pages(repository()) {
        let text = prose(&page);
        // A target with a colon has a scheme, such as `https:`.
        for target in targets(&text).into_iter().filter(|target| !target.contains(':')) {
            checked += 1;
            if !resolves(&page, target) {
                broken.push(format!("{}: {target}", page.display()));
            }
        }
    }
    assert!(checked > 0, "found no relative links");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}
