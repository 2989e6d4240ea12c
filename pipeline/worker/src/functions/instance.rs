//! One process of a function, with its own Runtime API. It handles one invocation at a time.

use std::net::Ipv4Addr;
use std::time::Duration;

use bytes::Bytes;
use http::HeaderValue;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use super::HandlerError;
use super::process::Process;
use super::runtime_api::{Call, Invocation, RuntimeApi};
use crate::config;

/// For a process to ask for an event. Longer than Lambda's 10 s, because many may start at once on few cores.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Instance {
    process: Process,
    api: RuntimeApi,
    /// The process's open request for the next event.
    poll: Option<oneshot::Sender<Invocation>>,
}

impl Instance {
    /// Returns when the process is initialized, or else with the cause.
    pub async fn start(name: &str, config: &config::Function) -> Result<Instance, String> {
        let no_port = |error| format!("can't listen on loopback: {error}");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(no_port)?;
        let process = Process::spawn(name, config, listener.local_addr().map_err(no_port)?)?;
        let mut instance = Instance { process, api: RuntimeApi::serve(name, listener), poll: None };
        let Err(cause) = instance.ready().await else { return Ok(instance) };
        Err(match (&cause, instance.process.last_output().await) {
            (NotReady::Init(_), _) | (_, None) => cause.to_string(),
            (_, Some(line)) => format!("{cause}; its last output: {line}"),
        })
    }

    /// Waits until the process asks for an event.
    pub async fn ready(&mut self) -> Result<(), NotReady> {
        let polling = async {
            while self.process.has_exited() || self.poll.as_ref().is_none_or(oneshot::Sender::is_closed) {
                match self.next_call().await? {
                    Call::Next(poll) => self.poll = Some(poll),
                    Call::InitError(error) => return Err(NotReady::Init(error)),
                    Call::Result { .. } => {}
                }
            }
            Ok(())
        };
        tokio::time::timeout(READY_TIMEOUT, polling).await.unwrap_or(Err(NotReady::Silent))
    }

    /// Call it after [`Instance::ready`]. After the outer error, the instance is unusable.
    pub async fn invoke(
        &mut self,
        arn: HeaderValue,
        event: Bytes,
        timeout: Duration,
    ) -> Result<Result<Bytes, HandlerError>, HandlerError> {
        let invocation = Invocation::new(arn, event, timeout);
        let exited = |cause: NotReady| HandlerError::new("Runtime.ExitError", &cause.to_string());
        let mut call = Call::Next(self.poll.take().expect("the instance is ready"));
        let responded = async {
            loop {
                match call {
                    // A runtime whose request broke asks again, and gets the same event.
                    Call::Next(poll) => drop(poll.send(invocation.clone())),
                    Call::Result { id, result, accepted } if id == invocation.id => {
                        let _ = accepted.send(());
                        return Ok(result);
                    }
                    Call::Result { .. } => {}
                    Call::InitError(error) => return Err(error),
                }
                call = self.next_call().await.map_err(exited)?;
            }
        };
        tokio::time::timeout(timeout, responded).await.unwrap_or_else(|_| Err(HandlerError::timed_out(timeout)))
    }

    async fn next_call(&mut self) -> Result<Call, NotReady> {
        tokio::select! {
            // A process reports its error and then exits.
            biased;
            Some(call) = self.api.calls.recv() => Ok(call),
            status = self.process.exit_status() => Err(NotReady::Exited(status)),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum NotReady {
    #[error("{0}")]
    Init(HandlerError),
    #[error("the process ended with {0}")]
    Exited(String),
    #[error("the process did not ask the Lambda Runtime API for an event within {READY_TIMEOUT:?}")]
    Silent,
}
