//! JSON logs across three zones: the bytes between them and on disk, and the speed over distant or narrow links.

mod boto3;
mod braid;
mod nats;
mod network;
mod speed;
mod traffic;

use std::path::{Path, PathBuf};

use self::braid::ZonedBraid;
use self::nats::ZonedNats;
use self::network::{Network, Zone};
use super::load::Publisher;
use super::results::Column;
use super::{Part, Plan};

pub use self::boto3::Boto3;
pub use self::speed::on_loopback;

/// How far a stream's records are spread.
#[derive(Clone, Copy)]
enum Width {
    /// Four shards, or one NATS stream.
    Narrow,
    /// 100 shards, or eight NATS streams.
    Wide,
}

/// Three servers whose traffic between zones passes the proxies of a [`Network`].
trait Deployment {
    type Publisher: Publisher;

    fn network(&self) -> &Network;

    /// Creates a stream. Returns the zone that leads it, or that leads its first shard.
    async fn create(&self, stream: &str, width: Width) -> Zone;

    /// A publisher in `zone`. Use it before the next client is made.
    async fn publisher(&self, stream: &str, width: Width, zone: Zone) -> Self::Publisher;

    /// Reads all `records` of a narrow stream from `zone`.
    async fn read(&self, stream: &str, records: usize, zone: Zone);

    /// For each server, the directory with its records.
    fn data_dirs(&self) -> Vec<PathBuf>;
}

pub(super) async fn measure_braid(program: &Path, settings: &str, plan: &Plan, column: &mut Column<'_>) {
    let braid = ZonedBraid::start(program, settings).await;
    let meter = traffic::Meter::calibrate(braid.network()).await;
    traffic::measure(&braid, &meter, column).await;
    traffic::measure_boto3(&braid, &plan.boto3, &meter, column).await;
    if plan.has(Part::Zones) {
        speed::measure(&braid, plan.duration, column).await;
    }
}

pub(super) async fn measure_nats(program: &Path, sync_interval: &str, plan: &Plan, column: &mut Column<'_>) {
    let nats = ZonedNats::start(program, sync_interval).await;
    let meter = traffic::Meter::calibrate(nats.network()).await;
    traffic::measure(&nats, &meter, column).await;
    if plan.has(Part::Zones) {
        speed::measure(&nats, plan.duration, column).await;
    }
}
