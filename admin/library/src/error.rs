//! Why a call of this crate failed.

use braid_devices::registry::RegistryError;
use braid_devices::table::TableError;
use braid_pipeline::SpecError;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A call to the cluster failed.
    #[error(transparent)]
    Cluster(#[from] braid_client::Error),
    /// An argument does not apply.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    NotFound(String),
    /// Nothing was done.
    #[error("{message}")]
    Refused { message: String, advice: Option<String> },
    /// No node served a read in time.
    #[error("{0}")]
    Unreachable(String),
    /// The request is stored, and the workers have not finished it.
    #[error("{0}")]
    Unfinished(String),
    /// The resource's spec is newer than this program.
    #[error(transparent)]
    TooNew(#[from] SpecError),
    /// The cluster's response lacks something, or can't be read.
    #[error("{0}")]
    Failed(String),
}

impl From<TableError> for Error {
    fn from(error: TableError) -> Error {
        let message = error.to_string();
        match error {
            TableError::NoTable => Error::NotFound(message),
            TableError::Conflict | TableError::Refused(_) | TableError::Denied(_) => {
                Error::Refused { message, advice: None }
            }
            // This crate only reads tables, so no outcome is in doubt.
            TableError::Unavailable(_) => Error::Unreachable(message),
        }
    }
}

impl From<RegistryError> for Error {
    fn from(error: RegistryError) -> Error {
        let message = error.to_string();
        match error {
            RegistryError::Table(error) => error.into(),
            RegistryError::Cluster(error) => error.into(),
            RegistryError::Invalid(_) => Error::Invalid(message),
            RegistryError::NotFound(..) => Error::NotFound(message),
            RegistryError::Refused(_) => Error::Refused { message, advice: None },
            RegistryError::Certificate(_) => Error::Failed(message),
        }
    }
}
