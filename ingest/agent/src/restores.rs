//! Notices that a flow's stream is in another cluster than before. After a restore, that cluster lacks the lines that were sent since
//! the backup.
//!
//! The agent keeps no acknowledged batch, and can't tell which files those lines were in. So the whole flow gets one gap. It is stored
//! beside the batches, where earlier releases ignore it:
//!
//! ```text
//!  FLOW/cluster    CLUSTER_ID, and after a change also the gap's ID
//! ```
//! Invariant: the note names the cluster that has acknowledged a batch before the journal marks that batch as stored.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_client::{Client, ErrorKind};
use tokio::task::JoinSet;
use tracing::{debug, warn};
use twox_hash::XxHash64;

use crate::config::Destination;
use crate::journal::Journal;
use crate::metrics::Metrics;
use crate::sender::{Failure, connect};
use crate::{Config, Connection, Error};

/// A flow without new lines asks this often.
const WATCH_INTERVAL: Duration = Duration::from_secs(60);

/// `braid agent status` works without a cluster, so it does not wait long for one.
const ASK_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// Stands for the cluster's id if the stream does not exist, as when it was created after the backup.
const NO_STREAM: &str = "none";

/// The text of `FLOW/cluster`. A corrupt one names no real cluster, and so becomes a gap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Note(pub String);

impl Note {
    /// The note once `cluster` has the stream. The agent and the commands beside it derive the same gap.
    fn after(earlier: Option<&Note>, cluster: &str) -> Note {
        match earlier {
            None => Note(format!("{cluster}\n")),
            Some(note) if note.0.split_whitespace().next() == Some(cluster) => note.clone(),
            Some(Note(text)) => {
                let gap = XxHash64::oneshot(0, format!("{text}{cluster}").as_bytes());
                Note(format!("{cluster} {gap}\n"))
            }
        }
    }

    /// The ID of the last change's gap, which covers the earlier changes too.
    pub fn gap(&self) -> Option<u64> {
        self.0.split_whitespace().nth(1)?.parse().ok()
    }
}

/// Keeps a running flow's note up to date.
#[derive(Clone)]
pub struct Watcher {
    journal: Journal,
    metrics: Metrics,
    writing: Arc<Mutex<()>>,
}

impl Watcher {
    pub fn new(journal: Journal, metrics: Metrics) -> Watcher {
        Watcher { journal, metrics, writing: Arc::default() }
    }

    /// Checks now, and then regularly.
    pub async fn run(self, connection: Connection, destination: Destination) -> Infallible {
        loop {
            if let Err(error) = self.ask(&connection, &destination).await {
                debug!("can't ask which cluster has {destination}: {error}");
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }

    async fn ask(&self, connection: &Connection, destination: &Destination) -> Result<(), Failure> {
        self.note_answer(&destination.to_string(), ask(connection, destination).await?).await
    }

    /// Notes which cluster has the stream. The note is durable on return.
    pub async fn check(&self, client: &Client, stream: &str) -> Result<(), Failure> {
        self.note_answer(stream, client.cluster_id(stream).await?).await
    }

    async fn note_answer(&self, stream: &str, cluster: Option<String>) -> Result<(), Failure> {
        let Some(cluster) = cluster else { return Ok(()) };
        let watcher = self.clone();
        let stream = stream.to_owned();
        Ok(tokio::task::spawn_blocking(move || watcher.note(&stream, &cluster)).await??)
    }

    fn note(&self, stream: &str, cluster: &str) -> Result<(), Error> {
        let _writing = self.writing.lock().expect("no panic while locked");
        let earlier = self.journal.note()?;
        let note = Note::after(earlier.as_ref(), cluster);
        let awaits_stream = earlier.is_none() && cluster == NO_STREAM;
        if awaits_stream || Some(&note) == earlier.as_ref() {
            return Ok(());
        }
        self.journal.write_note(&note)?;
        if note.gap().is_some() {
            warn!(
                "lines may be missing: the cluster of {stream} is now {cluster}, and a restore loses the lines that were sent \
                 after its backup; see `braid agent status`"
            );
            self.metrics.gaps.increment(1);
        }
        Ok(())
    }
}

/// Which cluster has each destination now. A stopped or idle agent has not noticed a change yet.
#[derive(Default)]
pub struct Clusters {
    by_destination: BTreeMap<String, String>,
    /// For each destination that could not be asked, a sentence that says why.
    pub problems: Vec<String>,
}

impl Clusters {
    /// Whether any flow has a note to compare an answer with.
    pub fn are_needed(config: &Config) -> Result<bool, Error> {
        Ok(!noted_destinations(config)?.is_empty())
    }

    /// Asks about the destinations of the flows that have a note.
    pub async fn ask(config: &Config, connection: &Connection) -> Result<Clusters, Error> {
        let timeout = connection.options.call_timeout.min(ASK_TIMEOUT_MAX);
        let mut calls = JoinSet::new();
        for (name, destination) in noted_destinations(config)? {
            let connection = connection.clone();
            calls.spawn(async move { (name, tokio::time::timeout(timeout, ask(&connection, &destination)).await) });
        }
        let mut clusters = Clusters::default();
        for (name, answer) in calls.join_all().await {
            match answer.unwrap_or_else(|_| Err(format!("no answer within {timeout:?}").into())) {
                Ok(cluster) => clusters.by_destination.extend(cluster.map(|cluster| (name, cluster))),
                Err(error) => {
                    clusters.problems.push(format!("can't ask whether a restore has lost lines of {name}: {error}"))
                }
            }
        }
        Ok(clusters)
    }

    /// Whether any flow's stream has ever changed its cluster.
    pub fn have_changed(&self, config: &Config) -> Result<bool, Error> {
        for flow in &config.flows {
            let journal = Journal::new(&config.checkpoint, flow);
            if self.gap(&journal, &flow.destination)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The ID of the flow's gap, acknowledged or not.
    pub(crate) fn gap(&self, journal: &Journal, destination: &Destination) -> Result<Option<u64>, Error> {
        let Some(note) = journal.note()? else { return Ok(None) };
        Ok(match self.by_destination.get(&destination.to_string()) {
            Some(cluster) => Note::after(Some(&note), cluster).gap(),
            None => note.gap(),
        })
    }
}

fn noted_destinations(config: &Config) -> Result<BTreeMap<String, Destination>, Error> {
    let mut destinations = BTreeMap::new();
    for flow in &config.flows {
        if Journal::new(&config.checkpoint, flow).note()?.is_some() {
            destinations.insert(flow.destination.to_string(), flow.destination.clone());
        }
    }
    Ok(destinations)
}

async fn ask(connection: &Connection, destination: &Destination) -> Result<Option<String>, Failure> {
    let answer = match connect(connection, destination).await {
        Ok((client, stream)) => client.cluster_id(&stream).await.map_err(Failure::from),
        Err(error) => Err(error),
    };
    let is_gone = |error: &Failure| {
        error.downcast_ref::<braid_client::Error>().is_some_and(|error| error.kind() == ErrorKind::NotFound)
    };
    if answer.as_ref().is_err_and(is_gone) { Ok(Some(NO_STREAM.into())) } else { answer }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_of_the_cluster_is_a_new_gap() {
        let first = Note::after(None, "a");
        assert_eq!((first.0.as_str(), first.gap()), ("a\n", None));
        assert_eq!(Note::after(Some(&first), "a"), first);

        let second = Note::after(Some(&first), "b");
        assert_eq!(second.0, format!("b {}\n", second.gap().unwrap()));
        assert_eq!(Note::after(Some(&second), "b"), second);

        let again = Note::after(Some(&Note::after(Some(&second), "a")), "b");
        assert!(again.gap().is_some() && again.gap() != second.gap());
        assert!(Note::after(Some(&Note(String::new())), "a").gap().is_some(), "a corrupt note proves nothing");
    }
}
