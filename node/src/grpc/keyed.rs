//! Calls about the homes of keyed state.

use braid_proto::v1;
use braid_stream::catalog::Hop;
use braid_stream::ids::GroupId;
use braid_stream::slot::{SlotUsage, StateKind, StateUsage};

use crate::call::{Call, Error};
use crate::service::Service;

pub async fn describe(
    service: &Service,
    call: &Call,
    _: v1::DescribeKeyedStateRequest,
) -> Result<v1::DescribeKeyedStateResponse, Error> {
    let homes = service.migrator.describe_homes(call).await?.into_iter().map(|home| v1::KeyedStateHome {
        group: home.group.0,
        slots: home.slots as u32,
        migrations: home.migrations as u32,
        usage: home.usage.as_ref().map(to_usage),
    });
    Ok(v1::DescribeKeyedStateResponse { homes: homes.collect() })
}

fn to_usage(slots: &SlotUsage) -> v1::KeyedStateUsage {
    let [consumers, leases, devices, store] = StateKind::ALL.map(|kind| StateUsage::of_kind(slots, kind));
    v1::KeyedStateUsage {
        consumer_groups: consumers.count,
        leases: consumers.entries,
        tables: leases.count + devices.count,
        table_bytes: leases.bytes + devices.bytes,
        store_rows: store.entries,
        store_bytes: store.bytes,
    }
}

pub async fn migrate(
    service: &Service,
    call: &Call,
    message: v1::MoveKeyedStateRequest,
) -> Result<v1::MoveKeyedStateResponse, Error> {
    let v1::MoveKeyedStateRequest { from_group, to_group, percent } = message;
    if !(1..=100).contains(&percent) {
        return Err(Error::invalid("percent", format!("{percent}: 1 to 100 are allowed")));
    }
    if from_group == to_group {
        return Err(Error::invalid("to_group", "it is also the source"));
    }
    let slots = service
        .migrator
        .move_slots(call, Hop { from: GroupId(from_group), to: GroupId(to_group) }, percent as usize)
        .await?;
    Ok(v1::MoveKeyedStateResponse { slots: slots as u32 })
}
