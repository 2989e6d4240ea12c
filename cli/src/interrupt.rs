//! Ctrl-C: every command that it interrupts ends with [`Exit::Interrupted`].
//!
//! Most commands just stop: [`unless_interrupted`]. Commands that have something to clean up wait for [`interrupted`]
//! themselves. `braid node`, `dev` and `console` do too: Ctrl-C is how they are stopped, so they end with 0.

use std::future::Future;

use tokio::signal::unix::{SignalKind, signal};

use crate::exit::{Exit, Failure};

/// Runs `work` until it is done or the user presses Ctrl-C.
pub async fn unless_interrupted<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::select! {
        biased; // watch for the signal before the work begins
        () = interrupted() => Err(failure("interrupted")),
        done = work => done,
    }
}

/// Resolves when the user presses Ctrl-C.
pub async fn interrupted() {
    // If the program can't watch for the signal, the signal ends it.
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Like [`interrupted`], but also resolves when a service manager stops the program with SIGTERM. From the first call on, that
/// signal does nothing else: so this is only for work that has something to clean up, and that watches until its end.
pub async fn stopped() {
    let terminated = async {
        match signal(SignalKind::terminate()) {
            Ok(mut signals) => drop(signals.recv().await),
            Err(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        () = interrupted() => {}
        () = terminated => {}
    }
}

/// The end of an interrupted command.
pub fn failure(message: &str) -> Failure {
    Failure::new(Exit::Interrupted, message)
}
