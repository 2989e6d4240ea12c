//! The rights of a worker that runs a mirror.
//!
//! Invariant: a pattern may select streams that did not exist when the mirror was created. So each call needs the rights of the
//! owner of the mirror that it names, on its own stream or table.

use braid_pipeline::{Message, Mirror, Spec};
use braid_stream::catalog::{Catalog, Resource, ResourceKey};
use braid_stream::name::StreamName;

use super::{AccessControl, TableTarget, Target};
use crate::access::Principal;
use crate::call::{Call, Error, Reason};

/// The actions of the calls that only mirrors make.
pub(super) const ACTIONS: [&str; 3] = ["braid:ReadMirror", "braid:WriteMirror", "braid:SwitchMirror"];

impl AccessControl {
    /// Whose rights a call about `stream` has: the caller's, unless that is a worker and names a mirror with an owner.
    pub fn mirroring_principal(
        &self,
        call: &Call,
        stream: &StreamName,
        mirror: Option<&str>,
    ) -> Result<Principal, Error> {
        let (Some(keys), Some(mirror)) = (&self.keys, mirror) else { return Ok(call.principal.clone()) };
        if !self.is_worker(&call.principal) {
            return Ok(call.principal.clone());
        }
        let owner = self.cluster.in_catalog(|catalog| {
            let found = mirrors_of(catalog, stream).find(|(key, _)| key.name.local() == mirror);
            found.map(|(_, resource)| resource.definition.owner.clone())
        });
        match owner.ok_or_else(|| Error::new(Reason::Denied, format!("no such mirror copies stream {stream}")))? {
            Some(owner) => keys.owner(&owner).map_err(|denied| Error::new(Reason::Denied, denied.to_string())),
            None => Ok(call.principal.clone()),
        }
    }

    pub fn authorize_mirroring(&self, principal: &Principal, actions: &[&str], target: &Target) -> Result<(), Error> {
        let checked = actions.iter().try_for_each(|action| self.authorize_action(principal, action, target.clone()));
        checked.map_err(|denied| Error::new(Reason::Denied, denied.to_string()))
    }

    /// The table of this name in the stream's account and region.
    pub fn table_beside(&self, stream: &StreamName, table: &str) -> Option<TableTarget> {
        let (account, region) = self.home.namespace_owner(stream.namespace().unwrap_or_default())?;
        Some(TableTarget::new(account, region, table, None))
    }
}

/// The mirrors whose spec selects this stream.
pub(super) fn mirrors_of<'a>(
    catalog: &'a Catalog,
    stream: &'a StreamName,
) -> impl Iterator<Item = (&'a ResourceKey, &'a Resource)> {
    catalog.resources().iter().filter(move |(key, resource)| {
        let selects = || Mirror::decode(&resource.definition.spec[..]).is_ok_and(|spec| spec.writes(stream.local()));
        key.kind == Mirror::KIND && key.name.namespace() == stream.namespace() && selects()
    })
}
