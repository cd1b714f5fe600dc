//! Notices a cell that the input of one import has twice.

use foldhash::HashSet;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Write;

/// The number of cells after which the earlier ones are forgotten. Their table takes about 300 MB.
const CELLS_MAX: usize = 29_000_000;

/// The hashes of the cells that have been read.
#[derive(Default)]
pub struct SeenCells(HashSet<u64>);

impl SeenCells {
    /// Adds the cells of a line.
    ///
    /// # Errors
    /// One of them has been added before.
    pub fn add(&mut self, (player, puts): &Write) -> Result<(), String> {
        if self.0.len() >= CELLS_MAX {
            self.0.clear();
        }
        let of_player = xxh3_64(player.as_bytes());
        for put in puts {
            let of_family = xxh3_64_with_seed(put.family.as_bytes(), of_player);
            if !self.0.insert(xxh3_64_with_seed(put.qualifier.as_bytes(), of_family)) {
                return Err(format!(
                    "the cell {}:{} of player {player:?} is given twice; if a player has several rows, specify the \
                     columns that tell them apart with --qualifier-field, and otherwise remove one of the rows",
                    put.family, put.qualifier
                ));
            }
        }
        Ok(())
    }
}
