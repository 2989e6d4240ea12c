//! A function's command, in a clean environment and in a process group that never outlives the worker.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;

use super::output;
use crate::config;

/// Leads the group, and kills it when the worker's end of a pipe closes, which also happens on SIGKILL.
/// `PR_SET_PDEATHSIG` would miss the function's own children.
const WATCHDOG: &str = "trap '' HUP INT TERM; read -r line; kill -s KILL 0";

/// The worker sets the first. The second would make a runtime ask for several events at once.
const RESERVED_VARIABLES: [&str; 2] = ["AWS_LAMBDA_RUNTIME_API", "AWS_LAMBDA_MAX_CONCURRENCY"];

const DEFAULT_VARIABLES: [(&str, &str); 11] = [
    ("PATH", "/usr/local/bin:/usr/bin:/bin"),
    ("LANG", "C.UTF-8"),
    ("TZ", ":UTC"),
    ("AWS_REGION", "us-east-1"),
    ("AWS_DEFAULT_REGION", "us-east-1"),
    ("AWS_LAMBDA_FUNCTION_VERSION", "$LATEST"),
    ("AWS_LAMBDA_INITIALIZATION_TYPE", "on-demand"),
    // Some runtimes don't start without it. Nothing enforces it.
    ("AWS_LAMBDA_FUNCTION_MEMORY_SIZE", "1024"),
    // The machine's cloud credentials are opt-in.
    ("AWS_EC2_METADATA_DISABLED", "true"),
    ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
    ("AWS_CONFIG_FILE", "/dev/null"),
];

/// A daemon that left the group can keep the output open.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(5);

/// Dropping it kills the whole group.
pub struct Process {
    group: Group,
    child: Child,
    output: JoinHandle<Option<String>>,
}

struct Group {
    id: Pid,
    /// Not reaped before the group is killed, so no other process can have its id.
    _watchdog: Child,
}

impl Process {
    pub fn spawn(name: &str, config: &config::Function, api: SocketAddr) -> Result<Process, String> {
        let mut command = command(name, config, api)?;
        let group = Group::new().map_err(|error| format!("can't run /bin/sh: {error}"))?;
        let spawn = || -> io::Result<Process> {
            let (reader, writer) = io::pipe()?;
            let reader = pipe::Receiver::from_owned_fd(reader.into())?;
            command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
            let child = command.process_group(group.id.as_raw_nonzero().get()).kill_on_drop(true).spawn()?;
            let name = name.to_owned();
            let log = move |line: &str| tracing::info!(function = %name, "{line}");
            Ok(Process { group, child, output: tokio::spawn(output::forward(reader, log)) })
        };
        spawn().map_err(|error| format!("can't run {:?}: {error}", config.command[0]))
    }

    pub fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits for the process to end. Cancel-safe.
    pub async fn exit_status(&mut self) -> String {
        self.child.wait().await.map_or_else(|error| error.to_string(), |status| status.to_string())
    }

    /// Kills the group, and returns the last line that it printed.
    pub async fn last_output(self) -> Option<String> {
        drop((self.group, self.child));
        tokio::time::timeout(OUTPUT_TIMEOUT, self.output).await.ok()?.ok()?
    }
}

fn command(name: &str, config: &config::Function, api: SocketAddr) -> Result<Command, String> {
    if let Some(variable) = RESERVED_VARIABLES.iter().find(|variable| config.environment.contains_key(**variable)) {
        return Err(format!("its `environment` must not set {variable}"));
    }
    let directory = Path::new(".").join(&config.directory).canonicalize();
    let directory = directory.map_err(|error| format!("its directory {:?}: {error}", config.directory))?;
    let (program, arguments) = config.command.split_first().ok_or("it has no command")?;
    let mut command = Command::new(if program.contains('/') { directory.join(program) } else { program.into() });
    // Some SDKs read one of these, and some the other.
    let regions = ["AWS_REGION", "AWS_DEFAULT_REGION"];
    let region = regions.iter().find_map(|variable| config.environment.get(*variable));
    command
        .args(arguments)
        .current_dir(&directory)
        .env_clear()
        .envs(DEFAULT_VARIABLES)
        .envs(["PATH", "LANG"].into_iter().filter_map(|variable| Some((variable, std::env::var_os(variable)?))))
        .envs(regions.into_iter().filter_map(|variable| Some((variable, region?))))
        .env("LAMBDA_TASK_ROOT", &directory)
        .env("AWS_LAMBDA_RUNTIME_API", api.to_string())
        .env("AWS_LAMBDA_FUNCTION_NAME", name)
        .env("AWS_LAMBDA_LOG_GROUP_NAME", format!("/aws/lambda/{name}"))
        .env("AWS_LAMBDA_LOG_STREAM_NAME", format!("[$LATEST]{:016x}", braid_env::random::u64()))
        .envs(&config.environment);
    Ok(command)
}

impl Group {
    fn new() -> io::Result<Group> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", WATCHDOG]).env_clear().process_group(0);
        let watchdog = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let id = watchdog.id().and_then(|id| Pid::from_raw(id as i32)).expect("a child has an id until it is reaped");
        Ok(Group { id, _watchdog: watchdog })
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // The watchdog would do it too, but perhaps only after the next invocation has begun.
        let _ = rustix::process::kill_process_group(self.id, Signal::KILL);
    }
}
