//! Every holder of a player's data, and what an erasure does to it.
//!
//! The receipt of an erasure and the manual's list are made from this table. A test requires that each column family,
//! kind of row, meta record and directory of a node names its holders.

use crate::admin::ErasedPlace;

/// What an erasure does to a holder's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// It is gone from all running nodes within a day.
    Removed,
    /// It stays until a window or a retention time ends.
    Expires,
    /// It stays until a user removes it, or is outside the game.
    Retained,
}

/// When the data of a shard leaves a node's files.
const PURGED: &str = "on each node, one minute after it stops listing the erasure as pending";
/// When expired rows do.
const COMPACTED: &str = "on each node, when compaction next rewrites the files after that time";

/// Declares [`Holder`]. Each entry has its name in a receipt, its treatment, its contents, the usual action of an erasure,
/// and the time at which the data leaves the files.
macro_rules! holders {
    ($($holder:ident = $name:literal, $treatment:ident, $contents:literal, $action:literal, $clean:expr;)+) => {
        /// A holder of a player's data.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Holder {
            $(#[doc = $contents] $holder,)+
        }

        impl Holder {
            /// All holders, in the order of a receipt.
            pub const ALL: &[Self] = &[$(Self::$holder),+];

            /// Returns the holder's name in a receipt.
            pub fn name(self) -> &'static str {
                match self { $(Self::$holder => $name,)+ }
            }

            /// Returns what an erasure does to the holder's data.
            pub fn treatment(self) -> Treatment {
                match self { $(Self::$holder => Treatment::$treatment,)+ }
            }

            /// Describes the data that it holds.
            pub fn contents(self) -> &'static str {
                match self { $(Self::$holder => $contents,)+ }
            }

            /// Returns the receipt's entry for the usual outcome.
            pub fn standard_entry(self) -> ErasedPlace {
                let (done, clean) = match self { $(Self::$holder => ($action, $clean),)+ };
                ErasedPlace { place: self.name().into(), done: done.into(), clean: clean.into(), ..Default::default() }
            }
        }
    };
}

holders! {
    State = "state", Removed, "Cells, their history, and the rows of running jobs", "removed", PURGED;
    Events = "events", Removed, "Events, with their row files and property indexes", "hidden", PURGED;
    Backups = "backups", Expires, "Backups and log archives",
        "kept in existing backups; every restore erases the player again", "when those backups expire or are deleted";
    Quarantine = "quarantine", Removed, "Quarantined events",
        "hidden", "on each node, one minute after it stops listing erasures of the game _system as pending";
    IngestRules = "ingest rules", Retained, "A rule that blocks the player",
        "kept: a rule blocks the player by id", "after that rule is replaced or dropped";
    PlayerTokens = "player tokens", Expires, "The revocation of the player's tokens",
        "revoked on every node within five seconds",
        "a hash of the id remains for a day, and then until the game's tokens next change";
    RestoredGame = "game", Retained, "A game that a restore relates to this one",
        "not erased, although a restore relates it to this game", "";
    Indexes = "indexes", Removed, "Entries of indexes on state", "removed", PURGED;
    UniqueValues = "unique values", Expires, "Claims of unique values in other shards",
        "free for other players at once, and removed from other shards within seconds", COMPACTED;
    StateChanges = "state changes", Expires, "Changes of tracked families",
        "removed; the notice to subscribers has the id, and remains until their retention ends", PURGED;
    Table = "table", Removed, "Rows of a table with a player column", "removed", PURGED;
    Leaderboards = "leaderboards", Removed, "Scores and their history", "removed from every period", PURGED;
    Rollup = "rollup", Removed, "A rollup's rows of the player, or the player's share of its other rows", "removed", PURGED;
    Topic = "topic", Expires, "Records in a topic of the game's sources and sinks",
        "kept until retention removes it", COMPACTED;
    DeadLetters = "dead letters and alert history", Expires, "Records that a source or a sink rejected, and rows of alerts",
        "kept until retention removes it", COMPACTED;
    Sink = "sink", Retained, "Events that a sink has delivered",
        "not reached: erase the delivered events at the destination", "outside Galoo";
    Exports = "exports", Retained, "Exported files, and earlier snapshots of Iceberg tables",
        "not reached: the next publication changes only the current snapshot of an Iceberg table", "outside Galoo";
    SplitCopies = "split copies", Expires, "Data from before a split, in the files of other shards",
        "unreadable; data from before a split may remain in the files of other shards",
        "on each node, when compaction rewrites those files; they are not listed as pending";
    ColumnNames = "column names", Removed, "Names of cells and properties that no other player has",
        "removed; a hash of each may stay", PURGED;
    LateEvents = "late events", Retained, "The time of the erasure",
        "a hash of the id is kept, so that events dated up to now are discarded if they arrive later", "never";
    EventIds = "event ids", Expires, "Hashes of event ids", "hashes are kept, so that no retry brings the player back",
        "at the first event with an id after two of their windows";
    Responses = "answers", Expires, "Responses to the player's recent writes",
        "stored responses are kept, so that retries get the same result",
        "once the producers acknowledge those mutations, and for idempotency keys after two of their windows";
    SlowQueries = "slow queries", Removed, "Texts of slow statements",
        "the text of a slow statement that names the player is kept in memory",
        "on each node, one day after the statement began";
    Log = "log", Removed, "The commands in the Raft log", "kept until each node has rewritten its log", PURGED;
    MergedIds = "merged ids", Removed, "The data of the player's aliases",
        "erased in the same way, because an alias made them the same player", "";
    OtherData = "other data", Retained, "Ids inside other players' data, and inside views, schedules and saved queries",
        "not searched", "when that data is changed or deleted";
}

impl Holder {
    /// Returns the receipt's entry with another action. `object` names the table or the like, if there can be several.
    pub fn entry(self, object: &str, done: impl Into<String>) -> ErasedPlace {
        let location = format!("{} {object}", self.name());
        ErasedPlace { place: location.trim_end().to_owned(), done: done.into(), ..self.standard_entry() }
    }

    /// Like [`Self::entry`], for a holder that may keep the player although it should not.
    pub fn incomplete_entry(self, object: &str, reason: impl Into<String>) -> ErasedPlace {
        ErasedPlace { incomplete: true, clean: String::new(), ..self.entry(object, reason) }
    }
}
