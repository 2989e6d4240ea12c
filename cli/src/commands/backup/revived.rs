//! The credentials and rights that work after a restore, even if they were revoked after the backup.

use braid_backup::{Backup, Store, StoredThing, things};
use braid_devices::registry::Thing;
use braid_env::time::wall_ms;
use braid_stream::catalog::{AccessKey, Catalog};
use braid_stream::tables::Tables;
use serde_json::{Value, json};

use crate::exit::Failure;
use crate::output::{print_line, print_table, table, waiting};
use crate::units::time::utc;

/// A longer table would hide the rest of the output. JSON has all rows.
const ROWS_SHOWN_MAX: usize = 50;

pub struct Revived {
    /// Those that have not expired, with their ids.
    access_keys: Vec<(String, AccessKey)>,
    /// Those that are not revoked in the backup.
    things: Vec<StoredThing>,
    /// Each role, user and stream's policy, as its kind and name. With OpenID tokens, roles and users need no access key.
    rights: Vec<(&'static str, String)>,
}

impl Revived {
    pub async fn find(store: &Store, backup: &Backup, catalog: &Catalog, tables: &Tables) -> Result<Revived, Failure> {
        let mut access_keys = Vec::from_iter(catalog.access().keys.clone());
        access_keys.retain(|(_, key)| key.until_ms.is_none_or(|until_ms| wall_ms() < until_ms));
        let mut things = waiting("reading the things".into(), things(store, backup, tables)).await?;
        things.retain(|thing| !serde_json::from_str::<Thing>(&thing.document).is_ok_and(|thing| thing.is_revoked()));
        Ok(Revived { access_keys, things, rights: rights(catalog) })
    }

    pub fn access_keys_json(&self) -> Value {
        let keys = self.access_keys.iter().map(|(id, key)| {
            json!({ "id": id, "account": key.user.account, "user": key.user.name, "created_at": utc(key.created_ms) })
        });
        keys.collect()
    }

    pub fn things_json(&self) -> Value {
        self.things.iter().map(|thing| json!({ "name": thing.name, "account": thing.account })).collect()
    }

    pub fn rights_json(&self) -> Value {
        self.rights.iter().map(|(kind, name)| json!({ "kind": kind, "name": name })).collect()
    }

    pub fn print(&self) -> Result<(), Failure> {
        self.print_access_keys()?;
        self.print_rights()?;
        self.print_things()
    }

    fn print_access_keys(&self) -> Result<(), Failure> {
        if self.access_keys.is_empty() {
            return Ok(());
        }
        print_line("These access keys are restored, even if they were deleted after the backup:")?;
        let mut rows = table(&["key", "user", "created"]);
        for (id, key) in &self.access_keys {
            rows.add_row([id.clone(), key.user.to_string(), utc(key.created_ms)]);
        }
        print_table(&rows)?;
        Ok(print_line("Delete revoked ones again before clients can reach the cluster: braid access key delete ID")?)
    }

    fn print_rights(&self) -> Result<(), Failure> {
        if self.rights.is_empty() {
            return Ok(());
        }
        print_line("These grant access as in the backup, even if they were deleted or restricted after it:")?;
        let mut rows = table(&["kind", "name"]);
        for (kind, name) in self.rights.iter().take(ROWS_SHOWN_MAX) {
            rows.add_row([*kind, name.as_str()]);
        }
        print_table(&rows)?;
        if let more @ 1.. = self.rights.len().saturating_sub(ROWS_SHOWN_MAX) {
            print_line(&format!("… and {more} more."))?;
        }
        Ok(print_line("Repeat such changes before clients can reach the cluster: see `braid access`.")?)
    }

    fn print_things(&self) -> Result<(), Failure> {
        if self.things.is_empty() {
            return Ok(());
        }
        print_line(
            "These things are active with the backup's credentials, even if they were revoked or deleted after it:",
        )?;
        let mut rows = table(&["thing", "account"]);
        for thing in self.things.iter().take(ROWS_SHOWN_MAX) {
            rows.add_row([&thing.name, &thing.account]);
        }
        print_table(&rows)?;
        if let more @ 1.. = self.things.len().saturating_sub(ROWS_SHOWN_MAX) {
            print_line(&format!("… and {more} more: see `braid thing list`."))?;
        }
        Ok(print_line("Revoke them again where needed, before gateways start: braid thing revoke NAME")?)
    }
}

fn rights(catalog: &Catalog) -> Vec<(&'static str, String)> {
    let access = catalog.access();
    let mut rights = Vec::new();
    rights.extend(access.roles.keys().map(|role| ("role", role.to_string())));
    rights.extend(access.users.keys().map(|user| ("user", user.to_string())));
    for stream in catalog.streams() {
        let attributes = catalog.attributes(stream.id);
        if attributes.policy.is_some() || attributes.consumers.values().any(|consumer| consumer.policy.is_some()) {
            rights.push(("resource policy", stream.name.to_string()));
        }
    }
    rights
}
