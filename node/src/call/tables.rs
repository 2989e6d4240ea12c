//! Calls about tables, and their answers. One node sends them to another as they are.

use braid_stream::Level;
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
            TableCall::Read(List { .. } | Describe(_) | Get(_) | Scan(_)) => Level::TABLES,
            TableCall::Read(DescribeWithSettings(_)) => Level::FENCING,
            TableCall::Change(command) => command.level(),
        }
    }

    /// See [`TableCommand::downgraded`].
    pub fn downgraded(self) -> Option<TableCall> {
        match self {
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
