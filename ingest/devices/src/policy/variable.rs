//! What a policy can learn about who asks: AWS's policy variables, which are also the keys of conditions.

use super::Subject;
use crate::x509::NAME_ATTRIBUTES;

#[derive(PartialEq, Debug)]
pub enum Variable {
    ClientId,
    ThingName,
    IsAttached,
    Attribute(String),
    CertificateId,
    /// An attribute of the certificate's subject, and which of its values. `None`: all of them.
    SubjectName(&'static str, Option<usize>),
    SourceIp,
    ConnectAttributes,
    LastWillTopic,
}

impl Variable {
    pub fn parse(name: &str) -> Option<Variable> {
        if let Some(attribute) = name.strip_prefix("iot:Connection.Thing.Attributes[") {
            return Some(Variable::Attribute(attribute.strip_suffix(']')?.into()));
        }
        if let Some(rest) = name.strip_prefix("iot:Certificate.Subject.") {
            let (attribute, suffix) = rest.split_once('.').unwrap_or((rest, "0"));
            let (known, _) = NAME_ATTRIBUTES.iter().find(|(known, _)| *known == attribute)?;
            let index = if suffix == "List" { None } else { Some(suffix.parse().ok()?) };
            return Some(Variable::SubjectName(known, index));
        }
        Some(match name {
            "iot:ClientId" => Variable::ClientId,
            // AWS's examples have both.
            "iot:Connection.Thing.ThingName" | "iot:Thing.ThingName" => Variable::ThingName,
            "iot:Connection.Thing.IsAttached" => Variable::IsAttached,
            "iot:CertificateId" => Variable::CertificateId,
            "aws:SourceIp" => Variable::SourceIp,
            "iot:ConnectAttributes" => Variable::ConnectAttributes,
            "iot:LastWillTopic" => Variable::LastWillTopic,
            _ => return None,
        })
    }

    pub fn is_list(&self) -> bool {
        matches!(self, Variable::SubjectName(_, None) | Variable::ConnectAttributes)
    }

    /// Empty if the subject has none. Only a list has several.
    pub fn values(&self, subject: &Subject) -> Vec<String> {
        let single = |value: Option<&str>| Vec::from_iter(value.map(str::to_owned));
        match self {
            Variable::ClientId => single(subject.client_id),
            Variable::ThingName => single(subject.thing),
            Variable::IsAttached => vec![(subject.thing.is_some() && subject.thing == subject.client_id).to_string()],
            Variable::Attribute(name) => single(subject.attributes.get(name).map(String::as_str)),
            Variable::CertificateId => single(subject.certificate_id),
            Variable::SubjectName(wanted, index) => {
                let bare = Vec::from_iter(subject.thing.map(|thing| ("CommonName", thing.to_owned())));
                let named = subject.names.unwrap_or(&bare).iter().filter(|(attribute, _)| attribute == wanted);
                let mut values = named.map(|(_, value)| value.as_str());
                match index {
                    Some(index) => single(values.nth(*index)),
                    None => values.map(str::to_owned).collect(),
                }
            }
            Variable::SourceIp => vec![subject.address.to_string()],
            Variable::ConnectAttributes => {
                let persistent = subject.connect.is_persistent.then_some("PersistentConnect");
                let will = subject.connect.will_topic.as_ref().map(|_| "LastWill");
                persistent.into_iter().chain(will).map(str::to_owned).collect()
            }
            Variable::LastWillTopic => {
                subject.connect.will_topic.iter().map(|topic| format!("topic/{topic}")).collect()
            }
        }
    }
}
