//! Warm throughput.

use super::*;
use crate::limits::{MIB, SHARDS_PER_STREAM_MAX};

const ID: StreamId = StreamId(1);

fn warm(mibps: u32) -> CatalogCommand {
    change_attributes(1, AttributeChange::WarmThroughput { mibps })
}

fn settle(catalog: &mut Catalog, command: CatalogCommand) {
    catalog.apply(&command).unwrap();
    catalog.apply(&settings_told(1, catalog.revision())).unwrap();
}

fn set_mode(mode: StreamMode) -> CatalogCommand {
    change_attributes(1, AttributeChange::Mode { mode })
}

fn on_demand(level: Level) -> Catalog {
    let mut catalog = active();
    catalog.apply(&set_level(level)).unwrap();
    settle(&mut catalog, set_mode(StreamMode::OnDemand));
    catalog
}

/// The target of the scaling in progress, and autoscaling's bounds.
fn scaling(catalog: &Catalog) -> (Option<u32>, u32, u32) {
    assert_eq!(catalog.check(), []);
    assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(catalog));
    let Bounds { min, max } = catalog.autoscale(ID).unwrap();
    (catalog.scaling(ID).map(|progress| progress.target), min, max)
}

#[test]
fn a_request_splits_at_once_and_moves_the_bounds_of_autoscaling() {
    let mut catalog = on_demand(Level::ZONES);
    catalog.apply(&warm(50)).unwrap();
    assert_eq!(catalog.stream_by_id(ID).unwrap().status, StreamStatus::Updating);
    assert_eq!(scaling(&catalog), (Some(50), 50, SHARDS_ON_DEMAND_MAX));
    // The plan in progress stays. Autoscaling follows the later requests.
    catalog.apply(&warm(300)).unwrap();
    assert_eq!(scaling(&catalog), (Some(50), 300, 600));
    catalog.apply(&warm(u32::MAX)).unwrap();
    assert_eq!(scaling(&catalog), (Some(50), SHARDS_PER_STREAM_MAX, SHARDS_PER_STREAM_MAX));
    catalog.apply(&warm(0)).unwrap();
    assert_eq!(scaling(&catalog), (Some(50), SHARDS_ON_DEMAND, SHARDS_ON_DEMAND_MAX));
}

#[test]
fn a_value_from_an_earlier_level_splits_nothing_until_it_is_requested_again() {
    let mut catalog = on_demand(Level::ALERTS);
    catalog.apply(&warm(50)).unwrap();
    catalog.apply(&set_level(Level::ZONES)).unwrap();
    assert_eq!(scaling(&catalog), (None, SHARDS_ON_DEMAND, SHARDS_ON_DEMAND_MAX));
    catalog.apply(&warm(50)).unwrap();
    assert_eq!(scaling(&catalog), (Some(50), 50, SHARDS_ON_DEMAND_MAX));
}

#[test]
fn the_streams_own_limits_and_bounds_apply() {
    let mut catalog = on_demand(Level::ZONES);
    let limits = LimitOverrides { write_bytes_per_s: Some(4 * MIB), ..LimitOverrides::default() };
    settle(&mut catalog, patch_limits(1, limits));
    let bounds = Some(Bounds { min: 2, max: 16 });
    catalog.apply(&CatalogCommand::SetAutoscale(SetAutoscale { stream: ID, bounds })).unwrap();
    catalog.apply(&warm(50)).unwrap();
    assert_eq!(scaling(&catalog), (Some(13), 13, 16));
    catalog.apply(&warm(100)).unwrap();
    assert_eq!(scaling(&catalog), (Some(13), 16, 16));
}

#[test]
fn a_request_beyond_the_quota_changes_nothing() {
    let mut catalog = on_demand(Level::ZONES);
    let quota = Quota { streams: None, shards: Some(49) };
    catalog.apply(&CatalogCommand::SetQuota(SetQuota { namespace: String::new(), quota })).unwrap();
    let before = catalog.clone();
    assert!(catalog.apply(&warm(50)).is_err());
    assert_eq!(catalog, before);
    catalog.apply(&warm(49)).unwrap();
}

#[test]
fn provisioned_mode_ends_it_and_ignores_requests() {
    let mut catalog = on_demand(Level::ZONES);
    let bounds = Some(Bounds { min: 1, max: 1 });
    catalog.apply(&CatalogCommand::SetAutoscale(SetAutoscale { stream: ID, bounds })).unwrap();
    catalog.apply(&warm(50)).unwrap();
    settle(&mut catalog, set_mode(StreamMode::Provisioned));
    catalog.apply(&warm(50)).unwrap();
    settle(&mut catalog, set_mode(StreamMode::OnDemand));
    assert_eq!(scaling(&catalog), (None, SHARDS_ON_DEMAND, SHARDS_ON_DEMAND_MAX));
}
