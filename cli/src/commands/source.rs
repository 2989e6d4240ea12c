//! `braid source`: the flags that make a source's spec.

use std::path::PathBuf;

use braid_admin::options::{Reset, clear, set};
use braid_client::{Client, LimitSettings, Reason, StreamMode, StreamSettings};
use braid_pipeline::{ColumnName, Source, Spec, TablePattern};
use braid_stream::limits::{RECORD_BYTES_CEILING, SHARDS_ON_DEMAND};

use super::resource::copy::{self, CopyFlags};
use super::resource::edit::{self, Creation, Settings, with_default_user};
use super::resource::remote::RemoteKey;
use super::resource::{self, Verb, resolve, secrets, verify};
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::{Format, note};
use crate::units::size::parse_bytes;

/// Copy the rows and changes of PostgreSQL tables to a stream, or the records of a Kinesis stream
#[derive(clap::Subcommand)]
pub enum Command {
    /// Create a source, and say whether a worker runs it
    ///
    /// The worker checks the server's settings, the user's rights and the tables, and says what to fix. The stream gets
    /// each row, and then each change once, in Debezium's envelope. A missing stream is created.
    ///
    /// Examples:
    ///   braid source create shop --from postgres://braid@db.example/shop \
    ///     --table public.orders --stream orders --password-env PGPASSWORD
    ///   braid source create shop --from postgres://braid@db.example/shop \
    ///     --table 'public.*' --stream shop --copy-to postgres://braid@dw.example/dw
    ///   braid source create aws --stream orders --remote-key-file aws.key \
    ///     --from kinesis+https://HOST/orders
    #[command(verbatim_doc_comment, mut_arg("stream", |stream| stream.help("The stream to write")))]
    #[command(mut_arg("from", |from| from.required(true)))]
    #[command(mut_arg("remove_table", |flag| flag.hide(true)))]
    #[command(override_usage = "braid source create [OPTIONS] --stream <S> --from <URL> NAME")]
    Create {
        #[command(flatten)]
        creation: Creation,
        /// An existing publication of the tables, for a user who doesn't own them [default: the worker creates one]
        #[arg(long, value_name = "NAME")]
        publication: Option<String>,
        #[command(flatten)]
        flags: Box<Flags>,
    },
    /// Change the given settings of a source
    ///
    /// Example:
    ///   braid source update shop --table public.customers
    #[command(verbatim_doc_comment)]
    Update(edit::Update<Flags>),
    /// Take a new snapshot, or go on after changes were lost
    #[command(override_usage = "braid source resolve <--reload [--table <T>]|--accept-loss> <NAME>")]
    Resolve(resolve::SourceArgs),
    /// Compare the database with its copy in PostgreSQL, and name the keys that differ
    ///
    /// Both are read as of one position in the WAL, while writes go on. Exit code 4 if they differ.
    Verify(verify::Args),
    #[command(flatten)]
    Shared(Verb),
}

#[derive(clap::Args)]
pub struct Flags {
    /// The database, postgres://USER@HOST/DATABASE, or the Kinesis stream, kinesis+https://HOST/STREAM
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Add a table, as SQL spells it, or all that match a pattern such as 'public.*'; repeat it for several
    #[arg(long, value_name = "SCHEMA.TABLE", value_parser = parse_table)]
    table: Vec<String>,
    /// Stop reading a table
    #[arg(long, value_name = "SCHEMA.TABLE", value_parser = parse_table)]
    remove_table: Vec<String>,
    /// Leave out a table, or all that match a pattern; repeat it for several
    #[arg(long, value_name = "SCHEMA.TABLE", value_parser = parse_table)]
    exclude_table: Vec<String>,
    /// Keep a column out of the stream, also after it is renamed; repeat it for several
    #[arg(long, value_name = "SCHEMA.TABLE.COLUMN", value_parser = parse_column)]
    exclude_column: Vec<String>,
    /// Follow the tables through migrations, as a database copy needs; patterns, exclusions and --copy-to turn this on
    #[arg(long)]
    track: bool,
    /// Like --track, and also send the large values that an update has left unchanged, as a copy in Iceberg needs; an update reloads
    #[arg(long)]
    whole_rows: bool,
    /// Read only changes, not the rows that a table has when it is added
    #[arg(long)]
    no_snapshot: bool,
    /// Make `braid doctor` warn when the slot holds this much WAL [default: 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    warn_wal: Option<u64>,
    /// A file with the user's password
    #[arg(long, value_name = "FILE", conflicts_with = "password_env")]
    password_file: Option<PathBuf>,
    /// The environment variable with that password
    #[arg(long, value_name = "VARIABLE")]
    password_env: Option<String>,
    #[command(flatten)]
    remote_key: RemoteKey,
    #[command(flatten)]
    pub copy: CopyFlags,
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    match command {
        Command::Create { creation, publication, flags } => {
            let spec = Source {
                stream: creation.stream.clone(),
                publication: publication.unwrap_or_default(),
                ..Source::default()
            };
            let reads_kinesis = flags.from.as_ref().is_some_and(|url| url.starts_with("kinesis"));
            if flags.table.is_empty() && !reads_kinesis {
                return Err(Failure::usage("a source that reads PostgreSQL needs --table <SCHEMA.TABLE>"));
            }
            if flags.copy.copy_to.is_some() {
                return copy::create(creation, spec, &flags, endpoints, format).await;
            }
            edit::create(creation, spec, &*flags, endpoints, format).await
        }
        Command::Update(update) if update.settings.copy.copy_to.is_some() => {
            copy::update(update, endpoints, format).await
        }
        Command::Update(update) => edit::update(update, endpoints, format).await,
        Command::Resolve(args) => resolve::run_for_source(args, endpoints, format).await,
        Command::Verify(args) => verify::run(args, endpoints, format).await,
        Command::Shared(verb) => resource::run(Source::KIND, verb, endpoints, format).await,
    }
}

impl Settings for Flags {
    type Spec = Source;

    const RESETS: &'static [(&'static str, Reset<Source>)] = &[
        ("no-snapshot", |spec| clear(&mut spec.no_snapshot)),
        ("warn-wal", |spec| clear(&mut spec.warn_wal_bytes)),
        ("password", |_| true),
        ("exclude-table", |spec| clear(&mut spec.excluded_tables)),
        ("exclude-column", |spec| clear(&mut spec.excluded_columns)),
    ];
    const FLAGS: &'static [(&'static str, &'static str)] = &[
        ("url", "from"),
        ("tables", "table"),
        ("warn_wal_bytes", "warn-wal"),
        ("tracking", "track"),
        ("excluded_tables", "exclude-table"),
        ("excluded_columns", "exclude-column"),
    ];

    fn apply(&self, spec: &mut Source) -> Result<(), Failure> {
        set(&mut spec.url, &self.from.as_deref().map(with_default_user));
        set(&mut spec.warn_wal_bytes, &self.warn_wal);
        spec.no_snapshot |= self.no_snapshot;
        for table in &self.remove_table {
            let index = spec.tables.iter().position(|known| known == table);
            let unknown = || {
                Failure::usage(format!("--remove-table: the source does not read {table} by that name"))
                    .hint("For a table that a pattern matches, use --exclude-table.")
            };
            spec.tables.remove(index.ok_or_else(unknown)?);
        }
        // Naming a table takes its exclusion back.
        spec.excluded_tables.retain(|excluded| !self.table.contains(excluded));
        add(&mut spec.tables, &self.table);
        add(&mut spec.excluded_tables, &self.exclude_table);
        add(&mut spec.excluded_columns, &self.exclude_column);
        if self.track || self.whole_rows {
            spec.tracking.get_or_insert_default().whole_rows |= self.whole_rows;
        }
        Ok(())
    }

    /// The stream's earlier records lack what the new tracking promises.
    fn complete_update(spec: &mut Source, old: &Source, version: u64) {
        let has_whole_rows = |source: &Source| source.tracking.is_some_and(|tracking| tracking.whole_rows);
        if has_whole_rows(spec) && !has_whole_rows(old) && !spec.no_snapshot {
            resolve::request_reload(spec, version);
        }
    }

    fn secrets(&self) -> Vec<secrets::Source<'_>> {
        let password = secrets::Source { stem: "password", file: &self.password_file, variable: &self.password_env };
        vec![password, self.remote_key.source()]
    }

    async fn prepare(spec: &mut Source, client: &Client, format: Format) -> Result<(), Failure> {
        let stream = client.stream(&spec.stream);
        if stream.describe().await.is_err_and(|error| error.reason() == Some(Reason::StreamNotFound)) {
            let mut limits = LimitSettings::default();
            limits.record_bytes_max = Some(RECORD_BYTES_CEILING);
            let mut settings = StreamSettings::of_limits(limits);
            settings.mode = Some(StreamMode::OnDemand);
            stream.create(SHARDS_ON_DEMAND, settings).await?;
            note(format, &format!("Created stream {}, which grows on demand.", spec.stream));
        }
        Ok(())
    }
}

fn add(entries: &mut Vec<String>, given: &[String]) {
    for entry in given {
        entries.extend((!entries.contains(entry)).then(|| entry.clone()));
    }
}

fn parse_table(text: &str) -> Result<String, String> {
    TablePattern::parse(text).map(|pattern| pattern.to_string()).map_err(|error| error.message)
}

fn parse_column(text: &str) -> Result<String, String> {
    ColumnName::parse(text).map(|name| name.to_string()).map_err(|error| error.message)
}
