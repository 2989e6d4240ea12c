//! A table: what is wrong, and what the doctor must say about it.

use std::collections::BTreeSet;

use Urgency::{Note, Now, Soon};
use braid_client::{FailedCheck, HealthCheck, LinkFault, ReplicaRemedy};

use super::super::facts::{Group, Member};
use super::*;

const GIB: u64 = 1 << 30;

/// Three nodes in three zones. Each has a replica of the catalog and of groups 1 to 3, and leads one of these.
fn well() -> Facts {
    let groups: BTreeSet<GroupId> = (0..4).map(GroupId).collect();
    let ids = [1, 2, 3].map(NodeId);
    let member = |id: &NodeId| (*id, Member { votes: true, lag: 0, silent_for: None });
    let group = |id: &GroupId| {
        let leader = ids[id.0 as usize % ids.len()];
        (*id, Group { leader: Some(leader), members: ids.iter().map(member).collect() })
    };
    Facts {
        nodes: ids.into_iter().zip(["a", "b", "c"]).map(|(id, zone)| (id, node(id, zone, &groups))).collect(),
        groups: groups.iter().map(group).collect(),
        answered_by: NodeId(1),
        moving: Vec::new(),
        stuck: None,
        level: Some(2),
        unused_id: NodeId(4),
    }
}

fn node(id: NodeId, zone: &str, groups: &BTreeSet<GroupId>) -> Node {
    let settings = [("heartbeat_ms", "250"), ("kinesis_region", "us-east-1"), ("from_a_newer_version", "7")];
    Node {
        zone: zone.into(),
        client_address: format!("node-{id}:7070"),
        peer_address: format!("node-{id}:7071"),
        draining: false,
        groups: groups.clone(),
        answers_peers: true,
        report: Some(Report {
            version: "1.0".into(),
            level: 2,
            running: groups.iter().map(|group| (*group, None)).collect(),
            failed: BTreeMap::new(),
            disk: Some(Disk {
                free_bytes: 100 * GIB,
                used_bytes: 60 * GIB,
                data_dir_bytes: Some(50 * GIB),
                reserve_bytes: GIB,
                full_in: None,
            }),
            disk_stalled_for: None,
            data_dir: "/data".into(),
            flush_times: Some(Duration::from_millis(1)..=Duration::from_millis(5)),
            clock: Clock { settled: true, ahead_ms: -20, deletes_late_by: Duration::ZERO },
            settings: settings.map(|(name, value)| (name.into(), value.into())).into(),
            certificate_valid: Some(Duration::from_secs(31 * 86_400)),
            peer_port_open: false,
            client_port_open: false,
            missing_cluster_key: None,
            inconsistencies: Vec::new(),
            faulty_links: BTreeMap::new(),
            table_budgets: Vec::new(),
            has_checks: true,
            failed_checks: Vec::new(),
            warnings: Vec::new(),
        }),
    }
}

impl Facts {
    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&NodeId(id)).unwrap()
    }

    fn report(&mut self, id: u64) -> &mut Report {
        self.node(id).report.as_mut().unwrap()
    }

    fn member(&mut self, group: u32, node: u64) -> &mut Member {
        self.groups.get_mut(&GroupId(group)).unwrap().members.get_mut(&NodeId(node)).unwrap()
    }

    fn flush_in(&mut self, id: u64, min_ms: u64, max_ms: u64) {
        self.report(id).flush_times = Some(Duration::from_millis(min_ms)..=Duration::from_millis(max_ms));
    }

    /// Nobody reaches the node, and another one leads its groups.
    fn stop(&mut self, id: u64) {
        (self.node(id).report, self.node(id).answers_peers) = (None, false);
        let others: Vec<NodeId> = self.nodes.keys().copied().filter(|other| other.0 != id).collect();
        for group in self.groups.values_mut().filter(|group| group.leader == Some(NodeId(id))) {
            group.leader = Some(others[0]);
        }
    }

    /// The replica of a group on this node does not run.
    fn fail(&mut self, id: u64, group: u32, remedy: ReplicaRemedy, why: &str) {
        self.report(id).running.remove(&GroupId(group));
        self.report(id).failed.insert(GroupId(group), (remedy, why.into()));
    }

    /// A health check of the node has failed for 25 seconds.
    fn fail_check(&mut self, id: u64, check: HealthCheck, group: Option<u32>, streams: &[&str], cause: &str) {
        let mut failed = FailedCheck::default();
        failed.check = check;
        failed.group = group.map(GroupId);
        failed.streams = streams.iter().map(ToString::to_string).collect();
        failed.stream_count = streams.len() as u32;
        failed.cause = cause.into();
        failed.failing_for = Duration::from_secs(25);
        self.report(id).failed_checks.push(failed);
    }

    /// A node that has joined, and has no replicas. The catalog has a learner on every node.
    fn join(&mut self, id: u64, zone: &str) {
        let mut new = node(NodeId(id), zone, &BTreeSet::from([GroupId::CATALOG]));
        new.groups.clear();
        self.nodes.insert(NodeId(id), new);
        let learner = Member { votes: false, lag: 0, silent_for: None };
        self.groups.get_mut(&GroupId::CATALOG).unwrap().members.insert(NodeId(id), learner);
        self.unused_id = NodeId(id + 1);
    }

    /// A replica moves: the new one does not vote yet.
    fn begin_move(&mut self, group: u32, from: u64, to: u64) {
        let it = Move { group: GroupId(group), from: NodeId(from), to: NodeId(to) };
        self.moving = vec![it];
        self.node(from).groups.remove(&it.group);
        self.node(to).groups.insert(it.group);
        self.report(to).running.insert(it.group, None);
        let learner = Member { votes: false, lag: 900, silent_for: None };
        self.groups.get_mut(&it.group).unwrap().members.insert(it.to, learner);
    }
}

/// What happened, and for each finding: its urgency, and what it must say.
type Row = (&'static str, fn(&mut Facts), &'static [(Urgency, &'static [&'static str])]);

const REPLICAS: &[Row] = &[
    (
        "the founding nodes have just met",
        |facts| {
            let catalog = |group: &GroupId| *group == GroupId::CATALOG;
            facts.groups.retain(|group, _| catalog(group));
            for node in facts.nodes.values_mut() {
                node.groups.retain(catalog);
                node.report.as_mut().unwrap().running.retain(|group, _| catalog(group));
            }
        },
        &[(Now, &["being set up", "No stream"])],
    ),
    ("nothing", |_| {}, &[]),
    (
        "a node is down",
        |facts| facts.stop(3),
        &[(
            Soon,
            &[
                "Node 3 in zone c does not answer at node-3:7070.",
                "Reads and writes go on. The catalog and Raft groups 1 to 3 have 2 good replicas of 3",
                "systemctl start braid",
                "start a new node in zone c, with node_id = 4",
                "braid cluster replace-node --from 3 --to 4",
            ],
        )],
    ),
    (
        "a node is down, and its zone has another one",
        |facts| {
            facts.join(6, "c");
            facts.stop(3);
        },
        &[(Soon, &["If its disk is lost, give its replicas to node 6:", "--from 3 --to 6"])],
    ),
    (
        "two nodes are down",
        |facts| {
            facts.stop(2);
            facts.stop(3);
        },
        &[
            (
                Now,
                &["Node 2 in zone b", "Raft groups 1 to 3 have 1 working replica of 3: nothing can be written or read"],
            ),
            (Now, &["Node 3 in zone c", "Start at least 1 of nodes 2 and 3", "braid restore DIR"]),
        ],
    ),
    (
        "two nodes are down that the catalog does not need",
        |facts| {
            for (id, zone) in [(4, "d"), (5, "e")] {
                facts.join(id, zone);
                facts.node(id).groups.insert(GroupId(3));
            }
            facts.stop(4);
            facts.stop(5);
        },
        &[(Soon, &["node_id = 6", "--from 4 --to 6"]), (Soon, &["node_id = 7", "--from 5 --to 7"])],
    ),
    (
        "a data group has lost its quorum, and the catalog has not",
        |facts| {
            for (old, id, zone) in [(1, 4, "a"), (2, 5, "b")] {
                facts.join(id, zone);
                facts.node(old).groups.remove(&GroupId(3));
                facts.report(old).running.remove(&GroupId(3));
                facts.node(id).groups.insert(GroupId(3));
                let members = &mut facts.groups.get_mut(&GroupId(3)).unwrap().members;
                let member = members.remove(&NodeId(old)).unwrap();
                members.insert(NodeId(id), member);
                facts.stop(id);
            }
        },
        &[(Now, &["before Raft group 3 has a quorum"]), (Now, &["braid node salvage"])],
    ),
    (
        "a node without replicas is down",
        |facts| {
            facts.join(4, "a");
            facts.stop(4);
        },
        &[(Soon, &["Node 4", "no records are affected", "braid node remove 4"])],
    ),
    (
        "a drained node is down",
        |facts| {
            facts.join(4, "a");
            facts.stop(4);
            facts.node(4).draining = true;
        },
        &[(Note, &["Node 4", "braid node remove 4"])],
    ),
    (
        "a group elects a leader",
        |facts| facts.groups.get_mut(&GroupId(2)).unwrap().leader = None,
        &[(Now, &["Raft group 2 has no leader", "Nothing can be written or read there", "braid doctor"])],
    ),
    (
        "a replica ended",
        |facts| facts.fail(2, 1, ReplicaRemedy::Reopen, "no space left on device"),
        &[(
            Soon,
            &[
                "Node 2 can't run its replicas of Raft group 1: no space left",
                "Raft group 1 has 2 good replicas",
                "free some disk",
            ],
        )],
    ),
    (
        "a replica is refused",
        |facts| facts.fail(2, 1, ReplicaRemedy::Rebuild, "segment-7 is corrupt at byte 8"),
        &[(
            Soon,
            &[
                "The data of Raft group 1 on node 2 is corrupt or lost: segment-7",
                "dmesg",
                "node_id = 4",
                "braid node drain 2",
            ],
        )],
    ),
    (
        "two nodes report the same lost records",
        |facts| (1..=2).for_each(|node| facts.report(node).inconsistencies = vec!["Raft group 1: lost".into()]),
        &[(Now, &["Raft group 1: lost.", "braid cluster verify"])],
    ),
    (
        "a replica is too old",
        |facts| facts.fail(2, 1, ReplicaRemedy::NewerVersion, "this version knows 1"),
        &[(Soon, &["The version of node 2 is too old for Raft group 1", "install the version"])],
    ),
    (
        "a replica is damaged",
        |facts| drop(facts.report(1).running.insert(GroupId(3), Some("segment-2".into()))),
        &[(
            Soon,
            &[
                "Some data of Raft group 3 on node 1",
                "Reads and writes go on",
                "braid cluster verify",
                "braid node drain 1",
            ],
        )],
    ),
    (
        "two replicas of a group are damaged",
        |facts| {
            facts.report(1).running.insert(GroupId(3), Some("segment-2".into()));
            facts.fail(2, 3, ReplicaRemedy::Rebuild, "segment-9");
        },
        &[
            (Now, &["on node 1", "First of all, copy the data_dir of nodes 1 to 3 to a safe place", "braid restore"]),
            (Now, &["on node 2", "at most one replica of Raft group 3 is whole"]),
        ],
    ),
    (
        "a leader does not hear from a replica",
        |facts| facts.member(1, 3).silent_for = Some(Duration::from_secs(12)),
        &[(
            Soon,
            &["Node 3 answers, but not the leaders of Raft group 1: node 2 has", "for 12s", "nc -zv node-3 7071"],
        )],
    ),
    (
        "the same, with settings that allow it",
        |facts| {
            facts.member(1, 3).silent_for = Some(Duration::from_secs(12));
            facts.report(2).settings.insert("election_timeout_max_ms".into(), "7000".into());
        },
        &[],
    ),
    (
        "a replica is behind",
        |facts| facts.member(2, 1).lag = 25_000,
        &[(
            Soon,
            &[
                "Node 1 is behind in Raft group 2: 25000 log entries are missing",
                "Raft group 2 has 2 good replicas of 3",
            ],
        )],
    ),
    (
        "a disk hangs",
        |facts| facts.report(1).disk_stalled_for = Some(Duration::from_secs(30)),
        &[(Soon, &["The disk of node 1 has stalled: a write to /data", "2 good replicas of 3"])],
    ),
    (
        "a disk is slow",
        |facts| facts.flush_in(2, 400, 800),
        &[(Soon, &["disk of node 2 is slow", "/data waits 400 ms"])],
    ),
    ("one fsync was slow", |facts| facts.flush_in(2, 1, 2_000), &[]),
    (
        "all disks are slow, and one a little more",
        |facts| (1..=3).for_each(|id| facts.flush_in(id, 70 * id, 300)),
        &[(Note, &["disk of node 3 is slow", "No other node's disk is much faster"])],
    ),
    (
        "a node has just started",
        |facts| drop(facts.report(2).running.remove(&GroupId(3))),
        &[(Soon, &["Node 2 has not opened its replicas of Raft group 3 yet", "braid doctor"])],
    ),
];

const MOVES: &[Row] = &[
    (
        "a replica moves",
        |facts| {
            facts.join(4, "a");
            facts.begin_move(2, 1, 4);
        },
        &[],
    ),
    (
        "a replica moves to a node that is down",
        |facts| {
            facts.join(4, "a");
            facts.begin_move(2, 1, 4);
            facts.stop(4);
        },
        &[(
            Soon,
            &[
                "Node 4 in zone a does not answer",
                "Reads and writes go on. Other replicas wait until that of Raft group 2 is there",
                "Or send the replica of Raft group 2 back to node 1",
                "braid node drain 1 --cancel && braid node drain 4",
            ],
        )],
    ),
    (
        "a lost node was replaced, and its successor does not have everything yet",
        |facts| {
            facts.join(4, "c");
            facts.begin_move(2, 3, 4);
            facts.moving.clear();
            facts.nodes.remove(&NodeId(3));
        },
        &[(
            Soon,
            &["Node 4 does not have all of Raft group 2 yet: 900 log entries", "Raft group 2 has 2 good replicas of 3"],
        )],
    ),
    (
        "a replica has nowhere to go",
        |facts| {
            facts.node(2).draining = true;
            facts.stuck = Some("no node can take Raft group 1's replica of node 2".into());
        },
        &[(Soon, &["A node can't be drained: no node can take", "node_id = 4", "braid node drain 2 --cancel"])],
    ),
    (
        "two replicas in one zone",
        |facts| facts.node(3).zone = "b".into(),
        &[(
            Soon,
            &[
                "The catalog and Raft groups 1 to 3 have 2 replicas in zone b, on nodes 2 and 3.",
                "start one with node_id = 4",
                "braid node drain 3 && braid node drain 3 --cancel",
            ],
        )],
    ),
];

const LINKS: &[Row] = &[
    (
        "the link to the node that describes the cluster is down",
        |facts| {
            facts.report(1).faulty_links.insert(NodeId(3), LinkFault::Down);
            facts.report(3).faulty_links.insert(NodeId(1), LinkFault::Down);
            facts.node(3).answers_peers = false;
        },
        &[(Soon, &["link between node 1 and node 3 is down", "machine of node 1", "nc -zv node-3 7071"])],
    ),
    (
        "the ends of a link disagree",
        |facts| {
            facts.report(2).faulty_links.insert(NodeId(3), LinkFault::Lossy);
            facts.report(3).faulty_links.insert(NodeId(2), LinkFault::SmallOnly);
        },
        &[(Soon, &["node 2 and node 3 drops large packets", "machine of node 3", "MTU", "tracepath node-2"])],
    ),
    (
        "a link loses packets",
        |facts| facts.report(2).faulty_links = [(NodeId(1), LinkFault::Lossy)].into(),
        &[(Soon, &["node 1 and node 2 loses or delays packets", "ping -c 50 -i 0.2 node-1"])],
    ),
    (
        "the links to a node that does not run are down",
        |facts| {
            facts.stop(3);
            facts.report(1).faulty_links.insert(NodeId(3), LinkFault::Down);
        },
        &[(Soon, &["Node 3 in zone c does not answer"])],
    ),
];

const CHECKS: &[Row] = &[
    (
        "no node reaches the bucket",
        |facts| {
            facts.fail_check(1, HealthCheck::ObjectStore, None, &["clicks"], "no marker");
            facts.fail_check(2, HealthCheck::ObjectStore, None, &["orders"], "no marker");
            facts.fail_check(2, HealthCheck::Tiering, Some(1), &["orders"], "an upload failed");
            facts.fail_check(2, HealthCheck::Read, Some(1), &["orders"], "no marker");
        },
        &[(Now, &["fails on nodes 1 and 2: no marker. It affects streams clicks, orders.", "can't be read"])],
    ),
    (
        "a node without the bucket leads nothing",
        |facts| facts.fail_check(3, HealthCheck::ObjectStore, None, &[], "no object_store setting"),
        &[(Soon, &["fails on node 3", "No records are unreadable"])],
    ),
    (
        "two streams have lost an object, which a former leader has met too",
        |facts| {
            facts.fail_check(1, HealthCheck::LostRecords, Some(1), &["clicks"], "object 7 is missing");
            facts.fail_check(2, HealthCheck::LostRecords, Some(1), &["clicks"], "object 7 is missing");
            facts.fail_check(1, HealthCheck::LostRecords, Some(2), &["orders"], "object 9 is corrupt");
        },
        &[
            (
                Now,
                &[
                    "object 7 is missing. It affects stream clicks.",
                    "takes it back: braid storage accept-loss --deep clicks",
                ],
            ),
            (Now, &["object 9 is corrupt", "This deletes nothing: braid storage repair"]),
        ],
    ),
    (
        "clients fail, and no rule knows why",
        |facts| facts.fail_check(3, HealthCheck::Calls, None, &["clicks"], "writes get an error"),
        &[(Now, &["Clients of node 3 have failed for 25s: writes get an error. It affects stream clicks."])],
    ),
    (
        "a leader can't commit, and neither can one that was replaced",
        |facts| {
            facts.fail_check(2, HealthCheck::Commit, Some(1), &["clicks"], "no quorum");
            facts.fail_check(2, HealthCheck::Commit, Some(2), &["orders"], "no quorum");
        },
        &[(Now, &["committed in Raft group 1 for 25s: no quorum. It affects stream clicks."])],
    ),
    (
        "a shard's move is stuck",
        |facts| facts.fail_check(1, HealthCheck::Progress, None, &["clicks"], "the move of shards"),
        &[(Soon, &["The move of shards has not advanced for 25s. It affects stream clicks."])],
    ),
    (
        "checks hang, and a newer node has an unknown one",
        |facts| {
            facts.fail_check(1, HealthCheck::Probes, None, &[], "they hang");
            facts.fail_check(2, HealthCheck::Unspecified, None, &[], "something new");
        },
        &[(Soon, &["does not know fails on node 2: something new"]), (Soon, &["Node 1 could not be checked"])],
    ),
    (
        "a node is too old for checks",
        |facts| facts.report(2).has_checks = false,
        &[(Note, &["The version of node 2 has no health checks"])],
    ),
];

const MACHINES: &[Row] = &[
    (
        "a disk is full",
        |facts| facts.report(2).disk.as_mut().unwrap().free_bytes = GIB / 2,
        &[(
            Soon,
            &[
                "The disk of node 2 is full: 512.0 MiB are free, and the last 1.0 GiB",
                "Other nodes lead",
                "--retention",
            ],
        )],
    ),
    (
        "other files fill a disk",
        |facts| {
            let disk = facts.report(2).disk.as_mut().unwrap();
            (disk.free_bytes, disk.data_dir_bytes) = (0, Some(GIB));
        },
        &[(Soon, &["only 1.0 GiB of the 60.0 GiB", "node 2, see what else", "df -h Enlarge", "can't be undone"])],
    ),
    (
        "all disks are full",
        |facts| {
            (1..=3).for_each(|id| facts.report(id).disk.as_mut().unwrap().free_bytes = 0);
            facts.fail_check(2, HealthCheck::Disk, None, &["orders"], "it is full");
        },
        &[
            (
                Now,
                &[
                    "node 1 is full: 0 B are free",
                    "Writes to Raft groups 1 to 3 are refused with DISK_FULL",
                    "It affects stream orders. Reads go on",
                ],
            ),
            (Now, &["node 2"]),
            (Now, &["node 3"]),
        ],
    ),
    (
        "a disk fills up",
        |facts| facts.report(1).disk.as_mut().unwrap().full_in = Some(Duration::from_secs(5 * 3_600 + 30)),
        &[(Soon, &["At the last hour's rate, the disk of node 1 is full in 5h 1m: 100.0 GiB are free"])],
    ),
    (
        "a disk fills up slowly",
        |facts| facts.report(1).disk.as_mut().unwrap().full_in = Some(Duration::from_secs(48 * 3_600)),
        &[(Note, &["is full in 2d"])],
    ),
    (
        "a clock is wrong",
        |facts| facts.report(3).clock.ahead_ms = -61_000,
        &[(
            Soon,
            &["The wall clock of node 3 is 1m 1s behind", "This alone stops neither", "timedatectl set-ntp true"],
        )],
    ),
    (
        "a node does not know the time",
        |facts| facts.report(3).clock.settled = false,
        &[(Soon, &["Node 3 can't agree with the other zones on the time yet", "leads no Raft group"])],
    ),
    (
        "the time of all zones has jumped",
        |facts| (1..=3).for_each(|id| facts.report(id).clock.deletes_late_by = Duration::from_secs(7_200)),
        &[(
            Soon,
            &["jumped forward by more than an hour, for nodes 1 to 3", "deleted later", "braid cluster accept-time"],
        )],
    ),
    (
        "this machine can't reach a node",
        |facts| facts.node(3).report = None,
        &[(Soon, &["Node 3 answers the other nodes, but does not answer here", "nc -zv node-3 7070"])],
    ),
    (
        "a node can't reach another",
        |facts| facts.node(3).answers_peers = false,
        &[(
            Soon,
            &["Node 3 answers here, but does not answer node 1", "From the machine of node 1", "nc -zv node-3 7070"],
        )],
    ),
];

const SETTINGS: &[Row] = &[
    (
        "a setting differs",
        |facts| drop(facts.report(3).settings.insert("heartbeat_ms".into(), "500".into())),
        &[(
            Soon,
            &[
                "The nodes have different values of heartbeat_ms: 250 (nodes 1 and 2), 500 (node 3).",
                "needless elections",
                "change heartbeat_ms to 250 in the configuration of node 3. Then restart node 3, on its machine:",
                "braid safe-to-stop 3 && systemctl restart braid",
            ],
        )],
    ),
    (
        "a setting differs that breaks a promise",
        |facts| drop(facts.report(1).settings.insert("kinesis_region".into(), "eu-central-1".into())),
        &[(Now, &["eu-central-1 (node 1), us-east-1 (nodes 2 and 3)", "means another stream", "restart node 1"])],
    ),
    (
        "a setting that this program does not know differs, and no value is usual",
        |facts| {
            facts.report(1).settings.insert("from_a_newer_version".into(), "8".into());
            facts.report(2).settings.insert("from_a_newer_version".into(), "9".into());
        },
        &[(Soon, &["7 (node 3), 8 (node 1), 9 (node 2)", "should have the same value", "Decide which value is right"])],
    ),
    (
        "an upgrade is not finalized",
        |facts| facts.level = Some(1),
        &[(Note, &["support feature level 2, and the cluster still uses level 1", "braid cluster upgrade --finalize"])],
    ),
    (
        "an upgrade is under way",
        |facts| {
            facts.level = Some(1);
            (facts.report(2).version, facts.report(2).level) = ("0.9".into(), 1);
        },
        &[(Note, &["0.9 (node 2), 1.0 (nodes 1 and 3)", "Install the new version"])],
    ),
    (
        "certificates end",
        |facts| {
            facts.report(1).certificate_valid = Some(Duration::ZERO);
            facts.report(2).certificate_valid = Some(Duration::from_secs(29 * 86_400));
            facts.report(3).certificate_valid = None;
        },
        &[
            (Now, &["node 1 has expired", "braid cluster certify", "node-1/node.key"]),
            (Soon, &["node 2 expires in 29d", "refuse its new connections"]),
        ],
    ),
    (
        "peer ports that believe everybody",
        |facts| (facts.report(1).peer_port_open, facts.report(3).peer_port_open) = (true, true),
        &[(Note, &["peer port of nodes 1 and 3", "security.md"])],
    ),
    (
        "a client port for everybody",
        |facts| facts.report(2).client_port_open = true,
        &[(Note, &["port for clients of node 2", "security.md"])],
    ),
    (
        "a node of an older version warns",
        |facts| facts.report(2).warnings.push("the wall clock is 9 s ahead".into()),
        &[(Soon, &["Node 2 warns: the wall clock is 9 s ahead"])],
    ),
];

/// Everything that the finding says, as one text.
fn text(finding: &Finding) -> String {
    let steps = finding.steps.iter().flat_map(|step| [Some(step.instruction.as_str()), step.command.as_deref()]);
    [finding.summary.as_str(), finding.impact.as_str()].into_iter().chain(steps.flatten()).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_dead_node_is_a_problem_for_as_long_as_it_votes() {
    let mut facts = well();
    facts.stop(3);
    facts.node(3).draining = true;
    facts.node(3).groups.clear();
    assert!(diagnose(&facts).iter().any(|finding| finding.is_problem() && finding.summary.starts_with("Node 3")));
}

#[test]
fn each_trouble_has_its_finding() {
    for (name, change, expected) in [REPLICAS, MOVES, LINKS, CHECKS, MACHINES, SETTINGS].into_iter().flatten() {
        let mut facts = well();
        change(&mut facts);
        let findings = diagnose(&facts);
        assert_eq!(findings.len(), expected.len(), "{name}: {findings:#?}");
        for (finding, (urgency, says)) in findings.iter().zip(*expected) {
            let text = text(finding);
            assert_eq!(finding.urgency, *urgency, "{name}: {text}");
            let missing: Vec<_> = says.iter().filter(|word| !text.contains(*word)).collect();
            assert!(missing.is_empty(), "{name}: {text}\nlacks {missing:?}");
            assert!(!finding.steps.is_empty(), "{name}: {text}");
        }
    }
}

#[test]
fn load_and_limits_are_findings_that_hold_up_no_upgrade() {
    let mut facts = well();
    facts.fail_check(1, HealthCheck::Load, None, &["clicks"], "writes are refused");
    facts.fail_check(1, HealthCheck::Limits, Some(0), &[], "8001 of 10000 streams");
    assert_eq!(diagnose(&facts), []);
    let found = checks::diagnose_usage(&facts);
    assert!(found.len() == 2 && found.iter().all(Finding::is_problem), "{found:?}");
    assert_eq!(found[1].summary, "A limit of the catalog is nearly used up: it has 8001 of 10000 streams.");
}

#[test]
fn a_full_disk_of_a_tiered_cluster_is_freed_without_deleting_records() {
    let mut facts = well();
    for id in 1..=3 {
        facts.report(id).settings.insert("object_store".into(), "s3://lake/tier".into());
    }
    facts.report(2).disk.as_mut().unwrap().free_bytes = 0;
    facts.fail_check(2, HealthCheck::Disk, None, &[], "it is full");
    let [finding] = &diagnose(&facts)[..] else { panic!("one cause has one finding") };
    let text = text(finding);
    assert!(text.contains("--local-retention") && text.contains("deletes no records"), "{text}");
    assert!(!text.contains("--retention"), "{text}");
}

#[test]
fn healing_is_never_advised_to_undo_itself() {
    for target_is_down in [false, true] {
        let mut facts = well();
        facts.join(4, "a");
        facts.begin_move(2, 1, 4);
        facts.stop(1);
        if target_is_down {
            facts.stop(4);
        }
        let texts = Vec::from_iter(diagnose(&facts).iter().map(text));
        assert!(texts.iter().any(|text| text.starts_with("Node 4")), "{texts:#?}");
        assert!(texts.iter().all(|text| !text.contains("node drain")), "{texts:#?}");
    }
}

#[test]
fn a_new_node_calls_for_a_rebalance() {
    let mut facts = well();
    let unused = crate::single_copy::unused_node;
    assert_eq!(unused(&facts), None);
    facts.join(4, "a");
    assert!(text(&unused(&facts).unwrap()).contains("braid cluster rebalance"));
}

#[test]
fn the_most_urgent_comes_first() {
    let mut facts = well();
    facts.level = Some(1);
    facts.report(1).clock.ahead_ms = 9_000;
    facts.groups.get_mut(&GroupId(3)).unwrap().leader = None;
    let urgencies: Vec<Urgency> = diagnose(&facts).iter().map(|finding| finding.urgency).collect();
    assert_eq!(urgencies, [Now, Soon, Note]);
}

#[test]
fn the_spare_nodes_are_those_that_no_group_needs() {
    let mut facts = well();
    assert_eq!(replicas::spare_nodes(&facts), 1);
    facts.member(2, 3).lag = 25_000;
    assert_eq!(replicas::spare_nodes(&facts), 0);
}
