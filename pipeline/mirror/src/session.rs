//! One attempt at a copy: from a comparison of the two streams to the first failure, or to the promotion.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time;
use braid_stream::Offset;
use braid_stream::catalog::{Mirror, StreamStatus};
use braid_stream::mirror::calls::{Description, Seed, WriteCall};
use tokio::sync::Notify;

use crate::records::Cursor;
use crate::{MirrorError, Site, StreamCopy, lineage};

/// How often the source's settings are compared. A closed shard does not wait for that.
const DESCRIBE_EVERY: Duration = Duration::from_secs(1);

/// The pause while the source has closed a shard, and has yet to list its children.
const CHILDREN_POLL: Duration = Duration::from_millis(50);

/// A session that has lasted this long, with all its parts at work, ends the last problem.
const HEALTHY_AFTER: Duration = Duration::from_secs(3);

pub struct Session<'a> {
    pub copy: &'a StreamCopy,
    pub source: Site,
    pub target: Site,
    pub mirror: Mirror,
    state: Mutex<State>,
    /// The mirror has all records of a shard that is closed at the source.
    pub shard_completed: Notify,
    /// The mirror has opened shards.
    pub shards_opened: Notify,
}

pub struct State {
    pub source: Arc<Description>,
    pub target: Arc<Description>,
    /// One for each of the mirror's open shards.
    pub cursors: BTreeMap<u32, Cursor>,
    /// Whether shards that have caught up are polled without a pause. Writers are waiting.
    pub is_switching: bool,
    /// Whether positions were copied once.
    pub has_positions: bool,
}

impl<'a> Session<'a> {
    /// Returns once the mirror is promoted.
    pub async fn run(copy: &'a StreamCopy) -> Result<(), MirrorError> {
        let Some(session) = Box::pin(Session::open(copy)).await? else { return Ok(()) };
        let promoted = async {
            tokio::select! {
                biased;
                Err(error) = Box::pin(session.copy_records()) => Err(error),
                Err(error) = Box::pin(session.follow_lineage()) => Err(error),
                Err(error) = Box::pin(session.note_health()) => Err(error),
                drained = Box::pin(session.follow_positions_until_drained()) => drained,
            }
        };
        promoted.await?;
        Box::pin(session.promote()).await
    }

    /// `None` if the promotion that the options ask for is over.
    async fn open(copy: &'a StreamCopy) -> Result<Option<Session<'a>>, MirrorError> {
        let found = copy.target.find().await?;
        if let Some(term) = copy.options.promoted_term {
            match &found {
                Some(Description { mirror: Some(mirror), .. }) if mirror.term == term => {}
                Some(_) => return copy.target.active().await.map(|_| None),
                None => return Ok(None),
            }
        }
        if found.is_none() {
            copy.lock().complete_ms = None;
            create(copy).await?;
        }

        let target = copy.target.active().await?;
        let source = copy.source.find().await?.ok_or(MirrorError::Deleted)?;
        let mirror = check_identity(&source, &target)?;
        lineage::check_prefix(&source.shards, source.next_child, &target.shards)?;
        let session = Session {
            copy,
            source: copy.source.bound_to(&source),
            target: copy.target.bound_to(&target),
            mirror,
            state: Mutex::new(State {
                source: Arc::new(source),
                target: Arc::new(target),
                cursors: BTreeMap::new(),
                is_switching: false,
                has_positions: false,
            }),
            shard_completed: Notify::new(),
            shards_opened: Notify::new(),
        };
        session.follow_settings().await?;
        session.refresh_target().await?;
        Ok(Some(session))
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while locked")
    }

    /// The newest descriptions of the source and of the mirror.
    pub fn descriptions(&self) -> (Arc<Description>, Arc<Description>) {
        let state = self.state();
        (state.source.clone(), state.target.clone())
    }

    async fn note_health(&self) -> Result<Infallible, MirrorError> {
        loop {
            time::sleep(HEALTHY_AFTER).await;
            let state = self.state();
            if state.has_positions && state.cursors.values().any(|cursor| cursor.is_answered) {
                self.copy.note_success();
            }
        }
    }

    async fn follow_lineage(&self) -> Result<Infallible, MirrorError> {
        loop {
            if !self.take_due_steps().await? {
                let is_waiting = self.state().awaits_children();
                let pause = if is_waiting { CHILDREN_POLL } else { DESCRIBE_EVERY };
                let _ = time::timeout(pause, self.shard_completed.notified()).await;
                let known_revision = self.state().source.revision;
                if let Some(source) = self.source.describe_since(Some(known_revision)).await? {
                    let mut state = self.state();
                    lineage::check_prefix(&source.shards, source.next_child, &state.target.shards)?;
                    state.source = Arc::new(source);
                }
                self.follow_settings().await?;
            }
        }
    }

    /// Returns whether there were any.
    async fn take_due_steps(&self) -> Result<bool, MirrorError> {
        let (source, target) = self.descriptions();
        let next: BTreeMap<u32, Offset> =
            self.state().cursors.iter().map(|(shard, cursor)| (*shard, cursor.next)).collect();
        let due = lineage::due_steps(&source.shards, source.next_child, target.next_child, &next)?;
        let Some((first_child, steps)) = due else { return Ok(false) };
        self.target.write(WriteCall::Reshard { first_child, steps }).await?;
        self.refresh_target().await?;
        Ok(true)
    }

    async fn follow_settings(&self) -> Result<(), MirrorError> {
        let (source, target) = self.descriptions();
        if let (Some(key_id), None) = (&source.key_id, &target.key_id) {
            self.target.write(WriteCall::Encrypt(key_id.clone())).await?;
            self.refresh_target().await?;
        }
        if source.settings != target.settings {
            self.target.write(WriteCall::Settings(source.settings.clone())).await?;
            self.refresh_target().await?;
        }
        Ok(())
    }

    /// Waits for the mirror's change in progress. Then each of its open shards has a cursor.
    async fn refresh_target(&self) -> Result<(), MirrorError> {
        let target = self.target.active().await?;
        if target.mirror != Some(self.mirror) {
            return Err(MirrorError::NotYet("the mirror is being promoted"));
        }
        let ends = self.target.ends(&target).await?;
        let mut state = self.state();
        state.cursors.retain(|shard, _| target.shards.get(shard).is_some_and(|shard| shard.is_open()));
        for (&index, shard) in target.shards.iter().filter(|(_, shard)| shard.is_open()) {
            state.cursors.entry(index).or_insert_with(|| Cursor::new(shard, &ends[&index], &target));
        }
        state.target = Arc::new(target);
        self.shards_opened.notify_one();
        Ok(())
    }
}

impl State {
    /// Whether the source has all records so far. One that is read-only for another site's sake may lack some.
    pub fn is_source_current(&self) -> bool {
        self.source.mirror.is_none_or(|mirror| mirror.source == Some(self.target.identity))
    }

    /// Whether a shard is closed at the source, and the last description does not show that yet.
    fn awaits_children(&self) -> bool {
        let is_listed_open = |shard| self.source.shards.get(shard).is_some_and(|shard| shard.is_open());
        self.is_switching || self.cursors.iter().any(|(shard, cursor)| cursor.is_complete() && is_listed_open(shard))
    }
}

pub async fn check(copy: &StreamCopy) -> Result<(), MirrorError> {
    match copy.target.find().await? {
        _ if copy.options.promoted_term.is_some() => Ok(()),
        Some(target) => check_identity(&copy.source.describe().await?, &target).map(drop),
        None => seed(copy).await.map(drop),
    }
}

pub async fn create(copy: &StreamCopy) -> Result<(), MirrorError> {
    copy.target.write(WriteCall::Create(Box::new(seed(copy).await?))).await
}

async fn seed(copy: &StreamCopy) -> Result<Seed, MirrorError> {
    let source = copy.source.describe().await?;
    if matches!(source.status, StreamStatus::Creating | StreamStatus::Deleting) {
        return Err(MirrorError::NotYet("the source is being created or deleted"));
    }
    let upstream = source.mirror.and_then(|mirror| mirror.source);
    let mut clusters = [Some(source.identity), upstream].into_iter().flatten().map(|stream| stream.cluster.to_string());
    if clusters.any(|cluster| copy.options.own_cluster == Some(cluster)) {
        return Err(MirrorError::Loop);
    }
    Ok(Seed {
        source: source.identity,
        mode: source.mode,
        created_ms: source.created_ms,
        is_compressed: source.is_compressed,
        shards: lineage::first_generation(&source.shards),
        settings: source.settings,
    })
}

pub fn check_identity(source: &Description, target: &Description) -> Result<Mirror, MirrorError> {
    let is_loop = source.mirror.is_some_and(|mirror| mirror.source == Some(target.identity));
    let Some(mirror @ Mirror { source: Some(followed), .. }) = target.mirror else {
        return Err(if is_loop || source.identity == target.identity {
            MirrorError::Loop
        } else {
            MirrorError::Occupied
        });
    };
    if followed.cluster != source.identity.cluster {
        return Err(MirrorError::OtherCluster);
    }
    if followed.stream != source.identity.stream {
        return Err(MirrorError::Recreated);
    }
    Ok(mirror)
}
