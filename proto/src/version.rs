//! The cluster version, which selects the formats that the nodes of a cluster write.
//!
//! A binary reads the formats of every version up to [`ClusterVersion::NEWEST`], but writes only those of the cluster's
//! active version. It can therefore run beside the previous release until the operator raises the version.
//!
//! A node serves only at [`ClusterVersion::OLDEST`] or later, and raises a lower version when it starts. Earlier
//! versions have no constant, so raising `OLDEST` makes the compiler list the checks that have become dead. Apply and
//! the readers of stored data, which keep every format, compare format numbers instead.

use std::fmt;

/// A cluster version.
///
/// | version | release | shard format | meta format | data directory format |
/// |---|---|---|---|---|
/// | 1 | 0.1.0 | 10 | 7 | 1 |
/// | 2 | 0.2.0 | 11 | 8 | 2 |
/// | 3 | 0.3.0 | 12 | 9 | 3 |
/// | 4 | 0.4.0 | 13 | 10 | 4 |
/// | 5 | 0.5.0 | 14 | 11 | 5 |
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterVersion(u32);

impl ClusterVersion {
    /// The oldest version at which this binary serves: the newest one of the previous release.
    pub const OLDEST: Self = Self(4);
    /// The release that introduced [`Self::OLDEST`].
    pub const OLDEST_RELEASE: &str = "0.4.0";
    /// The version of release 0.5.0. Its formats can change until that release.
    pub const V5: Self = Self(5);
    /// The newest version that this binary supports.
    pub const NEWEST: Self = Self::V5;

    /// Converts a stored or reported number. An absent protobuf field is 0, which means the first version.
    pub fn from_number(number: u32) -> Self {
        Self(number.max(1))
    }

    /// Returns the version's number.
    pub const fn number(self) -> u32 {
        self.0
    }

    /// Returns the format of shard commands and shard state at this version.
    pub const fn shard_format(self) -> u32 {
        self.0 + 9
    }

    /// Returns the format of meta commands at this version.
    pub const fn meta_format(self) -> u32 {
        self.0 + 6
    }
}

/// The version of a cluster that has no record of one.
impl Default for ClusterVersion {
    fn default() -> Self {
        Self::from_number(0)
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
