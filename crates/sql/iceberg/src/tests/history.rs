//! A table's history: which old files a commit deletes, and commits with wrong timestamps.

use std::time::UNIX_EPOCH;

use serde_json::Value;

use super::*;
use crate::expiry::DELETE_AFTER_COMMIT;

impl Fixture {
    /// Creates a table with one row, committed just after `now_ms`.
    async fn with_one_row(now_ms: i64) -> Self {
        let mut table = Self { dir: tempfile::tempdir().expect("a directory"), now_ms };
        table.add_row().await;
        table
    }

    async fn add_row(&mut self) {
        self.add(1..2, Int64Array::from(vec![1])).await.expect("added");
    }

    /// Edits the newest metadata version in place.
    async fn edit(&self, edit: impl FnOnce(&mut Value)) {
        let number = self.open().await.current.expect("a table").number;
        let path = self.dir.path().join(format!("game/events/metadata/v{number}.metadata.json"));
        let mut metadata: Value = serde_json::from_slice(&std::fs::read(&path).expect("reads")).expect("JSON");
        edit(&mut metadata);
        std::fs::write(&path, metadata.to_string()).expect("writes");
    }

    async fn metadata(&self) -> TableMetadata {
        self.open().await.current.expect("a table").metadata
    }
}

fn wall_clock_ms() -> i64 {
    i64::try_from(UNIX_EPOCH.elapsed().expect("after 1970").as_millis()).expect("fits")
}

/// Six commits, ten days apart, to a table whose metadata log has two entries.
#[tokio::test]
async fn table_properties_decide_what_is_deleted() {
    const AGE: &str = "history.expire.max-snapshot-age-ms";
    // The property, its value, and the expected numbers of metadata files and snapshots.
    for (name, value, versions, snapshots) in [
        ("unrelated", None, 3, 2),
        (DELETE_AFTER_COMMIT, Some("false"), 6, 2),
        (DELETE_AFTER_COMMIT, None, 6, 2),
        ("gc.enabled", Some("false"), 6, 6),
        (AGE, Some("2160000000"), 3, 3),
        (AGE, Some("a month"), 3, 6),
        ("history.expire.min-snapshots-to-keep", Some("3"), 3, 4),
    ] {
        let mut table = Fixture::with_one_row(100 * DAY_MS).await;
        let set_properties = |metadata: &mut Value| {
            let properties = metadata["properties"].as_object_mut().expect("properties");
            properties.insert("write.metadata.previous-versions-max".to_owned(), "2".into());
            properties.remove(name);
            properties.extend(value.map(|value| (name.to_owned(), Value::from(value))));
        };
        table.edit(set_properties).await;
        for _ in 0..5 {
            table.now_ms += 10 * DAY_MS;
            table.add_row().await;
        }
        let (metadata, opened) = (table.metadata().await, table.open().await);
        let found = (table.on_disk(".metadata.json"), metadata.snapshots().count());
        assert_eq!(found, (versions, snapshots), "{name} = {value:?}");
        for snapshot in metadata.snapshots() {
            opened.fetch(snapshot.manifest_list()).await.expect("a retained snapshot has its manifest list");
        }
        assert_eq!(table.levels().await.len(), 6);
    }
}

#[tokio::test]
async fn a_table_survives_a_commit_in_the_future() {
    let now_ms = wall_clock_ms();
    let mut table = Fixture::with_one_row(now_ms + 365 * DAY_MS).await;
    table.now_ms = now_ms;
    // A commit without rows adds no snapshot, and the `iceberg` crate stamps it differently.
    table.add(0..0, Int64Array::from(Vec::<i64>::new())).await.expect("committed");
    table.add_row().await;
    assert_eq!(table.levels().await.len(), 2);
    assert!(table.metadata().await.snapshots().all(|snapshot| snapshot.timestamp_ms() < now_ms + DAY_MS));
}

#[tokio::test]
async fn a_table_survives_logs_that_are_out_of_order() {
    let mut table = Fixture::with_one_row(100 * DAY_MS).await;
    table.add_row().await;
    let postdate_first_commit = |metadata: &mut Value| {
        for log in ["snapshot-log", "metadata-log"] {
            metadata[log][0]["timestamp-ms"] = Value::from(465 * DAY_MS);
        }
    };
    table.edit(postdate_first_commit).await;
    table.add_row().await;
    assert_eq!(table.levels().await.len(), 3);
}
