//! Examines a cluster and its deliveries, triggers and queries. `braid doctor` and the web console are built on this.
//!
//! ```no_run
//! use braid_admin::cluster::ClusterView;
//! use braid_admin::doctor;
//! use braid_admin::resources::{Description, Replay};
//!
//! # async fn example(client: &braid_client::Client) -> Result<(), braid_admin::Error> {
//! let view = ClusterView::fetch(client).await?;
//! for finding in doctor::diagnose(client, &view).await.findings {
//!     println!("{:?}: {}", finding.urgency, finding.summary);
//! }
//!
//! let lake = client.resources("delivery").describe("lake").await?;
//! let description = Description::fetch(client, lake.clone()).await;
//! println!("{}, {} records unread", description.state, description.lag?.unread_records);
//!
//! let outcome = Replay::request(client, &lake).await?.wait(client).await?;
//! println!("{} delivered, {} failed again", outcome.delivered, outcome.failed);
//! # Ok(())
//! # }
//! ```
//!
//! Every call uses the caller's own [`braid_client::Client`], so the cluster authorizes and audits it. Nothing here prints.

// This crate does not run in the simulator: it may use clocks directly.
#![allow(clippy::disallowed_methods)]

pub mod alerts;
pub mod cluster;
pub mod consumers;
pub mod doctor;
mod error;
pub mod json;
pub mod resources;

// These serve the `braid` command and the console, and are not part of the API.
#[doc(hidden)]
pub mod drafts;
#[doc(hidden)]
pub mod mirrors;
pub mod options;
#[doc(hidden)]
pub mod programs;
#[doc(hidden)]
pub mod scan;
#[doc(hidden)]
pub mod schemas;
#[doc(hidden)]
pub mod text;
#[doc(hidden)]
pub mod units;

pub use error::Error;
