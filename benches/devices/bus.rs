//! What the bus costs: sessions that resume after an hour's traffic, and each gateway's share of it.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::mqtt::{Device, Session};
use crate::{Broker, Fleet, Result, START_TIMEOUT, connect, peak_mib};

/// The fleet's last things send the traffic.
pub const SENDERS: usize = 10;
/// For each device, in an hour.
const READINGS: usize = 60;
const COMMANDS: usize = 6;
const RESUMING_AT_ONCE: usize = 500;

/// The hour's messages are sent as fast as possible. An application's session is away too, so the readings are on the bus.
pub async fn resume(gateway: &Broker, fleet: &Fleet, count: usize) -> Result<()> {
    let started = Instant::now();
    let devices = connect(gateway, fleet, 0..count, Session::Persistent).await?;
    println!("{count} connections in {:.1?}: the gateway has {} MiB", started.elapsed(), peak_mib(gateway.id())?);
    let ca = &fleet.authority.certificate;
    Device::connect(&gateway.address, ca, "app", &fleet.things[0].1, Session::Persistent)
        .await?
        .subscribe("reading/+")
        .await?;
    drop(devices);
    wait_until_disconnected(gateway).await?;
    for _ in 0..COMMANDS {
        send(gateway, fleet, "reading", count, READINGS / COMMANDS).await?;
        send(gateway, fleet, "command", count, 1).await?;
    }
    let (started, read_before) = (Instant::now(), bus_bytes(gateway, "read").await?);
    let resumes = fleet.things[..count].iter().map(async |(name, credentials)| {
        Device::connect(&gateway.address, ca, name, credentials, Session::Resumed).await?.receive(COMMANDS).await
    });
    let devices: Vec<_> = stream::iter(resumes).buffer_unordered(RESUMING_AT_ONCE).try_collect().await?;
    println!(
        "{count} sessions resumed in {:.1?}, after {} messages: the gateway read {:.0} of the bus's {:.0} MB",
        started.elapsed(),
        count * (READINGS + COMMANDS),
        (bus_bytes(gateway, "read").await? - read_before) / 1e6,
        bus_bytes(gateway, "written").await? / 1e6
    );
    drop(devices);
    wait_until_disconnected(gateway).await
}

/// Each gateway has an equal share of the devices, and the first one takes all their commands.
pub async fn spread(gateways: &[Broker], fleet: &Fleet, count: usize) -> Result<()> {
    let (share, mut devices) = (count / gateways.len(), Vec::new());
    for (index, gateway) in gateways.iter().enumerate() {
        devices.extend(connect(gateway, fleet, index * share..(index + 1) * share, Session::Clean).await?);
    }
    let read = || try_join_all(gateways.iter().map(|gateway| bus_bytes(gateway, "read")));
    let (read_before, written_before) = (read().await?, bus_bytes(&gateways[0], "written").await?);
    send(&gateways[0], fleet, "command", devices.len(), READINGS).await?;
    let _devices = try_join_all(devices.into_iter().map(|device| device.receive(READINGS))).await?;
    let written = bus_bytes(&gateways[0], "written").await? - written_before;
    let shares =
        Vec::from_iter(read().await?.iter().zip(read_before).map(|(now, before)| 100.0 * (now - before) / written));
    println!("{} gateways: each read {shares:.0?} % of the bus's bytes", gateways.len());
    Ok(())
}

/// Publishes `rounds` messages to `KIND/NAME`, for each of the first `count` things.
async fn send(gateway: &Broker, fleet: &Fleet, kind: &str, count: usize, rounds: usize) -> Result<()> {
    let senders = connect(gateway, fleet, fleet.things.len() - SENDERS..fleet.things.len(), Session::Clean).await?;
    let shares =
        senders.into_iter().zip(fleet.things[..count].chunks(count.div_ceil(SENDERS))).map(|(sender, things)| {
            sender.publish(100, std::iter::repeat_n(things, rounds).flatten().map(|(name, _)| format!("{kind}/{name}")))
        });
    Ok(try_join_all(shares).await.map(drop)?)
}

/// Until the gateway has closed all sessions, which would slow down the next measurement.
pub async fn wait_until_disconnected(gateway: &Broker) -> Result<()> {
    let started = Instant::now();
    while metric(gateway, "braid_gateway_connections").await? > 0.0 {
        if started.elapsed() > 2 * START_TIMEOUT {
            return Err("the gateway keeps its connections".into());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

async fn bus_bytes(gateway: &Broker, direction: &str) -> Result<f64> {
    metric(gateway, &format!("braid_gateway_bus_bytes_total{{direction={direction:?}}}")).await
}

async fn metric(gateway: &Broker, series: &str) -> Result<f64> {
    let (mut socket, mut page) = (TcpStream::connect(&gateway.metrics_address).await?, String::new());
    socket.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await?;
    socket.read_to_string(&mut page).await?;
    Ok(page.lines().find_map(|line| line.strip_prefix(series)).ok_or(format!("no {series}"))?.trim().parse()?)
}
