//! What an operator does once the faults are over. The cleanup checker judges the results.
//!
//! The history has none of these calls: it would then excuse every lost record by the shorter retention, or by the deletion.

use std::time::Duration;

use braid_client::{Client, Error, NodeId, StreamSettings};
use braid_env::time::{self, Instant};

use super::liveness::Answering;
use super::{RETRY, producer, trials};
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
    /// Asks to remove these nodes. The cluster refuses those with replicas.
    Remove(Vec<u64>),
    /// Cancels the drains of these nodes, and spreads the replicas.
    Rebalance(Vec<u64>),
    /// This and the following are the trials of `trials.rs`, most of them with a stream's name.
    MoveShard(String),
    Migrate,
    Produce(String),
    Consume(String),
}

/// Tries until `bound` is over, and then records the failure.
pub async fn do_chore(recorder: &Recorder, answering: &Answering, chore: Chore, bound: Duration) {
    let since_ns = recorder.now_ns();
    let until = Instant::now() + bound;
    loop {
        let attempted = time::timeout(ATTEMPT, Box::pin(attempt(answering(), &chore))).await;
        let Err(error) = attempted.unwrap_or_else(|_| Err("it did not end".into())) else { return };
        if Instant::now() >= until {
            let what = format!("{chore:?} after the faults");
            return recorder.note(Note::Probe { what, since_ns, done: false, last: error.to_string() });
        }
        time::sleep(RETRY).await;
    }
}

async fn attempt(endpoints: Vec<String>, chore: &Chore) -> Result<(), Failure> {
    let client = Client::connect(endpoints, producer::options(DEADLINE_MS)).await?;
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
        Chore::Remove(nodes) => {
            for &node in nodes {
                allow_refusal(client.remove_node(NodeId(node)).await)?;
            }
        }
        Chore::Rebalance(nodes) => {
            for &node in nodes {
                allow_refusal(client.cancel_drain(NodeId(node)).await)?;
            }
            client.rebalance().await?;
        }
        Chore::MoveShard(stream) => trials::move_shard(&client, stream).await?,
        Chore::Migrate => trials::migrate(&client).await?,
        Chore::Produce(stream) => trials::produce(&client, stream).await?,
        Chore::Consume(stream) => trials::consume(&client, stream).await?,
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
