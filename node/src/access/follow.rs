//! Reads a file again and again: keys may be revoked while a node runs.

use std::fmt::Display;
use std::time::Duration;

use braid_env::time;

/// How often: often enough to revoke a key quickly.
const LOOK: Duration = Duration::from_secs(1);

/// Gives what `read` finds to `take`, until dropped. After an error, the last good version stays in force. Logs an error once,
/// however long it lasts.
pub async fn follow<T, E: Display + PartialEq, Reading: Future<Output = Result<T, E>>>(
    read: impl Fn() -> Reading,
    take: impl Fn(T),
) {
    let mut last = None;
    loop {
        time::sleep(LOOK).await;
        match read().await {
            Ok(found) => {
                last = None;
                take(found);
            }
            Err(error) if last.as_ref() != Some(&error) => {
                tracing::error!("{error}; the last good file stays in force");
                last = Some(error);
            }
            Err(_) => {}
        }
    }
}
