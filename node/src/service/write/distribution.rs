//! Spreads the records of a stream with even distribution over its shards: Kinesis's strategy `AUTO`.
//!
//! Invariant: records whose client relies on their shard keep their hash keys. So a numbered retry reaches the same shard, even if
//! the strategy has changed meanwhile.

use braid_env::random;
use braid_stream::record::{AGGREGATE_MAGIC, Record};

use crate::call::PutOptions;
use crate::routing::StreamRoutes;

/// Gives the records to the open shards in turn. A shard's records get the same explicit hash key, which compresses to nothing.
pub(super) fn distribute(records: &mut [Record], routes: &StreamRoutes, options: &PutOptions) {
    if options.keep_order || options.has_terms() || !options.only_shards.is_empty() {
        return;
    }
    let shards = routes.map.routes();
    let first = random::below(shards.len() as u64) as usize;
    // KCL drops the parts of an aggregate whose keys are outside its shard.
    let plain = records.iter_mut().filter(|record| !record.data.starts_with(&AGGREGATE_MAGIC));
    for (nth, record) in plain.enumerate() {
        record.explicit_hash = Some(shards[(first + nth) % shards.len()].range.start());
    }
}
