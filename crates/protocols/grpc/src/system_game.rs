//! Protects the system game, which stores topics, consumer groups and the progress of pipes.
//!
//! Only writes, erasures and DDL are refused. Nodes forward reads of the system game to each other through these
//! services, and operators checksum, compact, split and move its shards.

use galoo_node::NodeError;
use galoo_proto::topic::SYSTEM_GAME;

/// Fails if clients may not change `game`.
pub(super) fn check_writable(game: &str) -> Result<(), NodeError> {
    if game == SYSTEM_GAME {
        return Err(NodeError::InvalidRequest(format!("game {game:?} stores Galoo's own data and is read-only")));
    }
    Ok(())
}
