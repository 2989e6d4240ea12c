//! Divides an append among the groups of its shards. Items that a just-closed shard refuses follow to its children.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::hash::HashKey;
use braid_stream::ids::GroupId;
use futures_util::future::join_all;

use super::Writes;
use super::append::{Append, Content, Item, Verdicts, add_round, all_failed, not_whole};
use crate::call::{Call, Certainty, Error, PutOptions, Verdict};
use crate::routing::{RouteError, StreamRoutes};
use crate::service::checks::CallKind;

/// How long records wait for the children of a shard that was just closed: far longer than a healthy split or merge
/// takes, shorter than a client's timeout.
const RESHARD_WAIT: Duration = Duration::from_secs(3);

/// How long to wait before asking a node again that has not heard of a split or merge yet.
const BEHIND: Duration = Duration::from_millis(10);

type ByGroup<'a> = BTreeMap<GroupId, Vec<Item<'a>>>;

impl Writes {
    /// Appends valid contents. Returns one verdict for each, in order. An error means that nothing was appended.
    pub(super) async fn append(&self, mut append: Append<'_>, contents: &[Content<'_>]) -> Result<Vec<Verdict>, Error> {
        if contents.iter().any(|content| matches!(content, Content::Slice { .. })) {
            assert!(append.is_local && !append.options.has_terms(), "slices are neither forwarded nor numbered");
        }
        let attempt = self.checks.calls.begin(append.call, CallKind::Write(append.routes.stream.id));
        let is_local = append.is_local;
        let result = self.append_across_reshards(&mut append, contents).await;
        let refusals = result.iter().flatten().filter_map(|(_, verdict)| verdict.outcome.as_ref().err());
        // What a local append has certainly not stored is sent again, so its client does not get that error.
        let is_final = |error: &&Error| !is_local || error.certainty == Certainty::Unknown;
        attempt.end(refusals.filter(is_final).chain(result.as_ref().err()));
        let mut verdicts = result?;
        if !verdicts.is_sorted_by_key(|(nth, _)| *nth) && !planted(Bug::VerdictsShifted) {
            verdicts.sort_by_cached_key(|(nth, _)| *nth);
        }
        assert!(verdicts.len() == contents.len(), "every content has one verdict");
        Ok(verdicts.into_iter().map(|(_, verdict)| verdict).collect())
    }

    /// It borrows `append`, because a future holds its arguments twice, and each put copies its future.
    async fn append_across_reshards(
        &self,
        append: &mut Append<'_>,
        contents: &[Content<'_>],
    ) -> Result<Verdicts, Error> {
        let whole_call = append.options.clone();
        let until = append.call.deadline.min(Instant::now() + RESHARD_WAIT);
        let mut verdicts = Verdicts::new();
        let mut pending: Vec<usize> = (0..contents.len()).collect();
        loop {
            let by_group = route(append, contents, &pending, &mut verdicts);
            if whole_call.is_whole()
                && let Some(why) = check_one_shard(&by_group)
            {
                match Box::pin(self.newer_routes_or(append.call, &append.routes, why)).await {
                    Ok(routes) => {
                        append.routes = routes;
                        continue;
                    }
                    Err(why) if verdicts.is_empty() => return Err(why),
                    // Earlier calls have stored the others.
                    Err(why) => verdicts.extend(by_group.into_values().flat_map(|items| all_failed(&items, &why))),
                }
                return Ok(verdicts);
            }
            let mut round = self.append_to_groups(append, by_group).await;

            let may_wait = !append.is_local && Instant::now() < until;
            let is_outdated = self.is_outdated(&round, &append.routes);
            let waits = |verdict: &Verdict| {
                may_wait && has_moved(verdict, is_outdated) && whole_call.allows(verdict.shard, None)
            };
            let moved: Verdicts = round.extract_if(.., |(_, verdict)| waits(verdict)).collect();
            add_round(&mut verdicts, round);
            if moved.is_empty() {
                return Ok(verdicts);
            }

            reachable!(Mark::PutHeld);
            let Some(routes) = Box::pin(self.follow(&append.routes, &moved, until)).await else {
                verdicts.extend(moved);
                return Ok(verdicts);
            };
            pending = moved.into_iter().map(|(nth, _)| nth).collect();
            // Restore the order of the call.
            pending.sort_unstable();
            if planted(Bug::HeldReordered) {
                pending.reverse();
            }
            append.routes = routes;
            append.options = Cow::Owned(options_for(&pending, contents, &whole_call));
        }
    }

    async fn append_to_groups(&self, append: &Append<'_>, by_group: ByGroup<'_>) -> Verdicts {
        let mut groups =
            by_group.into_iter().map(|(group, items)| Box::pin(self.append_to_group(append, group, items)));
        if groups.len() == 1 {
            groups.next().expect("there is one").await
        } else {
            join_all(groups).await.into_iter().flatten().collect()
        }
    }

    /// The routes to try for records that must belong to one shard, and don't in `old`. Fails with `why` only if that is certain:
    /// another node may know of a merge that this one has not heard of.
    async fn newer_routes_or(&self, call: &Call, old: &StreamRoutes, why: Error) -> Result<Arc<StreamRoutes>, Error> {
        if call.is_forwarded() || !self.cluster.catalog()?.is_current().await {
            return Err(RouteError::NoLeader(GroupId::CATALOG).into());
        }
        if !self.cluster.router.has_newer(old) {
            return Err(why);
        }
        Ok(self.cluster.router.serving_stream(&old.stream.name).await?)
    }

    /// Whether a node refused records as not its own, and this node has since learned of a split or merge.
    pub(super) fn is_outdated(&self, round: &Verdicts, routes: &StreamRoutes) -> bool {
        let elsewhere = |(_, verdict): &(usize, Verdict)| verdict.outcome.as_ref().is_err_and(|why| why.is_elsewhere());
        round.iter().any(elsewhere) && self.cluster.router.has_newer(routes)
    }

    /// The routes to try next for records that closed shards refused; `None` if there are none before `until`.
    async fn follow(&self, routes: &Arc<StreamRoutes>, moved: &Verdicts, until: Instant) -> Option<Arc<StreamRoutes>> {
        let contradicts = |verdict: &Verdict| {
            let left = verdict.outcome.as_ref().err().and_then(|why| why.group);
            routes
                .shard(verdict.shard)
                .is_some_and(|shard| shard.is_open() && left.is_none_or(|left| left == shard.group))
        };
        if self.cluster.router.has_newer(routes) || moved.iter().any(|(_, verdict)| contradicts(verdict)) {
            return self.cluster.router.newer_routes(routes, until).await;
        }
        // The other node has not heard of the split, merge or move yet.
        time::sleep(BEHIND).await;
        Some(routes.clone())
    }
}

/// Divides the contents with these indexes among their Raft groups. Refuses those that can't go to their shard.
fn route<'a>(
    append: &Append<'_>,
    contents: &'a [Content<'a>],
    indexes: &[usize],
    refused: &mut Verdicts,
) -> ByGroup<'a> {
    let mut by_group = ByGroup::new();
    for &nth in indexes {
        let content = &contents[nth];
        let route = *append.routes.map.lookup(content.hash());
        let item = Item { nth, route, content };
        if !append.options.allows(route.shard, Some(route.range)) {
            refused.push(item.failed(&Error::shard_not_listed(route.shard)));
        } else if !content.fits(&route) {
            refused.push(item.failed(&not_whole()));
        } else {
            // Most appends have one group, and its list then never grows.
            let capacity = if by_group.is_empty() { indexes.len() } else { 0 };
            by_group.entry(route.group).or_insert_with(|| Vec::with_capacity(capacity)).push(item);
        }
    }
    by_group
}

/// The options for the contents that are left of a call.
fn options_for(left: &[usize], contents: &[Content<'_>], options: &PutOptions) -> PutOptions {
    let numbers = options.numbers.as_ref().map(|numbers| {
        let held: BTreeSet<HashKey> = left.iter().map(|nth| contents[*nth].hash()).collect();
        numbers.only_for(&held, contents.iter().map(Content::hash))
    });
    PutOptions { numbers, ..options.clone() }
}

/// Why these records can't be appended together, if they belong to several shards.
fn check_one_shard(by_group: &ByGroup<'_>) -> Option<Error> {
    let mut items: Vec<&Item<'_>> = by_group.values().flatten().collect();
    items.sort_unstable_by_key(|item| item.nth);
    let first = items.first()?;
    let other = items.iter().find(|item| item.route.shard != first.route.shard)?;
    let why = format!(
        "belongs to {}, and records[{}] to {}: only records of one shard can be appended together, such as those with one \
         partition key",
        other.route.shard.name(),
        first.nth,
        first.route.shard.name()
    );
    Some(Error::invalid(format!("records[{}]", other.nth), why))
}

/// Whether a record was certainly not appended because its shard was split or merged meanwhile. `is_outdated`: this node
/// learned of that after it had sent the record to the old shard's group.
fn has_moved(verdict: &Verdict, is_outdated: bool) -> bool {
    let Err(why) = &verdict.outcome else { return false };
    why.has_moved() || (is_outdated && why.is_elsewhere())
}
