//! Adds sorted rows to RocksDB as a finished file, which avoids the memtable, its flush and later compactions.

use std::{
    fs,
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
};

use rocksdb::{IngestExternalFileOptions, SstFileWriter};

use super::{Db, handle};
use crate::{
    Result,
    engine::{Family, Rows},
    segment::{list, remove_if_present},
};

/// The extension of a file that is being written in the database's directory. RocksDB ignores it.
const EXTENSION: &str = "ingest";

/// Writes `rows`, of which there must be at least one, to a file with `options`, and adds it to a family.
pub(super) fn write(db: &Db, family: Family, options: &rocksdb::Options, rows: &mut dyn Rows) -> Result<()> {
    static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
    let path = db.path().join(format!("{}.{EXTENSION}", NEXT_NUMBER.fetch_add(1, Ordering::Relaxed)));
    let mut fill_and_add = || -> Result<()> {
        let mut writer = SstFileWriter::create(options);
        writer.open(&path)?;
        while let Some((key, value)) = rows.next()? {
            writer.put(key, value)?;
        }
        writer.finish()?;

        let mut ingestion = IngestExternalFileOptions::default();
        ingestion.set_move_files(true);
        Ok(db.ingest_external_file_cf_opts(&handle(db, family), &ingestion, vec![&path])?)
    };
    let added = fill_and_add();
    added.and(remove_if_present(&path, |path| fs::remove_file(path)))
}

/// Removes the files that a crash has left, which no erasure would reach.
pub(super) fn remove_leftovers(dir: &Path) -> Result<()> {
    let files = if dir.exists() { list(dir)? } else { Vec::new() };
    let mut leftovers = files.iter().filter(|path| path.extension().is_some_and(|extension| extension == EXTENSION));
    leftovers.try_for_each(|path| remove_if_present(path, |path| fs::remove_file(path)))
}
