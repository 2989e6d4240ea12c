//! The parts of a replica that several tasks share: its log, its applied state and its applied watermark.
//!
//! Invariant: `applied` never runs ahead of the state under the lock. Only [`super::machine::Machine`], which belongs
//! to one openraft task, changes the state. All other code reads it under a short lock, and never holds the lock over
//! an await. Only a checkpoint reads for long. The machine waits for it, so no writer makes the other readers queue.

use std::io;
use std::sync::{Arc, OnceLock, RwLock};

use braid_env::watch;
use braid_log::{Log, LogIndex};
use braid_stream::Level;
use braid_stream::catalog::Catalog;
use braid_stream::group::Group;
use braid_stream::ids::GroupId;
use bytes::Bytes;

use super::succession::Succession;
use super::waiters::Waiters;
use crate::index::RecordIndex;

/// The state machine of a group: the catalog's or a data group's.
#[derive(Clone, PartialEq, Eq)]
pub enum State {
    /// Group 0.
    Catalog(Box<Catalog>),
    /// Every other group.
    Data(Box<Group>),
}

impl State {
    /// The state of a group that has applied nothing.
    pub fn initial(group: GroupId) -> State {
        match group.0 {
            0 => State::Catalog(Box::default()),
            _ => State::Data(Box::new(Group::new(group))),
        }
    }

    /// Encodes the state for a checkpoint.
    pub fn encode(&self) -> Bytes {
        match self {
            State::Catalog(catalog) => catalog.encode(),
            State::Data(group) => group.encode(),
        }
    }

    /// The feature level in force.
    pub fn level(&self) -> Level {
        match self {
            State::Catalog(catalog) => catalog.level(),
            State::Data(group) => group.level(),
        }
    }

    /// All rules that the state breaks; empty if it is sound.
    pub fn check(&self) -> Vec<String> {
        match self {
            State::Catalog(catalog) => catalog.check().iter().map(ToString::to_string).collect(),
            State::Data(group) => group.check().iter().map(ToString::to_string).collect(),
        }
    }
}

/// This version is too old for a state or a command.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the cluster uses feature level {needs}, and this version knows {knows}: install a newer one")]
pub struct TooOld {
    needs: Level,
    knows: Level,
}

impl TooOld {
    /// Fails if a state or a command needs a higher feature level than this node knows.
    pub fn check(needs: Level, knows: Level) -> Result<(), TooOld> {
        if needs > knows { Err(TooOld { needs, knows }) } else { Ok(()) }
    }
}

/// The shared parts of one replica.
pub struct Replica {
    /// The group that it replicates.
    pub group: GroupId,
    /// Its log.
    pub log: Log,
    /// The node's record index; the catalog's replica does not use it.
    pub index: Arc<dyn RecordIndex>,
    /// Readers that wait for changes of their shards; none in the catalog's replica.
    pub waiters: Waiters,
    pub succession: Succession,
    state: RwLock<State>,
    applied: watch::Sender<LogIndex>,
    unable: OnceLock<String>,
}

impl Replica {
    /// A replica whose state includes every entry up to log index `applied` (0: nothing applied).
    pub fn new(group: GroupId, log: Log, index: Arc<dyn RecordIndex>, state: State, applied: LogIndex) -> Replica {
        Replica {
            group,
            log,
            index,
            waiters: Waiters::default(),
            succession: Succession::new(),
            state: RwLock::new(state),
            applied: watch::channel(applied).0,
            unable: OnceLock::new(),
        }
    }

    /// Records that this version can't apply what is in the log, and ends the replica with the error returned.
    pub(super) fn give_up(&self, why: String) -> io::Error {
        io::Error::other(self.unable.get_or_init(|| why).clone())
    }

    /// Why no new attempt of this version would get further.
    pub fn gave_up(&self) -> Option<&str> {
        self.unable.get().map(String::as_str)
    }

    /// Calls `f` with the applied state.
    pub fn with_state<R>(&self, f: impl FnOnce(&State) -> R) -> R {
        f(&self.state.read().expect("no panic while locked"))
    }

    /// Calls `f` to change the applied state. Only for the state machine's own task.
    pub(super) fn with_state_mut<R>(&self, f: impl FnOnce(&mut State) -> R) -> R {
        f(&mut self.state.write().expect("no panic while locked"))
    }

    /// The applied log index, and a wake-up whenever it moves.
    pub fn applied(&self) -> watch::Receiver<LogIndex> {
        self.applied.subscribe()
    }

    /// Publishes that everything up to `index` is applied. The published index never goes back.
    pub(super) fn set_applied(&self, index: LogIndex) {
        self.applied.send_if_modified(|applied| {
            let moved = index > *applied;
            *applied = index.max(*applied);
            moved
        });
    }
}

#[cfg(test)]
mod tests {
    use braid_stream::GroupCommand;
    use braid_stream::command::SetLevel;

    use super::*;

    /// Even without the catalog's entry: a node that was upgraded and then downgraded may not have applied that entry
    /// yet.
    #[test]
    fn a_version_that_is_too_old_for_a_group_does_not_go_on_from_its_state() {
        let mut group = Group::new(GroupId(1));
        group.apply(1, &GroupCommand::SetLevel(SetLevel { level: Level::SECTIONS }));
        let state = State::Data(Box::new(group));
        assert_eq!(TooOld::check(state.level(), Level::SECTIONS), Ok(()));
        let refused = TooOld { needs: Level::SECTIONS, knows: Level::FIRST };
        assert_eq!(TooOld::check(state.level(), Level::FIRST), Err(refused));
    }
}
