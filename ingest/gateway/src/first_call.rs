//! Lets AWS's `iot` API create a development cluster's first thing.
//!
//! A gateway serves nothing until the registry exists. So a port that may manage the registry opens early, and the first
//! connection to it creates the registry. That connection waits in the port's backlog until the gateway has started.

use std::convert::Infallible;
use std::os::fd::AsFd;
use std::time::Duration;

use braid_client::Client;
use braid_devices::registry::Registry;
use tokio::net::{TcpListener, TcpStream};
use tracing::warn;

use crate::config::Config;
use crate::{Fatal, listen};

const RETRY: Duration = Duration::from_secs(5);

/// `listen` tries again, and reports a port that can't be opened.
pub fn open(config: &Config) -> Option<TcpListener> {
    listen::bind("http_listen", config.http_listen.filter(|_| config.http_manages_registry)?).ok()
}

pub async fn create_registry(listener: Option<&TcpListener>) -> Infallible {
    while let Some(listener) = listener
        && let Err(error) = create_when_called(listener).await
    {
        warn!("can't create the registry: {error}");
        tokio::time::sleep(RETRY).await;
    }
    std::future::pending().await
}

async fn create_when_called(listener: &TcpListener) -> Result<(), Fatal> {
    // A listening socket is readable while a connection waits, but tokio's listener can only accept.
    TcpStream::from_std(listener.as_fd().try_clone_to_owned()?.into())?.readable().await?;
    Registry::new(Client::builder().env().await?.connect().await?)?.prepare().await?;
    Ok(())
}
