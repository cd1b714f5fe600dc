//! The progress of each game's Iceberg tables, for which retention waits. It is part of the game's record.

use galoo_proto::{
    limits::PUBLISHED_TABLES_MAX,
    meta::{MetaOutcome, RecordPublication, rejection::Reason},
};
use prost::Message;

use super::{GAME, MetaState, RecordChange, key, refused};

impl MetaState {
    /// Adds or replaces a table's progress. At the limit, a new table replaces the least recently published one.
    pub(super) fn record_publication(&mut self, record: RecordPublication) -> (MetaOutcome, Vec<RecordChange>) {
        let Some(game) = self.games.values_mut().find(|game| game.id == record.game) else {
            return refused(Reason::GameUnknown, 0, 0);
        };
        let (table, tables) = (record.table.unwrap_or_default(), &mut game.published_tables);
        match tables.iter().position(|existing| existing.location == table.location) {
            Some(_) if record.if_absent => return (MetaOutcome::default(), Vec::new()),
            Some(index) => tables[index] = table,
            None => {
                tables.sort_by_key(|existing| std::cmp::Reverse(existing.published_ms));
                tables.truncate(PUBLISHED_TABLES_MAX - 1);
                tables.push(table);
            }
        }
        (MetaOutcome::default(), vec![(key(GAME, game.name.as_bytes()), Some(game.encode_to_vec()))])
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::meta::{GameRecord, PublishedTable};

    use super::*;

    #[test]
    fn tables_are_limited_and_registration_keeps_progress() {
        let mut state = MetaState::default();
        state.games.insert("g".to_owned(), GameRecord { id: 1, name: "g".to_owned(), ..GameRecord::default() });
        let mut record = |location: u64, published_ms: u64, if_absent: bool| {
            let table = PublishedTable { location: location.to_string(), published_ms, ranges: Vec::new() };
            state.record_publication(RecordPublication { game: 1, table: Some(table), if_absent });
        };
        let limit = PUBLISHED_TABLES_MAX as u64;
        (0..limit).for_each(|location| record(location, location, false));
        record(0, 100, false);
        record(1, 100, true);
        record(limit, 100, true);
        let tables = &state.games["g"].published_tables;
        let has = |location: u64| tables.iter().any(|table| table.location == location.to_string());
        assert_eq!(tables.len(), PUBLISHED_TABLES_MAX);
        assert!(has(0) && has(limit) && !has(1), "{tables:?}");
    }
}
