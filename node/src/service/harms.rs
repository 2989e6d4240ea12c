//! Decides whether a change that harms stored state is refused or reported. `braid_pipeline::harm` has the rules.
//!
//! Invariant: a harm is never silent. Either the call fails, or its response and the node's log name the harm. The caller learns
//! no name that their policy hides.
//!
//! The rules read a current copy of the catalog, and the command names the version that it replaces. Other resources are not
//! locked: a query that is created while its reference table is deleted waits, and says which table it lacks.

use braid_pipeline::harm::Harm;
use braid_pipeline::{Delivery, DocumentActions, Query, Source, Spec};
use braid_stream::StreamName;
use braid_stream::catalog::{DocumentKind, ResourceKey};
use tracing::warn;

use super::access::{AccessControl, Permission, Target};
use crate::call::{Call, Error, Reason};

/// A message names at most this many harms, so that it fits into the headers of a gRPC status.
const NAMED_MAX: usize = 3;
const HARM_CHARS_MAX: usize = 500;

/// Returns the harms of a change to `subject` for the response, or the refusal if the caller has asked for one.
pub(super) fn admit(
    access: &AccessControl,
    call: &Call,
    subject: &StreamName,
    harms: &[Harm],
    refuse_harm: bool,
) -> Result<Vec<String>, Error> {
    if harms.is_empty() {
        return Ok(Vec::new());
    }
    let mut described: Vec<String> = harms.iter().map(|harm| describe(access, call, subject, harm)).collect();
    described.dedup();
    if refuse_harm {
        return Err(Error::new(Reason::HarmfulChange, summarize(&described)));
    }
    warn!("a caller asks for a harmful change to {subject}: {:?}", summarize(harms));
    Ok(described)
}

/// Words a harm for the caller.
fn describe(access: &AccessControl, call: &Call, subject: &StreamName, harm: &Harm) -> String {
    let may_describe = |kind, name: &str| {
        StreamName::parse(name)
            .is_ok_and(|name| access.resource_visibility(call, &ResourceKey::new(kind, name)).is_ok())
    };
    let may_get_schema = || {
        let get = Permission::new(DocumentActions::new(DocumentKind::Schema).get, Target::Stream(subject.clone()));
        access.check_permission(&call.principal, &get).is_ok()
    };
    match harm {
        Harm::TableInUse { query, .. } | Harm::ColumnInUse { query, .. } if !may_describe(Query::KIND, query) => {
            "a query that you may not describe needs this table as it is".into()
        }
        Harm::DeliveryLoop { source_name } if !may_describe(Source::KIND, source_name) => {
            "a source that you may not describe reads this table, so each change would loop forever".into()
        }
        Harm::SourceLoop { delivery } if !may_describe(Delivery::KIND, delivery) => {
            "a delivery that you may not describe writes to one of these tables, so each change would loop forever"
                .into()
        }
        Harm::IncompatibleSchema { .. } if !may_get_schema() => "it is not compatible with the stored schema".into(),
        _ => harm.to_string(),
    }
}

fn summarize(harms: &[impl ToString]) -> String {
    let shortened = harms.iter().take(NAMED_MAX).map(|harm| format!("{:.HARM_CHARS_MAX$}", harm.to_string()));
    Vec::from_iter(shortened).join("; ")
}
