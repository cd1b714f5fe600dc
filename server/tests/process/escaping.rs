//! Stored text stays text in reports and on the terminal, and stays exact in JSON output.

use std::fs;

use serde_json::Value;

use crate::support::{self, Server};

const CLEAR_SCREEN: &str = "\u{1b}[2J";

#[test]
fn stored_text_is_not_interpreted() {
    let dir = tempfile::tempdir().expect("directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let galoo = |arguments: &[&str]| {
        let output = support::galoo(&[arguments, &["--addr", &server.grpc().to_string()]].concat());
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).expect("UTF-8")
    };
    galoo(&["game", "create", "g", "--shards", "1"]);
    for player in ["=1+1", "<script>", "![a](b)", CLEAR_SCREEN] {
        galoo(&["append", player, "login", "--game", "g"]);
    }
    let query = "SELECT player_id AS \"@<i>\", -5 AS n FROM events ORDER BY 1";
    let file = dir.path().join("players.sql");
    fs::write(&file, format!("-- <b>{CLEAR_SCREEN}\n{query};\n")).expect("writes");
    let file = file.display().to_string();
    let [csv, markdown, html] =
        ["csv", "md", "html"].map(|format| galoo(&["report", &file, "--game", "g", "--format", format]));
    assert!(csv.starts_with("\"'@<i>\",n\r\n") && csv.contains("\r\n\"'=1+1\",-5\r\n"), "{csv}");
    assert!(!markdown.contains('<') && markdown.contains(r"| !\[a\](b) | -5 |"), "{markdown}");
    assert!(["<script>", "<i>", "<b>"].iter().all(|tag| !html.contains(tag)) && html.contains("<svg"), "{html}");
    let (table, events) = (galoo(&["sql", "--game", "g", "-c", query]), galoo(&["scan", "--game", "g"]));
    for text in [csv, markdown, html, table, events] {
        assert!(!text.contains('\u{1b}') && text.contains("2J"), "{text:?}");
    }
    let rows = galoo(&["sql", "--game", "g", "--json", "-c", query]);
    let players = rows.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")["@<i>"].clone());
    assert_eq!(players.collect::<Vec<_>>(), [CLEAR_SCREEN, "![a](b)", "<script>", "=1+1"]);
    assert!(server.stop().success());
}
