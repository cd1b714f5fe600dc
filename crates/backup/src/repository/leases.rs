//! Leases, which keep files from being deleted while a restore or a verification reads them.
//!
//! They are files in the repository, because the reader may be another cluster than the one that deletes.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tracing::warn;

use super::Repository;
use crate::{Result, format::LEASES};

/// How long a lease outlasts a reader that has failed. It also covers the difference between two clusters' clocks.
const LEASE: Duration = Duration::from_secs(600);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);

fn unix_ms() -> u128 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()
}

/// A lease file, which is deleted when this is dropped.
struct Lease {
    repository: Repository,
    name: String,
}

impl Drop for Lease {
    fn drop(&mut self) {
        let (repository, name) = (self.repository.clone(), std::mem::take(&mut self.name));
        // A lease that stays behind ends by itself.
        tokio::spawn(async move { repository.delete(vec![name]).await });
    }
}

impl Repository {
    async fn lease(&self) -> Lease {
        let name = format!("{LEASES}/{}-{:016x}", unix_ms() + LEASE.as_millis(), rand::random::<u64>());
        // Read-only credentials must suffice for a restore, which fails cleanly if it then loses a file.
        if let Err(error) = self.put_file(&name, Vec::new()).await {
            warn!(%error, "cannot lease the backup repository; retention may delete a backup that is being read");
        }
        Lease { repository: self.clone(), name }
    }

    /// Runs `work` under a lease.
    pub(crate) async fn while_leased<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work);
        let mut lease = self.lease().await;
        loop {
            match tokio::time::timeout(RENEWAL_INTERVAL, &mut work).await {
                Ok(output) => {
                    // A deletion that follows the work must not find its lease.
                    let _ends = self.delete(vec![lease.name.clone()]).await;
                    return output;
                }
                Err(_) => lease = self.lease().await,
            }
        }
    }

    /// Returns whether a reader has a lease, and deletes the leases that have ended.
    pub(crate) async fn is_leased(&self) -> Result<bool> {
        let end_ms = |name: &str| name.strip_prefix(LEASES)?.strip_prefix('/')?.split_once('-')?.0.parse::<u128>().ok();
        let leases = self.files(LEASES).await?.into_keys();
        let (current, ended): (Vec<_>, _) = leases.partition(|name| end_ms(name) > Some(unix_ms()));
        self.delete(ended).await?;
        Ok(!current.is_empty())
    }
}
