//! Alertmanager's API. It keeps alerts only in memory, and takes one for resolved at its `endsAt`.
//!
//! Invariant: a firing key's `endsAt` lies several reminders ahead, so one that is lost or late makes no key flap.

use std::convert::Infallible;
use std::ops::Bound;
use std::sync::Mutex;
use std::time::Duration;

use braid_env::time::wall_ms;
use braid_pipeline::Alert;
use braid_pipeline::alert::{Latest, Recipient, Transition};
use braid_runner::runner::health::{Health, Part};
use serde_json::Value;
use tokio::time::sleep;

use super::REQUEST_TRANSITIONS_MAX;
use super::http::Endpoint;
use super::message::Wording;
use crate::context::Context;
use crate::stall::Stall;

/// Prometheus has the same two times.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);
const VALID_MS: i64 = 240_000;
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn send(endpoint: &Endpoint, wording: &Wording, transitions: &[Transition]) -> Result<(), Stall> {
    let end = Transition::time_text(wall_ms() as i64 + VALID_MS);
    let alerts = Value::from_iter(transitions.iter().map(|transition| wording.alert(transition, &end)));
    endpoint.post(None, true, alerts.to_string()).await
}

/// If the alert goes to Alertmanager, sends all firing keys again: at once, and then every minute.
pub async fn remind(context: &Context, spec: &Alert, latest: &Mutex<Latest>, health: &Health) -> Infallible {
    let Ok(Some(Recipient::Alertmanager(url))) = spec.recipient() else { std::future::pending::<!>().await };
    let _held = health.hold(Part::Reminders);
    loop {
        match remind_of_all(context, spec, &url, latest).await {
            Ok(()) => {
                health.clear(Part::Reminders);
                sleep(REMINDER_INTERVAL).await;
            }
            Err(stall) => {
                health.stall(Part::Reminders, &Stall(format!("can't notify: {stall}")));
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

async fn remind_of_all(context: &Context, spec: &Alert, url: &str, latest: &Mutex<Latest>) -> Result<(), Stall> {
    let endpoint = Endpoint::new(context, url, false)?;
    let mut after = Bound::Unbounded;
    loop {
        // Each piece is taken just before it is sent, or it could revive a key that has resolved meanwhile.
        let piece = {
            let latest = latest.lock().expect("no panic while locked");
            let rest = latest.by_key.range::<String, _>((after, Bound::Unbounded)).map(|(_, transition)| transition);
            Vec::from_iter(rest.filter(|transition| transition.is_firing()).take(REQUEST_TRANSITIONS_MAX).cloned())
        };
        let Some(last) = piece.last() else { return Ok(()) };
        after = Bound::Excluded(last.key_text());
        send(&endpoint, &Wording::new(&last.alert, spec), &piece).await?;
    }
}
