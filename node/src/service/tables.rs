//! Tables of leases, which one group holds for the whole cluster.
//!
//! Invariant: a read sees everything that was acknowledged before it.

use braid_probe::{Bug, planted};
use braid_stream::Level;
use braid_stream::command::GroupCommand;
use braid_stream::group::{Applied, Group};
use braid_stream::ids::GroupId;
use braid_stream::tables::{BudgetUsage, TableCommand};
use bytes::Bytes;

use super::Service;
use super::leader::{Effect, Leader};
use crate::call::{Call, Error, Reason, TableCall, TableReply, TableResult};
use crate::remote::ask_tables;
use crate::replication::ProposeError;

const GROUP: GroupId = GroupId::PLACES;

impl Service {
    /// Asks the tables, or changes them.
    pub async fn tables(&self, call: &Call, asked: &TableCall) -> Result<TableReply, Error> {
        let downgraded = self.downgrade(asked).await?;
        let asked = downgraded.as_ref().unwrap_or(asked);
        let catalog = self.router.catalog()?;
        let effect = if matches!(asked, TableCall::Read(_)) { Effect::Reads } else { Effect::Changes };
        let there = |leader: Leader| {
            let catalog = catalog.clone();
            async move { ask_tables(&catalog, leader.node, asked, call.deadline).await }
        };
        self.at_leader(GROUP, effect, call, || self.tables_here(asked), there).await
    }

    /// The call to make instead of `request` until an upgrade is finalized; `None` if it needs no change. SDKs put a token on
    /// every transaction, and libraries a capacity on every table: refusing those would stop programs that worked before.
    async fn downgrade(&self, request: &TableCall) -> Result<Option<TableCall>, Error> {
        if request.level() == Level::TABLES {
            return Ok(None);
        }
        // A new cluster is briefly at the first level. It must not drop settings that it can store a moment later.
        self.in_force(Level::TABLES).await?;
        match self.in_force(request.level()).await {
            Ok(()) => Ok(None),
            Err(error) if matches!(error.reason, Reason::NotPossible) => {
                request.clone().downgraded().map(Some).ok_or(error)
            }
            Err(error) => Err(error),
        }
    }

    /// Only those, because every client fetches a node's status when it connects.
    pub(super) fn half_used_budgets(&self) -> Vec<BudgetUsage> {
        let mut all = self.in_own_tables(|group| group.tables().usage(group.level()));
        all.retain(|usage| 2 * usage.bytes >= usage.bytes_max() || 2 * usage.tables >= usage.tables_max());
        all
    }

    /// Reads this node's replica of the tables' group, which may lag. Without one, the result is empty.
    pub(super) fn in_own_tables<R: Default>(&self, read: impl FnOnce(&Group) -> R) -> R {
        self.router.group(GROUP).map(|group| group.state(read)).unwrap_or_default()
    }

    /// Deletes the items whose time to live has ended. Runs on the group's leader.
    pub async fn expire_items(&self, group: GroupId) {
        let Ok(group) = self.router.group(group) else { return };
        let at_ms = self.clock.deletion_ms();
        if group.state(|state| state.tables().expired(at_ms).next().is_some())
            && let Err(error) = group.propose(GroupCommand::Tables(TableCommand::Expire { at_ms })).await
        {
            tracing::debug!("expired items stay until the next attempt: {error}");
        }
    }

    /// Runs on the leader of the tables' group, for a call that came to another node. Returns the encoded [`TableReply`].
    pub async fn on_tables(&self, asked: &[u8]) -> Result<Bytes, Error> {
        let unreadable =
            |e: postcard::Error| Error::new(Reason::Unsupported, format!("this version can't read the call: {e}"));
        let reply = self.tables_here(&postcard::from_bytes(asked).map_err(unreadable)?).await?;
        Ok(postcard::to_stdvec(&reply).expect("a reply can be encoded").into())
    }

    async fn tables_here(&self, asked: &TableCall) -> Result<TableReply, Error> {
        let group = self.router.group(GROUP)?;
        let failed = |error: ProposeError| Error::of_proposal(GROUP, error, self.router.leader_address(GROUP));
        self.needs_level(&group, asked.level()).await?;
        match asked {
            TableCall::Read(read) => {
                if !planted(Bug::TableOnBelief) {
                    group.ensure_linearizable().await.map_err(failed)?;
                }
                Ok(group.state(|it| it.tables().read(read)).map(TableResult::Read))
            }
            TableCall::Change(command) => {
                let command = command.clone().at(self.clock.now_ms());
                match group.propose(GroupCommand::Tables(command)).await.map_err(failed)? {
                    Applied::Tables(done) => Ok(done.map(TableResult::Written)),
                    other => panic!("a change of the tables was answered with {other:?}"),
                }
            }
        }
    }
}
