//! The collected events of an aggregate's players.
//!
//! Each input batch becomes one block, and a counting sort finds each player's events in the blocks. A vector or a linked
//! list per player would take longer than the analysis, because most runs of a segment add only a few events to it.

use datafusion::logical_expr::EmitTo;

use super::timelines::Event;

/// The index of a block, and of an event in it.
type Location = (u32, u32);

#[derive(Default)]
struct Block {
    events: Vec<Event>,
    /// The player of each event.
    players: Vec<u32>,
}

/// The events of players who are numbered from 0.
#[derive(Default)]
pub(super) struct EventStore {
    blocks: Vec<Block>,
    event_count: usize,
    /// Each player's number of events.
    counts: Vec<usize>,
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
        self.counts.resize(player_count, 0);
        let mut block = Block { events: Vec::with_capacity(event_count), players: Vec::with_capacity(event_count) };
        for (player, run) in runs {
            fill(run, &mut block.events)?;
            self.counts[player] += block.events.len() - block.players.len();
            block.players.resize(block.events.len(), player as u32);
        }
        self.push(block);
        Ok(())
    }

    fn push(&mut self, mut block: Block) {
        if !block.events.is_empty() {
            block.events.shrink_to_fit();
            block.players.shrink_to_fit();
            self.event_count += block.events.len();
            self.blocks.push(block);
        }
    }

    /// Removes players, and passes each one's events to `visit` in the order in which they were added.
    pub(super) fn drain<E>(
        &mut self,
        emit_to: EmitTo,
        mut visit: impl FnMut(&mut [Event]) -> Result<(), E>,
    ) -> Result<(), E> {
        let blocks = std::mem::take(&mut self.blocks);
        self.event_count = 0;

        // Each count becomes the start of the player's locations, and then advances to their end.
        let mut ends = emit_to.take_needed(&mut self.counts);
        let total = ends.iter_mut().fold(0, |start, count| start + std::mem::replace(count, start));
        let mut locations: Vec<Location> = vec![(0, 0); total];
        let drained = ends.len() as u32;
        for (index, block) in (0..).zip(&blocks) {
            let mut remaining = Block::default();
            for (row, &player) in (0..).zip(&block.players) {
                if let Some(end) = ends.get_mut(player as usize) {
                    locations[*end] = (index, row);
                    *end += 1;
                } else {
                    remaining.events.push(block.events[row as usize]);
                    remaining.players.push(player - drained);
                }
            }
            self.push(remaining);
        }

        let mut events: Vec<Event> = Vec::new();
        let mut start = 0;
        for end in ends {
            let own = &locations[std::mem::replace(&mut start, end)..end];
            events.clear();
            events.extend(own.iter().map(|(block, row)| blocks[*block as usize].events[*row as usize]));
            visit(&mut events)?;
        }
        if self.is_empty() {
            *self = Self::default();
        }
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// Returns the bytes on the heap, including those that [`Self::drain`] needs.
    pub(super) fn size(&self) -> usize {
        self.event_count * (size_of::<Event>() + size_of::<u32>() + size_of::<Location>())
            + self.blocks.capacity() * size_of::<Block>()
            + self.counts.capacity() * size_of::<usize>()
    }
}
