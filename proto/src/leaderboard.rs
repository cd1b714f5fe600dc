//! The limits, validation and period arithmetic of leaderboards.
//!
//! Periods have equal lengths and are numbered from 0. A leaderboard without periods has only period 0.

use std::ops::Range;

use crate::{
    data::{ReadLeaderboardRequest, read_leaderboard_request::Query},
    limits::{EVENT_TIME_MS_END, PLAYERS_READ_MAX, TTL_MS_MAX},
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
/// Maximum number of entries in a read of the top.
pub const TOP_LIMIT_MAX: u32 = 1_000;
/// Maximum number of entries that a read of the top skips.
pub const TOP_OFFSET_MAX: u32 = 10_000;
/// Maximum number of neighbours on each side of a player.
pub const NEIGHBOURS_MAX: u32 = 100;
/// The SQL table of a game's leaderboards. A view, rollup or lookup table of this name takes precedence.
pub const SQL_TABLE: &str = "leaderboards";

const DAY_MS: u64 = 86_400_000;
/// Monday, 1970-01-05, in Unix milliseconds.
const FIRST_MONDAY_MS: i64 = 4 * 86_400_000;

impl Leaderboard {
    /// Returns the start of period 0 and the length of a period, in milliseconds.
    fn schedule(&self) -> Option<(i64, u64)> {
        match self.period() {
            Period::AllTime => None,
            Period::Daily => Some((0, DAY_MS)),
            Period::Weekly => Some((FIRST_MONDAY_MS, 7 * DAY_MS)),
            Period::Season => Some((self.season_start_ms, self.season_length_ms.max(1))),
        }
    }

    /// Returns the number of the period that contains a time, or `None` before the first period.
    pub fn period_at(&self, unix_ms: i64) -> Option<u64> {
        let Some((origin_ms, length_ms)) = self.schedule() else { return Some(0) };
        Some(u64::try_from(unix_ms.checked_sub(origin_ms)?).ok()? / length_ms)
    }

    /// Returns the number of the oldest period that is retained at a time.
    pub fn oldest_period_at(&self, unix_ms: i64) -> u64 {
        self.period_at(unix_ms).unwrap_or(0).saturating_sub(self.periods_retained.saturating_sub(1).into())
    }

    /// Returns the Unix milliseconds of a period, or `None` if the leaderboard has no periods.
    pub fn period_ms(&self, number: u64) -> Option<Range<i64>> {
        let (origin_ms, length_ms) = self.schedule()?;
        let start_ms = origin_ms.saturating_add_unsigned(number.saturating_mul(length_ms));
        Some(start_ms..start_ms.saturating_add_unsigned(length_ms))
    }
}

fn at_most(field: &'static str, value: u64, max: u64) -> Result<(), Invalid> {
    if value > max { Err(Invalid::TooLarge { field, value, max }) } else { Ok(()) }
}

fn require(holds: bool, field: &'static str, value: impl ToString, pattern: &'static str) -> Result<(), Invalid> {
    if holds { Ok(()) } else { Err(Invalid::Pattern { field, value: value.to_string(), pattern }) }
}

/// Checks a leaderboard's name.
pub fn check_name(name: &str) -> Result<(), Invalid> {
    let (field, bytes, bytes_max) = ("leaderboard", name.len(), NAME_BYTES_MAX);
    if bytes > bytes_max {
        return Err(Invalid::TooLong { field, bytes, bytes_max });
    }
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-');
    require(bytes > 0 && is_plain, field, name, "[A-Za-z0-9_-]+")
}

/// Checks a new leaderboard and returns it with its defaults filled in.
pub fn checked(mut board: Leaderboard) -> Result<Leaderboard, Invalid> {
    check_name(&board.name)?;
    validate::cell(&board.family, &board.qualifier)?;
    require(Mode::try_from(board.mode).is_ok(), "mode", board.mode, "BEST, LATEST or SUM")?;
    require(Order::try_from(board.order).is_ok(), "order", board.order, "DESCENDING or ASCENDING")?;
    require(Period::try_from(board.period).is_ok(), "period", board.period, "ALL_TIME, DAILY, WEEKLY or SEASON")?;
    let (start_ms, length_ms, retained) = (board.season_start_ms, board.season_length_ms, board.periods_retained);
    if board.period() == Period::Season {
        let is_time = (0..EVENT_TIME_MS_END).contains(&start_ms);
        require(is_time, "season_start_ms", start_ms, "a time in the years 1970 to 2199")?;
        require(length_ms >= SEASON_MS_MIN, "season_length_ms", length_ms, "at least 1000")?;
        at_most("season_length_ms", length_ms, TTL_MS_MAX)?;
    } else {
        require(start_ms == 0, "season_start_ms", start_ms, "0 unless the period is a season")?;
        require(length_ms == 0, "season_length_ms", length_ms, "0 unless the period is a season")?;
    }
    if board.period() == Period::AllTime {
        require(retained == 0, "periods_retained", retained, "0 for a leaderboard without periods")?;
    } else if retained == 0 {
        board.periods_retained = PERIODS_RETAINED_DEFAULT;
    }
    at_most("periods_retained", retained.into(), PERIODS_RETAINED_MAX.into())?;
    Ok(board)
}

/// Checks a read of a leaderboard.
pub fn check_read(request: &ReadLeaderboardRequest) -> Result<(), Invalid> {
    check_name(&request.leaderboard)?;
    if let Some(at_ms) = request.at_ms {
        require((0..EVENT_TIME_MS_END).contains(&at_ms), "at_ms", at_ms, "a time in the years 1970 to 2199")?;
    }
    at_most("max_staleness_ms", request.max_staleness_ms, crate::limits::STALENESS_MS_MAX)?;
    if let Some(write) = &request.includes {
        validate::player_id(&write.player_id)?;
    }
    match &request.query {
        None => Err(Invalid::Missing { field: "query (top, around or among)" }),
        Some(Query::Top(top)) => {
            require(top.limit > 0, "limit", top.limit, "at least 1")?;
            at_most("limit", top.limit.into(), TOP_LIMIT_MAX.into())?;
            at_most("offset", top.offset.into(), TOP_OFFSET_MAX.into())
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

#[cfg(test)]
mod tests {
    use super::*;

    fn board(period: Period) -> Leaderboard {
        let (name, family, qualifier) = ("top".to_owned(), "s".to_owned(), "score".to_owned());
        Leaderboard { name, family, qualifier, period: period.into(), ..Leaderboard::default() }
    }

    #[test]
    fn days_start_at_midnight_and_weeks_on_monday() {
        // Thursday, 2026-01-01 00:00 UTC.
        let (new_year_ms, day_ms) = (1_767_225_600_000, 86_400_000);
        let around = |board: Leaderboard, at_ms| board.period_ms(board.period_at(at_ms)?);
        assert_eq!(around(board(Period::Daily), new_year_ms), Some(new_year_ms..new_year_ms + day_ms));
        assert_eq!(around(board(Period::Daily), new_year_ms - 1), Some(new_year_ms - day_ms..new_year_ms));
        let week = new_year_ms - 3 * day_ms..new_year_ms + 4 * day_ms;
        assert_eq!(around(board(Period::Weekly), new_year_ms), Some(week));
        assert_eq!(around(board(Period::AllTime), new_year_ms), None);
        let season = Leaderboard { season_start_ms: 5_000, season_length_ms: 2_000, ..board(Period::Season) };
        assert_eq!([4_999, 5_000, 7_000].map(|at_ms| season.period_at(at_ms)), [None, Some(0), Some(1)]);
        assert_eq!(Leaderboard { periods_retained: 3, ..season }.oldest_period_at(15_000), 3);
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
        ] {
            let message = checked(invalid).expect_err("invalid").to_string();
            assert!(message.starts_with(field), "{message}");
        }
    }
}
