//! Takes messages from local programs, keeps them on disk, and sends each to the gateways exactly once (ADR 47).
//!
//! ```text
//!  local program ─▶ socket ─▶ request ─▶ buffer: fsync ─▶ "200"
//!                                          └─▶ sender: MQTT with QoS 2 ─▶ gateway ─▶ cursor: fsync ─▶ PUBREL
//! ```
//! Invariant: a message that was answered with 200 stays on disk until a gateway has stored it. If a gateway refuses it, it
//! moves to `refused`.

mod buffer;
pub mod client;
mod cursor;
mod frame;
mod refused;
mod request;
mod sender;
mod socket;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::{Arc, Mutex};

use braid_remote::dial::Dialer;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tracing::info;

use self::buffer::Buffer;
use self::sender::Sender;
use crate::config::{self, Config};

/// In `state_dir`. The number is the version of its formats.
const DIRECTORY: &str = "telemetry-1";

/// What the socket's tasks and the sender share.
struct Telemetry {
    settings: config::Telemetry,
    buffer: Mutex<Buffer>,
    appended: Notify,
    /// Why nothing is being sent.
    problem: Mutex<Option<String>>,
}

pub fn start(config: &Config, settings: &config::Telemetry, dialer: &Dialer) -> Result<(), String> {
    let directory = config.state_dir.join(DIRECTORY);
    let buffer = Buffer::open(&directory, settings.buffer_bytes, &config.thing);
    let buffer = buffer.map_err(|error| format!("{}: {error}", directory.display()))?;
    let path = config.socket().expect("there are settings");
    let listener = socket::bind(&path, settings.socket_mode()?);
    let listener = listener.map_err(|error| format!("telemetry.socket {}: {error}", path.display()))?;
    info!("ready for telemetry at {}; {} messages wait", path.display(), buffer.waiting());
    let telemetry = Arc::new(Telemetry {
        settings: settings.clone(),
        buffer: buffer.into(),
        appended: Notify::new(),
        problem: Some("not connected yet".into()).into(),
    });
    tokio::spawn(socket::serve(listener, telemetry.clone()));
    tokio::spawn(Sender::new(telemetry, config, dialer).run());
    Ok(())
}

impl Telemetry {
    /// Runs on a thread that may block.
    async fn on_disk<T: Send + 'static>(self: &Arc<Self>, work: impl FnOnce(&mut Buffer) -> T + Send + 'static) -> T {
        let telemetry = self.clone();
        match tokio::task::spawn_blocking(move || work(&mut telemetry.buffer.lock().unwrap())).await {
            Ok(result) => result,
            Err(error) if error.is_cancelled() => std::future::pending().await, // the program is stopping
            Err(error) => stop(&io::Error::other(error)),
        }
    }

    async fn status(self: &Arc<Self>) -> Value {
        let mut status = self.on_disk(Buffer::status).await;
        status["problem"] = json!(*self.problem.lock().unwrap());
        status
    }
}

/// For a failure after which the memory may differ from the disk. The next start reads the disk again.
fn stop(error: &io::Error) -> ! {
    tracing::error!("the telemetry's buffer has failed: {error}");
    std::process::exit(1)
}
