//! What the clients of a run do. Drawn from the seed, printed with it, and reduced by shrinking.
//!
//! Every client has its own seed. If a run leaves out one client, the others still make the same choices.

mod keyed;
mod limits;
mod small;

pub use keyed::{BookkeeperSpec, MigratorSpec};
pub use limits::{CrowdSpec, ShrunkLimits};
use serde::{Deserialize, Serialize};

use super::dice::Dice;
use crate::fault::Kind;
use crate::payload::BYTES_MIN;

/// The shortest retention of a stream, slightly longer than the minimum that the simulated clusters allow.
const RETENTION_MS_SHORT: u64 = 12_000;

/// All clients of a run. A spec without some of its elements is still valid.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WorkloadSpec {
    pub streams: Vec<StreamSpec>,
    pub writers: Vec<WriterSpec>,
    pub producers: Vec<ProducerSpec>,
    pub pollers: Vec<PollerSpec>,
    pub subscribers: Vec<SubscriberSpec>,
    pub consumers: Vec<ConsumerSpec>,
    pub admins: Vec<AdminSpec>,
    #[serde(default)]
    pub lessees: Vec<LesseeSpec>,
    #[serde(default)]
    pub importers: Vec<ImporterSpec>,
    #[serde(default)]
    pub members: Vec<MemberSpec>,
    #[serde(default)]
    pub keepers: Vec<KeeperSpec>,
    #[serde(default)]
    pub editors: Vec<EditorSpec>,
    #[serde(default)]
    pub movers: Vec<MoverSpec>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub migrators: Vec<MigratorSpec>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bookkeepers: Vec<BookkeeperSpec>,
    #[serde(default)]
    pub contenders: Vec<ContenderSpec>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub crowds: Vec<CrowdSpec>,
    #[serde(default, skip_serializing_if = "ShrunkLimits::is_empty")]
    pub limits: ShrunkLimits,
}

/// Moves shards between groups.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MoverSpec {
    pub client: ClientSpec,
    pub interval_ms: u64,
    /// The number of data groups that the cluster begins with.
    pub groups: u32,
    /// Percentage of steps that drain a node, cancel a drain, or rebalance.
    pub resize_percent: u32,
}

/// Appends on conditions, and as a fenced producer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ContenderSpec {
    pub client: ClientSpec,
    pub interval_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamSpec {
    pub name: String,
    pub shards: u32,
    /// 0 means the cluster's default.
    pub retention_ms: u64,
    /// Clients may delete the stream, and create it again, while others use it.
    pub doomed: bool,
    /// For this long nobody writes to the stream, so that readers find it empty.
    pub quiet_ms: u64,
}

/// Which nodes a client calls.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeChoice {
    /// The endpoint with this index, modulo their number.
    Fixed(u32),
    /// A random one for each call.
    Random,
}

/// What every client has.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClientSpec {
    pub id: u32,
    pub seed: u64,
    /// Index of a stream in the spec, modulo their number.
    pub stream: u32,
    pub nodes: NodeChoice,
    /// The deadline of one call.
    pub deadline_ms: u64,
    /// How often the client pauses for `pause_ms`, in percent of its steps.
    pub pause_percent: u32,
    pub pause_ms: u64,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeySpec {
    pub count: u32,
    /// Percentage of records with the first key.
    pub hot_percent: u32,
    /// Percentage of records with an explicit hash key.
    pub explicit_percent: u32,
    /// Whether the client uses the same keys as other clients with this flag.
    pub shared: bool,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SizeSpec {
    /// Most records have up to this many bytes of data.
    pub usual_bytes: u32,
    /// Records per thousand with about 30 KiB.
    pub large_permille: u32,
    /// Records per ten thousand with nearly 1 MiB.
    pub huge_permyriad: u32,
}

/// How fast a client sends records.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PaceSpec {
    pub records_per_s: u32,
    pub burst: Option<BurstSpec>,
}

/// Periods with a much higher rate.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BurstSpec {
    pub every_ms: u64,
    pub for_ms: u64,
    pub records_per_s: u32,
}

/// Raw PutRecord and PutRecords calls.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WriterSpec {
    pub client: ClientSpec,
    pub keys: KeySpec,
    pub sizes: SizeSpec,
    pub pace: PaceSpec,
    /// 1: PutRecord. Otherwise: PutRecords with 1 to this many records.
    pub batch_max: u32,
    pub keep_order: bool,
    /// Number of parallel calls.
    pub lanes: u32,
    pub retry_refused: bool,
    /// At-least-once delivery: records with unknown outcomes are sent again.
    pub retry_unknown: bool,
}

/// The library's producer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProducerSpec {
    pub client: ClientSpec,
    pub keys: KeySpec,
    pub sizes: SizeSpec,
    pub pace: PaceSpec,
    pub linger_ms: u64,
    pub batch_max: u32,
    pub delivery_ms: u64,
    pub retry_unknown: bool,
    /// After this many records, the client creates a new client object and producer.
    pub renew_after: u32,
    /// Whether the producer numbers its records, so that it can repeat unknown ones.
    #[serde(default)]
    pub exactly_once: bool,
}

/// Copies a source into its stream, exactly once, with many restarts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ImporterSpec {
    pub client: ClientSpec,
    pub keys: KeySpec,
    pub sizes: SizeSpec,
    pub pace: PaceSpec,
    pub linger_ms: u64,
    pub batch_max: u32,
    pub delivery_ms: u64,
    /// A run ends after at most this many new records.
    pub restart_after: u32,
}

/// A member of its stream's consumer group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberSpec {
    pub client: ClientSpec,
    pub session_ms: u64,
    pub poll_max: u32,
    /// The member leaves, or dies, after at most this time, and comes back.
    pub keep_ms: u64,
    #[serde(default)]
    pub role: MemberRole,
}

/// What a member does. Each role has its own consumer group.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum MemberRole {
    #[default]
    Consumer,
    /// Transforms its stream into another one.
    Transformer,
    /// Holds leases, and commits with metadata.
    Committer,
}

/// Keeps a stream of its own for one producer after the other.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeeperSpec {
    pub client: ClientSpec,
    pub interval_ms: u64,
    /// How much is done before the next producer.
    pub steps: u32,
}

/// GetShardIterator and GetRecords.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PollerSpec {
    pub client: ClientSpec,
    pub limit_max: u32,
    pub interval_ms: u64,
    /// Maximum number of pages in one chain.
    pub pages_max: u32,
    pub habit: Habit,
}

/// Where a poller begins to read.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Habit {
    /// Anywhere.
    Any,
    /// At the beginning, again and again. This exceeds the read limit.
    Horizon,
    /// At the end, again and again. So a new leader is asked for the shard's end as soon as it leads.
    Latest,
}

/// SubscribeToShard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SubscriberSpec {
    pub client: ClientSpec,
    /// The client ends a subscription after this time at the latest.
    pub keep_ms: u64,
}

/// The library's consumer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConsumerSpec {
    pub client: ClientSpec,
    pub subscribe: bool,
    pub latest: bool,
    pub poll_max: u32,
    pub poll_interval_ms: u64,
    pub keep_ms: u64,
}

/// Describes and lists streams, moves leaderships, and creates and deletes streams.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AdminSpec {
    pub client: ClientSpec,
    pub interval_ms: u64,
    /// Percentage of steps that move a leadership.
    pub transfer_percent: u32,
    /// Percentage of steps that create, use and delete a small stream.
    pub churn_percent: u32,
    /// Percentage of steps that delete a doomed stream or create it again.
    pub doom_percent: u32,
    /// Percentage of steps that change a stream's retention.
    pub update_percent: u32,
    /// Percentage of steps that split or merge shards.
    pub reshard_percent: u32,
    /// Percentage of steps that drain a node, cancel a drain, or rebalance replicas.
    pub move_percent: u32,
    /// Whether the client encrypts streams, and does nothing else.
    pub encrypts: bool,
}

/// Changes a resource while others do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EditorSpec {
    /// It changes a stream's schema instead.
    #[serde(default)]
    pub edits_schema: bool,
    /// The resource is a delivery, and each update resets it.
    #[serde(default)]
    pub resets: bool,
    pub client: ClientSpec,
    pub interval_ms: u64,
}

/// Takes a lease in a table from the others.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LesseeSpec {
    pub client: ClientSpec,
    pub interval_ms: u64,
    /// Whether it also uses up the devices' budget of tables.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hoards: bool,
    /// Whether the lease is in the devices' table, which has its own tokens. The same for all lessees, and then none hoards.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub as_gateway: bool,
}

impl WorkloadSpec {
    /// The load for measuring speed: about fifty writes a second, one poll a second, and a consumer that subscribes.
    pub fn reference(seed: u64) -> WorkloadSpec {
        let mut dice = Dice::of(seed);
        let name = "stream-0".to_owned();
        let streams = vec![StreamSpec { name, shards: 16, retention_ms: 60_000, doomed: false, quiet_ms: 0 }];
        let mut spec = WorkloadSpec { streams, ..WorkloadSpec::default() };
        let client = |dice: &mut Dice, id| ClientSpec { deadline_ms: 3_000, pause_percent: 0, ..draw_client(dice, id) };
        let sizes = SizeSpec { usual_bytes: 1_000, large_permille: 5, huge_permyriad: 0 };
        for id in 0..4 {
            let it = client(&mut dice, id);
            let pace = PaceSpec { records_per_s: 10, burst: None };
            spec.writers.push(WriterSpec { sizes, pace, batch_max: 1, lanes: 1, ..draw_writer(&mut dice, it) });
        }
        let it = client(&mut dice, 4);
        let pace = PaceSpec { records_per_s: 10, burst: None };
        spec.producers.push(ProducerSpec { sizes, pace, ..draw_producer(&mut dice, it) });
        let it = client(&mut dice, 5);
        spec.pollers.push(PollerSpec { interval_ms: 1_000, habit: Habit::Any, ..draw_poller(&mut dice, it) });
        let it = client(&mut dice, 6);
        spec.consumers.push(ConsumerSpec { subscribe: true, latest: false, ..draw_consumer(&mut dice, it) });
        spec
    }

    /// Adds or changes clients so that they do what a fault of this kind waits for.
    pub fn suit(&mut self, kind: Kind, seed: u64) {
        let mut dice = Dice::of(seed);
        let id = self.next_id();
        let client = ClientSpec { nodes: NodeChoice::Random, deadline_ms: 1_000, ..draw_client(&mut dice, id) };
        let idle = idle_admin(client, dice.between(200, 800));
        match kind {
            Kind::StreamUnheard => self.admins.push(AdminSpec { churn_percent: 100, ..idle }),
            Kind::ControllerStalls => {
                for stream in &mut self.streams {
                    stream.retention_ms = RETENTION_MS_SHORT;
                }
                let interval_ms = idle.interval_ms / 3;
                self.admins.push(AdminSpec { interval_ms, reshard_percent: 100, ..idle });
            }
            Kind::SuccessorUnheard => self.admins.push(AdminSpec { update_percent: 100, ..idle }),
            Kind::ReshardUnheard => {
                self.admins.push(AdminSpec { reshard_percent: 100, ..idle });
                for nth in 1..=2 {
                    let client = draw_client(&mut dice, id + nth);
                    self.consumers.push(ConsumerSpec { latest: false, ..draw_consumer(&mut dice, client) });
                }
            }
            Kind::MoveReturned | Kind::MoveUnheard | Kind::ArrivalUnheard => {
                let interval_ms = idle.interval_ms / 2;
                self.admins.push(AdminSpec { interval_ms, move_percent: 100, ..idle });
            }
            _ => {}
        }
    }

    /// An id that no client has.
    fn next_id(&self) -> u32 {
        self.clients().map(|it| it.id + 1).max().unwrap_or(0)
    }

    /// Every client of the spec.
    pub fn clients(&self) -> impl Iterator<Item = &ClientSpec> {
        let writers = self.writers.iter().map(|it| &it.client);
        let producers = self.producers.iter().map(|it| &it.client);
        let pollers = self.pollers.iter().map(|it| &it.client);
        let subscribers = self.subscribers.iter().map(|it| &it.client);
        let consumers = self.consumers.iter().map(|it| &it.client);
        let admins = self.admins.iter().map(|it| &it.client);
        let own = self.lessees.iter().map(|it| &it.client).chain(self.importers.iter().map(|it| &it.client));
        let own = own.chain(self.members.iter().map(|it| &it.client)).chain(self.keepers.iter().map(|it| &it.client));
        let own = own.chain(self.editors.iter().map(|editor| &editor.client));
        let own = own.chain(self.movers.iter().map(|mover| &mover.client));
        let own = own.chain(self.migrators.iter().map(|migrator| &migrator.client));
        let own = own.chain(self.bookkeepers.iter().map(|keeper| &keeper.client));
        let own = own.chain(self.contenders.iter().map(|contender| &contender.client));
        let own = own.chain(self.crowds.iter().map(|crowd| &crowd.client));
        writers.chain(producers).chain(pollers).chain(subscribers).chain(consumers).chain(admins).chain(own)
    }

    /// Removes clients by their place in [`clients`](Self::clients).
    pub fn drop_clients(&mut self, gone: &[usize]) {
        let mut places = 0..;
        let mut kept = || !gone.contains(&places.next().expect("endless"));
        self.writers.retain(|_| kept());
        self.producers.retain(|_| kept());
        self.pollers.retain(|_| kept());
        self.subscribers.retain(|_| kept());
        self.consumers.retain(|_| kept());
        self.admins.retain(|_| kept());
        self.lessees.retain(|_| kept());
        self.importers.retain(|_| kept());
        self.members.retain(|_| kept());
        self.keepers.retain(|_| kept());
        self.editors.retain(|_| kept());
        self.movers.retain(|_| kept());
        self.migrators.retain(|_| kept());
        self.bookkeepers.retain(|_| kept());
        self.contenders.retain(|_| kept());
        self.crowds.retain(|_| kept());
    }

    /// Adds the clients that make shards change hands.
    pub fn add_hand_overs(&mut self, seed: u64, groups: u32) {
        let mut dice = Dice::of(seed);
        let client =
            |dice: &mut Dice, id| ClientSpec { nodes: NodeChoice::Random, deadline_ms: 3_000, ..draw_client(dice, id) };
        if dice.percent(85) {
            let (interval_ms, resize_percent) = (*dice.one_of(&[50, 200, 500, 2_000]), *dice.one_of(&[0, 0, 5, 30]));
            self.movers.push(MoverSpec {
                client: client(&mut dice, self.next_id()),
                interval_ms,
                groups,
                resize_percent,
            });
        }
        if dice.percent(70) {
            let interval_ms = dice.between(30, 200);
            self.contenders.push(ContenderSpec { client: client(&mut dice, self.next_id()), interval_ms });
        }
    }

    /// The workload of a run in a swarm. Each seed has other kinds of clients with other settings.
    pub fn draw(seed: u64) -> WorkloadSpec {
        let mut dice = Dice::of(seed);
        let streams = draw_streams(&mut dice);
        let mut spec = WorkloadSpec { streams, ..WorkloadSpec::default() };
        let mut ids = 0..;
        let mut client = |dice: &mut Dice| draw_client(dice, ids.next().expect("endless"));
        if dice.percent(10) {
            let it = client(&mut dice);
            let stream = it.stream;
            spec.writers.push(draw_flood(&mut dice, it));
            let it = client(&mut dice);
            if dice.percent(50) {
                let (interval_ms, transfer_percent) = (dice.between(100, 1_000), 100);
                spec.admins.push(AdminSpec { interval_ms, transfer_percent, ..draw_admin(&mut dice, it) });
            } else {
                // Readers can exceed a shard's read limit only if it has enough records.
                let it = ClientSpec { stream, ..it };
                spec.pollers.push(draw_poller_of(&mut dice, it, Habit::Horizon));
            }
        }
        for _ in 0..dice.between(1, 6) {
            match dice.percent(60) {
                true => {
                    let it = client(&mut dice);
                    spec.writers.push(draw_writer(&mut dice, it));
                }
                false => {
                    let it = client(&mut dice);
                    spec.producers.push(draw_producer(&mut dice, it));
                }
            }
        }
        for _ in 0..dice.between(0, 3) {
            let it = client(&mut dice);
            spec.pollers.push(draw_poller(&mut dice, it));
        }
        for _ in 0..dice.between(0, 2) {
            let it = client(&mut dice);
            let keep_ms = dice.between(500, 60_000);
            spec.subscribers.push(SubscriberSpec { client: it, keep_ms });
        }
        for _ in 0..dice.between(0, 2) {
            let it = client(&mut dice);
            spec.consumers.push(draw_consumer(&mut dice, it));
        }
        if spec.admins.is_empty() && dice.percent(70) {
            let it = client(&mut dice);
            spec.admins.push(draw_admin(&mut dice, it));
        }
        spec.draw_more(seed);
        spec.draw_editors(seed);
        spec
    }

    /// With dice of their own, so that the seed's other clients stay as they were.
    fn draw_editors(&mut self, seed: u64) {
        let mut dice = Dice::of(seed.rotate_left(32));
        let edits_schema = !dice.percent(12);
        if !edits_schema || dice.percent(8) {
            let (interval_ms, id) = (dice.between(50, 1_000), self.next_id());
            let resets = interval_ms % 2 == 0;
            self.editors = (0..3)
                .map(|nth| EditorSpec { client: draw_client(&mut dice, id + nth), interval_ms, edits_schema, resets })
                .collect();
        }
    }

    /// Clients that came later. They have their own dice: all other clients of the seed stay as they were.
    fn draw_more(&mut self, seed: u64) {
        let mut dice = Dice::of(!seed);
        if dice.percent(20) {
            let it = draw_client(&mut dice, self.next_id());
            let interval_ms = dice.between(500, 8_000);
            self.admins.push(AdminSpec { interval_ms, encrypts: true, ..draw_admin(&mut dice, it) });
        }
        if dice.percent(30) {
            let (interval_ms, id) = (dice.between(50, 2_000), self.next_id());
            let as_gateway = interval_ms.is_multiple_of(3);
            let lessee = |nth| {
                let client = draw_client(&mut dice, id + nth);
                let hoards = nth == 0 && !as_gateway && client.seed.is_multiple_of(4);
                LesseeSpec { client, interval_ms, hoards, as_gateway }
            };
            self.lessees = (0..3).map(lessee).collect();
        }
        for _ in 0..*dice.one_of(&[0, 0, 1, 2]) {
            let it = draw_client(&mut dice, self.next_id());
            self.importers.push(draw_importer(&mut dice, it));
        }
        if dice.percent(40) {
            let (session_ms, stream) = (*dice.one_of(&[5_000, 15_000]), dice.between(0, 11) as u32);
            for _ in 0..dice.between(1, 4) {
                let it = draw_client(&mut dice, self.next_id());
                self.members.push(draw_member(&mut dice, it, stream, session_ms));
            }
        }
        if dice.percent(25) {
            let it = draw_client(&mut dice, self.next_id());
            let client = ClientSpec { nodes: NodeChoice::Random, deadline_ms: it.deadline_ms.max(1_000), ..it };
            self.keepers.push(KeeperSpec {
                client,
                interval_ms: dice.between(20, 500),
                steps: dice.between(3, 60) as u32,
            });
        }
        if dice.percent(25) {
            let (session_ms, stream) = (5_000, dice.between(0, 11) as u32);
            for _ in 0..dice.between(1, 3) {
                let it = draw_client(&mut dice, self.next_id());
                self.members.push(MemberSpec {
                    role: MemberRole::Transformer,
                    ..draw_member(&mut dice, it, stream, session_ms)
                });
            }
        }
        if dice.percent(15) {
            let stream = dice.between(0, 11) as u32;
            for _ in 0..dice.between(1, 3) {
                let client = draw_client(&mut dice, self.next_id());
                self.members
                    .push(MemberSpec { role: MemberRole::Committer, ..draw_member(&mut dice, client, stream, 5_000) });
            }
        }
    }
}

fn draw_streams(dice: &mut Dice) -> Vec<StreamSpec> {
    let doomed = dice.percent(30);
    let count = *dice.one_of(&[1, 1, 2, 2, 3, 4]);
    (0..count)
        .map(|nth| StreamSpec {
            name: format!("stream-{nth}"),
            shards: *dice.one_of(&[1, 1, 2, 3, 4, 8]),
            retention_ms: *dice.one_of(&[0, 0, 0, RETENTION_MS_SHORT, 25_000, 60_000]),
            doomed: doomed && nth > 0,
            quiet_ms: if dice.percent(20) { dice.between(3_000, 25_000) } else { 0 },
        })
        .collect()
}

fn draw_client(dice: &mut Dice, id: u32) -> ClientSpec {
    ClientSpec {
        id,
        seed: dice.u64(),
        stream: dice.between(0, 11) as u32,
        nodes: match dice.percent(50) {
            true => NodeChoice::Random,
            false => NodeChoice::Fixed(dice.between(0, 59) as u32),
        },
        deadline_ms: *dice.one_of(&[300, 1_000, 3_000, 10_000]),
        pause_percent: *dice.one_of(&[0, 0, 1, 5]),
        pause_ms: dice.between(100, 20_000),
    }
}

fn draw_keys(dice: &mut Dice) -> KeySpec {
    KeySpec {
        count: *dice.one_of(&[1, 3, 10, 100, 10_000]),
        hot_percent: *dice.one_of(&[0, 0, 50, 90]),
        explicit_percent: *dice.one_of(&[0, 0, 10, 100]),
        shared: dice.percent(30),
    }
}

fn draw_sizes(dice: &mut Dice) -> SizeSpec {
    SizeSpec {
        usual_bytes: dice.between(50, 1_000) as u32,
        large_permille: *dice.one_of(&[0, 0, 5, 50]),
        huge_permyriad: *dice.one_of(&[0, 0, 0, 5]),
    }
}

fn draw_pace(dice: &mut Dice) -> PaceSpec {
    let burst = dice.percent(30).then(|| BurstSpec {
        every_ms: dice.between(5_000, 60_000),
        for_ms: dice.between(200, 2_000),
        records_per_s: *dice.one_of(&[500, 1_500, 4_000]),
    });
    PaceSpec { records_per_s: *dice.one_of(&[1, 3, 10, 20, 50]), burst }
}

fn draw_writer(dice: &mut Dice, client: ClientSpec) -> WriterSpec {
    WriterSpec {
        client,
        keys: draw_keys(dice),
        sizes: draw_sizes(dice),
        pace: draw_pace(dice),
        batch_max: *dice.one_of(&[1, 1, 5, 50, 500]),
        keep_order: dice.percent(30),
        lanes: *dice.one_of(&[1, 1, 2, 4]),
        retry_refused: dice.percent(50),
        retry_unknown: dice.percent(20),
    }
}

fn draw_producer(dice: &mut Dice, client: ClientSpec) -> ProducerSpec {
    // Not from the dice: all other choices of the seed stay as they are.
    let exactly_once = client.seed % 10 < 4;
    ProducerSpec {
        exactly_once,
        client,
        keys: draw_keys(dice),
        sizes: draw_sizes(dice),
        pace: draw_pace(dice),
        linger_ms: *dice.one_of(&[0, 2, 20]),
        batch_max: *dice.one_of(&[1, 20, 500]),
        delivery_ms: *dice.one_of(&[1_000, 5_000, 15_000]),
        retry_unknown: dice.percent(20) & !exactly_once,
        renew_after: *dice.one_of(&[20, 200, 100_000]),
    }
}

fn draw_importer(dice: &mut Dice, client: ClientSpec) -> ImporterSpec {
    ImporterSpec {
        client,
        keys: KeySpec { shared: false, ..draw_keys(dice) },
        sizes: SizeSpec { huge_permyriad: 0, ..draw_sizes(dice) },
        pace: draw_pace(dice),
        linger_ms: *dice.one_of(&[0, 2, 20]),
        batch_max: *dice.one_of(&[1, 20, 500]),
        delivery_ms: *dice.one_of(&[1_000, 5_000, 15_000]),
        restart_after: *dice.one_of(&[5, 50, 500]),
    }
}

fn draw_member(dice: &mut Dice, client: ClientSpec, stream: u32, session_ms: u64) -> MemberSpec {
    let client = ClientSpec { stream, deadline_ms: client.deadline_ms.max(1_000), ..client };
    let (poll_max, keep_ms) = (*dice.one_of(&[3, 100, 10_000]), dice.between(2_000, 60_000));
    MemberSpec { client, session_ms, poll_max, keep_ms, role: MemberRole::Consumer }
}

/// A load above the limit of one shard, by records or by bytes, for as long as the simulation's cost allows.
fn draw_flood(dice: &mut Dice, client: ClientSpec) -> WriterSpec {
    let by_bytes = dice.percent(40);
    let (usual_bytes, large_permille, records_per_s) = if by_bytes { (200, 500, 150) } else { (60, 0, 2_000) };
    let burst = BurstSpec { every_ms: 15_000, for_ms: dice.between(4_000, 12_000), records_per_s };
    WriterSpec {
        client: ClientSpec { deadline_ms: 1_000, pause_percent: 0, ..client },
        keys: KeySpec { count: 1, hot_percent: 0, explicit_percent: 0, shared: false },
        sizes: SizeSpec { usual_bytes, large_permille, huge_permyriad: 0 },
        pace: PaceSpec { records_per_s: 5, burst: Some(burst) },
        batch_max: if by_bytes { 10 } else { 100 },
        keep_order: dice.percent(40),
        lanes: 2,
        retry_refused: false,
        retry_unknown: false,
    }
}

fn draw_poller(dice: &mut Dice, client: ClientSpec) -> PollerSpec {
    let habit = *dice.one_of(&[Habit::Any, Habit::Any, Habit::Any, Habit::Horizon, Habit::Latest]);
    draw_poller_of(dice, client, habit)
}

fn draw_poller_of(dice: &mut Dice, client: ClientSpec, habit: Habit) -> PollerSpec {
    PollerSpec {
        client,
        limit_max: match habit {
            Habit::Any => *dice.one_of(&[1, 7, 100, 10_000]),
            _ => 10_000,
        },
        interval_ms: match habit {
            Habit::Any => *dice.one_of(&[50, 250, 1_000]),
            Habit::Horizon => 50,
            Habit::Latest => *dice.one_of(&[10, 30, 100]),
        },
        pages_max: match habit {
            Habit::Any => *dice.one_of(&[3, 20, 200]),
            _ => 1,
        },
        habit,
    }
}

fn draw_consumer(dice: &mut Dice, client: ClientSpec) -> ConsumerSpec {
    ConsumerSpec {
        client,
        subscribe: dice.percent(60),
        latest: dice.percent(30),
        poll_max: *dice.one_of(&[3, 100, 10_000]),
        poll_interval_ms: *dice.one_of(&[100, 250, 1_000]),
        keep_ms: dice.between(1_000, 120_000),
    }
}

/// An admin that only describes and lists.
fn idle_admin(client: ClientSpec, interval_ms: u64) -> AdminSpec {
    AdminSpec {
        client,
        interval_ms,
        transfer_percent: 0,
        churn_percent: 0,
        doom_percent: 0,
        update_percent: 0,
        reshard_percent: 0,
        move_percent: 0,
        encrypts: false,
    }
}

fn draw_admin(dice: &mut Dice, client: ClientSpec) -> AdminSpec {
    AdminSpec {
        client,
        interval_ms: dice.between(300, 5_000),
        transfer_percent: *dice.one_of(&[0, 10, 30]),
        churn_percent: *dice.one_of(&[0, 10, 30]),
        doom_percent: *dice.one_of(&[5, 20, 40]),
        update_percent: *dice.one_of(&[0, 0, 10, 20]),
        reshard_percent: *dice.one_of(&[0, 20, 60]),
        move_percent: *dice.one_of(&[0, 0, 20, 60]),
        encrypts: false,
    }
}

impl SizeSpec {
    /// Draws the next record's number of data bytes.
    pub fn next(&self, dice: &mut Dice) -> usize {
        let bytes = if dice.between(1, 10_000) <= u64::from(self.huge_permyriad) {
            // Together with the longest key, this still fits into the limit of 1 MiB.
            dice.between(900 << 10, (1 << 20) - 1_100)
        } else if dice.between(1, 1_000) <= u64::from(self.large_permille) {
            dice.between(25 << 10, 35 << 10)
        } else {
            dice.between(BYTES_MIN as u64, u64::from(self.usual_bytes).max(BYTES_MIN as u64))
        };
        bytes as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spec_survives_its_own_text_and_is_the_seeds() {
        for seed in 0..200 {
            let spec = WorkloadSpec::draw(seed);
            assert_eq!(spec, WorkloadSpec::draw(seed));
            let text = serde_json::to_string(&spec).unwrap();
            assert_eq!(serde_json::from_str::<WorkloadSpec>(&text).unwrap(), spec);
            assert!((1..=4).contains(&spec.streams.len()));
            // A flood adds one more writer.
            assert!((1..=7).contains(&(spec.writers.len() + spec.producers.len())));
        }
    }

    #[test]
    fn every_kind_of_client_is_drawn_sooner_or_later() {
        let specs: Vec<_> = (0..100).map(WorkloadSpec::draw).collect();
        assert!(specs.iter().any(|it| !it.writers.is_empty() && it.producers.is_empty()));
        assert!(specs.iter().any(|it| !it.producers.is_empty()));
        assert!(specs.iter().any(|it| !it.subscribers.is_empty()));
        assert!(specs.iter().any(|it| !it.consumers.is_empty()));
        assert!(specs.iter().any(|it| it.writers.iter().any(|w| w.pace.burst.is_some())));
        assert!(specs.iter().any(|it| it.streams.iter().any(|s| s.doomed)));
    }

    #[test]
    fn each_client_can_be_left_out() {
        for seed in 0..50 {
            let spec = WorkloadSpec::draw(seed);
            let ids: Vec<_> = spec.clients().map(|it| it.id).collect();
            for gone in 0..ids.len() {
                let mut rest = spec.clone();
                rest.drop_clients(&[gone]);
                let left = [&ids[..gone], &ids[gone + 1..]].concat();
                assert_eq!(rest.clients().map(|it| it.id).collect::<Vec<_>>(), left);
            }
        }
    }
}
