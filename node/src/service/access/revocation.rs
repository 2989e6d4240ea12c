//! Ends a subscription whose caller has lost the right to it.
//!
//! Invariant: once this node knows that a key is deleted, replaced or expired, or that a policy no longer allows the
//! subscription, it sends no further event. The node that the client called does this: the shard's leader does not know the user.

use std::sync::Arc;
use std::time::Duration;

use braid_env::time;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};

use super::AccessControl;
use super::intent::Target;
use crate::access::{KeyRefused, Keys, Operation, Principal, Secret, Who};
use crate::audit::{Event, Parameters};
use crate::call::{Call, Error, Reason};

/// How often a subscription without events is checked.
const IDLE_CHECK: Duration = Duration::from_millis(500);

const ACTION: &str = "kinesis:SubscribeToShard";

/// What a subscription was allowed with.
struct Grant {
    access: Arc<AccessControl>,
    keys: Keys,
    principal: Principal,
    key_id: String,
    secret: Secret,
    target: Target,
}

impl AccessControl {
    /// Passes `events` on for as long as the caller could subscribe again. Then ends with the reason.
    pub fn while_authorized<T: Send + 'static>(
        self: &Arc<Self>,
        call: &Call,
        target: Target,
        events: BoxStream<'static, Result<T, Error>>,
    ) -> Result<BoxStream<'static, Result<T, Error>>, Error> {
        let (Who::User(user), Some(keys)) = (&call.principal.who, &self.keys) else { return Ok(events) };
        let grant = Grant {
            access: self.clone(),
            keys: keys.clone(),
            principal: call.principal.clone(),
            key_id: user.key().into(),
            secret: keys.current(user.key())?.secret,
            target,
        };
        Ok(Box::pin(stream::unfold(Some((grant, events)), |state| async move {
            let (grant, mut events) = state?;
            loop {
                let next = time::timeout(IDLE_CHECK, events.next()).await;
                if let Err(error) = grant.check() {
                    grant.audit(&error);
                    return Some((Err(error), None));
                }
                if let Ok(event) = next {
                    return Some((event?, Some((grant, events))));
                }
            }
        })))
    }
}

impl Grant {
    fn check(&self) -> Result<(), Error> {
        let key = self.keys.current(&self.key_id)?;
        // Neither secret comes from the caller, so the time of this comparison reveals nothing.
        if key.secret.reveal() != self.secret.reveal() {
            return Err(KeyRefused::Unknown.into());
        }
        // Without its catalog, this node would miss the resource's policy.
        self.access.cluster.catalog()?;
        let principal = Principal { who: Who::User(key.user), from: self.principal.from };
        let verdict = self.access.authorize_action(&principal, ACTION, self.target.clone());
        verdict.map_err(|denied| Error::new(Reason::Denied, denied.to_string()))
    }

    fn audit(&self, error: &Error) {
        if matches!(error.reason, Reason::Denied | Reason::Unauthenticated) {
            let request = Parameters::new().with("streamName", self.target.stream().map(|name| name.as_str()));
            let event = Event::new(&self.principal, Operation::get(ACTION), request);
            self.access.audit.note_event(event.failed("SubscriptionRevoked", &error.message));
        }
    }
}
