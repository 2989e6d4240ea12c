//! One address's session: it authenticates as a thing, and then runs the uplink and the downlink side by side.
//!
//! Invariant: [`Peer::authorize`] comes before each message is stored and each operation begins, so `revoke` ends both.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use braid_devices::lwm2m::credential::Credential;
use braid_devices::lwm2m::{Device, Registration};
use braid_devices::topic::check_name;
use braid_env::random;
use braid_env::time::wall_ms;
use coap_lite::ResponseType;
use serde_json::{Value, json};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::info;

use super::coap::Link;
use super::dtls::{self, HANDSHAKE_TIMEOUT, Psk};
use super::inbox::Inbox;
use super::{Server, Stranger, downlink, uplink};
use crate::access::Way;
use crate::drops::Dropped;
use crate::gateway::Gateway;
use crate::message::Message;
use crate::principal::{self, Principal};
use crate::refusal::{Refusal, shortened};
use crate::router::{self, Sender};

type Datagrams = mpsc::Receiver<Vec<u8>>;
/// A thing, and its credential.
type Claim = (String, Credential);

pub struct Peer {
    pub gateway: Arc<Gateway>,
    pub link: Link,
    pub thing: String,
    pub session: u64,
    pub principal: Principal,
    pub last_heard: Mutex<Instant>,
    /// The device may have forgotten its observations.
    pub must_observe: AtomicBool,
    /// The device has listed its objects again, so the observations that it has ended may work.
    pub has_new_objects: AtomicBool,
    /// Wakes the downlink.
    pub work: Notify,
    pub end: Notify,
}

pub async fn run(server: Arc<Server>, link: Link, mut datagrams: Datagrams, stranger: Arc<Stranger>) {
    let (mut inbox, received) = Inbox::new(server.inbox_budget.clone());
    let authenticated = timeout(HANDSHAKE_TIMEOUT, authenticate(&server, &link, &mut datagrams, &mut inbox)).await;
    let Ok(Some((thing, key))) = authenticated else { return };
    let credential =
        principal::Credential::Lwm2m { thing: thing.clone(), id: key.id(), is_proved: link.dtls.is_some() };
    let peer = Arc::new(Peer {
        gateway: server.gateway.clone(),
        principal: Principal::for_thing(credential, link.address.ip().to_canonical()),
        link,
        thing,
        session: random::u64(),
        last_heard: Instant::now().into(),
        must_observe: true.into(),
        has_new_objects: false.into(),
        work: Notify::new(),
        end: Notify::new(),
    });
    if let Some(older) = server.peers.lock().unwrap().insert(peer.thing.clone(), peer.clone()) {
        older.end.notify_one();
    }
    drop(stranger);
    let Ok(_slot) = server.gateway.slots.try_acquire() else {
        Dropped::NoSession.count();
        return peer.close(&server).await;
    };
    let session = async {
        tokio::select! {
            biased;
            () = peer.read(datagrams, inbox) => {}
            () = peer.end.notified() => {}
            () = Box::pin(downlink::run(&peer)) => {}
        }
        peer.close(&server).await;
    };
    // The uplink also stores what is still in the inbox when the session ends. Boxed, so that a stranger's task is small.
    tokio::join!(session, Box::pin(uplink::run(&peer, received)));
}

async fn authenticate(server: &Server, link: &Link, datagrams: &mut Datagrams, inbox: &mut Inbox) -> Option<Claim> {
    let Some(session) = &link.dtls else {
        let datagram = datagrams.recv().await?;
        let thing = uplink::claim(&datagram)?;
        let first = link.receive(&datagram)?;
        if look_up(&server.gateway, &thing).await.ok()? != Some(Credential::plain()) {
            link.send(&link.response(&first.packet, ResponseType::Forbidden)).await;
            return None;
        }
        inbox.push(first);
        return Some((thing, Credential::plain()));
    };
    let mut claim = None;
    loop {
        let deadline = session.lock().unwrap().deadline;
        let events = match timeout_at(deadline.into(), datagrams.recv()).await {
            Ok(datagram) => {
                let datagram = datagram?;
                if let Some(identity) = dtls::identity(&datagram).filter(|_| claim.is_none()) {
                    let (psk, claimed) = look_up_psk(server, link, identity).await.ok()?.unzip();
                    (session.lock().unwrap().psk, claim) = (psk, Some(claimed));
                }
                session.lock().unwrap().receive(&datagram, Instant::now().into_std())
            }
            Err(_) => session.lock().unwrap().tick(Instant::now().into_std()),
        };
        let log = |error: &dimpl::Error| {
            if let Some(Some((thing, _))) = &claim {
                info!("{} names {thing:?}, but its handshake fails. Has it another key? ({error})", link.address);
            }
        };
        let events = events.inspect_err(log).ok()?;
        link.send_datagrams(events.datagrams).await;
        // A device that uses False Start sends its first request with its last flight.
        for incoming in events.data.iter().filter_map(|bytes| link.receive(bytes)) {
            inbox.push(incoming);
        }
        if session.lock().unwrap().is_established() {
            return claim?;
        }
    }
}

/// The key of the thing that a handshake names, and whom that key authenticates.
async fn look_up_psk(server: &Server, link: &Link, identity: &[u8]) -> Result<Option<(Psk, Claim)>, Refusal> {
    let thing = String::from_utf8_lossy(identity).into_owned();
    let credential = look_up(&server.gateway, &thing).await?;
    let key = credential.as_ref().and_then(|credential| server.cipher.decrypt(&thing, credential));
    if key.is_none() {
        info!("{} names {:?}, which has no pre-shared key", link.address, shortened(&thing));
    }
    Ok(key.map(|key| Psk { identity: identity.to_vec(), key }).zip(credential.map(|credential| (thing, credential))))
}

async fn look_up(gateway: &Gateway, thing: &str) -> Result<Option<Credential>, Refusal> {
    if check_name(thing).is_err() {
        return Ok(None);
    }
    Ok(gateway.table().thing(thing).await?.and_then(|stored| stored.document.lwm2m_credential()))
}

impl Peer {
    async fn read(&self, mut datagrams: Datagrams, mut inbox: Inbox) {
        let mut deliver = |bytes: &[u8]| {
            *self.last_heard.lock().unwrap() = Instant::now();
            if let Some(incoming) = self.link.receive(bytes) {
                inbox.push(incoming);
            }
        };
        while let Some(datagram) = datagrams.recv().await {
            let Some(session) = &self.link.dtls else {
                // Another device has this address now. Its retransmission begins a new session.
                if uplink::claim(&datagram).is_some_and(|thing| thing != self.thing) {
                    return;
                }
                deliver(&datagram);
                continue;
            };
            let Ok(events) = session.lock().unwrap().receive(&datagram, Instant::now().into_std()) else { return };
            events.data.iter().for_each(|bytes| deliver(bytes));
            self.link.send_datagrams(events.datagrams).await;
            if events.is_closed {
                return;
            }
        }
    }

    async fn close(&self, server: &Server) {
        self.link.close();
        self.link.send_datagrams(self.link.dtls.as_ref().and_then(|session| session.lock().unwrap().close())).await;
        let mut peers = server.peers.lock().unwrap();
        if peers.get(&self.thing).is_some_and(|newest| newest.session == self.session) {
            peers.remove(&self.thing);
        }
    }

    /// Waits for the lease on the rights. A revoked credential ends the session, and so does a Deny.
    pub async fn authorize(&self) -> Result<(), Refusal> {
        let rights = self.gateway.rights().await?;
        let checked = self.principal.recheck(self.gateway.table(), &rights).await;
        let result = checked.and_then(|()| self.principal.authorize(&rights, Way::Lwm2mSession, &self.thing).map(drop));
        if matches!(result, Err(Refusal::Denied(_))) {
            self.end.notify_one();
        }
        result
    }

    pub async fn device(&self) -> Result<Device, Refusal> {
        Ok(self.gateway.registry.lwm2m_device(&self.thing).await?)
    }

    pub async fn change<T>(&self, change: impl FnMut(&mut Device) -> Option<T>) -> Result<Option<T>, Refusal> {
        Ok(self.gateway.registry.change_lwm2m_device(&self.thing, change).await?)
    }

    /// `None` if the device has moved to another session.
    pub fn registration<'a>(&self, device: &'a Device) -> Option<&'a Registration> {
        device.registered().filter(|registration| registration.session == self.session)
    }

    /// Adds the sender to the document, and returns when the rules have stored it.
    pub async fn publish(&self, event: &str, mut document: Value) -> Result<(), Refusal> {
        self.authorize().await?;
        document["thingName"] = json!(self.thing);
        document["sourceProtocol"] = json!(if self.link.dtls.is_some() { "coaps" } else { "coap" });
        document["sourceIp"] = json!(self.link.address.ip().to_canonical());
        document["timestamp"] = json!(wall_ms());
        let message = Message::new(format!("$braid/lwm2m/{}/{event}", self.thing), document.to_string());
        let message = Message { thing: Some(self.thing.clone()), ..message };
        let store = async {
            let identity =
                self.principal.authorize(&*self.gateway.rights().await?, Way::Lwm2mMessage, &message.topic)?;
            router::emit(&self.gateway, identity, message, Sender::Unrefusable).await
        };
        let result = Box::pin(store).await;
        router::count(&result);
        result
    }

    /// For what the gateway has to say about a request. A Deny must not hold up the later requests.
    pub async fn report(&self, event: &str, document: Value) -> Result<(), Refusal> {
        match self.publish(event, document).await {
            Err(Refusal::Denied(_)) => {
                Dropped::Denied.count();
                Ok(())
            }
            published => published,
        }
    }
}
