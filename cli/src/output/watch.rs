//! Repeats a report until Ctrl-C: `--watch`.

use std::future::Future;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use crate::exit::{Exit, Failure};
use crate::output::Format;

/// `--watch` and `--every`.
#[derive(clap::Args, Clone, Copy)]
pub struct Watch {
    /// Refresh until Ctrl-C
    #[arg(long, short)]
    pub watch: bool,
    /// With --watch: how often to refresh
    #[arg(long, value_name = "DURATION", value_parser = crate::units::time::parse_duration, default_value = "2s")]
    every: Duration,
}

impl Watch {
    /// Calls `show` once or, with `--watch`, again and again. A cluster that does not answer then does not end the command:
    /// people watch it because it is in trouble.
    pub async fn run<Shown>(self, format: Format, mut show: impl FnMut() -> Shown) -> Result<(), Failure>
    where
        Shown: Future<Output = Result<(), Failure>>,
    {
        if !self.watch {
            return show().await;
        }
        loop {
            match show().await {
                Err(failure) if matches!(failure.exit, Exit::Refused | Exit::Unknown | Exit::Unreachable) => {
                    let _ = failure.report(format);
                }
                shown => shown?,
            }
            tokio::time::sleep(self.every).await;
        }
    }

    /// Clears the terminal for the next report. Call this when the report is ready, so that the screen does not flicker.
    pub fn clear(self, format: Format) -> io::Result<()> {
        let mut out = io::stdout();
        if self.watch && format == Format::Table && out.is_terminal() {
            write!(out, "\x1b[H\x1b[2J")?; // move to the top left and clear the screen
            out.flush()?;
        }
        Ok(())
    }
}
