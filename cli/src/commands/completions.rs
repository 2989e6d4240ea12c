//! Completion for shells: `braid completions` prints a script that makes the shell ask this program.
//!
//! Owns the names of streams as candidates. clap knows everything else.

use std::io;
use std::time::Duration;

use clap::{Command, Parser};
use clap_complete::Shell;
use clap_complete::engine::{ArgValueCandidates, CompletionCandidate};
use clap_complete::env::{CompleteEnv, Shells};

use crate::connect::Endpoints;
use crate::exit::Failure;

/// Print a shell's completion script
///
/// It completes commands, options, and the names of streams in the cluster at
/// BRAID_ENDPOINT.
///
/// Examples:
///   source <(braid completions bash)
///   braid completions zsh > ~/.zfunc/_braid
///   braid completions fish > ~/.config/fish/completions/braid.fish
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The shell
    shell: Shell,
}

/// If this variable is set, a shell asks for completions.
const ASKED: &str = "BRAID_COMPLETE";

/// A user who presses Tab does not wait longer for names.
const PATIENCE: Duration = Duration::from_secs(1);

pub fn run(args: &Args) -> Result<(), Failure> {
    let shells = Shells::builtins();
    let shell = shells.completer(&args.shell.to_string());
    let shell = shell.ok_or_else(|| Failure::usage(format!("there is no completion for {}", args.shell)))?;
    let mut script = Vec::new();
    shell.write_registration(ASKED, "braid", "braid", "braid", &mut script)?;
    io::Write::write_all(&mut io::stdout(), &script)?;
    Ok(())
}

/// If a shell asks for completions, prints them and ends the process.
pub fn answer(command: impl Fn() -> Command) {
    CompleteEnv::with_factory(|| with_names(command())).var(ASKED).complete();
}

/// Adds the names of streams as candidates for every argument that is a stream.
fn with_names(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        let is_stream = arg.get_id() == "stream" || arg.get_value_names().is_some_and(|names| names == ["STREAM"]);
        if is_stream { arg.add(ArgValueCandidates::new(stream_names)) } else { arg }
    });
    command.mut_subcommands(with_names)
}

/// The endpoints as the environment gives them.
#[derive(Parser)]
struct Asker {
    #[command(flatten)]
    endpoints: Endpoints,
}

/// None if no cluster answers in time.
fn stream_names() -> Vec<CompletionCandidate> {
    let Ok(Asker { endpoints }) = Asker::try_parse_from(["braid"]) else { return Vec::new() };
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return Vec::new() };
    let listed = runtime.block_on(async {
        let names = async { Ok::<_, Failure>(endpoints.connect_now().await?.list_streams().await?) };
        tokio::time::timeout(PATIENCE, names).await
    });
    let streams = listed.ok().and_then(Result::ok).unwrap_or_default();
    streams.into_iter().map(|stream| CompletionCandidate::new(stream.name)).collect()
}
