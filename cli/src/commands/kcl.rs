//! `braid kcl`: the workers and checkpoints of a Kinesis Client Library application.

use braid_admin::text::counted;
use braid_tables::CallError;
use braid_tables::kcl::{Application, KclError};
use serde_json::json;

use super::get::Start;
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::{Format, note, print_json, print_table, table};
use crate::units::time::{Moment, utc};

/// See and reset the leases of a Kinesis Client Library application
#[derive(clap::Subcommand)]
pub enum Command {
    /// Show which worker has which shard, and its checkpoint
    Describe(Named),
    /// Move an application to another position
    ///
    /// Use --force if workers own leases, also dead ones. Live workers lose their leases, and get them again.
    ///
    /// Examples:
    ///   braid kcl reset clicks billing --from trim-horizon
    ///   braid kcl reset clicks billing --since 2h --force
    #[command(verbatim_doc_comment)]
    Reset {
        #[command(flatten)]
        named: Named,
        /// Begin here: trim-horizon (the oldest record kept), latest (what arrives from now on) or a time
        #[arg(long, value_name = "POSITION", value_parser = Start::parse, required_unless_present = "since")]
        from: Option<Start>,
        /// Begin with records that arrived at this time or this long ago: 2026-01-31T12:00:00Z, 2h
        #[arg(long, value_name = "TIME", value_parser = Moment::parse_start, conflicts_with = "from")]
        since: Option<Moment>,
        /// Also while workers own leases
        #[arg(long)]
        force: bool,
    },
}

#[derive(clap::Args)]
pub struct Named {
    /// The stream
    stream: String,
    /// The lease table: by default, KCL gives it the application's name
    application: String,
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let (Command::Describe(named) | Command::Reset { named, .. }) = &command;
    let Named { stream, application: name } = named;
    let application = Application::read(&endpoints.connect().await?, stream, name).await?;
    let Command::Reset { from, since, force, .. } = &command else { return describe(&application, format) };
    let to = since.map(Start::Time).or(*from).expect("clap requires one of them").position();
    application.reset(to, *force).await?;
    if format == Format::Json {
        return Ok(print_json(&json!({ "stream": stream, "application": name, "reset": true }))?);
    }
    note(format, &format!("KCL application {name} is reset."));
    Ok(())
}

fn describe(application: &Application, format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        return Ok(print_json(&application.to_json())?);
    }
    note(format, &counted(application.workers().len() as u64, "worker"));
    let mut table = table(&["shard", "worker", "checkpoint"]);
    for lease in &application.leases {
        let checkpoint = match lease.sequence_number() {
            Some(number) => format!("offset {}, arrived {}", number.offset, utc(number.arrival_s * 1_000)),
            None => lease.checkpoint.clone(),
        };
        table.add_row([lease.shard.to_string(), lease.worker().unwrap_or_default().to_owned(), checkpoint]);
    }
    Ok(print_table(&table)?)
}

impl From<KclError> for Failure {
    fn from(error: KclError) -> Failure {
        let exit = match error {
            KclError::Stream(error) => return error.into(),
            KclError::Held(_) => return Failure::new(Exit::Refused, error.to_string()).hint("Add --force."),
            KclError::NoTable(_) => Exit::NotFound,
            KclError::Position => Exit::Usage,
            KclError::Foreign { .. } | KclError::Table(CallError::Refused { .. }) => Exit::Refused,
            KclError::Table(CallError::Unavailable(_)) => Exit::Unreachable,
            KclError::Partial { .. } => Exit::Unknown,
        };
        Failure::new(exit, error.to_string())
    }
}
