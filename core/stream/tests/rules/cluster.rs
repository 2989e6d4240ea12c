//! A catalog and its data groups, without Raft. Every command goes through its encoding, and is followed by the invariants' check.

use std::collections::BTreeMap;

use braid_stream::catalog::{Addresses, CatalogError, Settings, Standing, TokenKey, TopologyChange};
use braid_stream::catalog_command::*;
use braid_stream::command::OpenShards;
use braid_stream::limits::RETENTION_MS_DEFAULT;
use braid_stream::*;

#[derive(Clone)]
pub struct Cluster {
    pub catalog: Catalog,
    pub groups: BTreeMap<GroupId, Group>,
}

impl Cluster {
    /// Three nodes with six groups.
    pub fn new() -> Cluster {
        let mut cluster = Cluster { catalog: Catalog::new(), groups: BTreeMap::new() };
        let init =
            Init { at_ms: 0, cluster: ClusterId([1; 16]), token_key: TokenKey([2; 32]), settings: Settings::default() };
        cluster.decide(CatalogCommand::Init(init)).unwrap();
        cluster.decide(CatalogCommand::SetLevel(SetLevel { level: Level::NEWEST })).unwrap();
        cluster.decide(CatalogCommand::SetPacking(SetPacking { shards_per_group: 128 })).unwrap();
        cluster.grow_to(3);
        for group in (1..=6).map(GroupId) {
            cluster
                .decide(CatalogCommand::CreateGroup(CreateGroup { group, replicas: (1..=3).map(NodeId).collect() }))
                .unwrap();
            cluster.groups.insert(group, Group::new(group));
            cluster.apply(group, GroupCommand::SetLevel(command::SetLevel { level: Level::NEWEST }));
        }
        cluster
    }

    /// Nodes 1, 4, 7 and so on are in zone a.
    pub fn grow_to(&mut self, nodes: u64) {
        for node in self.catalog.nodes().len() as u64 + 1..=nodes {
            let zone = Zone::parse(["c", "a", "b"][node as usize % 3]).unwrap();
            let addresses = Addresses { client: format!("node-{node}:1"), peer: format!("node-{node}:2") };
            self.decide(CatalogCommand::PutNode(PutNode {
                node: NodeId(node),
                incarnation: Incarnation(1),
                zone,
                addresses,
            }))
            .unwrap();
        }
    }

    pub fn drain(&mut self, node: u64) {
        self.decide(CatalogCommand::SetStanding(SetStanding {
            node: NodeId(node),
            standing: Some(Standing::Draining),
        }))
        .unwrap();
    }

    pub fn create_stream(&mut self, shards: u32) -> StreamId {
        let name = StreamName::parse(&format!("s{}", self.catalog.streams().len())).unwrap();
        let (retention_ms, mode, limits) = (RETENTION_MS_DEFAULT, StreamMode::Provisioned, LimitOverrides::default());
        self.decide(CatalogCommand::CreateStream(CreateStream {
            at_ms: 0,
            name: name.clone(),
            shards,
            retention_ms,
            mode,
            limits,
        }))
        .unwrap();
        let stream = self.catalog.stream(&name).unwrap().clone();
        for group in stream.groups() {
            let open = OpenShards { at_ms: 0, shards: stream.specs_in(group), producers: vec![], only_producer: None };
            self.apply(group, GroupCommand::OpenShards(open));
        }
        self.decide(CatalogCommand::StreamOpened(StreamOpened { stream: stream.id })).unwrap();
        stream.id
    }

    pub fn decide(&mut self, command: CatalogCommand) -> Result<(), CatalogError> {
        let applied = self.catalog.apply(&CatalogCommand::decode(&command.encode()).unwrap());
        assert_eq!(self.catalog.check(), [], "after {command:?}");
        applied.map(drop)
    }

    pub fn change(&mut self, change: TopologyChange) -> Result<(), CatalogError> {
        self.decide(CatalogCommand::ChangeTopology(change))
    }

    /// The group then restarts from its checkpoint.
    pub fn apply(&mut self, id: GroupId, command: GroupCommand) -> Applied {
        let group = self.groups.get_mut(&id).unwrap();
        let applied =
            group.apply(group.applied().map_or(1, |index| index + 1), &GroupCommand::decode(command.encode()).unwrap());
        assert_eq!(group.check(), [], "after {command:?}");
        *group = Group::decode(&group.encode()).unwrap();
        applied
    }
}
