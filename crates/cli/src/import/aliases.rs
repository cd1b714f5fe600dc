//! Makes the anonymous ids of an input aliases of their players, after its events are stored.
//!
//! The pairs wait in a temporary file, one JSON array per line. They keep the order of the input, because the first
//! alias of an id wins.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, Seek, Write},
};

use anyhow::Context;
use galoo_client::Client;
use galoo_import::counted;
use galoo_proto::data::{AliasPair, AliasRequest, alias_result::Status};
use serde::Serialize;

use crate::Failure;

/// Maximum number of pairs in one request.
const REQUEST_PAIRS_MAX: usize = 1_000;
const CANNOT_QUEUE: &str = "cannot use a temporary file for the aliases";

/// The numbers of an input's pairs.
#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct AliasCounts {
    pub(super) found: u64,
    created: u64,
    existing: u64,
    refused: u64,
    /// The aliases whose events are still moving.
    pending: u64,
}

impl AliasCounts {
    pub(super) fn add(&mut self, other: Self) {
        self.found += other.found;
        self.created += other.created;
        self.existing += other.existing;
        self.refused += other.refused;
        self.pending += other.pending;
    }

    /// Returns the line for the summary, or `None` if there are no pairs.
    pub(super) fn summary(self, is_dry: bool) -> Option<String> {
        let Self { found, created, existing, refused, pending } = self;
        let results = format!("aliases: {created} created, {existing} existing, {refused} refused");
        match (found, pending) {
            (0, _) => None,
            _ if is_dry => Some(format!("aliases: {found} found")),
            (_, 0) => Some(results),
            _ => Some(format!("{results}; the events of {pending} are still moving")),
        }
    }
}

/// The pairs that wait to be sent.
#[derive(Default)]
pub(super) struct AliasQueue {
    /// `None` until the first pair.
    file: Option<BufWriter<File>>,
}

impl AliasQueue {
    pub(super) fn push(&mut self, pairs: &[AliasPair]) -> Result<(), Failure> {
        if self.file.is_none() && !pairs.is_empty() {
            self.file = Some(BufWriter::new(tempfile::tempfile().context(CANNOT_QUEUE)?));
        }
        let Some(file) = &mut self.file else { return Ok(()) };
        for pair in pairs {
            writeln!(file, "{}", serde_json::json!([pair.from_id, pair.to_id])).context(CANNOT_QUEUE)?;
        }
        Ok(())
    }

    /// Sends the pairs and counts their results. Returns a warning if some did not become aliases.
    pub(super) async fn send(
        self,
        client: &Client,
        game: &str,
        source: &str,
        counts: &mut AliasCounts,
    ) -> Result<Option<String>, Failure> {
        let Some(writer) = self.file else { return Ok(None) };
        let mut file = writer.into_inner().map_err(io::IntoInnerError::into_error).context(CANNOT_QUEUE)?;
        file.rewind().context(CANNOT_QUEUE)?;
        let mut reader = BufReader::new(file);

        let mut first_refusal: Option<String> = None;
        loop {
            let pairs = read_pairs(&mut reader).context(CANNOT_QUEUE)?;
            if pairs.is_empty() {
                let refused = counted(counts.refused, "anonymous id");
                return Ok(first_refusal.map(|first| format!("could not merge {refused}; the first is {first}")));
            }
            let request = AliasRequest { game: game.to_owned(), aliases: pairs.clone(), source: source.to_owned() };
            let results = client.alias(request).await?;

            for (pair, result) in pairs.iter().zip(results) {
                counts.pending += u64::from(result.pending);
                match result.status() {
                    Status::Created => counts.created += 1,
                    Status::Exists => counts.existing += 1,
                    Status::Refused | Status::Unspecified => {
                        counts.refused += 1;
                        let describe = || format!("{:?} into {:?}: {}", pair.from_id, pair.to_id, result.reason);
                        first_refusal = first_refusal.or_else(|| Some(describe()));
                    }
                }
            }
        }
    }
}

/// Returns the source of the aliases that an import's main producer creates. It is no producer's id, so an undo removes
/// the aliases only if it names this source too.
pub(super) fn source_of(producer: &str) -> String {
    format!("{}:aliases", galoo_import::manifest::Manifest::of(producer).undo_marker())
}

/// Reads the pairs of the next request.
fn read_pairs(reader: &mut BufReader<File>) -> anyhow::Result<Vec<AliasPair>> {
    let mut pairs = Vec::new();
    for line in reader.lines().take(REQUEST_PAIRS_MAX) {
        let (from_id, to_id): (String, String) = serde_json::from_str(&line?)?;
        pairs.push(AliasPair { from_id, to_id });
    }
    Ok(pairs)
}
