//! A data group's checkpoint: a sequence of sections.
//!
//! ```text
//!  4 │ sections (`sections.rs`)
//!  3 │ postcard of `Flat`          before level 2; versions 1 and 2 are the same without the last fields
//! ```
//! Not here: checksums. They belong to the file that contains the checkpoint.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use braid_probe::{Bug, planted};
use bytes::Bytes;

use super::Group;
use super::gone::Gone;
use super::head::Head;
use super::producers::Producers;
use super::settings::Settings;
use super::shard_table::ShardTable;
use super::shards::Shards;
use crate::consumer_group::ConsumerGroups;
use crate::ids::{GroupId, ShardId, StreamId};
use crate::level::Level;
use crate::sections::{self, Sections};
use crate::tables::Tables;
use crate::tier::Tier;
use crate::versioned::{self, DecodeError};

const VERSION: u8 = 4;
const VERSION_FLAT: u8 = 3;
/// Version 3 without its last field, the forgotten shards.
const VERSION_WITHOUT_FORGOTTEN: u8 = 2;
/// Version 2 without its last field, the revisions of settings.
const VERSION_WITHOUT_SETTINGS: u8 = 1;

const HEAD: u8 = 1;
const SHARDS: u8 = 2;
const GONE: u8 = 3;
const SETTINGS: u8 = 4;
const TABLES: u8 = 5;
const PRODUCERS: u8 = 6;
const CONSUMERS: u8 = 7;
const ONLY_PRODUCERS: u8 = 8;
const CONSUMERS_IDLE: u8 = 9;
const TABLE_SETTINGS: u8 = 10;
const TABLE_TOKENS: u8 = 11;
const INCARNATIONS: u8 = 12;
const COMMITS: u8 = 13;
const DEVICE_TOKENS: u8 = 14;
const EXTENTS: u8 = 15;
const SLOTS: u8 = 16;
const DEVICE_STORE: u8 = 17;
const TIER: u8 = 18;
const STAGED_PRODUCERS: u8 = 19;
const MANIFESTS: u8 = 20;
const LOSSES: u8 = 21;
const TAGS: RangeInclusive<u8> = HEAD..=LOSSES;

/// The group's encoding in versions 1 to 3: id, last applied index, group time, trimmed-through index, shards, dropped
/// streams, revisions of settings, forgotten shards.
type Flat = (
    GroupId,
    Option<u64>,
    u64,
    Option<u64>,
    ShardTable,
    BTreeMap<StreamId, u64>,
    BTreeMap<StreamId, u64>,
    BTreeMap<ShardId, u64>,
);

impl Group {
    /// Encodes the checkpoint.
    pub fn encode(&self) -> Bytes {
        let Group {
            head,
            shards,
            gone,
            settings,
            tables,
            producers,
            staged,
            consumers,
            only_producers,
            extents,
            slots,
            device_store,
            tier,
        } = self;
        if head.level < Level::SECTIONS {
            let flat = (
                head.id,
                head.applied,
                head.last_time_ms,
                head.trimmed_through,
                &shards.by_id,
                &gone.streams,
                &settings.revisions,
                &gone.shards,
            );
            return Bytes::from(versioned::encode(&[VERSION_FLAT], &flat));
        }
        let mut out = vec![VERSION];
        sections::write(&mut out, HEAD, head);
        sections::write(&mut out, SHARDS, shards);
        sections::write(&mut out, GONE, gone);
        sections::write(&mut out, SETTINGS, settings);
        sections::write(&mut out, TABLES, tables);
        sections::write(&mut out, PRODUCERS, producers);
        sections::write(&mut out, CONSUMERS, consumers);
        sections::write(&mut out, ONLY_PRODUCERS, only_producers);
        sections::write(&mut out, CONSUMERS_IDLE, &consumers.idle);
        sections::write(&mut out, TABLE_SETTINGS, &tables.settings);
        sections::write(&mut out, TABLE_TOKENS, &tables.tokens);
        sections::write(&mut out, INCARNATIONS, &consumers.incarnations);
        sections::write(&mut out, COMMITS, &consumers.commits);
        sections::write(&mut out, DEVICE_TOKENS, &tables.device_tokens);
        sections::write(&mut out, EXTENTS, extents);
        sections::write(&mut out, SLOTS, slots);
        sections::write(&mut out, DEVICE_STORE, device_store);
        sections::write(&mut out, TIER, tier);
        sections::write(&mut out, STAGED_PRODUCERS, staged);
        sections::write(&mut out, MANIFESTS, &tier.manifests);
        sections::write(&mut out, LOSSES, &tier.losses);
        Bytes::from(out)
    }

    pub fn decode(bytes: &[u8]) -> Result<Group, DecodeError> {
        match bytes.split_first() {
            // Newer fields are at the end. Append their default values: empty maps.
            Some((&VERSION_WITHOUT_SETTINGS, body)) => from_flat(&[body, &[0; 2]].concat()),
            Some((&VERSION_WITHOUT_FORGOTTEN, body)) => from_flat(&[body, &[0]].concat()),
            Some((&VERSION_FLAT, body)) => from_flat(body),
            Some((&VERSION, body)) => from_sections(body),
            Some((&found, _)) => Err(DecodeError::UnknownVersion { found, known: VERSION }),
            None => Err(DecodeError::Empty),
        }
    }
}

fn from_sections(body: &[u8]) -> Result<Group, DecodeError> {
    let found = Sections::split(body, TAGS)?;
    let head: Head = found.read(HEAD)?;
    if head.id == GroupId::CATALOG {
        return Err(DecodeError::Malformed { bytes: body.len() });
    }
    let (shards, gone, settings) = (found.read(SHARDS)?, found.read(GONE)?, found.read(SETTINGS)?);
    let mut tables: Tables = found.read(TABLES)?;
    (tables.settings, tables.tokens) = (found.read(TABLE_SETTINGS)?, found.read(TABLE_TOKENS)?);
    tables.device_tokens = found.read(DEVICE_TOKENS)?;
    let mut producers = found.read(PRODUCERS)?;
    let mut consumers: ConsumerGroups = found.read(CONSUMERS)?;
    consumers.idle = found.read(CONSUMERS_IDLE)?;
    consumers.incarnations = found.read(INCARNATIONS)?;
    consumers.commits = found.read(COMMITS)?;
    if planted(Bug::ProducersNotCopied) {
        producers = Producers::default();
    }
    if planted(Bug::LeasesNotCopied) {
        consumers = ConsumerGroups::default();
    }
    let only_producers = found.read(ONLY_PRODUCERS)?;
    Ok(Group {
        head,
        shards,
        gone,
        settings,
        tables,
        producers,
        consumers,
        only_producers,
        staged: found.read(STAGED_PRODUCERS)?,
        extents: found.read(EXTENTS)?,
        slots: found.read(SLOTS)?,
        device_store: found.read(DEVICE_STORE)?,
        tier: Tier { manifests: found.read(MANIFESTS)?, losses: found.read(LOSSES)?, ..found.read(TIER)? },
    })
}

fn from_flat(body: &[u8]) -> Result<Group, DecodeError> {
    let flat: Flat = versioned::decode_body(body)?;
    let (id, applied, last_time_ms, trimmed_through, by_id, dropped, revisions, forgotten) = flat;
    Ok(Group {
        head: Head { id, applied, last_time_ms, trimmed_through, level: Level::FIRST },
        shards: Shards { by_id },
        gone: Gone { streams: dropped, shards: forgotten },
        settings: Settings { revisions },
        ..Group::new(id)
    })
}
