//! A compressed slice in AppendSlices.
#![no_main]

use braid_node::aws::decoders;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| decoders::compressed(bytes));
