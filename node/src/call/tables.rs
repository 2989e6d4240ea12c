//! Calls about tables, and their answers. One node sends them to another as they are.

use braid_stream::Level;
use braid_stream::device_store;
use braid_stream::slot::SlotSet;
use braid_stream::tables::{TableAnswer, TableCommand, TableError, TableRead, Written};
use serde::{Deserialize, Serialize};

/// What a client wants of the tables.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum TableCall {
    /// To know something.
    Read(TableRead),
    /// To change something.
    Change(TableCommand),
}

impl TableCall {
    /// The lowest feature level whose nodes can decode this call.
    pub fn level(&self) -> Level {
        use TableRead::{Describe, DescribeWithSettings, Get, List, Scan};
        match self {
            _ if self.is_for_store() => Level::SLOTS,
            TableCall::Read(List { .. } | Describe(_) | Get(_) | Scan(_)) => Level::TABLES,
            TableCall::Read(DescribeWithSettings(_)) => Level::FENCING,
            TableCall::Change(command) => command.level(),
        }
    }

    /// Whether it names the device store.
    pub fn is_for_store(&self) -> bool {
        match self {
            TableCall::Read(TableRead::Get(keys)) => keys.iter().any(|(table, _)| device_store::is_table(table)),
            TableCall::Read(TableRead::Scan(scan)) => device_store::is_table(&scan.table),
            TableCall::Read(_) => false,
            TableCall::Change(command) => command.tables().into_iter().any(device_store::is_table),
        }
    }

    /// The slots that one group must serve for this call. It may not mix the device store with other tables, or scan it.
    pub fn slots(&self) -> Result<SlotSet, TableError> {
        match (self, self.is_for_store()) {
            (TableCall::Read(TableRead::Get(keys)), true) => {
                keys.iter().map(|(table, key)| device_store::slot_of(table, key)).collect()
            }
            (TableCall::Change(TableCommand::Write(writes) | TableCommand::WriteOnce { writes, .. }), true) => {
                device_store::slot_of_write(writes).map(SlotSet::from)
            }
            (_, true) => Err(TableError::Invalid(format!("{} does not support this", device_store::TABLE))),
            (TableCall::Read(read), false) => Ok(read.slots()),
            (TableCall::Change(command), false) => Ok(command.slots()),
        }
    }

    /// See [`TableCommand::downgraded`].
    pub fn downgraded(self) -> Option<TableCall> {
        match self {
            _ if self.is_for_store() => None,
            TableCall::Read(TableRead::DescribeWithSettings(table)) => {
                Some(TableCall::Read(TableRead::Describe(table)))
            }
            TableCall::Read(_) => Some(self),
            TableCall::Change(command) => command.downgraded().map(TableCall::Change),
        }
    }
}

/// The answer to a [`TableCall`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TableResult {
    /// To a question.
    Read(TableAnswer),
    /// To a change: the items that were written.
    Written(Vec<Written>),
}

/// What the tables answered: a result, or why they refused.
pub type TableReply = Result<TableResult, TableError>;
