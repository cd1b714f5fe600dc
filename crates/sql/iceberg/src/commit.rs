//! Commits a change to the table: writes the manifests, the manifest list and the next metadata version, and expires
//! old snapshots.

use std::collections::{HashMap, HashSet};

use iceberg::{
    io::FileIO,
    spec::{
        DataFile, FormatVersion, MAIN_BRANCH, Manifest, ManifestContentType, ManifestEntry, ManifestFile, ManifestList,
        ManifestListWriter, ManifestStatus, ManifestWriter, ManifestWriterBuilder, Operation, PartitionSpecRef,
        Snapshot, SnapshotRef, SortOrder, Summary, TableMetadata, TableMetadataBuilder, Transform,
        UnboundPartitionSpec,
    },
};
use object_store::{ObjectStoreExt, PutMode, path::Path};
use uuid::Uuid;

use crate::{
    Error, Result, Table, Version,
    columns::{Columns, DAY, SOURCES},
    expiry::{self, DELETE_AFTER_COMMIT},
};

/// The number of small manifests at which they are merged into one.
const MANIFESTS_MERGED: usize = 100;
/// Manifests of at least this size are not merged, unless they list a file that is being replaced.
const MANIFEST_BYTES_MAX: i64 = 8 << 20;
/// The sequence number of newly added files. Readers inherit the snapshot's sequence number instead.
const UNASSIGNED: i64 = -1;

/// The snapshots that a commit expires, and the files to delete once it has succeeded.
#[derive(Default)]
struct Expired {
    snapshots: Vec<i64>,
    files: Vec<String>,
}

impl Table {
    /// Commits a version that adds the files `added`, removes the files `replaced`, uses the schema of `columns` and
    /// sets one property. Records each file that it starts to write in `begun`, for cleanup after a failure.
    pub(crate) async fn commit(
        &self,
        columns: &Columns,
        added: Vec<DataFile>,
        replaced: &HashSet<String>,
        (name, value): (&str, String),
        now_ms: i64,
        begun: &mut Vec<String>,
    ) -> Result<Version> {
        let mut builder = match &self.current {
            Some(Version { number, metadata }) => {
                let at = self.uri(&format!("metadata/v{number}.metadata.json"));
                metadata.clone().into_builder(Some(at)).add_current_schema(columns.schema.clone())?
            }
            None => first_version(columns, self.location.clone())?,
        };
        let expired = self.expired(now_ms.min(self.expiry_time_ms)).await?;
        let properties = HashMap::from([(name.to_owned(), value), (SOURCES.to_owned(), columns.sources()?)]);
        builder = builder.set_properties(properties)?.remove_snapshots(&expired.snapshots);
        // The manifests must be written with the new schema.
        let metadata = builder.clone().build()?.metadata;
        let wanted: HashSet<_> = metadata.snapshots().filter_map(|snapshot| snapshot.schema_id()).collect();
        let others = metadata.schemas_iter().map(|schema| schema.schema_id());
        let others = others.filter(|id| *id != metadata.current_schema_id() && !wanted.contains(id));
        builder = builder.remove_schemas(&others.collect::<Vec<_>>())?;
        if !added.is_empty() || !replaced.is_empty() {
            let snapshot = self.snapshot(&metadata, added, replaced, now_ms, begun).await?;
            builder = builder.set_branch_snapshot(snapshot, MAIN_BRANCH)?;
        }
        let built = builder.build()?;
        let number = self.current.as_ref().map_or(1, |current| current.number + 1);
        // Old metadata files may be deleted, so a successful create alone does not prove that this version is new.
        if self.newest().await?.is_some_and(|newest| newest >= number) {
            return Err(Error::Conflict);
        }
        self.create(&self.version_path(number), serde_json::to_vec(&built.metadata)?).await?;
        self.hint(number).await;
        self.delete(&expired.files).await;
        if expiry::deletes_metadata(built.metadata.properties()) {
            let old = built.expired_metadata_logs.into_iter().map(|old| old.metadata_file);
            self.delete(&old.collect::<Vec<_>>()).await;
        }
        Ok(Version { number, metadata: built.metadata })
    }

    /// Creates a metadata file atomically. Fails with a conflict if another writer created it first.
    async fn create(&self, path: &Path, text: Vec<u8>) -> Result<()> {
        let Err(error) = self.store.put_opts(path, text.clone().into(), PutMode::Create.into()).await else {
            return Ok(());
        };
        // The write may have succeeded despite the error or timeout, so read the file back.
        let found = match self.store.get(path).await {
            Ok(found) => found.bytes().await,
            Err(error) => Err(error),
        };
        match found {
            Ok(found) if found == text => Ok(()),
            Ok(_) => Err(Error::Conflict),
            Err(_) => Err(Error::Unknown(error)),
        }
    }

    /// Returns the partition spec by day, or `None` for a new table. Other writers may have added other specs.
    pub(crate) fn days(&self) -> Result<Option<&PartitionSpecRef>> {
        self.current.as_ref().map(|current| days_of(&current.metadata)).transpose()
    }

    /// Returns whether a manifest lists data files that use Galoo's partition spec.
    pub(crate) fn is_ours(&self, manifest: &ManifestFile) -> Result<bool> {
        let spec = self.days()?.map(|spec| spec.spec_id());
        Ok(manifest.content == ManifestContentType::Data && Some(manifest.partition_spec_id) == spec)
    }

    /// Writes the manifests and the manifest list of a new snapshot.
    async fn snapshot(
        &self,
        metadata: &TableMetadata,
        added: Vec<DataFile>,
        replaced: &HashSet<String>,
        now_ms: i64,
        begun: &mut Vec<String>,
    ) -> Result<Snapshot> {
        let id = (Uuid::new_v4().as_u128() as i64) & i64::MAX;
        let (sequence, parent) = (metadata.next_sequence_number(), metadata.current_snapshot());
        let mut counts = Counts::of(parent);
        // The files are small, so build them in memory and upload them through the table's own object store.
        let memory = FileIO::new_with_memory();
        let writer = |suffix: &str| -> Result<ManifestWriter> {
            let (schema, spec) = (metadata.current_schema().clone(), days_of(metadata)?.as_ref().clone());
            let output = memory.new_output(self.uri(&format!("metadata/{id}-{suffix}.avro")))?;
            Ok(ManifestWriterBuilder::new(output, Some(id), schema, spec).build_v2_data())
        };
        let (mut old, mut small, mut manifests) = (Vec::new(), Vec::new(), Vec::new());
        for manifest in self.manifests().await? {
            if !self.is_ours(&manifest)? {
                manifests.push(manifest);
            } else if self.lists_any(&manifest, replaced).await? {
                old.push(manifest);
            } else if manifest.manifest_length < MANIFEST_BYTES_MAX {
                small.push(manifest);
            } else {
                manifests.push(manifest);
            }
        }
        if small.len() < MANIFESTS_MERGED {
            manifests.append(&mut small);
        } else {
            old.append(&mut small);
        }
        if !old.is_empty() {
            let mut together = writer("old")?;
            for manifest in &old {
                for entry in self.entries(manifest).await?.into_iter().filter(ManifestEntry::is_alive) {
                    let (sequence, files) = (entry.sequence_number.unwrap_or_default(), entry.file_sequence_number);
                    if replaced.contains(entry.file_path()) {
                        counts.replace(&entry.data_file);
                        together.add_delete_file(entry.data_file, sequence, files)?;
                    } else {
                        let by = entry.snapshot_id.unwrap_or_default();
                        together.add_existing_file(entry.data_file, by, sequence, files)?;
                    }
                }
            }
            manifests.push(together.write_manifest_file().await?);
        }
        if !added.is_empty() {
            let mut new = writer("new")?;
            for file in added {
                counts.add(&file);
                new.add_file(file, UNASSIGNED)?;
            }
            manifests.push(new.write_manifest_file().await?);
        }
        for manifest in manifests.iter().filter(|manifest| manifest.added_snapshot_id == id) {
            self.upload(&memory, &manifest.manifest_path, begun).await?;
        }
        let list = self.uri(&format!("metadata/snap-{id}.avro"));
        let parent = parent.map(|parent| parent.snapshot_id());
        let mut writer = ManifestListWriter::v2(memory.new_output(&list)?.writer().await?, id, parent, sequence);
        writer.add_manifests(manifests.into_iter())?;
        writer.close().await?;
        self.upload(&memory, &list, begun).await?;
        let snapshot = Snapshot::builder().with_snapshot_id(id).with_parent_snapshot_id(parent);
        let snapshot = snapshot.with_sequence_number(sequence).with_timestamp_ms(now_ms).with_manifest_list(list);
        Ok(snapshot.with_summary(counts.summary()).with_schema_id(metadata.current_schema_id()).build())
    }

    /// Returns whether a manifest lists one of the files `uris`.
    async fn lists_any(&self, manifest: &ManifestFile, uris: &HashSet<String>) -> Result<bool> {
        if uris.is_empty() {
            return Ok(false);
        }
        Ok(self.entries(manifest).await?.iter().any(|entry| entry.is_alive() && uris.contains(entry.file_path())))
    }

    async fn upload(&self, memory: &FileIO, uri: &str, begun: &mut Vec<String>) -> Result<()> {
        begun.push(uri.to_owned());
        let bytes = memory.new_input(uri)?.read().await?;
        self.store.put(&self.path(uri)?, bytes.into()).await?;
        Ok(())
    }

    /// Returns the manifests of the current snapshot.
    pub(crate) async fn manifests(&self) -> Result<Vec<ManifestFile>> {
        match self.current.as_ref().and_then(|current| current.metadata.current_snapshot()) {
            Some(snapshot) => self.manifests_of(snapshot).await,
            None => Ok(Vec::new()),
        }
    }

    async fn manifests_of(&self, snapshot: &SnapshotRef) -> Result<Vec<ManifestFile>> {
        let bytes = self.fetch(snapshot.manifest_list()).await?;
        Ok(ManifestList::parse_with_version(&bytes, FormatVersion::V2)?.consume_entries().into_iter().collect())
    }

    /// Returns a manifest's entries, with the inherited snapshot ids and sequence numbers filled in.
    pub(crate) async fn entries(&self, manifest: &ManifestFile) -> Result<Vec<ManifestEntry>> {
        let (entries, _) = Manifest::parse_avro(&self.fetch(&manifest.manifest_path).await?)?.into_parts();
        let completed = entries.into_iter().map(|entry| {
            let mut entry = ManifestEntry::clone(&entry);
            entry.snapshot_id.get_or_insert(manifest.added_snapshot_id);
            if entry.status == ManifestStatus::Added {
                entry.sequence_number.get_or_insert(manifest.sequence_number);
                entry.file_sequence_number.get_or_insert(manifest.sequence_number);
            }
            entry
        });
        Ok(completed.collect())
    }

    pub(crate) async fn fetch(&self, uri: &str) -> Result<bytes::Bytes> {
        Ok(self.store.get(&self.path(uri)?).await?.bytes().await?)
    }

    /// Returns the snapshots to expire and the files that only they reference. Nothing expires in a table that has
    /// branches or tags, or that was rolled back.
    async fn expired(&self, now_ms: i64) -> Result<Expired> {
        let Some(Version { metadata, .. }) = &self.current else { return Ok(Expired::default()) };
        let mut snapshots: Vec<_> = metadata.snapshots().collect();
        snapshots.sort_by_key(|snapshot| snapshot.sequence_number());
        let times_ms: Vec<_> = snapshots.iter().map(|snapshot| snapshot.timestamp_ms()).collect();
        let old = expiry::expired_snapshots(metadata.properties(), &times_ms, now_ms);
        let follow = |pair: &[&SnapshotRef]| pair[1].parent_snapshot_id() == Some(pair[0].snapshot_id());
        if old == 0
            || !snapshots.windows(2).all(follow)
            || snapshots.last().map(|last| last.snapshot_id()) != metadata.current_snapshot_id()
            || !has_one_ref(metadata)?
        {
            return Ok(Expired::default());
        }
        // History is linear, so a manifest missing from the oldest retained snapshot is in no newer one either.
        let mut lists = Vec::new();
        for snapshot in &snapshots[..=old] {
            lists.push(self.manifests_of(snapshot).await?);
        }
        let retained: HashSet<_> = lists[old].iter().map(|manifest| manifest.manifest_path.clone()).collect();
        let mut expired = Expired::default();
        for (index, (snapshot, manifests)) in snapshots.iter().zip(lists).enumerate() {
            for manifest in manifests {
                // Files that a snapshot deleted are referenced only by older snapshots.
                if manifest.added_snapshot_id == snapshot.snapshot_id() && manifest.has_deleted_files() {
                    let files = self.entries(&manifest).await?.into_iter().filter(|entry| !entry.is_alive());
                    expired.files.extend(files.map(|entry| entry.data_file.file_path().to_owned()));
                }
                if !retained.contains(&manifest.manifest_path) {
                    expired.files.push(manifest.manifest_path);
                }
            }
            if index < old {
                expired.files.push(snapshot.manifest_list().to_owned());
                expired.snapshots.push(snapshot.snapshot_id());
            }
        }
        expired.files.sort_unstable();
        expired.files.dedup();
        Ok(expired)
    }
}

fn first_version(columns: &Columns, location: String) -> Result<TableMetadataBuilder> {
    let days = UnboundPartitionSpec::builder().add_partition_field(columns.time_id(), DAY, Transform::Day)?.build();
    // Ask other writers, such as compactors, to record value counts too. Widening uses them to skip files.
    let counts = ("write.metadata.metrics.default".to_owned(), "counts".to_owned());
    // Iceberg's default keeps every metadata file, which does not suit a commit every few minutes.
    let properties = HashMap::from([counts, (DELETE_AFTER_COMMIT.to_owned(), "true".to_owned())]);
    let (schema, order) = (columns.schema.clone(), SortOrder::unsorted_order());
    Ok(TableMetadataBuilder::new(schema, days, order, location, FormatVersion::V2, properties)?)
}

/// Finds the table's partition spec by day.
fn days_of(metadata: &TableMetadata) -> Result<&PartitionSpecRef> {
    let mut specs = metadata.partition_specs_iter();
    let is_by_day = |spec: &&PartitionSpecRef| match spec.fields() {
        [field] => field.name == DAY && field.transform == Transform::Day,
        _ => false,
    };
    specs.find(is_by_day).ok_or(Error::Days)
}

/// Returns whether the table has no branches or tags besides the main branch.
fn has_one_ref(metadata: &TableMetadata) -> Result<bool> {
    let metadata = serde_json::to_value(metadata)?;
    Ok(metadata["refs"].as_object().is_none_or(|refs| refs.len() <= 1))
}

/// The file and row counts of a snapshot summary.
struct Counts {
    files: [u64; 3],
    rows: [u64; 3],
}

/// Indexes into the arrays of [`Counts`].
const TOTAL: usize = 0;
const ADDED: usize = 1;
const REPLACED: usize = 2;

impl Counts {
    /// Starts from the totals of the parent snapshot.
    fn of(parent: Option<&SnapshotRef>) -> Self {
        let total = |name: &str| {
            let count = parent.and_then(|parent| parent.summary().additional_properties.get(name)?.parse().ok());
            count.unwrap_or_default()
        };
        Self { files: [total("total-data-files"), 0, 0], rows: [total("total-records"), 0, 0] }
    }

    fn add(&mut self, file: &DataFile) {
        self.files[TOTAL] += 1;
        self.files[ADDED] += 1;
        self.rows[TOTAL] += file.record_count();
        self.rows[ADDED] += file.record_count();
    }

    fn replace(&mut self, file: &DataFile) {
        self.files[TOTAL] = self.files[TOTAL].saturating_sub(1);
        self.files[REPLACED] += 1;
        self.rows[TOTAL] = self.rows[TOTAL].saturating_sub(file.record_count());
        self.rows[REPLACED] += file.record_count();
    }

    fn summary(&self) -> Summary {
        let operation = match (self.files[ADDED], self.files[REPLACED]) {
            (_, 0) => Operation::Append,
            (0, _) => Operation::Delete,
            _ => Operation::Overwrite,
        };
        let names = [("total", TOTAL), ("added", ADDED), ("deleted", REPLACED)];
        let counts = names.into_iter().flat_map(|(prefix, index)| {
            let (files, rows) = (self.files[index].to_string(), self.rows[index].to_string());
            [(format!("{prefix}-data-files"), files), (format!("{prefix}-records"), rows)]
        });
        Summary { operation, additional_properties: counts.collect() }
    }
}
