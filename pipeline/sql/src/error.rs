//! Why a query has no result.

use std::io;

use bytesize::ByteSize;

use crate::spool::COLUMNS_MAX;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The query is wrong. The message may have several lines, and may quote records.
    #[error("{0}")]
    Query(String),
    #[error("the query reads more than {COLUMNS_MAX} different fields of a stream: name the ones that it needs")]
    TooManyColumns,
    #[error("the query reads more than {}: choose a shorter time range, or fewer columns", ByteSize(*.0))]
    TooMuchData(u64),
    #[error("cannot write the query's temporary files: {0}; TMPDIR chooses their directory")]
    Spool(#[from] io::Error),
    #[error(transparent)]
    Cluster(#[from] braid_client::Error),
    #[error(transparent)]
    Duckdb(braid_duckdb::Error),
}

impl From<braid_duckdb::Error> for Error {
    fn from(error: braid_duckdb::Error) -> Error {
        match error {
            braid_duckdb::Error::Sql(error) if error.kind == "parser" && error.message.ends_with("near \"-\"") => {
                Error::Query(format!("{error}\nPut a name such as \"page-views\" in double quotes."))
            }
            braid_duckdb::Error::Sql(error) if error.kind == "parser" => Error::Query(error.to_string()),
            other => Error::Duckdb(other),
        }
    }
}
