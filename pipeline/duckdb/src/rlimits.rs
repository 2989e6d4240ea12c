//! Starts a process with the operating system's resource limits, which hold where DuckDB's own accounting of memory fails.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit};
use tokio::process::{Child, Command};

/// No core dump, and at most `data_bytes` of memory. Only root could raise this process's own limits.
fn rlimits(data_bytes: u64) -> [(Resource, Rlimit); 2] {
    [(Resource::Core, 0), (Resource::Data, data_bytes)].map(|(resource, wanted)| {
        let limit = Some(wanted.min(getrlimit(resource).maximum.unwrap_or(u64::MAX)));
        (resource, Rlimit { current: limit, maximum: limit })
    })
}

/// Sets the limits after the start, which avoids a fork of this large process. DuckDB has read no script by then.
#[cfg(target_os = "linux")]
pub(crate) fn spawn(command: &mut Command, data_bytes: u64) -> io::Result<Child> {
    use rustix::process::{Pid, prlimit};

    let child = command.spawn()?;
    let process = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).expect("the child was not awaited");
    for (resource, limit) in rlimits(data_bytes) {
        prlimit(Some(process), resource, limit)?;
    }
    Ok(child)
}

/// Other systems let a process set only its own limits.
#[cfg(not(target_os = "linux"))]
pub(crate) fn spawn(command: &mut Command, data_bytes: u64) -> io::Result<Child> {
    let limits = rlimits(data_bytes);
    let set_limits = move || {
        for (resource, limit) in limits {
            match rustix::process::setrlimit(resource, limit) {
                // macOS refuses a limit below the address space that the process has reserved already.
                Ok(()) | Err(rustix::io::Errno::INVAL) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    };
    // SAFETY: between fork and exec, the closure only makes system calls. It neither allocates nor locks.
    unsafe { command.pre_exec(set_limits) }.spawn()
}
