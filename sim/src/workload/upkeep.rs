//! What an operator does once the faults are over. The cleanup checker judges the results.
//!
//! The history has none of these calls: it would then excuse every lost record by the shorter retention, or by the deletion.

use std::time::Duration;

use braid_client::{Client, Error, GroupId, NodeId, ReplicaFault, StorageStatus, StreamSettings, StreamStorage};
use braid_env::time::{self, Instant};

use super::liveness::Answering;
use super::{RETRY, lost_object, producer, trials, two_groups, write_modes};
use crate::history::{Note, Recorder};

const DEADLINE_MS: u64 = 5_000;

/// A member waits for a shard without a deadline.
const ATTEMPT: Duration = Duration::from_secs(10);

pub(super) type Failure = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug)]
pub enum Chore {
    /// Lets the uploaded records of all streams leave the logs.
    EndLocalRetention,
    /// Gives all streams this retention.
    SetRetention(Duration),
    DeleteStreams,
    /// Ends the records of the larger interleaved stream: by this retention, or else by its deletion.
    EndLargerStream(Option<Duration>),
    /// Asks to remove these nodes. The cluster refuses those with replicas.
    Remove(Vec<u64>),
    /// Cancels the drains of these nodes, and spreads the replicas.
    Rebalance(Vec<u64>),
    /// Cancels the drains of all members, and drains this one.
    Drain {
        node: u64,
        members: Vec<u64>,
    },
    /// Compares a group's replicas, which must repair what they lack.
    Verify(GroupId),
    /// Asks for the streams' storage, which must add up to these objects.
    CountObjects {
        objects: u64,
        bytes: u64,
    },
    /// Waits until the operator is told that the object store can't be used, and of no lost object.
    NoticeOutage,
    /// Waits until the operator is told that uploads work, and of no lost object.
    NoticeRecovery,
    /// Waits until the operator is told that another copy of the cluster has the objects.
    NoticeCopy,
    DisableTiering,
    /// Gives up the unreadable objects of all streams.
    AcceptLosses,
    WithdrawLosses,
    /// The trial of `write_modes.rs`.
    WriteModes,
    /// The trials of `two_groups.rs`.
    FenceForgottenRun,
    MoveWithTokens,
    /// Gives the leadership of each data group to another replica.
    ChangeLeaders,
    /// This and the following are the trials of `trials.rs`, most of them with a stream's name.
    Put(String),
    Interleave(StreamSettings),
    MoveShard(String),
    Migrate,
    Produce(String),
    Consume(String),
    Protect(String),
    SwitchCompression(String),
    RecordBackup,
}

/// Tries until `bound` is over, and then records the failure.
pub async fn do_chore(recorder: &Recorder, answering: &Answering, chore: Chore, bound: Duration) {
    retry_until_done(recorder, answering, &format!("{chore:?}"), bound, |client| attempt(client, &chore)).await;
}

/// Calls `attempt` with a new client until it succeeds. After `bound`, it records the failure instead.
pub(super) async fn retry_until_done<T, Attempt: Future<Output = Result<T, Failure>>>(
    recorder: &Recorder,
    answering: &Answering,
    what: &str,
    bound: Duration,
    attempt: impl Fn(Client) -> Attempt,
) -> Option<T> {
    let since_ns = recorder.now_ns();
    let until = Instant::now() + bound;
    loop {
        let attempted = async {
            let mut options = producer::options(DEADLINE_MS);
            // Then an attempt ends with the cluster's last error, and not with its own timeout.
            options.call_timeout = options.request_timeout;
            attempt(Client::connect(answering(), options).await?).await
        };
        let last = match time::timeout(ATTEMPT, Box::pin(attempted)).await {
            Ok(Ok(result)) => return Some(result),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it did not end".to_owned(),
        };
        if Instant::now() >= until {
            recorder.note(Note::Probe { what: format!("{what} after the faults"), since_ns, done: false, last });
            return None;
        }
        time::sleep(RETRY).await;
    }
}

async fn attempt(client: Client, chore: &Chore) -> Result<(), Failure> {
    match chore {
        Chore::EndLocalRetention => {
            for stream in client.list_streams().await? {
                client.update_stream(&stream.name, StreamSettings::default().local_retention(Duration::ZERO)).await?;
            }
        }
        Chore::SetRetention(retention) => {
            for stream in client.list_streams().await? {
                client.update_stream(&stream.name, StreamSettings::of_retention(*retention)).await?;
            }
        }
        Chore::DeleteStreams => {
            for stream in client.list_streams().await? {
                allow_refusal(client.delete_stream(&stream.name).await)?;
            }
        }
        Chore::EndLargerStream(Some(retention)) => {
            client.update_stream(trials::LARGER_STREAM, StreamSettings::of_retention(*retention)).await?;
        }
        Chore::EndLargerStream(None) => allow_refusal(client.delete_stream(trials::LARGER_STREAM).await)?,
        Chore::Remove(nodes) => {
            for &node in nodes {
                allow_refusal(client.remove_node(NodeId(node)).await)?;
            }
        }
        Chore::Rebalance(nodes) => {
            cancel_drains(&client, nodes).await?;
            client.rebalance().await?;
        }
        Chore::Drain { node, members } => {
            cancel_drains(&client, members).await?;
            client.drain_node(NodeId(*node)).await?;
        }
        Chore::Verify(group) => {
            let findings = client.verify_replicas(*group, ATTEMPT / 2).await?.findings;
            if let Some(finding) = findings.iter().find(|finding| finding.fault != ReplicaFault::Repaired) {
                return Err(format!("{finding:?}").into());
            }
        }
        Chore::AcceptLosses => lost_object::accept(&client).await?,
        Chore::WithdrawLosses => lost_object::withdraw(&client).await?,
        Chore::CountObjects { objects, bytes } => count_objects(&client, *objects, *bytes).await?,
        Chore::NoticeOutage => lost_object::check_outage(&client).await?,
        Chore::NoticeRecovery => require_storage(&client, is_recovered).await?,
        Chore::NoticeCopy => require_storage(&client, is_fenced).await?,
        Chore::DisableTiering => client.set_tiering(false).await?,
        Chore::Put(stream) => trials::put(&client, stream).await?,
        Chore::Interleave(settings) => trials::interleave(&client, settings).await?,
        Chore::FenceForgottenRun => two_groups::fence_forgotten_run(&client).await?,
        Chore::MoveWithTokens => two_groups::move_with_tokens(&client).await?,
        Chore::ChangeLeaders => change_leaders(&client).await?,
        Chore::MoveShard(stream) => trials::move_shard(&client, stream).await?,
        Chore::Migrate => trials::migrate(&client).await?,
        Chore::Produce(stream) => trials::produce(&client, stream).await?,
        Chore::Consume(stream) => trials::consume(&client, stream).await?,
        Chore::Protect(stream) => trials::protect(&client, stream).await?,
        Chore::SwitchCompression(stream) => trials::switch_compression(&client, stream).await?,
        Chore::WriteModes => write_modes::try_write_modes(&client).await?,
        Chore::RecordBackup => trials::record_backup(&client).await?,
    }
    Ok(())
}

async fn change_leaders(client: &Client) -> Result<(), Failure> {
    let status = client.cluster_status().await?;
    let is_live = |id: &NodeId| status.nodes.iter().any(|node| node.id == *id && node.live);
    for group in status.groups.iter().filter(|group| group.id != GroupId::CATALOG) {
        let followers = group.replicas.iter().filter(|replica| replica.voter && Some(replica.node) != group.leader);
        if let Some(follower) = followers.map(|replica| replica.node).find(is_live) {
            client.transfer_leader(group.id, follower).await?;
        }
    }
    Ok(())
}

async fn count_objects(client: &Client, objects: u64, bytes: u64) -> Result<(), Failure> {
    let sum = |storage: &StorageStatus, of: fn(&StreamStorage) -> u64| storage.streams.iter().map(of).sum::<u64>();
    let is_right = |storage: &StorageStatus| {
        sum(storage, |stream| stream.objects) == objects && sum(storage, |stream| stream.stored_bytes) == bytes
    };
    require_storage(client, is_right).await
}

async fn require_storage(client: &Client, is_expected: impl Fn(&StorageStatus) -> bool) -> Result<(), Failure> {
    let storage = client.storage().await?;
    if is_expected(&storage) { Ok(()) } else { Err(format!("the cluster reports {storage:?}").into()) }
}

fn is_recovered(storage: &StorageStatus) -> bool {
    storage.group_errors.is_empty() && storage.streams.iter().all(|stream| stream.upload_lag.is_zero())
}

fn is_fenced(storage: &StorageStatus) -> bool {
    storage.group_errors.values().any(|why| why.contains("another cluster"))
}

async fn cancel_drains(client: &Client, nodes: &[u64]) -> Result<(), Error> {
    for &node in nodes {
        allow_refusal(client.cancel_drain(NodeId(node)).await)?;
    }
    Ok(())
}

fn allow_refusal(result: Result<(), Error>) -> Result<(), Error> {
    use braid_client::ErrorKind::{InvalidArgument, NotFound, Refused};
    match result {
        Err(error) if matches!(error.kind(), InvalidArgument | NotFound | Refused) => Ok(()),
        other => other,
    }
}
