//! What `braid` and the gateways share about LwM2M devices (ADR 39).
//!
//! `braid` adds a [`Request`] to the thing's [`Device`] item, and leaves a [`Wakeup`] for the gateway of its registration. That
//! gateway replaces the request by a [`Reply`].
//!
//! Invariant: a request is marked as sent before it is sent. So one that is withdrawn without the mark has had no effect.

pub mod content;
pub mod credential;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use self::content::{Path, Type};
use crate::now_s;
use crate::registry::{Registry, RegistryError, Thing};
use crate::table::{Document, Layout, TableError, Write};

/// These two keep a device's item small.
const REQUESTS_MAX: usize = 16;
const OBSERVATIONS_MAX: usize = 64;
/// Replies and wakeups are polled several times a second.
pub const UNREAD_EXPIRY_S: u64 = 300;

/// Has its thing's name.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Device {
    pub registration: Option<Registration>,
    pub observations: BTreeMap<Path, Observation>,
    /// Oldest first.
    pub requests: Vec<Request>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Registration {
    pub gateway: String,
    /// Only this session of the gateway sends requests.
    pub session: u64,
    pub version: String,
    pub queue_mode: bool,
    /// 0: it has no end.
    pub lifetime_s: u32,
    pub expires_s: u64,
    pub objects: Vec<Path>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Observation {
    pub token: u64,
    pub value_type: Option<Type>,
    /// Such as `pmin=10`.
    pub attributes: Vec<String>,
    /// The device has ended or refused it. It is renewed when the device lists its objects again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_ended: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Request {
    pub id: String,
    pub path: Path,
    pub operation: Operation,
    pub value_type: Option<Type>,
    pub expires_s: u64,
    /// Nobody waits for a [`Reply`]: the outcome is published.
    pub is_queued: bool,
    pub is_sent: bool,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    Read,
    Write { value: String },
    Execute { arguments: String },
    Observe { attributes: Vec<String> },
}

/// Named `THING/REQUEST`.
#[derive(Serialize, Deserialize)]
pub struct Reply {
    pub outcome: Outcome,
    pub expires_s: u64,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The values by their paths.
    Done(Map<String, Value>),
    NotFound,
    Failed(String),
    /// The device did not respond to an Execute, which is never repeated.
    Unknown,
}

/// Named `GATEWAY/THING`.
#[derive(Serialize, Deserialize)]
pub struct Wakeup {
    expires_s: u64,
}

impl Document for Device {
    const KIND: &'static str = "lwm2m";
}

impl Document for Reply {
    /// One transaction removes a request and adds its reply.
    const KIND: &'static str = Device::KIND;

    fn expires_s(&self) -> Option<u64> {
        Some(self.expires_s)
    }
}

impl Document for Wakeup {
    const KIND: &'static str = "lwm2m-wakeup";

    fn expires_s(&self) -> Option<u64> {
        Some(self.expires_s)
    }
}

impl Device {
    pub fn registered(&self) -> Option<&Registration> {
        self.registration.as_ref().filter(|registration| registration.expires_s > now_s())
    }

    /// `None` if that changes nothing.
    pub fn set_ended(&mut self, path: &Path, is_ended: bool) -> Option<()> {
        let observation = self.observations.get_mut(path).filter(|observation| observation.is_ended != is_ended)?;
        observation.is_ended = is_ended;
        Some(())
    }

    pub fn remove_request(&mut self, id: &str) -> Option<Request> {
        Some(self.requests.remove(self.requests.iter().position(|request| request.id == id)?))
    }

    fn add_request(&mut self, request: &Request) -> Result<(), String> {
        self.requests.retain(|request| request.expires_s > now_s());
        self.requests.push(request.clone());
        let observes = self.requests.iter().filter(|request| matches!(request.operation, Operation::Observe { .. }));
        let added = observes.filter(|request| !self.observations.contains_key(&request.path)).count();
        if self.registered().is_none() && !request.is_queued {
            Err("is not registered; with --queue, the request waits for it".into())
        } else if self.requests.len() > REQUESTS_MAX {
            Err(format!("has {REQUESTS_MAX} waiting requests, which is the limit"))
        } else if self.observations.len() + added > OBSERVATIONS_MAX {
            Err(format!("has {OBSERVATIONS_MAX} observations, which is the limit"))
        } else {
            Ok(())
        }
    }
}

impl Registry {
    pub async fn require_lwm2m_layout(&self) -> Result<(), RegistryError> {
        if self.table.layout().await? != Layout::Partitioned {
            return Err(RegistryError::Refused("LwM2M needs the device store: run `braid thing migrate`".into()));
        }
        Ok(())
    }

    pub async fn lwm2m_device(&self, thing: &str) -> Result<Device, TableError> {
        Ok(self.table.get(thing).await?.map(|stored| stored.document).unwrap_or_default())
    }

    /// Writes nothing if `change` returns `None`.
    pub async fn change_lwm2m_device<T>(
        &self,
        thing: &str,
        mut change: impl FnMut(&mut Device) -> Option<T>,
    ) -> Result<Option<T>, TableError> {
        let update = |old: Option<Device>| {
            let mut device = old.unwrap_or_default();
            let result = change(&mut device);
            (result.is_some().then_some(device), result)
        };
        self.table.update(thing, update).await
    }

    pub async fn submit_lwm2m_request(&self, thing: &str, request: &Request) -> Result<(), RegistryError> {
        let stored = self.get::<Thing>(thing).await?;
        self.require_lwm2m_layout().await?;
        if stored.document.lwm2m_credential().is_none() {
            return Err(RegistryError::Refused(format!("{thing} has no credential for LwM2M: see --psk-file")));
        }
        let add = |old: Option<Device>| {
            let mut device = old.unwrap_or_default();
            let added = device.add_request(request).map(|()| device.registered().cloned());
            (added.is_ok().then_some(device), added)
        };
        let added = self.table.update(thing, add).await?;
        let registration = added.map_err(|why| RegistryError::Refused(format!("{thing} {why}")))?;
        let wakeup = Wakeup { expires_s: now_s() + UNREAD_EXPIRY_S };
        let put = registration.map(|registration| Write::put(&format!("{}/{thing}", registration.gateway), &wakeup));
        Ok(self.table.write(put).await?)
    }

    pub(crate) async fn delete_lwm2m_items(&self, thing: &str) -> Result<(), TableError> {
        let replies = self.table.list_each::<Reply>(&format!("{thing}/")).await?.readable;
        let names = replies.iter().map(|reply| reply.name.as_str()).chain([thing]);
        let deletes = Vec::from_iter(names.map(|name| Write::delete(Device::KIND, name)));
        self.table.write_many(deletes).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_documents_keep_their_form() {
        fn golden<D: Serialize + serde::de::DeserializeOwned>(text: &str) {
            assert_eq!(serde_json::to_string(&serde_json::from_str::<D>(text).unwrap()).unwrap(), text);
        }
        golden::<Device>(concat!(
            r#"{"registration":{"gateway":"g","session":1,"version":"1.1","queue_mode":true,"lifetime_s":2,"expires_s":3,"#,
            r#""objects":["/3/0"]},"observations":{"/3/0/9":{"token":4,"value_type":"float","attributes":["pmin=1"]}},"#,
            r#""requests":[{"id":"i","path":"/3","operation":"read","value_type":null,"expires_s":5,"is_queued":true,"#,
            r#""is_sent":false}]}"#
        ));
        golden::<Observation>(r#"{"token":4,"value_type":null,"attributes":[],"is_ended":true}"#);
        golden::<Vec<Operation>>(
            r#"[{"write":{"value":"v"}},{"execute":{"arguments":""}},{"observe":{"attributes":[]}}]"#,
        );
        golden::<Reply>(r#"{"outcome":{"done":{"/3/0/9":1}},"expires_s":1}"#);
        golden::<Vec<Outcome>>(r#"["not_found",{"failed":"why"},"unknown"]"#);
        golden::<Wakeup>(r#"{"expires_s":1}"#);
    }
}
