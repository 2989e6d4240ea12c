//! How much a table has of its newest generation. Pure.
//!
//! Events arrive through several shards, so each fact only ever becomes true, in any order, until a newer generation begins.

use braid_pipeline::change::Phase;
use serde::{Deserialize, Serialize};

use super::changes::Change;
use crate::context::Context;
use crate::sinks::iceberg::catalog::Table;
use crate::sinks::{NO_SNAPSHOT, SHARED_TABLE};
use crate::stall::Stall;

const PROPERTY_PREFIX: &str = "braid.copy.";

/// A property of the table, for each delivery. A stored format.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct CopyProgress {
    /// A reset may skip events, so it begins anew.
    pass: u32,
    /// The uid of the source that the generation is from.
    source: String,
    pub(super) generation: u64,
    /// The ids of the key's columns, in ascending order.
    key: Vec<u32>,
    pub(super) has_beginning: bool,
    /// The stream has the generation's whole snapshot.
    is_loaded: bool,
    /// The table has it too, and a row says so.
    pub(super) is_complete: bool,
    /// All shards had passed the beginning, and none had delivered it.
    pub(super) is_missed: bool,
    /// The source no longer has the table.
    is_dropped: bool,
    /// Why this generation's events are passed over.
    problem: Option<String>,
    /// The copy of another source has written a newer generation, which hides this one's rows.
    #[serde(skip)]
    is_hidden: bool,
}

impl CopyProgress {
    /// Why the table differs from the source's until it is reloaded.
    pub fn reason(&self) -> Option<&str> {
        match &self.problem {
            _ if self.is_dropped => None,
            _ if self.is_hidden => Some(SHARED_TABLE),
            Some(problem) => Some(problem),
            None => (self.is_missed && !self.has_beginning).then_some(NO_SNAPSHOT),
        }
    }

    /// Whether something is decided once all shards have caught up: that the snapshot is complete, or that it was missed.
    pub fn awaits_barrier(&self) -> bool {
        let is_decided = self.is_complete || (self.is_missed && !self.has_beginning);
        self.is_loaded && !is_decided && self.problem.is_none()
    }

    pub(super) fn read(table: &Table, context: &Context) -> Result<CopyProgress, Stall> {
        let fresh = CopyProgress { pass: context.pass, ..CopyProgress::default() };
        let Some(json) = table.metadata.properties().get(&property(context)) else { return Ok(fresh) };
        let stored: CopyProgress = serde_json::from_str(json).map_err(|error| {
            Stall::caused_by(format!("the table's property {} is malformed", property(context)), &error)
        })?;
        if stored.pass > context.pass {
            return Err(Stall(
                "the table has seen a later reset: if this cluster was restored, reset the delivery".into(),
            ));
        }
        if stored.pass < context.pass {
            return Ok(fresh);
        }
        let others = table.metadata.properties().iter().filter(|(key, _)| key.starts_with(PROPERTY_PREFIX));
        let mut others = others.flat_map(|(_, json)| serde_json::from_str::<CopyProgress>(json));
        let is_hidden = others.any(|other| other.source != stored.source && other.generation > stored.generation);
        Ok(CopyProgress { is_hidden, ..stored })
    }

    pub(super) fn to_property(&self, context: &Context) -> (String, String) {
        (property(context), serde_json::to_string(self).expect("it has no map"))
    }

    pub(super) fn observe(&mut self, change: &Change) {
        let tracked = &change.version.tracked;
        if tracked.generation > self.generation {
            let source = tracked.source.clone();
            *self = CopyProgress { pass: self.pass, source, generation: tracked.generation, ..CopyProgress::default() };
        }
        if tracked.generation < self.generation {
            return;
        }
        self.has_beginning |= change.begins_generation();
        self.is_complete |= change.completes_generation();
        self.is_loaded |= matches!(tracked.phase, Phase::Loaded | Phase::Truncated);
        self.is_dropped |= tracked.phase == Phase::Dropped;
        let mut key = tracked.key.clone();
        key.sort_unstable();
        if self.key.is_empty() {
            self.key = key;
        } else if !key.is_empty() && key != self.key {
            self.stop(tracked.generation, "its key has changed".into());
        }
    }

    /// Keeps the first problem.
    pub(super) fn stop(&mut self, generation: u64, problem: String) {
        if generation == self.generation {
            self.problem.get_or_insert(problem);
        }
    }

    pub(super) fn has_stopped(&self, generation: u64) -> bool {
        generation == self.generation && self.problem.is_some()
    }
}

fn property(context: &Context) -> String {
    format!("{PROPERTY_PREFIX}{}", context.uid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_has_golden_text() {
        let golden = concat!(
            r#"{"pass":1,"source":"u","generation":5,"key":[1,2],"has_beginning":true,"is_loaded":true,"is_complete":false,"#,
            r#""is_missed":false,"is_dropped":false,"problem":"why"}"#
        );
        let progress: CopyProgress = serde_json::from_str(golden).unwrap();
        assert_eq!(serde_json::to_string(&progress).unwrap(), golden);
    }
}
