//! Notices clients that share a client id. Each one's CONNECT ends the other's connection, which then reconnects at once.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use braid_devices::registry::ClientIdConflict;

const WINDOW_S: u64 = 60;
/// A device on a bad link takes over its own dead connection now and then.
const TAKEOVERS_MIN: usize = 4;
const PENALTY: Duration = Duration::from_secs(5);
/// Bound the memory for one client id, and a gateway's report.
const TAKEOVERS_KEPT: usize = 100;
const FIGHTS_LISTED: usize = 20;
const RIVALS_LISTED: usize = 4;

/// The recent takeovers of each client id: when, and between whom.
#[derive(Default)]
pub struct Fights(HashMap<String, VecDeque<(u64, BTreeSet<String>)>>);

impl Fights {
    pub fn record(&mut self, client_id: String, rivals: BTreeSet<String>, now_s: u64) {
        let takeovers = self.0.entry(client_id).or_default();
        takeovers.push_front((now_s, rivals));
        takeovers.truncate(TAKEOVERS_KEPT);
    }

    pub fn penalty(&self, client_id: &str, now_s: u64) -> Duration {
        let recent = self.0.get(client_id).into_iter().flatten().filter(|(at_s, _)| at_s + WINDOW_S > now_s);
        if recent.count() >= TAKEOVERS_MIN { PENALTY } else { Duration::ZERO }
    }

    /// Also forgets old takeovers.
    pub fn list(&mut self, now_s: u64) -> Vec<ClientIdConflict> {
        self.0.retain(|_, takeovers| {
            takeovers.retain(|(at_s, _)| at_s + WINDOW_S > now_s);
            !takeovers.is_empty()
        });
        let fights = self.0.iter().filter(|(_, takeovers)| takeovers.len() >= TAKEOVERS_MIN);
        let fights = fights.map(|(client_id, takeovers)| ClientIdConflict {
            client_id: client_id.clone(),
            takeovers: takeovers.len(),
            rivals: takeovers.iter().flat_map(|(_, rivals)| rivals).take(RIVALS_LISTED).cloned().collect(),
        });
        fights.take(FIGHTS_LISTED).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fight_begins_with_the_fourth_takeover_and_ends_by_itself() {
        let mut fights = Fights::default();
        for now_s in 0..4 {
            assert_eq!(fights.penalty("pump", now_s), Duration::ZERO);
            fights.record("pump".into(), ["a".into(), "b".into()].into(), now_s);
        }
        assert_eq!((fights.penalty("pump", 4), fights.penalty("other", 4)), (PENALTY, Duration::ZERO));
        assert_eq!(fights.list(4)[0].rivals.len(), 2);
        assert!(fights.penalty("pump", 60).is_zero() && fights.list(63).is_empty() && fights.0.is_empty());
    }
}
