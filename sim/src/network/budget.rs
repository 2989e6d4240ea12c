//! A host's fixed capacity: it handles one packet at a time, sent or received. Without a budget, that takes no time.

use super::{HostId, Net, Network};
use crate::executor::Nanos;

/// What a packet costs its host.
#[derive(Clone, Copy, Debug, Default)]
pub struct Budget {
    pub packet_ns: Nanos,
    pub byte_ns: Nanos,
}

/// What a host has sent and received.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    pub packets: u64,
    pub bytes: u64,
}

#[derive(Default)]
pub(super) struct Meter {
    budget: Budget,
    busy_until: Nanos,
    traffic: Traffic,
}

impl Network {
    pub fn set_budget(&self, host: HostId, budget: Budget) {
        self.net().hosts.get_mut(&host).expect("a host").meter.budget = budget;
    }

    /// The host's traffic since the last call.
    pub fn take_traffic(&self, host: HostId) -> Traffic {
        std::mem::take(&mut self.net().hosts.get_mut(&host).expect("a host").meter.traffic)
    }
}

impl Net {
    /// Queues a packet at both of its hosts, and returns when they have handled it.
    pub(super) fn charge(&mut self, hosts: [HostId; 2], bytes: usize, now: Nanos) -> Nanos {
        let handled = hosts.iter().filter_map(|host| {
            let Meter { budget, busy_until, traffic } = &mut self.hosts.get_mut(host)?.meter;
            *traffic = Traffic { packets: traffic.packets + 1, bytes: traffic.bytes + bytes as u64 };
            *busy_until = now.max(*busy_until) + budget.packet_ns + budget.byte_ns * bytes as u64;
            Some(*busy_until)
        });
        handled.fold(now, Nanos::max)
    }
}
