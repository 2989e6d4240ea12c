//! What a source's workers store in the resource's state: the tables' definitions, and the base of a large checkpoint.
//!
//! A lease takes 8 KiB, and is written for each chunk of records. So a source that tracks its tables stores a whole checkpoint
//! here now and then, the *base*. Its lease has only the tables that have changed since.

use std::collections::BTreeMap;

use prost::Message;
use serde::{Deserialize, Serialize};

use crate::{Column, SourceProgress, SourceTable};

/// Ends the definitions, if a base follows. JSON has no such byte.
const SEPARATOR: u8 = 0;

/// The keys are [`TableName`](crate::TableName)s.
pub type TableDefinitions = BTreeMap<String, TableDefinition>;

/// What a delivery needs in order to create a copy of a table.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct TableDefinition {
    pub columns: Vec<Column>,
    pub key: Vec<String>,
}

/// A stored format: the definitions as JSON, and then perhaps a zero byte and the base.
#[derive(Clone, PartialEq, Debug, Default)]
#[non_exhaustive]
pub struct SourceState {
    pub definitions: TableDefinitions,
    pub base: Option<SourceProgress>,
}

impl SourceState {
    /// Unreadable definitions count as none: a worker writes them again.
    pub fn decode(state: &[u8]) -> Result<SourceState, prost::DecodeError> {
        let mut parts = state.splitn(2, |byte| *byte == SEPARATOR);
        let definitions = serde_json::from_slice(parts.next().unwrap_or_default()).unwrap_or_default();
        Ok(SourceState { definitions, base: parts.next().map(SourceProgress::decode).transpose()? })
    }

    /// The widest tables lose their definitions until the rest fits into `bytes_max`. `None` if the base alone is too large.
    pub fn encode(&self, bytes_max: usize) -> Option<Vec<u8>> {
        let base = self.base.as_ref().map(|base| [vec![SEPARATOR], base.encode_to_vec()].concat()).unwrap_or_default();
        let room = bytes_max.checked_sub(base.len())?;
        let mut definitions = self.definitions.clone();
        let mut bytes = to_json(&definitions).len();
        let mut widest_last = Vec::from_iter(definitions.values_mut());
        widest_last.sort_by_key(|definition| definition.columns.len());
        while bytes > room
            && let Some(widest) = widest_last.pop()
        {
            bytes -= to_json(&std::mem::take(widest)).len() - to_json(widest).len();
        }
        let json = if bytes <= room { to_json(&definitions) } else { Vec::new() };
        Some([json, base].concat())
    }

    /// The whole checkpoint, given the one in the lease. A base that is newer than the lease replaces it.
    pub fn checkpoint(&self, leased: SourceProgress) -> SourceProgress {
        let Some(base) = &self.base else { return leased };
        if base.base > leased.base {
            return base.clone();
        }
        let mut tables = base.tables.clone();
        for changed in &leased.tables {
            tables.iter_mut().filter(|table| table.name == changed.name).for_each(|table| table.clone_from(changed));
        }
        SourceProgress {
            tables,
            verification: base.verification.clone(),
            excluded_aliases: base.excluded_aliases.clone(),
            ..leased
        }
    }
}

impl SourceProgress {
    /// The part of this checkpoint that a lease needs beside `base`. `None` if it takes a new base.
    pub fn changes_since(&self, base: &SourceProgress) -> Option<SourceProgress> {
        let has_same_tables = self.tables.iter().map(|table| table.name).eq(base.tables.iter().map(|table| table.name));
        if !has_same_tables || self.verification != base.verification || self.excluded_aliases != base.excluded_aliases
        {
            return None;
        }
        let changed = self.tables.iter().zip(&base.tables).filter(|(table, before)| table != before);
        let tables = changed.map(|(table, _)| table.clone()).collect();
        Some(SourceProgress {
            base: base.base,
            tables,
            verification: None,
            excluded_aliases: Vec::new(),
            ..self.clone()
        })
    }

    pub fn snapshots_left(&self) -> usize {
        self.tables.iter().filter(|table| table.needs_snapshot).count()
    }

    /// The rows that have failed since an operator has last reloaded all tables, or accepted their loss.
    pub fn unresolved_failures(&self) -> u64 {
        self.counts.unwrap_or_default().failed.saturating_sub(self.resolved_failures)
    }
}

impl SourceTable {
    /// The `membership_oid` of a table whose changes were left out, while it had another name or a problem.
    pub const INTERRUPTED: u32 = u32::MAX;

    /// Whether the source tracks the table, but can't read it now. The entry only remembers the table's exclusions.
    pub fn is_waiting(&self) -> bool {
        self.tracked.is_some() && self.membership_oid == SourceTable::INTERRUPTED
    }
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all keys are strings")
}
