//! Declarations of leaderboards.

use galoo_proto::{
    admin::{self, DeclareLeaderboardRequest, DropLeaderboardRequest, ListLeaderboardsRequest},
    value::{
        Leaderboard,
        leaderboard::{self as proto, Mode, Order},
    },
};
use tonic::Code;

use super::Build;
use crate::game::{Error, Game, Result, non_empty};

/// The rules of a leaderboard. By default it ranks each player's best score of all time, highest first.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaderboardDefinition {
    /// 1 to 63 ASCII letters, digits, underscores and hyphens.
    pub name: String,
    /// The family of the score's cell.
    pub family: String,
    /// The score's cell. If it is `None`, each cell of the family is a score, and its qualifier is the partition.
    pub qualifier: Option<String>,
    /// How the score derives from the writes of the cell.
    pub mode: ScoreMode,
    /// Whether the lowest score is the best.
    pub ascending: bool,
    /// When the ranking starts again.
    pub period: Period,
    /// The number of retained periods, including the current one. `None` means 10 if there are periods.
    pub periods_retained: Option<u32>,
    /// The family and the qualifier of the cell whose value is a player's partition.
    pub partition_cell: Option<(String, String)>,
    /// The family and the qualifier of the cell that entries copy. An empty qualifier means that of the score.
    pub metadata_cell: Option<(String, String)>,
    /// Whether the end of each period stores an event.
    pub end_events: bool,
}

/// How a score derives from the writes of its cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScoreMode {
    /// The best number that the cell has held in the period.
    Best,
    /// The number that the cell holds. The entry expires with the cell.
    Latest,
    /// The sum of the numbers put and the amounts of the increments in the period.
    Sum,
}

/// The periods of a leaderboard. A write counts in the period that contains its commit time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Period {
    /// One ranking without an end.
    AllTime,
    /// From midnight UTC.
    Daily,
    /// From Monday, midnight UTC.
    Weekly,
    /// From the first day of a month, midnight UTC.
    Monthly,
    /// Consecutive periods of equal length.
    Season {
        /// The start of the first season in Unix milliseconds.
        start_ms: i64,
        /// One second to 100 years.
        length_ms: u64,
    },
}

impl LeaderboardDefinition {
    /// Defines a leaderboard whose score is one cell.
    pub fn new(name: &str, family: &str, qualifier: &str) -> Self {
        Self { qualifier: Some(qualifier.to_owned()), ..Self::partitioned_by_qualifier(name, family) }
    }

    /// Defines a leaderboard with one partition for each qualifier of a family, such as a song.
    pub fn partitioned_by_qualifier(name: &str, family: &str) -> Self {
        Self {
            name: name.to_owned(),
            family: family.to_owned(),
            qualifier: None,
            mode: ScoreMode::Best,
            ascending: false,
            period: Period::AllTime,
            periods_retained: None,
            partition_cell: None,
            metadata_cell: None,
            end_events: false,
        }
    }

    /// Sets how the score derives from the writes of its cell.
    pub fn with_mode(self, mode: ScoreMode) -> Self {
        Self { mode, ..self }
    }

    /// Ranks the lowest score first.
    pub fn ascending(self) -> Self {
        Self { ascending: true, ..self }
    }

    /// Starts a new ranking in each period.
    pub fn with_period(self, period: Period) -> Self {
        Self { period, ..self }
    }

    /// Retains 1 to 100 periods, including the current one.
    pub fn with_periods_retained(self, periods: u32) -> Self {
        Self { periods_retained: Some(periods), ..self }
    }

    /// Ranks players separately for each value of a cell, such as a country: a string of up to 256 bytes or an integer.
    pub fn with_partition_cell(self, family: &str, qualifier: &str) -> Self {
        Self { partition_cell: Some((family.to_owned(), qualifier.to_owned())), ..self }
    }

    /// Copies a cell of up to 2 KiB to the entry whenever a score counts. An empty qualifier means that of the score.
    pub fn with_metadata_cell(self, family: &str, qualifier: &str) -> Self {
        Self { metadata_cell: Some((family.to_owned(), qualifier.to_owned())), ..self }
    }

    /// Stores a [`LEADERBOARD_PERIOD_ENDED`](crate::game::LEADERBOARD_PERIOD_ENDED) event for each period, once its
    /// result is final. Needs at least two retained periods.
    pub fn with_end_events(self) -> Self {
        Self { end_events: true, ..self }
    }

    fn into_proto(self) -> Leaderboard {
        let mode = match self.mode {
            ScoreMode::Best => Mode::Best,
            ScoreMode::Latest => Mode::Latest,
            ScoreMode::Sum => Mode::Sum,
        };
        let order = if self.ascending { Order::Ascending } else { Order::Descending };
        let (period, season_start_ms, season_length_ms) = match self.period {
            Period::AllTime => (proto::Period::AllTime, 0, 0),
            Period::Daily => (proto::Period::Daily, 0, 0),
            Period::Weekly => (proto::Period::Weekly, 0, 0),
            Period::Monthly => (proto::Period::Monthly, 0, 0),
            Period::Season { start_ms, length_ms } => (proto::Period::Season, start_ms, length_ms),
        };
        let partition_by_qualifier = self.qualifier.is_none();
        let (partition_family, partition_qualifier) = self.partition_cell.unwrap_or_default();
        let (metadata_family, metadata_qualifier) = self.metadata_cell.unwrap_or_default();
        Leaderboard {
            name: self.name,
            family: self.family,
            qualifier: self.qualifier.unwrap_or_default(),
            mode: mode.into(),
            order: order.into(),
            period: period.into(),
            season_start_ms,
            season_length_ms,
            periods_retained: self.periods_retained.unwrap_or(0),
            id: 0,
            partition_family,
            partition_qualifier,
            partition_by_qualifier,
            metadata_family,
            metadata_qualifier,
            end_events: self.end_events,
        }
    }

    fn from_proto(board: Leaderboard) -> Self {
        let mode = match board.mode() {
            Mode::Best => ScoreMode::Best,
            Mode::Latest => ScoreMode::Latest,
            Mode::Sum => ScoreMode::Sum,
        };
        let ascending = board.order() == Order::Ascending;
        let period = match board.period() {
            proto::Period::AllTime => Period::AllTime,
            proto::Period::Daily => Period::Daily,
            proto::Period::Weekly => Period::Weekly,
            proto::Period::Monthly => Period::Monthly,
            proto::Period::Season => {
                Period::Season { start_ms: board.season_start_ms, length_ms: board.season_length_ms }
            }
        };
        let cell = |family: String, qualifier: String| non_empty(family).map(|family| (family, qualifier));
        Self {
            name: board.name,
            family: board.family,
            qualifier: non_empty(board.qualifier),
            mode,
            ascending,
            period,
            periods_retained: Some(board.periods_retained).filter(|periods| *periods > 0),
            partition_cell: cell(board.partition_family, board.partition_qualifier),
            metadata_cell: cell(board.metadata_family, board.metadata_qualifier),
            end_events: board.end_events,
        }
    }
}

/// A declared leaderboard and the state of its build.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaderboardStatus {
    /// The definition, with its defaults filled in.
    pub definition: LeaderboardDefinition,
    /// Whether the leaderboard has been built from the existing cells. Until then, reads fail.
    pub ready: bool,
}

impl LeaderboardStatus {
    fn from_proto(status: admin::LeaderboardStatus) -> Self {
        let definition = LeaderboardDefinition::from_proto(status.leaderboard.unwrap_or_default());
        Self { definition, ready: status.ready }
    }
}

impl Build for LeaderboardStatus {
    fn name(&self) -> &str {
        &self.definition.name
    }

    fn is_ready(&self) -> Result<bool> {
        Ok(self.ready)
    }
}

impl Game {
    /// Creates a leaderboard, unless it exists with this definition, and waits until it is ready.
    ///
    /// Another definition of that name fails with the code `already_exists`. At the client's deadline, the call fails
    /// with the code `unavailable` and the build continues.
    ///
    /// ```no_run
    /// use galoo_client::game::{LeaderboardDefinition, Period};
    ///
    /// # async fn example(game: galoo_client::game::Game) -> galoo_client::game::Result<()> {
    /// let laps = LeaderboardDefinition::new("laps", "race", "lap").ascending().with_period(Period::Weekly);
    /// game.declare_leaderboard(laps.with_partition_cell("profile", "country")).await?;
    /// let fastest = game.leaderboard("laps").partition("de").top(10).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn declare_leaderboard(&self, definition: LeaderboardDefinition) -> Result<LeaderboardStatus> {
        let leaderboard = Some(definition.into_proto());
        let request = DeclareLeaderboardRequest { game: self.name().to_owned(), leaderboard, must_be_new: false };
        let pending = self
            .client
            .call_admin(&request, |mut admin, request| async move { admin.declare_leaderboard(request).await });
        let response = pending.await.map_err(Error::of_idempotent_write)?;
        let status = response.status.ok_or(crate::Error::Malformed("DeclareLeaderboard returned no leaderboard"))?;
        self.wait_until_ready(LeaderboardStatus::from_proto(status), || self.leaderboards()).await
    }

    /// Lists the game's leaderboards, sorted by name.
    pub async fn leaderboards(&self) -> Result<Vec<LeaderboardStatus>> {
        let request = ListLeaderboardsRequest { game: self.name().to_owned() };
        let pending = self
            .client
            .call_admin(&request, |mut admin, request| async move { admin.list_leaderboards(request).await });
        Ok(pending.await?.leaderboards.into_iter().map(LeaderboardStatus::from_proto).collect())
    }

    /// Drops a leaderboard with all its periods. Its cells remain. Returns false if it does not exist, or if an
    /// interrupted attempt dropped it.
    pub async fn drop_leaderboard(&self, name: &str) -> Result<bool> {
        let request = DropLeaderboardRequest { game: self.name().to_owned(), name: name.to_owned() };
        let pending =
            self.client.call_admin(&request, |mut admin, request| async move { admin.drop_leaderboard(request).await });
        match pending.await.map_err(Error::of_idempotent_write) {
            Ok(_) => Ok(true),
            // An unknown game has the same code, but also fails the list.
            Err(error) if error.has_status(Code::NotFound) => self.leaderboards().await.map(|_| false),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::leaderboard::checked;

    use super::*;

    #[test]
    fn a_definition_is_valid_and_is_listed_as_it_was_declared() {
        let season = Period::Season { start_ms: 7, length_ms: 1_000 };
        let laps = LeaderboardDefinition::new("laps", "race", "lap");
        let songs = LeaderboardDefinition::partitioned_by_qualifier("songs", "score");
        for definition in [
            laps.clone(),
            laps.clone().ascending().with_mode(ScoreMode::Latest).with_partition_cell("profile", "country"),
            laps.with_mode(ScoreMode::Sum).with_period(season).with_periods_retained(3).with_end_events(),
            songs.with_metadata_cell("replay", "").with_period(Period::Monthly).with_periods_retained(2),
        ] {
            let stored = checked(definition.clone().into_proto()).expect("valid");
            assert_eq!(LeaderboardDefinition::from_proto(stored), definition);
        }
    }
}
