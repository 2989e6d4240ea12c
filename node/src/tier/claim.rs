//! The claim fences a copy of the cluster: nodes on cloned disks, or a second restore under the same id.
//!
//! The catalog's leader regularly commits a claim with the next number, and then writes it to the object store. A copy stays at the
//! number that it was made with, so it finds a claim that its catalog does not explain.
//!
//! ```text
//!  the original    7 ─ 8 ─ 9 ─ 10 ─ 11 ─ 12 ─▶
//!  the copy            8 ╌╌╌╌╌╌╌╌ starts, waits, finds 12: fenced
//! ```
//! Invariant: a node checks the claim before it uploads, evicts or deletes. After its start it first waits until a running original
//! would have renewed its claim, or until its own cluster has.
//!
//! A copy of a stopped cluster can't be told from that cluster. The first one to run keeps the objects, and fences the other.

use std::sync::OnceLock;
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::catalog::Claim;
use braid_stream::{Catalog, ClusterId, Level};

use super::ObjectError;
use super::leader::{ROUND, Tiering};
use crate::replication::CatalogHandle;

const VERSION: u8 = 1;

/// A running cluster renews its claim within this many periods, even if it has to elect a leader first.
const PERIODS_TO_WAIT: u32 = 3;

/// The pause between two renewals. `interval` is the pause between two trims.
pub fn period(interval: Duration) -> Duration {
    (interval / 3).max(ROUND)
}

/// The content of the object `CLUSTER/claim`: one line with the version, these three numbers, and a CRC-32.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) struct StoredClaim {
    claim: Claim,
    period_ms: u64,
}

impl StoredClaim {
    pub const BYTES_MAX: u64 = 128;

    pub fn encode(self) -> String {
        let fields = format!("{VERSION} {} {} {}", self.claim.number, self.claim.nonce, self.period_ms);
        format!("{fields} {}\n", crc32fast::hash(fields.as_bytes()))
    }

    pub fn decode(bytes: &[u8]) -> Option<StoredClaim> {
        let text = str::from_utf8(bytes).ok()?;
        let mut numbers = text.split(' ').skip(1).map(|field| field.parse().ok());
        let claim = Claim { number: numbers.next()??, nonce: numbers.next()?? };
        let stored = StoredClaim { claim, period_ms: numbers.next()?? };
        (stored.encode() == text).then_some(stored)
    }

    /// If the claim stays the same for this long, its cluster does not run.
    pub fn lifetime(self) -> Duration {
        Duration::from_millis(self.period_ms) * PERIODS_TO_WAIT
    }
}

/// The time after a node's start in which it may be part of a copy without knowing it.
pub(super) struct Probation {
    started: Instant,
    /// The nonce of the first claim that this process has seen in a current catalog.
    first_nonce: OnceLock<u64>,
}

impl Probation {
    pub fn begin() -> Probation {
        Probation { started: Instant::now(), first_nonce: OnceLock::new() }
    }
}

impl Tiering {
    /// Whether this node may rely on [`Tiering::check_claim`].
    pub async fn has_passed_probation(&self, catalog: &CatalogHandle) -> bool {
        let Probation { started, first_nonce } = &self.probation;
        if started.elapsed() >= period(self.interval) * PERIODS_TO_WAIT {
            return true;
        }
        let nonce = || catalog.state(Catalog::claim).nonce;
        if first_nonce.get().is_none() && catalog.is_current().await {
            first_nonce.get_or_init(nonce);
        }
        // A cluster that has never claimed anything explains no claim, so it has nothing to wait for.
        first_nonce.get().is_some_and(|first| *first == 0 || *first != nonce())
    }

    /// Returns the claim in the object store. Fails if this is not the cluster's object store, or if a copy of the cluster uses it.
    pub async fn check_claim(&self, catalog: &CatalogHandle) -> Result<Option<Claim>, ObjectError> {
        self.store.check_marker(cluster_id(catalog)).await?;
        let Some(StoredClaim { claim, .. }) = self.store.read_claim(cluster_id(catalog)).await? else {
            return Ok(None);
        };
        let is_explained = || catalog.state(Catalog::claim).explains(claim);
        // This node's catalog may lag behind the leader's.
        if !is_explained() && !catalog.is_current().await {
            return Err(ObjectError::Unavailable("this node's catalog is older than the cluster's claim".into()));
        }
        if is_explained() {
            return Ok(Some(claim));
        }
        Err(ObjectError::Unavailable(format!(
            "another cluster with the id {} has claimed its objects, so this one uploads and deletes nothing; see \
             docs/operate/tiered-storage.md, \"Copies of a cluster\"",
            cluster_id(catalog)
        )))
    }

    /// Writes a committed claim to the object store.
    pub async fn write_claim(&self, catalog: &CatalogHandle, claim: Claim) -> Result<(), ObjectError> {
        let stored = StoredClaim { claim, period_ms: period(self.interval).as_millis() as u64 };
        self.store.write_claim(cluster_id(catalog), stored).await
    }
}

/// Without a claim, the cluster's objects would look like those of a former one.
pub fn awaits_first_claim(catalog: &CatalogHandle) -> bool {
    catalog.state(|c| c.level() >= Level::OPERATIONS && c.claim().nonce == 0)
}

pub fn cluster_id(catalog: &CatalogHandle) -> ClusterId {
    ClusterId(catalog.links().directory().me().cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_claim_has_golden_bytes_and_any_change_of_them_is_noticed() {
        let stored = StoredClaim { claim: Claim { number: 12, nonce: 345 }, period_ms: 20_000 };
        let golden = b"1 12 345 20000 4181312077\n";
        assert_eq!(stored.encode().as_bytes(), golden);
        assert_eq!(StoredClaim::decode(golden), Some(stored));
        for nth in 0..golden.len() {
            let mut changed = *golden;
            changed[nth] ^= 1;
            assert_eq!(StoredClaim::decode(&changed), None);
            assert_eq!(StoredClaim::decode(&golden[..nth]), None);
        }
    }
}
