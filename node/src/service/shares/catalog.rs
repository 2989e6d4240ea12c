//! The shared limits of the catalog: what each account holds, and which commands add to that.

use braid_stream::catalog::{ChangeDocument, DocumentKind, ResourceChange, StorageChange};
use braid_stream::catalog_command::{AccessChange, CatalogCommand, CreateTaggedStream};
use braid_stream::limits::{ACCOUNTS_MAX, DOCUMENTS_BYTES_MAX, DOCUMENTS_MAX, ROLES_MAX, STREAMS_MAX, USERS_MAX};
use braid_stream::{Catalog, GroupId};

use super::CatalogLimit::{self, AccountSettings, DocumentBytes, Documents, Resources, Roles, Streams, Users};
use super::{SharedLimit, SharedUsage, Shares, Turn};
use crate::call::Error;
use crate::replication::CatalogHandle;

impl CatalogLimit {
    pub fn all() -> impl Iterator<Item = CatalogLimit> {
        let of_documents = DocumentKind::ALL.into_iter().flat_map(|kind| [Documents(kind), DocumentBytes(kind)]);
        [Streams, Resources, Users, Roles, AccountSettings].into_iter().chain(of_documents)
    }
}

impl Shares {
    /// Runs on the catalog's leader: fails if the command would add to a share that is used up. Keep the result until the
    /// command is applied.
    pub async fn admit(&self, catalog: &CatalogHandle, command: &CatalogCommand) -> Result<Option<Turn>, Error> {
        let Some((account, limits)) = catalog.state(|state| self.growth(state, command)) else { return Ok(None) };
        if !self.apply() {
            return Ok(None);
        }
        let turn = self.turn(GroupId::CATALOG, account).await;
        catalog
            .state(|state| limits.into_iter().try_for_each(|limit| self.usage(state, limit).check_share(account)))?;
        Ok(Some(turn))
    }

    pub fn usage(&self, catalog: &Catalog, limit: CatalogLimit) -> SharedUsage {
        let count = |most, accounts: &mut dyn Iterator<Item = &str>| {
            SharedUsage::new(SharedLimit::Catalog(limit), most, accounts.map(|account| (account, 1)))
        };
        let documents = |kind| catalog.documents().iter().filter(move |(key, _)| key.kind == kind);
        match limit {
            Streams => count(STREAMS_MAX, &mut catalog.streams().map(|stream| self.account_of(&stream.name))),
            Resources => {
                count(catalog.resources_max(), &mut catalog.resources().keys().map(|key| self.account_of(&key.name)))
            }
            Users => count(USERS_MAX, &mut catalog.access().users.keys().map(|user| user.account.as_str())),
            Roles => count(ROLES_MAX, &mut catalog.access().roles.keys().map(|role| role.account.as_str())),
            AccountSettings => {
                let namespaces = catalog.namespaces_with_settings();
                count(ACCOUNTS_MAX, &mut namespaces.map(|namespace| self.home.account_of(Some(namespace))))
            }
            Documents(kind) => count(DOCUMENTS_MAX, &mut documents(kind).map(|(key, _)| self.account_of(&key.name))),
            DocumentBytes(kind) => {
                let sizes = documents(kind).map(|(key, versions)| {
                    (self.account_of(&key.name), versions.iter().map(|version| version.body.len()).sum())
                });
                SharedUsage::new(SharedLimit::Catalog(limit), DOCUMENTS_BYTES_MAX, sizes)
            }
        }
    }

    /// The account that would hold more after the command, and of which limits.
    fn growth<'a>(&'a self, catalog: &Catalog, command: &'a CatalogCommand) -> Option<(&'a str, Vec<CatalogLimit>)> {
        match command {
            CatalogCommand::CreateStream(create)
            | CatalogCommand::CreateTaggedStream(CreateTaggedStream { create, .. })
            | CatalogCommand::ChangeStorage(StorageChange::CreateStream {
                create: CreateTaggedStream { create, .. },
                ..
            }) if catalog.stream(&create.name).is_none() => Some((self.account_of(&create.name), vec![Streams])),
            CatalogCommand::ChangeResource(resource) if !catalog.resources().contains_key(&resource.key) => {
                let ResourceChange::Create(create) = &resource.change else { return None };
                let creates_stream = create.owns_source || create.error_stream.is_none();
                let limits = if creates_stream { vec![Resources, Streams] } else { vec![Resources] };
                Some((self.account_of(&resource.key.name), limits))
            }
            CatalogCommand::ChangeAccess(access) => match &access.change {
                AccessChange::PutUser { user, .. } if !catalog.access().users.contains_key(user) => {
                    Some((&user.account, vec![Users]))
                }
                AccessChange::PutRole { role, .. } if !catalog.access().roles.contains_key(role) => {
                    Some((&role.account, vec![Roles]))
                }
                _ => None,
            },
            CatalogCommand::SetAccount(set)
                if catalog.namespaces_with_settings().all(|known| known != set.namespace) =>
            {
                Some((self.home.account_of(Some(&set.namespace)), vec![AccountSettings]))
            }
            CatalogCommand::ChangeDocument(change) => {
                Some((self.account_of(&change.key.name), document_growth(catalog, change)?))
            }
            _ => None,
        }
    }
}

fn document_growth(catalog: &Catalog, change: &ChangeDocument) -> Option<Vec<CatalogLimit>> {
    let kind = change.key.kind;
    let body = change.body.as_ref()?;
    let Some(versions) = catalog.documents().get(&change.key) else {
        return Some(vec![Documents(kind), DocumentBytes(kind)]);
    };
    let is_repeated = versions.last().is_some_and(|newest| newest.body == body[..]);
    let freed = if versions.len() < kind.versions_max() { 0 } else { versions[0].body.len() };
    (!is_repeated && body.len() > freed).then(|| vec![DocumentBytes(kind)])
}
