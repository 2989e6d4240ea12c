//! Decides whether a change that harms stored state is refused or reported. `braid_pipeline::harm` has the rules.
//!
//! Invariant: a harm is never silent. Either the call fails, or its response and the node's log name the harm.
//!
//! The rules read a current copy of the catalog, and the command names the version that it replaces. Other resources are not
//! locked: a query that is created while its reference table is deleted waits, and says which table it lacks.

use std::fmt::Display;

use braid_pipeline::harm::Harm;
use tracing::warn;

use crate::call::{Error, Reason};

/// A message names at most this many harms, so that it fits into the headers of a gRPC status.
const NAMED_MAX: usize = 3;
const HARM_CHARS_MAX: usize = 500;

/// Returns the harms for the response, or the refusal if the caller has asked for one.
pub(super) fn admit(subject: &impl Display, harms: &[Harm], refuse_harm: bool) -> Result<Vec<String>, Error> {
    if harms.is_empty() {
        return Ok(Vec::new());
    }
    let shortened = |harm: &Harm| format!("{:.HARM_CHARS_MAX$}", harm.to_string());
    let summary = Vec::from_iter(harms.iter().take(NAMED_MAX).map(shortened)).join("; ");
    if refuse_harm {
        return Err(Error::new(Reason::HarmfulChange, summary));
    }
    warn!("a caller makes a harmful change to {subject}: {summary:?}");
    Ok(harms.iter().map(Harm::to_string).collect())
}
