//! What a put must fit into besides its shards' rates: the quota of the stream's account, and the rates of a role's subject.
//!
//! Only the node that the client called checks these, and it refuses the whole put.

use std::time::Duration;

use braid_stream::catalog::Stream;
use braid_stream::limits::Size;

use super::Writes;
use crate::call::{Call, Error, Reason};

/// An account is measured every five seconds. Retention makes room by itself, so producers should keep their records.
const QUOTA_RETRY: Duration = Duration::from_secs(5);

impl Writes {
    /// `size` returns the put's records and bytes.
    pub(super) fn check_allowances(
        &self,
        call: &Call,
        stream: &Stream,
        size: impl FnOnce() -> (u64, u64),
    ) -> Result<(), Error> {
        if call.is_forwarded() {
            return Ok(());
        }
        self.check_storage_quota(call, stream)?;
        if let Some(session) = call.principal.session() {
            let (records, bytes) = size();
            session.charge_records(records, bytes)?;
        }
        Ok(())
    }

    /// A resource's own error stream always takes the workers' records. Otherwise a delivery would stall at its first bad record, and a full
    /// account could not deliver its records before it deletes them.
    pub fn check_storage_quota(&self, call: &Call, stream: &Stream) -> Result<(), Error> {
        let account = || self.cluster.shares.account_of(&stream.name);
        let exceeded = self.cluster.in_catalog(|catalog| {
            if catalog.storage_quotas().is_empty() {
                return None;
            }
            let quota = catalog.storage_quotas().get(account()).filter(|quota| quota.is_full)?;
            let mut error_streams = catalog.resources().values().map(|resource| &resource.errors);
            let is_exempt = self.cluster.shares.tenant(&call.principal).is_none()
                && error_streams.any(|errors| errors.is_managed && errors.id == stream.id);
            (!is_exempt).then_some(Size(quota.bytes_max))
        });
        let Some(quota) = exceeded else { return Ok(()) };
        let why = format!(
            "account {} has reached its quota of {quota} stored: shorten a retention, delete a stream, or ask for a higher quota",
            account()
        );
        Err(Error::new(Reason::LimitExceeded, why).retry(QUOTA_RETRY))
    }
}
