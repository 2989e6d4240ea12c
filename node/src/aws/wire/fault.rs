//! The faults with which calls are refused, by Kinesis' names.
//!
//! Invariant: every [`FaultKind`] has one name and one HTTP status, here and nowhere else.

use super::value::Structure;

/// The exceptions of Kinesis and Firehose that Braid uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)] // they are Kinesis' names
pub enum FaultKind {
    AccessDenied,
    ConcurrentModification,
    DryRunOperation,
    ExpiredIterator,
    ExpiredNextToken,
    ExpiredToken,
    IncompleteSignature,
    InternalFailure,
    InvalidArgument,
    InvalidKmsResource,
    InvalidSignature,
    KmsNotFound,
    LimitExceeded,
    MissingAuthenticationToken,
    ProvisionedThroughputExceeded,
    RequestTimeout,
    RequestTooLarge,
    ResourceInUse,
    ResourceNotFound,
    Serialization,
    ServiceUnavailable,
    UnknownOperation,
    UnrecognizedClient,
    Validation,
}

impl FaultKind {
    /// The name in `__type`.
    pub fn name(self) -> &'static str {
        match self {
            FaultKind::AccessDenied => "AccessDeniedException",
            FaultKind::ConcurrentModification => "ConcurrentModificationException",
            FaultKind::DryRunOperation => "DryRunOperationException",
            FaultKind::ExpiredIterator => "ExpiredIteratorException",
            FaultKind::ExpiredNextToken => "ExpiredNextTokenException",
            FaultKind::ExpiredToken => "ExpiredTokenException",
            FaultKind::IncompleteSignature => "IncompleteSignatureException",
            FaultKind::InternalFailure => "InternalFailureException",
            FaultKind::InvalidArgument => "InvalidArgumentException",
            FaultKind::InvalidKmsResource => "InvalidKMSResourceException",
            FaultKind::InvalidSignature => "InvalidSignatureException",
            FaultKind::KmsNotFound => "KMSNotFoundException",
            FaultKind::LimitExceeded => "LimitExceededException",
            FaultKind::MissingAuthenticationToken => "MissingAuthenticationTokenException",
            FaultKind::ProvisionedThroughputExceeded => "ProvisionedThroughputExceededException",
            FaultKind::RequestTimeout => "RequestTimeoutException",
            FaultKind::RequestTooLarge => "RequestEntityTooLargeException",
            FaultKind::ResourceInUse => "ResourceInUseException",
            FaultKind::ResourceNotFound => "ResourceNotFoundException",
            FaultKind::Serialization => "SerializationException",
            FaultKind::ServiceUnavailable => "ServiceUnavailableException",
            FaultKind::UnknownOperation => "UnknownOperationException",
            FaultKind::UnrecognizedClient => "UnrecognizedClientException",
            FaultKind::Validation => "ValidationException",
        }
    }

    /// SDKs retry after a status of 500 or above.
    pub fn status(self) -> u16 {
        match self {
            FaultKind::InternalFailure => 500,
            FaultKind::ServiceUnavailable => 503,
            FaultKind::RequestTimeout => 408,
            FaultKind::RequestTooLarge => 413,
            _ => 400,
        }
    }
}

/// The refusal of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Its kind.
    pub kind: FaultKind,
    /// Its message, if any.
    pub message: Option<String>,
    /// Braid's own details. They go into a separate header, because clients compare the message.
    pub detail: Option<String>,
}

impl Fault {
    /// A fault with a message.
    pub fn new(kind: FaultKind, message: impl Into<String>) -> Fault {
        Fault { kind, message: Some(message.into()), detail: None }
    }

    /// A fault without a message.
    pub fn bare(kind: FaultKind) -> Fault {
        Fault { kind, message: None, detail: None }
    }

    /// The same fault with details.
    pub fn because(self, detail: impl Into<String>) -> Fault {
        Fault { detail: Some(detail.into()), ..self }
    }

    /// The fault for a body that can't be parsed, or that is not a structure; Kinesis gives no message for it.
    pub fn unreadable() -> Fault {
        Fault::bare(FaultKind::Serialization)
    }

    /// The fault for a value of the wrong type.
    pub fn serialization(message: &str) -> Fault {
        Fault::new(FaultKind::Serialization, message)
    }

    /// The fault for a value that breaks a constraint.
    pub fn validation(message: &str) -> Fault {
        Fault::new(FaultKind::Validation, message)
    }

    /// The fault for a well-formed parameter that asks for something impossible.
    pub fn argument(message: impl Into<String>) -> Fault {
        Fault::new(FaultKind::InvalidArgument, message)
    }

    /// The answer's body.
    pub fn body(&self) -> Structure {
        // Kinesis spells it with a capital letter here.
        let name = if self.kind == FaultKind::Serialization { "Message" } else { "message" };
        Structure::new().with("__type", self.kind.name()).with_some(name, self.message.as_deref())
    }
}
