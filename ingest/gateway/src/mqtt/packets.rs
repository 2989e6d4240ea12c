//! Converts between MQTT 3.1.1, MQTT 5 and the gateway's own types.

use std::num::{NonZeroU16, NonZeroU32};

use braid_env::time::wall_ms;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v3;
use rmqtt_codec::v5::{self, ConnectAckReason, DisconnectReasonCode, Packet, PublishAckReason, SubscribeAckReason};

use super::sent::Attempt;
use super::{End, Unsupported};
use crate::message::{Message, Properties};
use crate::refusal::Refusal;

pub fn from_v3(packet: v3::Packet) -> Result<Packet, End> {
    Ok(match packet {
        v3::Packet::Connect(connect) => Packet::from(v5::Connect {
            clean_start: connect.clean_session,
            session_expiry_interval_secs: if connect.clean_session { 0 } else { u32::MAX },
            keep_alive: connect.keep_alive,
            client_id: connect.client_id,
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
        Packet::SubscribeAck(ack) => {
            let status = ack.status.iter().map(|status| match status {
                SubscribeAckReason::GrantedQos0 => v3::SubscribeReturnCode::Success(QoS::AtMostOnce),
                SubscribeAckReason::GrantedQos1 => v3::SubscribeReturnCode::Success(QoS::AtLeastOnce),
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
        End::Refused(_) | End::TakenOver(_) | End::Stopping => ConnectAckReason::ServerUnavailable,
        End::Unsupported(Unsupported::Version(_)) => ConnectAckReason::UnsupportedProtocolVersion,
        End::Unsupported(Unsupported::Authentication) => ConnectAckReason::BadAuthenticationMethod,
        End::Unsupported(Unsupported::Qos2) => ConnectAckReason::QosNotSupported,
        End::Protocol(_) | End::Unsupported(_) => ConnectAckReason::ProtocolError,
        End::TooLarge(_) => ConnectAckReason::PacketTooLarge,
    };
    Some(v5::ConnectAck { reason_code, reason_string: Some(reason(end).into()), ..Default::default() }.into())
}

pub fn disconnect(end: &End) -> Option<Packet> {
    let reason_code = match end {
        End::Disconnected | End::Lost => return None,
        End::KeepAlive => DisconnectReasonCode::KeepAliveTimeout,
        End::Unsupported(Unsupported::Qos2) => DisconnectReasonCode::QosNotSupported,
        End::Unsupported(Unsupported::TopicAlias) => DisconnectReasonCode::TopicAliasInvalid,
        End::Unsupported(Unsupported::SubscriptionId) => DisconnectReasonCode::SubscriptionIdentifiersNotSupported,
        End::Protocol(_) | End::Unsupported(_) => DisconnectReasonCode::ProtocolError,
        End::TooLarge(_) => DisconnectReasonCode::PacketTooLarge,
        End::TakenOver(_) => DisconnectReasonCode::SessionTakenOver,
        End::Refused(Refusal::Denied(_)) => DisconnectReasonCode::NotAuthorized,
        End::Refused(Refusal::Quota(_)) => DisconnectReasonCode::QuotaExceeded,
        End::Refused(Refusal::Invalid(_) | Refusal::Failed(_)) => DisconnectReasonCode::ImplementationSpecificError,
        End::Refused(Refusal::Unavailable(_)) => DisconnectReasonCode::ServerBusy,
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

/// `Err` if the client should keep the message: a PUBACK makes it forget the message, whatever its reason code.
pub fn puback(packet_id: NonZeroU16, result: Result<(), Refusal>) -> Result<Packet, Refusal> {
    let reason_code = match &result {
        Ok(()) => PublishAckReason::Success,
        Err(Refusal::Denied(_)) => PublishAckReason::NotAuthorized,
        Err(Refusal::Invalid(_)) => PublishAckReason::ImplementationSpecificError,
        Err(Refusal::Quota(_)) => PublishAckReason::QuotaExceeded,
        Err(refusal) => return Err(refusal.clone()),
    };
    let reason_string = result.err().map(|refusal| refusal.for_client().into());
    Ok(v5::PublishAck { packet_id, reason_code, reason_string, properties: Vec::new() }.into())
}

pub fn to_message(publish: Publish) -> Result<Message, End> {
    let properties = publish.properties.unwrap_or_default();
    if publish.qos == QoS::ExactlyOnce {
        return Err(Unsupported::Qos2.into());
    }
    if properties.topic_alias.is_some() {
        return Err(Unsupported::TopicAlias.into());
    }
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

/// Its expiry counts from now.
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
    let (qos, retain, topic) = (will.qos.min(QoS::AtLeastOnce), will.retain, will.topic);
    let publish = Publish { dup: false, retain, qos, topic, packet_id: None, payload: will.message, properties };
    to_message(publish)
}

/// With a packet id it has QoS 1. `None` if the message has expired before its delivery began.
pub fn to_publish(message: &Message, packet_id: Option<NonZeroU16>, retain: bool, attempt: Attempt) -> Option<Packet> {
    let from = &message.properties;
    let left_s = from.expires_ms.map(|expires_ms| expires_ms.saturating_sub(wall_ms()).div_ceil(1000) as u32);
    if left_s == Some(0) && attempt != Attempt::Repeated {
        return None;
    }
    let message_expiry_interval = left_s.map(|left_s| NonZeroU32::new(left_s).unwrap_or(NonZeroU32::MIN));
    let properties = Some(v5::PublishProperties {
        message_expiry_interval,
        is_utf8_payload: from.is_utf8,
        content_type: from.content_type.as_deref().map(Into::into),
        response_topic: from.response_topic.as_deref().map(Into::into),
        correlation_data: from.correlation_data.clone(),
        user_properties: from.user.iter().map(|(name, value)| (name.as_str().into(), value.as_str().into())).collect(),
        ..Default::default()
    });
    let qos = if packet_id.is_some() { QoS::AtLeastOnce } else { QoS::AtMostOnce };
    let (topic, payload) = (message.topic.as_str().into(), message.payload.clone());
    let dup = packet_id.is_some() && attempt != Attempt::First;
    Some(Publish { dup, retain, qos, topic, packet_id, payload, properties }.into())
}
