//! Notes about what the cluster does by itself: the balancer's plan, and healing.
//!
//! A key that may not ask for them gets none. Faults of nodes and groups are findings of their own.

use std::time::Duration;

use braid_client::{BalancerStatus, Client, Reason};
use braid_health::facts::Facts;
use braid_health::single_copy::unused_node;
use braid_stream::Level;
use tokio::time::timeout;

use super::{Finding, Step, Urgency, unexamined};

/// The doctor must answer when the cluster doesn't.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const STEPS_SHOWN: usize = 3;

pub async fn examine(client: &Client, facts: &Facts) -> Vec<Finding> {
    if facts.level < Some(Level::EXTENTS.0) {
        return Vec::new();
    }
    match timeout(FETCH_TIMEOUT, client.balancer()).await {
        Ok(Ok(status)) => {
            notes(&status).into_iter().chain(unused_node(facts).filter(|_| !status.rebalancing)).collect()
        }
        Ok(Err(error)) if error.reason() == Some(Reason::PermissionDenied) => Vec::new(),
        Ok(Err(error)) => vec![unexamined::from_error("The balancer", &error.into())],
        Err(_) => vec![unexamined::finding("The balancer", "it did not respond in time")],
    }
}

fn notes(status: &BalancerStatus) -> Vec<Finding> {
    let note = |summary, impact: &str, step| Finding::new(Urgency::Note, summary, impact.into(), vec![step]);
    let details = || Step::run("See the details:", "braid cluster balancer");
    let next = status.steps.iter().take(STEPS_SHOWN).map(|step| format!("{}, because {}", step.action, step.reason));
    let plan = Some(next.collect::<Vec<_>>().join("; ")).filter(|next| !next.is_empty());
    let mut notes = Vec::new();
    notes.extend(plan.map(|next| note(format!("The balancer will {next}."), "Writers and readers go on.", details())));
    notes.extend(
        status
            .waiting_for
            .iter()
            .map(|why| note(format!("The rebalance waits: {why}."), "New nodes may take no writes yet.", details())),
    );
    notes.extend(
        status
            .stranded
            .iter()
            .map(|why| note(format!("{why}."), "It is retired, but can't be removed yet.", details())),
    );
    notes.extend(status.healing_restraint.iter().map(|why| {
        note(format!("Healing waits: {why}."), "The replicas of silent nodes are not rebuilt yet.", details())
    }));
    notes.extend(status.evacuated_nodes.iter().map(|node| {
        let remove =
            Step::run("If it is lost, remove it once it has no replicas:", format!("braid node remove {node}"));
        note(
            format!("Node {node} was silent for too long, and is evacuated."),
            "Other nodes take its replicas.",
            remove,
        )
    }));
    notes
}

#[cfg(test)]
mod tests {
    use braid_client::NodeId;

    use super::*;

    #[test]
    fn only_a_cluster_that_acts_or_holds_back_gets_notes() {
        let mut status = BalancerStatus::default();
        assert_eq!(notes(&status), []);
        (status.evacuated_nodes, status.healing_restraint) = (vec![NodeId(4)], Some("maintenance is announced".into()));
        let found = notes(&status);
        assert_eq!(found[0].summary, "Healing waits: maintenance is announced.");
        assert_eq!(found[1].steps[0].command.as_deref(), Some("braid node remove 4"));
        status.stranded = vec!["Raft group 7 keeps keyed state".into()];
        assert_eq!(notes(&status)[0].summary, "Raft group 7 keeps keyed state.");
    }
}
