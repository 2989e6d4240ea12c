//! The web console's server: the pages of `web/`, and the JSON API that they call.
//!
//! ```text
//!  browser ─▶ listen ─▶ guard ─┬▶ assets
//!             TCP, TLS  Host,  └▶ api ─▶ sessions ─▶ the user's own `Client` ─▶ cluster
//!                       Origin
//! ```
//! Invariant: the console has no rights of its own. It makes every call with the key of the user who signed in, or with
//! none, so the cluster authorizes and audits it like any other client's.
//!
//! Deliberately absent: stored state, and history. Sessions and live charts are in memory, and dashboards in the cluster.
//! Trends and read positions are in the browser.

#![warn(missing_docs)]
// The console does not run in the simulator: it may use clocks and sockets directly.
#![allow(clippy::disallowed_methods)]

mod api;
mod assets;
mod error;
mod guard;
mod listen;
mod live;
mod records;
mod sessions;

pub use error::{ApiError, Cause};
pub use listen::{Console, Options, StartError, Tls};
