//! The flags of `create` and `update`: the options that the console shares, and those that read this machine's files and variables.

use std::path::PathBuf;

use braid_admin::options::destination::{http, remote_stream};
use braid_admin::options::{DeliveryOptions, Reset};
use braid_client::Client;
use braid_pipeline::Delivery;

use crate::commands::resource::edit::{Settings, with_default_user};
use crate::commands::resource::remote::RemoteFlags;
use crate::commands::resource::secrets::{SigningSecret, Source};
use crate::commands::resource::{copy, snapshot};
use crate::commands::worker;
use crate::exit::Failure;
use crate::output::Format;

#[derive(clap::Args)]
pub struct Flags {
    #[command(flatten)]
    options: DeliveryOptions,
    #[command(flatten)]
    secrets: SecretFlags,
    #[command(flatten, next_help_heading = "Another cluster")]
    remote: RemoteFlags,
}

#[derive(clap::Args)]
#[command(next_help_heading = "Secrets")]
struct SecretFlags {
    /// A file with the S3 access key, ID:SECRET
    #[arg(long, value_name = "FILE", conflicts_with = "s3_key_env")]
    s3_key_file: Option<PathBuf>,
    /// The environment variable with that key
    #[arg(long, value_name = "VARIABLE")]
    s3_key_env: Option<String>,
    /// A file with the password for PostgreSQL, or of OpenSearch's --user
    #[arg(long, value_name = "FILE", conflicts_with = "password_env")]
    password_file: Option<PathBuf>,
    /// The environment variable with that password
    #[arg(long, value_name = "VARIABLE")]
    password_env: Option<String>,
    /// A file with the HTTP endpoint's access key, or the catalog's bearer token
    #[arg(long, value_name = "FILE", conflicts_with = "token_env")]
    token_file: Option<PathBuf>,
    /// The environment variable with that key
    #[arg(long, value_name = "VARIABLE")]
    token_env: Option<String>,
    #[command(flatten)]
    signing_secret: SigningSecret,
    /// A file with the catalog's OAuth credentials, CLIENT_ID:SECRET
    #[arg(long, value_name = "FILE", conflicts_with_all = ["oauth_env", "token_file", "token_env"])]
    oauth_file: Option<PathBuf>,
    /// The environment variable with those credentials
    #[arg(long, value_name = "VARIABLE", conflicts_with_all = ["token_file", "token_env"])]
    oauth_env: Option<String>,
}

impl Settings for Flags {
    type Spec = Delivery;

    const RESETS: &'static [(&'static str, Reset<Delivery>)] = DeliveryOptions::RESETS;
    const FLAGS: &'static [(&'static str, &'static str)] = DeliveryOptions::FLAGS;

    fn apply(&self, spec: &mut Delivery) -> Result<(), Failure> {
        self.options.apply(spec)?;
        self.remote.apply(remote_stream(spec).map(|stream| stream.cluster.get_or_insert_default()))?;
        if let Some(http) = http(spec) {
            http.signed |= self.secrets.signing_secret.is_given();
        }
        Ok(())
    }

    async fn resolve(&self, spec: &mut Delivery, client: &Client, is_new: bool) -> Result<(), Failure> {
        if is_new {
            copy::check_source(spec, client).await?;
        }
        Ok(self.options.resolve(spec, client, is_new).await?)
    }

    async fn warn_of_start(spec: &Delivery, start_ms: u64, client: &Client, format: Format) {
        snapshot::warn_if_missed(client, spec, start_ms, format).await;
    }

    fn secrets(&self) -> Vec<Source<'_>> {
        let flags = &self.secrets;
        vec![
            Source { stem: "s3-key", file: &flags.s3_key_file, variable: &flags.s3_key_env },
            Source { stem: "password", file: &flags.password_file, variable: &flags.password_env },
            Source { stem: "token", file: &flags.token_file, variable: &flags.token_env },
            flags.signing_secret.source(),
            self.remote.key.source(),
            Source { stem: "oauth", file: &flags.oauth_file, variable: &flags.oauth_env },
        ]
    }
}

impl Flags {
    /// Adds this machine's default user to a PostgreSQL URL, and checks the jq programs with this machine's worker.
    pub async fn complete(&mut self) -> Result<(), Failure> {
        self.options.to = self.options.to.as_deref().map(with_default_user);
        for (flag, program) in self.options.jq_programs() {
            if let Some(error) = worker::jq_error(program).await {
                return Err(Failure::usage(format!("--{flag}: {error}")));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "flags_tests.rs"]
mod tests;
