//! Finds the shard that a call names, and checks the tokens with which a caller continues: iterators and page tokens.

use std::sync::Arc;

use braid_stream::catalog::TokenKey;
use braid_stream::ids::{GroupId, ShardId};
use braid_stream::iterator::IteratorToken;
use braid_stream::name::StreamName;

use super::Cluster;
use crate::call::{Error, Reason};
use crate::routing::{RouteError, StreamRoutes};
use crate::service::page::Page;

/// The shard to read.
#[derive(Clone)]
pub struct Subject {
    pub routes: Arc<StreamRoutes>,
    pub shard: ShardId,
    /// Its home when the call began.
    group: GroupId,
}

impl Subject {
    /// Fails if the stream does not have the shard, or has forgotten it.
    pub fn new(routes: &Arc<StreamRoutes>, shard: ShardId) -> Result<Subject, Error> {
        let group = routes.shard(shard).ok_or_else(|| no_shard(routes, shard.index))?.group;
        Ok(Subject { routes: routes.clone(), shard, group })
    }
}

impl Cluster {
    /// Looks up a shard by its index.
    pub async fn subject_named(&self, stream: &StreamName, shard: u32) -> Result<Subject, Error> {
        match self.router.shard_at(stream, shard).await {
            Ok((routes, shard)) => Subject::new(&routes, shard),
            Err(error) => Err(self.no_subject(error)),
        }
    }

    /// Why the shard, or its stream, was not found.
    pub fn no_subject(&self, error: RouteError) -> Error {
        let RouteError::NoShard(shard) = error else { return error.into() };
        match self.router.stream_of(shard) {
            Ok(routes) => no_shard(&routes, shard.index),
            Err(_) => {
                let why = format!("the stream of {} was deleted", shard.name());
                Error::new(Reason::ShardNotFound(Some(shard.index)), why)
            }
        }
    }

    /// The shard's group, as this node's catalog has it now.
    pub fn home(&self, subject: &Subject) -> GroupId {
        let ShardId { stream, index } = subject.shard;
        self.in_catalog(|c| Some(c.stream_by_id(stream)?.shards.get(&index)?.group)).unwrap_or(subject.group)
    }

    /// The name of the shard's stream. If this node does not know it yet, waits until it does, or is sure that there is
    /// none.
    pub async fn stream_with(&self, shard: ShardId) -> Result<StreamName, Error> {
        match self.router.stream_with(shard).await {
            Ok(routes) => Ok(routes.stream.name.clone()),
            Err(error) => Err(self.no_subject(error)),
        }
    }

    /// The Unix second in which a shard was created.
    pub async fn shard_created_s(&self, stream: &StreamName, shard: u32) -> Result<u64, Error> {
        let subject = self.subject_named(stream, shard).await?;
        Ok(subject.routes.shard(subject.shard).expect("the subject is one of them").created_s)
    }

    /// Decodes an iterator. A node that has just started can't do so yet: a caller may retry that.
    pub fn read_iterator(&self, token: &str) -> Result<IteratorToken, Error> {
        Ok(IteratorToken::open(token, &self.token_key()?.0)?)
    }

    /// The cluster's key for iterators and page tokens.
    pub fn token_key(&self) -> Result<TokenKey, Error> {
        let key = self.router.catalog()?.state(|c| c.cluster().map(|cluster| cluster.token_key.clone()));
        key.ok_or_else(|| RouteError::NotReady.into())
    }

    /// Decodes a page token.
    pub fn page(&self, token: &str) -> Result<Page, Error> {
        Ok(Page::decode(token, &self.token_key()?, self.clock.now_ms())?)
    }

    /// Encodes a page token.
    pub fn token_of(&self, page: &Page) -> Result<String, Error> {
        Ok(page.encode(&self.token_key()?, self.clock.now_ms()))
    }
}

/// The error for a shard that the stream does not have, or no longer has.
pub fn no_shard(routes: &StreamRoutes, index: u32) -> Error {
    let shard = routes.stream.shard_id(index);
    let stream = &routes.stream.name;
    let name = shard.name();
    // Clients take a forgotten shard for read, and go on with its children. A lost one has none.
    if routes.stream.has_skipped(index) {
        Error::new(
            Reason::ShardNotFound(Some(index)),
            format!(
                "stream {stream} has no shard {name}: a restore has lost the shards that were opened after its backup, or a \
                 forced promotion those that were not mirrored; start at the time up to which the stream is complete"
            ),
        )
    } else if routes.has_forgotten(shard) {
        Error::new(
            Reason::ShardForgotten(Some(index)),
            format!("stream {stream} has shard {name} no more: it was closed, and its records are past retention"),
        )
    } else {
        Error::new(Reason::ShardNotFound(Some(index)), format!("stream {stream} has no shard {name}"))
    }
}
