//! An OpenSearch index. A row's index and document id are the same in every attempt, and documents are only created,
//! so a repeated write changes nothing.

mod bulk;
mod config;
mod sink;
#[cfg(test)]
mod tests;

pub use sink::open;
