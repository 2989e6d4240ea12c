//! Shadows in the cluster's table, and the quota that keeps one thing from filling it with shadows and sessions.

use braid_devices::registry::{Owned, Thing};
use braid_devices::shadow::{Operation, Request, Response, Shadow};
use braid_devices::table::Document;
use braid_devices::{now_s, retained};

use crate::gateway::Gateway;
use crate::refusal::Refusal;

pub async fn shadow(gateway: &Gateway, request: &Request, payload: &[u8]) -> Result<Response, Refusal> {
    let key = request.key();
    if request.operation == Operation::Update {
        match reserve::<Shadow>(gateway, &request.thing, &key, gateway.config.stored_items_per_thing()).await {
            Err(Refusal::Invalid(why)) => return Ok(Response::rejected(404, &why, payload, now_s())),
            Err(Refusal::Quota(why)) => return Ok(Response::rejected(429, &why, payload, now_s())),
            reserved => reserved?,
        }
    }
    Ok(gateway.table().update(&key, |old| request.apply(old, payload, now_s())).await?)
}

/// Counts an item against a thing's quota, before the item is written.
pub async fn reserve<D: Document>(gateway: &Gateway, thing: &str, name: &str, max: u32) -> Result<(), Refusal> {
    let (table, item) = (gateway.table(), (D::KIND.to_owned(), name.to_owned()));
    let max = max as usize;
    let count = |owned: &Owned| owned.0.iter().filter(|(kind, _)| kind != retained::KIND).count();
    let (stored, none) = (table.get::<Owned>(thing).await?, Owned::default());
    let owned = stored.as_ref().map_or(&none, |stored| &stored.document);
    if owned.0.contains(&item) {
        return Ok(());
    }
    if !table.exists(Thing::KIND, thing).await? {
        return Err(Refusal::Invalid(format!("there is no thing {thing:?}")));
    }
    let mut gone = Vec::new();
    if count(owned) >= max {
        for other in &owned.0 {
            gone.extend((!table.still_owns(thing, &other.0, &other.1).await?).then(|| other.clone()));
        }
    }
    let add = |owned: Option<Owned>| {
        let mut owned = owned.unwrap_or_default();
        owned.0.retain(|other| !gone.contains(other));
        owned.0.insert(item.clone());
        if count(&owned) <= max { (Some(owned), true) } else { (None, false) }
    };
    if table.update_from(thing, stored, add).await? {
        return Ok(());
    }
    Err(Refusal::Quota(format!("{thing} has {max} shadows and sessions, which is the limit")))
}
