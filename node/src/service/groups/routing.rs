//! Takes a call about a consumer group to its home, and a listing to the homes of all of a stream's consumer groups.
//!
//! Invariant: a consumer group that has migrated is never reported as missing.

use std::future::ready;

use braid_stream::ids::{GroupId, StreamId};
use braid_stream::name::{ConsumerName, StreamName};
use braid_stream::slot::{Slot, SlotSet};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::try_join_all;

use super::ConsumerGroups;
use crate::call::{Call, Certainty, Error, GroupCall, GroupReply, SlotCall, SlotReply};
use crate::remote::ask_groups;
use crate::service::cluster::{Effect, Leader, serve_encoded, wrong_reply};
use crate::service::homes::{elsewhere, exceeds_limit, tenure};

impl ConsumerGroups {
    /// Describes or changes a consumer group. Only [`GroupCall::Describe`] needs no name.
    pub async fn call(
        &self,
        call: &Call,
        stream: &StreamName,
        name: Option<ConsumerName>,
        request: &GroupCall,
    ) -> Result<GroupReply, Error> {
        self.access.check_group_call(call, stream, name.as_ref(), request)?;
        let stream = self.cluster.router.serving_stream(stream).await?.stream.id;
        let name = name.as_ref();
        let attempt = || self.call_homes(call, stream, name, request).boxed();
        match name {
            Some(name) => {
                self.homes.with_room(call, Slot::of_consumer_group(stream, name), exceeds_limit, attempt).await
            }
            None => self.homes.across_migrations(call, attempt).await,
        }
    }

    /// As far as this node knows.
    pub fn consumer_group_home(&self, stream: &StreamName, name: &ConsumerName) -> Option<GroupId> {
        self.cluster.in_catalog(|catalog| Some(catalog.home(Slot::of_consumer_group(catalog.stream(stream)?.id, name))))
    }

    async fn call_homes(
        &self,
        call: &Call,
        stream: StreamId,
        name: Option<&ConsumerName>,
        request: &GroupCall,
    ) -> Result<GroupReply, Error> {
        let homes = Vec::from_iter(self.homes.of_slots(&slots(stream, name))?);
        if let [(home, _)] = homes[..] {
            let is_read = matches!(request, GroupCall::Describe | GroupCall::DescribeWithMetadata);
            let catalog = &self.cluster.catalog()?;
            let message = &(stream, name.cloned(), request);
            let there = |leader: Leader| ask_groups(catalog, (leader.node, home), message, call.deadline);
            let here = || self.consumer_group_here(home, stream, name, request);
            return self
                .cluster
                .at_leader(home, if is_read { Effect::Reads } else { Effect::Changes }, call, here, there)
                .await;
        }
        let parts = homes.into_iter().map(|(home, slots)| async move {
            let request = SlotCall::ListConsumerGroups { slots: slots.clone(), stream };
            let serve =
                |group| ready(self.described(&group, &slots, stream, None).map(SlotReply::ConsumerGroups)).boxed();
            match self.homes.ask_home(call, home, &request, &serve).await? {
                SlotReply::ConsumerGroups(part) => Ok(part),
                _ => Err(wrong_reply(home)),
            }
        });
        let mut all = Vec::from_iter(try_join_all(parts).await?.into_iter().flatten());
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(GroupReply::Described(all))
    }

    /// Runs on the leader of `home`, for a call that came to another node.
    pub async fn on_groups(&self, home: GroupId, request: &[u8]) -> Result<Bytes, Error> {
        serve_encoded(request, |(stream, name, request): (_, Option<ConsumerName>, _)| async move {
            self.consumer_group_here(home, stream, name.as_ref(), &request).await
        })
        .await
    }

    async fn consumer_group_here(
        &self,
        home: GroupId,
        stream: StreamId,
        name: Option<&ConsumerName>,
        request: &GroupCall,
    ) -> Result<GroupReply, Error> {
        let group = self.cluster.group(home)?;
        let slots = slots(stream, name);
        let entered = self.homes.enter(&group, &slots).await?;
        let result = self.serve_group_call(&group, stream, name, request).await;
        let is_from_log = matches!(
            result,
            Ok(GroupReply::Done | GroupReply::Incarnation(_)) | Err(Error { certainty: Certainty::Unknown, .. })
        );
        // Other results may rest on a read after the slot had left. A heartbeat that has done a part of its work can be repeated.
        if is_from_log || group.state(|state| tenure(state, &slots)) == Ok(entered) { result } else { Err(elsewhere()) }
    }
}

pub(super) fn slots(stream: StreamId, name: Option<&ConsumerName>) -> SlotSet {
    name.map_or_else(|| Slot::of_stream(stream), |name| Slot::of_consumer_group(stream, name).into())
}
