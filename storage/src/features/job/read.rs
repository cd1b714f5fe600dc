//! Reads the records, counts and rows of [jobs](crate::features::job::apply), and the cells that their rows refer to.

use galoo_proto::{
    Token,
    command::{CommitTransaction, Outcome},
    job::{Column, Counts, Job, Part, Row},
    value::Cell,
};
use prost::Message;

use crate::{
    Error, Result,
    cell::{CurrentCell, Header},
    engine::{Direction, Family},
    features::job::apply::{preview_commits, read_all},
    key::{self, RowKind, Selection},
    shard::{decoded, row_ranges::StoredRows},
    state::read::cells::cell,
    view::View,
};

/// The size of the rows at which a page ends, and also of the cells at which a read of cells ends.
const PAGE_BYTES: usize = 4 << 20;
/// Maximum number of rows whose cells one batched lookup reads.
const LOOKUP_ROWS_MAX: usize = 256;

/// A job's pending rows or its rejected rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobRows {
    /// The rows without an outcome.
    Pending,
    /// The rejected rows, with their reasons.
    Rejected,
}

impl From<JobRows> for RowKind {
    fn from(rows: JobRows) -> Self {
        match rows {
            JobRows::Pending => Self::JobRow,
            JobRows::Rejected => Self::JobRejection,
        }
    }
}

/// A position among a job's rows, which are ordered by token. It is valid in every shard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobCursor {
    token: u64,
    /// The part of the key after the token.
    suffix: Vec<u8>,
}

impl JobCursor {
    /// Returns the position before the rows with `token`.
    pub fn at(token: Token) -> Self {
        Self { token: token.0, suffix: Vec::new() }
    }

    /// Returns the position of a row.
    pub fn of(row: &Row) -> Self {
        let mut suffix = Vec::new();
        key::push_text(&mut suffix, row.player_id.as_bytes());
        suffix.extend(row.slot().to_be_bytes());
        Self { token: Token::of(&row.player_id).0, suffix }
    }

    /// Returns the token, which determines the shard.
    pub fn token(&self) -> Token {
        Token(self.token)
    }
}

/// The current state of a job's row.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JobCells {
    /// Whether the player has any live cell.
    pub has_state: bool,
    /// The live cell of each column.
    pub cells: Vec<Option<Cell>>,
}

impl View {
    /// Returns the records of all jobs. Only the shard that owns token 0 has any.
    pub fn jobs(&self) -> Result<Vec<Job>> {
        if self.state.jobs_hlc == 0 { Ok(Vec::new()) } else { read_all(self.reader(), self.keyspace, RowKind::Job) }
    }

    /// Returns the record of one job.
    pub fn job(&self, job: u64) -> Result<Option<Job>> {
        decoded("job", self.reader.get(Family::Producers, &key::of_job(self.keyspace, RowKind::Job, job))?)
    }

    /// Returns the shard's counts for each of `jobs`.
    pub fn job_counts(&self, jobs: &[u64]) -> Result<Vec<Counts>> {
        let keys: Vec<_> = jobs.iter().map(|job| key::of_job(self.keyspace, RowKind::JobPart, *job)).collect();
        let counts = |row: Option<Vec<u8>>| -> Result<Counts> {
            // The child of a split has a copy of its parent's part until it first changes it.
            let part = decoded::<Part>("job", row)?.filter(|part| part.range_start == self.range().start);
            Ok(part.and_then(|part| part.counts).unwrap_or_default())
        };
        self.reader.get_many(Family::Producers, &keys)?.into_iter().map(counts).collect()
    }

    /// Returns up to `rows_max` rows of a job from the position `from`, which must be in the shard. Also returns the
    /// position of the next page, which is in the next shard after the last row, and `None` at the end of the ring.
    pub fn job_rows(
        &self,
        job: u64,
        kind: JobRows,
        from: &JobCursor,
        rows_max: usize,
    ) -> Result<(Vec<Row>, Option<JobCursor>)> {
        let mut range = RowKind::from(kind).range(self.keyspace, Some(job), from.token().0..=u64::MAX);
        range.start.extend(&from.suffix);

        let mut rows = self.reader.rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        let mut page = Vec::new();
        let mut bytes = 0;
        while let Some((_, stored)) = rows.next()? {
            let row = Row::decode(stored).map_err(|error| Error::row("job row", error))?;
            if page.len() >= rows_max || bytes >= PAGE_BYTES {
                return Ok((page, Some(JobCursor::of(&row))));
            }
            bytes += stored.len();
            page.push(row);
        }
        let end = self.range().end;
        Ok((page, (end != 0).then(|| JobCursor::at(Token(end)))))
    }

    /// Returns a player's pending or rejected rows, each with the id of its job.
    pub fn job_rows_of(&self, player: &str, kind: JobRows) -> Result<Vec<(u64, Row)>> {
        let mut found = Vec::new();
        for job in StoredRows::of(self).ids(RowKind::JobPart)? {
            let range = key::job_rows_of_player(self.keyspace, kind.into(), job, player);
            let mut rows = self.reader.rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
            while let Some((_, stored)) = rows.next()? {
                found.push((job, Row::decode(stored).map_err(|error| Error::row("job row", error))?));
            }
        }
        Ok(found)
    }

    /// Reads the cells of `columns` for the first of `rows`: at least one, and more while their cells are small.
    pub fn job_cells(&self, rows: &[Row], columns: &[Column]) -> Result<Vec<JobCells>> {
        let mut found = Vec::new();
        let mut bytes = 0;
        // The size of the cells is unknown at first, so the lookups start small.
        let mut lookup_rows = 1;
        while found.len() < rows.len() && bytes < PAGE_BYTES {
            let next = &rows[found.len()..rows.len().min(found.len() + lookup_rows)];
            let mut keys = Vec::with_capacity(next.len() * (columns.len() + 1));
            for row in next {
                keys.push(key::row(self.keyspace, &row.player_id));
                let cells = columns.iter().map(|column| column.cell(row));
                keys.extend(
                    cells.map(|(family, qualifier)| key::cell(self.keyspace, &row.player_id, family, qualifier)),
                );
            }
            let stored = match self.reader.get_many_once(Family::Cells, &keys) {
                // Unexpectedly large cells can exceed the size limit of a response.
                Err(Error::Remote(_)) if next.len() > 1 => break,
                stored => stored?,
            };

            bytes += stored.iter().flatten().map(Vec::len).sum::<usize>();
            for (row, stored) in next.iter().zip(stored.chunks(columns.len() + 1)) {
                found.push(self.decode_job_cells(row, columns, stored)?);
            }
            let fitting = PAGE_BYTES.saturating_sub(bytes) / (bytes / found.len()).max(1);
            lookup_rows = fitting.clamp(1, LOOKUP_ROWS_MAX.min(4 * lookup_rows));
        }
        Ok(found)
    }

    /// Returns the outcomes that transactions within this shard would have if they were applied in order.
    pub fn preview_commits(&self, commits: Vec<CommitTransaction>) -> Result<Vec<Outcome>> {
        preview_commits(self, commits)
    }

    /// Decodes a player's row header, which comes first in `stored`, and the cells of `columns`.
    fn decode_job_cells(&self, row: &Row, columns: &[Column], stored: &[Option<Vec<u8>>]) -> Result<JobCells> {
        let header = stored[0].as_deref().map(Header::decode).transpose()?.unwrap_or_default();
        // The header counts cells that have expired since the last write.
        let has_state = header.cells > 0
            && (header.expires_first > self.now || !self.live_cells(&row.player_id, &Selection::Row, 1, 0)?.is_empty());

        let mut cells = Vec::with_capacity(columns.len());
        for (column, stored) in columns.iter().zip(&stored[1..]) {
            let current = stored.as_deref().map(CurrentCell::decode).transpose()?;
            let newest = current.and_then(|current| current.values.into_iter().next());
            let (family, qualifier) = column.cell(row);
            let live = newest.filter(|newest| newest.expires > self.now);
            cells.push(live.map(|newest| cell(family.to_owned(), qualifier.to_owned(), newest)));
        }
        Ok(JobCells { has_state, cells })
    }
}
