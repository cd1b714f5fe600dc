//! Player erasure and its receipt, which lists every location of the player's data and when it is removed.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::future::try_join_all;
use galoo_cluster::meta::MetaState;
use galoo_proto::{
    ClusterVersion, GameId, Hlc, RollupId, ShardId, Token,
    admin::{ErasedPlace, Erasure, ForgetPlayerResponse, ListErasuresResponse},
    command::{self, command::Body, outcome},
    limits::{ERASURE_TIMES_MAX, ERASURES_MAX, EVENT_ID_WINDOW_MS_DEFAULT},
    meta::{GameRecord, LookupTable},
    pipes::PipeKind,
    rollup::{Erasure as Policy, Rollup},
    topic::{SYSTEM_GAME, retention_slack_ms},
    validate,
};
use galoo_storage::{
    large_table,
    properties::ColumnType,
    rollup::{
        Aggregate, Definition, Operand,
        definition::versions::RollupVersions,
        maintain::rebuild,
        read::{Parts, PlayerRows, Slice},
    },
    view::View,
};
use tokio::time::timeout;
use tracing::warn;

use crate::{
    NodeError, SYSTEM_EVENTS_RETENTION_MS, Writes, blocking, cluster::replication::DriverError, error::unexpected,
};

/// The receipt's description of when erased data leaves a node's files.
const CLEAN_FILES: &str = "on each node, one minute after it stops listing the player as pending";

/// How long the receipt waits for rollups to be checked and rebuilds to start. It is well below the client's timeout.
const RECEIPT_WAIT_MAX: Duration = Duration::from_secs(10);

/// Counts of a player's readable data, other than state cells.
#[derive(Default)]
struct PlayerFootprint {
    events: u64,
    /// The row count of each rollup that groups by player, by rollup id.
    rollup_rows: HashMap<u64, u64>,
}

impl PlayerFootprint {
    fn count(view: &View, player: &str) -> galoo_storage::Result<Self> {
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

fn erasure_status(
    location: impl Into<String>,
    count: Option<u64>,
    done: &str,
    clean: impl Into<String>,
) -> ErasedPlace {
    ErasedPlace { place: location.into(), count, done: done.to_owned(), clean: clean.into(), ..ErasedPlace::default() }
}

fn names_players(rollup: &Rollup) -> bool {
    Definition::parse(rollup).is_ok_and(|definition| definition.groups_by_player())
}

/// Returns whether a rollup stores texts of events other than their types, such as a nickname.
fn holds_texts(rollup: &Rollup) -> bool {
    let Ok(definition) = Definition::parse(rollup) else { return true };
    let values = definition.aggregates.iter().filter_map(|aggregate| match aggregate {
        Aggregate::First(operand, _) | Aggregate::Last(operand, _) => Some(operand),
        _ => None,
    });
    let mut stored = definition.groups.iter().map(|group| &group.operand).chain(values);
    stored.any(|operand| *operand != Operand::EventType && operand.column_type() == Some(ColumnType::Text))
}

/// Returns the receipt entry of a table, unless it seems to hold no players.
fn table_erasure_status(table: &LookupTable) -> Option<ErasedPlace> {
    let entry = |done: &str, clean: &str| erasure_status(format!("table {}", table.name), None, done, clean);
    if table.parts.iter().any(|part| part.has_players) {
        return Some(entry("removed", CLEAN_FILES));
    }
    let done = "not erased: it has a column player_id, but no player column; delete the player's rows from it";
    large_table::has_player_ids(table).unwrap_or(true).then(|| ErasedPlace { incomplete: true, ..entry(done, "") })
}

/// How far an erasure reaches into a rollup that subtracts or recomputes.
pub(crate) struct RollupReach {
    /// The rollup's newest version.
    id: RollupId,
    /// Whether that version needs a rebuild.
    misses_erasures: bool,
    /// Earlier buckets cannot be corrected, because their events have expired.
    correctable_from_ms: Option<i64>,
}

/// The reach of an erasure by rollup name, or the reason why it is unknown.
type Reaches = Result<HashMap<String, RollupReach>, String>;

fn read_reaches(views: &[View]) -> galoo_storage::Result<HashMap<String, RollupReach>> {
    let mut reaches = HashMap::new();
    for RollupVersions { newest, .. } in RollupVersions::all(views)? {
        let reach = RollupReach {
            id: newest.id,
            misses_erasures: rebuild::misses_erasures(views, newest.id)?,
            correctable_from_ms: rebuild::correctable_from(views, &newest),
        };
        reaches.insert(newest.name.clone(), reach);
    }
    Ok(reaches)
}

/// Returns the receipt entry for an erased player's contribution to a rollup.
fn rollup_erasure_status(rollup: &Rollup, footprint: Option<&PlayerFootprint>, reaches: &Reaches) -> ErasedPlace {
    let rows = footprint.and_then(|footprint| footprint.rollup_rows.get(&rollup.id)).copied();
    let entry = |done: &str, clean: &str| erasure_status(format!("rollup {}", rollup.name), rows, done, clean);
    let planned = match rollup.erasure() {
        _ if names_players(rollup) => return entry("removed", CLEAN_FILES),
        Policy::Keep if holds_texts(rollup) => {
            let done = "kept: it has erasure = 'keep', and its texts may name the player; drop it or recreate it";
            return ErasedPlace { incomplete: true, ..entry(done, "") };
        }
        Policy::Keep => return entry("kept: it names nobody", ""),
        Policy::Subtract => "subtracted",
        Policy::Recompute => "recomputed without the player",
    };
    let incomplete = |done: &str, clean: &str| ErasedPlace { incomplete: true, ..entry(done, clean) };
    match reaches.as_ref().map(|reaches| reaches.get(&rollup.name)) {
        Err(failure) => incomplete(&format!("not confirmed: {failure}; repeat the erasure"), ""),
        Ok(None) => incomplete("not confirmed: the rollup is being created or dropped; repeat the erasure", ""),
        Ok(Some(RollupReach { misses_erasures: true, .. })) => incomplete(
            "not removed yet: after a shard split or a deletion the rollup must be rebuilt, which waits for a running \
             backfill and needs a free slot in the game's rollup limit; repeat the erasure to confirm",
            "",
        ),
        Ok(Some(RollupReach { correctable_from_ms: Some(from_ms), .. })) => {
            let done = format!("{planned}, except in buckets before {from_ms} (Unix ms), whose events have expired");
            ErasedPlace { remains_before_ms: Some(*from_ms), ..incomplete(&done, CLEAN_FILES) }
        }
        Ok(Some(_)) => entry(planned, CLEAN_FILES),
    }
}

/// Returns the receipt entries for the game's sources and sinks. Records are opaque, so only retention removes them.
fn pipe_erasure_statuses(meta: &MetaState, game: &str, erased: Hlc) -> Vec<ErasedPlace> {
    let pipes = || meta.pipes().filter(|pipe| pipe.game == game);
    let expiring = |name: String, lifetime_ms: u64| {
        let done = format!("kept until retention removes it, by {} (Unix ms)", erased.millis() + lifetime_ms);
        erasure_status(name, None, &done, "on each node, when compaction next rewrites the files after that time")
    };
    let mut statuses = Vec::new();
    for topic in meta.topics().filter(|topic| pipes().any(|pipe| pipe.topic() == Some(&topic.name))) {
        let name = format!("topic {}", topic.name);
        statuses.push(match topic.effective_retention().0 {
            0 => erasure_status(name, None, "kept: the topic has no retention time", "after its records are deleted"),
            retention_ms => expiring(name, retention_ms + retention_slack_ms(retention_ms)),
        });
    }
    if pipes().next().is_some() {
        statuses.push(expiring("dead letters and alert history".to_owned(), SYSTEM_EVENTS_RETENTION_MS));
    }
    let external = pipes().filter(|pipe| pipe.is(PipeKind::Sink) && pipe.topic().is_none());
    let done = "not reached: erase the delivered events at the destination";
    statuses.extend(external.map(|sink| erasure_status(format!("sink {}", sink.name), None, done, "outside Galoo")));
    statuses
}

impl Writes {
    /// Erases a player. Returns once the data is no longer readable. The player's shard must have a replica on this
    /// node.
    pub async fn forget_player(self: &Arc<Self>, game: &str, player: &str) -> Result<ForgetPlayerResponse, NodeError> {
        validate::player_id(player)?;
        let routed = self.dispatcher.game(game).await?;
        let (shard, _) = routed.shards.find(Token::of(player));
        self.may_forget(shard, player).map_err(|reason| NodeError::Unavailable { shard, reason })?;
        let tokens = Box::pin(self.catalog.revoke_for_erasure(game, player)).await;
        let footprint = self.count_player_data(shard, player).await?;
        // The quarantine goes first, so that a concurrent replay cannot store the events again.
        let quarantined = Box::pin(self.erase_quarantined(game, player)).await;
        let discards_late_events = game != SYSTEM_GAME && self.local.cluster_version() >= ClusterVersion::V5;
        let forget = Body::ForgetPlayer(command::ForgetPlayer {
            range: None,
            player_id: player.to_owned(),
            discards_late_events,
        });
        let (shard, outcome) = self.propose_for(game, Token::of(player), forget).await?;
        let forgotten = match &outcome.result {
            Some(outcome::Result::PlayerForgotten(forgotten)) => forgotten,
            _ => return Err(unexpected(shard, &outcome)),
        };
        let mut statuses = vec![
            erasure_status("state", Some(forgotten.cells.into()), "removed", CLEAN_FILES),
            erasure_status("events", footprint.as_ref().map(|footprint| footprint.events), "hidden", CLEAN_FILES),
        ];
        statuses.extend(self.backups.erase_in_backups(game, player, forgotten.hlc).await);
        statuses.extend(quarantined);
        statuses.extend(tokens);
        let meta = self.local.meta_watch().borrow().clone();
        let record = meta.game(game);
        let id = record.map_or(GameId(0), |game| GameId(game.id));
        let cluster_id = &self.local.identity().cluster_id;
        // A restore of the whole cluster gives each game a new origin, after which only the names relate them.
        let is_named_after = |copy: &GameRecord, original: &GameRecord| {
            copy.restored.as_ref().is_some_and(|restored| restored.original_name == original.name)
        };
        let is_related = |record: &GameRecord, other: &GameRecord| {
            record.shares_origin(cluster_id, other, cluster_id)
                || is_named_after(record, other)
                || is_named_after(other, record)
        };
        let is_copy = |other: &&GameRecord| other.id != id.0 && record.is_some_and(|record| is_related(record, other));
        for copy in meta.games().filter(is_copy) {
            let done = format!(
                "not erased, although a restore relates it to this game; run `galoo forget --game {}`",
                copy.name
            );
            statuses.push(ErasedPlace {
                incomplete: true,
                ..erasure_status(format!("game {}", copy.name), None, &done, "")
            });
        }
        let indexes = || record.iter().flat_map(|record| &record.indexes).flat_map(|declared| &declared.indexes);
        if indexes().next().is_some() {
            statuses.push(erasure_status("indexes", None, "removed", CLEAN_FILES));
        }
        if indexes().any(|index| index.unique) {
            let done = "free for other players at once, and removed from other shards within seconds";
            let clean = "on each node, when compaction next rewrites the files after that time";
            statuses.push(erasure_status("unique values", None, done, clean));
        }
        if let Some(retention_ms) =
            meta.families(id).map(|family| family.changes_retention_ms).max().filter(|ms| *ms > 0)
        {
            let slack_ms = galoo_storage::changes::maintenance::trim_slack_ms(retention_ms);
            let until_ms = Hlc(forgotten.hlc).millis() + retention_ms + slack_ms;
            let done = format!("removed; the notice to subscribers has the id, and remains until {until_ms} (Unix ms)");
            statuses.push(erasure_status("state changes", None, &done, CLEAN_FILES));
        }
        statuses.extend(meta.lookup_tables(id).filter_map(|table| table_erasure_status(table)));
        if meta.leaderboards(id).is_some() {
            statuses.push(erasure_status("leaderboards", None, "removed from every period", CLEAN_FILES));
        }
        // Each version of a per-player rollup has its own rows. Other rollups are listed once.
        let is_listed = |rollup: &&Rollup| names_players(rollup) || !rollup.is_replaced(meta.rollups(id));
        let rollups: Vec<&Rollup> = meta.rollups(id).filter(is_listed).collect();
        // The erasure is committed, so later failures are reported in the receipt.
        let own = timeout(RECEIPT_WAIT_MAX, self.reads.view(shard)).await.ok().and_then(Result::ok);
        let unsplit = own.filter(|view| view.state().split.is_none());
        let may_be_split = unsplit.is_none();
        let reaches: Reaches = if rollups.iter().any(|rollup| rollup.erasure() != Policy::Keep) {
            match timeout(RECEIPT_WAIT_MAX, self.rebuild_missed_rollups(game, unsplit)).await {
                Ok(reaches) => reaches.map_err(|failure| failure.to_string()),
                Err(_) => Err("the game's shards did not respond in time".to_owned()),
            }
        } else {
            Ok(HashMap::new())
        };
        statuses.extend(rollups.into_iter().map(|rollup| rollup_erasure_status(rollup, footprint.as_ref(), &reaches)));
        statuses.extend(pipe_erasure_statuses(&meta, game, Hlc(forgotten.hlc)));
        if may_be_split {
            statuses.push(erasure_status(
                "split copies",
                None,
                "unreadable; data from before a split may remain in the files of other shards",
                "on each node, when compaction rewrites those files; they are not listed as pending",
            ));
        }
        if discards_late_events {
            let done = "a hash of the id is kept, so that events dated up to now are discarded if they arrive later";
            statuses.push(erasure_status("late events", None, done, "never"));
        }
        let window_ms = record.map(|game| game.event_id_window_ms).filter(|window_ms| *window_ms > 0);
        let window = Duration::from_millis(window_ms.unwrap_or(EVENT_ID_WINDOW_MS_DEFAULT));
        let log_mib = self.local.config().log_bytes >> 20;
        statuses.extend([
            erasure_status(
                "event ids",
                None,
                "hashes are kept, so that no retry brings the player back",
                format!("at the first event with an id after two windows of {window:?}"),
            ),
            erasure_status(
                "answers",
                None,
                "stored responses are kept, so that retries get the same result",
                "once the producers acknowledge those mutations, and for idempotency keys after two of their windows",
            ),
            erasure_status(
                "slow queries",
                None,
                "the text of a slow statement that names the player is kept in memory",
                "on each node, one day after the statement began",
            ),
            erasure_status(
                "log",
                None,
                "kept until its files are removed",
                format!("on each node, when it truncates its Raft log, which grows to about {log_mib} MiB"),
            ),
        ]);
        Ok(ForgetPlayerResponse {
            shard: shard.0,
            hlc: forgotten.hlc,
            through_seq: forgotten.through_seq,
            places: statuses,
            merged_ids: forgotten.merged_ids.clone(),
        })
    }

    /// Starts the rebuilds that the game's erasures require, and returns the resulting reach of an erasure.
    ///
    /// `unsplit` is a view of the player's shard if that has never taken part in a split. It then holds all cells that
    /// count the player, so the other shards are not read.
    pub(super) async fn rebuild_missed_rollups(
        self: &Arc<Self>,
        game: &str,
        unsplit: Option<View>,
    ) -> Result<HashMap<String, RollupReach>, NodeError> {
        let reaches = self.read_erasure_reaches(game, unsplit).await?;
        let missed: Vec<RollupId> =
            reaches.values().filter(|reach| reach.misses_erasures).map(|reach| reach.id).collect();
        if missed.is_empty() {
            return Ok(reaches);
        }
        for id in missed {
            if let Err(failure) = self.catalog.rebuild_rollup(game, id).await {
                warn!(game, rollup = id.0, %failure, "rollup rebuild failed; retrying");
            }
        }
        self.read_erasure_reaches(game, None).await
    }

    /// Reads the reach of an erasure from one shard or, without `only`, from all shards of the game.
    async fn read_erasure_reaches(
        &self,
        game: &str,
        only: Option<View>,
    ) -> Result<HashMap<String, RollupReach>, NodeError> {
        let views = match only {
            Some(view) => vec![view],
            None => self.reads.game_views(game).await?,
        };
        Ok(blocking(move || read_reaches(&views)).await??)
    }

    /// Counts a player's readable data. Returns `None` if counting fails, because that must not prevent the erasure.
    async fn count_player_data(&self, shard: ShardId, player: &str) -> Result<Option<PlayerFootprint>, NodeError> {
        let view = self.reads.view(shard).await?;
        let player = player.to_owned();
        let counted = blocking(move || PlayerFootprint::count(&view, &player)).await?;
        if let Err(failure) = &counted {
            warn!(%shard, %failure, "failed to count a player's data for the erasure receipt");
        }
        Ok(counted.ok())
    }

    /// Checks the limits on pending erasures in this node's replica of a shard.
    ///
    /// Succeeds if there is no local replica. The leader always has one and checks forwarded commands.
    pub(crate) fn may_forget(&self, shard: ShardId, player: &str) -> Result<(), DriverError> {
        let Ok(erasures) = self.reads.stale_view(shard).and_then(|view| Ok(view.erasures()?)) else { return Ok(()) };
        match (erasures.len() >= ERASURES_MAX, erasures.times(player) >= ERASURE_TIMES_MAX) {
            (true, _) => Err(DriverError::NotReady("too many player erasures are pending")),
            (_, true) => Err(DriverError::NotReady("too many earlier erasures of this player are pending")),
            _ => Ok(()),
        }
    }

    /// Lists the erased players whose events may still be stored in this node's replicas of a game.
    pub async fn list_erasures(&self, game: &str) -> Result<ListErasuresResponse, NodeError> {
        let mut response = ListErasuresResponse { node: self.local.identity().node().0, ..Default::default() };
        let here = self.reads.list_local_shards(game).await?;
        // Use linearizable views: a lagging replica would omit erased players whose data it still holds.
        for view in try_join_all(here.into_iter().map(|shard| self.reads.view(shard))).await? {
            let erasures = view.erasures()?;
            let shard = view.shard().0;
            let players = erasures.players();
            response.erasures.extend(players.map(|(player, hlc)| Erasure {
                shard,
                player_id: player.to_owned(),
                hlc: hlc.0,
            }));
        }
        response.erasures.sort_by(|left, right| (left.hlc, &left.player_id).cmp(&(right.hlc, &right.player_id)));
        Ok(response)
    }
}
