//! The `braid` command: its arguments, and which file implements which subcommand.
//!
//! Invariant: the program always ends with an [`exit::Exit`] code. It prints each error once, on
//! stderr, with the next step if we know one. Only results go to stdout, so that output can be piped.
//!
//! Deliberately absent: how records travel. The client and the node own that.

// Nested futures exceed the default in optimized builds first, which the tests would not show.
#![recursion_limit = "256"]
// This tool does not run in the simulator: it may use clocks, files and sockets directly.
#![allow(clippy::disallowed_methods)]

mod commands;
mod connect;
mod exit;
mod help;
mod input;
mod interrupt;
mod output;
mod records;
#[cfg(test)]
mod released_tests;
mod runtime;
mod units;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use commands::{
    access, agent, alert, audit, backup, bench, cluster, completions, console, consumer, dashboard, debug, delivery,
    dev, device, doctor, gateway, generate, get, group, job, kcl, man, members, mirror, node, put, query, reference,
    resource, rule, scale, schema, shard, source, sql, storage, stream, tail, thing, trigger, tunnel, worker,
};
use connect::Endpoints;
use exit::{Exit, Failure};
use interrupt::unless_interrupted;
use output::Format;

/// A node allocates many small, short-lived buffers, and so does RocksDB. docs/reference/performance.md shows what jemalloc
/// saves compared with the system's allocator.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc returns a free extent of these 64 MiB to the kernel at once, and smaller ones over ten seconds. Adjacent freed buffers often
/// merge into more than its default of 8 MiB, and the next batches and reads would fault those pages in again.
#[unsafe(export_name = "malloc_conf")]
static MALLOC_CONF: &[u8; 28] = b"oversize_threshold:67108864\0";

/// Braid: a durable, replicated stream store with the contract of Amazon Kinesis.
#[derive(Parser)]
#[command(name = "braid", version = braid_version::text())]
#[command(after_help = help::exit_codes(), arg_required_else_help = true)]
struct Cli {
    #[command(flatten)]
    endpoints: Endpoints,

    /// Output format: tables for people, JSON for programs
    #[arg(
        short,
        long,
        value_name = "FORMAT",
        value_enum,
        default_value_t = Format::Table,
        help_heading = "Everywhere",
        global = true
    )]
    output: Format,

    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Node(Box<node::Args>),
    Dev(dev::Args),
    Console(console::Args),
    #[command(subcommand)]
    Stream(stream::Command),
    #[command(subcommand)]
    Shard(shard::Command),
    #[command(subcommand)]
    Consumer(consumer::Command),
    #[command(subcommand)]
    Group(group::Command),
    #[command(subcommand)]
    Kcl(kcl::Command),
    Scale(scale::Args),
    Put(put::Args),
    Get(get::Args),
    Tail(tail::Args),
    Sql(sql::Args),
    #[command(subcommand)]
    Schema(schema::Command),
    #[command(subcommand)]
    Reference(reference::Command),
    #[command(subcommand)]
    Dashboard(dashboard::Command),
    Generate(generate::Args),
    Agent(agent::Args),
    #[command(subcommand)]
    Source(source::Command),
    #[command(subcommand)]
    Mirror(mirror::Command),
    #[command(subcommand)]
    Delivery(delivery::Command),
    #[command(subcommand)]
    Trigger(trigger::Command),
    #[command(subcommand)]
    Query(query::Command),
    #[command(subcommand)]
    Alert(alert::Command),
    /// Manage the S3 deliveries that Kinesis' CreateChannel has made
    #[command(subcommand)]
    Channel(resource::Verb),
    Worker(worker::Args),
    #[command(subcommand)]
    Thing(thing::Command),
    #[command(subcommand)]
    Rule(rule::Command),
    #[command(subcommand)]
    Job(job::Command),
    Gateway(gateway::Args),
    #[command(subcommand)]
    Tunnel(tunnel::Command),
    Device(device::Args),
    #[command(subcommand)]
    Access(access::Command),
    #[command(subcommand)]
    Audit(audit::Command),
    #[command(subcommand)]
    Cluster(cluster::Command),
    Doctor(doctor::Args),
    #[command(subcommand)]
    Debug(debug::Command),
    SafeToStop(members::SafeToStop),
    #[command(subcommand)]
    Backup(backup::Command),
    Restore(Box<backup::Restore>),
    #[command(subcommand)]
    Storage(storage::Command),
    Bench(bench::Args),
    Completions(completions::Args),
    Man(man::Args),
}

/// Tasks end at their next await; only a stuck task takes longer.
const TASKS_END_WITHIN: std::time::Duration = std::time::Duration::from_secs(5);

fn main() -> std::process::ExitCode {
    completions::answer(Cli::command);
    let cli = match parse() {
        Ok(cli) => cli,
        Err(failure) => return failure.report(Format::Json),
    };
    let format = cli.output;
    let runtime = match runtime::start(matches!(&cli.command, Command::Node(args) if args.command.is_none())) {
        Ok(runtime) => runtime,
        Err(failure) => return failure.report(format),
    };
    let done = runtime.block_on(async {
        match cli.command.heeds_interrupts() {
            true => run(cli).await,
            false => unless_interrupted(run(cli)).await,
        }
    });
    // Drop everything that the tasks hold before the process ends: RocksDB aborts if its threads
    // still run at that time. (The thread that waits for standard input does not belong to the
    // runtime, and is left behind.)
    runtime.shutdown_timeout(TASKS_END_WITHIN);
    match done {
        Ok(()) => Exit::Ok.into(),
        Err(failure) => failure.report(format),
    }
}

/// The arguments. Prints help and mistakes as text and ends the process, unless a mistake has to be told as JSON.
fn parse() -> Result<Cli, Failure> {
    let matches = help::lay_out(Cli::command(), None).try_get_matches();
    let cli = matches.and_then(|it| Cli::from_arg_matches(&it).map_err(|e| e.format(&mut Cli::command())));
    let error = match cli {
        Ok(cli) => return Ok(cli),
        Err(error) => error,
    };
    let arguments: Vec<String> = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()).collect();
    let json = arguments.iter().any(|it| it == "-ojson" || it == "-o=json" || it == "--output=json")
        || arguments.windows(2).any(|it| (it[0] == "-o" || it[0] == "--output") && it[1] == "json");
    // clap repeats a wrong argument as it is.
    if !json && error.use_stderr() && arguments.iter().any(|argument| argument.contains(output::terminal::is_unsafe)) {
        output::print_stderr(error.render().to_string().trim_end());
        std::process::exit(error.exit_code());
    }
    if !json || !error.use_stderr() {
        error.exit();
    }
    let text = error.render().to_string();
    Err(Failure::usage(text.trim().trim_start_matches("error: ").to_string()))
}

impl Command {
    /// Whether the command itself decides what Ctrl-C does, because it has something to finish or to clean up.
    fn heeds_interrupts(&self) -> bool {
        match self {
            Command::Node(args) => args.command.is_none(),
            Command::Agent(args) => args.command.is_none(),
            Command::Tail(args) => args.is_member(),
            Command::Sql(_) | Command::Tunnel(tunnel::Command::Open(_)) => true,
            Command::Dev(_) | Command::Console(_) | Command::Put(_) | Command::Generate(_) | Command::Bench(_) => true,
            _ => false,
        }
    }
}

async fn run(cli: Cli) -> Result<(), Failure> {
    let Cli { endpoints, output, command } = cli;
    match command {
        Command::Node(args) => match args.command {
            Some(command) => members::run(command, &endpoints, output).await,
            None => node::run(*args, output).await,
        },
        Command::Dev(args) => dev::run(args, &endpoints, output).await,
        Command::Console(args) => console::run(args, &endpoints, output).await,
        Command::Stream(command) => stream::run(command, &endpoints, output).await,
        Command::Shard(command) => shard::run(command, &endpoints, output).await,
        Command::Consumer(command) => consumer::run(command, &endpoints, output).await,
        Command::Kcl(command) => kcl::run(command, &endpoints, output).await,
        Command::Group(command) => group::run(command, &endpoints, output).await,
        Command::Scale(args) => scale::run(args, &endpoints, output).await,
        Command::Put(args) => put::run(args, &endpoints, output).await,
        Command::Get(args) => get::run(args, &endpoints, output).await,
        Command::Tail(args) => tail::run(args, &endpoints, output).await,
        Command::Sql(args) => sql::run(args, &endpoints, output).await,
        Command::Schema(command) => schema::run(command, &endpoints, output).await,
        Command::Reference(command) => reference::run(command, &endpoints, output).await,
        Command::Dashboard(command) => dashboard::run(command, &endpoints, output).await,
        Command::Generate(args) => generate::run(args, &endpoints, output).await,
        Command::Agent(args) => agent::run(args, &endpoints, output).await,
        Command::Delivery(command) => delivery::run(command, &endpoints, output).await,
        Command::Mirror(command) => mirror::run(command, &endpoints, output).await,
        Command::Source(command) => source::run(command, &endpoints, output).await,
        Command::Trigger(command) => trigger::run(command, &endpoints, output).await,
        Command::Alert(command) => alert::run(command, &endpoints, output).await,
        Command::Query(command) => query::run(command, &endpoints, output).await,
        Command::Channel(verb) => resource::run("channel", verb, &endpoints, output).await,
        Command::Worker(args) => worker::run(args, &endpoints, output),
        Command::Thing(command) => thing::run(command, &endpoints, output).await,
        Command::Rule(command) => rule::run(command, &endpoints, output).await,
        Command::Job(command) => job::run(command, &endpoints, output).await,
        Command::Gateway(args) => gateway::run(args, &endpoints, output),
        Command::Tunnel(command) => tunnel::run(command, &endpoints, output).await,
        Command::Device(args) => device::run(args, &endpoints, output),
        Command::Access(command) => access::run(command, &endpoints, output).await,
        Command::Audit(command) => audit::run(command, &endpoints, output).await,
        Command::Cluster(command) => cluster::run(command, &endpoints, output).await,
        Command::Debug(command) => debug::run(command, &endpoints, output).await,
        Command::Doctor(args) => doctor::run(args, &endpoints, output).await,
        Command::SafeToStop(args) => members::safe_to_stop(args, &endpoints, output).await,
        Command::Backup(command) => backup::run(command, &endpoints, output).await,
        Command::Restore(args) => backup::run_restore(*args, output).await,
        Command::Storage(command) => storage::run(command, &endpoints, output).await,
        Command::Bench(args) => bench::run(args, &endpoints, output).await,
        Command::Completions(args) => completions::run(&args),
        Command::Man(args) => man::run::<Cli>(&args),
    }
}

#[cfg(test)]
mod tests {
    use braid_node::config::NodeConfig;

    use super::*;
    use crate::exit::EXIT_CODES;

    #[test]
    fn the_arguments_fit_together() {
        Cli::command().debug_assert();
    }

    /// Calls `look` with every command, and with its name as users type it.
    fn all(command: &mut clap::Command, name: &str, look: &mut impl FnMut(&str, &mut clap::Command)) {
        let name = format!("{name}{}", command.get_name());
        look(&name, command);
        for sub in command.get_subcommands_mut() {
            all(sub, &format!("{name} "), look);
        }
    }

    #[test]
    fn help_fits_into_80_columns() {
        let mut command = help::lay_out(Cli::command(), Some(80));
        command.build();
        all(&mut command, "", &mut |name, command| {
            // Examples are not wrapped by hand: a longer line would be broken where nobody can copy it.
            let texts = [command.get_long_about(), command.get_after_help()].into_iter().flatten();
            for line in texts.flat_map(|it| it.to_string().lines().map(str::to_string).collect::<Vec<_>>()) {
                assert!(
                    !line.starts_with(' ') || line.chars().count() <= 80,
                    "{name}: an example is too long:\n{line}"
                );
            }
            for line in command.render_long_help().to_string().lines() {
                assert!(line.chars().count() <= 80, "{name} --help has a line of {}:\n{line}", line.chars().count());
            }
        });
    }

    /// A node ended with "key_file is not a setting" in a shell that was set up for its cluster's clients.
    #[test]
    fn a_node_starts_where_the_clients_variables_are_set() {
        let mut command = Cli::command();
        command.build();
        let mut names = vec!["BRAID_KEY".to_string()];
        all(&mut command, "", &mut |_, command| {
            let variables = command.get_arguments().filter_map(|it| it.get_env());
            names.extend(variables.map(|it| it.to_string_lossy().into_owned()));
        });
        let variables = names.iter().map(|name| (name.clone(), "x".to_string()));
        let error = NodeConfig::from_sources(None, variables, []).unwrap_err().to_string();
        assert!(error.contains("node_id") && !error.contains("not a setting"), "{error}");
    }

    #[test]
    fn the_table_of_exit_codes_is_the_documented_one() {
        let page = include_str!("../../docs/reference/cli.md");
        for (exit, text) in EXIT_CODES {
            let row = format!("| {} | {text} |", *exit as u8);
            assert!(page.lines().any(|line| line == row), "docs/reference/cli.md lacks this line:\n{row}");
        }
        let rows = page.lines().filter(|line| {
            let first = line.split('|').nth(1).unwrap_or_default().trim();
            first.parse::<u8>().is_ok()
        });
        assert_eq!(rows.count(), EXIT_CODES.len());
    }
}
