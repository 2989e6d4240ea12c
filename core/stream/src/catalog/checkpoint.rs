//! The catalog's checkpoint: a sequence of sections.
//!
//! ```text
//!  4 │ sections (`sections.rs`)
//!  3 │ postcard of `Flat`          before level 2; versions 1 and 2 are the same without the last fields
//! ```
//! Not here: checksums. They belong to the file that contains the checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::access::AccessTable;
use super::attributes::AttributeTable;
use super::change::{Change, Changes};
use super::homes::Homes;
use super::members::{Cluster, Members, Node};
use super::mirrors::Mirrors;
use super::moving::Standing;
use super::packing::Packing;
use super::procedures::Procedures;
use super::quotas::Quotas;
use super::replicas::Replicas;
use super::resources::Resources;
use super::safeguards::Safeguards;
use super::scaling::Scaling;
use super::storage::Storage;
use super::stream::Stream;
use super::stream_keys::StreamKeys;
use super::streams::{Former, Streams};
use super::topology::Topology;
use super::write_modes::WriteModes;
use super::{Catalog, Head};
use crate::autoscale::Bounds;
use crate::ids::{GroupId, NodeId, StreamId};
use crate::level::Level;
use crate::moves::Move;
use crate::name::StreamName;
use crate::producer::OnlyProducers;
use crate::sections::{self, Sections};
use crate::versioned::{self, DecodeError};

const VERSION: u8 = 4;
const VERSION_FLAT: u8 = 3;
/// Version 3 without its last fields: scalings, shard-count calls, forgotten shards, autoscaling bounds, everything
/// about moves, and attributes.
const VERSION_WITHOUT_SCALINGS: u8 = 2;
/// Version 2 without its last field, the changes in progress.
const VERSION_WITHOUT_CHANGES: u8 = 1;

const HEAD: u8 = 1;
const MEMBERS: u8 = 2;
const REPLICAS: u8 = 3;
const STREAMS: u8 = 4;
const CHANGES: u8 = 5;
const ATTRIBUTES: u8 = 6;
const FORMER: u8 = 7;
const ACCESS: u8 = 8;
const STREAM_KEYS: u8 = 9;
const QUOTAS: u8 = 10;
const ONLY_PRODUCERS: u8 = 11;
const RESOURCES: u8 = 12;
const PACKING: u8 = 13;
const SHARD_MOVES: u8 = 14;
const TOPOLOGY: u8 = 15;
const HOMES: u8 = 16;
const STORAGE: u8 = 17;
const DOCUMENTS: u8 = 18;
const SAFEGUARDS: u8 = 19;
const PROCEDURES: u8 = 20;
const TENANCY: u8 = 21;
const ROLES: u8 = 22;
const STORAGE_QUOTAS: u8 = 23;
const WRITE_MODES: u8 = 24;
const WARM_STREAMS: u8 = 25;
const MIRRORS: u8 = 26;
const TAGS: std::ops::RangeInclusive<u8> = HEAD..=MIRRORS;

impl Catalog {
    /// Encodes the checkpoint.
    pub fn encode(&self) -> Bytes {
        if self.level() < Level::SECTIONS {
            return Bytes::from(versioned::encode(&[VERSION_FLAT], &Flat::of(self.clone())));
        }
        let mut out = vec![VERSION];
        sections::write(&mut out, HEAD, &self.head);
        sections::write(&mut out, MEMBERS, &self.members);
        sections::write(&mut out, REPLICAS, &self.replicas);
        sections::write(&mut out, STREAMS, &self.streams);
        sections::write(&mut out, CHANGES, &self.changes);
        sections::write(&mut out, ATTRIBUTES, &self.attributes);
        sections::write(&mut out, FORMER, &self.former);
        sections::write(&mut out, ACCESS, &self.access);
        sections::write(&mut out, STREAM_KEYS, &self.stream_keys);
        sections::write(&mut out, QUOTAS, &self.quotas);
        sections::write(&mut out, ONLY_PRODUCERS, &self.only_producers);
        sections::write(&mut out, RESOURCES, &self.resources);
        sections::write(&mut out, PACKING, &self.packing);
        sections::write(&mut out, SHARD_MOVES, &self.shard_moves);
        sections::write(&mut out, TOPOLOGY, &self.topology);
        sections::write(&mut out, HOMES, &self.homes);
        sections::write(&mut out, STORAGE, &self.storage);
        sections::write(&mut out, DOCUMENTS, &self.documents);
        sections::write(&mut out, SAFEGUARDS, &self.safeguards);
        sections::write(&mut out, PROCEDURES, &self.procedures);
        sections::write(&mut out, TENANCY, &self.storage.tenancy);
        sections::write(&mut out, ROLES, &self.access.roles);
        sections::write(&mut out, STORAGE_QUOTAS, &self.storage_quotas);
        sections::write(&mut out, WRITE_MODES, &self.write_modes);
        sections::write(&mut out, WARM_STREAMS, &self.warm_streams);
        sections::write(&mut out, MIRRORS, &self.mirrors);
        Bytes::from(out)
    }

    pub fn decode(bytes: &[u8]) -> Result<Catalog, DecodeError> {
        // Newer fields are at the end. Append their default values: empty maps and `false`.
        let flat = match bytes.split_first() {
            Some((&VERSION_WITHOUT_CHANGES, body)) => [body, &[0; 10], &AttributeTable::NONE].concat(),
            Some((&VERSION_WITHOUT_SCALINGS, body)) => [body, &[0; 9], &AttributeTable::NONE[..]].concat(),
            Some((&VERSION_FLAT, body)) => body.to_vec(),
            Some((&VERSION, body)) => return from_sections(body),
            Some((&found, _)) => return Err(DecodeError::UnknownVersion { found, known: VERSION }),
            None => return Err(DecodeError::Empty),
        };
        versioned::decode_body::<Flat>(&flat).map(Flat::into_catalog)
    }
}

fn from_sections(body: &[u8]) -> Result<Catalog, DecodeError> {
    let found = Sections::split(body, TAGS)?;
    Ok(Catalog {
        head: found.read(HEAD)?,
        members: found.read(MEMBERS)?,
        replicas: found.read(REPLICAS)?,
        streams: found.read(STREAMS)?,
        changes: found.read(CHANGES)?,
        attributes: found.read(ATTRIBUTES)?,
        former: found.read(FORMER)?,
        access: AccessTable { roles: found.read(ROLES)?, ..found.read(ACCESS)? },
        stream_keys: found.read(STREAM_KEYS)?,
        quotas: found.read(QUOTAS)?,
        storage_quotas: found.read(STORAGE_QUOTAS)?,
        only_producers: found.read(ONLY_PRODUCERS)?,
        write_modes: found.read(WRITE_MODES)?,
        safeguards: found.read(SAFEGUARDS)?,
        resources: found.read(RESOURCES)?,
        packing: found.read(PACKING)?,
        warm_streams: found.read(WARM_STREAMS)?,
        mirrors: found.read(MIRRORS)?,
        shard_moves: found.read(SHARD_MOVES)?,
        topology: found.read(TOPOLOGY)?,
        procedures: found.read(PROCEDURES)?,
        homes: found.read(HOMES)?,
        storage: Storage { tenancy: found.read(TENANCY)?, ..found.read(STORAGE)? },
        documents: found.read(DOCUMENTS)?,
    })
}

/// The catalog's encoding in versions 1 to 3. The order of the fields is the format.
#[derive(Serialize, Deserialize)]
struct Flat {
    cluster: Option<Cluster>,
    nodes: BTreeMap<NodeId, Node>,
    groups: BTreeMap<GroupId, Vec<NodeId>>,
    streams: BTreeMap<StreamId, Stream>,
    names: BTreeMap<StreamName, StreamId>,
    next_group: u32,
    next_stream: u32,
    last_time_ms: u64,
    revision: u64,
    replaced: BTreeMap<NodeId, NodeId>,
    changes: BTreeMap<StreamId, Change>,
    scalings: BTreeMap<StreamId, Scaling>,
    shard_count_calls: BTreeMap<StreamId, Vec<u64>>,
    forgetting: BTreeMap<StreamId, BTreeMap<u32, GroupId>>,
    autoscale: BTreeMap<StreamId, Bounds>,
    standing: BTreeMap<NodeId, Standing>,
    voters: Vec<NodeId>,
    moved: BTreeSet<GroupId>,
    moving: Option<Move>,
    rebalancing: bool,
    attributes: AttributeTable,
}

impl Flat {
    fn of(it: Catalog) -> Flat {
        let Catalog { head, members, replicas, streams, changes, attributes, former, access, .. } = it;
        let Catalog { stream_keys, quotas, only_producers, resources, packing, shard_moves, topology, homes, .. } = it;
        assert!(former == Former::default(), "nothing is kept of former streams before level 2");
        let none = access == AccessTable::default() && stream_keys == StreamKeys::default();
        assert!(none, "there are neither users nor streams' keys before level 3");
        assert!(quotas == Quotas::default(), "there are no quotas before level 4");
        assert!(only_producers == OnlyProducers::default(), "everybody may write before level 6");
        assert!(resources == Resources::default(), "there are no resources before level 7");
        assert!(packing == Packing::default(), "streams are spread before level 9");
        assert!(shard_moves.is_empty() && topology == Topology::default(), "shards and groups stay before level 10");
        assert!(homes == Homes::default(), "slots stay before level 11");
        assert!(it.storage == Storage::default(), "records stay local before level 12");
        assert!(it.documents.is_empty(), "there are no documents before level 13");
        assert!(it.safeguards == Safeguards::default(), "there are no safeguards before level 17");
        assert!(it.procedures == Procedures::default(), "there are no procedures before level 17");
        assert!(it.storage_quotas.is_empty(), "there are no quotas on stored bytes before level 18");
        assert!(it.write_modes == WriteModes::default(), "there are no write modes before level 21");
        assert!(it.warm_streams.is_empty(), "warm throughput has no effect before level 21");
        let Head { revision, last_time_ms, level: _ } = head;
        let Members { cluster, nodes, replaced, standing } = members;
        let Replicas { groups, next_group, voters, moved, moving, rebalancing } = replicas;
        let Streams { by_id: streams, by_name: names, next: next_stream } = streams;
        let Changes { under_way: changes, scalings, shard_count_calls, forgetting, autoscale } = changes;
        Flat {
            cluster,
            nodes,
            groups,
            streams,
            names,
            next_group,
            next_stream,
            last_time_ms,
            revision,
            replaced,
            changes,
            scalings,
            shard_count_calls,
            forgetting,
            autoscale,
            standing,
            voters,
            moved,
            moving,
            rebalancing,
            attributes,
        }
    }

    fn into_catalog(self) -> Catalog {
        Catalog {
            head: Head { revision: self.revision, last_time_ms: self.last_time_ms, level: Level::FIRST },
            members: Members {
                cluster: self.cluster,
                nodes: self.nodes,
                replaced: self.replaced,
                standing: self.standing,
            },
            replicas: Replicas {
                groups: self.groups,
                next_group: self.next_group,
                voters: self.voters,
                moved: self.moved,
                moving: self.moving,
                rebalancing: self.rebalancing,
            },
            streams: Streams { by_id: self.streams, by_name: self.names, next: self.next_stream },
            changes: Changes {
                under_way: self.changes,
                scalings: self.scalings,
                shard_count_calls: self.shard_count_calls,
                forgetting: self.forgetting,
                autoscale: self.autoscale,
            },
            attributes: self.attributes,
            former: Former::default(),
            access: AccessTable::default(),
            stream_keys: StreamKeys::default(),
            quotas: Quotas::default(),
            storage_quotas: BTreeMap::new(),
            only_producers: OnlyProducers::default(),
            write_modes: WriteModes::default(),
            safeguards: Safeguards::default(),
            resources: Resources::default(),
            packing: Packing::default(),
            warm_streams: BTreeSet::new(),
            mirrors: Mirrors::default(),
            shard_moves: BTreeMap::new(),
            topology: Topology::default(),
            procedures: Procedures::default(),
            homes: Homes::default(),
            storage: Storage::default(),
            documents: BTreeMap::new(),
        }
    }
}
