//! The SQL table names of a rollup, which has one table per tier.

use crate::rollup::{Calendar, Rollup, Tier};

/// Formats a bucket width for a table name, in the largest unit that divides it, such as `15m` or `1d`.
pub fn width_name(bucket_ms: i64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let unit = units.iter().find(|(unit, _)| bucket_ms % unit == 0);
    unit.map_or_else(|| format!("{bucket_ms}ms"), |(unit, name)| format!("{}{name}", bucket_ms / unit))
}

/// Returns the name of a tier's table. The first tier uses the rollup's name, and wider tiers append their width, as in
/// `matches_1h`.
pub fn table_name(rollup: &str, tier: usize, bucket_ms: i64, months: i32) -> String {
    match (tier, months) {
        (0, _) => rollup.to_owned(),
        (_, 0) => format!("{rollup}_{}", width_name(bucket_ms)),
        (_, 12) => format!("{rollup}_1y"),
        _ => format!("{rollup}_{months}mo"),
    }
}

impl Calendar {
    /// Returns the nominal length of the months in milliseconds, counting a year as 366 days and a month as 31.
    pub fn nominal_ms(&self) -> i64 {
        (i64::from(self.months / 12) * 366 + i64::from(self.months % 12) * 31) * 86_400_000
    }
}

impl Tier {
    /// Returns the width in months, or 0 if the width is fixed.
    pub fn months(&self) -> i32 {
        self.calendar.as_ref().map_or(0, |calendar| calendar.months)
    }
}

impl Rollup {
    /// Returns the names of the rollup's tables, from the narrowest tier to the widest.
    pub fn tables(&self) -> impl Iterator<Item = String> {
        let wider = self.tiers.iter().enumerate().skip(1);
        let wider =
            wider.map(|(tier, definition)| table_name(&self.name, tier, definition.bucket_ms, definition.months()));
        std::iter::once(self.name.clone()).chain(wider)
    }

    /// Returns whether a rollup in `all` is a newer version that has taken over this one's name.
    pub fn is_replaced<'a>(&self, all: impl IntoIterator<Item = &'a Self>) -> bool {
        all.into_iter().any(|other| other.replaces == self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_named_by_their_width() {
        let tiers =
            [250, 1_500, 900_000, 7 * 86_400_000].map(|bucket_ms| Tier { bucket_ms, ..Tier::default() }).to_vec();
        let rollup = Rollup { name: "r".into(), tiers, ..Default::default() };
        assert_eq!(rollup.tables().collect::<Vec<_>>(), ["r", "r_1500ms", "r_15m", "r_7d"]);
    }
}
