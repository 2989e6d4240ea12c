//! Converts between MQTT 3.1.1, MQTT 5 and the gateway's own types.

use std::num::{NonZeroU16, NonZeroU32};

use braid_env::time::wall_ms;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v3;
use rmqtt_codec::v5::{self, ConnectAckReason, DisconnectReasonCode, Packet, PublishAckReason, SubscribeAckReason};

use super::{End, Unsupported};
use crate::message::{Message, Properties};
use crate::refusal::Refusal;
use crate::session::Selection;
use crate::session::sent::Attempt;

/// By QoS.
pub const GRANTED: [SubscribeAckReason; 3] =
    [SubscribeAckReason::GrantedQos0, SubscribeAckReason::GrantedQos1, SubscribeAckReason::GrantedQos2];
const QOS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

pub fn from_v3(packet: v3::Packet) -> Result<Packet, End> {
    Ok(match packet {
        v3::Packet::Connect(connect) => Packet::from(v5::Connect {
            clean_start: connect.clean_session,
            session_expiry_interval_secs: if connect.clean_session { 0 } else { u32::MAX },
            keep_alive: connect.keep_alive,
            client_id: connect.client_id,
            username: connect.username,
            password: connect.password,
            last_will: connect.last_will.map(|will| v5::LastWill {
                qos: will.qos,
                retain: will.retain,
                topic: will.topic,
                message: will.message,
                will_delay_interval_sec: None,
                correlation_data: None,
                message_expiry_interval: None,
                content_type: None,
                user_properties: Vec::new(),
                is_utf8_payload: None,
                response_topic: None,
            }),
            ..v5::Connect::default()
        }),
        v3::Packet::Publish(publish) => Packet::Publish(publish),
        v3::Packet::PublishAck { packet_id } => Packet::PublishAck(v5::PublishAck { packet_id, ..Default::default() }),
        v3::Packet::PublishReceived { packet_id } => Packet::PublishReceived(first_ack(packet_id, Ok(()))?),
        v3::Packet::PublishRelease { packet_id } => Packet::PublishRelease(second_ack(packet_id, true)),
        v3::Packet::PublishComplete { packet_id } => Packet::PublishComplete(second_ack(packet_id, true)),
        v3::Packet::Subscribe { packet_id, topic_filters } => {
            let options = |qos| v5::SubscriptionOptions { qos, ..Default::default() };
            let topic_filters = topic_filters.into_iter().map(|(filter, qos)| (filter, options(qos))).collect();
            Packet::Subscribe(v5::Subscribe { packet_id, id: None, user_properties: Vec::new(), topic_filters })
        }
        v3::Packet::Unsubscribe { packet_id, topic_filters } => {
            Packet::Unsubscribe(v5::Unsubscribe { packet_id, user_properties: Vec::new(), topic_filters })
        }
        v3::Packet::PingRequest => Packet::PingRequest,
        v3::Packet::Disconnect => Packet::Disconnect(v5::Disconnect::default()),
        _ => return Err(unexpected()),
    })
}

pub fn unexpected() -> End {
    End::Protocol("a client may not send this packet now".into())
}

/// `None` if MQTT 3.1.1 can't say it. Above all it has no PUBACK that refuses.
pub fn to_v3(packet: Packet) -> Option<v3::Packet> {
    Some(match packet {
        Packet::ConnectAck(ack) => v3::Packet::ConnectAck(v3::ConnectAck {
            session_present: ack.session_present,
            return_code: match ack.reason_code {
                ConnectAckReason::Success => v3::ConnectAckReason::ConnectionAccepted,
                ConnectAckReason::UnsupportedProtocolVersion => v3::ConnectAckReason::UnacceptableProtocolVersion,
                ConnectAckReason::NotAuthorized => v3::ConnectAckReason::NotAuthorized,
                ConnectAckReason::ClientIdentifierNotValid => v3::ConnectAckReason::IdentifierRejected,
                ConnectAckReason::ServerUnavailable | ConnectAckReason::QuotaExceeded => {
                    v3::ConnectAckReason::ServiceUnavailable
                }
                _ => return None,
            },
        }),
        Packet::Publish(publish) => v3::Packet::Publish(publish),
        Packet::PublishAck(v5::PublishAck { packet_id, reason_code: PublishAckReason::Success, .. }) => {
            v3::Packet::PublishAck { packet_id }
        }
        Packet::PublishReceived(ack) if is_success(&ack) => v3::Packet::PublishReceived { packet_id: ack.packet_id },
        Packet::PublishRelease(ack) => v3::Packet::PublishRelease { packet_id: ack.packet_id },
        Packet::PublishComplete(ack) => v3::Packet::PublishComplete { packet_id: ack.packet_id },
        Packet::SubscribeAck(ack) => {
            let status = ack.status.iter().map(|status| match status {
                SubscribeAckReason::GrantedQos0 => v3::SubscribeReturnCode::Success(QoS::AtMostOnce),
                SubscribeAckReason::GrantedQos1 => v3::SubscribeReturnCode::Success(QoS::AtLeastOnce),
                SubscribeAckReason::GrantedQos2 => v3::SubscribeReturnCode::Success(QoS::ExactlyOnce),
                _ => v3::SubscribeReturnCode::Failure,
            });
            v3::Packet::SubscribeAck { packet_id: ack.packet_id, status: status.collect() }
        }
        Packet::UnsubscribeAck(ack) => v3::Packet::UnsubscribeAck { packet_id: ack.packet_id },
        Packet::PingResponse => v3::Packet::PingResponse,
        _ => return None,
    })
}

pub fn connack_refusing(end: &End) -> Option<Packet> {
    let reason_code = match end {
        End::Disconnected | End::Lost | End::KeepAlive => return None,
        End::Refused(Refusal::Denied(_)) => ConnectAckReason::NotAuthorized,
        End::Refused(Refusal::Invalid(_)) => ConnectAckReason::ClientIdentifierNotValid,
        End::Refused(Refusal::Quota(_)) => ConnectAckReason::QuotaExceeded,
        End::Refused(_) | End::TakenOver(_) | End::Superseded | End::Stopping => ConnectAckReason::ServerUnavailable,
        End::Unsupported(Unsupported::Version(_)) => ConnectAckReason::UnsupportedProtocolVersion,
        End::Unsupported(Unsupported::Authentication) => ConnectAckReason::BadAuthenticationMethod,
        End::Unsupported(Unsupported::Qos2) => ConnectAckReason::QosNotSupported,
        End::Protocol(_) | End::TopicAlias | End::ReceiveMaximum => ConnectAckReason::ProtocolError,
        End::TooLarge(_) => ConnectAckReason::PacketTooLarge,
    };
    Some(v5::ConnectAck { reason_code, reason_string: Some(reason(end).into()), ..Default::default() }.into())
}

pub fn disconnect(end: &End) -> Option<Packet> {
    let reason_code = match end {
        End::Disconnected | End::Lost => return None,
        End::KeepAlive => DisconnectReasonCode::KeepAliveTimeout,
        End::Unsupported(Unsupported::Qos2) => DisconnectReasonCode::QosNotSupported,
        End::TopicAlias => DisconnectReasonCode::TopicAliasInvalid,
        End::ReceiveMaximum => DisconnectReasonCode::ReceiveMaximumExceeded,
        End::Protocol(_) | End::Unsupported(_) => DisconnectReasonCode::ProtocolError,
        End::TooLarge(_) => DisconnectReasonCode::PacketTooLarge,
        End::TakenOver(_) => DisconnectReasonCode::SessionTakenOver,
        End::Refused(Refusal::Denied(_)) => DisconnectReasonCode::NotAuthorized,
        End::Refused(Refusal::Quota(_)) => DisconnectReasonCode::QuotaExceeded,
        End::Refused(Refusal::Invalid(_) | Refusal::Failed(_)) => DisconnectReasonCode::ImplementationSpecificError,
        End::Refused(Refusal::Unavailable(_)) | End::Superseded => DisconnectReasonCode::ServerBusy,
        End::Stopping => DisconnectReasonCode::ServerShuttingDown,
    };
    Some(v5::Disconnect { reason_code, reason_string: Some(reason(end).into()), ..Default::default() }.into())
}

fn reason(end: &End) -> String {
    match end {
        End::Refused(refusal) => refusal.for_client(),
        _ => end.to_string(),
    }
}

/// A PUBACK or PUBREC. `Err` if the client should keep the message: either makes it forget the message, whatever its reason code.
pub fn first_ack(packet_id: NonZeroU16, result: Result<(), Refusal>) -> Result<v5::PublishAck, Refusal> {
    let reason_code = match &result {
        Ok(()) => PublishAckReason::Success,
        Err(Refusal::Denied(_)) => PublishAckReason::NotAuthorized,
        Err(Refusal::Invalid(_)) => PublishAckReason::ImplementationSpecificError,
        Err(Refusal::Quota(_)) => PublishAckReason::QuotaExceeded,
        Err(refusal) => return Err(refusal.clone()),
    };
    let reason_string = result.err().map(|refusal| refusal.for_client().into());
    Ok(v5::PublishAck { packet_id, reason_code, reason_string, properties: Vec::new() })
}

pub fn is_success(ack: &v5::PublishAck) -> bool {
    matches!(ack.reason_code, PublishAckReason::Success | PublishAckReason::NoMatchingSubscribers)
}

/// A PUBREL or PUBCOMP.
pub fn second_ack(packet_id: NonZeroU16, is_known: bool) -> v5::PublishAck2 {
    let reason_code = if is_known { v5::PublishAck2Reason::Success } else { v5::PublishAck2Reason::PacketIdNotFound };
    v5::PublishAck2 { packet_id, reason_code, reason_string: None, properties: Vec::new() }
}

pub fn to_message(publish: Publish) -> Result<Message, End> {
    let properties = publish.properties.unwrap_or_default();
    if !properties.subscription_ids.is_empty() {
        return Err(End::Protocol("a client's PUBLISH may not have a subscription identifier".into()));
    }
    if properties.response_topic.as_ref().is_some_and(|topic| topic.contains(['+', '#'])) {
        return Err(End::Protocol("a response topic may not have a wildcard".into()));
    }
    let properties = Properties {
        expires_ms: properties.message_expiry_interval.map(|seconds| Properties::expiry_after(seconds.get())),
        is_utf8: properties.is_utf8_payload,
        content_type: properties.content_type.map(String::from),
        response_topic: properties.response_topic.map(String::from),
        correlation_data: properties.correlation_data,
        user: properties.user_properties.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
    };
    let message = Message::new(publish.topic.into(), publish.payload);
    Ok(Message { qos: publish.qos.value(), retain: publish.retain, properties, ..message })
}

pub fn will_message(will: &v5::LastWill) -> Result<Message, End> {
    let will = will.clone();
    let properties = Some(v5::PublishProperties {
        correlation_data: will.correlation_data,
        message_expiry_interval: will.message_expiry_interval,
        content_type: will.content_type,
        user_properties: will.user_properties,
        is_utf8_payload: will.is_utf8_payload.unwrap_or_default(),
        response_topic: will.response_topic,
        ..Default::default()
    });
    let (qos, retain, topic) = (will.qos, will.retain, will.topic);
    let publish = Publish { dup: false, retain, qos, topic, packet_id: None, payload: will.message, properties };
    to_message(publish)
}

/// `None` if the message has expired before its delivery began.
pub fn to_publish(
    message: &Message,
    packet_id: Option<NonZeroU16>,
    selection: Selection,
    attempt: Attempt,
) -> Option<Packet> {
    let from = &message.properties;
    let left_s = from.expires_ms.map(|expires_ms| expires_ms.saturating_sub(wall_ms()).div_ceil(1000) as u32);
    // A client that has the message with QoS 2 keeps its packet id until the PUBREL.
    let has_begun = attempt == Attempt::Repeated || attempt == Attempt::Unknown && selection.qos == 2;
    if left_s == Some(0) && !has_begun {
        return None;
    }
    let message_expiry_interval = left_s.map(|left_s| NonZeroU32::new(left_s).unwrap_or(NonZeroU32::MIN));
    let properties = Some(v5::PublishProperties {
        message_expiry_interval,
        subscription_ids: selection.subscription_ids,
        is_utf8_payload: from.is_utf8,
        content_type: from.content_type.as_deref().map(Into::into),
        response_topic: from.response_topic.as_deref().map(Into::into),
        correlation_data: from.correlation_data.clone(),
        user_properties: from.user.iter().map(|(name, value)| (name.as_str().into(), value.as_str().into())).collect(),
        ..Default::default()
    });
    let (qos, retain) = (QOS[usize::from(selection.qos.min(2))], selection.retain);
    let (topic, payload) = (message.topic.as_str().into(), message.payload.clone());
    let dup = packet_id.is_some() && attempt != Attempt::First;
    Some(Publish { dup, retain, qos, topic, packet_id, payload, properties }.into())
}
