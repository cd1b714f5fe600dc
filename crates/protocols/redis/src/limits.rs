//! The limits of the Redis protocol. `docs/reference/limits.md` lists them for users.

use std::time::Duration;

use galoo_proto::limits::{BATCH_BYTES_MAX, REDIS_TRANSACTION_BYTES_MAX, REDIS_TRANSACTION_PLAYERS_MAX};

/// Maximum size of a command, counting 32 bytes for each argument in addition to its length.
pub(crate) const COMMAND_BYTES_MAX: usize = 16 << 20;
/// Maximum length of an inline command or of a header line, as in Redis.
pub(crate) const LINE_BYTES_MAX: usize = 64 << 10;
/// Maximum size of the queued commands and watched keys of a connection.
pub(crate) const QUEUED_BYTES_MAX: usize = 16 << 20;
/// Maximum size of a reply, and of the replies of one evaluation.
pub(crate) const REPLY_BYTES_MAX: usize = 64 << 20;
/// Maximum size of the cells that one evaluation reads.
pub(crate) const READ_BYTES_MAX: usize = 128 << 20;
/// Maximum size of the changes of one commit. The remainder of a request is for player ids and preconditions.
pub(crate) const WRITE_BYTES_MAX: usize = BATCH_BYTES_MAX - (64 << 10);
/// The same for a command, script or transaction that has a commit of its own.
pub(crate) const LARGE_WRITE_BYTES_MAX: usize = REDIS_TRANSACTION_BYTES_MAX - (256 << 10);
/// Maximum number of players that a command, script or transaction uses.
pub(crate) const PLAYERS_MAX: usize = REDIS_TRANSACTION_PLAYERS_MAX;
/// Maximum number of players of the commands that share a commit.
/// [`WRITE_BYTES_MAX`] allows for this many ids, and further ones count towards it.
pub(crate) const GROUP_PLAYERS_MAX: usize = 64;
/// Maximum size of the messages that one evaluation publishes.
pub(crate) const PUBLISHED_BYTES_MAX: usize = 16 << 20;
/// The number of databases, as in Redis by default.
pub(crate) const DATABASES: u8 = 16;
/// Maximum number of commands and transactions that share an evaluation.
pub(crate) const GROUP_UNITS_MAX: usize = 1_024;
/// Size of a connection's unsent replies at which it stops executing commands.
pub(crate) const OUTPUT_BYTES_PAUSE: usize = 16 << 20;
/// Size of a connection's unexecuted input at which it stops reading.
pub(crate) const INPUT_BYTES_PAUSE: usize = 64 << 20;
/// Memory that a connection may use even if the node's budget is exhausted.
pub(crate) const CONNECTION_BYTES_FREE: usize = 128 << 10;
/// Maximum size of a command before the login in secure mode.
pub(crate) const LOGIN_BYTES_MAX: usize = 16 << 10;
/// Maximum number of commands before the login in secure mode.
pub(crate) const LOGIN_COMMANDS_MAX: usize = 64;
/// Time for the TLS handshake, and then for the login in secure mode.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a command is no longer retried. An attempt that has begun can take 20 seconds more.
/// The attempt of an [overwrite](crate::shortcut) comes before this time starts.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);
/// Time after which a connection is closed if it neither completes its command nor reads its replies.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(60);
