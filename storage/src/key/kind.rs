//! The kinds of rows in the producers column family, and the rules that each of them follows.
//!
//! Splits, erasures, restores, exports and size estimates iterate over [`RowKind::ALL`] and have no lists of their own.
//! A new kind therefore takes part in all of them, and does not compile until the table states its rules.

use std::ops::{Range, RangeInclusive};

use galoo_proto::{Keyspace, Token};

use super::{prefix_end, prefix_range, tagged};

/// The offset of the first byte after the keyspace and the tag.
const AFTER_TAG: usize = 9;
/// The offset of the first byte after the keyspace, the tag and one number.
const AFTER_NUMBER: usize = AFTER_TAG + 8;
/// The number of leading bits of a token that select its leaderboard partition.
pub(crate) const PARTITION_BITS: u32 = 5;
/// The number of leading bits of a token that select its bucket in a large table.
const BUCKET_BITS: u32 = 8;

/// The feature that writes a kind of row. A shard that has never used the feature has no such rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Producers, event ids, idempotency keys and erased players.
    Deduplication,
    /// Transactions across shards.
    Transactions,
    /// Leaderboards.
    Leaderboards,
    /// The partitions of topics.
    Topics,
    /// Aliases.
    Aliases,
    /// Indexes on player state. The keys start with the id of an index.
    Indexes,
    /// The change log.
    Changes,
    /// Jobs. The keys start with the id of a job.
    Jobs,
    /// Large tables. The keys start with the id of a part.
    Tables,
}

/// The position of the token in the key of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenAt {
    /// The row belongs to the shard as a whole.
    Nowhere,
    /// The token follows the tag.
    Start,
    /// The token follows the id of an index or a job.
    AfterId,
    /// The token follows a time, so the rows of a token range are not adjacent.
    AfterTime,
    /// The key starts with an id and ends with the token, so the rows of a token range are not adjacent.
    End,
    /// The tag is followed by the token's leaderboard partition, and a row may hold any players of that partition.
    Partition,
    /// The id of a part is followed by the token's bucket, and a row may hold any players of that bucket.
    Bucket,
}

/// The shards that have a row after a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Split {
    /// Both, because either may need the row, for example to recognize a retry.
    Both,
    /// The parent. If the child needs such a row, the split builds it.
    Parent,
    /// The owner of the token. A row whose tokens span the split point is in both.
    Move,
    /// The owner of the token, and the parent until the row expires or the parent's leader removes it.
    Copy,
}

/// The effect of a player's erasure on a kind of row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Erasure {
    /// None, because the row has neither an id nor data of a player.
    Anonymous,
    /// None, although the row may hold the result of a player's request. The receipt says when it expires.
    Expires,
    /// The player's rows are deleted, and the engine's files are rewritten at the player's token.
    AtToken,
    /// The player's rows are deleted, and the engine's files are rewritten for the whole kind. Former rows of the player
    /// can be anywhere in it, for example in a dropped index.
    Everywhere,
}

/// The part of a player's export that shows a kind of row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Export {
    /// None, because the row is not part of a player's data.
    Omitted,
    /// None, because the row repeats or locates data that the export shows.
    Derived,
    /// The player's aliases, or the player of an alias.
    Identity,
    /// Leaderboard entries.
    Scores,
    /// Rows of tables with a player column.
    TableRows,
    /// Retained changes of tracked families.
    Changes,
    /// Pending and rejected rows of jobs.
    JobRows,
}

/// The reason why a kind of row does not accumulate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// A shard has a limited number of them.
    Limit,
    /// They are deleted after a window or a retention time.
    Age,
    /// They are deleted with the player, definition, job or transaction that they belong to.
    Owner,
    /// They do accumulate, but each is small and needs an operator's request.
    Never,
}

/// How a kind of row counts towards the size at which a shard is split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// It does not count, because a split would not make it smaller.
    Shared,
    /// It counts with its size in the engine's files.
    Files,
    /// It counts with the size that the record of its topic partition states.
    Recorded,
}

/// The rules of one kind of row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the type of each field documents it")]
pub struct Rules {
    pub feature: Feature,
    pub token: TokenAt,
    pub split: Split,
    pub erasure: Erasure,
    pub export: Export,
    pub expiry: Expiry,
    pub size: Size,
}

/// Declares [`RowKind`]. Each entry has a tag and the fields of [`Rules`] in order.
macro_rules! row_kinds {
    ($(
        $(#[$doc:meta])+
        $name:ident = $tag:literal:
            $feature:ident, $token:ident, $split:ident, $erasure:ident, $export:ident, $expiry:ident, $size:ident;
    )+) => {
        /// A kind of row in the producers column family. Its key is the keyspace, the tag, and the fields that the
        /// variant lists in the notation of [`crate::key`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum RowKind {
            $($(#[$doc])+ $name = $tag,)+
        }

        impl RowKind {
            /// All kinds, in key order.
            pub const ALL: &[Self] = &[$(Self::$name),+];

            /// Returns the kind with a tag.
            pub fn of_tag(tag: u8) -> Option<Self> {
                match tag {
                    $($tag => Some(Self::$name),)+
                    _ => None,
                }
            }

            fn declared_rules(self) -> Rules {
                match self {
                    $(Self::$name => Rules {
                        feature: Feature::$feature,
                        token: TokenAt::$token,
                        split: Split::$split,
                        erasure: Erasure::$erasure,
                        export: Export::$export,
                        expiry: Expiry::$expiry,
                        size: Size::$size,
                    },)+
                }
            }
        }
    };
}

row_kinds! {
    //                        feature        token      split   erasure     export     expiry size
    /// `producer text -> Producer`
    Producer          = 0x01: Deduplication, Nowhere,   Both,   Anonymous,  Omitted,   Limit, Shared;
    /// `producer text, number u64 -> BatchOutcome`
    Outcome           = 0x02: Deduplication, Nowhere,   Both,   Expires,    Omitted,   Limit, Shared;
    /// `log index u64, producer text -> empty`: the order in which producers are evicted.
    Eviction          = 0x03: Deduplication, Nowhere,   Both,   Anonymous,  Omitted,   Limit, Shared;
    /// `group text, producer text -> registered_at u64`
    Source            = 0x04: Deduplication, Nowhere,   Both,   Anonymous,  Omitted,   Limit, Shared;
    /// `slice u64, token u64, hash u128 -> HLC u64` of the event with this id.
    EventId           = 0x05: Deduplication, AfterTime, Copy,   Anonymous,  Omitted,   Age,   Shared;
    /// `producer text, last number u64 -> OutcomeRun`
    OutcomeRun        = 0x06: Deduplication, Nowhere,   Both,   Expires,    Omitted,   Limit, Shared;
    /// One row with the producers that changed together; see `producers::table`.
    PackedProducers   = 0x07: Deduplication, Nowhere,   Both,   Anonymous,  Omitted,   Limit, Shared;
    /// `slice u64, hash u128 -> KeyOutcome` of an idempotency key.
    KeyOutcome        = 0x08: Deduplication, Nowhere,   Both,   Expires,    Omitted,   Age,   Shared;
    /// One row of `Locks`.
    Locks             = 0x09: Transactions,  Nowhere,   Parent, Everywhere, Derived,   Limit, Shared;
    /// `token u64, player text -> Intent`. The intent of a claim or an alias also names another player.
    Intent            = 0x0a: Transactions,  Start,     Move,   Everywhere, Derived,   Owner, Files;
    /// `started u64, nonce u64, epoch u64 -> Committed`: a transaction record.
    Transaction       = 0x0b: Transactions,  Nowhere,   Both,   Expires,    Omitted,   Age,   Shared;
    /// The entries and tree nodes of [`crate::leaderboard::layout`].
    Leaderboard       = 0x10: Leaderboards,  Partition, Move,   AtToken,    Scores,    Owner, Files;
    /// `token u64, topic u64, index u64 -> Partition`
    Partition         = 0x11: Topics,        Start,     Move,   Anonymous,  Omitted,   Owner, Files;
    /// `token u64, topic u64, index u64, last offset u64 -> StoredBatch`. Records are opaque, so they are not erased.
    PartitionBatch    = 0x12: Topics,        Start,     Move,   Expires,    Omitted,   Owner, Recorded;
    /// `token u64, topic u64, index u64, producer u64 -> PartitionProducer`
    PartitionProducer = 0x13: Topics,        Start,     Move,   Anonymous,  Omitted,   Owner, Files;
    /// `token u64, topic u64, index u64, pipe u64 -> UInt64Value`: the sink's last batch number.
    PartitionPipe     = 0x14: Topics,        Start,     Move,   Anonymous,  Omitted,   Owner, Files;
    /// `token u64, player text, 0x00 -> Identity`, and `token u64, player text, 0x01, first seq u64 -> Link`
    Identity          = 0x15: Aliases,       Start,     Move,   AtToken,    Identity,  Owner, Files;
    /// `token u64, player text -> [seq u64]`: an alias with events to move, and its last replacement of a moved one.
    PendingAlias      = 0x16: Aliases,       Start,     Move,   AtToken,    Derived,   Owner, Files;
    /// `seq / 65,536 u64 -> MovedBlock`
    MovedBlock        = 0x17: Aliases,       Nowhere,   Both,   Anonymous,  Omitted,   Age,   Shared;
    /// `number u64 -> Move`
    Move              = 0x18: Aliases,       Nowhere,   Both,   Anonymous,  Omitted,   Owner, Shared;
    /// `token u64, SHA-256 of the player's id -> HLC u64` of the player's last erasure.
    Erased            = 0x19: Deduplication, Start,     Move,   Anonymous,  Omitted,   Never, Files;
    /// `producer text, HLC u64 -> SourceAppend`
    SourceAppend      = 0x20: Deduplication, Nowhere,   Both,   Anonymous,  Omitted,   Limit, Shared;
    /// `slice u64, HLC u64 -> empty`: the event ids of that command are free.
    FreedIds          = 0x21: Deduplication, Nowhere,   Both,   Anonymous,  Omitted,   Age,   Shared;
    /// An entry of [`crate::index::layout`].
    IndexEntry        = 0x30: Indexes,       End,       Copy,   Everywhere, Derived,   Owner, Files;
    /// An origin of [`crate::index::layout`].
    IndexOrigin       = 0x31: Indexes,       AfterId,   Copy,   Everywhere, Derived,   Owner, Files;
    /// A claim of [`crate::index::layout`]. Its token is that of the value.
    Claim             = 0x32: Indexes,       AfterId,   Move,   Everywhere, Derived,   Owner, Files;
    /// A pending claim of [`crate::index::layout`].
    PendingClaim      = 0x33: Indexes,       AfterId,   Move,   Everywhere, Derived,   Owner, Files;
    /// `seq u64 -> ChangeEntry`
    ChangeEntry       = 0x40: Changes,       Nowhere,   Both,   Anonymous,  Omitted,   Age,   Shared;
    /// `token u64, player hash u64, seq u64 -> StateChange`
    StateChange       = 0x41: Changes,       Start,     Move,   AtToken,    Changes,   Age,   Files;
    /// `expiry HLC u64, token u64, player hash u64, cell hash u128 -> empty`: the order of pending expiries.
    ScheduledExpiry   = 0x42: Changes,       AfterTime, Copy,   Anonymous,  Omitted,   Age,   Shared;
    /// `token u64, player hash u64, cell hash u128 -> PendingExpiry`
    PendingExpiry     = 0x43: Changes,       Start,     Move,   AtToken,    Derived,   Owner, Files;
    /// `job u64 -> Job`, only in the shard of token 0.
    Job               = 0x54: Jobs,          Nowhere,   Parent, Anonymous,  Omitted,   Owner, Shared;
    /// `job u64 -> Part`
    JobPart           = 0x55: Jobs,          Nowhere,   Both,   Anonymous,  Omitted,   Owner, Shared;
    /// `job u64, token u64, player text, slot u64 -> Row` that is pending.
    JobRow            = 0x56: Jobs,          AfterId,   Move,   Everywhere, JobRows,   Owner, Files;
    /// `job u64, token u64, player text, slot u64 -> Row` that was rejected.
    JobRejection      = 0x57: Jobs,          AfterId,   Move,   Everywhere, JobRows,   Owner, Files;
    /// `part u64 -> PartState`. Until the part is sealed, it lists the erased players.
    TablePart         = 0x6c: Tables,        Nowhere,   Both,   Everywhere, Derived,   Owner, Shared;
    /// `part u64, position u64 -> Block`
    TableBlock        = 0x6d: Tables,        Bucket,    Move,   Everywhere, TableRows, Owner, Files;
}

#[cfg(debug_assertions)]
thread_local! {
    static PLANTED: std::cell::Cell<Option<(RowKind, Rules)>> = const { std::cell::Cell::new(None) };
}

impl From<RowKind> for u8 {
    fn from(kind: RowKind) -> Self {
        kind as Self
    }
}

impl TokenAt {
    /// Returns the low bits in which the tokens of one row may differ.
    pub(crate) fn shared_bits(self) -> u64 {
        match self {
            Self::Partition => u64::MAX >> PARTITION_BITS,
            Self::Bucket => u64::MAX >> BUCKET_BITS,
            Self::Nowhere | Self::Start | Self::AfterId | Self::AfterTime | Self::End => 0,
        }
    }

    /// Returns whether the keys start with the id of an index, a job or a part.
    pub(crate) fn has_id(self) -> bool {
        match self {
            Self::AfterId | Self::End | Self::Bucket => true,
            Self::Nowhere | Self::Start | Self::AfterTime | Self::Partition => false,
        }
    }

    /// Returns the bytes that place a token in the order of the keys, or nothing if the keys have another order.
    fn ordering_bytes(self, token: u64) -> Vec<u8> {
        match self {
            Self::Start | Self::AfterId => token.to_be_bytes().to_vec(),
            Self::Partition => vec![(token >> (u64::BITS - PARTITION_BITS)) as u8],
            Self::Bucket => vec![(token >> (u64::BITS - BUCKET_BITS)) as u8],
            Self::Nowhere | Self::AfterTime | Self::End => Vec::new(),
        }
    }
}

impl RowKind {
    /// Returns the kind of a key of the producers column family.
    pub fn of(key: &[u8]) -> Option<Self> {
        Self::of_tag(*key.get(AFTER_TAG - 1)?)
    }

    /// Returns the kind's rules.
    pub fn rules(self) -> Rules {
        #[cfg(debug_assertions)]
        if let Some((_, rules)) = PLANTED.get().filter(|(kind, _)| *kind == self) {
            return rules;
        }
        self.declared_rules()
    }

    /// Gives the kind other rules on this thread, until the next call. A test can then show that it detects them.
    #[cfg(debug_assertions)]
    #[doc(hidden)]
    pub fn plant(self, change: impl FnOnce(Rules) -> Rules) {
        PLANTED.set(Some((self, change(self.declared_rules()))));
    }

    /// Returns the kinds that a feature writes.
    pub(crate) fn of_feature(feature: Feature) -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().filter(move |kind| kind.rules().feature == feature)
    }

    /// Returns the highest token that a row of this kind may belong to.
    pub fn last_token(self, key: &[u8]) -> Option<Token> {
        let number = |at: usize| key.get(at..)?.first_chunk().copied().map(u64::from_be_bytes);
        let position = self.rules().token;
        let token = match position {
            TokenAt::Nowhere => None,
            TokenAt::Start => number(AFTER_TAG),
            TokenAt::AfterId | TokenAt::AfterTime | TokenAt::Bucket => number(AFTER_NUMBER),
            TokenAt::End => number(key.len().checked_sub(8)?),
            TokenAt::Partition => Some(u64::from(*key.get(AFTER_TAG)?) << (u64::BITS - PARTITION_BITS)),
        };
        token.map(|token| Token(token | position.shared_bits()))
    }

    /// The range of all rows of this kind.
    pub(crate) fn all(self, keyspace: Keyspace) -> Range<Vec<u8>> {
        prefix_range(tagged(keyspace, self))
    }

    /// The smallest range with all rows that may belong to one of `tokens`. `id` is required if the keys start with one.
    pub(crate) fn range(self, keyspace: Keyspace, id: Option<u64>, tokens: RangeInclusive<u64>) -> Range<Vec<u8>> {
        let position = self.rules().token;
        assert_eq!(id.is_some(), position.has_id(), "the keys of {self:?} start with an id only if its rules say so");
        let mut prefix = tagged(keyspace, self);
        prefix.extend(id.into_iter().flat_map(u64::to_be_bytes));
        let bound = |token: u64| [prefix.as_slice(), &position.ordering_bytes(token)].concat();
        bound(*tokens.start())..prefix_end(&bound(*tokens.end()))
    }

    /// The range of the rows with `token`, for a kind whose keys start with the token.
    pub(crate) fn at_token(self, keyspace: Keyspace, token: Token) -> Range<Vec<u8>> {
        self.range(keyspace, None, token.0..=token.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rules_of_every_kind_are_consistent() {
        assert!(RowKind::ALL.is_sorted());
        for kind in RowKind::ALL {
            let Rules { token, split, erasure, export, size, .. } = kind.rules();
            let is_ordered = !token.ordering_bytes(0).is_empty();
            let is_divided = matches!(split, Split::Move | Split::Copy);
            let is_erased = matches!(erasure, Erasure::AtToken | Erasure::Everywhere);

            assert_eq!(RowKind::of_tag((*kind).into()), Some(*kind));
            assert_eq!(is_divided, token != TokenAt::Nowhere, "{kind:?}: a row with a token follows it in a split");
            assert!(is_ordered || split != Split::Move, "{kind:?}: the parent deletes a range");
            assert!(is_ordered || erasure != Erasure::AtToken, "{kind:?}: the engine rewrites a range");
            assert_eq!(is_erased, export != Export::Omitted, "{kind:?}: an export shows all that an erasure removes");
            assert!(is_divided || size == Size::Shared, "{kind:?}: a split would not make it smaller");
            assert!(split != Split::Move || size != Size::Shared, "{kind:?}: a split makes it smaller");
        }
    }

    #[test]
    fn a_range_has_exactly_the_rows_of_its_tokens() {
        let keyspace = Keyspace(7);
        for kind in RowKind::ALL.iter().filter(|kind| kind.rules().split == Split::Move) {
            let position = kind.rules().token;
            let id = position.has_id().then_some(u64::MAX);
            for token in [0, 0x1234_5678_9abc_def0, u64::MAX] {
                let key = [kind.range(keyspace, id, token..=token).start, vec![0xff; 16]].concat();
                let last = token | position.shared_bits();
                assert_eq!(kind.last_token(&key), Some(Token(last)), "{kind:?}");
                assert!(kind.range(keyspace, id, last..=u64::MAX).contains(&key), "{kind:?}");
                assert!(last == u64::MAX || !kind.range(keyspace, id, last + 1..=u64::MAX).contains(&key), "{kind:?}");
            }
        }
    }
}
