//! Why a request was not done, or not wholly. Each protocol maps it to its own codes.

use braid_client::ErrorKind;
use braid_devices::table::TableError;

#[derive(Clone, Debug, thiserror::Error)]
pub enum Refusal {
    #[error("{0}")]
    Denied(String),
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Quota(String),
    /// A stream is missing or refuses the gateway. A retry fails until an operator acts.
    #[error("{0}")]
    Failed(String),
    /// A retry may succeed. Some streams may have the record.
    #[error("{0}")]
    Unavailable(String),
}

/// A reason may quote a message. Reports and tallies keep this much of it.
const REASON_CHARS_MAX: usize = 250;

pub fn shortened(reason: &str) -> String {
    reason.chars().take(REASON_CHARS_MAX).collect()
}

impl Refusal {
    /// The outcome that another task has sent, or has dropped.
    pub fn unless_dropped<T, E>(received: Result<Result<T, Refusal>, E>) -> Result<T, Refusal> {
        received.unwrap_or_else(|_| Err(Refusal::Unavailable("the write was abandoned".into())))
    }

    /// What a device is told. It does not learn the cluster's addresses, users and streams.
    pub fn for_client(&self) -> String {
        match self {
            Refusal::Failed(_) => "the message can't be stored; the gateway's log says why".into(),
            Refusal::Unavailable(_) => "the cluster is unavailable; try again".into(),
            _ => self.to_string(),
        }
    }

    pub fn http_status(&self) -> u16 {
        match self {
            Refusal::Denied(_) => 403,
            Refusal::Invalid(_) => 400,
            Refusal::Quota(_) => 429,
            Refusal::Failed(_) => 500,
            Refusal::Unavailable(_) => 503,
        }
    }

    /// For metrics.
    pub fn label(&self) -> &'static str {
        match self {
            Refusal::Denied(_) => "denied",
            Refusal::Invalid(_) => "invalid",
            Refusal::Quota(_) => "quota",
            Refusal::Failed(_) => "failed",
            Refusal::Unavailable(_) => "unavailable",
        }
    }
}

impl From<TableError> for Refusal {
    fn from(error: TableError) -> Refusal {
        match error {
            TableError::NoTable | TableError::Refused(_) | TableError::Denied(_) => Refusal::Failed(error.to_string()),
            TableError::Conflict | TableError::Unavailable(_) => Refusal::Unavailable(error.to_string()),
        }
    }
}

impl From<braid_client::Error> for Refusal {
    fn from(error: braid_client::Error) -> Refusal {
        let is_final = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidArgument | ErrorKind::Refused);
        if is_final && !error.is_retryable() {
            Refusal::Failed(error.to_string())
        } else {
            Refusal::Unavailable(error.to_string())
        }
    }
}
