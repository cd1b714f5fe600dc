//! Connects a node's segment files to its cold store.
//!
//! ```text
//! LOCATION/galoo-cold                            the sentinel (see `galoo_storage::segment::SENTINEL`)
//! LOCATION/CLUSTER/n<node>-<directory>/claim     empty; makes the prefix visible before its first upload
//! LOCATION/CLUSTER/n<node>-<directory>/g….parquet  the segments of one data directory
//! ```
//!
//! The name of an [encrypted](galoo_objects::encryption) segment ends with `-k`, its key's id and `.parquet`.
//!
//! `directory` has 16 hex digits and identifies a data directory, so that a copy of it gets another prefix and never
//! deletes the original's objects. It is a hash of the inode number and the creation time of `segments/`, and of the
//! random bytes in `segments/cold-owner`.

use std::{
    fs, io,
    ops::Range,
    os::unix::fs::MetadataExt,
    path::Path,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::Context;
use bytes::Bytes;
use galoo_objects::{
    BlockingStore,
    encryption::{self, Key, KeyId, Keyring},
};
use galoo_proto::NodeId;
use galoo_storage::segment::{ColdOptions, ColdStore, PREVIOUS, SENTINEL, SegmentFiles, object_tag};
use tracing::warn;
use xxhash_rust::xxh3::Xxh3;

use crate::{
    Config,
    lifecycle::{data_dir, data_dir::Identity},
};

const KEY_FILE_VARIABLE: &str = "GALOO_ENCRYPTION_KEY_FILE";
const OWNER_FILE: &str = "cold-owner";
const CACHE_DIR: &str = "cold-cache";

/// The settings of cold storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColdConfig {
    /// An absolute directory or `s3://bucket/prefix`, without a trailing slash.
    pub location: String,
    /// The location from which the segments are moving to `location`, if any.
    pub previous_location: Option<String>,
    /// The age at which a segment moves to the store.
    pub after: Duration,
    /// The size limit of the cache on the local disk, in bytes.
    pub cache_bytes: usize,
    /// The time limit of a request to the store, to which one second per MiB is added.
    pub timeout: Duration,
}

impl ColdConfig {
    /// Returns the default settings for a location.
    pub fn new(location: String) -> Self {
        Self {
            location,
            previous_location: None,
            after: Duration::from_hours(30 * 24),
            cache_bytes: 4 << 30,
            timeout: Duration::from_secs(10),
        }
    }
}

/// A node's cold store.
pub(crate) struct ColdStorage {
    pub(crate) store: BlockingStore,
    /// The prefix of this data directory's objects.
    pub(crate) prefix: String,
    previous: Option<BlockingStore>,
    keys: Arc<Keyring>,
}

impl ColdStorage {
    /// Returns the store that has an object, and its name there.
    fn locate<'a>(&self, name: &'a str) -> (&BlockingStore, &'a str) {
        self.previous.as_ref().zip(name.strip_prefix(PREVIOUS)).unwrap_or((&self.store, name))
    }

    /// Returns the key that an object's tag names, or `None` if the object is not encrypted.
    fn key(&self, tag: Option<&str>) -> Result<Option<&Key>, String> {
        self.keys.find(tag.map(|tag| KeyId(u64::from_str_radix(tag, 16).unwrap_or_default())))
    }

    fn key_of(&self, name: &str) -> io::Result<Option<&Key>> {
        if name == SENTINEL { Ok(None) } else { self.key(object_tag(name)).map_err(io::Error::other) }
    }
}

impl ColdStore for ColdStorage {
    fn size(&self, name: &str) -> io::Result<Option<u64>> {
        let (store, stored_name) = self.locate(name);
        let size = store.size(stored_name)?;
        // The tier checks only the current location's sentinel before it takes a missing object for corruption.
        if size.is_none() && stored_name != name && store.size(SENTINEL)?.is_none() {
            return Err(io::Error::other(format!("cold.previous_location lacks the object {SENTINEL}")));
        }
        Ok(if self.key_of(name)?.is_some() { size.map(encryption::content_bytes) } else { size })
    }

    fn read(&self, name: &str, bytes: u64, range: Range<u64>) -> io::Result<Bytes> {
        let (store, name) = self.locate(name);
        let Some(key) = self.key_of(name)? else { return store.read(name, range) };
        let stored = store.read(name, encryption::stored_range(bytes, &range))?;
        key.decrypt(name, bytes, range, &stored).map(Bytes::from)
    }

    fn write(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        match self.key_of(name)? {
            Some(key) => self.store.write(name, key.encrypt(name, &bytes)?.into()),
            None => self.store.write(name, bytes),
        }
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.store.delete(name)
    }

    fn list(&self, prefix: &str) -> io::Result<Vec<String>> {
        self.store.list(prefix)
    }
}

/// Returns the node that a prefix below the cluster's belongs to.
pub(crate) fn node_of(prefix: &str) -> Option<NodeId> {
    let (node, directory) = prefix.strip_prefix('n')?.split_once('-')?;
    u64::from_str_radix(directory, 16).ok()?;
    node.parse().ok().map(NodeId)
}

/// Returns the id of the data directory whose segment directory is `dir`.
fn directory_id(dir: &Path) -> anyhow::Result<u64> {
    let path = dir.join(OWNER_FILE);
    let random = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let random = format!("{:032x}\n", rand::random::<u128>()).into_bytes();
            data_dir::write(dir, OWNER_FILE, &random)?;
            random
        }
        read => read.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let metadata = fs::metadata(dir).with_context(|| format!("cannot inspect {}", dir.display()))?;
    let created = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    Ok(hash_directory(&random, metadata.ino(), created))
}

fn hash_directory(random: &[u8], inode: u64, created: Duration) -> u64 {
    let mut hash = Xxh3::new();
    hash.update(random);
    hash.update(&inode.to_le_bytes());
    hash.update(&created.as_nanos().to_le_bytes());
    hash.digest()
}

fn enable(
    files: SegmentFiles,
    config: &ColdConfig,
    keys: Arc<Keyring>,
    prefix: String,
    cache_dir: &Path,
) -> anyhow::Result<(SegmentFiles, Arc<ColdStorage>)> {
    let store = BlockingStore::open(&config.location, config.timeout).context("invalid cold.location")?;
    let previous = config.previous_location.as_ref().map(|location| BlockingStore::open(location, config.timeout));
    let previous = previous.transpose().context("invalid cold.previous_location")?;
    let tag = keys.active().map(|key| key.id().to_string());
    let storage = Arc::new(ColdStorage { store, prefix: prefix.clone(), previous, keys });
    let options = ColdOptions {
        previous_location: config.previous_location.clone(),
        tag,
        location: config.location.clone(),
        prefix,
        run: rand::random(),
        cache_dir: cache_dir.to_owned(),
        cache_bytes_max: config.cache_bytes,
    };
    let files = files.with_cold(storage.clone(), options)?;
    for tag in files.cold().map(|tier| tier.tags()).unwrap_or_default() {
        storage
            .key(tag.as_deref())
            .map_err(|reason| anyhow::anyhow!("cannot read a segment in cold storage: {reason}"))?;
    }
    Ok((files, storage))
}

/// Opens a node's segment files, with cold storage if it is configured. Does not contact the store.
///
/// # Errors
/// Fails if the node has cold segments at a location that is not configured.
pub(crate) fn open_files(
    config: &Config,
    identity: &Identity,
) -> anyhow::Result<(SegmentFiles, Option<Arc<ColdStorage>>)> {
    let dir = config.data_dir.join("segments");
    let cache_dir = config.data_dir.join(CACHE_DIR);
    let files = SegmentFiles::new(&dir)?;
    let Some(cold) = &config.cold else {
        if let Some(location) = SegmentFiles::cold_locations(&dir)?.pop_first() {
            anyhow::bail!(
                "data directory {}: it has segments in cold storage at {location}, but the configuration has no [cold] \
                 section; add one with location = {location:?}",
                config.data_dir.display()
            );
        }
        if cache_dir.exists() {
            fs::remove_dir_all(&cache_dir).with_context(|| format!("cannot remove {}", cache_dir.display()))?;
        }
        return Ok((files, None));
    };
    let prefix = format!("{}/{}-{:016x}", identity.cluster_id, identity.node(), directory_id(&dir)?);
    let (files, storage) = enable(files, cold, config.encryption.clone(), prefix, &cache_dir)?;
    let inherited = files.cold().map_or(0, |tier| tier.stats().inherited);
    if inherited > 0 {
        let prefix = &storage.prefix;
        warn!(
            inherited,
            prefix, "copying cold segments, because the data directory, the location or the key has changed"
        );
    }
    Ok((files, Some(storage)))
}

/// Opens the segment directory `dir` of a stopped node for reading. Cold segments are read from the location in their
/// markers, through a cache in `cache_dir`, with the keys in the file that `GALOO_ENCRYPTION_KEY_FILE` names.
pub fn open_offline(dir: &Path, cache_dir: &Path) -> anyhow::Result<SegmentFiles> {
    let files = SegmentFiles::new(dir)?;
    let mut locations = SegmentFiles::cold_locations(dir)?;
    let Some(location) = locations.pop_first() else { return Ok(files) };
    let config =
        ColdConfig { cache_bytes: 256 << 20, previous_location: locations.pop_first(), ..ColdConfig::new(location) };
    let keys = std::env::var_os(KEY_FILE_VARIABLE).map(|path| Keyring::read(Path::new(&path)));
    let keys = keys.transpose().with_context(|| format!("invalid key file in {KEY_FILE_VARIABLE}"))?;
    let enabled = enable(files, &config, Arc::new(keys.unwrap_or_default()), String::new(), cache_dir);
    Ok(enabled.with_context(|| format!("cannot open cold storage; {KEY_FILE_VARIABLE} names the key file"))?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_its_id_when_it_is_renamed_and_a_copy_gets_another() {
        let root = tempfile::tempdir().unwrap();
        let [original, renamed, copy] = ["original", "renamed", "copy"].map(|name| root.path().join(name));
        [&original, &copy].into_iter().for_each(|dir| fs::create_dir(dir).unwrap());
        let id = directory_id(&original).unwrap();
        fs::rename(&original, &renamed).unwrap();
        assert_eq!(directory_id(&renamed).unwrap(), id);
        fs::hard_link(renamed.join(OWNER_FILE), copy.join(OWNER_FILE)).unwrap();
        assert_ne!(directory_id(&copy).unwrap(), id);
        fs::remove_file(renamed.join(OWNER_FILE)).unwrap();
        assert_ne!(directory_id(&renamed).unwrap(), id);
    }

    #[test]
    fn the_directory_id_has_a_fixed_definition() {
        let bytes = b"r\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";
        assert_eq!(hash_directory(b"r", 2, Duration::from_nanos(3)), xxhash_rust::xxh3::xxh3_64(bytes));
    }

    #[test]
    fn only_node_prefixes_name_a_node() {
        assert_eq!(
            ["n12-00ff00ff00ff00ff", "n12", "n1-x", "backups"].map(node_of),
            [Some(NodeId(12)), None, None, None]
        );
    }
}
