//! Spreads queries evenly over the workers, by their number.
//!
//! A consumer group leaves its one lease where it is. So each worker makes the same plan from the groups, and all but a query's
//! target leave its group: the holder last, so that only the target can get the lease.
//!
//! Invariant: the lease alone decides who runs a query. A wrong plan costs a hand-over, and a worker that can't plan competes for all.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_client::{Client, Error, Resource};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::runner::LEASE;

const INTERVAL_MIN: Duration = Duration::from_secs(2);
/// A round makes a call for each query.
const INTERVAL_PER_QUERY: Duration = Duration::from_millis(50);

/// The uids of the queries that this worker leaves to others.
pub type Yielded = BTreeSet<String>;

struct Contest {
    uid: String,
    holder: Option<String>,
    members: Vec<String>,
}

/// Runs for as long as the sender of `queries` lives.
pub async fn run(
    client: Client,
    worker: String,
    queries: watch::Receiver<Vec<Resource>>,
    yielded: watch::Sender<Yielded>,
) {
    while queries.has_changed().is_ok() {
        let queries = queries.borrow().clone();
        let contests = timeout(LEASE, fetch(&client, &queries)).await.ok().and_then(Result::ok);
        yielded.send_replace(plan(contests.unwrap_or_default(), &worker));
        sleep(INTERVAL_MIN.max(INTERVAL_PER_QUERY * queries.len() as u32)).await;
    }
}

async fn fetch(client: &Client, queries: &[Resource]) -> Result<Vec<Contest>, Error> {
    let mut contests = Vec::new();
    for Resource { uid, error_stream, consumer_group, .. } in queries.iter().filter(|_| queries.len() > 1) {
        let groups = client.consumer_groups(error_stream, None).await?;
        contests.extend(groups.into_iter().find(|group| group.name == *consumer_group).map(|group| Contest {
            uid: uid.clone(),
            holder: group.shards.into_iter().find_map(|shard| shard.member),
            members: group.members,
        }));
    }
    Ok(contests)
}

fn plan(mut contests: Vec<Contest>, worker: &str) -> Yielded {
    contests.sort_by(|a, b| a.uid.cmp(&b.uid));
    let (mut loads, mut yielded) = (BTreeMap::<&str, usize>::new(), Yielded::new());
    // A lease on its way counts for the member that will get it.
    for contest in &contests {
        *loads.entry(contest.holder.as_ref().or(contest.members.first()).map_or("", String::as_str)).or_default() += 1;
    }
    for Contest { uid, holder, members } in &contests {
        let load = |name: &str| loads.get(name).copied().unwrap_or(0);
        let target = members.iter().min_by_key(|member| (load(member), *member));
        let Some((holder, target)) =
            holder.as_ref().zip(target).filter(|(holder, target)| load(holder) > load(target) + 1)
        else {
            continue;
        };
        *loads.entry(holder).or_default() -= 1;
        *loads.entry(target).or_default() += 1;
        if worker != target && (worker != holder || members.len() == 2) {
            yielded.insert(uid.clone());
        }
    }
    yielded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_that_plan_in_turn_reach_an_even_spread_and_keep_it() {
        for (workers, queries) in [(2, 2), (2, 7), (3, 3), (3, 10), (5, 4), (6, 40)] {
            let names = Vec::from_iter((0..workers).map(|worker: usize| worker.to_string()));
            let (mut holders, mut yielded, mut moves) =
                (vec![names[0].clone(); queries], vec![Yielded::new(); workers], 0);
            let members = |yielded: &[Yielded], query: usize| {
                Vec::from_iter(
                    names
                        .iter()
                        .zip(yielded)
                        .filter(|(_, uids)| !uids.contains(&query.to_string()))
                        .map(|(name, _)| name.clone()),
                )
            };
            for worker in (0..workers).cycle().take(10 * workers) {
                let contest = |query: usize| Contest {
                    uid: query.to_string(),
                    holder: Some(holders[query].clone()),
                    members: members(&yielded, query),
                };
                yielded[worker] = plan((0..queries).map(contest).collect(), &names[worker]);
                for (query, holder) in
                    holders.iter_mut().enumerate().filter(|(query, holder)| !members(&yielded, *query).contains(holder))
                {
                    (*holder, moves) = (members(&yielded, query).remove(0), moves + 1);
                }
            }
            let loads =
                Vec::from_iter(names.iter().map(|name| holders.iter().filter(|holder| *holder == name).count()));
            assert!(loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1, "{loads:?}");
            assert!(moves < queries && yielded.iter().all(Yielded::is_empty), "{moves} moves, {yielded:?}");
        }
    }
}
