//! Operators who create, update and delete the same resource at once, and store its workers' state. Or the same schema.
//!
//! Each value that an editor writes is unique, so the checker sees a lost or repeated write.

use braid_client::{Client, Error, NewResource, Reason, Resource, ResourceUpdate, Resources};
use braid_pipeline::{Delivery, Destination, Files, Handler, Message, Reset, Spec, Trigger};

use super::spec::EditorSpec;
use super::{Actor, producer};
use crate::history::{Note, ResourceValue};

const NAME: &str = "edited";

/// The cluster creates and deletes it, so no history explains it.
pub const ERROR_STREAM: &str = "edited.edited.errors";

pub async fn work(mut actor: Actor, spec: EditorSpec) {
    if actor.create(NAME.into(), 1).await.is_none() {
        return;
    }
    while !actor.is_over() {
        // Faults and other editors make steps fail. Only what was acknowledged is noted.
        let _ = step(&mut actor, &spec).await;
        actor.rest_us(spec.interval_ms * 1_000).await;
    }
}

async fn step(actor: &mut Actor, editor: &EditorSpec) -> Result<(), Error> {
    let node = actor.node();
    let endpoints = vec![actor.scene.endpoints[node].clone()];
    let client = Client::connect(endpoints, producer::options(actor.spec.deadline_ms)).await?;
    if editor.edits_schema {
        return edit_schema(actor, &client).await;
    }
    let kind = if editor.resets { Delivery::KIND } else { Trigger::KIND };
    let resources = client.resources(kind);
    let value = format!("value-{}", actor.dice.u64());
    let began_ns = actor.scene.recorder.now_ns();
    let resource = match resources.describe(NAME).await {
        Err(error) if error.reason() == Some(Reason::ResourceNotFound) => {
            resources.create(NAME, NewResource::new(spec(kind, 0, &format!("first-{value}")))).await?
        }
        described => described?,
    };
    let note = |actor: &Actor, value| actor.scene.recorder.note(Note::Resource { began_ns, value });
    let assigned = client.worker_heartbeat("worker", Vec::new()).await?;
    for seen in assigned.iter().map(|assignment| &assignment.resource).chain([&resource]) {
        values(seen).into_iter().for_each(|value| note(actor, value));
    }
    if let Some(written) = write(&resources, &resource, value, actor.dice.between(0, 19)).await? {
        note(actor, written);
    }
    Ok(())
}

async fn edit_schema(actor: &mut Actor, client: &Client) -> Result<(), Error> {
    let (schemas, column, deletes) = (client.schemas(), actor.dice.u64(), actor.dice.percent(5));
    let (recorder, value) = (&actor.scene.recorder, format!(r#"{{"columns":"c{column} int"}}"#));
    let began_ns = recorder.now_ns();
    let note = |uid, part, version, value| {
        recorder.note(Note::Resource { began_ns, value: ResourceValue { uid, part, version, value } })
    };
    let Some(old) = schemas.get(NAME).await? else { return schemas.put(NAME, 0, value.into()).await };
    // With the revision, because a retried creation may repeat a body after a deletion.
    note(NAME.into(), "schema", old.revision, format!("{} {}", old.revision, String::from_utf8_lossy(&old.body)));
    if deletes {
        return schemas.delete(NAME, old.revision).await;
    }
    schemas.put(NAME, old.revision, value.clone().into()).await?;
    note(old.revision.to_string(), "successor", 1, value);
    Ok(())
}

/// Returns the value, if the cluster acknowledged it.
async fn write(
    resources: &Resources,
    old: &Resource,
    value: String,
    choice: u64,
) -> Result<Option<ResourceValue>, Error> {
    Ok(match choice {
        0 => resources.delete(NAME).await.map(|()| None)?,
        1..=5 => {
            let is_stored = resources.store_state(NAME, &old.uid, old.state_version, value.clone().into()).await?;
            is_stored.then(|| ResourceValue {
                uid: old.uid.clone(),
                part: "state",
                version: old.state_version + 1,
                value,
            })
        }
        _ => {
            let uid = resources
                .update(NAME, ResourceUpdate::new(old.version, spec(&old.kind, old.version, &value)))
                .await?
                .uid;
            // Otherwise, the update may have gone to either of two namesakes.
            (uid == old.uid).then_some(ResourceValue { uid, part: "spec", version: old.version + 1, value })
        }
    })
}

fn spec(kind: &str, updates: u64, value: &str) -> Vec<u8> {
    if kind == Delivery::KIND {
        let destination = Some(Destination::Files(Files { url: "s3://unused".into(), ..Files::default() }));
        let reset = (updates > 0).then_some(Reset { pass: updates as u32, to_ms: 0 });
        let spec = Delivery { stream: NAME.into(), jq: value.into(), start_ms: Some(0), ..Delivery::default() };
        return Delivery { destination, reset, ..spec }.encode_to_vec();
    }
    let handler = Some(Handler::Function(value.into()));
    Trigger { stream: NAME.into(), handler, start_ms: Some(0), ..Trigger::default() }.encode_to_vec()
}

fn values(resource: &Resource) -> [ResourceValue; 2] {
    let written = match (&*resource.kind, Trigger::from_bytes(&resource.spec), Delivery::from_bytes(&resource.spec)) {
        (Trigger::KIND, Ok(Trigger { handler: Some(Handler::Function(function)), .. }), _) => function,
        (Delivery::KIND, _, Ok(delivery)) => delivery.jq,
        _ => panic!("no editor wrote the spec of {resource:?}"),
    };
    let state = String::from_utf8_lossy(&resource.state).into_owned();
    [("spec", resource.version, written), ("state", resource.state_version, state)]
        .map(|(part, version, value)| ResourceValue { uid: resource.uid.clone(), part, version, value })
}
