//! Gray failures: a long fault of the network that leaves a connected quorum. The cluster must serve *during* it.
//!
//! Invariant: a run with this fault has no other, so nothing else excuses a wait.

use std::time::Duration;

use braid_env::{task, time};

use super::Director;
use super::links::Change;
use crate::checkers::Violation;
use crate::checkers::availability::{self, Outage};
use crate::fault::Fault;
use crate::network::HostId;

/// The largest packet that passes a link with a wrong MTU.
const MTU_BYTES: usize = 1_200;

const LOSS_PER_MILLE: u64 = 200;

/// From then on, a node with a faulty link leads nothing. Loss takes the longest to tell from chance.
const LEADERS_MOVED: Duration = Duration::from_secs(15);

const LOOK_AGAIN: Duration = Duration::from_millis(250);

/// One gray failure.
struct Shape {
    what: String,
    links: Vec<(HostId, HostId)>,
    change: Change,
    /// The nodes that need not serve.
    excused: Vec<u64>,
    /// The nodes that must give up their leaderships.
    deposed: Vec<u64>,
}

impl Director {
    /// The gray failures that have struck.
    pub fn outages(&self) -> Vec<Outage> {
        self.state().outages.clone()
    }

    pub(super) fn fail_gray(&self, a: u64, b: u64, fault: &Fault) -> bool {
        let Shape { what, links, change, excused, deposed } = self.shape(a, b, fault.amount);
        self.tell(format!("fault: {what}"));
        let from = self.world.executor.now();
        let outage =
            Outage { what, during: from..from + fault.for_ms * 1_000_000, excused: self.world.endpoints_of(&excused) };
        self.state().outages.push(outage.clone());
        task::spawn(self.clone().watch_leaders(deposed, outage));
        self.change_links(&links, change, fault.for_ms)
    }

    fn shape(&self, a: u64, b: u64, choice: u64) -> Shape {
        let between = |what, links, change| Shape { what, links, change, excused: Vec::new(), deposed: vec![a, b] };
        // With an odd number, the links to clients stay as they are.
        let around =
            |what, change, deposed| Shape { what, links: self.around(&[a], 1), change, excused: vec![a], deposed };
        match choice % 7 {
            0 => between(format!("the link between nodes {a} and {b} is cut"), self.both(a, b), Change::Cut),
            1 => {
                let links = vec![(self.host(a), self.host(b))];
                between(format!("the link from node {a} to node {b} is cut"), links, Change::Cut)
            }
            2 => {
                let what = format!("large packets between nodes {a} and {b} vanish");
                between(what, self.both(a, b), Change::Mtu(MTU_BYTES))
            }
            3 => around(format!("large packets of node {a} vanish"), Change::Mtu(MTU_BYTES), vec![a]),
            4 => around(format!("node {a} loses packets"), Change::Loss(LOSS_PER_MILLE), vec![a]),
            // It can't learn that others lead.
            5 => around(format!("node {a} is isolated"), Change::Cut, Vec::new()),
            _ => self.zones_apart(self.zone_of(a)),
        }
    }

    /// Two zones reach each other only through the third.
    fn zones_apart(&self, zone: usize) -> Shape {
        let other = (zone + 1) % 3;
        let (these, those) = (self.of_zone(zone), self.of_zone(other));
        Shape {
            what: format!("the links between zones {zone} and {other} are cut"),
            links: these.iter().flat_map(|a| those.iter().flat_map(|b| self.both(*a, *b))).collect(),
            change: Change::Cut,
            excused: Vec::new(),
            deposed: [these, those].concat(),
        }
    }

    /// Reports the first Raft group that one of `nodes` still leads, or leads again.
    async fn watch_leaders(self, nodes: Vec<u64>, outage: Outage) {
        time::sleep(LEADERS_MOVED).await;
        while self.world.executor.now() < outage.during.end {
            for (number, node) in nodes.iter().filter_map(|number| Some((number, self.world.node(*number)?))) {
                if let Some(replica) = node.groups().all().into_iter().find(|replica| replica.is_leader()) {
                    let after_ms = (self.world.executor.now() - outage.during.start) / 1_000_000;
                    let what = format!(
                        "node {number} leads group {} after {after_ms} ms in which {}",
                        replica.id(),
                        outage.what
                    );
                    return self.state().wrong.push(Violation::new(availability::NAME, what));
                }
            }
            time::sleep(LOOK_AGAIN).await;
        }
    }
}
