//! `braid trigger`: the flags that make a trigger's spec.

use std::path::PathBuf;

use braid_admin::options::{Reset, clear, set};
use braid_admin::units::parse_ms;
use braid_pipeline::{Handler, Spec, Trigger};

use super::get::Start;
use super::resource::edit::{self, Creation, Settings};
use super::resource::secrets::{SigningSecret, Source};
use super::resource::{self, Verb};
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::Format;

/// Run a Lambda handler or call a webhook for a stream's records
#[derive(clap::Subcommand)]
pub enum Command {
    /// Create a trigger, and say whether a worker runs it
    ///
    /// The handler gets Lambda's Kinesis event: each record at least once, in the order of its partition key.
    ///
    /// Examples:
    ///   braid trigger create alerts --stream clicks --function notify \
    ///     --filter '{"temp":[{"numeric":[">",30]}]}'
    ///   braid trigger create hook --stream clicks --retries 5 --bisect \
    ///     --webhook "$URL" --token-file token
    #[command(verbatim_doc_comment)]
    Create {
        #[command(flatten)]
        creation: Creation,
        /// Begin here: trim-horizon (the oldest record), latest (now) or a time, such as 2026-01-31 or 2h
        #[arg(long, alias = "since", value_name = "POSITION", value_parser = Start::parse, default_value = "latest")]
        from: Start,
        /// An existing stream for failed records [default: a new one, deleted with the trigger]
        #[arg(long, value_name = "STREAM")]
        dead_letter_stream: Option<String>,
        /// Unpack the KPL's aggregates
        #[arg(long)]
        deaggregate: bool,
        #[command(flatten)]
        flags: Box<Flags>,
    },
    /// Change the given settings of a trigger
    ///
    /// Example:
    ///   braid trigger update alerts --batch-size 500 --unset filter
    #[command(verbatim_doc_comment)]
    Update(edit::Update<Flags>),
    #[command(flatten)]
    Shared(Verb),
}

#[derive(clap::Args)]
pub struct Flags {
    /// Invoke this function of the workers' configuration
    #[arg(long, value_name = "NAME", conflicts_with = "webhook")]
    function: Option<String>,
    /// POST each event to this URL
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
    /// A file with the webhook's bearer token
    #[arg(long, value_name = "FILE", conflicts_with = "token_env")]
    token_file: Option<PathBuf>,
    /// The environment variable with that token
    #[arg(long, value_name = "VARIABLE")]
    token_env: Option<String>,
    #[command(flatten)]
    signing_secret: SigningSecret,
    /// Pass only records that match a Lambda filter pattern; repeat it for alternatives. Replaces earlier filters
    #[arg(long, value_name = "PATTERN")]
    filter: Option<Vec<String>>,
    /// The most records in one event [default: 100]
    #[arg(long, value_name = "RECORDS")]
    batch_size: Option<u32>,
    /// How long a batch may wait to fill [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    window: Option<u64>,
    /// Concurrent invocations for each shard; a key's records stay in order [default: 1]
    #[arg(long, value_name = "N")]
    parallelism: Option<u32>,
    /// The time limit of one invocation [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    function_timeout: Option<u64>,
    /// After N retries, records go to the dead-letter stream [default: no limit]
    #[arg(long, value_name = "N")]
    retries: Option<u32>,
    /// Older records go to the dead-letter stream [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    max_age: Option<u64>,
    /// Halve a batch that fails, to isolate the bad record
    #[arg(long)]
    bisect: bool,
    /// Don't read batchItemFailures in the handler's response
    #[arg(long)]
    ignore_item_failures: bool,
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    match command {
        Command::Create { creation, from, dead_letter_stream, deaggregate, flags } => {
            let spec = Trigger {
                stream: creation.stream.clone(),
                start_ms: edit::start_ms(from)?,
                dead_letter_stream: dead_letter_stream.unwrap_or_default(),
                deaggregate,
                ..Default::default()
            };
            edit::create(creation, spec, &*flags, endpoints, format).await
        }
        Command::Update(update) => edit::update(update, endpoints, format).await,
        Command::Shared(verb) => resource::run(Trigger::KIND, verb, endpoints, format).await,
    }
}

impl Settings for Flags {
    type Spec = Trigger;

    const RESETS: &'static [(&'static str, Reset<Trigger>)] = &[
        ("token", |spec| matches!(spec.handler, Some(Handler::Webhook(_)))),
        ("signing-secret", |spec| std::mem::take(&mut spec.signed)),
        ("filter", |spec| clear(&mut spec.filters)),
        ("batch-size", |spec| clear(&mut spec.batch_size)),
        ("window", |spec| clear(&mut spec.window_ms)),
        ("parallelism", |spec| clear(&mut spec.parallelism)),
        ("function-timeout", |spec| clear(&mut spec.timeout_ms)),
        ("retries", |spec| clear(&mut spec.retries)),
        ("max-age", |spec| clear(&mut spec.max_age_ms)),
        ("bisect", |spec| clear(&mut spec.bisect)),
        ("ignore-item-failures", |spec| clear(&mut spec.ignore_item_failures)),
    ];

    const FLAGS: &'static [(&'static str, &'static str)] = &[
        ("handler", "function or --webhook"),
        ("filters", "filter"),
        ("window_ms", "window"),
        ("max_age_ms", "max-age"),
        ("timeout_ms", "function-timeout"),
    ];

    fn apply(&self, spec: &mut Trigger) -> Result<(), Failure> {
        set(&mut spec.handler, &self.function.clone().map(Handler::Function));
        set(&mut spec.handler, &self.webhook.clone().map(Handler::Webhook));
        let has_signing_secret = self.signing_secret.is_given();
        spec.signed = matches!(spec.handler, Some(Handler::Webhook(_))) && (spec.signed || has_signing_secret);
        set(&mut spec.filters, &self.filter);
        set(&mut spec.batch_size, &self.batch_size);
        set(&mut spec.window_ms, &self.window);
        set(&mut spec.parallelism, &self.parallelism);
        set(&mut spec.timeout_ms, &self.function_timeout);
        set(&mut spec.retries, &self.retries);
        set(&mut spec.max_age_ms, &self.max_age);
        spec.bisect |= self.bisect;
        spec.ignore_item_failures |= self.ignore_item_failures;
        Ok(())
    }

    fn secrets(&self) -> Vec<Source<'_>> {
        vec![Source { stem: "token", file: &self.token_file, variable: &self.token_env }, self.signing_secret.source()]
    }
}
