//! Findings about devices, from what their gateways report.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_client::Client;
use braid_devices::registry::{BUS, Fight, GatewayReport, Registry};
use tokio::time::timeout;

use super::rules::{Finding, Step, Urgency};
use crate::exit::Failure;
use crate::output::terminal::escaped;

/// The doctor must answer when the cluster doesn't.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn examine(client: &Client) -> Vec<Finding> {
    // Without the bus there are no devices, or this key may not see them.
    if !timeout(FETCH_TIMEOUT, client.describe_stream(BUS)).await.is_ok_and(|found| found.is_ok()) {
        return Vec::new();
    }
    let list = async { Ok::<_, Failure>(Registry::new(client.clone())?.list().await?) };
    let gateways: Vec<GatewayReport> = match timeout(FETCH_TIMEOUT, list).await {
        Ok(Ok(gateways)) => gateways.into_iter().map(|gateway| gateway.document).collect(),
        Ok(Err(failure)) => return vec![unexamined(failure.message())],
        Err(_) => return vec![unexamined("the request timed out")],
    };
    if gateways.is_empty() {
        return vec![Finding {
            urgency: Urgency::Note,
            what: "The cluster has been set up for devices, but no gateway runs.".into(),
            means: "No device can connect.".into(),
            mend: vec![Step::run("Start a gateway:", "systemctl start braid-gateway")],
        }];
    }
    // Every gateway sees every fight.
    let fights = gateways.iter().flat_map(|gateway| &gateway.fights).map(|fight| (&fight.client_id, fight));
    BTreeMap::from_iter(fights).into_values().map(fight).collect()
}

fn unexamined(why: &str) -> Finding {
    Finding {
        urgency: Urgency::Note,
        what: format!("Devices could not be examined: {why}."),
        means: "This report says nothing about them.".into(),
        mend: Vec::new(),
    }
}

fn fight(Fight { client_id, takeovers, rivals }: &Fight) -> Finding {
    let rivals = Vec::from_iter(rivals.iter().map(String::as_str)).join(", ");
    Finding {
        urgency: Urgency::Soon,
        what: escaped(&format!(
            "Devices fight over the client id {client_id}: {rivals}; {takeovers} takeovers in a minute."
        )),
        means: "Each connect ends the other's connection, so the gateways make them wait. Their messages are late."
            .into(),
        mend: vec![
            Step::run("Give each device a thing and a client id of its own:", "braid thing create NAME"),
            Step::run("If one of them is a stolen copy, replace the certificate:", "braid thing certify NAME"),
        ],
    }
}
