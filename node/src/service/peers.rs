//! Finds the part that serves another node's call about extents or slots. All other calls of peers belong to one part.

use braid_stream::Group;
use braid_stream::ids::GroupId;
use bytes::Bytes;

use super::cluster::serve_encoded;
use super::controllers::migrations;
use super::controllers::retention::report_horizons;
use super::{Service, tables};
use crate::access::{Principal, Who};
use crate::call::{Error, ExtentCall, ExtentReply, SlotCall, SlotReply};

impl Service {
    /// Whether to believe that a call on the client port was forwarded by a node at feature level 1. Any client can claim that, so
    /// it counts only where it gains nothing: no access key is required, and there is no audit log to evade.
    pub fn accepts_legacy_forward(&self, principal: &Principal) -> bool {
        matches!(principal.who, Who::Anybody) && !self.audit.has_audit_log() && self.cluster.nodes.may_be_legacy()
    }

    /// Serves an encoded [`ExtentCall`] for a group that this node leads.
    pub async fn on_extents(&self, group: GroupId, request: &[u8]) -> Result<Bytes, Error> {
        self.cluster.router.target_now(group, true)?;
        serve_encoded(request, |request| self.serve_extents(group, request)).await
    }

    async fn serve_extents(&self, id: GroupId, request: ExtentCall) -> Result<ExtentReply, Error> {
        let group = &self.cluster.lead_extents(id).await?;
        match request {
            ExtentCall::Probe => Ok(ExtentReply::Done),
            ExtentCall::Seal(seal) => self.shard_mover.seal_extents(group, &seal).await,
            ExtentCall::Open(settings, transit) => self.shard_mover.open_extents(group, &settings, &transit).await,
            ExtentCall::Former(request) => self.readers.serve_former(id, &request).await,
            ExtentCall::Horizons(shards) => Ok(report_horizons(group, &shards)),
            ExtentCall::Load => Ok(self.loads.measure_group(group)),
            ExtentCall::Storage(only) => self.tiering.measure_storage(group, only).await,
            ExtentCall::ShortOfSpace => Ok(self.tiering.note_short_of_space(id)),
            ExtentCall::SetLosses(request) => self.tiering.set_losses(group, request).await,
            ExtentCall::Suspect(object) => self.tiering.suspect(id, object).await,
            ExtentCall::Mirror(stream, part) => self.mirrors.serve_part(group, stream, &part).await,
            ExtentCall::HasLeftBucket => self.tiering.has_left_bucket(group),
        }
    }

    /// Serves an encoded [`SlotCall`] for a group that this node leads.
    pub async fn on_slots(&self, group: GroupId, request: &[u8]) -> Result<Bytes, Error> {
        serve_encoded(request, |request| self.serve_slots(group, request)).await
    }

    async fn serve_slots(&self, id: GroupId, request: SlotCall) -> Result<SlotReply, Error> {
        let group = &self.homes.lead_slots(id).await?;
        match request {
            SlotCall::Usage => Ok(SlotReply::Usage(group.state(Group::slot_usage))),
            SlotCall::CheckSpace => self.migrator.has_space(),
            SlotCall::Progress(id) => Ok(migrations::progress(group, id)),
            SlotCall::Migrate(command) => self.migrator.take_step(group, &command).await,
            SlotCall::Export { id, from } => self.migrator.export(group, id, &from).await,
            SlotCall::ListConsumerGroups { slots, stream } => {
                self.consumer_groups.described(group, &slots, stream, None).map(SlotReply::ConsumerGroups)
            }
            SlotCall::ListTables { slots, list } => tables::read(group, &slots, &list).map(SlotReply::Tables),
            SlotCall::FillPage { slots, scan, page } => {
                self.tables.fill_page(group, &slots, &scan, &page).await.map(SlotReply::Page)
            }
            SlotCall::StoreBytes { account } => Ok(tables::store_bytes(group, &account)),
        }
    }
}
