//! An OpenSearch index. A row's index and document id are the same in every attempt, and documents are only created,
//! so a repeated write changes nothing. With a key, `upsert` takes over.

mod bulk;
mod config;
mod sink;
#[cfg(test)]
mod tests;
mod upsert;

pub use sink::open;
