//! Spreads the records of a stream with even distribution over its shards: Kinesis's strategy `AUTO`.
//!
//! Invariant: records whose client relies on their shard keep their hash keys. So a numbered retry reaches the same shard, even if
//! the strategy has changed meanwhile.

use braid_env::random;
use braid_stream::hash::HashKey;
use braid_stream::record::{AGGREGATE_MAGIC, Record};

use crate::call::PutOptions;

/// 2^128 divided by the golden ratio. Any number of its multiples cover the hash keys almost evenly.
const STEP: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;

/// Gives the records explicit hash keys.
pub(super) fn distribute(records: &mut [Record], options: &PutOptions) {
    if options.keep_order || options.has_terms() || !options.only_shards.is_empty() {
        return;
    }
    let mut hash = u128::from(random::u64()) << 64;
    // KCL drops the parts of an aggregate whose keys are outside its shard.
    for record in records.iter_mut().filter(|record| !record.data.starts_with(&AGGREGATE_MAGIC)) {
        record.explicit_hash = Some(HashKey(hash));
        hash = hash.wrapping_add(STEP);
    }
}
