//! `replay`: asks the workers to send the failures again, and follows their progress.

use braid_admin::resources::Replay;
use braid_admin::text::counted;
use braid_pipeline::Counts;
use serde_json::json;

use super::{Admin, Change};
use crate::exit::Failure;
use crate::output::{Format, print_json, print_line, waiting};

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    change: Change,
    /// For a delivery whose jq program makes several outputs of a record: find a failed one by its position
    ///
    /// Use it only if the program makes as many outputs as when they failed, in the same order. Otherwise, some are
    /// stored twice and others never.
    #[arg(long)]
    by_position: bool,
}

impl Admin {
    pub(super) async fn replay(&self, Args { change, by_position }: &Args) -> Result<(), Failure> {
        let (kind, Change { name, no_wait }) = (self.kind, change);
        let resource = self.fetch(name).await?;
        let replay = if *by_position {
            Replay::request_by_position(&self.client, &resource).await?
        } else {
            Replay::request(&self.client, &resource).await?
        };
        let count = replay.failures;
        if count == 0 {
            return self.print_replay(name, 0, Some(Counts::default()));
        }
        if *no_wait {
            return self.print_replay(name, count, None);
        }
        let outcome = waiting(format!("replaying {}", counted(count, "failure")), replay.wait(&self.client)).await;
        let outcome = outcome.map_err(|error| self.with_list_hint(error.into()))?;
        self.print_replay(name, count, Some(outcome))?;
        if outcome.failed > 0 {
            return Err(Failure::failed(format!("{} failed again", counted(outcome.failed, "record")))
                .hint(format!("`braid {kind} errors {name}` says why.")));
        }
        Ok(())
    }

    fn print_replay(&self, name: &str, count: u64, outcome: Option<Counts>) -> Result<(), Failure> {
        if self.format == Format::Json {
            return Ok(print_json(
                &json!({ "kind": self.kind, "name": name, "failures": count, "replayed": outcome }),
            )?);
        }
        let failures = counted(count, "failure");
        Ok(print_line(&match outcome {
            _ if count == 0 => "No failures wait for a replay.".to_owned(),
            None => format!("Asked the workers to replay {failures}."),
            Some(outcome) => format!("Replayed {failures}: {}.", super::report::counts_text(outcome, "failed again")),
        })?)
    }
}
