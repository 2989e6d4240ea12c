//! Asks the user before something is deleted.

use std::io::{self, IsTerminal, Write};

use super::terminal;
use crate::exit::{Exit, Failure};

/// For a step that gives records up. Unlike a script that deletes a stream, one that takes such a step must pass `--yes`.
pub async fn confirm_loss(is_confirmed: bool, question: &str) -> Result<(), Failure> {
    if is_confirmed {
        return Ok(());
    }
    if io::stdin().is_terminal() && io::stderr().is_terminal() {
        return confirm(question).await;
    }
    Err(Failure::new(Exit::Refused, "nothing was changed").hint(format!("{question}\nTo confirm, add --yes.")))
}

pub async fn confirm(question: &str) -> Result<(), Failure> {
    eprint!("{} [y/N] ", terminal::lines(question));
    io::stderr().flush()?;
    let (send, answer) = tokio::sync::oneshot::channel();
    // Reading blocks. If the user presses Ctrl-C, the process leaves the thread behind.
    std::thread::spawn(move || {
        let mut answer = String::new();
        let _ = io::stdin().read_line(&mut answer);
        let _ = send.send(answer);
    });
    match answer.await.unwrap_or_default().trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new(Exit::Refused, "nothing was deleted")),
    }
}
