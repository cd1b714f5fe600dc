//! Throttles password guessing on this node.
//!
//! An address gets a burst of failed logins for each user, and a larger one for all users together. Both refill
//! slowly. While one is used up, logins are rejected without checking the password. Other addresses are not affected,
//! so an attacker cannot lock a user out.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv6Addr},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::time::Instant;

use crate::{NodeError, TokenBucket};

/// The failures that are allowed at once, and the time after which one more is allowed.
const PER_USER: (u32, Duration) = (10, Duration::from_secs(6));
const PER_ADDRESS: (u32, Duration) = (100, Duration::from_secs(1));
/// Maximum tracked pairs of address and user. At the limit, those that are closest to expiry are forgotten.
const ENTRIES_MAX: usize = 65_536;

/// An address, and the hash of a user name or `None` for all users.
type Key = (IpAddr, Option<u64>);

/// The remaining failed logins of each key.
#[derive(Default)]
pub(super) struct LoginFailures(Mutex<HashMap<Key, TokenBucket>>);

fn limits(ip: IpAddr, user: &str) -> [(Key, (u32, Duration)); 2] {
    // One IPv6 host usually controls a whole /64 network.
    let ip = match ip.to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64)),
        ip => ip,
    };
    [((ip, Some(xxhash_rust::xxh3::xxh3_64(user.as_bytes()))), PER_USER), ((ip, None), PER_ADDRESS)]
}

impl LoginFailures {
    fn lock(&self) -> MutexGuard<'_, HashMap<Key, TokenBucket>> {
        self.0.lock().expect("login failure lock poisoned")
    }

    /// Fails if the client has no attempt left.
    pub(super) fn check(&self, ip: IpAddr, user: &str, now: Instant) -> Result<(), NodeError> {
        let entries = self.lock();
        let wait = |(key, (burst, interval)): (Key, (u32, Duration))| {
            entries.get(&key)?.delay_for(interval, interval * burst, now)
        };
        match limits(ip, user).into_iter().filter_map(wait).max() {
            Some(retry_after) => {
                Err(NodeError::RateLimited { cause: "too many failed logins".to_owned(), retry_after })
            }
            None => Ok(()),
        }
    }

    /// Counts a failed login.
    pub(super) fn record(&self, ip: IpAddr, user: &str, now: Instant) {
        let mut entries = self.lock();
        if entries.len() >= ENTRIES_MAX {
            let mut times: Vec<Instant> = entries.values().map(TokenBucket::full_at).collect();
            let median = *times.select_nth_unstable(ENTRIES_MAX / 2).1;
            entries.retain(|_, bucket| bucket.full_at() > median);
        }
        for (key, (_, interval)) in limits(ip, user) {
            entries.entry(key).or_insert(TokenBucket::full(now)).take(interval, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_block_only_their_address_and_only_for_a_while() {
        let failures = LoginFailures::default();
        let now = Instant::now();
        let ip = IpAddr::from([10, 0, 0, 1]);
        let other = IpAddr::from([10, 0, 0, 2]);
        let fail = |user: &str| {
            failures.check(ip, user, now).unwrap();
            failures.record(ip, user, now);
        };
        (0..PER_USER.0).for_each(|_| fail("ann"));
        assert!(failures.check(ip, "ann", now).unwrap_err().to_string().contains("retry in 6000 ms"));
        assert!(failures.check(other, "ann", now).is_ok() && failures.check(ip, "ann", now + PER_USER.1).is_ok());
        (PER_USER.0..PER_ADDRESS.0).for_each(|user| fail(&user.to_string()));
        assert!(failures.check(ip, "bob", now).is_err() && failures.check(other, "bob", now).is_ok());
    }

    #[test]
    fn the_table_is_bounded() {
        let failures = LoginFailures::default();
        let now = Instant::now();
        (0..ENTRIES_MAX as u32).for_each(|host| failures.record(IpAddr::from(host.to_be_bytes()), "ann", now));
        assert!(failures.lock().len() <= ENTRIES_MAX);
    }
}
