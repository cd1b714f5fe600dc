//! The cluster version, which selects the formats that the nodes of a cluster write.
//!
//! A binary reads the formats of every version up to [`ClusterVersion::NEWEST`], but writes only those of the cluster's
//! active version. Old and new binaries can therefore run together until the operator raises the version.

use std::fmt;

/// A cluster version.
///
/// | version | shard format | meta format | data directory format |
/// |---|---|---|---|
/// | 1 | 10 | 7 | 1 |
/// | 2 | 11 | 8 | 2 |
/// | 3 | 12 | 9 | 3 |
/// | 4 | 13 | 10 | 4 |
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterVersion(u32);

impl ClusterVersion {
    /// The version of the first release, whose nodes do not report a version.
    pub const V1: Self = Self(1);
    /// The first version that is recorded in the meta group.
    pub const V2: Self = Self(2);
    /// The version of release 0.3.0.
    pub const V3: Self = Self(3);
    /// The version of release 0.4.0. Its formats can change until that release.
    pub const V4: Self = Self(4);
    /// The newest version that this binary supports.
    pub const NEWEST: Self = Self::V4;

    /// Converts a stored or reported number. An absent protobuf field is 0, which means [`Self::V1`].
    pub fn from_number(number: u32) -> Self {
        Self(number.max(Self::V1.0))
    }

    /// Returns the version's number.
    pub const fn number(self) -> u32 {
        self.0
    }

    /// Returns the format of shard commands and shard state at this version.
    pub const fn shard_format(self) -> u32 {
        match self {
            Self::V1 => 10,
            Self::V2 => 11,
            Self::V3 => 12,
            _ => 13,
        }
    }

    /// Returns the format of meta commands at this version.
    pub const fn meta_format(self) -> u32 {
        match self {
            Self::V1 => 7,
            Self::V2 => 8,
            Self::V3 => 9,
            _ => 10,
        }
    }
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::V1
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
