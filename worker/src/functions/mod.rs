//! Runs the operator's functions through the Lambda Runtime API.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::config::Config;
use crate::stall::Stall;

pub struct Functions;

pub struct Function;

/// The handler ran and failed: it raised an error, timed out, exited, or its response is too large.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HandlerError {
    pub code: String,
    pub message: String,
}

impl Functions {
    pub fn new(_config: &Config) -> Functions {
        Functions
    }

    pub fn get(&self, name: &str) -> Result<Arc<Function>, Stall> {
        Err(Stall(format!("the worker has no function {name}")))
    }
}

impl Function {
    /// Starts a process unless one runs, and waits until it is initialized.
    pub async fn check(&self) -> Result<(), Stall> {
        Err(Stall("functions are not supported".into()))
    }

    /// Waits for a free process. A function that can't start is a `Stall`. Cancel-safe.
    pub async fn invoke(
        &self,
        _arn: &str,
        _event: Bytes,
        _timeout: Duration,
    ) -> Result<Result<Bytes, HandlerError>, Stall> {
        Err(Stall("functions are not supported".into()))
    }
}
