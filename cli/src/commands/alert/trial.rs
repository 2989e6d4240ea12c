//! `braid alert test`: has this machine's `braid-worker` run an alert on stored records, and prints what it finds.

use std::collections::BTreeSet;
use std::process::Stdio;

use braid_admin::text::counted;
use braid_admin::{drafts, options};
use braid_client::Client;
use braid_pipeline::alert::KEYS_MAX;
use braid_pipeline::trial::AlertEvent;
use braid_pipeline::{Alert, Message, Spec, Transition};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use super::flags::{Condition, Flags};
use crate::commands::get::Start;
use crate::commands::resource::edit::{self, Settings};
use crate::commands::worker;
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::terminal::escaped;
use crate::output::{Format, note, print_result, print_warning};
use crate::units::time::Moment;

/// Show what an alert would have reported on the stored records
///
/// It writes and sends nothing. Name an alert, and change its settings with flags if you like; or give all settings.
///
/// Examples:
///   braid alert test --stream sensors --by device --when 'temp > 30' --for 1m
///   braid alert test hot --for 5m --from 24h
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// An existing alert
    #[arg(required_unless_present = "stream")]
    name: Option<String>,
    /// The stream to read
    #[arg(long)]
    stream: Option<String>,
    /// The fields of a key
    #[arg(long, value_name = "FIELD", value_delimiter = ',')]
    by: Option<Vec<String>>,
    /// Begin here: trim-horizon (the oldest record) or a time, such as 2026-01-31 or 2h
    #[arg(long, alias = "since", value_name = "POSITION", value_parser = Start::parse, default_value = "trim-horizon")]
    from: Start,
    /// End at this time [default: now]
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    until: Option<Moment>,
    #[command(flatten)]
    condition: Condition,
}

#[derive(Default)]
struct Tally {
    fired: u64,
    firing: BTreeSet<String>,
}

pub async fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let spec = spec(&args, &endpoints.connect().await?).await?;
    let mut command = std::process::Command::new(worker::program()?);
    command.arg("test-alert").arg(format!("--alert={}", args.name.as_deref().unwrap_or("test")));
    command.args(args.until.map(|until| format!("--until-ms={}", until.unix_ms())));
    worker::name_cluster(&mut command, endpoints);
    let mut command = tokio::process::Command::from(command);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let broken = |error: std::io::Error| Failure::failed(format!("can't run braid-worker: {error}"));
    let mut child = command.spawn().map_err(broken)?;
    child.stdin.take().expect("it is piped").write_all(&spec.encode_to_vec()).await.map_err(broken)?;
    let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    let mut tally = Tally::default();
    while let Some(line) = lines.next_line().await.map_err(broken)? {
        let event = serde_json::from_str(&line).map_err(|error| Failure::failed(format!("braid-worker: {error}")))?;
        tally.print(event, format)?;
    }
    let output = child.wait_with_output().await.map_err(broken)?;
    if !output.status.success() {
        return Err(Failure::failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    Ok(())
}

async fn spec(args: &Args, client: &Client) -> Result<Alert, Failure> {
    let mut spec = match &args.name {
        Some(name) => {
            let resource = client.resources(Alert::KIND).describe(name).await?;
            Alert::from_bytes(&resource.spec).map_err(braid_admin::Error::from)?.without_notifications()
        }
        None => Alert::default(),
    };
    options::set(&mut spec.stream, &args.stream);
    options::set(&mut spec.by, &args.by);
    // It is not written, but a spec needs one.
    spec.output_stream = if spec.stream == "a" { "b" } else { "a" }.to_owned();
    spec.start_ms = edit::start_ms(args.from)?;
    args.condition.apply(&mut spec);
    options::check(&spec, Flags::FLAGS)?;
    drafts::type_alert(client, &mut spec, args.condition.schema_version, args.stream.is_some()).await?;
    drafts::try_alert(client, &mut spec).await?;
    Ok(spec)
}

impl Tally {
    fn print(&mut self, event: AlertEvent, format: Format) -> Result<(), Failure> {
        match event {
            AlertEvent::Transition(transition) => {
                if transition.is_firing() {
                    self.fired += 1;
                    self.firing.insert(transition.key_text());
                } else {
                    self.firing.remove(&transition.key_text());
                }
                let time = Transition::time_text(transition.time);
                let state = transition.state.name();
                let line = format!("{time}  {state:8}  {}  {}", transition.key_words(), transition.value_words());
                print_result(format, &escaped(line.trim_end()), json!(transition))?;
            }
            AlertEvent::End { records, failed, first_failure, untracked, mut warnings } => {
                warnings.extend(
                    first_failure
                        .map(|reason| format!("{} failed, the first because {reason}", counted(failed, "record"))),
                );
                if untracked > 0 {
                    warnings.push(format!("{} came with more than {KEYS_MAX} keys", counted(untracked, "record")));
                }
                warnings.iter().for_each(|warning| print_warning(&escaped(warning), format));
                let records = counted(records, "record");
                let fired = counted(self.fired, "time");
                let firing = counted(self.firing.len() as u64, "key");
                note(format, &format!("On {records}, it would have fired {fired}. {firing} would fire at the end."));
            }
        }
        Ok(())
    }
}
