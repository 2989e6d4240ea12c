//! From CONNECT to CONNACK: checks the client, takes its client id, and resumes its session.

use std::net::IpAddr;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use braid_devices::policy::Action;
use braid_devices::topic::check_client_id;
use braid_env::random;
use rmqtt_codec::types::QoS;
use rmqtt_codec::v5::{Connect, ConnectAck, LastWill, Packet};
use tokio::time::{Instant, sleep};

use super::connection::IN_FLIGHT_MAX;
use super::sent::Sent;
use super::session::Session;
use super::wire::{PACKET_BYTES_MAX, Wire};
use super::{End, Unsupported, handover, packets};
use crate::gateway::Gateway;
use crate::message::{Frame, Message};
use crate::principal::{Credential, Principal};
use crate::refusal::Refusal;
use crate::router;

/// AWS's. It also replaces a keep-alive of 0, or a dead connection would stay for ever.
const KEEP_ALIVE_MAX_S: u16 = 1_200;

pub struct Accepted {
    pub session: Session,
    /// By the session's earlier connections.
    pub sent: Sent,
    pub will: Option<Box<LastWill>>,
    pub has_handover: bool,
    pub idle_timeout: Duration,
    /// How many unacknowledged messages the client takes.
    pub window: usize,
    /// Grows with each connection: the offset of its claim on the bus.
    pub version: u64,
}

pub async fn accept(
    gateway: &Arc<Gateway>,
    wire: &mut Wire,
    credential: Credential,
    address: IpAddr,
) -> Result<Accepted, End> {
    let deadline = Instant::now() + gateway.config.packet_timeout();
    let (Packet::Connect(connect), _) = wire.receive(deadline).await? else { return Err(packets::unexpected()) };
    if connect.auth_method.is_some() {
        return Err(Unsupported::Authentication.into());
    }
    // MQTT 3.1.1 can't tell a client the highest QoS, so its will is lowered instead.
    if wire.is_v5() && connect.last_will.as_ref().is_some_and(|will| will.qos == QoS::ExactlyOnce) {
        return Err(Unsupported::Qos2.into());
    }
    let will = connect.last_will.as_ref().map(packets::will_message).transpose()?;
    let assign = || format!("{}.{:012x}", credential.thing().unwrap_or("client"), random::below(1 << 48));
    let assigned = connect.client_id.is_empty().then(assign);
    let client_id = assigned.clone().unwrap_or_else(|| connect.client_id.to_string());
    check_client_id(&client_id).map_err(Refusal::Invalid)?;

    let session = Session::join(gateway, Principal::new(credential, address, Some(client_id.clone())))?;
    let link = session.link().clone();
    authorize(gateway, &link.principal, &client_id, will.as_ref()).await?;
    sleep(gateway.hub.penalty(&client_id)).await;
    let has_handover = has_handover(&connect);
    if has_handover {
        handover::announce(gateway, &link).await?;
    }
    let accepted = open(gateway, wire, session, *connect, assigned).await;
    if has_handover && accepted.is_err() {
        handover::complete(gateway, &client_id, link.id).await;
    }
    accepted
}

fn has_handover(connect: &Connect) -> bool {
    connect.last_will.is_some() || connect.session_expiry_interval_secs > 0
}

/// Takes the client id and its session. `assigned` is the client id, if the gateway has chosen it.
async fn open(
    gateway: &Gateway,
    wire: &mut Wire,
    mut session: Session,
    connect: Connect,
    assigned: Option<String>,
) -> Result<Accepted, End> {
    let link = session.link().clone();
    let claim = Frame::Claim { client_id: link.client_id().to_owned(), link: link.id, rival: link.rival() };
    let claim = gateway.producers.broadcast(&claim).await?.await?.sequence_number;
    handover::await_predecessors(gateway, &link, claim).await?;
    let resumed = session.open(connect.clean_start, connect.session_expiry_interval_secs).await?;

    let keep_alive_s = if connect.keep_alive == 0 { KEEP_ALIVE_MAX_S } else { connect.keep_alive };
    // Only MQTT 5 can tell a client to ping sooner.
    let keep_alive_s = if wire.is_v5() { keep_alive_s.min(KEEP_ALIVE_MAX_S) } else { keep_alive_s };
    connect.max_packet_size.inspect(|bytes| wire.limit_output(bytes.get()));
    wire.reply(Packet::from(ConnectAck {
        session_present: resumed.is_some(),
        session_expiry_interval_secs: Some(session.expiry_s).filter(|it| *it != connect.session_expiry_interval_secs),
        server_keepalive_sec: Some(keep_alive_s).filter(|it| *it != connect.keep_alive),
        assigned_client_id: assigned.map(Into::into),
        receive_max: NonZeroU16::new(IN_FLIGHT_MAX as u16).expect("it is not zero"),
        max_qos: QoS::AtLeastOnce,
        max_packet_size: Some(PACKET_BYTES_MAX as u32),
        subscription_identifiers_available: false,
        shared_subscription_available: false,
        ..ConnectAck::default()
    }))?;
    Ok(Accepted {
        session,
        sent: resumed.unwrap_or_default(),
        has_handover: has_handover(&connect),
        will: connect.last_will.map(Box::new),
        idle_timeout: Duration::from_millis(u64::from(keep_alive_s) * 1_500),
        window: connect.receive_max.map_or(IN_FLIGHT_MAX, |max| IN_FLIGHT_MAX.min(max.get().into())),
        version: claim.offset.0,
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
    principal.authorize(&rights, Action::Connect, client_id)?;
    let Some(will) = will else { return Ok(()) };
    let admitted = router::admit(&rights, principal, will);
    admitted.map_err(|refusal| Refusal::Denied(format!("its will: {refusal}")))
}
