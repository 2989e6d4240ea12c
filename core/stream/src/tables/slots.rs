//! Measures, splits and merges tables by [slot](crate::slot).
//!
//! Invariant: a transaction's token is in every group that has one of its tables. A token does not name them, so a table takes a
//! copy of all tokens of its budget along.

use braid_probe::{Bug, planted};

use super::{TableCommand, TableRead, Tables, Tokens};
use crate::maps::extract;
use crate::slot::{Slot, SlotSet, StateKind, StateUsage};

impl Tables {
    pub(crate) fn slot_usage(&self) -> impl Iterator<Item = (Slot, StateUsage)> {
        self.by_name.iter().map(|(name, table)| {
            (
                Slot::of_table(name),
                StateUsage { count: 1, entries: table.items.len() as u64, bytes: table.bytes as u64 },
            )
        })
    }

    pub(crate) fn split_off(&mut self, slots: &SlotSet) -> Tables {
        let copy = |tokens: &Tokens, kinds: &[StateKind]| {
            let is_needed = slots.iter().any(|slot| kinds.contains(&slot.kind())) && !planted(Bug::TokensLeftBehind);
            if is_needed { tokens.clone() } else { Tokens::default() }
        };
        Tables {
            by_name: extract(&mut self.by_name, |name| slots.contains(Slot::of_table(name))),
            settings: extract(&mut self.settings, |name| slots.contains(Slot::of_table(name))),
            // Until level 8, which may have ended a moment ago, these are the devices' too.
            tokens: copy(&self.tokens, &[StateKind::LeaseTables, StateKind::DeviceTables]),
            device_tokens: copy(&self.device_tokens, &[StateKind::DeviceTables]),
        }
    }

    /// Adds the tables of other slots.
    pub fn absorb(&mut self, other: Tables) {
        let Tables { by_name, settings, tokens, device_tokens } = other;
        self.by_name.extend(by_name);
        self.settings.extend(settings);
        self.tokens.absorb(tokens);
        self.device_tokens.absorb(device_tokens);
    }
}

impl TableCommand {
    /// The tables that it names.
    pub fn tables(&self) -> Vec<&str> {
        use TableCommand::*;
        match self {
            Create { table, .. }
            | Delete { table }
            | Change { table, .. }
            | CreateWithSettings { table, .. }
            | ChangeWithSettings { table, .. } => vec![table],
            Write(writes) | WriteOnce { writes, .. } => writes.iter().map(|write| write.table.as_str()).collect(),
            Expire { .. } => Vec::new(),
        }
    }

    /// The slots that a group must serve to apply it.
    pub fn slots(&self) -> SlotSet {
        self.tables().into_iter().map(Slot::of_table).collect()
    }
}

impl TableRead {
    /// The slots that a group must serve to give the whole result.
    pub fn slots(&self) -> SlotSet {
        match self {
            TableRead::List { .. } => Slot::of_tables(),
            TableRead::Describe(table) | TableRead::DescribeWithSettings(table) => Slot::of_table(table).into(),
            TableRead::Get(keys) => keys.iter().map(|(table, _)| Slot::of_table(table)).collect(),
            TableRead::Scan(scan) => Slot::of_table(&scan.table).into(),
        }
    }
}
