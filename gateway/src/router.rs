//! Takes a message to everything that it reaches: rules' streams, a shadow, the retained messages, and the bus.
//!
//! Invariant: a [`Receipt`] succeeds only when all these writes are on disk in two zones. The one exception is an action
//! that can never succeed; then the rule's error action has stored the message instead.
//!
//! Publishing has two steps, so that a connection can have many messages in flight and still keep their order. The first
//! hands the writes to the producers. The receipt waits for them.

use std::sync::Arc;
use std::time::Duration;

use braid_client::PutRecord;
use braid_devices::policy::Action;
use braid_devices::rule::{ActionFailure, Effect, PAYLOAD_BYTES_MAX, Rule};
use braid_devices::shadow::{Request, Response};
use braid_devices::sql::Input;
use braid_devices::topic::{check_topic, direct_to_rule, matches};
use braid_env::time::wall_ms;
use futures_util::future::{self, BoxFuture};
use futures_util::{FutureExt, TryFutureExt};
use tokio::time::timeout;

use crate::gateway::Gateway;
use crate::message::{Frame, Message};
use crate::principal::Principal;
use crate::refusal::Refusal;
use crate::snapshot::Rights;
use crate::stored;

pub type Receipt = BoxFuture<'static, Result<(), Refusal>>;

/// How often one message may lead to another, by republishing or through a shadow.
const HOPS_MAX: u8 = 4;
/// For the first step.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// AWS's limit.
const PROPERTIES_BYTES_MAX: usize = 8 << 10;

/// What a message shares with those that follow from it.
#[derive(Clone)]
pub struct Route {
    gateway: Arc<Gateway>,
    rights: Arc<Rights>,
    principal: Arc<str>,
    received_ms: u64,
    hops: u8,
}

/// A rule that has matched, what its actions write, and which of them have failed already.
type Plan = (Arc<Rule>, Vec<(usize, Effect)>, Vec<ActionFailure>);

/// Publishes a client's message. A refusal comes through the receipt too.
pub async fn publish(gateway: &Arc<Gateway>, principal: &Principal, mut message: Message) -> Receipt {
    message.thing = principal.thing().map(str::to_owned);
    message.client_id = principal.client_id.clone();
    let submit = async {
        let route = Route::new(gateway, principal.id()).await?;
        admit(&route.rights, principal, &message)?;
        route.submit(message).await
    };
    let late = || Refusal::Unavailable("the cluster takes records too slowly".into());
    let submitted = timeout(SUBMIT_TIMEOUT, submit).await.unwrap_or_else(|_| Err(late()));
    async { submitted?.await }.inspect(count).boxed()
}

/// Publishes a message that the gateway has made, and waits until it is stored.
pub async fn emit(gateway: &Arc<Gateway>, principal: &str, message: Message) -> Result<(), Refusal> {
    Route::new(gateway, principal).await?.submit(message).await?.await
}

pub fn count(result: &Result<(), Refusal>) {
    let outcome = result.as_ref().map_or_else(Refusal::label, |()| "stored");
    metrics::counter!("braid_gateway_messages_total", "outcome" => outcome).increment(1);
}

/// Whether this client may publish this message.
pub fn admit(rights: &Rights, principal: &Principal, message: &Message) -> Result<(), Refusal> {
    let topic = message.topic.as_str();
    check_topic(topic).map_err(Refusal::Invalid)?;
    principal.authorize(rights, Action::Publish, topic)?;
    if message.retain {
        principal.authorize(rights, Action::RetainPublish, topic)?;
    }
    let is_request = direct_to_rule(topic).is_some() || Request::from_topic(topic).is_some();
    // Nobody may forge an event, a shadow's response or an envelope.
    if topic.starts_with('$') && !is_request && !topic.starts_with("$SYS/") {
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
    Ok(())
}

impl Route {
    pub async fn new(gateway: &Arc<Gateway>, principal: &str) -> Result<Route, Refusal> {
        let rights = gateway.rights().await?;
        Ok(Route { gateway: gateway.clone(), rights, principal: principal.into(), received_ms: wall_ms(), hops: 0 })
    }

    /// Boxed, because republishing makes it recursive.
    fn submit(&self, message: Message) -> BoxFuture<'_, Result<Receipt, Refusal>> {
        Box::pin(async move {
            let message = Arc::new(message);
            let plans = self.plan(&message)?;
            let mut receipts = Vec::new();
            if message.retain {
                Box::pin(stored::retain(&self.gateway, &message)).await?;
            }
            let frame = match (direct_to_rule(&message.topic), &message.thing) {
                (None, _) => Some(Frame::Message(message.clone())),
                (Some(_), Some(thing)) if self.gateway.hub.is_due(thing) => Some(Frame::Heard { thing: thing.clone() }),
                (Some(_), _) => None,
            };
            if let Some(frame) = frame {
                // No error action stands in for the bus.
                let unavailable = |refusal: Refusal| Refusal::Unavailable(refusal.to_string());
                let put = self.gateway.producers.broadcast(&frame).await.map_err(unavailable)?;
                receipts.push(put.map_ok(drop).map_err(unavailable).boxed());
            }
            for plan in plans {
                receipts.push(self.act(plan, message.clone()).await);
            }
            if let Some(request) = Request::from_topic(&message.topic) {
                receipts.push(Box::pin(self.shadow(&request, &message.payload)).await?.1);
            }
            Ok(all(receipts))
        })
    }

    /// Runs a shadow's request. The receipt waits for the messages that announce the response.
    pub async fn shadow(&self, request: &Request, payload: &[u8]) -> Result<(Response, Receipt), Refusal> {
        let next = self.next_hop()?;
        let response = stored::shadow(&self.gateway, request, payload).await?;
        let mut receipts = Vec::new();
        for (topic, payload) in request.messages(&response) {
            check_topic(&topic).map_err(Refusal::Invalid)?;
            receipts.push(next.submit(Message::new(topic, payload)).await?);
        }
        Ok((response, all(receipts)))
    }

    /// Evaluates all rules before anything is written, so that a message which one of them can't take is stored nowhere.
    fn plan(&self, message: &Message) -> Result<Vec<Plan>, Refusal> {
        let rules = &self.rights.rules;
        let matching = match direct_to_rule(&message.topic) {
            Some((name, _)) => {
                vec![rules.get(name).ok_or_else(|| Refusal::Failed(format!("there is no rule {name:?}")))?]
            }
            None => {
                let selects = |filter: &str| matches(filter, &message.topic);
                rules.values().filter(|rule| rule.query.filter.as_deref().is_some_and(selects)).collect()
            }
        };
        let input = self.input(message);
        let plan = |rule: &Arc<Rule>| {
            let (effects, failures) = rule.evaluate(&input);
            if !failures.is_empty() {
                rule.report(&input, &failures).inspect_err(|_| count_failure(rule)).map_err(Refusal::Invalid)?;
            }
            Ok((rule.clone(), effects, failures))
        };
        matching.into_iter().map(plan).collect()
    }

    fn input<'a>(&'a self, message: &'a Message) -> Input<'a> {
        let topic = direct_to_rule(&message.topic).map_or(message.topic.as_str(), |(_, topic)| topic);
        Input::new(topic, &message.payload, message.client_id.as_deref(), &self.principal, self.received_ms)
    }

    async fn act(&self, (rule, effects, mut failures): Plan, message: Arc<Message>) -> Receipt {
        let mut receipts = Vec::new();
        for (action, effect) in effects {
            let submitted = self.write(effect).await;
            receipts.push(async move { (action, async { submitted?.await }.await) });
        }
        let route = self.clone();
        Box::pin(async move {
            for (action, result) in future::join_all(receipts).await {
                match result {
                    Ok(()) => {}
                    Err(refusal @ Refusal::Unavailable(_)) => return Err(refusal),
                    Err(refusal) => failures.push(ActionFailure { action, message: refusal.to_string() }),
                }
            }
            if failures.is_empty() {
                return Ok(());
            }
            count_failure(&rule);
            let report = rule.report(&route.input(&message), &failures).map_err(Refusal::Failed)?;
            Box::pin(route.write(report)).await?.await
        })
    }

    async fn write(&self, effect: Effect) -> Result<Receipt, Refusal> {
        match effect {
            Effect::Append { stream, key, data } => {
                Ok(self.gateway.producers.append(&stream, PutRecord::new(key, data)).await?.map_ok(drop).boxed())
            }
            Effect::Republish { topic, data } => self.next_hop()?.submit(Message::new(topic, data)).await,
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
    future::join_all(receipts).map(|results| results.into_iter().collect()).boxed()
}

fn count_failure(rule: &Rule) {
    metrics::counter!("braid_gateway_rule_failures_total", "rule" => rule.name.clone()).increment(1);
}
