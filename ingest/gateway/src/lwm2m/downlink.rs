//! What the gateway asks of a device while it listens: its observations, its queued requests in order, and its jobs.
//!
//! A request that gets no response stays in the queue until the device is heard again. Only an Execute is never repeated.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use braid_devices::lwm2m::content::{self, OPAQUE, Path, SENML_JSON, TEXT, TLV, Type};
use braid_devices::lwm2m::{Device, Observation, Operation, Outcome, Registration, Reply, Request, UNREAD_EXPIRY_S};
use braid_devices::now_s;
use braid_devices::table::Write;
use braid_env::random;
use coap_lite::RequestType::{Get, Post, Put};
use coap_lite::{CoapOption, Packet, ResponseType};
use serde_json::{Map, Value, json};
use tokio::time::timeout;
use tracing::info;

use super::coap::{self, CallError, MAX_TRANSMIT_WAIT, with};
use super::firmware;
use super::peer::Peer;

/// For new jobs, a lost wakeup, and the end of the registration.
const IDLE_POLL: Duration = Duration::from_secs(60);
/// During an outage or a firmware update.
const BUSY_POLL: Duration = Duration::from_secs(5);

/// Returns when the session is idle and has no registration.
pub async fn run(peer: &Peer) {
    let (mut pause, mut is_silent) = (IDLE_POLL, false);
    loop {
        let is_woken = timeout(pause, peer.work.notified()).await.is_ok();
        let is_idle = peer.last_heard.lock().unwrap().elapsed() > MAX_TRANSMIT_WAIT;
        pause = BUSY_POLL;
        let (Ok(()), Ok(device)) = (peer.authorize().await, peer.device().await) else { continue };
        pause = IDLE_POLL;
        match peer.registration(&device) {
            None if is_idle => return,
            None => {}
            Some(registration) if is_idle && (registration.queue_mode || is_silent && !is_woken) => {}
            Some(registration) => {
                let result = Box::pin(Downlink { peer, registration }.work(&device)).await;
                is_silent = matches!(result, Err(CallError::Silent));
                if result.inspect_err(|error| info!("requests for {} wait: {error}", peer.thing)).unwrap_or(true) {
                    pause = BUSY_POLL;
                }
            }
        }
    }
}

pub struct Downlink<'a> {
    pub peer: &'a Peer,
    pub registration: &'a Registration,
}

/// Separates a device's final refusal, inside, from errors that a retry may get past.
pub fn unless_transient<T>(result: Result<T, CallError>) -> Result<Result<T, CallError>, CallError> {
    match result {
        Err(error @ (CallError::Silent | CallError::Gateway(_))) => Err(error),
        result => Ok(result),
    }
}

impl Downlink<'_> {
    /// Returns whether a job is under way.
    async fn work(&self, device: &Device) -> Result<bool, CallError> {
        let peer = self.peer;
        let must_observe = peer.must_observe.swap(false, Relaxed);
        let has_new_objects = peer.has_new_objects.swap(false, Relaxed);
        for (path, observation) in &device.observations {
            let is_listed = self.registration.objects.iter().any(|object| object.0[0] == path.0[0]);
            if must_observe || observation.is_ended && has_new_objects && is_listed {
                self.observe_again(path, observation).await.inspect_err(|_| peer.must_observe.store(true, Relaxed))?;
            }
        }
        for request in device.requests.iter().filter(|request| request.expires_s > now_s()) {
            let is_execute = matches!(request.operation, Operation::Execute { .. });
            self.prepare(is_execute).await?;
            let mark = |device: &mut Device| {
                peer.registration(device)?;
                let stored =
                    device.requests.iter_mut().find(|stored| stored.id == request.id && stored.expires_s > now_s())?;
                Some(std::mem::replace(&mut stored.is_sent, true))
            };
            let outcome = match peer.change(mark).await? {
                None => continue,
                Some(true) if is_execute => Outcome::Unknown,
                Some(_) => match unless_transient(self.perform(request).await)? {
                    Ok(values) => Outcome::Done(values),
                    Err(error) if error.is(ResponseType::NotFound) => Outcome::NotFound,
                    Err(error) => Outcome::Failed(error.to_string()),
                },
            };
            self.finish(request, outcome).await?;
        }
        firmware::advance(self).await
    }

    /// A request that can't be repeated is not spent on a device that may have gone to sleep early.
    pub async fn prepare(&self, is_unrepeatable: bool) -> Result<(), CallError> {
        if self.peer.link.allowance.lock().unwrap().is_some() || is_unrepeatable && self.registration.queue_mode {
            self.peer.link.probe().await?;
        }
        Ok(self.peer.authorize().await?)
    }

    async fn observe_again(&self, path: &Path, observation: &Observation) -> Result<(), CallError> {
        self.prepare(false).await?;
        let observed = unless_transient(self.observe(path, observation).await)?;
        if observation.is_ended != observed.is_err() {
            self.peer.change(|device| device.set_ended(path, observed.is_err())).await?;
        }
        if let Err(error) = observed {
            self.peer.report("values", json!({ "path": path, "error": error.to_string() })).await?;
        }
        Ok(())
    }

    async fn perform(
        &self,
        Request { path, operation, value_type, .. }: &Request,
    ) -> Result<Map<String, Value>, CallError> {
        match operation {
            Operation::Read => self.read(path, *value_type).await,
            Operation::Write { value } => self.write(path, value, *value_type).await.map(|()| Map::new()),
            Operation::Execute { arguments } => {
                self.peer.link.send_payload(coap::request(Post, path), arguments.as_bytes()).await.map(|()| Map::new())
            }
            Operation::Observe { attributes } => {
                let old = self.peer.device().await?.observations.remove(path);
                let token = old.as_ref().map_or_else(random::u64, |old| old.token);
                let new =
                    Observation { token, value_type: *value_type, attributes: attributes.clone(), is_ended: false };
                // First, so that the uplink knows the first notification.
                self.store_observation(path, Some(&new)).await?;
                let values = async { self.values(path, &self.observe(path, &new).await?, *value_type).await }.await;
                if values.is_err() {
                    self.store_observation(path, old.as_ref()).await?;
                }
                values
            }
        }
    }

    async fn store_observation(&self, path: &Path, observation: Option<&Observation>) -> Result<(), CallError> {
        self.peer.authorize().await?;
        let store = |device: &mut Device| match observation {
            Some(observation) => Some(device.observations.insert(path.clone(), observation.clone())),
            None => Some(device.observations.remove(path)),
        };
        Ok(self.peer.change(store).await.map(drop)?)
    }

    async fn finish(&self, request: &Request, outcome: Outcome) -> Result<(), CallError> {
        let peer = self.peer;
        peer.authorize().await?;
        if request.is_queued {
            let (status, values, error) = match &outcome {
                Outcome::Done(values) => ("done", Some(values), None),
                Outcome::NotFound => ("failed", None, Some("the device has no such path")),
                Outcome::Failed(why) => ("failed", None, Some(why.as_str())),
                Outcome::Unknown => ("unknown", None, None),
            };
            let document = json!({ "requestId": request.id, "path": request.path, "status": status, "values": values, "error": error });
            peer.report("response", document).await?;
        }
        let (name, reply) =
            (format!("{}/{}", peer.thing, request.id), Reply { outcome, expires_s: now_s() + UNREAD_EXPIRY_S });
        let replace = |device: Option<Device>| {
            let put = Vec::from_iter((!request.is_queued).then(|| Write::put(&name, &reply)));
            (device.and_then(|mut device| device.remove_request(&request.id).map(|_| (device, put))), ())
        };
        Ok(peer.gateway.table().update_with(&peer.thing, replace).await?)
    }

    pub async fn read(&self, path: &Path, value_type: Option<Type>) -> Result<Map<String, Value>, CallError> {
        self.values(path, &self.get(coap::request(Get, path)).await?, value_type).await
    }

    pub async fn write(&self, path: &Path, value: &str, value_type: Option<Type>) -> Result<(), CallError> {
        for (format, payload) in content::encode(value, path, value_type).map_err(CallError::Invalid)? {
            match self
                .peer
                .link
                .send_payload(with(coap::request(Put, path), CoapOption::ContentFormat, format), &payload)
                .await
            {
                Err(error) if error.is(ResponseType::UnsupportedContentFormat) => {}
                result => return result,
            }
        }
        Err(coap::invalid("takes none of the formats for this value; --type may help"))
    }

    async fn observe(&self, path: &Path, observation: &Observation) -> Result<Packet, CallError> {
        if !observation.attributes.is_empty() {
            let mut request = coap::request(Put, path);
            request.set_option(CoapOption::UriQuery, observation.attributes.iter().cloned().map(Vec::from).collect());
            self.peer.link.call(request).await?;
        }
        let mut request = with(coap::request(Get, path), CoapOption::Observe, 0);
        request.set_token(observation.token.to_be_bytes().into());
        let response = self.get(request).await?;
        coap::number(&response, CoapOption::Observe)
            .map(|_| response)
            .ok_or_else(|| coap::invalid("can't observe this path"))
    }

    /// SenML comes first, because it has types. LwM2M 1.0 lacks it.
    async fn get(&self, request: Packet) -> Result<Packet, CallError> {
        for format in &[SENML_JSON, TLV, TEXT, OPAQUE][usize::from(self.registration.version == "1.0")..] {
            match self.peer.link.call(with(request.clone(), CoapOption::Accept, *format)).await {
                Err(error)
                    if error.is(ResponseType::NotAcceptable) || error.is(ResponseType::UnsupportedContentFormat) => {}
                result => return result,
            }
        }
        Err(coap::invalid("offers neither SenML JSON, TLV nor text"))
    }

    async fn values(
        &self,
        path: &Path,
        response: &Packet,
        value_type: Option<Type>,
    ) -> Result<Map<String, Value>, CallError> {
        let payload = self.peer.link.whole_payload(path, response).await?;
        let readings =
            content::decode(coap::format(response), &payload, path, value_type).map_err(CallError::Invalid)?;
        // The newest value of each path wins.
        let (current, earlier): (Vec<_>, Vec<_>) = readings.into_iter().partition(|(time_ms, _)| time_ms.is_none());
        Ok(earlier.into_iter().chain(current).flat_map(|(_, values)| values).collect())
    }
}
