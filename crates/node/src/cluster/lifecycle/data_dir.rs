//! A node's data directory: its layout, identity, format version and exclusive lock.
//!
//! ```text
//! LOCK          locked while a node runs
//! node.json     the identity, written when the node becomes a member of a cluster:
//!                 {"format":1,"cluster_id":"…","node_id":1,"addrs":["…",…],"joining":true,"crc":1234567890}
//!               `addrs` are the bootstrap addresses in node id order (absent for a single-node cluster). The file is
//!               rewritten without `joining` when all members have joined. `crc` is the CRC-32 of the object without
//!               `crc`, with no spaces and with the members in this order. `format` is the cluster version, so a
//!               binary that is too old for the cluster refuses the directory before it changes anything.
//! clock.json    the last accepted time; see `clock/record.rs`
//! anew.json     the rejoin marker, present from the decision to wipe and rejoin until the node has a new identity:
//!                 {"node":1,"reason":"…","addrs":["…",…]}
//! damaged-n1/   the corrupt data of former node id n1, until the cluster has replaced its replicas
//! runs, peers   this node's starts and the latest known states of its peers (see `lineage`)
//! restored.json present while a node that was restored from an older copy waits to rejoin (see `restore`)
//! log/          the shared Raft log
//! data/         RocksDB
//! segments/     Parquet files, and the markers of those in cold storage (see [`crate::cold`])
//! cold-cache/   cached parts of cold segments; emptied at each start
//! borrowed/     appears empty: remote segments are cached in unnamed files, which disappear when the process exits
//! ```

use std::{
    fs::{self, File, TryLockError},
    io::Write,
    path::{Path, PathBuf},
};

use galoo_proto::{ClusterVersion, NodeId};
use serde::{Deserialize, Serialize};

/// The newest data directory format that this version supports.
const FORMAT: u32 = ClusterVersion::NEWEST.number();

/// The cluster and node that a data directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    format: u32,
    /// The cluster id, 32 hex digits.
    pub cluster_id: String,
    node_id: u64,
    /// The bootstrap addresses in node id order. Empty for a single-node cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addrs: Vec<String>,
    /// Bootstrap is incomplete: other members may not have joined, so the node must not take part in Raft.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    joining: bool,
}

/// Records that a node must wipe its data and rejoin its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejoinMarker {
    /// The node's former id.
    pub node: u64,
    /// A description of the corruption.
    pub reason: String,
    /// The addresses of the other nodes.
    pub addrs: Vec<String>,
}

/// The entries that a wipe moves aside, in order. The identity is last, so that an interrupted wipe resumes.
const STORED: [&str; 4] = ["data", "log", "segments", "node.json"];
const SET_ASIDE: &str = "damaged-";

/// The format version and checksum of `node.json`, which are parsed before the rest.
#[derive(Deserialize)]
struct Envelope {
    format: u32,
    /// A later format need not have this.
    #[serde(default)]
    crc: u32,
}

impl Identity {
    /// Returns the identity of a single-node cluster's node.
    pub fn alone(cluster_id: String, version: ClusterVersion) -> Self {
        Self { format: version.number(), cluster_id, node_id: 1, addrs: Vec::new(), joining: false }
    }

    /// Returns the identity of a member of a cluster that is being bootstrapped from `addrs`.
    pub fn joining(cluster_id: String, node: NodeId, addrs: Vec<String>, version: ClusterVersion) -> Self {
        Self { format: version.number(), cluster_id, node_id: node.0, addrs, joining: true }
    }

    /// Returns the cluster version that was active when the identity was written.
    pub fn version(&self) -> ClusterVersion {
        ClusterVersion::from_number(self.format)
    }

    /// Returns this identity with bootstrap marked as complete.
    pub fn begun(self) -> Self {
        Self { joining: false, ..self }
    }

    /// Returns whether bootstrap is complete, that is, all initial members have joined.
    pub fn has_begun(&self) -> bool {
        !self.joining
    }

    /// Returns the node id.
    pub fn node(&self) -> NodeId {
        NodeId(self.node_id)
    }

    /// Returns the CRC-32 of the serialized identity.
    fn crc(&self) -> serde_json::Result<u32> {
        Ok(crc32fast::hash(&serde_json::to_vec(self)?))
    }

    /// Returns the contents of `node.json`.
    fn encode(&self) -> serde_json::Result<Vec<u8>> {
        #[derive(Serialize)]
        struct ChecksummedIdentity<'a> {
            #[serde(flatten)]
            identity: &'a Identity,
            crc: u32,
        }
        serde_json::to_vec(&ChecksummedIdentity { identity: self, crc: self.crc()? })
    }
}

/// A failure to use a data directory.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A file system operation failed.
    #[error("data directory: cannot {action} {path}: {source}", path = path.display())]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// Another process holds the lock.
    #[error("data directory {path} is in use by another process", path = .0.display())]
    InUse(PathBuf),
    /// The identity file or the rejoin marker is malformed or corrupt.
    #[error("data directory: {path} is invalid: {reason}", path = path.display())]
    Identity {
        /// The file.
        path: PathBuf,
        /// The parse or checksum error.
        reason: String,
    },
    /// A newer version of Galoo wrote the directory.
    #[error("data directory {path} has format {found}; this version supports up to {FORMAT}", path = path.display())]
    Newer {
        /// The data directory.
        path: PathBuf,
        /// The directory's format version.
        found: u32,
    },
}

fn sync(dir: &Path) -> std::io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Writes a file atomically and durably.
pub(crate) fn write(dir: &Path, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
    let path = dir.join(name);
    let write = || -> std::io::Result<()> {
        let draft = dir.join(format!("{name}.draft"));
        let mut file = File::create(&draft)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&draft, &path)?;
        sync(dir)
    };
    write().map_err(|source| DataDirError::Io { action: "write", path: path.clone(), source })
}

/// Reads the identity in `dir`. Returns `None` if the directory is uninitialized.
pub fn identity(dir: &Path) -> Result<Option<Identity>, DataDirError> {
    let path = dir.join("node.json");
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(DataDirError::Io { action: "read", path, source }),
    };
    let unreadable = |error: serde_json::Error| unreadable(&path, &error);
    let Envelope { format, crc } = serde_json::from_slice(&bytes).map_err(unreadable)?;
    if format > FORMAT {
        return Err(DataDirError::Newer { path: dir.to_owned(), found: format });
    }
    let identity: Identity = serde_json::from_slice(&bytes).map_err(unreadable)?;
    let found = identity.crc().map_err(unreadable)?;
    if found != crc {
        return Err(DataDirError::Identity { path, reason: format!("CRC {found:08x}, recorded {crc:08x}") });
    }
    Ok(Some(identity))
}

/// Records a raised cluster version in the identity in `dir`.
pub(crate) fn record_version(dir: &Path, version: ClusterVersion) -> Result<(), DataDirError> {
    let Some(identity) = identity(dir)?.filter(|identity| identity.version() < version) else { return Ok(()) };
    let raised = Identity { format: version.number(), ..identity };
    let encoded = raised.encode().map_err(|error| unreadable(&dir.join("node.json"), &error))?;
    write(dir, "node.json", &encoded)
}

/// Writes the rejoin marker, so that the node wipes its data and rejoins at its next start.
pub fn mark_for_rejoin(dir: &Path, rejoin: &RejoinMarker) -> Result<(), DataDirError> {
    let encoded = serde_json::to_vec(rejoin).map_err(|error| unreadable(&dir.join("anew.json"), &error))?;
    write(dir, "anew.json", &encoded)
}

/// Returns the node's former ids, each with the directory that holds its corrupt data.
pub fn former_identities(dir: &Path) -> std::io::Result<Vec<(NodeId, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()?.strip_prefix(SET_ASIDE)?.strip_prefix('n'));
        found.extend(name.and_then(|id| id.parse().ok()).map(|id| (NodeId(id), path.clone())));
    }
    Ok(found)
}

fn unreadable(path: &Path, error: &serde_json::Error) -> DataDirError {
    DataDirError::Identity { path: path.to_owned(), reason: error.to_string() }
}

/// A locked data directory.
pub struct DataDir {
    path: PathBuf,
    _lock: File,
}

impl DataDir {
    /// Creates the directory if it is missing, and locks it.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        let failed = |action, path: &Path| {
            let path = path.to_owned();
            move |source| DataDirError::Io { action, path, source }
        };
        let missing = path.ancestors().take_while(|dir| !dir.exists()).count();
        fs::create_dir_all(path).map_err(failed("create", path))?;
        galoo_objects::make_private(path);
        // Sync the directory's own entry even if it existed. An operator or an interrupted start may have created it
        // without a sync.
        for made in path.ancestors().take(missing.max(1)) {
            let parent = made.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
            match sync(parent) {
                // A parent that this process cannot open is not its responsibility.
                Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {}
                synced => synced.map_err(failed("sync", parent))?,
            }
        }
        let lock_path = path.join("LOCK");
        let lock = File::options().create(true).truncate(false).write(true).open(&lock_path);
        let lock = lock.map_err(failed("open", &lock_path))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { path: path.to_owned(), _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(DataDirError::InUse(path.to_owned())),
            Err(TryLockError::Error(source)) => Err(failed("lock", &lock_path)(source)),
        }
    }

    /// Returns the path of an entry in the directory.
    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Syncs the directory. A synced file is still lost in a crash if its parent's directory entry is not durable.
    pub fn sync(&self) -> Result<(), DataDirError> {
        sync(&self.path).map_err(|source| DataDirError::Io { action: "sync", path: self.path.clone(), source })
    }

    /// Reads the identity. Returns `None` if the directory is uninitialized.
    pub fn identity(&self) -> Result<Option<Identity>, DataDirError> {
        identity(&self.path)
    }

    /// Writes the identity durably.
    pub fn set_identity(&self, identity: &Identity) -> Result<(), DataDirError> {
        let path = self.path.join("node.json");
        let encoded = identity.encode().map_err(|error| unreadable(&path, &error))?;
        write(&self.path, "node.json", &encoded)
    }

    /// Moves the stored data aside if the directory has a rejoin marker.
    ///
    /// Returns the marker until the node has a new identity, then deletes it.
    pub fn wipe_for_rejoin(&self) -> Result<Option<RejoinMarker>, DataDirError> {
        let path = self.path.join("anew.json");
        let failed = |action| {
            let path = path.clone();
            move |source| DataDirError::Io { action, path, source }
        };
        let rejoin: RejoinMarker = match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| unreadable(&path, &error))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(failed("read")(source)),
        };
        let aside = self.path.join(format!("{SET_ASIDE}{}", NodeId(rejoin.node)));
        let former_identities = || -> std::io::Result<()> {
            fs::create_dir_all(&aside)?;
            for name in STORED.iter().filter(|name| self.path.join(name).exists()) {
                fs::rename(self.path.join(name), aside.join(name))?;
                sync(&aside)?;
            }
            sync(&self.path)
        };
        match self.identity()? {
            // The data was already moved aside, and the node has not rejoined yet.
            None => {}
            Some(identity) if identity.node_id == rejoin.node => {
                former_identities().map_err(failed("move aside the corrupt data reported by"))?
            }
            Some(_) => {
                fs::remove_file(&path).map_err(failed("remove"))?;
                return Ok(None);
            }
        }
        Ok(Some(rejoin))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alone(cluster_id: String) -> Identity {
        Identity::alone(cluster_id, ClusterVersion::default())
    }

    fn joining(cluster_id: String, node: NodeId, addrs: Vec<String>) -> Identity {
        Identity::joining(cluster_id, node, addrs, ClusterVersion::default())
    }

    #[test]
    fn a_data_directory_is_locked_and_keeps_its_identity() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = DataDir::open(dir.path()).expect("opens");
        assert!(matches!(DataDir::open(dir.path()), Err(DataDirError::InUse(_))));
        assert_eq!(open.identity().expect("reads"), None);
        let joining = joining("ab".repeat(16), NodeId(3), vec!["a:1".into(), "a:2".into(), "a:3".into()]);
        for identity in [joining.clone(), joining.begun(), alone("cd".repeat(16))] {
            open.set_identity(&identity).expect("writes");
            assert_eq!(open.identity().expect("reads"), Some(identity));
        }
        drop(open);
        let open = DataDir::open(dir.path()).expect("opens again");
        assert_eq!(open.identity().expect("reads"), Some(alone("cd".repeat(16))));
    }

    /// Every flipped bit is detected: a node never assumes another identity (P7, never silently wrong).
    #[test]
    fn a_bit_flip_never_yields_a_different_identity() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = DataDir::open(dir.path()).expect("opens");
        let path = dir.path().join("node.json");
        let joining = joining("0af9".repeat(8), NodeId(10), vec!["a:1".into(), "b:20".into()]);
        for identity in [joining.clone(), joining.begun(), alone("cd".repeat(16))] {
            open.set_identity(&identity).expect("writes");
            let good = fs::read(&path).expect("reads");
            for bit in 0..good.len() * 8 {
                let mut bad = good.clone();
                bad[bit / 8] ^= 1 << (bit % 8);
                fs::write(&path, &bad).expect("writes");
                let error = open.identity().expect_err(&String::from_utf8_lossy(&bad));
                assert!(error.to_string().contains(dir.path().to_str().expect("UTF-8")), "{error}");
            }
        }
    }

    /// Corrupt data is moved aside once, however often the node restarts before it has a new identity.
    #[test]
    fn wipe_for_rejoin_moves_corrupt_data_aside_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let identity = |node| joining("ab".repeat(16), NodeId(node), vec!["a:1".into()]).begun();
        let open = DataDir::open(dir.path()).expect("opens");
        open.set_identity(&identity(3)).expect("writes");
        fs::create_dir(dir.path().join("data")).expect("makes");
        fs::write(dir.path().join("data/rows"), "old").expect("writes");
        assert_eq!(open.wipe_for_rejoin().expect("reads"), None);
        let rejoin = RejoinMarker { node: 3, reason: "a block".into(), addrs: vec!["a:1".into(), "b:1".into()] };
        mark_for_rejoin(dir.path(), &rejoin).expect("writes");
        for _ in 0..2 {
            assert_eq!(open.wipe_for_rejoin().expect("put aside"), Some(rejoin.clone()));
            assert_eq!(open.identity().expect("reads"), None);
            fs::create_dir_all(dir.path().join("data")).expect("makes");
        }
        open.set_identity(&identity(4)).expect("writes");
        assert_eq!(open.wipe_for_rejoin().expect("reads"), None);
        assert_eq!(open.identity().expect("reads"), Some(identity(4)));
        let aside = dir.path().join("damaged-n3");
        assert_eq!(fs::read_to_string(aside.join("data/rows")).expect("reads"), "old");
        assert_eq!(former_identities(dir.path()).expect("lists"), [(NodeId(3), aside)]);
        assert!(!dir.path().join("anew.json").exists());
    }

    #[test]
    fn the_identity_file_matches_its_golden_bytes() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = DataDir::open(dir.path()).expect("opens");
        let path = dir.path().join("node.json");
        let addrs = vec!["10.0.0.1:7400".to_owned(), "10.0.0.2:7400".to_owned()];
        for (identity, golden, crc) in [
            (
                joining("0af9".into(), NodeId(2), addrs),
                r#"{"format":1,"cluster_id":"0af9","node_id":2,"addrs":["10.0.0.1:7400","10.0.0.2:7400"],"joining":true"#,
                3941843423u32,
            ),
            (alone("0af9".into()), r#"{"format":1,"cluster_id":"0af9","node_id":1"#, 1599517475),
        ] {
            open.set_identity(&identity).expect("writes");
            assert_eq!(fs::read_to_string(&path).expect("reads"), format!("{golden},\"crc\":{crc}}}"));
            assert_eq!(open.identity().expect("reads"), Some(identity));
        }
    }

    #[test]
    fn a_newer_or_corrupt_identity_is_rejected() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = DataDir::open(dir.path()).expect("opens");
        fs::write(dir.path().join("node.json"), r#"{"format":99,"other":true}"#).expect("writes");
        assert!(matches!(open.identity(), Err(DataDirError::Newer { found: 99, .. })));
        fs::write(dir.path().join("node.json"), "rubbish").expect("writes");
        assert!(matches!(open.identity(), Err(DataDirError::Identity { .. })));
    }
}
