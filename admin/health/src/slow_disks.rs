//! Disks that are slow. A disk that has stalled takes its replicas out, so `replicas.rs` reports it.
//!
//! Invariant: a slowness that all nodes share is only a note. No node is at fault, and a rolling upgrade must not wait for it.

use std::time::Duration;

use braid_client::NodeId;
use braid_stream::outage::DISK_SLOW;

use super::facts::{Facts, Report};
use super::{Finding, Step, Urgency};

/// One finding for each node whose last writes were all slow.
pub fn diagnose(facts: &Facts) -> Vec<Finding> {
    let reports = facts.nodes.iter().filter_map(|(id, node)| Some((*id, node.report.as_ref()?)));
    let best = reports.clone().filter_map(|(_, report)| Some(*report.flush_times.as_ref()?.end())).min();
    reports.filter_map(|(id, report)| finding(id, report, best?)).collect()
}

/// `best`: the longest of the last flushes on the fastest node.
fn finding(id: NodeId, report: &Report, best: Duration) -> Option<Finding> {
    let shortest = *report.flush_times.as_ref()?.start();
    if shortest < DISK_SLOW || report.disk_stalled_for.is_some() {
        return None;
    }
    let summary = format!(
        "The disk of node {id} is slow: each write to {} waits {} ms or more.",
        report.data_dir,
        shortest.as_millis()
    );
    let (urgency, impact) = if shortest >= 2 * best {
        (Urgency::Soon, "Puts wait for this disk whenever another replica is slow or down.")
    } else {
        (Urgency::Note, "No other node's disk is much faster, so puts take about that long.")
    };
    Some(Finding { urgency, summary, impact: impact.into(), steps: steps(id) })
}

/// How to examine a slow or stalled disk, and to get rid of it.
pub fn steps(id: NodeId) -> Vec<Step> {
    vec![
        Step::run(format!("On the machine of node {id}, see how busy the disk is:"), "iostat -x 1 5"),
        Step::run("Look for its errors:", "dmesg --level=err,crit"),
        Step::run("If it is faulty, move its replicas to another node of the zone:", format!("braid node drain {id}")),
    ]
}
