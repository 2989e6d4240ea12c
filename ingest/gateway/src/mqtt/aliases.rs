//! MQTT 5's topic aliases. They last for one connection.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use rmqtt_codec::types::Publish;

use super::End;

/// Each way.
pub const ALIASES_MAX: u16 = 32;

#[derive(Default)]
pub struct Aliases {
    inbound: BTreeMap<NonZeroU16, String>,
    /// The first topics that were sent keep theirs.
    outbound: BTreeMap<String, NonZeroU16>,
    /// The client's Topic Alias Maximum.
    pub outbound_max: u16,
}

impl Aliases {
    /// Gives a client's message its topic.
    pub fn resolve(&mut self, publish: &mut Publish) -> Result<(), End> {
        let Some(alias) = publish.properties.as_ref().and_then(|properties| properties.topic_alias) else {
            return Ok(());
        };
        if alias.get() > ALIASES_MAX {
            return Err(End::TopicAlias);
        } else if publish.topic.is_empty() {
            let unknown = || End::Protocol(format!("the topic alias {alias} has no topic"));
            publish.topic = self.inbound.get(&alias).ok_or_else(unknown)?.as_str().into();
        } else {
            // A topic that is cut here is still too long to be taken.
            self.inbound.insert(alias, publish.topic.chars().take(braid_devices::topic::TOPIC_BYTES_MAX + 1).collect());
        }
        Ok(())
    }

    /// If the message introduces an alias, it returns what to [`Aliases::add`] once it is sent.
    pub fn abbreviate(&self, publish: &mut Publish) -> Option<(String, NonZeroU16)> {
        let properties = publish.properties.as_mut()?;
        if let Some(alias) = self.outbound.get(&publish.topic[..]) {
            (properties.topic_alias, publish.topic) = (Some(*alias), "".into());
            return None;
        }
        let next = NonZeroU16::MIN.saturating_add(self.outbound.len() as u16);
        properties.topic_alias = (next.get() <= self.outbound_max.min(ALIASES_MAX)).then_some(next);
        properties.topic_alias.map(|alias| (publish.topic.to_string(), alias))
    }

    pub fn add(&mut self, introduced: Option<(String, NonZeroU16)>) {
        self.outbound.extend(introduced);
    }
}
