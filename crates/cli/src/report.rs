//! `galoo report`: runs the queries of a SQL file and renders the results as CSV, Markdown or HTML with charts.
//!
//! Every value, column name and title passes through [`escape`], so stored text is never interpreted.

mod chart;

use std::{fmt::Write as _, io::Write as _, path::PathBuf};

use anyhow::Context;
use clap::{Args, ValueEnum};
use tokio_postgres::types::Type;

use super::{
    Failure, escape, output,
    sql::{Session, SessionArgs},
};

/// Maximum number of rows per query. Reports are meant for reading, not for bulk export.
const ROWS_MAX: usize = 100_000;

#[derive(Args)]
pub struct ReportArgs {
    /// SQL file; the comment before a query becomes its title
    file: PathBuf,
    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Md)]
    format: Format,
    #[command(flatten)]
    session: SessionArgs,
}

#[derive(Clone, Copy, ValueEnum)]
enum Format {
    /// RFC 4180, with an empty line between results
    Csv,
    /// Markdown tables
    Md,
    /// A self-contained page with a chart for each numeric result
    Html,
}

/// The result of one query.
pub(super) struct QueryResult {
    title: String,
    header: Vec<String>,
    types: Vec<Type>,
    /// Cells as text, with `None` for null.
    rows: Vec<Vec<Option<String>>>,
}

pub(super) async fn run(args: ReportArgs) -> Result<(), Failure> {
    let text = std::fs::read_to_string(&args.file).with_context(|| format!("cannot read {}", args.file.display()))?;
    let session = Session::open(&args.session).await?;
    let mut results = Vec::new();
    for statement in super::sql::statements(&text).into_iter().filter(|statement| !is_comment(statement)) {
        let (header, rows) = session.query(statement, ROWS_MAX).await?;
        // Statements without a result set, such as SET, do not appear in the report.
        if header.is_empty() {
            continue;
        }
        let types = session.types(statement).await?;
        results.push(QueryResult { title: title(statement), header, types, rows });
    }
    if results.is_empty() {
        crate::doubts::warn(format_args!("{} has no query, so the report is empty", args.file.display()));
    }

    let name = args.file.file_stem().map_or_else(String::new, |name| name.to_string_lossy().into_owned());
    let report = match args.format {
        Format::Csv => results.iter().map(csv).collect::<Vec<_>>().join("\r\n"),
        Format::Md => results.iter().map(markdown).collect::<Vec<_>>().join("\n"),
        Format::Html => page(&format!("{name} of {}", args.session.game), &results),
    };
    output::printed(std::io::stdout().write_all(report.as_bytes()))
}

fn is_comment(statement: &str) -> bool {
    statement.lines().all(|line| line.trim().is_empty() || line.trim_start().starts_with("--"))
}

/// Returns the text of the comment lines that precede a query.
fn title(statement: &str) -> String {
    let lines = statement.lines().map(str::trim).skip_while(|line| line.is_empty());
    let lines = lines.map_while(|line| line.strip_prefix("--")).map(str::trim);
    lines.collect::<Vec<_>>().join(" ")
}

fn csv(result: &QueryResult) -> String {
    let line = |cells: Vec<String>| cells.join(",") + "\r\n";
    let mut text = line(result.header.iter().map(|name| escape::csv(name)).collect());
    for row in &result.rows {
        text += &line(row.iter().map(|cell| cell.as_deref().map_or_else(String::new, escape::csv)).collect());
    }
    text
}

fn is_number(kind: &Type) -> bool {
    [Type::INT2, Type::INT4, Type::INT8, Type::FLOAT4, Type::FLOAT8, Type::NUMERIC].contains(kind)
}

fn markdown(result: &QueryResult) -> String {
    let title = escape::markdown(&result.title);
    let line = |cells: Vec<String>| format!("| {} |\n", cells.join(" | "));
    let mut text = if title.is_empty() { String::new() } else { format!("## {title}\n\n") };
    text += &line(result.header.iter().map(|name| escape::markdown(name)).collect());
    text += &line(result.types.iter().map(|kind| if is_number(kind) { "---:" } else { "---" }.to_owned()).collect());
    for row in &result.rows {
        text += &line(row.iter().map(|cell| cell.as_deref().map_or_else(String::new, escape::markdown)).collect());
    }
    text
}

/// The page's content security policy. The page needs no script and no external resource, so a browser allows none.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'";

/// The page's style sheet. It follows the browser's light or dark color scheme.
const STYLE: &str = "\
:root { color-scheme: light dark; font: 15px/1.5 system-ui, sans-serif }
body { max-width: 60rem; margin: 2rem auto; padding: 0 1rem }
table { border-collapse: collapse; margin: 1rem 0; font-variant-numeric: tabular-nums }
th, td { padding: .2rem .8rem; text-align: left; border-bottom: 1px solid #8884 }
.number { text-align: right }
svg { width: 100%; height: auto } text { fill: currentColor; font-size: 12px }
details summary { cursor: pointer }";

/// A table below a chart is collapsed if it has more rows than this.
const ROWS_OPEN: usize = 20;

fn page(title: &str, results: &[QueryResult]) -> String {
    let title = escape::html(title);
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>{title}</title>\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"{POLICY}\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n<style>\n{STYLE}\n</style></head>\n<body><h1>{title}</h1>\n"
    );
    for result in results {
        let chart = chart::draw(result).unwrap_or_default();
        let open = if chart.is_empty() || result.rows.len() <= ROWS_OPEN { " open" } else { "" };
        let count = result.rows.len();
        let class =
            |column: usize| if result.types.get(column).is_some_and(is_number) { " class=\"number\"" } else { "" };
        let cells = |tag: &str, cells: &mut dyn Iterator<Item = &str>| {
            let cells = cells
                .enumerate()
                .map(|(column, text)| format!("<{tag}{}>{}</{tag}>", class(column), escape::html(text)));
            format!("<tr>{}</tr>\n", cells.collect::<String>())
        };
        // Writing to a `String` cannot fail.
        let _ = write!(
            page,
            "<h2>{}</h2>\n{chart}<details{open}><summary>{count} rows</summary>\n<table>\n",
            escape::html(&result.title)
        );
        page += &cells("th", &mut result.header.iter().map(String::as_str));
        for row in &result.rows {
            page += &cells("td", &mut row.iter().map(|cell| cell.as_deref().unwrap_or_default()));
        }
        page += "</table></details>\n";
    }
    page + "</body></html>\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(types: &[Type], rows: &[&[Option<&str>]]) -> QueryResult {
        let rows = rows.iter().map(|row| row.iter().map(|cell| cell.map(str::to_owned)).collect()).collect();
        QueryResult { title: "a < b".to_owned(), header: vec!["day".into(), "n|m".into()], types: types.to_vec(), rows }
    }

    #[test]
    fn results_render_as_csv_markdown_and_html() {
        let result = result(&[Type::TEXT, Type::INT8], &[&[Some("a,\"b\"\n|"), Some("5")], &[Some(""), None]]);
        assert_eq!(csv(&result), "day,n|m\r\n\"a,\"\"b\"\"\n|\",5\r\n\"\",\r\n");
        assert_eq!(markdown(&result), "## a &lt; b\n\n| day | n\\|m |\n| --- | ---: |\n| a,\"b\" \\| | 5 |\n|  |  |\n");
        let page = page("x", &[result]);
        assert!(page.contains("<h2>a &lt; b</h2>") && page.contains("<td class=\"number\">5</td>"), "{page}");
    }

    #[test]
    fn a_comment_becomes_the_title_of_the_next_query() {
        assert_eq!(title("\n -- players\n--  by day\nselect 1 -- one"), "players by day");
        assert_eq!(title("select 1"), "");
        assert!(is_comment("\n-- the end\n") && !is_comment("-- x\nselect 1"));
    }

    /// Time series become line charts, named values become bar charts, and other results get no chart.
    #[test]
    fn results_with_numeric_columns_get_a_chart() {
        let days = result(
            &[Type::TIMESTAMP, Type::INT8],
            &[
                &[Some("2026-01-01 00:00:00"), Some("5")],
                &[Some("2026-01-02 00:00:00"), None],
                &[Some("2026-01-04 00:00:00"), Some("-1.5")],
            ],
        );
        let drawn = chart::draw(&days).expect("a chart");
        assert!(drawn.contains("<polyline") && drawn.contains("n|m") && !drawn.contains("NaN"), "{drawn}");
        let names = result(&[Type::TEXT, Type::INT8], &[&[Some("<sabre>"), Some("5")], &[None, Some("0")]]);
        let drawn = chart::draw(&names).expect("a chart");
        assert!(drawn.contains("&lt;sabre&gt;") && drawn.matches("<rect").count() == 2, "{drawn}");
        assert!(chart::draw(&result(&[Type::TEXT, Type::TEXT], &[&[Some("a"), Some("b")]])).is_none());
        assert!(chart::draw(&result(&[Type::TIMESTAMP, Type::INT8], &[])).is_none());
    }
}
