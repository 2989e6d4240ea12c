//! Gives a mirror's consumer group the places that its namesake has at the source.

use std::collections::BTreeMap;

use braid_stream::Level;
use braid_stream::consumer_group::{Change, Place, Start};

use super::ConsumerGroups;
use crate::call::{Error, GroupName, GroupReply};
use crate::replication::GroupHandle;

impl ConsumerGroups {
    pub(super) async fn follow(
        &self,
        group: &GroupHandle,
        name: &GroupName,
        start: Start,
        places: &BTreeMap<u32, Place>,
    ) -> Result<GroupReply, Error> {
        self.cluster.needs_level(group, Level::MIRRORS).await?;
        if group.state(|state| state.consumers().get(name.stream, &name.name).is_none()) {
            self.change(group, name, Change::Create { at_ms: self.cluster.now_ms(), start }).await?;
        }
        // Not while a plan is carried out: a place may go back, as in a reset.
        let _one = self.members(group).balancing.clone().lock_owned().await;
        self.change(group, name, Change::Follow { start, places: places.clone() }).await?;
        Ok(GroupReply::Done)
    }
}
