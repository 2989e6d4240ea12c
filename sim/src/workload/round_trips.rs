//! Sends records round: into every shard through every node, and back through a subscription at the same node.

use std::sync::Arc;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_stream::IteratorKind;
use futures_util::future::join_all;

use super::node_client::{NodeClient, PutStyle, Subscription, put_call};
use super::records::Records;
use super::spec::{KeySpec, SizeSpec, StreamSpec};
use super::{ROUND_TRIPS, create};
use crate::checkers::availability::RoundTrips;
use crate::history::{Admin, AdminDone, ClientId, Ns, Outcome, Recorder, SequenceNumber, ShardFacts};

/// Longer than a node may fail to serve: the node has to end a hopeless call or subscription by itself.
const TIMEOUT: Duration = Duration::from_secs(10);

const PAUSE: Duration = Duration::from_millis(200);

/// More than a packet.
const RECORD_BYTES: usize = 2_000;

/// Works on a stream of its own until `until`.
pub async fn round_trips(recorder: &Recorder, endpoints: Vec<String>, shards: u32, until: Instant) -> RoundTrips {
    let client =
        |nth: usize| NodeClient::new(recorder, ClientId(ROUND_TRIPS.0 + ((nth as u32) << 16)), &endpoints, TIMEOUT);
    let spec = StreamSpec { name: "round-trips".into(), shards, retention_ms: 0, doomed: false, quiet_ms: 0 };
    let stream = recorder.intern(&spec.name);
    create(&client(0), 0, &spec, until).await;
    let Ok(AdminDone::Shards(listing)) = client(0).admin(0, Admin::ListShards { stream: stream.clone() }).await else {
        return RoundTrips::new();
    };
    let ways = listing.shards.iter().flat_map(|shard| (0..endpoints.len()).map(move |node| (node, shard)));
    let trips = ways.zip(1..).map(|((node, shard), nth)| {
        let way = Way { calls: client(nth), node, stream: stream.clone(), shard: shard.clone(), subscription: None };
        let name = (endpoints[node].clone(), shard.name.to_string());
        async move { (name, braid_env::task::spawn(way.repeat(until)).await.expect("a round trip does not panic")) }
    });
    join_all(trips).await.into_iter().collect()
}

/// One node and one shard.
struct Way {
    calls: NodeClient,
    node: usize,
    stream: Arc<str>,
    shard: ShardFacts,
    subscription: Option<Subscription>,
}

impl Way {
    /// Returns the moments at which a record came back.
    async fn repeat(mut self, until: Instant) -> Vec<Ns> {
        let recorder = self.calls.recorder.clone();
        let keys = KeySpec { count: 1, hot_percent: 0, explicit_percent: 0, shared: false };
        let sizes = SizeSpec { usual_bytes: 0, large_permille: 0, huge_permyriad: 0 };
        let mut records = Records::new(&recorder, self.calls.client, 0, keys, sizes);
        let mut moments = Vec::new();
        while Instant::now() < until {
            let (sent, data) =
                records.make(recorder.intern("round trip"), Some(self.shard.range.start()), RECORD_BYTES);
            let call = put_call(&self.stream, vec![sent], PutStyle::Single);
            let outcomes = self.calls.put(self.node, call, vec![data], PutStyle::Single).await;
            if let Outcome::Acked { number, .. } = outcomes[0]
                && self.receives(number).await
            {
                moments.push(recorder.now_ns());
            }
            time::sleep(PAUSE).await;
        }
        if let Some(subscription) = self.subscription {
            self.calls.unsubscribe(subscription);
        }
        moments
    }

    /// Whether the record arrives, through the earlier subscription or, once that has ended, through a new one.
    async fn receives(&mut self, number: SequenceNumber) -> bool {
        if self.awaits(number).await {
            return true;
        }
        let from = IteratorKind::AtSequence(number);
        self.subscription = self.calls.subscribe(self.node, &self.stream, &self.shard.name, from).await.ok();
        self.awaits(number).await
    }

    async fn awaits(&mut self, number: SequenceNumber) -> bool {
        while let Some(subscription) = &mut self.subscription {
            match self.calls.next_event(subscription, &self.shard.name, TIMEOUT).await {
                Some(page) if page.records.iter().any(|record| record.number == number) => return true,
                Some(_) => {}
                None => self.subscription = None,
            }
        }
        false
    }
}
