//! A stream's attributes: tags, a policy, registered consumers, and settings that are only stored and returned. Also
//! the state of accounts.
//!
//! ```text
//!  consumer   CREATING ─▶ ACTIVE ─▶ DELETING ─▶ removed      the catalog's leader proposes each transition
//! ```
//! Invariant: only existing streams have attributes, entries that are completely empty are removed, and every map here
//! is bounded.
//!
//! Not here: evaluating policies, and the reads of a consumer.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogError, CatalogReply, Change, StreamError, StreamMode, StreamStatus};
use crate::catalog_command::{AttributeChange, ChangeAttributes, SetAccount};
use crate::ids::StreamId;
use crate::level::Level;
use crate::level::LevelError;
use crate::limits::{
    ACCOUNTS_MAX, CONSUMERS_CREATING_MAX, CONSUMERS_MAX, KEY_ID_CHARS_MAX, NAMESPACE_CHARS_MAX, POLICY_BYTES_MAX,
    TAG_KEY_CHARS_MAX, TAG_VALUE_CHARS_MAX, TAGS_MAX, TIME_MS_MAX,
};
use crate::mirror;
use crate::name::{ConsumerName, ProducerName};

/// A stream's attributes. Strings are stored as the owner gave them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Attributes {
    pub tags: BTreeMap<String, String>,
    pub policy: Option<String>,
    /// The id of the encryption key that the owner chose. `None` if none.
    pub encryption_key: Option<String>,
    pub shard_metrics: BTreeSet<ShardMetric>,
    /// The throughput that the owner wants the stream to be ready for, in MiB/s. `warm.rs` acts on it.
    pub warm_mibps: Option<u32>,
    pub consumers: BTreeMap<ConsumerName, Consumer>,
}

/// A registered consumer, which has its own read throughput from every shard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Consumer {
    /// Name and time together tell it from an earlier consumer of the same name.
    pub created_ms: u64,
    pub status: ConsumerStatus,
    pub tags: BTreeMap<String, String>,
    pub policy: Option<String>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConsumerStatus {
    Creating,
    Active,
    Deleting,
}

/// A metric that can be collected per shard.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ShardMetric {
    IncomingBytes,
    IncomingRecords,
    OutgoingBytes,
    OutgoingRecords,
    WriteThroughputExceeded,
    ReadThroughputExceeded,
    IteratorAge,
}

impl ShardMetric {
    pub const ALL: [ShardMetric; 7] = [
        ShardMetric::IncomingBytes,
        ShardMetric::IncomingRecords,
        ShardMetric::OutgoingBytes,
        ShardMetric::OutgoingRecords,
        ShardMetric::WriteThroughputExceeded,
        ShardMetric::ReadThroughputExceeded,
        ShardMetric::IteratorAge,
    ];
}

/// The state of a namespace's account.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Account {
    /// When the current commitment to a minimum throughput began.
    pub committed_ms: Option<u64>,
    /// When the last commitment ended.
    pub ended_ms: Option<u64>,
}

/// The attributes of all streams, and all accounts.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct AttributeTable {
    pub(super) streams: BTreeMap<StreamId, Attributes>,
    pub(super) accounts: BTreeMap<String, Account>,
}

impl AttributeTable {
    /// The encoding of an empty table. Checkpoints from before there were attributes lack it.
    pub(super) const NONE: [u8; 2] = [0, 0];
}

impl Catalog {
    /// A stream's attributes. Empty if none were ever set.
    pub fn attributes(&self, stream: StreamId) -> Attributes {
        self.attributes.streams.get(&stream).cloned().unwrap_or_default()
    }

    /// A stream's tags.
    pub fn tags(&self, stream: StreamId) -> BTreeMap<String, String> {
        self.attributes.streams.get(&stream).map(|it| it.tags.clone()).unwrap_or_default()
    }

    /// A stream's resource policy.
    pub fn policy(&self, stream: StreamId) -> Option<String> {
        self.attributes.streams.get(&stream)?.policy.clone()
    }

    /// Whether the stream has a tag with this key and value.
    pub fn has_tag(&self, stream: StreamId, (key, value): (&str, &str)) -> bool {
        self.attributes.streams.get(&stream).is_some_and(|it| it.tags.get(key).is_some_and(|it| it == value))
    }

    /// Whether the stream has an encryption key set.
    pub fn is_encrypted(&self, stream: StreamId) -> bool {
        self.attributes.streams.get(&stream).is_some_and(|it| it.encryption_key.is_some())
    }

    /// The only producer whose records the stream takes; `None`: it takes everybody's.
    pub fn only_producer(&self, stream: StreamId) -> Option<&ProducerName> {
        self.only_producers.get(stream)
    }

    /// Whether a stream has consumers that are being created or deleted.
    pub fn has_unsettled_consumers(&self, stream: StreamId) -> bool {
        let on_its_way = |consumer: &Consumer| consumer.status != ConsumerStatus::Active;
        self.attributes.streams.get(&stream).is_some_and(|it| it.consumers.values().any(on_its_way))
    }

    /// The state of a namespace's account.
    pub fn account(&self, namespace: &str) -> Account {
        self.attributes.accounts.get(namespace).cloned().unwrap_or_default()
    }

    pub(super) fn change_attributes(&mut self, command: &ChangeAttributes) -> Result<CatalogReply, CatalogError> {
        let ChangeAttributes { stream: id, change, .. } = command;
        if let AttributeChange::OnlyProducer { producer } = change {
            self.check_not_mirror(*id)?;
            if self.level() >= Level::MIRRORS && producer.as_ref().is_some_and(mirror::is_marker) {
                return Err(AttributeError::ReservedProducer.into());
            }
        }
        if self.head.level < change.level() {
            return Err(LevelError::NotInForce { needs: change.level(), in_force: self.head.level }.into());
        }
        let (id, at_ms) = (*id, self.head.last_time_ms.max(command.at_ms.min(TIME_MS_MAX)));
        let revision = self.head.revision + 1;
        let free = !matches!(self.changes.under_way.get(&id), Some(Change::Reshard(_)));
        let mut attributes = self.attributes(id);
        let stream = self.stream_mut(id)?;
        let status = stream.status;
        let allowed = match change {
            // Tags given at creation are set right after the stream is created.
            AttributeChange::Tags { .. }
            | AttributeChange::Compression { .. }
            | AttributeChange::Distribution { .. } => status != StreamStatus::Deleting,
            AttributeChange::Encryption { .. } | AttributeChange::Mode { .. } => {
                matches!(status, StreamStatus::Active | StreamStatus::Updating) && free
                    || status == StreamStatus::Creating
            }
            // The groups that are opening its shards were told another one.
            AttributeChange::OnlyProducer { .. } => {
                matches!(status, StreamStatus::Active | StreamStatus::Updating) && free
            }
            AttributeChange::Policy { .. }
            | AttributeChange::ShardMetrics { .. }
            | AttributeChange::WarmThroughput { .. }
            | AttributeChange::Register { .. }
            | AttributeChange::Deregister { .. } => matches!(status, StreamStatus::Active | StreamStatus::Updating),
        };
        if !allowed {
            return Err(StreamError::Status { stream: id, status }.into());
        }
        if matches!(change, AttributeChange::Distribution { is_even: true }) && stream.mode != StreamMode::OnDemand {
            return Err(AttributeError::NotOnDemand.into());
        }
        attributes.change(change, at_ms)?;
        let mut updates = false;
        if let AttributeChange::Mode { mode } = change {
            updates = stream.mode != *mode;
            stream.mode = *mode;
            if *mode == StreamMode::Provisioned {
                attributes.warm_mibps = None;
            }
        }
        let leaves_on_demand = updates && matches!(change, AttributeChange::Mode { mode: StreamMode::Provisioned });
        updates |= matches!(change, AttributeChange::Encryption { .. } | AttributeChange::OnlyProducer { .. });
        if updates && status != StreamStatus::Creating {
            // The stream shows UPDATING until all groups have confirmed the revision, as for settings that groups
            // store.
            stream.status = StreamStatus::Updating;
            self.changes.under_way.insert(id, Change::Settings { revision });
        }
        if leaves_on_demand {
            // The shards stay unchanged. Only the bounds that narrowed the on-demand mode's are removed.
            self.changes.autoscale.remove(&id);
            self.warm_streams.remove(&id);
        }
        if let AttributeChange::WarmThroughput { mibps } = *change {
            // This may still refuse the command, which has changed nothing so far.
            self.warm_up(id, mibps, at_ms)?;
        }
        self.change_other_sections(id, change);
        self.head.last_time_ms = at_ms;
        if attributes == Attributes::default() {
            self.attributes.streams.remove(&id);
        } else {
            self.attributes.streams.insert(id, attributes);
        }
        Ok(CatalogReply::AttributesChanged { stream: id })
    }

    /// The part of an accepted change that is not in [`Attributes`].
    fn change_other_sections(&mut self, id: StreamId, change: &AttributeChange) {
        match change {
            AttributeChange::Encryption { key: None } => self.unseal_stream(id),
            AttributeChange::OnlyProducer { producer } => self.only_producers.set(id, producer.clone()),
            AttributeChange::Compression { is_on } => self.write_modes.set_compressed(id, *is_on),
            AttributeChange::Distribution { is_even } => self.write_modes.set_distributed(id, *is_even),
            AttributeChange::Mode { mode: StreamMode::Provisioned } => self.write_modes.set_distributed(id, false),
            _ => {}
        }
    }

    /// Consumers that were being created become ACTIVE; consumers that were being deleted are removed.
    pub(super) fn settle_consumers(&mut self, id: StreamId) -> Result<CatalogReply, StreamError> {
        self.stream_mut(id)?;
        if let Some(attributes) = self.attributes.streams.get_mut(&id) {
            attributes.consumers.retain(|_, it| it.status != ConsumerStatus::Deleting);
            attributes.consumers.values_mut().for_each(|it| it.status = ConsumerStatus::Active);
            if *attributes == Attributes::default() {
                self.attributes.streams.remove(&id);
            }
        }
        Ok(CatalogReply::ConsumersSettled { stream: id })
    }

    /// The namespaces whose accounts have settings.
    pub fn namespaces_with_settings(&self) -> impl Iterator<Item = &str> {
        self.attributes.accounts.keys().map(String::as_str)
    }

    pub(super) fn set_account(&mut self, command: &SetAccount) -> Result<CatalogReply, AttributeError> {
        let accounts = &mut self.attributes.accounts;
        let known = accounts.contains_key(&command.namespace);
        if command.namespace.len() > NAMESPACE_CHARS_MAX {
            return Err(AttributeError::TooLong { what: "namespace", most: NAMESPACE_CHARS_MAX });
        }
        if !known && accounts.len() >= ACCOUNTS_MAX {
            return Err(AttributeError::TooMany { what: "accounts", most: ACCOUNTS_MAX });
        }
        self.head.last_time_ms = self.head.last_time_ms.max(command.at_ms.min(TIME_MS_MAX));
        let account = accounts.entry(command.namespace.clone()).or_default();
        match (command.committed, account.committed_ms) {
            (true, None) => account.committed_ms = Some(self.head.last_time_ms),
            (false, Some(_)) => (account.committed_ms, account.ended_ms) = (None, Some(self.head.last_time_ms)),
            (true, Some(_)) | (false, None) => {}
        }
        Ok(CatalogReply::AccountSet)
    }
}

impl Attributes {
    /// Attributes that consist only of these tags.
    pub(super) fn tagged(tags: &BTreeMap<String, String>) -> Result<Attributes, AttributeError> {
        let mut attributes = Attributes::default();
        change_tags(&mut attributes.tags, tags, &BTreeSet::new())?;
        Ok(attributes)
    }

    fn change(&mut self, change: &AttributeChange, at_ms: u64) -> Result<(), AttributeError> {
        match change {
            AttributeChange::Tags { consumer: None, set, remove } => change_tags(&mut self.tags, set, remove),
            AttributeChange::Tags { consumer: Some(name), set, remove } => {
                change_tags(&mut self.consumer(name)?.tags, set, remove)
            }
            AttributeChange::Policy { consumer, policy } => {
                if policy.as_ref().is_some_and(|it| it.len() > POLICY_BYTES_MAX) {
                    return Err(AttributeError::TooLong { what: "policy", most: POLICY_BYTES_MAX });
                }
                let place = match consumer {
                    Some(name) => &mut self.consumer(name)?.policy,
                    None => &mut self.policy,
                };
                if policy.is_none() && place.is_none() {
                    return Err(AttributeError::NoPolicy);
                }
                place.clone_from(policy);
                Ok(())
            }
            AttributeChange::Encryption { key } => {
                if key.as_ref().is_some_and(|it| it.chars().count() > KEY_ID_CHARS_MAX) {
                    return Err(AttributeError::TooLong { what: "key id", most: KEY_ID_CHARS_MAX });
                }
                self.encryption_key.clone_from(key);
                Ok(())
            }
            AttributeChange::ShardMetrics { enable, disable } => {
                self.shard_metrics.extend(enable);
                self.shard_metrics.retain(|it| !disable.contains(it));
                Ok(())
            }
            AttributeChange::Compression { is_on: true } if self.encryption_key.is_some() => {
                Err(AttributeError::Encrypted)
            }
            // They are elsewhere in the catalog.
            AttributeChange::Mode { .. }
            | AttributeChange::OnlyProducer { .. }
            | AttributeChange::Compression { .. }
            | AttributeChange::Distribution { .. } => Ok(()),
            AttributeChange::WarmThroughput { mibps } => {
                self.warm_mibps = Some(*mibps);
                Ok(())
            }
            AttributeChange::Register { name, tags } => self.register(name, tags, at_ms),
            AttributeChange::Deregister { name } => {
                self.consumer(name)?.status = ConsumerStatus::Deleting;
                Ok(())
            }
        }
    }

    fn consumer(&mut self, name: &ConsumerName) -> Result<&mut Consumer, AttributeError> {
        self.consumers.get_mut(name).ok_or_else(|| AttributeError::NoSuchConsumer { name: name.clone() })
    }

    fn register(
        &mut self,
        name: &ConsumerName,
        tags: &BTreeMap<String, String>,
        at_ms: u64,
    ) -> Result<(), AttributeError> {
        if self.consumers.contains_key(name) {
            return Err(AttributeError::ConsumerExists { name: name.clone() });
        }
        if self.consumers.len() >= CONSUMERS_MAX {
            return Err(AttributeError::TooMany { what: "consumers", most: CONSUMERS_MAX });
        }
        let creating = self.consumers.values().filter(|it| it.status == ConsumerStatus::Creating).count();
        if creating >= CONSUMERS_CREATING_MAX {
            return Err(AttributeError::TooMany { what: "consumers being created", most: CONSUMERS_CREATING_MAX });
        }
        let mut all = BTreeMap::new();
        change_tags(&mut all, tags, &BTreeSet::new())?;
        let consumer = Consumer { created_ms: at_ms, status: ConsumerStatus::Creating, tags: all, policy: None };
        self.consumers.insert(name.clone(), consumer);
        Ok(())
    }
}

pub(super) fn change_tags(
    tags: &mut BTreeMap<String, String>,
    set: &BTreeMap<String, String>,
    remove: &BTreeSet<String>,
) -> Result<(), AttributeError> {
    for (key, value) in set {
        if !(1..=TAG_KEY_CHARS_MAX).contains(&key.chars().count()) {
            return Err(AttributeError::TooLong { what: "tag's key", most: TAG_KEY_CHARS_MAX });
        }
        if value.chars().count() > TAG_VALUE_CHARS_MAX {
            return Err(AttributeError::TooLong { what: "tag's value", most: TAG_VALUE_CHARS_MAX });
        }
    }
    let after = tags.keys().chain(set.keys()).filter(|key| !remove.contains(*key)).collect::<BTreeSet<_>>().len();
    if after > TAGS_MAX {
        return Err(AttributeError::TooMany { what: "tags", most: TAGS_MAX });
    }
    tags.extend(set.iter().map(|(key, value)| (key.clone(), value.clone())));
    tags.retain(|key, _| !remove.contains(key));
    Ok(())
}

/// Why a change of attributes was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AttributeError {
    #[error("too many {what}: at most {most} are allowed")]
    TooMany { what: &'static str, most: usize },
    #[error("{what} is empty or too long: at most {most} are allowed")]
    TooLong { what: &'static str, most: usize },
    #[error("consumer {name} does not exist")]
    NoSuchConsumer { name: ConsumerName },
    #[error("consumer {name} exists")]
    ConsumerExists { name: ConsumerName },
    #[error("there is no policy")]
    NoPolicy,
    #[error("an encrypted stream can't be compressed")]
    Encrypted,
    #[error("only an on-demand stream can distribute its records automatically")]
    NotOnDemand,
    #[error("this name of a producer is reserved for mirrors")]
    ReservedProducer,
}
