//! Continues a source from its checkpoint in a backup, when its game is restored without the system game.
//!
//! The restored source is a new pipe. It keeps the original's producer, so the game's shards skip the parts of the open
//! batch that they had stored at the restored time.

use std::sync::Arc;

use galoo_node::{Node, NodeError};
use galoo_proto::{
    Token,
    pipes::{Pipe, pipe::Definition},
};
use galoo_storage::view::View;
use prost::Message;

use super::State;
use crate::checkpoint;

/// A source's position at the restored time.
pub struct Rewound(State);

impl Rewound {
    /// Reads the position of `pipe` from the shards of a restored system game, and makes the pipe start there.
    ///
    /// # Errors
    /// The checkpoint is unreadable.
    pub fn read(pipe: &mut Pipe, system_game: &[View]) -> Result<Self, NodeError> {
        let token = Token::of(&checkpoint::row(pipe.id));
        let view = system_game.iter().find(|view| view.range().contains(token));
        let stored = view.map(|view| checkpoint::state_in(view, pipe.id)).transpose()?.unwrap_or_default();
        let mut state = State::decode(&stored[..]).map_err(|error| NodeError::Internal(error.to_string()))?;
        state.producer_stem = super::producer_stem(&state, pipe);
        if let Some(Definition::Source(source)) = &mut pipe.definition
            && !state.offsets.is_empty()
        {
            source.start_offsets.clone_from(&state.offsets);
        }
        Ok(Self(state))
    }

    /// Stores the position as the checkpoint of the restored pipe, which must be paused.
    pub async fn store(&self, node: &Arc<Node>, pipe: &Pipe) -> Result<(), NodeError> {
        checkpoint::overwrite(node, pipe.id, self.0.encode_to_vec()).await
    }
}
