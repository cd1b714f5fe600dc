//! Drops the entries of [deletions](crate::deletion) whose events no chunk, segment or row file holds any more.
//! [`super::choose_erasure`] and [`super::row_files::choose`] select the files to rewrite.

use std::sync::Arc;

use galoo_proto::{Hlc, Keyspace};
use prost::Message;

use crate::{
    Result,
    deletion::decode_row,
    engine::{Engine, Family, WriteBatch},
    key,
    view::{Source, View},
};

/// Returns the time of the latest pending deletion that is complete in all files, as all earlier ones are.
pub fn completed_deletions(view: &View) -> Result<Option<Hlc>> {
    let Some(deletions) = view.deletions()? else { return Ok(None) };
    let in_source = |source: &Source| {
        let clean = match source {
            Source::Segment(segment) => Hlc(segment.clean_hlc),
            Source::Chunk(_) => Hlc(0),
        };
        deletions.first_in(source.first_seq().0..=source.last_seq().0, clean).filter(|_| source.rows() > 0)
    };
    let rows = view.files().rows();
    let (files, in_progress) = rows.fence(view.keyspace(), view.last_hidden());
    let in_row_files = files.iter().filter_map(|file| deletions.first_in(file.seqs(), file.visibility().erased));
    let in_drafts = in_progress.and_then(|clean| deletions.first_in(0..=u64::MAX, clean));
    let first_pending = view.sources()?.iter().filter_map(in_source).chain(in_row_files).chain(in_drafts).min();

    let completed = deletions.last_before(first_pending.unwrap_or(Hlc(u64::MAX)));
    if completed.is_some() {
        // A replaced file that a power loss brought back would have no entry to hide its events.
        rows.remove_unlisted(view.keyspace())?;
    }
    Ok(completed)
}

/// Drops the entries up to the result of [`completed_deletions`].
///
/// Must run on the apply thread, which is the shard's only writer.
pub fn commit_deletions(engine: &Arc<dyn Engine>, keyspace: Keyspace, completed: Hlc) -> Result<()> {
    let key = key::deletions(keyspace);
    let mut row = decode_row(engine.get(Family::Meta, &key)?)?;
    row.entries.retain(|entry| entry.hlc > completed.0);
    let mut batch = WriteBatch::default();
    if row.entries.is_empty() {
        batch.delete(Family::Meta, key);
    } else {
        batch.put(Family::Meta, key, row.encode_to_vec());
    }
    engine.write(batch)
}
