//! Which keys of an alert fire.

use braid_client::{Client, ConsumerOptions, Position, Resource};
use braid_env::time::{from_unix_ms, unix_ms};
use braid_pipeline::alert::Latest;
use braid_pipeline::{Alert, Spec, Transition};

use crate::Error;
use crate::resources::Positions;

/// The transition with which each of the firing keys has fired, the newest first.
///
/// The caller must be allowed to read the alert's source, its output stream and its error stream.
pub async fn firing(client: &Client, resource: &Resource) -> Result<Vec<Transition>, Error> {
    let spec = Alert::from_bytes(&resource.spec)?;
    let progress = Positions::in_source(client, resource).await?.alert.unwrap_or_default();
    let mut latest = Latest::new(&resource.uid, &progress);
    let start = Position::AtTimestamp(from_unix_ms(latest.start_ms(unix_ms(resource.created))));
    read(client, &resource.error_stream, start, &mut latest, Latest::has_snapshot).await?;
    if !latest.has_snapshot() {
        return Err(Error::Failed("retention has removed the list of firing keys".into()));
    }
    read(client, &spec.output_stream, start, &mut latest, |_| false).await?;
    let mut firing = Vec::from_iter(latest.by_key.into_values().filter(Transition::is_firing));
    firing.sort_by_key(|transition| std::cmp::Reverse(transition.since));
    Ok(firing)
}

async fn read(
    client: &Client,
    stream: &str,
    start: Position,
    latest: &mut Latest,
    is_done: fn(&Latest) -> bool,
) -> Result<(), Error> {
    let options = ConsumerOptions::default().name("").until_tip(true).start(start);
    let mut consumer = client.stream(stream).consumer(options).await?;
    while !is_done(latest)
        && let Some(batch) = consumer.next().await
    {
        batch?.records.iter().for_each(|record| latest.read(&record.data));
    }
    Ok(())
}
