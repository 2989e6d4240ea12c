//! From CONNECT to CONNACK: checks the client, takes its client id, and resumes its session.

use std::net::IpAddr;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use braid_devices::policy::ConnectAttributes;
use braid_devices::topic::check_client_id;
use braid_env::random;
use rmqtt_codec::types::QoS;
use rmqtt_codec::v5::{Connect, ConnectAck, Packet};
use tokio::time::{Instant, sleep};

use super::aliases::ALIASES_MAX;
use super::connection::IN_FLIGHT_MAX;
use super::wire::{PACKET_BYTES_MAX, Wire};
use super::{End, Unsupported, packets};
use crate::access::Way;
use crate::gateway::Gateway;
use crate::message::{Frame, Message};
use crate::principal::{Credential, Principal};
use crate::refusal::Refusal;
use crate::router;
use crate::session::Session;
use crate::session::farewell::{Farewell, Will};
use crate::session::sent::Sent;

/// AWS's. It also replaces a keep-alive of 0, or a dead connection would stay for ever.
const KEEP_ALIVE_MAX_S: u16 = 1_200;

pub struct Accepted {
    /// By the session's earlier connections.
    pub sent: Sent,
    pub is_resumed: bool,
    pub idle_timeout: Duration,
    /// How many unacknowledged messages the client takes.
    pub window: usize,
    pub farewell: Farewell,
}

pub async fn accept(
    gateway: &Arc<Gateway>,
    wire: &mut Wire,
    credential: Option<Credential>,
    address: IpAddr,
) -> Result<(Session, Accepted), End> {
    let deadline = Instant::now() + gateway.config.packet_timeout();
    let (Packet::Connect(connect), _) = wire.receive(deadline).await? else { return Err(packets::unexpected()) };
    if connect.auth_method.is_some() {
        return Err(Unsupported::Authentication.into());
    }
    // MQTT 3.1.1 can't tell a client the highest QoS, so its will is taken, and delivered with QoS 1.
    if wire.is_v5()
        && !gateway.bus.is_sharded()
        && connect.last_will.as_ref().is_some_and(|will| will.qos == QoS::ExactlyOnce)
    {
        return Err(Unsupported::Qos2.into());
    }
    let will = connect.last_will.as_ref().map(packets::will_message).transpose()?;
    let (user_name, password) = (connect.username.as_deref(), connect.password.as_deref());
    let credential = crate::login::credential(gateway, credential, user_name, password, address).await?;
    let assign = || format!("{}.{:012x}", credential.thing().unwrap_or("client"), random::below(1 << 48));
    let assigned = connect.client_id.is_empty().then(assign);
    let client_id = assigned.clone().unwrap_or_else(|| connect.client_id.to_string());
    check_client_id(&client_id).map_err(Refusal::Invalid)?;

    let mut principal = Principal::new(credential.clone(), address, Some(client_id.clone()));
    principal.connect = ConnectAttributes {
        is_persistent: connect.session_expiry_interval_secs > 0,
        will_topic: will.as_ref().map(|will| will.topic.clone()),
    };
    let mut session = Session::join(gateway, principal)?;
    let link = session.link().clone();
    authorize(gateway, &link.principal, &client_id, will.as_ref()).await?;
    sleep(gateway.hub.penalty(&client_id)).await;
    let will = will.zip(connect.last_will.as_ref()).map(|(message, will)| {
        Will::new(message, will.will_delay_interval_sec.unwrap_or(0), will.message_expiry_interval.map(Into::into))
    });
    // The reason stands if the gateway dies.
    let reason = Some(End::Superseded.reason().into());
    let farewell = Farewell { credential, address, link: link.id, version: 0, reason, will, will_due_ms: None };
    match open(gateway, wire, &mut session, *connect, farewell, assigned).await {
        Ok(accepted) => Ok((session, accepted)),
        Err(end) => {
            tokio::spawn(session.close(None));
            Err(end)
        }
    }
}

/// Takes the client id and its session. `assigned` is the client id, if the gateway has chosen it.
async fn open(
    gateway: &Gateway,
    wire: &mut Wire,
    session: &mut Session,
    connect: Connect,
    mut farewell: Farewell,
    assigned: Option<String>,
) -> Result<Accepted, End> {
    let link = session.link().clone();
    let claim = Frame::Claim { client_id: link.client_id().to_owned(), link: link.id, rival: link.rival() };
    farewell.version = gateway.bus.broadcast(&claim).await?.await?.sequence_number.offset.0;
    let resumed = session.open(connect.clean_start, connect.session_expiry_interval_secs, farewell.clone()).await?;

    let keep_alive_s = if connect.keep_alive == 0 { KEEP_ALIVE_MAX_S } else { connect.keep_alive };
    // Only MQTT 5 can tell a client to ping sooner.
    let keep_alive_s = if wire.is_v5() { keep_alive_s.min(KEEP_ALIVE_MAX_S) } else { keep_alive_s };
    connect.max_packet_size.inspect(|bytes| wire.limit_output(bytes.get()));
    wire.aliases.outbound_max = connect.topic_alias_max;
    wire.reply(Packet::from(ConnectAck {
        session_present: resumed.is_some(),
        session_expiry_interval_secs: Some(session.expiry_s()).filter(|it| *it != connect.session_expiry_interval_secs),
        server_keepalive_sec: Some(keep_alive_s).filter(|it| *it != connect.keep_alive),
        assigned_client_id: assigned.map(Into::into),
        receive_max: NonZeroU16::new(IN_FLIGHT_MAX as u16).expect("it is not zero"),
        max_qos: if gateway.bus.is_sharded() { QoS::ExactlyOnce } else { QoS::AtLeastOnce },
        max_packet_size: Some(PACKET_BYTES_MAX as u32),
        topic_alias_max: ALIASES_MAX,
        subscription_identifiers_available: true,
        shared_subscription_available: gateway.bus.is_sharded(),
        ..ConnectAck::default()
    }))?;
    Ok(Accepted {
        is_resumed: resumed.is_some(),
        sent: resumed.unwrap_or_default(),
        idle_timeout: Duration::from_millis(u64::from(keep_alive_s) * 1_500),
        window: connect.receive_max.map_or(IN_FLIGHT_MAX, |max| IN_FLIGHT_MAX.min(max.get().into())),
        farewell,
    })
}

async fn authorize(
    gateway: &Gateway,
    principal: &Principal,
    client_id: &str,
    will: Option<&Message>,
) -> Result<(), Refusal> {
    principal.authenticate(gateway.table()).await?;
    let rights = gateway.rights().await?;
    principal.authorize(&rights, Way::Connect, client_id)?;
    let Some(will) = will else { return Ok(()) };
    let admitted = match crate::jobs::topics::request(&will.topic) {
        Some(_) => Err(Refusal::Denied("a will can't be a job's request".into())),
        None => router::admit(&rights, principal, will).map(drop),
    };
    admitted.map_err(|refusal| Refusal::Denied(format!("its will: {refusal}")))
}
