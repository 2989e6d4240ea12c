//! An operator who moves consumer groups, tables and the device store between groups.

use braid_client::{Client, GroupId};
use braid_env::time;

use super::spec::MigratorSpec;
use super::{Actor, producer};

pub async fn work(mut actor: Actor, spec: MigratorSpec) {
    while !actor.is_over() {
        actor.rest_us(spec.interval_ms * 1_000).await;
        // The other clients judge the outcome.
        let _ = time::timeout_at(actor.scene.until, migrate(&mut actor, spec.groups)).await;
    }
}

async fn migrate(actor: &mut Actor, groups: u32) -> Result<u32, braid_client::Error> {
    let client = Client::connect(actor.scene.endpoints.clone(), producer::options(actor.spec.deadline_ms)).await?;
    let from = actor.dice.one_of(&client.keyed_state().await?).group;
    // One more than the cluster began with: that group may be missing, added or retired.
    let to = GroupId(actor.dice.between(1, u64::from(groups) + 1) as u32);
    client.move_keyed_state(from, to, *actor.dice.one_of(&[1, 50, 100])).await
}
