//! When a member of a shared subscription passes a message on to the others.
//!
//! A member that can never take a message *refuses* it. One that has left, or does not keep up, *passes* it if another member
//! is better placed. Invariant: the session's position moves past a message only once another member's queue has it.

use std::time::Duration;

use braid_env::time::wall_ms;
use tokio::time::Instant;

use crate::bus::routes::BUSY_MS;
use crate::gateway::Gateway;
use crate::message::{Envelope, Frame};
use crate::session::Session;

/// A member is busy once messages have waited for its window this long. A burst that it soon clears stays with it.
const BUSY_AFTER: Duration = Duration::from_millis(200);
/// How often a member with a full window looks at the others again.
pub const POLL: Duration = Duration::from_millis(100);
/// Well before its last announcement runs out.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(BUSY_MS / 2);

/// Whether a member keeps up.
#[derive(Default)]
pub struct Load {
    /// Since when its groups' messages have been waiting for its window.
    behind_since: Option<Instant>,
    announced: Option<Instant>,
    pace: Option<Pace>,
}

/// How many messages a busy member passes on in each [`POLL`]. It begins with one and doubles, as TCP's slow start does. So
/// another slow member says that it is busy before it has got the whole backlog, which it would only pass back.
struct Pace {
    round_began: Instant,
    allowance: u32,
    passed: u32,
}

impl Pace {
    fn new() -> Pace {
        Pace { round_began: Instant::now(), allowance: 1, passed: 0 }
    }

    fn take(&mut self) -> bool {
        if self.passed == self.allowance && self.round_began.elapsed() >= POLL {
            *self = Pace { allowance: self.allowance.saturating_mul(2), ..Pace::new() };
        }
        let has_room = self.passed < self.allowance;
        self.passed += u32::from(has_room);
        has_room
    }
}

impl Load {
    pub fn fall_behind(&mut self) {
        self.behind_since.get_or_insert_with(Instant::now);
    }

    pub fn catch_up(&mut self) {
        self.behind_since = None;
        self.pace = None;
    }

    pub fn is_behind(&self) -> bool {
        self.behind_since.is_some()
    }

    fn is_busy(&self) -> bool {
        self.behind_since.is_some_and(|since| since.elapsed() >= BUSY_AFTER)
    }

    /// Tells all gateways if it is busy. Nothing waits for that: a lost announcement only costs a detour.
    pub async fn announce(&mut self, gateway: &Gateway, session: &Session) {
        if self.is_busy() && self.announced.is_none_or(|at| at.elapsed() >= ANNOUNCE_EVERY) {
            self.announced = Some(Instant::now());
            gateway.hub.routes().note_busy(session.id(), wall_ms());
            drop(Box::pin(gateway.bus.broadcast(&Frame::Busy { session: session.id() })).await);
        }
    }

    /// Whether another member should get this message, which the session has not sent yet.
    pub fn should_pass(&mut self, gateway: &Gateway, session: &Session, envelope: &Envelope) -> bool {
        let Some(group) = &envelope.group else { return false };
        let has_left = !session.subscriptions().contains_key(group);
        if !has_left && !self.is_busy() {
            return false;
        }
        let routes = gateway.hub.routes();
        let now_ms = wall_ms();
        // Otherwise the dispatcher would choose this member again.
        if !has_left && !routes.is_busy(session.id(), now_ms) {
            return false;
        }
        let mut others = routes.online_members(group).filter(|member| *member != session.id());
        if !others.any(|member| !envelope.is_refused_by(member) && (has_left || !routes.is_busy(member, now_ms))) {
            self.pace = None;
            return false;
        }
        has_left || self.pace.get_or_insert_with(Pace::new).take()
    }
}
