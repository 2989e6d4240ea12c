//! Deletes a thing with all that it owns.
//!
//! Invariant: the thing's own item goes last. So an interrupted deletion can run again, and no namesake exists meanwhile.

use serde::{Deserialize, Serialize};

use super::{Owned, Registry, RegistryError, Thing, ThingChange, watch};
use crate::credentials::CredentialChange;
use crate::retained::{self, Usage};
use crate::table::{Document, Layout, Table, TableError, Write};
use crate::tunnel::LineLocation;

/// The part of a gateway's saved session that says whose it is. Another thing may have taken its client id.
#[derive(Serialize, Deserialize)]
struct SessionOwner {
    #[serde(default)]
    principal: String,
}

impl Document for SessionOwner {
    const KIND: &'static str = "session";
}

impl Registry {
    /// Deletes its shadows, sessions and retained messages too. It is revoked first, so that it stores no new ones.
    pub async fn delete_thing(&self, name: &str) -> Result<(), RegistryError> {
        self.require::<Thing>(name).await?;
        self.retire_name(name).await?;
        let revoke = ThingChange {
            credentials: vec![CredentialChange::Revoke],
            silent_after_s: Some(None),
            ..ThingChange::default()
        };
        match self.update_thing(name, &revoke).await {
            // It is unreadable, or the table has no room.
            Err(RegistryError::Table(TableError::Refused(_))) => {
                self.announce([Write::delete(Thing::KIND, name)].into_iter().chain(watch(name, &revoke))).await?;
            }
            revoked => revoked?,
        }
        let owned = self.table.get::<Owned>(name).await?.map(|stored| stored.document).unwrap_or_default();
        for (kind, item) in &owned.0 {
            self.table.delete_owned(name, kind, item).await?;
        }
        self.delete_lwm2m_items(name).await?;
        self.delete_retained(name).await?;
        self.table.delete_executions(name).await?;
        // An older version may have left a thing of this name in the lease table.
        self.table.with_layout(Layout::Single).write([Write::delete(Thing::KIND, name)]).await?;
        let last = [LineLocation::KIND, Owned::KIND, Thing::KIND].map(|kind| Write::delete(kind, name));
        Ok(self.table.write(last).await?)
    }

    async fn delete_retained(&self, thing: &str) -> Result<(), TableError> {
        let usage = self.table.list_each::<Usage>(&format!("{thing}/")).await?;
        let mut names = Vec::from_iter(usage.readable.into_iter().map(|usage| usage.name));
        names.extend(usage.unreadable.into_iter().map(|usage| usage.name));
        let topics = names.iter().map(|name| &name[thing.len() + 1..]).filter(|topic| !topic.is_empty());
        let messages = Vec::from_iter(topics.map(|topic| Write::delete(retained::KIND, &retained::name(topic))));
        let costs = Vec::from_iter(names.iter().map(|name| Write::delete(Usage::KIND, name)));
        self.table.write_many(messages).await?;
        self.table.write_many(costs).await
    }
}

impl Table {
    /// Whether an item of the thing's [`Owned`] exists, and is still the thing's.
    pub async fn still_owns(&self, thing: &str, kind: &str, name: &str) -> Result<bool, TableError> {
        if kind != SessionOwner::KIND {
            return self.exists(kind, name).await;
        }
        match self.get::<SessionOwner>(name).await {
            // It is unreadable, so it may be the thing's.
            Err(TableError::Refused(_)) => Ok(true),
            session => Ok(session?.is_some_and(|session| session.document.principal == thing)),
        }
    }

    async fn delete_owned(&self, thing: &str, kind: &str, name: &str) -> Result<(), TableError> {
        let delete = || Write::delete(kind, name);
        if kind != SessionOwner::KIND {
            return self.write([delete()]).await;
        }
        loop {
            let session = match self.get::<SessionOwner>(name).await {
                // It is unreadable, and a later version could let a namesake resume it.
                Err(TableError::Refused(_)) => return self.write([delete()]).await,
                session => session?,
            };
            let Some(own) = session.filter(|session| session.document.principal == thing) else { return Ok(()) };
            match self.write([delete().if_still(Some(&own.tag))]).await {
                Err(TableError::Conflict) => {} // its gateway has saved it, or another client has taken it
                deleted => return deleted,
            }
        }
    }
}
