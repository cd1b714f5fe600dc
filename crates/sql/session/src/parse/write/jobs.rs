//! Parses the statements about jobs.
//!
//! ```text
//! CREATE JOB [IF NOT EXISTS] name [WITH (option = value, ...)] AS statement
//! WAIT FOR JOB name | PAUSE JOB name | RESUME JOB name | CANCEL JOB name | DROP JOB [IF EXISTS] name
//! ```

use datafusion::sql::sqlparser::tokenizer::Token;
use galoo_pgtypes::sqlstate;
use galoo_proto::job::{Program, ROWS_PER_SECOND_DEFAULT, check_name};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    SqlError,
    parse::{
        Tokens,
        options::{Options, string},
    },
};

/// The name and the options of a job.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct JobDefinition {
    /// `None` for a plain statement.
    pub(crate) name: Option<String>,
    pub(crate) if_not_exists: bool,
    pub(crate) is_dry_run: bool,
    /// A program that has only the job's options.
    pub(crate) options: Box<Program>,
    /// A hash of the statement after `AS`. Whitespace, comments and the case of unquoted words do not count.
    pub(crate) statement_hash: u64,
}

impl Default for JobDefinition {
    fn default() -> Self {
        let options =
            Box::new(Program { rows_per_second: ROWS_PER_SECOND_DEFAULT, is_maintenance: true, ..Program::default() });
        Self { name: None, if_not_exists: false, is_dry_run: false, options, statement_hash: 0 }
    }
}

/// A statement about an existing job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Control {
    Wait,
    Pause,
    Resume,
    Cancel,
    Drop { if_exists: bool },
}

impl Control {
    /// Returns the command tag.
    pub(crate) fn tag(self) -> &'static str {
        match self {
            Self::Wait => "WAIT FOR JOB",
            Self::Pause => "PAUSE JOB",
            Self::Resume => "RESUME JOB",
            Self::Cancel => "CANCEL JOB",
            Self::Drop { .. } => "DROP JOB",
        }
    }
}

/// Consumes a job's name, which is an identifier or a string.
fn name(rest: &mut Tokens<'_>) -> Result<String, SqlError> {
    let name = match string(rest) {
        Some(name) => name,
        None => rest.identifier()?,
    };
    check_name(&name).map_err(|invalid| SqlError::new(sqlstate::INVALID_NAME, invalid.to_string()))?;
    Ok(name)
}

/// Parses a statement about an existing job. Returns `None` for any other statement.
pub(super) fn control(mut rest: Tokens<'_>) -> Result<Option<(Control, String)>, SqlError> {
    let phrases = [
        ("wait for job", Control::Wait),
        ("pause job", Control::Pause),
        ("resume job", Control::Resume),
        ("cancel job", Control::Cancel),
        ("drop job if exists", Control::Drop { if_exists: true }),
        ("drop job", Control::Drop { if_exists: false }),
    ];
    let Some((_, control)) = phrases.into_iter().find(|(phrase, _)| rest.eat(phrase)) else { return Ok(None) };
    let name = name(&mut rest)?;
    rest.end().map(|()| Some((control, name)))
}

fn flag(options: &mut Options, name: &'static str) -> Result<bool, SqlError> {
    Ok(options.parsed(name, "true or false", |text| text.parse::<bool>().ok())?.unwrap_or(false))
}

/// Reads a list of invariants that are separated by commas.
fn invariants(options: &mut Options, name: &'static str) -> Vec<String> {
    let Some(list) = options.text(name) else { return Vec::new() };
    list.split(',').map(|invariant| invariant.trim().to_owned()).collect()
}

/// Consumes `CREATE JOB ... AS` if it comes next.
pub(super) fn definition(rest: &mut Tokens<'_>) -> Result<Option<JobDefinition>, SqlError> {
    if !rest.eat("create job") {
        return Ok(None);
    }
    let if_not_exists = rest.eat("if not exists");
    let name = Some(name(rest)?);

    let mut given = Options::parse(rest, "with")?;
    let is_dry_run = flag(&mut given, "dry_run")?;
    let options = Box::new(Program {
        rows_per_second: given.integer("rows_per_second", 1)?.unwrap_or(ROWS_PER_SECOND_DEFAULT),
        source: flag(&mut given, "source")?,
        sink: flag(&mut given, "sink")?,
        sources: invariants(&mut given, "sources"),
        sinks: invariants(&mut given, "sinks"),
        skips_periodic_leaderboards: flag(&mut given, "skip_periodic_leaderboards")?,
        is_maintenance: !flag(&mut given, "count_as_play")?,
        ..Program::default()
    });
    given.finish()?;
    if (options.source && !options.sources.is_empty()) || (options.sink && !options.sinks.is_empty()) {
        let message = "source and sink cover all invariants, so they exclude sources and sinks, respectively";
        return Err(SqlError::new(sqlstate::INVALID_PARAMETER_VALUE, message));
    }

    rest.expect("as")?;
    let text = |token: &Token| match token {
        Token::Word(word) if word.quote_style.is_none() => word.value.to_ascii_lowercase(),
        other => other.to_string(),
    };
    let statement_hash = xxh3_64(Vec::from_iter(rest.items.iter().map(text)).join("\0").as_bytes());
    Ok(Some(JobDefinition { name, if_not_exists, is_dry_run, options, statement_hash }))
}
