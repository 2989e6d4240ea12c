//! Sends an alert's transitions to a webhook, to Alertmanager or by mail: one notification for each batch, at least once.
//!
//! Invariant: no notification is dropped. Whatever the receiver responds, the batch waits and is sent again. Only a mail
//! that some of its addresses have got is not: the error stream names the others.

pub mod alertmanager;
mod http;
mod mail;
mod message;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_client::Resource;
use braid_env::time::unix_ms;
use braid_pipeline::Alert;
use braid_pipeline::alert::{MAIL_GROUP_WAIT_MS_DEFAULT, Recipient, Template, Transition};
use braid_runner::runner::pipeline::{Input, Pipeline, decode};
use braid_runner::sinks::Leases;
use braid_stream::limits::MIB;

use self::http::Endpoint;
use self::mail::Mailer;
pub use self::mail::Smtp;
use self::message::Wording;
use crate::batch::Batch;
use crate::context::Context;
use crate::sinks::{Prepared, Sink};
use crate::stall::Stall;

/// The transitions of one request.
const REQUEST_TRANSITIONS_MAX: usize = 1_000;
/// Of the transitions in one mail.
const BATCH_BYTES_MAX: u64 = 16 * MIB;
/// The output stream's Raft group has its own clock.
const CLOCK_MARGIN_MS: u64 = 600_000;

struct Notifier {
    uid: String,
    wording: Wording,
    channel: Channel,
}

enum Channel {
    Webhook(Endpoint, Option<Template>),
    Alertmanager(Endpoint),
    Mail(Mailer),
}

/// The resource's source is the alert's output stream.
pub fn open(context: &Context, resource: &Resource, _leases: Arc<dyn Leases>) -> Result<Pipeline, Stall> {
    let spec: Alert = decode(&resource.spec)?;
    let channel = match spec.recipient()?.expect("only such an alert has notifications") {
        Recipient::Webhook(url) => {
            let template = if spec.template.is_empty() { None } else { Some(Template::parse(&spec)?) };
            Channel::Webhook(Endpoint::new(context, &url, spec.signed)?, template)
        }
        Recipient::Alertmanager(url) => Channel::Alertmanager(Endpoint::new(context, &url, false)?),
        Recipient::Mail(addresses) => Channel::Mail(Mailer::new(&context.worker, addresses)?),
    };
    let (batch_records, default_wait_ms) = match &channel {
        Channel::Webhook(_, Some(template)) if template.is_per_transition => (1, 0),
        Channel::Webhook(..) | Channel::Alertmanager(_) => (REQUEST_TRANSITIONS_MAX, 0),
        Channel::Mail(_) => (usize::MAX, MAIL_GROUP_WAIT_MS_DEFAULT),
    };
    let input = Input {
        start_ms: unix_ms(resource.created).saturating_sub(CLOCK_MARGIN_MS),
        interval: Duration::from_millis(spec.group_wait_ms.unwrap_or(default_wait_ms)),
        batch_bytes: BATCH_BYTES_MAX,
        batch_records,
        ..Input::default()
    };
    let notifier = Notifier { uid: context.uid.clone(), wording: Wording::new(&resource.name, &spec), channel };
    Ok(Pipeline { uid: context.uid.clone(), version: context.version, input, ..Pipeline::to_sink(Arc::new(notifier)) })
}

#[async_trait]
impl Sink for Notifier {
    async fn check(&self) -> Result<(), Stall> {
        match &self.channel {
            Channel::Webhook(endpoint, _) => endpoint.check().await,
            // An empty list changes nothing, and shows whether the URL and the token are right.
            Channel::Alertmanager(endpoint) => alertmanager::send(endpoint, &self.wording, &[]).await,
            Channel::Mail(mailer) => mailer.send(None).await.map(drop),
        }
    }

    async fn prepare(&self, batch: &Batch) -> Result<Prepared, Stall> {
        let transitions = Vec::from_iter(batch.rows.iter().filter_map(|row| Transition::parse(&self.uid, &row.data)));
        let mut prepared = Prepared { filtered: (batch.rows.len() - transitions.len()) as u64, ..Prepared::default() };
        if let Some(first) = batch.rows.iter().find(|row| Transition::parse(&self.uid, &row.data).is_some()) {
            let refused = self.send(&transitions).await?;
            if !refused.is_empty() {
                prepared.rejected.push(first.reject("notification", "Mail.AddressRefused", refused.join("; ")));
            }
        }
        Ok(prepared)
    }
}

impl Notifier {
    /// Returns the mail addresses that were refused.
    async fn send(&self, transitions: &[Transition]) -> Result<Vec<String>, Stall> {
        let wording = &self.wording;
        match &self.channel {
            Channel::Webhook(endpoint, None) => {
                let body = wording.webhook_payload(transitions).to_string();
                endpoint.post(Some(&message::id(transitions)), true, body).await?;
            }
            Channel::Webhook(endpoint, Some(template)) => {
                // A batch from before an update may be larger.
                let size = if template.is_per_transition { 1 } else { transitions.len() };
                for group in transitions.chunks(size) {
                    let body = template.render(|name| wording.placeholder(name, group));
                    endpoint.post(Some(&message::id(group)), template.is_json, body).await?;
                }
            }
            Channel::Alertmanager(endpoint) => alertmanager::send(endpoint, wording, transitions).await?,
            Channel::Mail(mailer) => return mailer.send(Some(wording.mail(transitions))).await,
        }
        Ok(Vec::new())
    }
}
