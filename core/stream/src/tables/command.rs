//! The commands and reads of tables, with their results and errors.
//!
//! Invariant: variants are only appended. Their positions are in logs, and in calls between nodes of different versions.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Action, Condition, Index, Item, SettingChange, TableName, TableSettings, TableSpec};
use crate::level::Level;

/// A change of the tables.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TableCommand {
    /// Creates an empty table.
    Create {
        /// The leader's group time, in milliseconds since the Unix epoch.
        at_ms: u64,
        /// The table.
        table: TableName,
        /// Its key and its indexes.
        spec: TableSpec,
    },
    /// Deletes a table and its items.
    Delete {
        /// The table.
        table: TableName,
    },
    /// Changes what is not `None`.
    Change {
        /// The table.
        table: TableName,
        /// New indexes.
        add: BTreeMap<String, Index>,
        /// The names of indexes to delete.
        remove: Vec<String>,
        /// See [`TableSpec::is_protected`].
        protect: Option<bool>,
    },
    /// Changes items: all or none.
    Write(Vec<Write>),
    /// `Create`, with the table's first settings.
    CreateWithSettings { at_ms: u64, table: TableName, spec: TableSpec, settings: Vec<SettingChange> },
    /// `Change`, with changes of the table's settings.
    ChangeWithSettings {
        table: TableName,
        add: BTreeMap<String, Index>,
        remove: Vec<String>,
        protect: Option<bool>,
        settings: Vec<SettingChange>,
    },
    /// `Write`, unless it was committed recently with the same token. The token includes the caller's account and region.
    WriteOnce { at_ms: u64, token: String, writes: Vec<Write> },
    /// Deletes the items whose time to live had ended at this time.
    Expire { at_ms: u64 },
}

/// A change of one item.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Write {
    /// The table.
    pub table: TableName,
    /// What to do.
    pub what: What,
    /// What must be true of the item before.
    pub condition: Condition,
}

/// What a write does.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum What {
    /// Replaces the item.
    Put(Item),
    /// Changes the item with this key, and creates it if it is missing.
    Update(Item, Vec<Action>),
    /// Removes the item with this key.
    Delete(Item),
    /// Nothing, for a write whose condition counts for others.
    Check(Item),
}

impl What {
    /// The new item, or the key.
    pub fn item(&self) -> &Item {
        let (What::Put(item) | What::Update(item, _) | What::Delete(item) | What::Check(item)) = self;
        item
    }
}

/// An item before and after a write.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Written {
    /// `None`: there was none.
    pub before: Option<Item>,
    /// `None`: there is none.
    pub after: Option<Item>,
}

/// Why tables were not changed or read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TableError {
    /// There is no table with this name.
    NoTable(TableName),
    /// There is one already.
    Exists(TableName),
    /// The table can't be deleted.
    Protected(TableName),
    /// The request does not fit the table or the item.
    Invalid(String),
    /// A limit of Braid's.
    Full(String),
    /// For each write: whether its condition holds. If not, the item that is there.
    Conditions(Vec<Result<(), Option<Item>>>),
    /// A recent transaction had the same idempotency token and other writes.
    TokenReused,
}

/// A question about items.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TableRead {
    /// The names of all tables that begin with this, after `after`.
    List {
        /// What they begin with.
        prefix: String,
        /// `None`: from the first one on.
        after: Option<TableName>,
        /// The most names.
        limit: usize,
    },
    /// A table without its items.
    Describe(TableName),
    /// The items with these keys, in the same order.
    Get(Vec<(TableName, Item)>),
    /// Items in the order of their keys.
    Scan(Box<Scan>),
    /// `Describe`, with the table's settings.
    DescribeWithSettings(TableName),
}

/// See [`TableRead::Scan`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Scan {
    /// The table.
    pub table: TableName,
    /// The index whose order and attributes to use.
    pub index: Option<String>,
    /// For a query: what is true of the keys. It must fix the partition key.
    pub keys: Option<Condition>,
    /// Which items to return. The others count as seen.
    pub filter: Condition,
    /// The keys of the last item of the previous page.
    pub after: Option<Item>,
    /// The most items to look at.
    pub limit: usize,
    /// The most bytes to look at. One item is always looked at.
    pub bytes: usize,
    /// From the last key to the first.
    pub backwards: bool,
}

/// The answer to a [`TableRead`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TableAnswer {
    /// Names, and whether there are more.
    Names(Vec<TableName>, bool),
    /// A description.
    Table(Described),
    /// One result per key.
    Items(Vec<Option<Item>>),
    /// A page of a scan.
    Page {
        /// What the filter lets through.
        items: Vec<Item>,
        /// How many items were looked at.
        seen: usize,
        /// Where the next page begins; `None`: this was the last one.
        last: Option<Item>,
    },
    /// A description, and the table's settings.
    TableWithSettings(Described, Box<TableSettings>),
}

/// A table without its items.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Described {
    /// Milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Its key and its indexes.
    pub spec: TableSpec,
    /// The number of its items.
    pub items: usize,
    /// Their size.
    pub bytes: usize,
}

impl TableCommand {
    /// The same command, stamped with the leader's time.
    pub fn at(mut self, now_ms: u64) -> TableCommand {
        if let TableCommand::Create { at_ms, .. }
        | TableCommand::CreateWithSettings { at_ms, .. }
        | TableCommand::WriteOnce { at_ms, .. } = &mut self
        {
            *at_ms = now_ms;
        }
        self
    }

    /// The lowest feature level whose nodes know this command.
    pub fn level(&self) -> Level {
        use TableCommand::*;
        match self {
            Create { .. } | Delete { .. } | Change { .. } | Write(_) => Level::TABLES,
            CreateWithSettings { .. } | ChangeWithSettings { .. } | WriteOnce { .. } | Expire { .. } => Level::FENCING,
        }
    }

    /// The command without its settings or token, for a cluster whose level can't store them; `None` if nothing is left.
    pub fn downgraded(self) -> Option<TableCommand> {
        use TableCommand::*;
        match self {
            Create { .. } | Delete { .. } | Change { .. } | Write(_) => Some(self),
            CreateWithSettings { at_ms, table, spec, .. } => Some(Create { at_ms, table, spec }),
            ChangeWithSettings { add, remove, protect: None, .. } if add.is_empty() && remove.is_empty() => None,
            ChangeWithSettings { table, add, remove, protect, .. } => Some(Change { table, add, remove, protect }),
            WriteOnce { writes, .. } => Some(Write(writes)),
            Expire { .. } => None,
        }
    }
}

impl TableError {
    /// As DynamoDB refuses it: libraries repeat what meets another limit.
    pub(crate) fn item_too_large(most: usize) -> TableError {
        TableError::Invalid(format!("Item size has exceeded the maximum allowed size: {most} bytes in these tables"))
    }
}

impl fmt::Display for TableError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TableError::NoTable(table) => write!(f, "there is no table {table}"),
            TableError::Exists(table) => write!(f, "table {table} exists already"),
            TableError::Protected(table) => write!(f, "table {table} is protected from deletion"),
            TableError::Invalid(why) | TableError::Full(why) => f.write_str(why),
            TableError::Conditions(_) => f.write_str("the conditional request failed"),
            TableError::TokenReused => f.write_str("the ClientRequestToken was used for a different transaction"),
        }
    }
}

impl std::error::Error for TableError {}
