//! What a trigger invokes: a function or a webhook.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_pipeline::Trigger;
use bytes::Bytes;
use http::HeaderMap;

use super::webhook::Webhook;
use crate::context::Context;
use crate::functions::{Function, HandlerError};
use crate::stall::Stall;

/// Displays as its kind and name.
#[async_trait]
pub trait Handler: fmt::Display + Send + Sync {
    async fn check(&self) -> Result<(), Stall>;

    /// A `HandlerError` costs the records an attempt. A `Stall` does not. `trace` has the HTTP headers that continue a trace.
    async fn invoke(&self, event: Bytes, trace: HeaderMap) -> Result<Result<Bytes, HandlerError>, Stall>;
}

struct FunctionHandler {
    function: Arc<Function>,
    name: String,
    arn: String,
    timeout: Duration,
}

pub fn open(context: &Context, spec: &Trigger) -> Result<Box<dyn Handler>, Stall> {
    let timeout = Duration::from_millis(spec.timeout_ms());
    match &spec.handler {
        Some(braid_pipeline::Handler::Function(name)) => {
            let function = context.worker.functions.get(name)?;
            let arn = format!("arn:aws:lambda:{}:{}:function:{name}", context.region(), context.account());
            Ok(Box::new(FunctionHandler { function, name: name.clone(), arn, timeout }))
        }
        Some(braid_pipeline::Handler::Webhook(url)) => Ok(Box::new(Webhook::new(context, url, timeout, spec.signed)?)),
        None => Err(Stall("the trigger has no handler".into())),
    }
}

#[async_trait]
impl Handler for FunctionHandler {
    async fn check(&self) -> Result<(), Stall> {
        self.function.check().await
    }

    async fn invoke(&self, event: Bytes, _trace: HeaderMap) -> Result<Result<Bytes, HandlerError>, Stall> {
        self.function.invoke(&self.arn, event, self.timeout).await
    }
}

impl fmt::Display for FunctionHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "function {}", self.name)
    }
}
