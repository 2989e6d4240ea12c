//! Exactly-once: gives each record a number, and repeats a batch whose outcome is unknown until it is known.
//!
//! Owns the run of the producer that the cluster knows: its epoch, the next number, and how far earlier runs were. The
//! invariant: a batch in doubt is repeated as it was, with the same numbers, and nothing else is sent to its shards
//! meanwhile (`queue`). The cluster then appends what is missing, and finds the rest.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use braid_env::random;
use braid_env::time::{self, Instant};
use braid_probe::{Bug, Mark, planted, reachable};
use braid_proto::v1;
use braid_stream::producer::NUMBER_MAX;
use braid_stream::{GroupId, HashKey, HashRange};

use super::calls::{self, FALLBACK, is_unsupported};
use super::import::History;
use super::run::is_retryable;
use super::slices;
use crate::caller::{Effect, Failure, Reason, Repeat, backoff};
use crate::client::Client;
use crate::error::Error;
use crate::wire;

/// A run of a producer that numbers its records.
pub(super) struct Numbering {
    client: Client,
    stream: String,
    producer: String,
    /// How far earlier runs were when this one began.
    stored: Vec<(HashRange, u64)>,
    /// What an import compares its input with.
    pub(super) history: History,
    state: Mutex<State>,
    /// Held while the run is opened again.
    opening: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    epoch: u64,
    next: u64,
    /// The run is being opened again: some shards may know an epoch that this producer does not.
    opening: bool,
    has_sent: bool,
    /// When to try AppendSlices again.
    fallback_until: Option<Instant>,
}

/// What an answer asks for.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    /// It is the last word, unless records are still in doubt: an earlier attempt may have appended them.
    Settled { in_doubt: bool },
    /// Repeat the batch after this time, at least. Whether its outcome is in doubt.
    Again { after: Duration, in_doubt: bool },
    /// Begin another run of the producer first: this one is forgotten.
    Reopen { in_doubt: bool },
}

type Answer = Result<v1::AppendSlicesResponse, Failure>;

impl Numbering {
    /// Begins a new run of the producer. From then on, no earlier run can write to the stream.
    pub(super) async fn open(client: Client, stream: &str, producer: &str) -> Result<Numbering, Error> {
        let opened = open(&client, stream, producer).await?;
        let unreadable = |e: wire::Unreadable| e.in_answer_to("OpenProducer");
        let history = History::from_response(&opened).map_err(unreadable)?;
        let (epoch, stored) = wire::opened_producer(opened).map_err(unreadable)?;
        Ok(Numbering {
            client,
            stream: stream.to_owned(),
            producer: producer.to_owned(),
            stored,
            state: Mutex::new(State { epoch, next: history.newest + 1, ..State::default() }),
            history,
            opening: tokio::sync::Mutex::new(()),
        })
    }

    /// The newest number that an earlier run has stored for this hash key; 0 if none.
    pub(super) fn stored(&self, key: HashKey) -> u64 {
        let of_key = self.stored.iter().filter(|(range, _)| range.contains(key) || planted(Bug::StoredByTheHighest));
        of_key.map(|(_, number)| *number).max().unwrap_or(0)
    }

    /// A number for a record to which the application gave none.
    pub(super) fn next(&self) -> u64 {
        let mut state = self.state();
        state.next = (state.next + 1).min(NUMBER_MAX);
        state.next - 1
    }

    /// Whether this run has sent nothing, so that `history` is current.
    pub(super) fn is_unused(&self) -> bool {
        !self.state().has_sent
    }

    fn epoch(&self) -> u64 {
        self.state().epoch
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while locked")
    }

    /// Sends a batch until its outcome is known, or until `until`. The answer then is the last one; records in doubt are
    /// unknown in it.
    pub(super) async fn send(&self, group: GroupId, mut request: v1::AppendSlicesRequest, until: Instant) -> Answer {
        let (mut attempts, mut in_doubt) = (0, false);
        self.state().has_sent = true;
        loop {
            let epoch = self.epoch();
            let run = request.producer.get_or_insert_default();
            (run.name, run.epoch) = (self.producer.clone(), epoch);
            let answer = self.attempt(group, &request).await;
            let after = match self.next_step(&answer, epoch, in_doubt) {
                Next::Settled { in_doubt } => return if in_doubt { doubted(answer) } else { answer },
                _ if Instant::now() >= until => return if in_doubt { doubted(answer) } else { answer },
                Next::Again { after, in_doubt: doubt } => {
                    in_doubt |= doubt;
                    after
                }
                Next::Reopen { in_doubt: doubt } => {
                    in_doubt |= doubt;
                    if let Err(error) = self.reopen(epoch).await {
                        tracing::info!(producer = self.producer, "not opened again yet: {error}");
                    }
                    Duration::ZERO
                }
            };
            reachable!(Mark::ProducerRepeats);
            attempts += 1;
            time::sleep(backoff::wait(attempts, after, &mut random::below)).await;
        }
    }

    /// Sends the batch once: as slices, unless a node has recently not known them.
    async fn attempt(&self, group: GroupId, request: &v1::AppendSlicesRequest) -> Answer {
        let fallback_until = self.state().fallback_until;
        if fallback_until.is_none_or(|until| until <= Instant::now()) {
            match calls::append_slices(&self.client, group, request.clone()).await {
                Err(failure) if is_unsupported(&failure) => {
                    self.state().fallback_until = Some(Instant::now() + FALLBACK);
                }
                answer => return answer,
            }
        }
        calls::put_records(&self.client, group, slices::to_put_records(request)).await.map(slices::from_put_records)
    }

    /// `epoch`: the one of the attempt. `in_doubt`: whether an earlier attempt may have appended records.
    fn next_step(&self, answer: &Answer, epoch: u64, in_doubt: bool) -> Next {
        let response = match answer {
            Err(failure) if failure.effect == Effect::Unknown => {
                return Next::Again { after: failure.retry_after, in_doubt: true };
            }
            Err(failure) if in_doubt && failure.retryable => {
                return Next::Again { after: failure.retry_after, in_doubt };
            }
            // Refused as a whole, by a node that has not looked whether the records are stored.
            Err(_) => return Next::Settled { in_doubt },
            Ok(response) => response,
        };
        let is_unknown = |it: &v1::PutRecordsResultEntry| {
            matches!(it.outcome(), v1::Outcome::Unknown | v1::Outcome::Unspecified)
                && Reason::of(it.error_code()) != Reason::NumberPassed
        };
        let in_doubt = in_doubt || slices::failures(response).any(is_unknown) && !planted(Bug::DoubtForgotten);
        let mut next = Next::Settled { in_doubt: false };
        for result in slices::failures(response) {
            let (reason, after) =
                (Reason::of(result.error_code()), Duration::from_millis(result.retry_after_ms.into()));
            match (result.outcome(), reason) {
                (v1::Outcome::Appended, _) => {}
                (_, Reason::ProducerForgotten) => return Next::Reopen { in_doubt },
                // This run was opened again for another batch, and this attempt was under way with the old epoch.
                (_, Reason::ProducerFenced) if self.epoch() > epoch => next = Next::Again { after, in_doubt },
                // It is being opened again now.
                (_, Reason::ProducerFenced) if self.state().opening => next = Next::Again { after, in_doubt },
                (v1::Outcome::Refused, _) if !in_doubt => {}
                (v1::Outcome::Refused, _) if is_retryable(result) => next = Next::Again { after, in_doubt },
                // The shard has looked for the record, and the fence also stops an earlier attempt that is still on its way.
                (v1::Outcome::Refused, Reason::ProducerFenced) => {}
                // Any other refusal says nothing about the earlier attempt: the stream may be being deleted, for example.
                (v1::Outcome::Refused, _) if matches!(next, Next::Settled { .. }) => next = Next::Settled { in_doubt },
                (v1::Outcome::Refused, _) => {}
                // Only the application can say why it uses a number again.
                (_, Reason::NumberPassed) => {}
                (v1::Outcome::Unknown | v1::Outcome::Unspecified, _) if planted(Bug::DoubtForgotten) => {}
                (v1::Outcome::Unknown | v1::Outcome::Unspecified, _) => next = Next::Again { after, in_doubt },
            }
        }
        next
    }

    /// Begins another run, unless that has happened since `epoch`.
    async fn reopen(&self, epoch: u64) -> Result<(), Error> {
        let _opening = self.opening.lock().await;
        if self.epoch() == epoch {
            self.state().opening = true;
            let opened = open(&self.client, &self.stream, &self.producer).await;
            let mut state = self.state();
            // Also after a failure: another process may have opened the producer by now, and must keep it.
            state.opening = false;
            state.epoch = opened?.epoch;
        }
        Ok(())
    }
}

async fn open(client: &Client, stream: &str, producer: &str) -> Result<v1::OpenProducerResponse, Error> {
    let request = v1::OpenProducerRequest { stream_name: stream.to_owned(), producer: producer.to_owned() };
    let caller = client.caller.bounded();
    let opened =
        caller.call(Repeat::Idempotent, request, |mut node, request| async move { node.open_producer(request).await });
    opened.await
}

/// An earlier attempt may have appended what the last one did not.
fn doubted(answer: Answer) -> Answer {
    match answer {
        Err(failure) => Err(Failure { effect: Effect::Unknown, ..failure }),
        Ok(mut answer) => {
            let failures = answer.runs.iter_mut().filter_map(|run| run.failure.as_mut());
            for result in failures.filter(|result| result.outcome() == v1::Outcome::Refused) {
                result.set_outcome(v1::Outcome::Unknown);
            }
            Ok(answer)
        }
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests {
    use braid_proto::v1::ErrorReason;

    use super::*;
    use crate::testing::FakeCluster;

    fn refused(reason: ErrorReason) -> Answer {
        let result = v1::PutRecordsResultEntry {
            outcome: v1::Outcome::Refused.into(),
            error_code: reason.into(),
            ..Default::default()
        };
        Ok(slices::from_put_records(v1::PutRecordsResponse {
            records: vec![result],
            failed_record_count: 1,
            compressed: None,
        }))
    }

    async fn numbering() -> Numbering {
        let client = FakeCluster::start().await.client().await;
        let state = State { epoch: 7, next: 1, ..State::default() };
        Numbering {
            client,
            stream: "s".into(),
            producer: "billing".into(),
            stored: vec![],
            history: History::default(),
            state: Mutex::new(state),
            opening: tokio::sync::Mutex::new(()),
        }
    }

    /// One shard had forgotten a producer, which opened itself again. Its other shards heard that before it did, and it took their
    /// refusals for final.
    #[tokio::test]
    async fn a_producer_is_not_fenced_by_itself() {
        let numbering = numbering().await;
        let fenced = refused(ErrorReason::ProducerFenced);
        assert_eq!(
            numbering.next_step(&fenced, 7, false),
            Next::Settled { in_doubt: false },
            "another process has the name"
        );
        numbering.state().opening = true;
        let again = Next::Again { after: Duration::ZERO, in_doubt: false };
        assert_eq!(numbering.next_step(&fenced, 7, false), again);
        (numbering.state().opening, numbering.state().epoch) = (false, 8);
        assert_eq!(numbering.next_step(&fenced, 7, false), again);
    }

    #[tokio::test]
    async fn a_record_with_an_unknown_outcome_is_sent_again() {
        let mut answer = refused(ErrorReason::OutcomeUnknown);
        answer.as_mut().unwrap().runs[0].failure.as_mut().unwrap().set_outcome(v1::Outcome::Unknown);
        let again = Next::Again { after: Duration::ZERO, in_doubt: true };
        assert_eq!(numbering().await.next_step(&answer, 7, false), again);
    }

    /// A response was lost, and the stream was deleted or given to another producer before the retry. Readers had seen records
    /// that the producer then reported as refused.
    #[tokio::test]
    async fn only_a_fence_settles_a_record_in_doubt_as_refused() {
        let numbering = numbering().await;
        for reason in [
            ErrorReason::NotTheProducer,
            ErrorReason::StreamNotActive,
            ErrorReason::StreamNotFound,
            ErrorReason::NoStreamKey,
        ] {
            for in_doubt in [false, true] {
                assert_eq!(
                    numbering.next_step(&refused(reason), 7, in_doubt),
                    Next::Settled { in_doubt },
                    "{reason:?}"
                );
            }
        }
        let fenced = refused(ErrorReason::ProducerFenced);
        assert_eq!(numbering.next_step(&fenced, 7, true), Next::Settled { in_doubt: false });
    }

    /// The answer to a call was lost, the stream's limits were lowered, and the repeated call was refused. The records were called
    /// refused, or sent again with other numbers.
    #[tokio::test]
    async fn a_call_that_is_refused_as_a_whole_leaves_the_outcome_of_the_one_before_in_doubt() {
        let numbering = numbering().await;
        let refused = || {
            let why = Failure::not_sent("a record is too long".into());
            Err(Failure { reason: Reason::InvalidArgument, retryable: false, ..why })
        };
        for in_doubt in [false, true] {
            assert_eq!(numbering.next_step(&refused(), 7, in_doubt), Next::Settled { in_doubt });
        }
        assert!(doubted(refused()).is_err_and(|it| it.effect == Effect::Unknown));
    }
}
