//! What nodes ask a group's leader about its slots of keyed state. All of it travels as postcard.

use braid_stream::device_store::Page;
use braid_stream::ids::{GroupId, StreamId};
use braid_stream::migration::{Cursor, MigrationCommand, MigrationId, Piece};
use braid_stream::slot::{SlotSet, SlotUsage};
use braid_stream::tables::{Scan, TableError, TableRead};
use serde::{Deserialize, Serialize};

use super::{Described, TableReply};

/// Each may be repeated. One that reads `slots` fails unless the group serves all of them. The order of the variants is the format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SlotCall {
    Usage,
    /// Fails if the leader has no disk space for rows.
    CheckSpace,
    /// How far the group, as its target, has got with a migration.
    Progress(MigrationId),
    /// Proposes the command, and then responds as to `Progress`.
    Migrate(MigrationCommand),
    Export {
        id: MigrationId,
        from: Cursor,
    },
    ListConsumerGroups {
        slots: SlotSet,
        stream: StreamId,
    },
    ListTables {
        slots: SlotSet,
        list: TableRead,
    },
    /// Adds the items of these slots of the device store to a page.
    FillPage {
        slots: SlotSet,
        scan: Box<Scan>,
        page: Page,
    },
    /// What an account has in the device store. From feature level 18 on.
    StoreBytes {
        account: String,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SlotReply {
    Usage(SlotUsage),
    HasSpace,
    /// `None`: it needs no more pieces.
    Progress(Option<Cursor>),
    Piece(Piece),
    ConsumerGroups(Vec<Described>),
    Tables(TableReply),
    Page(Result<Page, TableError>),
    StoreBytes(u64),
}

/// One group's keyed state, for operators.
#[derive(Clone, Debug)]
pub struct HomeView {
    pub group: GroupId,
    pub slots: usize,
    /// The migrations, queued or in progress, of which it is the source or the target.
    pub migrations: usize,
    /// `None`: its leader did not respond.
    pub usage: Option<SlotUsage>,
}
