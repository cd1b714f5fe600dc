//! The collected events of an aggregate's players.
//!
//! Each input batch becomes one block, and a player is a chain of runs in the blocks. A vector per player would need an
//! allocation and a copy for each run, which takes longer than the analysis.

use std::ops::Range;

use datafusion::logical_expr::EmitTo;

use super::timelines::Event;

/// The index of a block, and of a run in it.
type RunId = (u32, u32);

/// Consecutive events of one player.
struct Run {
    events: Range<usize>,
    /// The player's previous run.
    previous: Option<RunId>,
}

#[derive(Default)]
struct Block {
    events: Vec<Event>,
    runs: Vec<Run>,
    /// The runs whose players have not been removed. The block is freed with the last one.
    live_runs: usize,
}

impl Block {
    fn size(&self) -> usize {
        self.events.capacity() * size_of::<Event>() + self.runs.capacity() * size_of::<Run>()
    }
}

/// The events of players who are numbered from 0.
#[derive(Default)]
pub(super) struct EventStore {
    blocks: Vec<Block>,
    block_bytes: usize,
    /// Each player's latest run.
    players: Vec<Option<RunId>>,
}

impl EventStore {
    /// Adds a block with room for `event_count` events. `fill` must append the events of the player that it is passed
    /// with each of `runs`.
    pub(super) fn add<T, E>(
        &mut self,
        player_count: usize,
        event_count: usize,
        runs: impl Iterator<Item = (usize, T)>,
        mut fill: impl FnMut(T, &mut Vec<Event>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.players.resize(player_count, None);
        let mut block = Block { events: Vec::with_capacity(event_count), ..Block::default() };
        for (player, run) in runs {
            let start = block.events.len();
            fill(run, &mut block.events)?;
            if block.events.len() > start {
                let previous = self.players[player].replace((self.blocks.len() as u32, block.runs.len() as u32));
                block.runs.push(Run { events: start..block.events.len(), previous });
            }
        }
        if !block.runs.is_empty() {
            block.events.shrink_to_fit();
            block.live_runs = block.runs.len();
            self.block_bytes += block.size();
            self.blocks.push(block);
        }
        Ok(())
    }

    /// Removes players, and passes each one's events to `visit` in the order in which they were added.
    pub(super) fn drain<E>(
        &mut self,
        emit_to: EmitTo,
        mut visit: impl FnMut(&mut [Event]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut chain: Vec<RunId> = Vec::new();
        let mut events: Vec<Event> = Vec::new();
        for mut next in emit_to.take_needed(&mut self.players) {
            while let Some((block, run)) = next {
                chain.push((block, run));
                next = self.blocks[block as usize].runs[run as usize].previous;
            }
            events.clear();
            while let Some((block, run)) = chain.pop() {
                let block = &mut self.blocks[block as usize];
                events.extend_from_slice(&block.events[block.runs[run as usize].events.clone()]);
                block.live_runs -= 1;
                if block.live_runs == 0 {
                    self.block_bytes -= std::mem::take(block).size();
                }
            }
            visit(&mut events)?;
        }
        if self.is_empty() {
            *self = Self::default();
        }
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.players.is_empty()
    }

    /// Returns the bytes on the heap.
    pub(super) fn size(&self) -> usize {
        self.block_bytes
            + self.blocks.capacity() * size_of::<Block>()
            + self.players.capacity() * size_of::<Option<RunId>>()
    }
}
