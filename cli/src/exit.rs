//! Exit codes, and the error type that carries them.
//!
//! Invariant: an exit code says what is known about the *effect*. 4 and 6 promise that nothing was
//! done; 5 promises nothing. An error is printed once, on stderr: as text, or as JSON with `-o json`.

use std::fmt;
use std::io;
use std::process::ExitCode;

use braid_admin::options::OptionsError;
use braid_client::{Error, ErrorKind, Reason};
use serde_json::{Value, json};

use crate::output::terminal;
use crate::output::{Format, print_stderr};

/// Scripts rely on them. [`EXIT_CODES`] explains them.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Exit {
    Ok = 0,
    Failed = 1,
    Usage = 2,
    NotFound = 3,
    Refused = 4,
    Unknown = 5,
    Unreachable = 6,
    Restart = 7,
    Unfit = 8,
    Unhealthy = 10,
    Interrupted = 130,
}

/// What each exit code means: shown by `braid --help`, and by the table in docs/reference/cli.md (a test compares them).
pub const EXIT_CODES: &[(Exit, &str)] = &[
    (Exit::Ok, "done"),
    (Exit::Failed, "failed"),
    (Exit::Usage, "wrong usage, or the cluster refused an argument as malformed"),
    (Exit::NotFound, "not found: no such stream, shard, consumer, user, node or other resource"),
    (Exit::Refused, "refused or throttled: certainly not done; or the answer is no"),
    (Exit::Unknown, "unknown outcome: it may or may not have been done"),
    (Exit::Unreachable, "unreachable: no node served the request; nothing was done"),
    (Exit::Restart, "from `braid node`: start it again to heal one of its replicas"),
    (Exit::Unfit, "from `braid node`: it must not run as it is; an operator must intervene"),
    (Exit::Unhealthy, "from `braid cluster health`: the cluster is not healthy"),
    (Exit::Interrupted, "interrupted by Ctrl-C"),
];

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

/// Why a subcommand failed.
#[derive(Debug)]
pub struct Failure {
    pub exit: Exit,
    /// Why a node refused, if one did.
    pub reason: Option<Reason>,
    /// What happened. Empty if it was printed before, or if nobody reads it.
    message: String,
    /// What to do about it.
    hint: Option<String>,
}

impl Failure {
    pub fn new(exit: Exit, message: impl Into<String>) -> Failure {
        Failure { exit, reason: None, message: message.into(), hint: None }
    }

    pub fn failed(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Failed, message)
    }

    pub fn usage(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Usage, message)
    }

    /// Adds what else went wrong; the exit code stays.
    pub fn and(self, other: &Failure) -> Failure {
        Failure { message: format!("{}\n{}", self.message, other.message), ..self }
    }

    pub fn prefixed(self, prefix: &str) -> Failure {
        Failure { message: format!("{prefix}{}", self.message), ..self }
    }

    pub fn hint(self, hint: impl Into<String>) -> Failure {
        Failure { hint: Some(hint.into()), ..self }
    }

    /// Prints the failure, and returns the process's exit code.
    pub fn report(self, format: Format) -> ExitCode {
        match format {
            _ if self.message.is_empty() => {}
            Format::Table => print_stderr(&format!("braid: {self}")),
            Format::Json => eprintln!("{}", terminal::json(&self.to_json())),
        }
        self.exit.into()
    }

    fn to_json(&self) -> Value {
        json!({ "error": { "exit_code": self.exit as u8, "message": self.message, "hint": self.hint } })
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message.replace('\n', "\n  "))?;
        match &self.hint {
            Some(hint) => write!(f, "\n  {}", hint.replace('\n', "\n  ")),
            None => Ok(()),
        }
    }
}

/// The exit code for an error after which nothing was done.
fn exit_of(error: &Error) -> Exit {
    match error.reason() {
        Some(Reason::Unsupported) => Exit::Usage,
        Some(Reason::Overloaded | Reason::DiskFull) => Exit::Refused,
        _ => match error.kind() {
            ErrorKind::InvalidArgument => Exit::Usage,
            ErrorKind::NotFound => Exit::NotFound,
            ErrorKind::Unavailable | ErrorKind::Unreachable | ErrorKind::TimedOut => Exit::Unreachable,
            ErrorKind::Closed | ErrorKind::Internal => Exit::Failed,
            _ => Exit::Refused,
        },
    }
}

fn hint_for(reason: Reason) -> Option<&'static str> {
    match reason {
        Reason::StreamNotFound => Some("`braid stream list` shows the streams there are."),
        Reason::ShardNotFound => Some("`braid shard list STREAM` shows the shards there are."),
        Reason::StreamExists => Some("Choose another name, or delete the stream first: braid stream delete NAME"),
        Reason::NotTheProducer => Some(
            "`braid stream update STREAM --any-producer` lets everybody write to it, and `--only-producer NAME` another one.",
        ),
        Reason::NotLast => Some("Read what came after the record that you know, and try again after the last one."),
        Reason::Throttled => {
            Some("The rate is used up. Write slower; if it is a shard's, use a stream with more shards.")
        }
        Reason::Unauthenticated => Some("Give a valid access key: --key-file FILE, or BRAID_KEY=ID:SECRET."),
        Reason::ResourceExists => Some("Choose another name, or change it with `update`."),
        Reason::VersionConflict => Some("Somebody changed it at the same time. Repeat the command."),
        Reason::UserNotFound => {
            Some("`braid access user list` shows the users and their keys, and `role list` the roles.")
        }
        Reason::Damaged => Some(
            "A node repairs its log from another replica. `braid storage repair` puts an object back. See docs/operate/operations.md, \"Corrupt data\".",
        ),
        _ => None,
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        if !error.certainly_not_done() {
            return Failure::new(Exit::Unknown, error.to_string()).hint("Look before you try again.");
        }
        let exit = exit_of(&error);
        let hint = match error.reason() {
            Some(reason) => hint_for(reason),
            None if exit == Exit::Unreachable => {
                Some("`braid doctor` says what is wrong with the cluster, and how to fix it.")
            }
            None => None,
        };
        let failure = Failure { reason: error.reason(), ..Failure::new(exit, error.to_string()) };
        match hint {
            Some(hint) => failure.hint(hint),
            None => failure,
        }
    }
}

impl From<braid_admin::Error> for Failure {
    fn from(error: braid_admin::Error) -> Failure {
        use braid_admin::Error as Admin;
        let message = error.to_string();
        match error {
            Admin::Cluster(error) => error.into(),
            Admin::Invalid(_) => Failure::usage(message),
            Admin::NotFound(_) => Failure::new(Exit::NotFound, message),
            Admin::Refused { advice, .. } => Failure { hint: advice, ..Failure::new(Exit::Refused, message) },
            Admin::Unreachable(_) => Failure::new(Exit::Unreachable, message),
            Admin::Unfinished(_) => Failure::new(Exit::Unknown, message)
                .hint("It continues when the workers do. Repeating this command is safe."),
            Admin::TooNew(_) => Failure::failed(message).hint("Use the version of `braid` that the nodes run."),
            _ => Failure::failed(message),
        }
    }
}

impl From<OptionsError> for Failure {
    fn from(error: OptionsError) -> Failure {
        match error {
            OptionsError::Invalid { message, hint } => {
                Failure { hint: hint.map(String::from), ..Failure::usage(message) }
            }
            OptionsError::Failed(error) => error.into(),
        }
    }
}

/// For errors while writing results. A broken pipe is no failure: that is how `| head` ends.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::new(Exit::Ok, ""),
            _ => Failure::failed(error.to_string()),
        }
    }
}
