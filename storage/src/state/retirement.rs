//! Retirement moves a row's expired cells to the history, so that reads of the current state no longer pass them.
//!
//! A cell expires without a command. It would stay in its row until the garbage collection time had passed and the
//! engine had compacted its file. Retirement changes no result, and runs only for rows that reads have
//! [reported](super::read::sparse).

use galoo_proto::{
    Hlc, Token,
    command::{Outcome, RetireCells},
};

use crate::{
    Result,
    cell::{CurrentCell, Header, NEVER, PastVersion},
    engine::{Direction, Family},
    key::{self, Selection},
    shard::{apply_batch::ApplyBatch, done},
    view::View,
};

/// The number of expired cells, and their size, at which a command ends.
const COMMAND_CELLS_MAX: usize = 4_096;
const COMMAND_BYTES_MAX: usize = 4 << 20;

impl View {
    /// Returns the commands that retire the cells of a player that have expired.
    pub fn retirements(&self, player: &str) -> Result<Vec<RetireCells>> {
        let range = key::cells(self.keyspace(), player, &Selection::Row);
        let mut rows = self.reader().rows(Family::Cells, &range.start..&range.end, Direction::Forward)?;
        let mut commands: Vec<RetireCells> = Vec::new();
        let mut cells = 0;
        let mut bytes = 0;
        while let Some((cell, row)) = rows.next()? {
            if !(Hlc(1)..=self.read_time()).contains(&CurrentCell::expiry_of(row)?) {
                continue;
            }
            let name = cell[range.start.len()..].to_vec();
            match commands.last_mut().filter(|_| cells < COMMAND_CELLS_MAX && bytes < COMMAND_BYTES_MAX) {
                Some(command) => command.last = name,
                None => {
                    commands.push(RetireCells { player_id: player.to_owned(), first: name.clone(), last: name });
                    cells = 0;
                    bytes = 0;
                }
            }
            cells += 1;
            bytes += row.len();
        }
        Ok(commands)
    }
}

impl ApplyBatch {
    /// Retires the expired cells in a range of a row.
    pub(crate) fn retire_cells(&mut self, retire: &RetireCells) -> Result<Outcome> {
        // A prepared transaction may commit at a time before an expiry.
        let player = retire.player_id.as_str();
        if !self.owns(Token::of(player)) || self.locks.conflict([player]).is_some() || !self.rebase_header(player)? {
            return Ok(done(false));
        }

        // The change log still needs the values of the expiries that it lacks.
        let due = Hlc(self.hlc.0.min(self.gc_limit_of_changes()));
        let row = key::cells(self.keyspace, player, &Selection::Row).start;
        let range = [&row[..], &retire.first].concat()..[&row[..], &retire.last, &[0]].concat();
        for (cell, row) in self.rows_of(Family::Cells, &range)? {
            if !(Hlc(1)..=due).contains(&CurrentCell::expiry_of(&row)?) {
                continue;
            }
            // A version ends when it or a newer one expires. Replicas differ in the cells that no read can see.
            let mut until = NEVER;
            for version in CurrentCell::decode(&row)?.values {
                until = until.min(version.expires);
                if until > Hlc(self.state.gc_hlc) {
                    let past = PastVersion { until, value: version.value, expiry: version.expires };
                    self.put(Family::History, key::past(&cell, version.at), past.encode());
                }
            }
            self.unset(Family::Cells, cell);
        }
        Ok(done(true))
    }

    /// Makes a row's header independent of its expired cells, and keeps the [row's version](Header::row_version).
    /// Returns false if that is not possible yet.
    fn rebase_header(&mut self, player: &str) -> Result<bool> {
        let key = key::row(self.keyspace, player);
        let header = self.live_header(self.get(Family::Cells, &key)?)?;
        let (recounted, expired_last) = self.recount(player, header)?;
        if recounted == header {
            return Ok(true);
        }

        // Later writes and expiries change the version only if it precedes them.
        let version = header.row_version(recounted.cells, expired_last, Hlc(self.state.gc_hlc)).max(header.version);
        if version < self.hlc {
            self.set(Family::Cells, key, Header { version, ..recounted }.encode());
        }
        Ok(version < self.hlc)
    }
}
