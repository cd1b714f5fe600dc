//! Local `COPY` files and Iceberg tables survive a power loss at any point.

use super::*;

/// The export directory, relative to the data directory.
const COPIES: &str = "copies";
const MANIFEST: &str = "files/_copy.json";
const VERSION: &str = "table/metadata/v1.metadata.json";
const HINT: &str = "table/metadata/version-hint.text";

type Files = std::collections::BTreeMap<String, Vec<u8>>;

/// Returns the exported files in a data directory, without temporary files.
fn exported(data: &Path) -> Result<Files> {
    let dir = data.join(COPIES);
    let mut files = if dir.exists() { disk::files(&dir)? } else { Files::new() };
    files.retain(|name, _| !name.contains('#'));
    Ok(files)
}

/// Checks that every surviving file is complete, and that the files that it references survived too.
fn check(left: &Files, all: &Files) -> Result<()> {
    for (name, content) in left.iter().filter(|(name, _)| *name != MANIFEST) {
        ensure!(all.get(name) == Some(content), "{name} is incomplete");
    }
    if let Some(manifest) = left.get(MANIFEST) {
        let manifest: serde_json::Value = serde_json::from_slice(manifest).context("the manifest is incomplete")?;
        for name in manifest["files"].as_object().context("the manifest has no files")?.keys() {
            ensure!(left.contains_key(&format!("files/{name}")), "the manifest lists the missing file {name}");
        }
    }
    if left.contains_key(VERSION) || left.contains_key(HINT) {
        for name in all.keys().filter(|name| name.starts_with("table/") && *name != HINT) {
            ensure!(left.contains_key(name), "the table lacks {name}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn exports_survive_a_power_loss() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let root = dir.path().canonicalize()?;
    let journal = root.join("journal");
    let mut cluster = recorded(&root, RECORDED, &journal, 1)?;
    cluster.form().await?;
    let addr = cluster.grpc(0);
    cluster.galoo().run(&["game", "create", GAME, "--shards", "1", "--addr", &addr]).await?;
    let at = ["--game", GAME, "--addr", &addr];
    for command in [
        &["append", "ann", "login", "--time", "1777629600000"][..],
        &["append", "bob", "login", "--time", "1777766400000"],
        &["sql", "-c", "COPY events TO 'files' (FORMAT csv)"],
        &["sql", "-c", "COPY events TO 'table' (FORMAT iceberg)"],
    ] {
        cluster.galoo().run(&[command, &at].concat()).await?;
    }
    cluster.kill(&[0]).await?;
    let (journal, all) = (Journal::read(&journal)?, exported(&cluster.nodes()[0].data)?);
    ensure!([MANIFEST, VERSION, HINT].iter().all(|name| all.contains_key(*name)), "exported {:?}", all.keys());

    let after_crash = |count: usize, loss: Loss| -> Result<Files> {
        let data = tempfile::tempdir_in(&root)?;
        journal.leave(count, loss, data.path())?;
        exported(data.path())
    };
    let left = after_crash(journal.records().len(), Loss::Unsynced)?;
    ensure!(left == all, "completed exports were lost or damaged; left: {:?}", left.keys());
    for (index, record) in journal.records().iter().enumerate().filter(|(_, record)| record.path.starts_with(COPIES)) {
        for loss in [Loss::Unsynced, Loss::Some(Rng::new(index as u64))] {
            let context = format!("power loss after {:?} {}", record.kind, record.path);
            check(&after_crash(index + 1, loss)?, &all).context(context)?;
        }
    }
    Ok(())
}
