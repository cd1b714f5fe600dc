//! Cuts player state into chunks, and a chunk into transactions.
//!
//! The players of a chunk are sorted by token, so that nearly every transaction has one shard. The transactions depend
//! only on the input and the options.

use galoo_import::{
    source::SourceError,
    state::{SeenCells, StateInput},
};
use galoo_proto::{
    Token,
    limits::{BATCH_BYTES_MAX, MUTATIONS_MAX, TRANSACTION_PLAYERS_MAX},
    validate,
    value::{Mutation, PlayerWrite, Precondition},
};
use prost::Message;

/// The size of the lines at which a chunk ends. Changing it would make a resumed import repeat its writes.
const CHUNK_BYTES: usize = 8 << 20;
/// The size at which a write or a transaction ends. Together with one more cell and write, it fits in a request.
const PART_BYTES: usize = BATCH_BYTES_MAX / 8;

/// What the options add to each write.
pub(super) struct Template {
    /// The flags of each put.
    pub(super) put: Mutation,
    pub(super) precondition: Option<Precondition>,
}

/// Some cells of one player.
#[derive(Clone)]
pub(super) struct Write {
    pub(super) write: PlayerWrite,
    /// For each mutation, the index of its line in the chunk.
    pub(super) lines: Vec<usize>,
}

/// Consecutive lines of the input.
#[derive(Default)]
pub(super) struct Chunk {
    /// The number and the text of each line.
    pub(super) lines: Vec<(u64, Vec<u8>)>,
    pub(super) transactions: Vec<Vec<Write>>,
    /// The index of each invalid line, with the reason.
    pub(super) invalid: Vec<(usize, String)>,
}

/// Reads the next chunk, which has no lines at the end of the input. Fails at a cell that is given twice.
pub(super) fn read(input: &mut StateInput, seen: &mut SeenCells, template: &Template) -> Result<Chunk, SourceError> {
    let mut chunk = Chunk::default();
    let mut rows = Vec::new();
    let mut bytes = 0;
    while bytes < CHUNK_BYTES
        && let Some(line) = input.next_line()?
    {
        bytes += line.text.len() + 1;
        let index = chunk.lines.len();
        chunk.lines.push((line.number, line.text));
        match line.write.and_then(checked) {
            Ok(write) => {
                seen.add(&write).map_err(|reason| SourceError::Format {
                    name: input.name.clone(),
                    problem: format!("line {}: {reason}", line.number),
                })?;
                rows.push((Token::of(&write.0), write.0, index, write.1));
            }
            Err(reason) => chunk.invalid.push((index, reason)),
        }
    }

    rows.sort_unstable_by(|left, right| (left.0, &left.1, left.2).cmp(&(right.0, &right.1, right.2)));
    let mut transaction_bytes = 0;
    for rows in rows.chunk_by_mut(|left, right| left.1 == right.1) {
        let player = rows[0].1.clone();
        let cells = rows.iter_mut().flat_map(|(_, _, line, puts)| puts.drain(..).map(|put| (*line, put)));
        for (part, write) in writes_of(&player, cells, template).into_iter().enumerate() {
            // A transaction merges the writes of one player, so each part of a large row starts another one.
            let has_capacity =
                |open: &Vec<Write>| open.len() < TRANSACTION_PLAYERS_MAX && transaction_bytes < PART_BYTES;
            if part > 0 || !chunk.transactions.last().is_some_and(has_capacity) {
                chunk.transactions.push(Vec::new());
                transaction_bytes = 0;
            }
            transaction_bytes += write.write.encoded_len();
            chunk.transactions.last_mut().expect("a transaction is open").push(write);
        }
    }
    Ok(chunk)
}

fn checked((player, mutations): (String, Vec<Mutation>)) -> Result<(String, Vec<Mutation>), String> {
    let valid = validate::player_id(&player).and_then(|()| mutations.iter().try_for_each(validate::mutation));
    valid.map(|()| (player, mutations)).map_err(|invalid| invalid.to_string())
}

/// Divides a player's cells, each of which is given with the index of its line.
fn writes_of(player: &str, cells: impl Iterator<Item = (usize, Mutation)>, template: &Template) -> Vec<Write> {
    let Mutation { skips_periodic_leaderboards, if_absent, unless_erased, .. } = template.put;
    let mut writes: Vec<Write> = Vec::new();
    let mut bytes = 0;
    for (line, put) in cells {
        if writes.last().is_none_or(|open| open.lines.len() == MUTATIONS_MAX || bytes >= PART_BYTES) {
            let preconditions = Vec::from_iter(template.precondition.clone());
            let write = PlayerWrite { player_id: player.to_owned(), preconditions, ..PlayerWrite::default() };
            writes.push(Write { write, lines: Vec::new() });
            bytes = 0;
        }
        let put = Mutation { skips_periodic_leaderboards, if_absent, unless_erased, ..put };
        bytes += put.encoded_len();
        let open = writes.last_mut().expect("a write is open");
        open.write.mutations.push(put);
        open.lines.push(line);
    }
    writes
}
