//! `source verify`: has the source's worker compare the database with a copy. Only workers have the passwords.

use std::time::Instant;

use braid_admin::resources::State;
use braid_admin::text::counted;
use braid_client::{Resource, ResourceUpdate};
use braid_pipeline::{Delivery, Lsn, Message, Source, SourceState, Spec, Verification, VerifyRequest};
use serde_json::json;

use super::{Admin, POLL, too_new};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::{Format, note, print_json, print_line, print_table, table, waiting};

#[derive(clap::Args)]
pub struct Args {
    /// The source's name
    name: String,
    /// The delivery that keeps the copy [default: the source's only copy in PostgreSQL]
    #[arg(long, value_name = "DELIVERY")]
    copy: Option<String>,
    /// Begin no comparison: show the last one, once it has ended
    #[arg(long, conflicts_with = "copy")]
    last: bool,
}

pub async fn run(Args { name, copy, last }: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let admin = Admin::connect(Source::KIND, endpoints, format).await?;
    let resource = admin.fetch(&name).await?;
    let mut spec = Source::from_bytes(&resource.spec).map_err(too_new)?;
    if spec.reads_kinesis() {
        return Err(Failure::usage("verify applies only to a source that reads PostgreSQL"));
    }
    if !last {
        if resource.paused {
            return Err(paused(&name));
        }
        let delivery = admin.choose_copy(&resource, copy).await?;
        spec.verify = Some(VerifyRequest { version: resource.version, delivery });
        admin.resources.update(&name, ResourceUpdate::new(resource.version, spec.encode_to_vec())).await?;
    }
    let never = || Failure::new(Exit::NotFound, format!("source {name} was never compared with a copy"));
    let request = spec.verify.ok_or_else(never)?;
    let result = waiting(format!("comparing with {}", request.delivery), admin.until_compared(&name, &request)).await?;
    if !result.error.is_empty() {
        return Err(Failure::failed(format!("the comparison has failed: {}", result.error)));
    }
    print(&name, &result, format)?;
    if result.differing_tables == 0 {
        return Ok(());
    }
    let message =
        format!("the copy differs in {} of {}", result.differing_tables, counted(result.tables.into(), "table"));
    Err(Failure::new(Exit::Refused, message)
        .hint(format!("To reload one: braid source resolve {name} --reload --table TABLE")))
}

impl Admin {
    async fn choose_copy(&self, source: &Resource, given: Option<String>) -> Result<String, Failure> {
        let is_copy = |spec: Delivery| spec.copied_source() == Some(&source.name) && spec.iceberg().is_none();
        let mut copies = self.for_kind(Delivery::KIND).resources.list().await?;
        copies.retain(|delivery| Delivery::from_bytes(&delivery.spec).is_ok_and(is_copy));
        let names = Vec::from_iter(copies.into_iter().map(|delivery| delivery.name));
        match (given, &names[..]) {
            (_, []) => {
                let message = format!("source {} has no database copy in PostgreSQL", source.name);
                let hint = format!("To make one: braid source update {} --copy-to postgres://…", source.name);
                Err(Failure::new(Exit::Refused, message).hint(hint))
            }
            (Some(name), _) if names.contains(&name) => Ok(name),
            (None, [only]) => Ok(only.clone()),
            _ => Err(Failure::usage(format!("--copy: choose one of {}", names.join(", ")))),
        }
    }

    /// A comparison takes as long as the tables are large, so only a source that doesn't run has a time limit.
    async fn until_compared(&self, name: &str, request: &VerifyRequest) -> Result<Verification, Failure> {
        let mut last_running = Instant::now();
        loop {
            let resource = self.fetch(name).await?;
            let stored =
                SourceState::decode(&resource.state).unwrap_or_default().base.and_then(|base| base.verification);
            if let Some(result) = stored.filter(|result| result.version >= request.version) {
                if result.delivery != request.delivery {
                    return Err(Failure::failed(format!(
                        "a comparison with {} has replaced this one",
                        result.delivery
                    )));
                }
                return Ok(*result);
            }
            match State::new(&resource) {
                State::Running => last_running = Instant::now(),
                State::Paused | State::Pausing => return Err(paused(name)),
                state if last_running.elapsed() >= self.timeout() => {
                    let message = format!("the comparison has not ended, and source {name} is not running ({state})");
                    let hint = format!("To keep waiting: braid source verify {name} --last");
                    return Err(Failure::new(Exit::Unknown, message).hint(hint));
                }
                _ => {}
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

fn paused(name: &str) -> Failure {
    Failure::new(Exit::Refused, format!("source {name} is paused")).hint(format!("First: braid source resume {name}"))
}

fn print(name: &str, result: &Verification, format: Format) -> Result<(), Failure> {
    let lsn = Lsn(result.lsn).to_string();
    if format == Format::Json {
        return Ok(print_json(&json!({
            "source": name,
            "delivery": result.delivery,
            "lsn": lsn,
            "equal": result.differing_tables == 0,
            "tables": result.tables,
            "rows": result.rows,
            "differing_tables": result.differing_tables,
            "differences": result.differences,
            "has_more": result.has_more,
        }))?);
    }
    let tables = counted(result.tables.into(), "table");
    let rows = counted(result.rows, "row");
    if result.differing_tables == 0 {
        return Ok(print_line(&format!("Copy {} equals source {name} at {lsn}: {tables}, {rows}.", result.delivery))?);
    }
    let mut differences = table(&["table", "key", "difference"]);
    for difference in &result.differences {
        differences.add_row([&difference.table, &difference.key, &difference.reason]);
    }
    print_table(&differences)?;
    let more = if result.has_more { " Only the first differences are shown." } else { "" };
    note(format, &format!("Compared {tables} and {rows} at {lsn}.{more}"));
    Ok(())
}
