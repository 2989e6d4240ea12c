//! Explains why a request failed.
//!
//! Invariant: of an XML response, only the code is shown. The rest may repeat the signed request, a token, or a key with a
//! record's values.

use std::error::Error;
use std::io::{self, ErrorKind};

use braid_env::bucket::ARCHIVED;

/// Returns the root cause on one line. Its kind is `NotFound`, `AlreadyExists`, [`ARCHIVED`] or `Other`.
pub fn explain(error: object_store::Error) -> io::Error {
    let mut kind = match error {
        object_store::Error::NotFound { .. } => ErrorKind::NotFound,
        object_store::Error::AlreadyExists { .. } => ErrorKind::AlreadyExists,
        _ => ErrorKind::Other,
    };
    let causes = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source());
    let cause = causes.last().expect("begins with the error").to_string();
    let text = if let Some((_, rest)) = cause.split_once("<Code>") {
        let code = rest.split(|next: char| !next.is_alphanumeric() && next != '.').next().unwrap_or_default();
        if code == "InvalidObjectState" {
            kind = ARCHIVED;
        }
        format!("{} ({code:.64})", meaning(code))
    } else if cause.ends_with("UnknownIssuer") {
        "no trusted CA has issued the server's certificate: check the setting for the CA file (UnknownIssuer)".into()
    } else {
        let first_line = cause.split(|next: char| next == '<' || next.is_control()).next().unwrap_or_default();
        format!("{:.300}", first_line.trim_end_matches([':', ' ']))
    };
    io::Error::new(kind, text)
}

fn meaning(code: &str) -> &'static str {
    match code {
        "NoSuchBucket" => "the bucket does not exist",
        "NoSuchKey" => "the object does not exist",
        "InvalidObjectState" => "the object is archived",
        "PreconditionFailed" => "the object exists already",
        "InvalidAccessKeyId" => "the server does not know the access key",
        "SignatureDoesNotMatch" => "the secret key is wrong",
        "ExpiredToken" => "the credentials have expired",
        "AccessDenied" => {
            "permission denied: the key must be allowed to list, put, get and delete, and to use any KMS key"
        }
        "AuthorizationHeaderMalformed" | "PermanentRedirect" => "the bucket is in another region",
        "RequestTimeTooSkewed" => "this machine's clock differs from the server's",
        "SlowDown" => "the server is throttling requests",
        "NotImplemented" | "InvalidArgument" | "InvalidRequest" => {
            "the server refuses the request; check the settings for the KMS key and for checksums, which Object Lock \
             needs and some servers don't support"
        }
        _ if code.starts_with("KMS.") => "the server can't use the KMS key",
        _ => "the server returned an error",
    }
}
