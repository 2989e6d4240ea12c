//! The second half of QoS 2 towards a client: from its PUBREC to its PUBCOMP.
//!
//! After a PUBREL, the client would take the message again. So the session is saved first. And a packet id stays in use until the
//! session is saved without it: otherwise the PUBREL of a resumed session could release a later message.

use std::num::NonZeroU16;

use rmqtt_codec::v5::Packet;

use super::packets;

#[derive(Copy, Clone, PartialEq)]
enum Stage {
    Due,
    Sent,
    Complete,
}

/// In the order of the PUBRECs.
pub struct Releases(Vec<(NonZeroU16, Stage)>);

impl Releases {
    pub fn new(saved: &[NonZeroU16]) -> Releases {
        Releases(saved.iter().map(|id| (*id, Stage::Due)).collect())
    }

    pub fn add(&mut self, id: NonZeroU16) {
        self.0.push((id, Stage::Due));
    }

    pub fn has(&self, id: NonZeroU16) -> bool {
        self.0.iter().any(|(other, _)| *other == id)
    }

    pub fn are_due(&self) -> bool {
        self.0.iter().any(|(_, stage)| *stage == Stage::Due)
    }

    /// The PUBRELs that are due. The session must be saved with them.
    pub fn send(&mut self) -> impl Iterator<Item = Packet> {
        self.0.iter_mut().filter(|(_, stage)| *stage == Stage::Due).map(|(id, stage)| {
            *stage = Stage::Sent;
            Packet::PublishRelease(packets::second_ack(*id, true))
        })
    }

    /// Returns whether it was waiting for this PUBCOMP.
    pub fn complete(&mut self, id: NonZeroU16) -> bool {
        self.0
            .iter_mut()
            .find(|release| **release == (id, Stage::Sent))
            .map(|(_, stage)| *stage = Stage::Complete)
            .is_some()
    }

    pub fn incomplete(&self) -> impl Iterator<Item = NonZeroU16> {
        self.0.iter().filter(|(_, stage)| *stage != Stage::Complete).map(|(id, _)| *id)
    }

    pub fn forget_complete(&mut self) {
        self.0.retain(|(_, stage)| *stage != Stage::Complete);
    }
}
