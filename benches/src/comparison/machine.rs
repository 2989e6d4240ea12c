//! The machine that runs a comparison, and how much of it the comparison got.

use std::error::Error;

pub fn describe() -> Result<String, Box<dyn Error>> {
    let cpus = std::fs::read_to_string("/proc/cpuinfo")?;
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':')).map(|(_, model)| model);
    let cores = std::thread::available_parallelism()?;
    Ok(format!("{cores} cores ({}), shared by three servers and the load", model.unwrap_or("unknown model").trim()))
}

/// Clock ticks of all cores since the machine's start.
pub struct CpuTime {
    total: u64,
    stolen: u64,
}

impl CpuTime {
    pub fn now() -> Result<CpuTime, Box<dyn Error>> {
        let stat = std::fs::read_to_string("/proc/stat")?;
        CpuTime::parse(&stat).ok_or_else(|| "/proc/stat does not begin with eight counts of CPU time".into())
    }

    /// The eighth count is the steal time. The later ones repeat parts of earlier ones.
    fn parse(stat: &str) -> Option<CpuTime> {
        let counts = stat.strip_prefix("cpu ")?.split_whitespace().take(8);
        let ticks: Vec<u64> = counts.map(|count| count.parse().ok()).collect::<Option<_>>()?;
        Some(CpuTime { total: ticks.iter().sum(), stolen: *ticks.get(7)? })
    }

    /// The share of the time in which a core was ready, and the hypervisor ran something else.
    pub fn stolen_since(&self, before: &CpuTime) -> f64 {
        (self.stolen - before.stolen) as f64 / (self.total - before.total).max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_time_is_a_share_of_all_time_without_the_guests() {
        let before = CpuTime::parse("cpu  10 0 10 10 0 0 0 5 7 0\ncpu0 1").unwrap();
        let after = CpuTime::parse("cpu  50 0 30 25 0 0 0 30 99 0\ncpu0 1").unwrap();
        assert_eq!(after.stolen_since(&before), 0.25);
        assert!(CpuTime::parse("cpu  1 2 3\n").is_none());
    }
}
