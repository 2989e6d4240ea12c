//! The calls about one stream at one site, each with the type of its reply.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_client::{Client, Reason};
use braid_env::time;
use braid_stream::catalog::StreamStatus;
use braid_stream::mirror::Identity;
use braid_stream::mirror::calls::{
    Description, GroupPlaces, KclLease, ReadCall, Reply, Request, ShardEnd, ShardSlices, SwitchCall, WriteCall,
};
use braid_stream::producer::pieces::{PieceStart, ProducerPiece};
use braid_stream::{GroupId, Offset};

use crate::{MirrorError, Side};

/// A change of a stream takes some milliseconds, and writers may be waiting for it.
const ACTIVE_POLL: Duration = Duration::from_millis(20);

/// A stream of one cluster.
#[derive(Clone)]
pub struct Site {
    client: Client,
    stream: String,
    side: Side,
    /// Once it is known, a namesake of the stream refuses each call.
    identity: Option<Identity>,
    mirror: Option<String>,
}

impl Site {
    pub fn new(client: &Client, stream: &str) -> Site {
        Site { client: client.clone(), stream: stream.to_owned(), side: Side::Mirror, identity: None, mirror: None }
    }

    /// Says how its errors name the site.
    pub fn on(self, side: Side) -> Site {
        Site { side, ..self }
    }

    /// For a worker: its calls have the rights of this mirror's owner. The name is without a namespace.
    pub fn for_mirror(self, mirror: &str) -> Site {
        Site { mirror: Some(mirror.to_owned()), ..self }
    }

    /// The same site, bound to the stream that was described.
    pub fn bound_to(&self, description: &Description) -> Site {
        Site { identity: Some(description.identity), ..self.clone() }
    }

    pub async fn describe(&self) -> Result<Description, MirrorError> {
        self.describe_since(None).await?.ok_or(WRONG_REPLY)
    }

    /// `None` if there is no such stream.
    pub async fn find(&self) -> Result<Option<Description>, MirrorError> {
        match self.describe().await {
            Err(MirrorError::Call { error, .. }) if error.reason() == Some(Reason::StreamNotFound) => Ok(None),
            described => described.map(Some),
        }
    }

    /// `None` if the catalog still has that revision.
    pub(crate) async fn describe_since(&self, known_revision: Option<u64>) -> Result<Option<Description>, MirrorError> {
        match self.read(ReadCall::Describe { known_revision }).await? {
            Reply::Description(description) => Ok(Some(*description)),
            Reply::Done => Ok(None),
            _ => Err(WRONG_REPLY),
        }
    }

    /// Waits until no change of the stream is in progress.
    pub async fn active(&self) -> Result<Description, MirrorError> {
        let until = time::Instant::now() + self.client.options().call_timeout;
        loop {
            let description = self.describe().await?;
            if description.status == StreamStatus::Active {
                return Ok(description);
            }
            if time::Instant::now() >= until {
                return Err(MirrorError::NotYet("a change of the stream is still in progress"));
            }
            time::sleep(ACTIVE_POLL).await;
        }
    }

    /// The ends of all shards that were described.
    pub async fn ends(&self, description: &Description) -> Result<BTreeMap<u32, ShardEnd>, MirrorError> {
        let Reply::Ends(ends) = self.read(ReadCall::Ends).await? else { return Err(WRONG_REPLY) };
        if description.shards.keys().all(|index| ends.contains_key(index)) {
            Ok(ends)
        } else {
            Err(MirrorError::NotYet("a shard is moving to another Raft group"))
        }
    }

    pub async fn slices(&self, from: Vec<(u32, Offset)>, bytes_max: u64) -> Result<Vec<ShardSlices>, MirrorError> {
        match self.read(ReadCall::Slices { from, bytes_max }).await? {
            Reply::Slices(shards) => Ok(shards),
            _ => Err(WRONG_REPLY),
        }
    }

    pub(crate) async fn producers(
        &self,
        group: GroupId,
        from: Option<PieceStart>,
    ) -> Result<ProducerPiece, MirrorError> {
        match self.read(ReadCall::Producers { group, from }).await? {
            Reply::Producers(piece) => Ok(piece),
            _ => Err(WRONG_REPLY),
        }
    }

    pub(crate) async fn consumer_groups(&self) -> Result<Vec<GroupPlaces>, MirrorError> {
        match self.read(ReadCall::ConsumerGroups).await? {
            Reply::ConsumerGroups(groups) => Ok(groups),
            _ => Err(WRONG_REPLY),
        }
    }

    pub(crate) async fn kcl_leases(&self, application: &str) -> Result<BTreeMap<u32, KclLease>, MirrorError> {
        match self.read(ReadCall::KclLeases { application: application.to_owned() }).await? {
            Reply::KclLeases(leases) => Ok(leases),
            _ => Err(WRONG_REPLY),
        }
    }

    pub(crate) async fn write(&self, call: WriteCall) -> Result<(), MirrorError> {
        self.client.write_mirror(&self.stream, &self.request(call)).await.map_err(|error| self.failed(error))
    }

    pub(crate) async fn switch(&self, call: SwitchCall) -> Result<(), MirrorError> {
        self.client.switch_mirror(&self.stream, &self.request(call)).await.map_err(|error| self.failed(error))
    }

    async fn read(&self, call: ReadCall) -> Result<Reply, MirrorError> {
        self.client.read_mirror(&self.stream, &self.request(call)).await.map_err(|error| self.failed(error))
    }

    fn request<C>(&self, call: C) -> Request<C> {
        Request { stream: self.identity, mirror: self.mirror.clone(), call }
    }

    fn failed(&self, error: braid_client::Error) -> MirrorError {
        MirrorError::Call { side: self.side, error }
    }
}

const WRONG_REPLY: MirrorError = MirrorError::NotYet("a node has responded to another request");
