//! How much memory this process may use: the machine's, or its control group's if that is limited to less. Also its cores.
//!
//! Deliberately absent: what the node does with it (`memory.rs`).

use braid_env::disk;

/// The memory of a machine, in bytes, and its cores. `None`: not known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    /// All of it.
    pub memory: Option<u64>,
    /// The limit of this process's control group: in a container, or with systemd's `MemoryMax=`.
    pub limit: Option<u64>,
    /// The cores that this process may use.
    pub cores: Option<u64>,
}

impl Machine {
    /// This machine, as Linux describes it. On other systems, nothing is known.
    pub async fn look() -> Machine {
        let memory = read("/proc/meminfo").await.and_then(|text| total(&text));
        let mut limit = None;
        for path in limit_files(&read("/proc/self/cgroup").await.unwrap_or_default()) {
            // The control groups above this one limit it, too. A group without a limit has the word `max` there.
            let found: Option<u64> = read(&path).await.and_then(|text| text.trim().parse().ok());
            limit = limit.into_iter().chain(found).min();
        }
        let cores = std::thread::available_parallelism().ok().map(|cores| cores.get() as u64);
        Machine { memory, limit, cores }
    }

    /// The smaller one of the two.
    pub fn usable(&self) -> Option<u64> {
        self.memory.into_iter().chain(self.limit).min()
    }
}

async fn read(path: &str) -> Option<String> {
    String::from_utf8(disk::read_file(path).await.ok()?.to_vec()).ok()
}

/// The line `MemTotal:  16384256 kB` of /proc/meminfo.
fn total(text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix("kB")?.trim_end().parse::<u64>().ok()?.checked_mul(1024)
}

/// The files that may limit this process's memory, from /proc/self/cgroup. Its lines are `0::/path` (version 2) and
/// `9:memory:/path` (version 1). In a container, the path may be that of the host, and its files may not exist here; the
/// limit is then in the topmost directory.
fn limit_files(text: &str) -> Vec<String> {
    let mut files = Vec::new();
    for (root, file, controller) in
        [("/sys/fs/cgroup", "memory.max", ""), ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", "memory")]
    {
        let of = |line: &str| {
            let (_, rest) = line.split_once(':')?;
            let (controllers, path) = rest.split_once(':')?;
            controllers.split(',').any(|it| it == controller).then(|| path.trim_matches('/').to_string())
        };
        let mut path = text.lines().find_map(of).unwrap_or_default();
        while !path.is_empty() {
            files.push(format!("{root}/{path}/{file}"));
            path.truncate(path.rfind('/').unwrap_or(0));
        }
        files.push(format!("{root}/{file}"));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_is_read_from_meminfo() {
        assert_eq!(total("MemTotal:       16384256 kB\nMemFree:  7 kB\n"), Some(16_384_256 << 10));
        assert_eq!(total("MemFree:  7 kB\n"), None);
    }

    #[test]
    fn every_group_above_the_process_counts() {
        let top = ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"];
        assert_eq!(limit_files(""), top, "no /proc");
        assert_eq!(limit_files("0::/\n"), top, "a container");
        let service = limit_files("0::/system.slice/braid.service\n");
        assert_eq!(
            service[..3],
            [
                "/sys/fs/cgroup/system.slice/braid.service/memory.max",
                "/sys/fs/cgroup/system.slice/memory.max",
                "/sys/fs/cgroup/memory.max"
            ]
        );
        let first = limit_files("11:cpu,cpuacct:/a\n9:memory:/docker/1f\n");
        assert_eq!(first[1], "/sys/fs/cgroup/memory/docker/1f/memory.limit_in_bytes");
    }

    #[tokio::test]
    async fn this_machine_has_memory() {
        let here = Machine::look().await;
        if cfg!(target_os = "linux") {
            assert!(here.usable().is_some_and(|bytes| bytes > 64 << 20), "{here:?}");
        }
    }
}
