//! The receipt of an erasure, which has an entry for each [holder](Holder) that may have the player's data.

use std::{collections::HashMap, sync::Arc, time::Duration};

use galoo_cluster::meta::MetaState;
use galoo_proto::{
    GameId, Hlc, RollupId,
    admin::ErasedPlace,
    holder::Holder,
    limits::EVENT_ID_WINDOW_MS_DEFAULT,
    meta::{GameRecord, LookupTable},
    pipes::PipeKind,
    rollup::{Erasure as Policy, Rollup},
    topic::retention_slack_ms,
};
use galoo_storage::{
    changes::maintenance::trim_slack_ms,
    large_table,
    rollup::{
        Definition,
        definition::versions::RollupVersions,
        maintain::rebuild,
        read::{Parts, PlayerRows, Slice},
    },
    view::View,
};

use crate::SYSTEM_EVENTS_RETENTION_MS;

/// Counts of a player's readable data, other than state cells.
#[derive(Default)]
pub(super) struct PlayerFootprint {
    events: u64,
    /// The row count of each rollup that groups by player, by rollup id.
    rollup_rows: HashMap<u64, u64>,
}

impl PlayerFootprint {
    pub(super) fn count(view: &View, player: &str) -> galoo_storage::Result<Self> {
        let mut footprint = Self { events: view.count_events(player)?, ..Self::default() };
        for rollup in view.rollups()?.iter() {
            let definition = Arc::new(Definition::parse(rollup).map_err(galoo_storage::Error::Rollup)?);
            if !definition.groups_by_player() {
                continue;
            }
            let count = footprint.rollup_rows.entry(rollup.id).or_default();
            for tier in 0..definition.tiers.len() {
                let slice =
                    Slice { definition: definition.clone(), tier, buckets_ms: i64::MIN..i64::MAX, parts: Parts::ALL };
                let mut rows = PlayerRows::open(view, &slice, player)?;
                while rows.next()?.is_some() {
                    *count += 1;
                }
            }
        }
        Ok(footprint)
    }
}

fn names_players(rollup: &Rollup) -> bool {
    Definition::parse(rollup).is_ok_and(|definition| definition.groups_by_player())
}

fn table_entry(table: &LookupTable) -> ErasedPlace {
    if table.parts.iter().any(|part| part.has_players) {
        Holder::Table.entry(&table.name, "removed")
    } else if large_table::has_player_ids(table).unwrap_or(true) {
        let reason = "not erased: it has a column player_id, but no player column; delete the player's rows from it";
        Holder::Table.incomplete_entry(&table.name, reason)
    } else {
        let done = "not searched: it has no rows, or no player column";
        ErasedPlace { clean: String::new(), ..Holder::Table.entry(&table.name, done) }
    }
}

/// How far an erasure reaches into a rollup that subtracts or recomputes.
pub(in crate::writes) struct RollupReach {
    /// The rollup's newest version.
    pub(super) id: RollupId,
    /// Whether that version needs a rebuild.
    pub(super) misses_erasures: bool,
    /// Earlier buckets cannot be corrected, because their events have expired.
    correctable_from_ms: Option<i64>,
}

/// The reach of an erasure by rollup name, or the reason why it is unknown.
pub(super) type Reaches = Result<HashMap<String, RollupReach>, String>;

pub(super) fn read_reaches(views: &[View]) -> galoo_storage::Result<HashMap<String, RollupReach>> {
    let mut reaches = HashMap::new();
    for RollupVersions { newest, .. } in RollupVersions::all(views)? {
        let reach = RollupReach {
            id: newest.id,
            misses_erasures: rebuild::is_due(views, newest.id)?,
            correctable_from_ms: rebuild::correctable_from(views, &newest),
        };
        reaches.insert(newest.name.clone(), reach);
    }
    Ok(reaches)
}

/// Returns the entry for an erased player's contribution to a rollup.
fn rollup_entry(rollup: &Rollup, reaches: &Reaches) -> ErasedPlace {
    let entry = |done: &str| Holder::Rollup.entry(&rollup.name, done);
    let incomplete = |reason: &str| Holder::Rollup.incomplete_entry(&rollup.name, reason);
    let planned = match rollup.erasure() {
        _ if names_players(rollup) => return entry("removed"),
        Policy::Keep if Definition::parse(rollup).ok().is_none_or(|definition| definition.holds_texts()) => {
            return incomplete(
                "kept: it has erasure = 'keep', and its texts may name the player; drop it or recreate it",
            );
        }
        Policy::Keep => return ErasedPlace { clean: String::new(), ..entry("kept: it names nobody") },
        Policy::Subtract => "subtracted",
        Policy::Recompute => "recomputed without the player",
    };
    match reaches.as_ref().map(|reaches| reaches.get(&rollup.name)) {
        Err(failure) => incomplete(&format!("not confirmed: {failure}; repeat the erasure")),
        Ok(None) => incomplete("not confirmed: the rollup is being created or dropped; repeat the erasure"),
        Ok(Some(RollupReach { misses_erasures: true, .. })) => incomplete(
            "not removed yet: after a shard split or a deletion the rollup must be rebuilt, which waits for a running \
             backfill and needs a free slot in the game's rollup limit; repeat the erasure to confirm",
        ),
        Ok(Some(RollupReach { correctable_from_ms: Some(from_ms), .. })) => {
            let done = format!("{planned}, except in buckets before {from_ms} (Unix ms), whose events have expired");
            ErasedPlace { remains_before_ms: Some(*from_ms), incomplete: true, ..entry(&done) }
        }
        Ok(Some(_)) => entry(planned),
    }
}

/// The facts of a committed erasure.
pub(super) struct Receipt<'a> {
    pub(super) meta: &'a MetaState,
    pub(super) cluster_id: &'a str,
    pub(super) game: &'a GameRecord,
    pub(super) erased: Hlc,
    pub(super) cells: u64,
    /// `None` if the player's data could not be counted.
    pub(super) footprint: Option<PlayerFootprint>,
    pub(super) reaches: Reaches,
    pub(super) may_be_split: bool,
    pub(super) discards_late_events: bool,
    /// The entries of the holders that are erased in steps of their own.
    pub(super) reported: Vec<ErasedPlace>,
}

impl Receipt<'_> {
    pub(super) fn entries(&self) -> Vec<ErasedPlace> {
        Holder::ALL.iter().flat_map(|holder| self.entries_of(*holder)).collect()
    }

    fn entries_of(&self, holder: Holder) -> Vec<ErasedPlace> {
        let Self { meta, game, .. } = *self;
        let id = GameId(game.id);
        let standard = holder.standard_entry();
        let standard_if = |applies: bool| Vec::from_iter(applies.then(|| standard.clone()));
        let indexes = || game.indexes.iter().flat_map(|declared| &declared.indexes);
        let pipes = || meta.pipes().filter(|pipe| pipe.game == game.name);
        let expiring = |object: &str, lifetime_ms: u64| {
            holder.entry(object, format!("{}, by {} (Unix ms)", standard.done, self.erased.millis() + lifetime_ms))
        };

        match holder {
            Holder::State => vec![ErasedPlace { count: Some(self.cells), ..standard }],
            Holder::Events => {
                vec![ErasedPlace { count: self.footprint.as_ref().map(|found| found.events), ..standard }]
            }
            Holder::Backups | Holder::Quarantine | Holder::IngestRules | Holder::PlayerTokens => {
                self.reported.iter().filter(|entry| entry.place == holder.name()).cloned().collect()
            }
            Holder::RestoredGame => {
                let reason = |name: &str| format!("{}; run `galoo forget --game {name}`", standard.done);
                let copies = meta.games().filter(|other| other.id != game.id && self.is_related(other));
                copies.map(|copy| holder.incomplete_entry(&copy.name, reason(&copy.name))).collect()
            }
            Holder::Indexes => standard_if(indexes().next().is_some()),
            Holder::UniqueValues => standard_if(indexes().any(|index| index.unique)),
            Holder::StateChanges => {
                let longest_ms = meta.families(id).map(|family| family.changes_retention_ms).max();
                Vec::from_iter(longest_ms.filter(|retention_ms| *retention_ms > 0).map(|retention_ms| {
                    let until_ms = self.erased.millis() + retention_ms + trim_slack_ms(retention_ms);
                    let done = "removed; the notice to subscribers has the id, and remains until";
                    holder.entry("", format!("{done} {until_ms} (Unix ms)"))
                }))
            }
            Holder::Table => meta.lookup_tables(id).map(|table| table_entry(table)).collect(),
            Holder::Leaderboards => standard_if(meta.leaderboards(id).is_some()),
            Holder::Rollup => {
                // Each version of a rollup by player has its own rows. Other rollups are listed once.
                let listed =
                    meta.rollups(id).filter(|rollup| names_players(rollup) || !rollup.is_replaced(meta.rollups(id)));
                let rows = |rollup: &Rollup| self.footprint.as_ref()?.rollup_rows.get(&rollup.id).copied();
                listed
                    .map(|rollup| ErasedPlace { count: rows(rollup), ..rollup_entry(rollup, &self.reaches) })
                    .collect()
            }
            // Records are opaque, so only retention removes them.
            Holder::Topic => meta
                .topics()
                .filter(|topic| pipes().any(|pipe| pipe.topic() == Some(&topic.name)))
                .map(|topic| match topic.effective_retention().0 {
                    0 => ErasedPlace {
                        clean: "after its records are deleted".to_owned(),
                        ..holder.entry(&topic.name, "kept: the topic has no retention time")
                    },
                    retention_ms => expiring(&topic.name, retention_ms + retention_slack_ms(retention_ms)),
                })
                .collect(),
            Holder::DeadLetters => Vec::from_iter(pipes().next().map(|_| expiring("", SYSTEM_EVENTS_RETENTION_MS))),
            Holder::Sink => {
                let external = pipes().filter(|pipe| pipe.is(PipeKind::Sink) && pipe.topic().is_none());
                external.map(|sink| holder.entry(&sink.name, &standard.done)).collect()
            }
            Holder::SplitCopies => standard_if(self.may_be_split),
            Holder::LateEvents => standard_if(self.discards_late_events),
            Holder::EventIds => {
                let window_ms = Some(game.event_id_window_ms).filter(|window_ms| *window_ms > 0);
                let window = Duration::from_millis(window_ms.unwrap_or(EVENT_ID_WINDOW_MS_DEFAULT));
                vec![ErasedPlace { clean: format!("{} of {window:?}", standard.clean), ..standard }]
            }
            Holder::ColumnNames | Holder::Responses | Holder::SlowQueries | Holder::Log => vec![standard],
            // The caller merges the receipts of all ids, and only the manual lists what Galoo cannot know.
            Holder::MergedIds | Holder::Exports | Holder::OtherData => Vec::new(),
        }
    }

    /// Returns whether a restore has made one of the two games from the other.
    fn is_related(&self, other: &GameRecord) -> bool {
        // A restore of the whole cluster gives each game a new origin, after which only the names relate them.
        let is_named_after = |copy: &GameRecord, original: &GameRecord| {
            copy.restored.as_ref().is_some_and(|restored| restored.original_name == original.name)
        };
        self.game.shares_origin(self.cluster_id, other, self.cluster_id)
            || is_named_after(self.game, other)
            || is_named_after(other, self.game)
    }
}
