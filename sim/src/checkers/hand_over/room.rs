//! The room for producers: resharding uses none of it, and no stream takes another one's share.

use braid_probe::{Limit, limit};
use braid_stream::command::OpenProducer;
use braid_stream::limits::PRODUCERS_MAX;
use braid_stream::{Group, Level, StreamId};

/// For a command that has opened children of the group's own shards.
pub fn check_no_growth(before: &Group, after: &Group, stream: StreamId) -> Result<(), String> {
    let had = before.producer_entries(stream);
    let has = after.producer_entries(stream);
    if before.level() >= Level::PROOFS && has > had {
        return Err(format!("resharding stream {stream} has grown its producers from {had} to {has} entries"));
    }
    Ok(())
}

pub fn check_share(command: &OpenProducer, after: &Group) -> Result<(), String> {
    let stream = command.stream;
    let takes_anybody = after.shards_of(stream).next().is_some() && after.only_producers().get(stream).is_none();
    let is_refused = after.producer_epoch(stream, &command.producer).is_none();
    let entries = after.producer_entries(stream);
    let is_below_share = entries * after.streams_with_producers() < limit(Limit::ProducerEntries, PRODUCERS_MAX);
    if after.level() >= Level::PROOFS && takes_anybody && is_refused && is_below_share {
        return Err(format!("stream {stream} is refused a producer, although it has only {entries} entries"));
    }
    Ok(())
}
