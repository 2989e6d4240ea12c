//! `braid alert list`: the alerts, and the keys that fire.

use braid_admin::alerts;
use braid_admin::json::Pipeline;
use braid_admin::resources::State;
use braid_admin::text::{counted, escaped};
use braid_client::Resource;
use braid_pipeline::{Alert, Spec, Transition};
use futures_util::{StreamExt, stream};
use serde_json::json;

use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::{Format, note, print_json, print_line, print_table, print_warning, table};

/// Of each alert. JSON has all.
const KEYS_SHOWN_MAX: usize = 20;
const FETCHED_AT_ONCE: usize = 4;

struct Listed {
    resource: Resource,
    /// `None` if they could not be fetched.
    firing: Option<Vec<Transition>>,
}

pub async fn run(stream: Option<&str>, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let client = &endpoints.connect().await?;
    let mut resources = client.resources(Alert::KIND).list().await?;
    resources.retain(|resource| stream.is_none_or(|stream| resource.source == stream));
    let fetch = |resource: Resource| async move {
        let firing = alerts::firing(client, &resource).await;
        if let Err(error) = &firing {
            print_warning(&format!("can't tell which keys of alert {} fire: {error}", resource.name), format);
        }
        Listed { resource, firing: firing.ok() }
    };
    let listed: Vec<Listed> = stream::iter(resources).map(fetch).buffered(FETCHED_AT_ONCE).collect().await;
    if format == Format::Json {
        let describe = |Listed { resource, firing }: &Listed| {
            let mut described = json!(Pipeline::new(resource, &State::new(resource)));
            described["firing"] = json!(firing);
            described
        };
        return Ok(print_json(&listed.iter().map(describe).collect())?);
    }
    if listed.is_empty() {
        note(format, "No alert found.");
        return Ok(());
    }
    print_alerts(&listed)?;
    print_keys(&listed)
}

fn print_alerts(listed: &[Listed]) -> Result<(), Failure> {
    let mut alerts = table(&["alert", "stream", "condition", "firing", "state"]);
    for Listed { resource, firing } in listed {
        let condition = Alert::from_bytes(&resource.spec).map(|spec| spec.condition_text()).unwrap_or_default();
        let count = firing.as_ref().map_or_else(|| "unknown".to_owned(), |firing| firing.len().to_string());
        alerts.add_row([&resource.name, &resource.source, &condition, &count, &State::new(resource).to_string()]);
    }
    Ok(print_table(&alerts)?)
}

fn print_keys(listed: &[Listed]) -> Result<(), Failure> {
    let mut keys = table(&["firing", "key", "since", "value"]);
    let mut hidden = 0;
    for firing in listed.iter().flat_map(|listed| &listed.firing) {
        hidden += firing.len().saturating_sub(KEYS_SHOWN_MAX);
        for transition in firing.iter().take(KEYS_SHOWN_MAX) {
            let since = Transition::time_text(transition.since);
            let key = escaped(&transition.key_words());
            let value = escaped(&transition.value_words());
            keys.add_row([&transition.alert, &key, &since, &value]);
        }
    }
    if keys.row_count() > 0 {
        print_line("")?;
        print_table(&keys)?;
    }
    if hidden > 0 {
        note(Format::Table, &format!("{} not shown: -o json has all.", counted(hidden as u64, "older key")));
    }
    Ok(())
}
