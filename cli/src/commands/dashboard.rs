//! `braid dashboard`: the console's dashboards as files.

use std::path::PathBuf;

use braid_pipeline::Dashboard;
use braid_sql::{Access, Limits, Statement};
use serde_json::json;

use super::documents::{self, read_text};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::{Format, print_result};

/// Import and export the console's dashboards
#[derive(clap::Subcommand)]
pub enum Command {
    /// Store a dashboard from a file (docs/use/dashboards.md)
    Import {
        /// Its name
        name: String,
        /// The file; - is standard input
        file: PathBuf,
        /// Replace another one of this name
        #[arg(long)]
        replace: bool,
    },
    /// Print a dashboard's file
    Export {
        /// Its name
        name: String,
    },
    /// List the dashboards
    List,
    /// Delete a dashboard
    Delete {
        /// Its name
        name: String,
    },
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let dashboards = endpoints.connect().await?.dashboards();
    match command {
        Command::Import { name, file, replace } => {
            let parsed = Dashboard::parse(read_text(&file)?.as_bytes());
            let parsed = parsed.map_err(|error| {
                Failure::usage(format!("{} is no valid dashboard in JSON: {error}", file.display()))
            })?;
            check_sql(&parsed).await?;
            let body = parsed.to_json();
            let old = dashboards.get(&name).await?;
            if old.as_ref().is_some_and(|old| old.body != body && !replace) {
                return Err(
                    Failure::new(Exit::Refused, format!("dashboard {name} exists")).hint("--replace replaces it.")
                );
            }
            let version = documents::replace(&dashboards, &name, old, body.into()).await?;
            Ok(print_result(format, &format!("Stored dashboard {name}."), json!({ "name": name, "version": version }))?)
        }
        Command::Export { name } => {
            let found = documents::fetch(&dashboards, "dashboard", &name).await?;
            let dashboard = Dashboard::parse(&found.body).map_err(braid_admin::Error::from)?;
            Ok(print_result(format, &dashboard.to_json(), json!(dashboard))?)
        }
        Command::List => documents::list(&dashboards, "dashboard", format).await,
        Command::Delete { name } => documents::delete(&dashboards, "dashboard", &name, format).await,
    }
}

/// Only the syntax, because the streams may come later. Without DuckDB on this machine, the console shows the errors.
async fn check_sql(dashboard: &Dashboard) -> Result<(), Failure> {
    for chart in &dashboard.charts {
        let limits = Limits { memory_bytes: 64 << 20, spill_bytes: None, time: None, threads: 1 };
        if let Err(error @ braid_sql::Error::Query(_)) = Statement::prepare(&chart.sql, limits, Access::Sandbox).await {
            return Err(Failure::usage(format!("chart {:?}: {error}", chart.title)));
        }
    }
    Ok(())
}
