//! The bus: the stream that carries messages to subscribers, and queues them (ADR 36).
//!
//! ```text
//!  control shard   claims of client ids, and routes       every gateway reads it
//!  lanes           messages for connected clients         each gateway reads its own
//!  backlogs        messages for clients that are away     a session reads its own when it resumes
//! ```
//! In [`Layout::Single`], one shard is all of these, and has every message.

pub mod dispatch;
pub mod pages;
pub mod queue;
pub mod routes;

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use braid_client::{Ack, Client, Error, ErrorKind, Fetched, Position, PutRecord, Reason, SequenceNumber, Shard};
use braid_devices::now_s;
use braid_devices::registry::{BUS, BUS_SHARDS, GatewayReport, Registry};
use braid_devices::table::{Document, Layout, TableError, Write};
use braid_env::random;
use futures_util::TryFutureExt;
use serde::{Deserialize, Serialize};

use crate::Fatal;
use crate::message::Frame;
use crate::producers::Producers;
use crate::refusal::Refusal;

/// Positions among the open shards, in the order of their hash keys.
const CONTROL: usize = 0;
const LANES: Range<usize> = 1..32;
/// For sessions that subscribe to many devices, so that a device's session need not read their messages.
const BROAD_BACKLOGS: Range<usize> = 32..48;
const BACKLOGS: Range<usize> = 48..BUS_SHARDS as usize;

const PAGE_BYTES: u64 = 512 << 10;
/// Gateways of the release 0c94f23 grant no more.
const SINGLE_EXPIRY_MAX_S: u32 = 3_600;
/// By then, the gateway's report names its lane.
const LANE_RESERVED_S: u64 = 60;

pub struct Bus {
    client: Client,
    producers: Producers,
    reader: String,
    /// By their indexes, closed ones too.
    shards: HashMap<u32, Shard>,
    open: Vec<Shard>,
    /// This gateway's.
    pub lane: usize,
    /// A session lasts at most as long as the bus keeps its messages.
    pub expiry_max_s: u32,
}

impl Bus {
    pub async fn open(registry: &Registry, layout: Layout, reader: &str) -> Result<Bus, Fatal> {
        let client = registry.client.clone();
        if client.list_shards(BUS).await.is_err_and(|error| error.reason() == Some(Reason::StreamNotFound)) {
            registry.create_bus_for(layout).await?;
        }
        let (stream, shards) = (client.wait_active(BUS).await?, client.list_shards(BUS).await?);
        let mut open = Vec::from_iter(shards.iter().filter(|shard| shard.is_open()).cloned());
        open.sort_by_key(|shard| shard.keys.start());
        let (lane, expiry_max_s) = match layout {
            Layout::Single if shards.len() == 1 => (CONTROL, SINGLE_EXPIRY_MAX_S),
            Layout::Partitioned if open.len() == BUS_SHARDS as usize => {
                (choose_lane(registry).await?, stream.retention.as_secs() as u32)
            }
            Layout::Single => {
                return Err(
                    format!("the stream {BUS} must have one shard: delete it, and a gateway makes it again").into()
                );
            }
            _ => return Err(format!("the shards of the stream {BUS} were changed: run `braid thing migrate`").into()),
        };
        let shards = shards.into_iter().map(|shard| (shard.starting_number.shard_index, shard)).collect();
        Ok(Bus {
            producers: Producers::new(client.clone()),
            client,
            reader: reader.into(),
            shards,
            open,
            lane,
            expiry_max_s,
        })
    }

    pub fn is_sharded(&self) -> bool {
        self.open.len() > 1
    }

    pub fn is_open(&self, in_shard: SequenceNumber) -> bool {
        self.shard(in_shard).is_some_and(Shard::is_open)
    }

    fn shard(&self, number: SequenceNumber) -> Option<&Shard> {
        self.shards.get(&number.shard_index).filter(|shard| is_same_shard(shard.starting_number, number))
    }

    /// Where this gateway's lane begins.
    pub fn lane_start(&self) -> SequenceNumber {
        self.open[self.lane].starting_number
    }

    /// Where the backlog for a session with these filters begins. Only for a sharded bus.
    pub fn backlog_start<'a>(&self, session: u64, mut filters: impl Iterator<Item = &'a String>) -> SequenceNumber {
        let is_broad = |filter: &String| {
            filter == "#"
                || braid_devices::topic::is_shared(filter)
                || matches!(filter.split('/').nth(1), Some("+" | "#"))
        };
        let backlogs = if filters.any(is_broad) { BROAD_BACKLOGS } else { BACKLOGS };
        self.open[backlogs.start + (session % backlogs.len() as u64) as usize].starting_number
    }

    /// The records after this one. There are none if its shard is gone.
    pub async fn read(&self, after: SequenceNumber) -> Result<Fetched, Error> {
        let page = self.fetch(after, Position::AfterSequence(after), PAGE_BYTES).await?;
        count_bytes("read", page.records.iter().map(|record| record.data.len()).sum());
        Ok(page)
    }

    /// The last record of this one's shard.
    pub async fn tip(&self, known: SequenceNumber) -> Result<SequenceNumber, Refusal> {
        let page = self.fetch(known, Position::Latest, 0).await.map_err(unavailable)?;
        Ok(page.continuation.map_or(known, |tip| tip.max(known)))
    }

    async fn fetch(&self, in_shard: SequenceNumber, from: Position, bytes: u64) -> Result<Fetched, Error> {
        let Some(shard) = self.shard(in_shard) else { return Ok(Fetched::default()) };
        match Box::pin(self.client.fetch(BUS, shard, from, bytes, &self.reader)).await {
            // In a backup, a shard may end before a session's position.
            Err(error) if error.kind() == ErrorKind::InvalidArgument && !shard.is_open() => Ok(Fetched::default()),
            fetched => fetched,
        }
    }

    /// Appends to the control shard.
    pub async fn broadcast(
        &self,
        frame: &Frame,
    ) -> Result<impl Future<Output = Result<Ack, Refusal>> + use<>, Refusal> {
        self.append(self.open[CONTROL].starting_number.shard_index, frame).await
    }

    /// Keeps the order of calls. The second future waits until two zones have the record.
    pub async fn append(
        &self,
        shard: u32,
        frame: &Frame,
    ) -> Result<impl Future<Output = Result<Ack, Refusal>> + use<>, Refusal> {
        // A route may name a shard of a bus that was deleted. Nobody looks for its messages.
        let shard = self.shards.get(&shard).or(self.open.last()).expect("a stream has a shard");
        let record = PutRecord::new("bus", frame.encode()).explicit_hash_key(shard.keys.start());
        count_bytes("written", record.data().len());
        Ok(self.producers.append(BUS, record).await.map_err(unavailable)?.map_err(unavailable))
    }
}

pub fn is_same_shard(a: SequenceNumber, b: SequenceNumber) -> bool {
    (a.created_s, a.shard_index) == (b.created_s, b.shard_index)
}

/// No error action stands in for the bus.
fn unavailable(error: impl ToString) -> Refusal {
    Refusal::Unavailable(error.to_string())
}

fn count_bytes(direction: &'static str, bytes: usize) {
    metrics::counter!("braid_gateway_bus_bytes_total", "direction" => direction).increment(bytes as u64);
}

/// Keeps gateways that start together from choosing one lane.
#[derive(Serialize, Deserialize)]
struct Reservation {
    expires_s: u64,
}

impl Document for Reservation {
    const KIND: &'static str = "lane";

    fn expires_s(&self) -> Option<u64> {
        Some(self.expires_s)
    }
}

/// Gateways that share a lane read each other's messages, and skip them.
async fn choose_lane(registry: &Registry) -> Result<usize, TableError> {
    let taken =
        BTreeSet::from_iter(registry.list::<GatewayReport>().await?.iter().filter_map(|report| report.document.lane));
    for lane in LANES.filter(|lane| !taken.contains(lane)) {
        let reserve = Write::put(&lane.to_string(), &Reservation { expires_s: now_s() + LANE_RESERVED_S });
        match registry.table.write([reserve.if_still(None)]).await {
            Err(TableError::Conflict | TableError::Refused(_)) => {}
            reserved => return reserved.map(|()| lane),
        }
    }
    Ok(LANES.start + random::below(LANES.len() as u64) as usize)
}
