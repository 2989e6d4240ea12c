//! An endpoint that follows Firehose's HTTP contract. Delivery is at least once: the endpoint recognizes a repeated
//! request by its id.

mod config;
mod protocol;
mod sink;
#[cfg(test)]
mod tests;

pub use sink::open;
