//! Takes a message to everything that it reaches: rules' streams, a shadow, the retained messages, and the bus.
//!
//! Invariant: a [`Receipt`] succeeds only when all these writes are on disk in two zones. The one exception is a write
//! that no retry would get past. It fails alone, and the rule's error action or `set_aside` has stored the message instead.
//!
//! Publishing has two steps, so that a connection can have many messages in flight and still keep their order. The first
//! hands the writes to the producers. The receipt waits for them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use braid_client::PutRecord;
use braid_devices::rule::{ActionFailure, Effect, PAYLOAD_BYTES_MAX, Rule, error_document};
use braid_devices::set_aside::{NO_SUCH_RULE, NOT_RETAINED};
use braid_devices::shadow::{Request, Response};
use braid_devices::sql::Input;
use braid_devices::topic::{check_topic, direct_to_rule};
use braid_env::time::wall_ms;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use serde_json::json;
use tokio::time::timeout;

use crate::access::{self, Identity, Way};
use crate::bus::dispatch::Job;
use crate::gateway::Gateway;
use crate::message::{Envelope, Frame, Message};
use crate::principal::Principal;
use crate::qos2::Staged;
use crate::refusal::Refusal;
use crate::snapshot::Rights;
use crate::{headers, jobs, retained, set_aside, stored};

pub type Receipt = BoxFuture<'static, Result<(), Refusal>>;

/// How often one message may lead to another, by republishing or through a shadow.
const HOPS_MAX: u8 = 4;
/// For the first step.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// AWS's limit.
const PROPERTIES_BYTES_MAX: usize = 8 << 10;

/// What a refusal would lead to.
#[derive(Copy, Clone, PartialEq)]
pub enum Sender {
    /// It gets the reason, and goes on: MQTT 5 with QoS 1, or a request.
    Refusable,
    /// It can only be disconnected, and may then send the same message for ever: MQTT 3.1.1, or QoS 0.
    Unrefusable,
    /// Nobody would send the message again: a will, or an event of a connection.
    Gone,
}

/// What a message shares with those that follow from it.
#[derive(Clone)]
pub struct Route {
    gateway: Arc<Gateway>,
    rights: Arc<Rights>,
    principal: Arc<str>,
    thing: Option<Arc<str>>,
    sender: Sender,
    received_ms: u64,
    hops: u8,
    /// With QoS 2: it holds the writes back.
    staged: Option<Arc<Staged>>,
    /// With QoS 2: the actions that have led to this message. They tell its records from those of the other hops.
    path: String,
}

/// What has become of a client's message.
pub struct Published {
    /// A refusal comes through it too.
    pub receipt: Receipt,
    /// If it was a job's request. The response is on its way to the subscribers already.
    pub response: Option<Arc<Message>>,
    /// The first step was cut short, so the receipt fails and the client will send the message again.
    pub is_interrupted: bool,
}

pub async fn publish(
    gateway: &Arc<Gateway>,
    principal: &Principal,
    mut message: Message,
    sender: Sender,
    staged: Option<Arc<Staged>>,
) -> Published {
    message.thing = principal.thing().map(str::to_owned);
    message.client_id = principal.client_id.clone();
    let mut response = None;
    let submit = async {
        let rights = gateway.rights().await?;
        let identity = admit(&rights, principal, &message)?;
        if let Some(operation) = jobs::topics::request(&message.topic) {
            let made = Box::pin(jobs::topics::respond(gateway, principal, operation, &message)).await?;
            return Ok(jobs::topics::send(gateway, response.insert(made).clone()));
        }
        Route { staged, ..Route::new(gateway, rights, identity, sender) }.submit(message).await
    };
    let late = || Refusal::Unavailable("the cluster takes records too slowly".into());
    let submitted = timeout(SUBMIT_TIMEOUT, submit).await.unwrap_or_else(|_| Err(late()));
    let is_interrupted = matches!(submitted, Err(Refusal::Unavailable(_)));
    Published { receipt: async { submitted?.await }.inspect(count).boxed(), response, is_interrupted }
}

/// Publishes a message that the gateway has made, and waits until it is stored.
pub async fn emit(
    gateway: &Arc<Gateway>,
    identity: Identity<'_>,
    message: Message,
    sender: Sender,
) -> Result<(), Refusal> {
    Route::new(gateway, gateway.rights().await?, identity, sender).submit(message).await?.await
}

pub fn count(result: &Result<(), Refusal>) {
    static STORED: OnceLock<metrics::Counter> = OnceLock::new();
    let counter = |outcome: &'static str| metrics::counter!("braid_gateway_messages_total", "outcome" => outcome);
    match result {
        Ok(()) => STORED.get_or_init(|| counter("stored")).increment(1),
        Err(refusal) => counter(refusal.label()).increment(1),
    }
}

/// Whether this client may publish this message.
pub fn admit<'a>(rights: &Rights, principal: &'a Principal, message: &Message) -> Result<Identity<'a>, Refusal> {
    let topic = message.topic.as_str();
    check_topic(topic).map_err(Refusal::Invalid)?;
    let identity = principal.authorize(rights, Way::Publish, topic)?;
    if message.retain {
        principal.authorize(rights, Way::Retain, topic)?;
    }
    let is_request = direct_to_rule(topic).is_some()
        || Request::from_topic(topic).is_some()
        || jobs::topics::request(topic).is_some();
    // Nobody may forge an event, a shadow's response or an envelope.
    if matches!(topic.split('/').next(), Some("$aws" | "$braid" | "$share")) && !is_request {
        return Err(Refusal::Denied(format!("the topic {topic:?} is reserved")));
    }
    if message.retain && is_request {
        return Err(Refusal::Invalid(format!("a message to {topic:?} can't be retained")));
    }
    for (what, bytes, max) in [
        ("payload", message.payload.len(), PAYLOAD_BYTES_MAX),
        ("properties", message.properties.bytes(), PROPERTIES_BYTES_MAX),
    ] {
        if bytes > max {
            return Err(Refusal::Invalid(format!("{bytes} bytes of {what}; the limit is {max}")));
        }
    }
    Ok(identity)
}

impl Route {
    pub fn new(gateway: &Arc<Gateway>, rights: Arc<Rights>, identity: Identity<'_>, sender: Sender) -> Route {
        Route {
            gateway: gateway.clone(),
            rights,
            principal: identity.principal().into(),
            thing: identity.thing().map(Arc::from),
            sender,
            received_ms: wall_ms(),
            hops: 0,
            staged: None,
            path: String::new(),
        }
    }

    /// Boxed, because republishing makes it recursive.
    fn submit(&self, message: Message) -> BoxFuture<'_, Result<Receipt, Refusal>> {
        Box::pin(async move {
            let message = Arc::new(message);
            let mut receipts = Vec::new();
            if message.retain {
                receipts.extend(Box::pin(self.retain(&message)).await?);
            }
            let on_bus = self.put_on_bus(&message).await?;
            let input = self.input(&message);
            for rule in self.rules(&message.topic) {
                receipts.push(self.act(rule, &input, &message).await);
            }
            receipts.extend(self.unusable_rules(&message));
            if let Some(request) = Request::from_topic(&message.topic) {
                receipts.push(Box::pin(self.shadow(&request, &message.payload)).await?.1);
            }
            // Last, because they tend to be done first: the connection then wakes once.
            receipts.extend(on_bus.into_iter().flatten());
            Ok(all(receipts))
        })
    }

    /// For its subscribers, and for the gateways that watch for its thing's silence.
    async fn put_on_bus(&self, message: &Arc<Message>) -> Result<[Option<Receipt>; 2], Refusal> {
        let (gateway, has_subscribers) = (&self.gateway, direct_to_rule(&message.topic).is_none());
        let frame = match &message.thing {
            _ if has_subscribers && !gateway.bus.is_sharded() => Some(Frame::Message(message.clone())),
            Some(thing) if gateway.hub.is_due(thing) => Some(Frame::Heard { thing: thing.clone() }),
            _ => None,
        };
        let broadcast = match frame {
            Some(frame) => Some(Box::pin(gateway.bus.broadcast(&frame)).await?.map_ok(drop).boxed()),
            None => None,
        };
        let dispatch = || match (&self.staged, Envelope::new(message.clone())) {
            (Some(staged), envelope) => staged.dispatch(envelope),
            (None, envelope) => {
                let (job, receipt) = Job::new(envelope);
                gateway.dispatcher.submit(job);
                receipt
            }
        };
        Ok([broadcast, (has_subscribers && gateway.bus.is_sharded()).then(dispatch)])
    }

    /// A message that can't be retained still goes everywhere else, unless its sender can be told. The receipt sets it aside.
    async fn retain(&self, message: &Arc<Message>) -> Result<Option<Receipt>, Refusal> {
        let refusal = match retained::store(&self.gateway, message, self.sender == Sender::Gone).await {
            Ok(()) => return Ok(None),
            Err(refusal @ Refusal::Quota(_)) if self.sender == Sender::Refusable => return Err(refusal),
            Err(refusal) if self.is_retried(&refusal) => return Err(refusal),
            Err(refusal) => refusal,
        };
        // Later subscribers must not get the outdated message.
        match retained::remove(&self.gateway, message).await {
            Err(refusal) if self.is_retried(&refusal) => Err(refusal),
            _ => Ok(Some(self.set_aside(NOT_RETAINED, None, message, refusal.to_string()))),
        }
    }

    fn is_retried(&self, refusal: &Refusal) -> bool {
        matches!(refusal, Refusal::Unavailable(_)) && self.sender != Sender::Gone
    }

    /// Runs a shadow's request. The receipt waits for the messages that announce the response.
    pub async fn shadow(&self, request: &Request, payload: &[u8]) -> Result<(Response, Receipt), Refusal> {
        let mut next = self.next_hop()?;
        let response = stored::shadow(&self.gateway, request, payload).await?;
        let mut receipts = Vec::new();
        for (topic, payload) in request.messages(&response) {
            check_topic(&topic).map_err(Refusal::Invalid)?;
            next.path = self.path_to(topic.rsplit('/').next().unwrap_or_default(), 0);
            receipts.push(next.submit(Message::new(topic, payload)).await?);
        }
        Ok((response, all(receipts)))
    }

    fn rules(&self, topic: &str) -> Vec<&Arc<Rule>> {
        match direct_to_rule(topic) {
            Some((name, _)) => Vec::from_iter(self.rights.rules.get(name)),
            None => self.rights.rules_by_filter.find(topic).into_iter().map(|name| &self.rights.rules[name]).collect(),
        }
    }

    /// Sets the message aside for each rule that it is meant for, but that is missing or can't be parsed.
    fn unusable_rules(&self, message: &Message) -> Vec<Receipt> {
        let Rights { rules, unparsable, .. } = &*self.rights;
        let named = direct_to_rule(&message.topic).map(|(name, _)| name);
        if let Some(name) = named.filter(|name| !rules.contains_key(*name) && !unparsable.contains_key(*name)) {
            return vec![self.set_aside(NO_SUCH_RULE, Some(name), message, format!("there is no rule {name:?}"))];
        }
        let mut receipts = Vec::new();
        for (name, rule) in unparsable {
            if named.map_or_else(|| rule.may_select(&message.topic), |named| named == name) {
                count_failure(name);
                let why = format!("{} can't parse the rule: {}", self.gateway.name, rule.why);
                receipts.push(self.set_aside(name, Some(name), message, why));
            }
        }
        receipts
    }

    fn input<'a>(&'a self, message: &'a Message) -> Input<'a> {
        let topic = direct_to_rule(&message.topic).map_or(message.topic.as_str(), |(_, topic)| topic);
        let mut input =
            Input::new(topic, &message.payload, message.client_id.as_deref(), &self.principal, self.received_ms);
        input.thing = self.thing.as_deref();
        input.user_properties = &message.properties.user;
        input
    }

    async fn act(&self, rule: &Arc<Rule>, input: &Input<'_>, message: &Arc<Message>) -> Receipt {
        let (effects, mut failures) = rule.evaluate(input);
        let mut receipts = Vec::new();
        for (action, effect) in effects {
            let submitted = self.write(effect, message, self.path_to(&rule.name, action)).await;
            receipts.push((action, submitted));
        }
        // Error actions run after the commit, and so at least once.
        let (route, rule, message) = (Route { staged: None, ..self.clone() }, rule.clone(), message.clone());
        Box::pin(async move {
            for (action, submitted) in receipts {
                match async { submitted?.await }.await {
                    Ok(()) => {}
                    Err(refusal) if route.is_retried(&refusal) => return Err(refusal),
                    Err(refusal) => failures.push(ActionFailure { action, message: refusal.to_string() }),
                }
            }
            if failures.is_empty() { Ok(()) } else { Box::pin(route.report(&rule, &message, &failures)).await }
        })
    }

    /// Gives the failures to the rule's error action. If there is none, or it fails too, the message is set aside.
    async fn report(&self, rule: &Rule, message: &Message, failures: &[ActionFailure]) -> Result<(), Refusal> {
        count_failure(&rule.name);
        let input = self.input(message);
        let mut report = rule.report(&input, failures);
        if let Some(effect) = rule.error_effect(&input, &report) {
            match async { self.write(effect.map_err(Refusal::Invalid)?, message, String::new()).await?.await }.await {
                Err(refusal) if !self.is_retried(&refusal) => report["errorActionFailure"] = refusal.to_string().into(),
                result => return result,
            }
        }
        set_aside::store(&self.gateway, &rule.name, &message.topic, &report).await
    }

    /// For a failure that belongs to no action. `cause` names its tally.
    fn set_aside(&self, cause: &str, rule: Option<&str>, message: &Message, why: String) -> Receipt {
        let report = error_document(rule, &self.input(message), vec![json!({ "errorMessage": why })]);
        let (gateway, cause, key) = (self.gateway.clone(), cause.to_owned(), message.topic.clone());
        Box::pin(async move { set_aside::store(&gateway, &cause, &key, &report).await })
    }

    fn path_to(&self, rule: &str, action: usize) -> String {
        self.staged.as_ref().map(|_| format!("{}{rule}/{action}/", self.path)).unwrap_or_default()
    }

    async fn write(&self, effect: Effect, message: &Message, path: String) -> Result<Receipt, Refusal> {
        match effect {
            Effect::Append { stream, key, data } => {
                let metadata = headers::from_message(message, &data);
                let record = PutRecord::new(key, data).with_metadata(metadata);
                match &self.staged {
                    Some(staged) => Box::pin(staged.append(&self.gateway.writers, path, &stream, record)).await,
                    None => Ok(self.gateway.producers.append(&stream, record).await?.map_ok(drop).boxed()),
                }
            }
            Effect::Republish { topic, data } => {
                access::authorize_republish(&topic)?;
                Route { path, ..self.next_hop()? }.submit(Message::new(topic, data)).await
            }
        }
    }

    fn next_hop(&self) -> Result<Route, Refusal> {
        if self.hops == HOPS_MAX {
            return Err(Refusal::Failed(format!(
                "a message led to another {HOPS_MAX} times: do the rules form a loop?"
            )));
        }
        Ok(Route { hops: self.hops + 1, ..self.clone() })
    }
}

/// Waits for every receipt, also after a failure: the others may still have to run error actions.
fn all(receipts: Vec<Receipt>) -> Receipt {
    Box::pin(async {
        let mut result = Ok(());
        for receipt in receipts {
            result = result.and(receipt.await);
        }
        result
    })
}

fn count_failure(rule: &str) {
    metrics::counter!("braid_gateway_rule_failures_total", "rule" => rule.to_owned()).increment(1);
}
