//! Changes of streams: what the catalog's leader does after the catalog has decided.
//!
//! ```text
//!  CREATING   every group: open shards ─▶ catalog: ACTIVE
//!  UPDATING   every group: its settings ─▶ catalog: ACTIVE
//!             each step: parents' groups: seal ─▶ children's groups: open ─▶ catalog: commit ─▶ … ─▶ ACTIVE
//!  DELETING   every group: drop stream ─▶ catalog: gone
//! ```
//!
//! Invariant: the catalog says that a change is done only when every group concerned has made it. Each part may be
//! repeated: the next leader starts from what the catalog says.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_env::time;
use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use braid_stream::catalog::{Catalog, Change, Stream, StreamStatus};
use braid_stream::catalog_command::{
    CatalogCommand, CommitReshard, SealedParent, SettingsTold, SettleConsumers, StreamDropped, StreamOpened,
};
use braid_stream::command::{DropStream, GroupCommand, OpenShards, SealShard, SetSettings};
use braid_stream::group::Sealed;
use braid_stream::ids::{GroupId, ShardId, StreamId};
use braid_stream::name::StreamName;
use braid_stream::producer::Inherited;
use braid_stream::producer::pieces::Successor;
use braid_stream::shard::ShardSpec;
use futures_util::future::try_join_all;
use tokio::sync::Mutex;

use super::remote::{Outcome, decide, propose_to_group};
use super::{CatalogLeader, ProducerCopy, StepError};

/// A change of a stream that is not finished.
struct Task {
    stream: StreamId,
    name: StreamName,
    status: StreamStatus,
    work: Work,
}

enum Work {
    /// No group has to be told: a consumer's share of a shard is counted where the consumer reads.
    Consumers,
    Open(BTreeMap<GroupId, Vec<ShardSpec>>),
    Drop(Vec<GroupId>),
    Settings(Vec<GroupId>, SetSettings),
    Reshard(Vec<Reshard>),
}

/// One split or merge.
struct Reshard {
    /// Index and group of each parent, in the step's order.
    parents: Vec<(u32, GroupId)>,
    children: Vec<u32>,
    specs: BTreeMap<GroupId, Vec<ShardSpec>>,
}

impl Reshard {
    /// The copies that bring a parent's producers to the children. The parent's own group has them already.
    fn copies_from(&self, (parent, source): (u32, GroupId)) -> Vec<ProducerCopy> {
        let copy = |(&target, specs): (&GroupId, &Vec<ShardSpec>)| {
            let successor = Successor { shard: specs[0].id, created_s: specs[0].created_s };
            ProducerCopy { source, shards: vec![parent], target, successor, revision: None }
        };
        self.specs.iter().map(copy).filter(|copy| copy.target != source).collect()
    }

    fn of(catalog: &Catalog, stream: &Stream, step: &braid_stream::catalog::Step) -> Reshard {
        Reshard {
            parents: step.parents.iter().map(|index| (*index, stream.shards[index].group)).collect(),
            children: step.child_indexes(),
            specs: catalog.specs_of_step(stream, step),
        }
    }
}

/// What is left to do for a stream, if anything.
fn task(catalog: &Catalog, stream: &Stream) -> Option<Task> {
    let work = match (stream.status, catalog.change(stream.id)) {
        _ if catalog.has_unsettled_consumers(stream.id) => Work::Consumers,
        // The groups of its shards are not settled yet.
        _ if catalog.shard_moves().contains_key(&stream.id) => return None,
        (StreamStatus::Creating, _) => {
            Work::Open(stream.groups().into_iter().map(|group| (group, stream.specs_in(group))).collect())
        }
        (StreamStatus::Deleting, _) => Work::Drop(catalog.groups_of(stream).into_iter().collect()),
        (StreamStatus::Updating, Some(Change::Settings { revision })) => {
            Work::Settings(stream.groups().into_iter().collect(), catalog.settings_of(stream, *revision))
        }
        (StreamStatus::Updating, Some(Change::Reshard(steps))) => {
            Work::Reshard(steps.iter().map(|step| Reshard::of(catalog, stream, step)).collect())
        }
        (StreamStatus::Active, _) | (StreamStatus::Updating, None) => return None,
    };
    Some(Task { stream: stream.id, name: stream.name.clone(), status: stream.status, work })
}

/// How long to wait before trying again after a failure.
const AGAIN: Duration = Duration::from_millis(100);

impl CatalogLeader {
    /// The streams with an unfinished change.
    pub fn streams_under_way(&self) -> Vec<u32> {
        let on_its_way = |c: &Catalog, stream: &Stream| {
            stream.status != StreamStatus::Active || c.has_unsettled_consumers(stream.id)
        };
        self.catalog.state(|c| c.streams().filter(|it| on_its_way(c, it)).map(|it| it.id.0).collect())
    }

    /// Works on a stream's change until it is finished, or until this node no longer leads the catalog.
    pub async fn carry_stream_on(&self, stream: StreamId) {
        while self.catalog.is_leader() {
            let task = self.catalog.state(|c| task(c, c.stream_by_id(stream)?));
            let Some(task) = task else { return };
            if let Err(e) = self.carry_out(&task).await {
                tracing::info!(stream = task.name.as_str(), "{:?} is not finished: {e}", task.status);
                reachable!(Mark::StreamStepAgain);
                time::sleep(AGAIN).await;
            }
        }
    }

    async fn carry_out(&self, task: &Task) -> Result<(), StepError> {
        let (stream, at_ms) = (task.stream, self.clock.now_ms());
        match &task.work {
            Work::Consumers => self.decide(CatalogCommand::SettleConsumers(SettleConsumers { stream })).await,
            Work::Open(specs) => {
                self.open(stream, specs, &[]).await?;
                sometimes!(true, Mark::StreamBeforeActive);
                self.decide(CatalogCommand::StreamOpened(StreamOpened { stream })).await
            }
            Work::Drop(groups) => {
                let drop = |group| self.tell(group, GroupCommand::DropStream(DropStream { at_ms, stream }));
                try_join_all(groups.iter().map(|group| drop(*group))).await?;
                sometimes!(true, Mark::StreamBeforeDropped);
                self.decide(CatalogCommand::StreamDropped(StreamDropped { stream })).await
            }
            Work::Settings(groups, settings) => {
                let told = if planted(Bug::SettingsHalfTold) { &groups[..1] } else { &groups[..] };
                let tell = |group: &GroupId| self.tell(*group, GroupCommand::SetSettings(settings.clone()));
                try_join_all(told.iter().map(tell)).await?;
                reachable!(Mark::SettingsBeforeActive);
                let revision = settings.revision;
                self.decide(CatalogCommand::SettingsTold(SettingsTold { stream, revision })).await
            }
            Work::Reshard(steps) => {
                let copying = Mutex::new(());
                try_join_all(steps.iter().map(|step| self.reshard(stream, step, &copying))).await?;
                Ok(())
            }
        }
    }

    /// Seals the parents, opens the children, and then replaces the parents by the children in the catalog.
    async fn reshard(&self, stream: StreamId, step: &Reshard, copying: &Mutex<()>) -> Result<(), StepError> {
        let seals = step.parents.iter().map(|&(index, group)| async move {
            let shard = ShardId { stream, index };
            let seal = SealShard { at_ms: self.clock.now_ms(), shard, children: step.children.clone() };
            match self.propose(group, GroupCommand::SealShard(seal)).await? {
                Outcome::Sealed(Sealed { last, at_ms, producers }) => {
                    Ok((SealedParent { shard: index, last, at_ms }, Some(producers)))
                }
                Outcome::SealedWithoutProducers { last, at_ms } => {
                    Ok((SealedParent { shard: index, last, at_ms }, None))
                }
                Outcome::Done | Outcome::Exported(_) | Outcome::ProducerOpened(_) => {
                    Err(StepError::WrongAnswer { group })
                }
            }
        });
        let (sealed, producers): (Vec<_>, Vec<_>) = try_join_all(seals).await?.into_iter().unzip();
        reachable!(Mark::ParentsSealed);
        let known = if planted(Bug::OneParentsNumbers) { &producers[..1] } else { &producers[..] };
        let mut carried = Vec::new();
        let mut copies = Vec::new();
        for (&parent, producers) in step.parents.iter().zip(known) {
            match producers {
                Some(producers) => carried.extend_from_slice(producers),
                None => copies.extend(step.copies_from(parent)),
            }
        }
        // Steps take turns, or a group would stage all producers once for each step.
        let turn = if copies.is_empty() { None } else { Some(copying.lock().await) };
        for copy in copies {
            copy.run(&self.catalog, &self.groups).await?;
        }
        self.open(stream, &step.specs, &carried).await?;
        drop(turn);
        reachable!(Mark::ChildrenOpen);
        self.decide(CatalogCommand::CommitReshard(CommitReshard { stream, sealed })).await?;
        // Writers on every node wait for this change. Without the announcement they would learn of it only with the
        // next heartbeat.
        self.catalog.announce().await;
        Ok(())
    }

    /// `producers`: those of the shards' parents.
    async fn open(
        &self,
        stream: StreamId,
        specs: &BTreeMap<GroupId, Vec<ShardSpec>>,
        producers: &[Inherited],
    ) -> Result<(), StepError> {
        // It doesn't change while shards are opened.
        let only_producer = self.catalog.state(|c| c.admitted_producer(stream));
        let open = |(group, shards): (&GroupId, &Vec<ShardSpec>)| {
            let (at_ms, shards, producers) = (self.clock.now_ms(), shards.clone(), producers.to_vec());
            let only_producer = only_producer.clone();
            self.tell(*group, GroupCommand::OpenShards(OpenShards { at_ms, shards, producers, only_producer }))
        };
        try_join_all(specs.iter().map(open)).await.map(drop)
    }

    pub(super) async fn tell(&self, group: GroupId, command: GroupCommand) -> Result<(), StepError> {
        self.propose(group, command).await.map(drop)
    }

    async fn propose(&self, group: GroupId, command: GroupCommand) -> Result<Outcome, StepError> {
        let nodes = self.catalog.state(|c| c.may_lead(group));
        propose_to_group(&self.groups, &self.links, group, &nodes, command).await
    }

    pub(super) async fn decide(&self, command: CatalogCommand) -> Result<(), StepError> {
        decide(&self.catalog, command).await
    }
}
