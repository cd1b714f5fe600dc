//! The removal of rows.

use std::ops::Range;

use super::*;

impl Fixture {
    /// Removes the rows with the sequence numbers `removed`, and adds one on `day` for each of `added`. A row's level
    /// is its sequence number.
    async fn replace(&mut self, removed: Range<u64>, day: i64, added: Range<i64>) {
        let mut table = self.open().await;
        let mut removal = Removal::default();
        for file in table.files_by_day().await.expect("files").values().flatten() {
            table.choose_rows(file, &mut removal, &mut |_, seq, _| Ok(removed.contains(&seq))).await.expect("chosen");
        }
        let times = TimestampMillisecondArray::from_iter_values(added.clone().map(|_| day * DAY_MS));
        let columns: [(&str, Arc<dyn Array>); 4] = [
            ("player_id", Arc::new(StringArray::from_iter_values(added.clone().map(|seq| format!("p{seq}"))))),
            (EVENT_TIME, Arc::new(times)),
            ("seq", Arc::new(Int64Array::from_iter_values(added.clone()))),
            ("level", Arc::new(Int64Array::from_iter_values(added))),
        ];
        let rows = RecordBatch::try_from_iter(columns).expect("rows");
        self.now_ms += 1;
        let (schema, rows) = (rows.schema(), futures::stream::iter([Ok(rows)]));
        table.update(&schema, rows, &removal, ("galoo.seq", String::new()), self.now_ms).await.expect("committed");
    }
}

#[tokio::test]
async fn a_removal_rewrites_only_the_files_of_its_rows() {
    let mut world = Fixture { dir: tempfile::tempdir().expect("a directory"), now_ms: 100 * DAY_MS };
    // The first file has several batches.
    world.replace(0..0, 1, 1..3_000).await;
    world.replace(0..0, 1, 3_000..3_002).await;
    world.replace(2..2_999, 1, 3_002..3_003).await;
    assert_eq!(world.levels().await, ["1", "2999", "3000", "3001", "3002"]);
    assert_eq!((world.files().await.len(), world.on_disk(".parquet")), (3, 4));
}

#[tokio::test]
async fn a_removal_of_all_rows_leaves_no_file_once_its_snapshot_is_old() {
    let mut world = Fixture { dir: tempfile::tempdir().expect("a directory"), now_ms: 100 * DAY_MS };
    world.replace(0..0, 1, 1..3).await;
    world.replace(1..3, 1, 0..0).await;
    assert_eq!((world.files().await.len(), world.on_disk(".parquet")), (0, 1));
    world.now_ms += 6 * DAY_MS;
    world.replace(0..0, 2, 3..4).await;
    assert_eq!((world.levels().await, world.on_disk(".parquet")), (vec!["3".to_owned()], 1));
}
