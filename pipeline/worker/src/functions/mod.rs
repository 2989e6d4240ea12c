//! Runs the operator's functions through the Lambda Runtime API.
//!
//! ```text
//! Function ─▶ pool ─▶ instance ─┬▶ process       the command, in its own process group ─▶ output, to the log
//!                               └▶ runtime_api   the listener that it polls ─▶ peer, who may connect
//! ```
//! This is no sandbox: a function runs as the worker's user.

mod instance;
mod output;
mod peer;
mod pool;
mod process;
#[cfg(test)]
pub mod python_tests;
mod runtime_api;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use braid_pipeline::limits::PAYLOAD_BYTES_MAX;
use bytes::Bytes;
use http::HeaderValue;

use self::pool::Pool;
use crate::config::Config;
use crate::stall::{Stall, one_line};

/// An error is copied into each failed record, and must fit into a worker's report.
const ERROR_CODE_BYTES_MAX: usize = 100;
const ERROR_MESSAGE_BYTES_MAX: usize = 600;

pub struct Functions(BTreeMap<String, Arc<Function>>);

/// Dropping it ends its processes.
pub struct Function(Arc<Pool>);

/// The handler ran and failed: it raised an error, timed out, exited, or its response is too large.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{code}: {message}")]
pub struct HandlerError {
    pub code: String,
    pub message: String,
}

impl Functions {
    /// Starts no process yet.
    pub fn new(config: &Config) -> Functions {
        let function = |(name, config): (&String, _)| (name.clone(), Arc::new(Function(Pool::new(name, config))));
        Functions(config.functions.iter().map(function).collect())
    }

    pub fn get(&self, name: &str) -> Result<Arc<Function>, Stall> {
        self.0.get(name).cloned().ok_or_else(|| {
            Stall(format!(
                "the worker has no function {name}: add [functions.{name}] to the worker's configuration, with a line \
                 such as command = [\"python3\", \"-m\", \"awslambdaric\", \"app.handler\"]"
            ))
        })
    }
}

impl Function {
    /// Starts a process unless one runs, and waits until it is initialized.
    pub async fn check(&self) -> Result<(), Stall> {
        if !self.0.is_busy() {
            self.0.release(self.0.acquire().await?);
        }
        Ok(())
    }

    /// Waits for a free process; `timeout` starts then. A function that can't start is a `Stall`.
    ///
    /// Cancel-safe: it kills the handler, which could otherwise overtake a later invocation with the same keys.
    pub async fn invoke(
        &self,
        arn: &str,
        event: Bytes,
        timeout: Duration,
    ) -> Result<Result<Bytes, HandlerError>, Stall> {
        if event.len() as u64 > PAYLOAD_BYTES_MAX {
            return Ok(Err(HandlerError::event_too_large()));
        }
        let arn = HeaderValue::try_from(arn).map_err(|error| Stall::caused_by("the ARN is malformed", &error))?;
        let mut loan = self.0.acquire().await?;
        Ok(loan.instance.invoke(arn, event, timeout).await.and_then(|result| {
            self.0.release(loan);
            result
        }))
    }
}

impl HandlerError {
    /// Escapes and shortens both texts, which may come from the handler.
    pub fn new(code: &str, message: &str) -> HandlerError {
        HandlerError { code: one_line(code, ERROR_CODE_BYTES_MAX), message: one_line(message, ERROR_MESSAGE_BYTES_MAX) }
    }

    pub fn timed_out(timeout: Duration) -> HandlerError {
        HandlerError::new("Sandbox.Timedout", &format!("no response within {}", humantime::format_duration(timeout)))
    }

    pub fn event_too_large() -> HandlerError {
        HandlerError::new("RequestTooLarge", &format!("the event has more than {PAYLOAD_BYTES_MAX} bytes"))
    }

    pub fn response_too_large() -> HandlerError {
        let message = format!("the response has more than {PAYLOAD_BYTES_MAX} bytes");
        HandlerError::new("Function.ResponseSizeTooLarge", &message)
    }

    /// Whether the event or the response was too large, so that fewer records may succeed.
    pub fn is_too_large(&self) -> bool {
        ["RequestTooLarge", "Lambda.RequestTooLarge", "Function.ResponseSizeTooLarge", "Http.413"]
            .contains(&&*self.code)
    }
}
