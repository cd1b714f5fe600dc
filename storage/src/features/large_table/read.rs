//! Reads the parts and blocks of [large tables](crate::large_table).

use arrow::{array::RecordBatch, ipc::reader::StreamReader};
use galoo_pgtypes::{
    Zone,
    arrow::{read, type_of_field},
    to_json,
};
use galoo_proto::{
    Token,
    large_table::{Block, PartState, bucket_of},
    meta::LookupTable,
};
use prost::Message;

use crate::{
    Error, Result,
    engine::Family,
    key,
    large_table::{
        Retained, RowSet,
        apply::{read_parts, visit_blocks},
        decode_block, retain,
    },
    shard::decoded,
    view::View,
};

/// The size of the blocks at which a page ends.
const PAGE_BYTES: usize = 2 << 20;

/// Returns whether a table has rows and a column `player_id`, whether or not that is its player column.
pub fn has_player_ids(table: &LookupTable) -> Result<bool> {
    let mut batches = StreamReader::try_new(table.rows.as_slice(), None).map_err(Error::Columns)?;
    let has_column = batches.schema().fields().iter().any(|field| field.name().eq_ignore_ascii_case("player_id"));
    Ok(has_column && (!table.parts.is_empty() || batches.any(|batch| !batch.is_ok_and(|rows| rows.num_rows() == 0))))
}

impl View {
    /// Returns the shard's records of all parts.
    pub fn table_parts(&self) -> Result<Vec<PartState>> {
        if self.state.has_table_parts { read_parts(self.reader(), self.keyspace) } else { Ok(Vec::new()) }
    }

    /// Returns whether the shard has all its rows of each of `parts`.
    pub fn has_sealed_parts(&self, parts: &[u64]) -> Result<bool> {
        let keys: Vec<_> = parts.iter().map(|part| key::table_part(self.keyspace, *part)).collect();
        for row in self.reader().get_many(Family::Producers, &keys)? {
            if decoded::<PartState>("table part", row)?.is_none_or(|part| !part.is_sealed) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns a page of a part's blocks from the position `from` on, and the position of the next page.
    pub fn table_blocks(&self, part: u64, from: u64) -> Result<(Vec<Block>, Option<u64>)> {
        let mut page = Vec::new();
        let mut bytes = 0;
        visit_blocks(self.reader(), self.keyspace, part, from..=u64::MAX, |block| {
            bytes += block.encoded_len();
            page.push(block);
            bytes < PAGE_BYTES
        })?;
        let next = page.last().filter(|_| bytes >= PAGE_BYTES).and_then(|last| last.position.checked_add(1));
        Ok((page, next))
    }

    /// Passes each of a player's rows in a table to `visit` as a JSON object, until that returns false.
    pub fn visit_table_rows(
        &self,
        table: &LookupTable,
        player: &str,
        visit: &mut dyn FnMut(String) -> bool,
    ) -> Result<()> {
        let schema = StreamReader::try_new(table.rows.as_slice(), None).map_err(Error::Columns)?.schema();
        let columns: Vec<usize> = (0..schema.fields().len()).collect();
        for part in table.parts.iter().filter(|part| part.has_players) {
            let mut blocks = Vec::new();
            visit_blocks(self.reader(), self.keyspace, part.id, bucket_of(Token::of(player).0), |block| {
                match retain(&block, |_, id| id == player) {
                    Retained::All => blocks.push(block),
                    Retained::Part(own) => blocks.push(own),
                    Retained::Nothing => {}
                }
                true
            })?;

            let deleted = RowSet::decode(&part.deleted)?;
            for block in blocks {
                let rows = decode_block(&block, &schema, &columns, 0, &deleted)?;
                for row in 0..rows.num_rows() {
                    if !visit(row_json(&rows, row)?) {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }
}

/// Formats a row like PostgreSQL's `to_json`, in UTC.
fn row_json(rows: &RecordBatch, row: usize) -> Result<String> {
    let mut members = Vec::new();
    for (field, array) in rows.schema_ref().fields().iter().zip(rows.columns()) {
        let (sql, scale) = type_of_field(field).ok_or_else(|| Error::row("table column", "it has no SQL type"))?;
        let json = read(array, row, sql, scale).and_then(|value| to_json(&value, sql, &Zone::UTC));
        let json = json.map_err(|error| Error::row("table column", error))?;
        members.push(format!("{}:{json}", serde_json::Value::from(field.name().as_str())));
    }
    Ok(format!("{{{}}}", members.join(",")))
}
