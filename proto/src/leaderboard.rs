//! The limits and validation of leaderboards, and the cells that a definition selects. [`periods`] has the period
//! arithmetic.

mod periods;

use serde_json::json;

use crate::{
    admin::RemoveLeaderboardEntriesRequest,
    data::{ReadLeaderboardRequest, read_leaderboard_request::Query},
    limits::{EVENT_TIME_MS_END, FAMILY_BYTES_MAX, PLAYERS_READ_MAX, QUALIFIER_BYTES_MAX, TTL_MS_MAX},
    validate::{self, Invalid},
    value::{
        Leaderboard,
        leaderboard::{Mode, Order, Period},
    },
};

/// Maximum number of leaderboards in a game.
pub const LEADERBOARDS_MAX: usize = 100;
/// Maximum length of a leaderboard's name, which is non-empty.
pub const NAME_BYTES_MAX: usize = 63;
/// Default number of retained periods, including the current one.
pub const PERIODS_RETAINED_DEFAULT: u32 = 10;
/// Maximum number of retained periods, including the current one.
pub const PERIODS_RETAINED_MAX: u32 = 100;
/// Minimum length of a season: one second.
pub const SEASON_MS_MIN: u64 = 1_000;
/// Maximum number of entries in a read of the top, and in a page.
pub const TOP_LIMIT_MAX: u32 = 1_000;
/// Maximum number of entries that a read of the top skips.
pub const TOP_OFFSET_MAX: u32 = 10_000;
/// Maximum number of neighbours on each side of a player.
pub const NEIGHBOURS_MAX: u32 = 100;
/// The SQL table of a game's leaderboards. A view, rollup or lookup table of this name takes precedence.
pub const SQL_TABLE: &str = "leaderboards";
/// Maximum length of a partition's key.
pub const PARTITION_BYTES_MAX: usize = 256;
/// Maximum size of an entry's metadata. A full page of entries then stays below gRPC's default limit of 4 MiB.
pub const METADATA_BYTES_MAX: usize = 2 << 10;
/// The type of the event that announces the final result of a period.
pub const END_EVENT_TYPE: &str = "galoo.leaderboard_period_ended";
/// The pseudo-player that holds the end events. Game metrics do not count it as a player.
pub const END_EVENT_PLAYER: &str = "anonymous-0";

impl Leaderboard {
    /// Returns whether players are ranked separately in each partition.
    pub fn is_partitioned(&self) -> bool {
        self.partition_by_qualifier || self.is_partitioned_by_cell()
    }

    /// Returns whether a player's partition is the value of a cell.
    pub fn is_partitioned_by_cell(&self) -> bool {
        !self.partition_family.is_empty()
    }

    /// Returns whether entries capture a metadata cell.
    pub fn has_metadata(&self) -> bool {
        !self.metadata_family.is_empty()
    }

    /// Returns whether a write to a cell submits a score.
    pub fn is_score_cell(&self, family: &str, qualifier: &str) -> bool {
        (self.partition_by_qualifier || qualifier == self.qualifier) && family == self.family
    }

    /// Returns the qualifier of the metadata cell that belongs to the score cell with the qualifier `of_score`.
    pub fn metadata_qualifier_for<'a>(&'a self, of_score: &'a str) -> &'a str {
        if self.metadata_qualifier.is_empty() { of_score } else { &self.metadata_qualifier }
    }

    /// Returns the definition as the command line and the HTTP API show it. It omits the id, and unused options are
    /// null.
    pub fn to_json(&self) -> serde_json::Value {
        fn text(text: &str) -> Option<&str> {
            Some(text).filter(|text| !text.is_empty())
        }
        let has_periods = self.period() != Period::AllTime;
        let is_season = self.period() == Period::Season;
        let order = if self.order() == Order::Ascending { "asc" } else { "desc" };
        json!({
            "name": self.name,
            "family": self.family,
            "qualifier": text(&self.qualifier),
            "mode": self.mode().as_str_name().to_lowercase(),
            "order": order,
            "period": has_periods.then(|| self.period().as_str_name().to_lowercase()),
            "season_start_ms": is_season.then_some(self.season_start_ms),
            "season_length_ms": is_season.then_some(self.season_length_ms),
            "periods_retained": has_periods.then_some(self.periods_retained),
            "partition_family": text(&self.partition_family),
            "partition_qualifier": text(&self.partition_qualifier),
            "partition_by_qualifier": self.partition_by_qualifier,
            "metadata_family": text(&self.metadata_family),
            "metadata_qualifier": text(&self.metadata_qualifier),
            "end_events": self.end_events,
        })
    }

    /// Describes a field in which this definition differs from `declared`, or returns `None` if only the ids differ.
    pub fn difference(&self, declared: &Self) -> Option<String> {
        let existing = self.to_json();
        let declared = declared.to_json();
        let mut fields = existing.as_object().into_iter().flatten();
        let (name, value) = fields.find(|(name, value)| declared[name.as_str()] != **value)?;
        Some(format!("its {name} is {value}, not {}", declared[name.as_str()]))
    }
}

fn at_most(field: &'static str, value: u64, max: u64) -> Result<(), Invalid> {
    if value > max { Err(Invalid::TooLarge { field, value, max }) } else { Ok(()) }
}

fn require(holds: bool, field: &'static str, value: impl ToString, pattern: &'static str) -> Result<(), Invalid> {
    if holds { Ok(()) } else { Err(Invalid::Pattern { field, value: value.to_string(), pattern }) }
}

fn at_most_bytes(field: &'static str, value: &str, bytes_max: usize) -> Result<(), Invalid> {
    let bytes = value.len();
    if bytes > bytes_max { Err(Invalid::TooLong { field, bytes, bytes_max }) } else { Ok(()) }
}

fn check_time(field: &'static str, unix_ms: i64) -> Result<(), Invalid> {
    require((0..EVENT_TIME_MS_END).contains(&unix_ms), field, unix_ms, "a time in the years 1970 to 2199")
}

/// Checks a leaderboard's name.
pub fn check_name(name: &str) -> Result<(), Invalid> {
    at_most_bytes("leaderboard", name, NAME_BYTES_MAX)?;
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-');
    require(!name.is_empty() && is_plain, "leaderboard", name, "[A-Za-z0-9_-]+")
}

/// Checks the cells of a new leaderboard's score, partition and metadata.
fn check_cells(board: &Leaderboard) -> Result<(), Invalid> {
    if board.partition_by_qualifier {
        require(board.qualifier.is_empty(), "qualifier", &board.qualifier, "none with partition_by_qualifier")?;
        // The writes supply the qualifiers, so only the family is checked.
        validate::cell(&board.family, "*")?;
    } else {
        validate::cell(&board.family, &board.qualifier)?;
    }

    let family = &board.partition_family;
    let qualifier = &board.partition_qualifier;
    if !family.is_empty() || !qualifier.is_empty() {
        if board.partition_by_qualifier {
            return Err(Invalid::Together { fields: "partition_by_qualifier and a partition cell" });
        }
        require(!family.is_empty(), "partition_family", family, "the family of partition_qualifier")?;
        require(!qualifier.is_empty(), "partition_qualifier", qualifier, "a qualifier of partition_family")?;
        at_most_bytes("partition_family", family, FAMILY_BYTES_MAX)?;
        at_most_bytes("partition_qualifier", qualifier, QUALIFIER_BYTES_MAX)?;
        require(!board.is_score_cell(family, qualifier), "partition_qualifier", qualifier, "a cell without scores")?;
    }

    let family = &board.metadata_family;
    let qualifier = &board.metadata_qualifier;
    require(
        board.has_metadata() || qualifier.is_empty(),
        "metadata_family",
        family,
        "the family of metadata_qualifier",
    )?;
    at_most_bytes("metadata_family", family, FAMILY_BYTES_MAX)?;
    at_most_bytes("metadata_qualifier", qualifier, QUALIFIER_BYTES_MAX)?;
    let is_score = board.is_score_cell(family, board.metadata_qualifier_for(&board.qualifier));
    require(!is_score, "metadata_family", family, "the family of a cell without scores")
}

/// Checks a new leaderboard and returns it with its defaults filled in.
pub fn checked(mut board: Leaderboard) -> Result<Leaderboard, Invalid> {
    check_name(&board.name)?;
    check_cells(&board)?;
    require(Mode::try_from(board.mode).is_ok(), "mode", board.mode, "BEST, LATEST or SUM")?;
    require(Order::try_from(board.order).is_ok(), "order", board.order, "DESCENDING or ASCENDING")?;
    let periods = "ALL_TIME, DAILY, WEEKLY, MONTHLY or SEASON";
    require(Period::try_from(board.period).is_ok(), "period", board.period, periods)?;
    let (start_ms, length_ms, retained) = (board.season_start_ms, board.season_length_ms, board.periods_retained);
    if board.period() == Period::Season {
        check_time("season_start_ms", start_ms)?;
        require(length_ms >= SEASON_MS_MIN, "season_length_ms", length_ms, "at least 1000")?;
        at_most("season_length_ms", length_ms, TTL_MS_MAX)?;
    } else {
        require(start_ms == 0, "season_start_ms", start_ms, "0 unless the period is a season")?;
        require(length_ms == 0, "season_length_ms", length_ms, "0 unless the period is a season")?;
    }
    if board.period() == Period::AllTime {
        require(retained == 0, "periods_retained", retained, "0 for a leaderboard without periods")?;
        require(!board.end_events, "end_events", true, "false for a leaderboard without periods")?;
    } else if retained == 0 {
        board.periods_retained = PERIODS_RETAINED_DEFAULT;
    }
    at_most("periods_retained", retained.into(), PERIODS_RETAINED_MAX.into())?;
    // The current period counts, so a single one would drop a period as soon as its event is stored.
    require(!board.end_events || retained != 1, "periods_retained", retained, "at least 2 with end_events")?;
    Ok(board)
}

/// Checks a read of a leaderboard.
pub fn check_read(request: &ReadLeaderboardRequest) -> Result<(), Invalid> {
    check_name(&request.leaderboard)?;
    if let Some(at_ms) = request.at_ms {
        check_time("at_ms", at_ms)?;
    }
    at_most("max_staleness_ms", request.max_staleness_ms, crate::limits::STALENESS_MS_MAX)?;
    if let Some(write) = &request.includes {
        validate::player_id(&write.player_id)?;
    }
    match &request.query {
        None => Err(Invalid::Missing { field: "query (top, around, among or page)" }),
        Some(Query::Top(top)) => {
            require(top.limit > 0, "limit", top.limit, "at least 1")?;
            at_most("limit", top.limit.into(), TOP_LIMIT_MAX.into())?;
            at_most("offset", top.offset.into(), TOP_OFFSET_MAX.into())
        }
        Some(Query::Page(page)) => {
            require(page.limit > 0, "limit", page.limit, "at least 1")?;
            at_most("limit", page.limit.into(), TOP_LIMIT_MAX.into())
        }
        Some(Query::Around(around)) => {
            validate::player_id(&around.player_id)?;
            at_most("before", around.before.into(), NEIGHBOURS_MAX.into())?;
            at_most("after", around.after.into(), NEIGHBOURS_MAX.into())
        }
        Some(Query::Among(among)) => {
            let count = among.player_ids.len();
            if count > PLAYERS_READ_MAX {
                return Err(Invalid::Count { field: "player_ids", count, min: 0, max: PLAYERS_READ_MAX });
            }
            among.player_ids.iter().try_for_each(|player| validate::player_id(player))
        }
    }
}

/// Checks a partition that a request names.
fn check_partition(board: &Leaderboard, partition: &str) -> Result<(), Invalid> {
    at_most_bytes("partition", partition, PARTITION_BYTES_MAX)?;
    require(board.is_partitioned(), "partition", partition, "none, because the leaderboard is not partitioned")
}

/// Checks that a read of `board` names a partition if it needs one, and only if the leaderboard has partitions.
pub fn check_read_partition(board: &Leaderboard, request: &ReadLeaderboardRequest) -> Result<(), Invalid> {
    match (&request.partition, &request.query) {
        (Some(partition), _) => check_partition(board, partition),
        (None, Some(Query::Page(_))) => Ok(()),
        (None, Some(Query::Around(_))) if board.is_partitioned_by_cell() => Ok(()),
        (None, _) if board.is_partitioned() => {
            Err(Invalid::Missing { field: "partition (the leaderboard is partitioned)" })
        }
        (None, _) => Ok(()),
    }
}

/// Checks a removal of a player's entries from `board`.
pub fn check_removal(board: &Leaderboard, request: &RemoveLeaderboardEntriesRequest) -> Result<(), Invalid> {
    validate::player_id(&request.player_id)?;
    match request.at_ms {
        Some(_) if request.all_periods => return Err(Invalid::Together { fields: "at_ms and all_periods" }),
        Some(at_ms) => check_time("at_ms", at_ms)?,
        None => {}
    }
    request.partition.as_deref().map_or(Ok(()), |partition| check_partition(board, partition))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn board(period: Period) -> Leaderboard {
        let (name, family, qualifier) = ("top".to_owned(), "s".to_owned(), "score".to_owned());
        Leaderboard { name, family, qualifier, period: period.into(), ..Leaderboard::default() }
    }

    fn by_country() -> Leaderboard {
        Leaderboard { partition_family: "s".into(), partition_qualifier: "country".into(), ..board(Period::Daily) }
    }

    fn by_song() -> Leaderboard {
        Leaderboard { qualifier: String::new(), partition_by_qualifier: true, ..board(Period::Daily) }
    }

    #[test]
    fn a_read_names_a_partition_only_where_it_applies() {
        let queries =
            [Query::Top(Default::default()), Query::Around(Default::default()), Query::Page(Default::default())];
        for (definition, partition, expected) in [
            (board(Period::Daily), None, [true, true, true]),
            (board(Period::Daily), Some("de".to_owned()), [false, false, false]),
            (by_country(), None, [false, true, true]),
            (by_country(), Some(String::new()), [true, true, true]),
            (by_song(), None, [false, false, true]),
            (by_song(), Some("x".repeat(PARTITION_BYTES_MAX + 1)), [false, false, false]),
        ] {
            let definition = checked(definition).expect("valid");
            let accepted = queries.clone().map(|query| {
                let request =
                    ReadLeaderboardRequest { query: Some(query), partition: partition.clone(), ..Default::default() };
                check_read_partition(&definition, &request).is_ok()
            });
            assert_eq!(accepted, expected, "{definition:?} {partition:?}");
        }
    }

    #[test]
    fn a_difference_names_the_field_and_ignores_the_id() {
        let existing = Leaderboard { id: 7, ..by_country() };
        assert_eq!(existing.difference(&by_country()), None);
        let declared = Leaderboard { partition_qualifier: "guild".into(), ..by_country() };
        let expected = r#"its partition_qualifier is "country", not "guild""#;
        assert_eq!(existing.difference(&declared).as_deref(), Some(expected));
    }

    #[test]
    fn invalid_definitions_name_the_field() {
        assert_eq!(checked(board(Period::Daily)).expect("valid").periods_retained, PERIODS_RETAINED_DEFAULT);
        for (field, invalid) in [
            ("leaderboard", Leaderboard { name: "a/b".into(), ..board(Period::Daily) }),
            ("qualifier", Leaderboard { qualifier: String::new(), ..board(Period::Daily) }),
            ("mode", Leaderboard { mode: 9, ..board(Period::Daily) }),
            ("season_length_ms", board(Period::Season)),
            ("season_length_ms", Leaderboard { season_length_ms: 1_000, ..board(Period::Daily) }),
            ("periods_retained", Leaderboard { periods_retained: 101, ..board(Period::Daily) }),
            ("periods_retained", Leaderboard { periods_retained: 1, ..board(Period::AllTime) }),
            ("periods_retained", Leaderboard { periods_retained: 1, end_events: true, ..board(Period::Monthly) }),
            ("end_events", Leaderboard { end_events: true, ..board(Period::AllTime) }),
            ("qualifier", Leaderboard { partition_by_qualifier: true, ..board(Period::Daily) }),
            ("partition_qualifier", Leaderboard { partition_family: "p".into(), ..board(Period::Daily) }),
            ("partition_family", Leaderboard { partition_qualifier: "q".into(), ..board(Period::Daily) }),
            ("partition_qualifier", Leaderboard { partition_qualifier: "score".into(), ..by_country() }),
            ("partition_by_qualifier", Leaderboard { partition_family: "p".into(), ..by_song() }),
            ("metadata_family", Leaderboard { metadata_qualifier: "car".into(), ..board(Period::Daily) }),
            ("metadata_family", Leaderboard { metadata_family: "s".into(), ..board(Period::Daily) }),
            ("metadata_family", Leaderboard { metadata_family: "s".into(), ..by_song() }),
        ] {
            let message = checked(invalid).expect_err("invalid").to_string();
            assert!(message.starts_with(field), "{message}");
        }
    }
}
