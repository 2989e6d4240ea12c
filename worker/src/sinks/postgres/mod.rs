//! The postgres sink.

use std::sync::Arc;

use super::Sink;
use crate::context::Context;
use crate::stall::Stall;

pub fn open(_context: &Context, _spec: &braid_pipeline::Postgres) -> Result<Arc<dyn Sink>, Stall> {
    Err(Stall("this destination is not supported".into()))
}
