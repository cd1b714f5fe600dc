//! A node's data folder: whose it is, in which format, and that nobody else has it open.
//!
//! ```text
//! LOCK          held while a node runs
//! node.json     {"format":1,"cluster_id":"…","node_id":1,"addrs":["…",…],"joining":true,"crc":1234567890}: written when
//!               the node becomes part of a cluster; `addrs` are those that the cluster is formed of, by node id (absent
//!               for a cluster of one); written once more without `joining` when all of them have joined; `crc` is the
//!               CRC-32 of the object without it, as it is written here: no spaces, members in this order. A file that
//!               has none, as earlier versions wrote it, is taken as it is
//! anew.json     {"node":1,"reason":"…","addrs":["…",…]}: what is here is damaged, and the node begins anew among the others;
//!               until it is somebody new
//! damaged-n1/   what it stored then, until the cluster has replaced it
//! log/          the shared Raft log
//! data/         RocksDB
//! segments/     Parquet files
//! borrowed/     empty: what is read of other nodes' segments is kept in files without names, which end with the process
//! ```

use std::{
    fs::{self, File, TryLockError},
    io::Write,
    path::{Path, PathBuf},
};

use galoo_proto::NodeId;
use serde::{Deserialize, Serialize};

/// The newest format of a data folder that this version knows.
const FORMAT: u32 = 1;

/// Whose a data folder is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    format: u32,
    /// The cluster, 32 hex digits.
    pub cluster_id: String,
    node_id: u64,
    /// The addresses that the cluster was formed of, by node id; empty for a cluster of one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addrs: Vec<String>,
    /// Others may not have joined yet: the node takes part in nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    joining: bool,
}

/// Why a node begins anew, and among whom.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejoinMarker {
    /// Whom it was.
    pub node: u64,
    /// What is damaged.
    pub reason: String,
    /// Where the others are.
    pub addrs: Vec<String>,
}

/// What a node stores, in the order in which it is put aside: whose it is last.
const STORED: [&str; 4] = ["data", "log", "segments", "node.json"];
const SET_ASIDE: &str = "damaged-";

/// What `node.json` says of itself.
#[derive(Deserialize)]
struct Envelope {
    format: u32,
    crc: Option<u32>,
}

impl Identity {
    /// The only node of a cluster.
    pub fn alone(cluster_id: String) -> Self {
        Self { format: FORMAT, cluster_id, node_id: 1, addrs: Vec::new(), joining: false }
    }

    /// A node of a cluster that is being formed of `addrs`.
    pub fn joining(cluster_id: String, node: NodeId, addrs: Vec<String>) -> Self {
        Self { format: FORMAT, cluster_id, node_id: node.0, addrs, joining: true }
    }

    /// The same node once all others have joined.
    pub fn begun(self) -> Self {
        Self { joining: false, ..self }
    }

    /// Whether all nodes of the cluster have joined.
    pub fn has_begun(&self) -> bool {
        !self.joining
    }

    /// The node.
    pub fn node(&self) -> NodeId {
        NodeId(self.node_id)
    }

    /// CRC-32 of the identity as it is written.
    fn crc(&self) -> serde_json::Result<u32> {
        Ok(crc32fast::hash(&serde_json::to_vec(self)?))
    }

    /// What `node.json` holds.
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

/// Why a data folder cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The system refused.
    #[error("data directory: cannot {action} {path}: {source}", path = path.display())]
    Io {
        /// What was tried.
        action: &'static str,
        /// On what.
        path: PathBuf,
        /// What it said.
        source: std::io::Error,
    },
    /// Another process holds it.
    #[error("data directory {path} is in use by another process", path = .0.display())]
    InUse(PathBuf),
    /// Its identity does not read.
    #[error("data directory: {path} is invalid: {reason}", path = path.display())]
    Identity {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// A newer version wrote it.
    #[error("data directory {path} has format {found}; this version supports up to {FORMAT}", path = path.display())]
    Newer {
        /// The folder.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
}

fn sync(dir: &Path) -> std::io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Writes a file whole or not at all, durably.
fn write(dir: &Path, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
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

/// Reads whose the folder is; `None` when it is nobody's yet.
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
    match crc {
        Some(recorded) if recorded != found => {
            let reason = format!("CRC {found:08x}, recorded {recorded:08x}");
            Err(DataDirError::Identity { path, reason })
        }
        _ => Ok(Some(identity)),
    }
}

/// Has a node begin anew when it is started next.
pub fn mark_for_rejoin(dir: &Path, rejoin: &RejoinMarker) -> Result<(), DataDirError> {
    let encoded = serde_json::to_vec(rejoin).map_err(|error| unreadable(&dir.join("anew.json"), &error))?;
    write(dir, "anew.json", &encoded)
}

/// Whom a node was before it began anew, with what each had stored.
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

/// A locked data folder.
pub struct DataDir {
    path: PathBuf,
    _lock: File,
}

impl DataDir {
    /// Makes the folder if it is missing and locks it.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        let failed = |action, path: &Path| {
            let path = path.to_owned();
            move |source| DataDirError::Io { action, path, source }
        };
        let missing = path.ancestors().take_while(|dir| !dir.exists()).count();
        fs::create_dir_all(path).map_err(failed("create", path))?;
        // The folder's own name also when somebody else made it: a start that a crash cut short, or an operator.
        for made in path.ancestors().take(missing.max(1)) {
            let parent = made.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
            match sync(parent) {
                // What cannot be opened is not this node's to keep.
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

    /// The path of a folder in it.
    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Makes the names in it durable: what is synced below a name that is lost is lost.
    pub fn sync(&self) -> Result<(), DataDirError> {
        sync(&self.path).map_err(|source| DataDirError::Io { action: "sync", path: self.path.clone(), source })
    }

    /// Reads whose the folder is; `None` when it is nobody's yet.
    pub fn identity(&self) -> Result<Option<Identity>, DataDirError> {
        identity(&self.path)
    }

    /// Writes whose the folder is, durably.
    pub fn set_identity(&self, identity: &Identity) -> Result<(), DataDirError> {
        let path = self.path.join("node.json");
        let encoded = identity.encode().map_err(|error| unreadable(&path, &error))?;
        write(&self.path, "node.json", &encoded)
    }

    /// Puts aside what is stored by a node that begins anew; returns why and among whom it does, until it is somebody new.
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
            // It is nobody yet.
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

    #[test]
    fn a_folder_is_opened_once_and_keeps_its_identity() {
        let dir = tempfile::tempdir().expect("folder");
        let open = DataDir::open(dir.path()).expect("opens");
        assert!(matches!(DataDir::open(dir.path()), Err(DataDirError::InUse(_))));
        assert_eq!(open.identity().expect("reads"), None);
        let joining = Identity::joining("ab".repeat(16), NodeId(3), vec!["a:1".into(), "a:2".into(), "a:3".into()]);
        for identity in [joining.clone(), joining.begun(), Identity::alone("cd".repeat(16))] {
            open.set_identity(&identity).expect("writes");
            assert_eq!(open.identity().expect("reads"), Some(identity));
        }
        drop(open);
        let open = DataDir::open(dir.path()).expect("opens again");
        assert_eq!(open.identity().expect("reads"), Some(Identity::alone("cd".repeat(16))));
    }

    /// A flipped bit is refused, or changes nothing that is read: a node never takes itself for another one (P7).
    #[test]
    fn a_flipped_bit_makes_no_other_identity() {
        let dir = tempfile::tempdir().expect("folder");
        let open = DataDir::open(dir.path()).expect("opens");
        let path = dir.path().join("node.json");
        let joining = Identity::joining("0af9".repeat(8), NodeId(10), vec!["a:1".into(), "b:20".into()]);
        for identity in [joining.clone(), joining.begun(), Identity::alone("cd".repeat(16))] {
            open.set_identity(&identity).expect("writes");
            let good = fs::read(&path).expect("reads");
            let mut refused = 0;
            for bit in 0..good.len() * 8 {
                let mut bad = good.clone();
                bad[bit / 8] ^= 1 << (bit % 8);
                fs::write(&path, &bad).expect("writes");
                match open.identity() {
                    Ok(found) => assert_eq!(found.as_ref(), Some(&identity), "{}", String::from_utf8_lossy(&bad)),
                    Err(error) => {
                        let named = error.to_string().contains(dir.path().to_str().expect("UTF-8"));
                        assert!(named, "{error}");
                        refused += 1;
                    }
                }
            }
            // The name of the checksum alone can change: then there is none.
            assert!(refused >= (good.len() - "crc".len()) * 8, "{refused} of {} bits", good.len() * 8);
        }
    }

    /// What a damaged node stored is put aside once, and stays there however often it starts until it is somebody new.
    #[test]
    fn a_node_begins_anew() {
        let dir = tempfile::tempdir().expect("folder");
        let identity = |node| Identity::joining("ab".repeat(16), NodeId(node), vec!["a:1".into()]).begun();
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

    /// The file is byte for byte as it was, and those that earlier versions wrote, without a checksum, are read.
    #[test]
    fn an_identity_is_as_it_was() {
        let dir = tempfile::tempdir().expect("folder");
        let open = DataDir::open(dir.path()).expect("opens");
        let path = dir.path().join("node.json");
        let addrs = vec!["10.0.0.1:7400".to_owned(), "10.0.0.2:7400".to_owned()];
        for (identity, golden, crc) in [
            (
                Identity::joining("0af9".into(), NodeId(2), addrs),
                r#"{"format":1,"cluster_id":"0af9","node_id":2,"addrs":["10.0.0.1:7400","10.0.0.2:7400"],"joining":true"#,
                3941843423u32,
            ),
            (Identity::alone("0af9".into()), r#"{"format":1,"cluster_id":"0af9","node_id":1"#, 1599517475),
        ] {
            open.set_identity(&identity).expect("writes");
            assert_eq!(fs::read_to_string(&path).expect("reads"), format!("{golden},\"crc\":{crc}}}"));
            fs::write(&path, format!("{golden}}}")).expect("writes");
            assert_eq!(open.identity().expect("reads"), Some(identity));
        }
    }

    #[test]
    fn a_newer_or_broken_identity_is_refused() {
        let dir = tempfile::tempdir().expect("folder");
        let open = DataDir::open(dir.path()).expect("opens");
        fs::write(dir.path().join("node.json"), r#"{"format":99,"other":true}"#).expect("writes");
        assert!(matches!(open.identity(), Err(DataDirError::Newer { found: 99, .. })));
        fs::write(dir.path().join("node.json"), "rubbish").expect("writes");
        assert!(matches!(open.identity(), Err(DataDirError::Identity { .. })));
    }
}
