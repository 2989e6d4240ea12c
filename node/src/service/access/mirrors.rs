//! The rights of a worker that runs a mirror.
//!
//! Invariant: a pattern may select streams that did not exist when the mirror was created. So each call needs the rights of the
//! mirror's owner on its own stream or table.

use braid_pipeline::{Message, Mirror, Spec};
use braid_stream::catalog::{Catalog, Resource};
use braid_stream::name::StreamName;

use super::{AccessControl, TableTarget, Target};
use crate::call::{Call, Error, Reason};

/// The actions of the calls that only mirrors make.
pub(super) const ACTIONS: [&str; 3] = ["braid:ReadMirror", "braid:WriteMirror", "braid:SwitchMirror"];

impl AccessControl {
    /// Checks that the caller has these rights on `target`, or is a worker and runs a mirror of `stream` whose owner has them.
    pub fn authorize_mirroring(
        &self,
        call: &Call,
        stream: &StreamName,
        actions: &[&str],
        target: &Target,
    ) -> Result<(), Error> {
        let check =
            |principal| actions.iter().try_for_each(|action| self.authorize_action(principal, action, target.clone()));
        let mut owners = Vec::new();
        if let Some(keys) = &self.keys
            && self.is_worker(&call.principal)
        {
            let stored = self.cluster.in_catalog(|catalog| {
                Vec::from_iter(mirrors_of(catalog, stream).filter_map(|mirror| mirror.definition.owner.clone()))
            });
            owners.extend(stored.iter().filter_map(|owner| keys.owner(owner).ok()));
        }
        let checked = match owners.first() {
            None => check(&call.principal),
            Some(_) if owners.iter().any(|owner| check(owner).is_ok()) => Ok(()),
            Some(owner) => check(owner),
        };
        checked.map_err(|denied| Error::new(Reason::Denied, denied.to_string()))
    }

    /// The table of this name in the stream's account and region.
    pub fn table_beside(&self, stream: &StreamName, table: &str) -> Option<TableTarget> {
        let (account, region) = self.home.namespace_owner(stream.namespace().unwrap_or_default())?;
        Some(TableTarget::new(account, region, table, None))
    }
}

/// The mirrors whose spec selects this stream.
pub(super) fn mirrors_of<'a>(catalog: &'a Catalog, stream: &'a StreamName) -> impl Iterator<Item = &'a Resource> {
    let selecting = catalog.resources().iter().filter(move |(key, resource)| {
        let selects = || Mirror::decode(&resource.definition.spec[..]).is_ok_and(|spec| spec.writes(stream.local()));
        key.kind == Mirror::KIND && key.name.namespace() == stream.namespace() && selects()
    });
    selecting.map(|(_, resource)| resource)
}
