//! Cluster metadata, routing and placement, and the state machines that a node replicates.
//!
//! The meta group replicates [`meta::MetaState`]: the games, their shards and placement, and the nodes. From that
//! state, [`router`] finds the shard of a player, [`replicas`] derives the actions that a node must take on its own
//! replicas, [`placement`] coordinates membership changes, splits and merges, and [`balance`] decides which replicas
//! should move. These are pure functions of their inputs. [`machine`]
//! stores the states of the meta group and the shards in an engine, as a [`galoo_consensus::StateMachine`]. [`apply`]
//! applies committed entries to them, and [`driver`] holds a node's other decisions around its Raft loop.
//! [`clock`] decides which time a node uses, and [`snapshot_read`] when a read of several groups is consistent.
//! [`transaction`] coordinates changes to several shards.
//!
//! The crate has no clock, threads or network, and the caller supplies the engine, so the simulator runs the same code
//! as the server.

pub mod apply;
pub mod balance;
pub mod clock;
pub mod driver;
pub mod health;
pub mod machine;
pub mod meta;
pub mod pipeline;
pub mod placement;
pub mod replicas;
pub mod router;
pub mod snapshot_read;
pub mod transaction;

use galoo_proto::ShardId;

/// The id of the meta group. A shard's group has the id of its primary shard, and shard ids start at 2.
pub const META_GROUP: u64 = 1;
/// The lowest shard id.
pub const FIRST_SHARD: ShardId = ShardId(META_GROUP + 1);
