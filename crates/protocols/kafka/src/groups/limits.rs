//! The limits and timeouts of consumer groups. `docs/reference/limits.md` lists them for users.

/// Maximum length of a group id. With its prefix, the id must fit in a player id.
pub(super) const GROUP_ID_BYTES_MAX: usize = 249;
/// Number of stored groups at which new ones are refused. Each node counts them once per sweep, so it is approximate.
pub(super) const GROUPS_MAX: usize = 50_000;
/// Maximum number of groups that a node holds in memory.
pub(super) const LOADED_GROUPS_MAX: usize = 10_000;
/// Size of all members and offsets in a node's memory at which it refuses to hold more.
pub(super) const MEMORY_BYTES_MAX: usize = 256 << 20;
/// Maximum size of the requests that wait for their groups on a node.
pub(super) const QUEUED_BYTES_MAX: usize = 64 << 20;
/// Maximum number of groups that a node reads from storage at once. Further ones wait.
pub(super) const LOADS_MAX: usize = 16;
/// Maximum number of scans of all groups that a node runs at once. Further ones wait.
pub(super) const SCANS_MAX: usize = 2;
/// Maximum size of the members that one DescribeGroups response describes.
pub(super) const DESCRIBED_BYTES_MAX: usize = 32 << 20;

/// Maximum number of members of a group, including those that have only received their id.
pub(super) const MEMBERS_MAX: usize = 1_000;
/// Maximum number of assignment protocols that a member supports.
pub(super) const PROTOCOLS_MAX: usize = 16;
/// Maximum length of a protocol type, a protocol name and a group instance id.
pub(super) const NAME_BYTES_MAX: usize = 255;
/// Maximum size of the ids and the protocol metadata of all members of a group.
pub(super) const PROFILES_BYTES_MAX: usize = 2 << 20;
/// Maximum size of the assignments of all members of a group.
pub(super) const ASSIGNMENTS_BYTES_MAX: usize = 1 << 20;
/// Minimum session timeout, as in Kafka.
pub(super) const SESSION_TIMEOUT_MS_MIN: u32 = 6_000;
/// Maximum session timeout, as in Kafka.
pub(super) const SESSION_TIMEOUT_MS_MAX: u32 = 1_800_000;
/// How long an empty group waits for a further member after each new one, so that they share the first rebalance.
pub(super) const INITIAL_DELAY_MS: u64 = 500;

/// Maximum number of offsets of a group, which is one for each partition that a cluster can have.
pub(super) const OFFSETS_MAX: usize = galoo_proto::topic::CLUSTER_PARTITIONS_MAX as usize;
/// Maximum size of the metadata of one offset, as in Kafka.
pub(super) const COMMIT_METADATA_BYTES_MAX: usize = 4_096;
/// Maximum size of the metadata of all offsets of a group.
pub(super) const GROUP_COMMIT_METADATA_BYTES_MAX: usize = 4 << 20;
/// How long a group with offsets is retained after its last member left and its last commit: 7 days, as in Kafka.
pub(super) const RETENTION_MS: u64 = 7 * 86_400_000;
/// How long a group without members and offsets is retained: 10 minutes.
pub(super) const VACANT_RETENTION_MS: u64 = 600_000;
