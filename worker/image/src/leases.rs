//! Leases protect content that a running operation needs, whether or not an image references it.
//!
//! Invariant: a layer or blob is removed only while the lease lock is held and its lease count is zero. An operation
//! that takes its lease before looking content up never sees that content disappear.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::digest::Digest;

/// Lease counts by blob digest or layer chain ID.
#[derive(Debug, Clone, Default)]
pub(super) struct Leases {
    counts: Arc<Mutex<HashMap<Digest, usize>>>,
}

impl Leases {
    /// Leases the digests until the returned guard is dropped.
    pub(super) fn take(&self, digests: impl IntoIterator<Item = Digest>) -> Lease {
        let digests: Vec<Digest> = digests.into_iter().collect();
        let mut counts = self.lock();
        for digest in &digests {
            *counts.entry(digest.clone()).or_insert(0) += 1;
        }
        drop(counts);
        Lease {
            leases: self.clone(),
            digests,
        }
    }

    /// Looks something up and leases the digests that `find` returns with it, before any collection can remove them.
    pub(super) fn take_found<T>(&self, find: impl FnOnce() -> Option<(T, Vec<Digest>)>) -> Option<(T, Lease)> {
        let mut counts = self.lock();
        let (found, digests) = find()?;
        for digest in &digests {
            *counts.entry(digest.clone()).or_insert(0) += 1;
        }
        Some((
            found,
            Lease {
                leases: self.clone(),
                digests,
            },
        ))
    }

    /// Locks the lease table. No lease can start or end while the guard is held.
    pub(super) fn lock(&self) -> MutexGuard<'_, HashMap<Digest, usize>> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Guard that protects its digests from garbage collection.
#[derive(Debug)]
pub(super) struct Lease {
    leases: Leases,
    digests: Vec<Digest>,
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut counts = self.leases.lock();
        for digest in &self.digests {
            if let Some(count) = counts.get_mut(digest) {
                *count -= 1;
                if *count == 0 {
                    counts.remove(digest);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_stays_leased_until_its_last_lease_ends() {
        let leases = Leases::default();
        let digest = Digest::sha256(b"x");
        let first = leases.take([digest.clone()]);
        let second = leases.take([digest.clone(), digest.clone()]);
        drop(second);
        assert!(leases.lock().contains_key(&digest));
        drop(first);
        assert!(leases.lock().is_empty());
    }
}
