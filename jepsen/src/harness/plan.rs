//! The command line of a run: a preset, the options that change it, and the resulting [`Plan`] of each round.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use clap::builder::{PossibleValuesParser, TypedValueParser};

use super::nemesis::{Episode, Fault, Layer, Schedule};
use super::workload::Workload;

/// A longer run is split into rounds, each with a new cluster and its own history. That bounds memory and disk space.
const ROUND_TIME_MAX: Duration = Duration::from_secs(240);

/// The faults of the preset `disks`, and the names by which `braid-jepsen disks --only` selects them.
const DISK_FAULTS: [(Fault, &str); 6] = [
    (Fault::DiskFull, "disk full"),
    (Fault::FsyncError, "one in ten fsyncs fails"),
    (Fault::DiskHang, "each fsync takes 10 s"),
    (Fault::Pause, "process stopped (SIGSTOP)"),
    (Fault::NoDescriptors, "no file descriptor left"),
    (Fault::NoMemory, "no memory left"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Preset {
    /// Five ways to half-break a network, 30 s each, and the availability through each node
    Partitions,
    /// Safety of all workloads under one fault of each family, in about two minutes
    Ci,
    /// Six faults of disks and processes, each on one, two and three nodes
    Disks,
    /// Every fault once, alone
    Each,
    /// Two hours of random mixes of all faults, on three and five nodes
    Long,
}

/// A preset's values.
struct Defaults {
    workloads: &'static [Workload],
    /// In the syntax of `--faults`.
    faults: String,
    fault_seconds: u64,
    calm_seconds: u64,
    pace_ms: u64,
    rate: u64,
    random_for: Option<Duration>,
}

impl Preset {
    fn defaults(self) -> Defaults {
        use Workload::*;
        let all: Vec<String> = Fault::value_variants().iter().map(Fault::to_string).collect();
        let each = Defaults {
            workloads: Workload::value_variants(),
            faults: all.join(",") + ",kill:all,power-loss:all",
            fault_seconds: 12,
            calm_seconds: 3,
            pace_ms: 200,
            rate: 2_000,
            random_for: None,
        };
        match self {
            Preset::Each => each,
            Preset::Disks => Defaults { workloads: &[Probe, Bulk], faults: disk_faults(""), fault_seconds: 15, ..each },
            Preset::Partitions => Defaults {
                workloads: &[Probe],
                faults: "isolate,deaf,link,mtu,loss".into(),
                fault_seconds: 30,
                calm_seconds: 12,
                ..each
            },
            // Without the probe, every client waits for its last call. So a slow machine slows the run, but can't
            // overload it.
            Preset::Ci => Defaults {
                workloads: &[Append, Bulk, Idempotent, Conditional, Groups, Timestamps, Leases, Store, Delivery],
                faults: "halves,migrations+kill,power-loss:all,bit-flip,stale-majority,kill+loss+clock-step,shard-moves+kill,disk-full+delay".into(),
                fault_seconds: 6,
                calm_seconds: 2,
                pace_ms: 800,
                rate: 300,
                ..each
            },
            Preset::Long => Defaults {
                // Listing a fault several times makes it more likely. An interrupted no-memory leaves an empty control
                // group.
                faults: each.faults.replace(",no-memory", "")
                    + ",kill:2,pause:2,power-loss:2,disk-full:all"
                    + &",power-loss:all".repeat(24),
                fault_seconds: 7,
                calm_seconds: 2,
                pace_ms: 400,
                rate: 40_000,
                random_for: Some(Duration::from_secs(2 * 3600)),
                ..each
            },
        }
    }
}

/// Each of the [`DISK_FAULTS`] whose name contains `only`, on one, two and all nodes.
fn disk_faults(only: &str) -> String {
    let selected = DISK_FAULTS.iter().filter(|(_, name)| name.contains(only));
    selected.map(|(fault, _)| format!("{fault},{fault}:2,{fault}:all")).collect::<Vec<_>>().join(",")
}

#[derive(Clone, Debug, clap::Parser)]
pub struct Options {
    /// The defaults of the other options
    preset: Preset,
    /// The workloads, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    workloads: Vec<Workload>,
    /// The episodes, separated by commas; + joins faults that overlap: isolate,kill:all+loss. `braid-jepsen faults`
    /// lists them
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    faults: Vec<Episode>,
    /// Draw and mix the episodes at random for this long, such as 30m, instead of playing each once
    #[arg(long, value_parser = humantime::parse_duration, value_name = "DURATION")]
    random_for: Option<Duration>,
    /// How long a fault lasts, such as 30s
    #[arg(long, value_parser = humantime::parse_duration, value_name = "DURATION")]
    fault_time: Option<Duration>,
    /// The cluster's size [default: 3; with --random-for, 3 and 5 in turn]
    #[arg(long, value_parser = PossibleValuesParser::new(["3", "5"]).try_map(|text| text.parse::<usize>()))]
    nodes: Option<usize>,
    /// The time between two calls of a client, and so the resolution of outages, from 10ms to 2s
    #[arg(long, value_parser = humantime::parse_duration, value_name = "DURATION")]
    pace: Option<Duration>,
    /// The most records per second of the bulk workload
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// Multiply the allowed outages by this, for a slow machine; 1 to 100 [default: 1]
    #[arg(long, value_name = "FACTOR")]
    slack: Option<f64>,
    /// The seed of the nemesis's choices [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// A released braid, which creates the cluster, and to which the rollback fault returns a node
    #[arg(long, value_name = "PROGRAM")]
    released: Option<PathBuf>,
    /// The program for the delivery workload [default: the braid-worker next to braid]
    #[arg(long, value_name = "PROGRAM")]
    worker: Option<PathBuf>,
    /// Use loopback proxies instead of namespaces, as for every user but root
    #[arg(long)]
    rootless: bool,
    /// Make the nodes skip fsync, to test the harness: a power loss must then fail the run
    #[arg(long)]
    skip_fsync: bool,
    /// The directory in which each round gets one for its report, history and logs
    #[arg(long, value_name = "DIR", default_value = "target/jepsen")]
    pub out: PathBuf,
}

/// One round: one cluster, one history, one report.
#[derive(Clone, Debug)]
pub struct Plan {
    pub preset: Preset,
    pub braid: PathBuf,
    pub released: Option<PathBuf>,
    pub worker: PathBuf,
    pub nodes: usize,
    pub rootless: bool,
    pub skip_fsync: bool,
    pub workloads: Vec<Workload>,
    pub schedule: Schedule,
    /// The preset's faults that this round can't play, each with the reason.
    pub left_out: BTreeSet<(Fault, &'static str)>,
    pub fault_time: Duration,
    /// The quiet time after the cluster has recovered from an episode.
    pub calm: Duration,
    pub pace: Duration,
    pub rate: u64,
    pub slack: f64,
    pub seed: u64,
}

impl Options {
    /// The options of `braid-jepsen disks --only TEXT`.
    pub fn disks(only: &str) -> Result<Options> {
        let faults = disk_faults(only);
        ensure!(
            !faults.is_empty(),
            "--only {only:?} matches none of the faults {:?}",
            DISK_FAULTS.map(|(_, name)| name)
        );
        Ok(clap::Parser::try_parse_from(["run", "disks", "--faults", &faults])?)
    }

    /// The rounds of the run.
    ///
    /// # Errors
    /// A program is missing, or an option can't be applied.
    pub fn plans(&self, braid: &Path) -> Result<Vec<Plan>> {
        let defaults = self.preset.defaults();
        let random_for = self.random_for.or(defaults.random_for.filter(|_| self.faults.is_empty()));
        ensure!(random_for != Some(Duration::ZERO), "--random-for must be longer than 0 s");
        let rounds = random_for.map_or(1, |time| time.div_duration_f64(ROUND_TIME_MAX).ceil() as u32);
        let seed = self.seed.unwrap_or_else(|| braid_env::random::below(1 << 32));
        let plan = |round: u32| {
            let five =
                self.faults.iter().any(|episode| episode.faults().any(|fault| fault == Fault::Ring)) || round % 2 == 1;
            let nodes = self.nodes.unwrap_or(if five { 5 } else { 3 });
            self.plan(braid, nodes, seed.wrapping_add(round.into()), random_for.map(|time| time / rounds))
        };
        (0..rounds).map(plan).collect()
    }

    fn plan(&self, braid: &Path, nodes: usize, seed: u64, random_for: Option<Duration>) -> Result<Plan> {
        let defaults = self.preset.defaults();
        let workloads = if self.workloads.is_empty() { defaults.workloads } else { &self.workloads };
        let mut workloads: Vec<Workload> = BTreeSet::from_iter(workloads.iter().copied()).into_iter().collect();
        if self.released.is_some() {
            ensure!(!self.workloads.contains(&Workload::Store), "the workload store needs a run without --released");
            workloads.retain(|workload| *workload != Workload::Store);
        }
        let mut plan = Plan {
            preset: self.preset,
            braid: program(braid, "--braid")?,
            released: self.released.as_deref().map(|path| program(path, "--released")).transpose()?,
            worker: self.worker.clone().unwrap_or_else(|| braid.with_file_name("braid-worker")),
            nodes,
            rootless: self.rootless || !rustix::process::geteuid().is_root(),
            skip_fsync: self.skip_fsync,
            workloads,
            schedule: Schedule { episodes: self.faults.clone(), random_for },
            left_out: BTreeSet::new(),
            fault_time: self.fault_time.unwrap_or(Duration::from_secs(defaults.fault_seconds)),
            calm: Duration::from_secs(defaults.calm_seconds),
            pace: self.pace.unwrap_or(Duration::from_millis(defaults.pace_ms)),
            rate: self.rate.unwrap_or(defaults.rate),
            slack: self.slack.unwrap_or(1.0),
            seed,
        };
        if plan.workloads.contains(&Workload::Delivery) {
            plan.worker = program(&plan.worker, "--worker")?;
        } else {
            ensure!(self.worker.is_none(), "--worker needs the workload delivery");
        }
        ensure!(self.rate.is_none() || plan.workloads.contains(&Workload::Bulk), "--rate needs the workload bulk");
        ensure!(self.slack.is_none() || plan.workloads.contains(&Workload::Probe), "--slack needs the workload probe");
        ensure!((1.0..=100.0).contains(&plan.slack), "--slack must be from 1 to 100, not {}", plan.slack);
        ensure!((10..=2_000).contains(&plan.pace.as_millis()), "--pace must be from 10ms to 2s");
        ensure!(plan.fault_time >= Duration::from_secs(1), "--fault-time must be at least 1 s");
        if let Some((fault, need)) = plan.schedule.faults().find_map(|fault| Some((fault, plan.lacks(fault)?))) {
            bail!("the fault {fault} needs {need}");
        }
        if self.faults.is_empty() {
            plan.schedule_what_is_possible(&defaults.faults);
        }
        let loses_power = plan.schedule.faults().any(Fault::needs_disks);
        ensure!(!plan.skip_fsync || loses_power, "--skip-fsync needs a disk fault, such as power-loss:all");
        Ok(plan)
    }
}

impl Plan {
    pub fn needs_disks(&self) -> bool {
        self.schedule.faults().any(Fault::needs_disks)
    }

    pub fn needs_shim(&self) -> bool {
        self.skip_fsync
            || self.rootless
            || self.schedule.faults().any(|fault| fault.layer() == Layer::Clock || fault == Fault::FsyncError)
    }

    /// The program that creates the cluster.
    pub fn first_program(&self) -> &Path {
        self.released.as_ref().unwrap_or(&self.braid)
    }

    /// The command that plays the episodes `played` again.
    pub fn command(&self, played: &[Episode]) -> String {
        fn list(items: &[impl ToString]) -> String {
            items.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
        }
        let has = |workload| self.workloads.contains(&workload);
        let path = |path: &Path| {
            let path = path.to_string_lossy();
            shlex::try_quote(&path).expect("a path has no NUL").into_owned()
        };
        let options = [
            ("braid", Some(path(&self.braid))),
            ("released", self.released.as_deref().map(path)),
            ("worker", has(Workload::Delivery).then(|| path(&self.worker))),
            ("nodes", Some(self.nodes.to_string())),
            ("seed", Some(self.seed.to_string())),
            ("fault-time", Some(format!("{}ms", self.fault_time.as_millis()))),
            ("pace", Some(format!("{}ms", self.pace.as_millis()))),
            ("rate", has(Workload::Bulk).then(|| self.rate.to_string())),
            ("slack", has(Workload::Probe).then(|| self.slack.to_string())),
            ("workloads", Some(list(&self.workloads))),
            ("faults", Some(list(if played.is_empty() { &self.schedule.episodes } else { played }))),
        ];
        let options = options.into_iter().filter_map(|(name, value)| Some(format!(" --{name} {}", value?)));
        let switches = [(self.rootless, " --rootless"), (self.skip_fsync, " --skip-fsync")];
        let switches = switches.into_iter().filter(|(on, _)| *on).map(|(_, switch)| switch.to_owned());
        format!("braid-jepsen run {}{}", super::name(&self.preset), options.chain(switches).collect::<String>())
    }

    /// What this plan would need in order to play `fault`.
    fn lacks(&self, fault: Fault) -> Option<&'static str> {
        match fault {
            Fault::Ring if self.nodes < 5 => Some("--nodes 5"),
            Fault::Rollback if self.released.is_none() => Some("--released"),
            Fault::ShardMoves
            | Fault::Migrations
            | Fault::Resize
            | Fault::LostNode
            | Fault::LostLog
            | Fault::Bucket
            | Fault::Advice
                if self.released.is_some() =>
            {
                Some("a run without --released, for the newest feature level")
            }
            Fault::Migrations if !self.workloads.iter().any(|workload| workload.has_keyed_state()) => {
                Some("the workload groups, leases, store or delivery")
            }
            Fault::Bucket if self.workloads.iter().all(|workload| workload.shards().is_none()) => {
                Some("a workload with a stream")
            }
            Fault::Mtu | Fault::Loss if self.rootless => Some("root without --rootless, for nftables"),
            Fault::NoMemory if self.rootless => Some("root without --rootless, for control groups"),
            _ if fault.needs_disks() && self.rootless => Some("root without --rootless, for loop devices"),
            _ => None,
        }
    }

    fn schedule_what_is_possible(&mut self, faults: &str) {
        for episode in faults.split(',') {
            let episode: Episode = episode.parse().expect("a preset is valid");
            let lacking: Vec<_> = episode.faults().filter_map(|fault| Some((fault, self.lacks(fault)?))).collect();
            self.left_out.extend(lacking);
            let possible = episode.filter(|fault| self.lacks(fault).is_none());
            self.schedule.episodes.extend(possible);
        }
    }
}

/// The absolute path of a program.
fn program(path: &Path, option: &str) -> Result<PathBuf> {
    let found = path.canonicalize().ok().filter(|path| path.is_file());
    found.with_context(|| format!("there is no program {}: build it, or name another with {option}", path.display()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: Options,
        #[arg(long)]
        braid: Option<PathBuf>,
    }

    /// Any file can stand for the programs.
    fn plans(line: &str) -> Result<Vec<Plan>> {
        let line = Line::try_parse_from(shlex::split(&format!("run {line}")).unwrap())?;
        line.options.plans(&line.braid.unwrap_or(std::env::current_exe()?))
    }

    #[test]
    fn an_option_that_would_have_no_effect_is_refused() {
        for (line, cause) in [
            ("partitions --rate 5", "--rate needs the workload bulk"),
            ("partitions --worker x", "--worker needs the workload delivery"),
            ("partitions --skip-fsync", "--skip-fsync needs a disk fault, such as power-loss:all"),
            ("partitions --slack 0.5", "--slack must be from 1 to 100, not 0.5"),
            ("partitions --faults ring --nodes 3", "the fault ring needs --nodes 5"),
            ("partitions --faults rollback", "the fault rollback needs --released"),
            ("partitions --faults kill+mtu --rootless", "the fault mtu needs root without --rootless, for nftables"),
        ] {
            assert_eq!(plans(line).unwrap_err().to_string(), cause, "{line}");
        }
    }

    #[test]
    fn without_root_a_preset_says_what_it_leaves_out() {
        let plan = plans("partitions --rootless").unwrap().remove(0);
        assert_eq!(plan.schedule.faults().collect::<Vec<_>>(), [Fault::Isolate, Fault::Deaf, Fault::Link]);
        assert_eq!(plan.left_out.iter().map(|(fault, _)| *fault).collect::<Vec<_>>(), [Fault::Mtu, Fault::Loss]);
    }

    #[test]
    fn the_disks_command_selects_faults_by_name() {
        let faults: Vec<String> = Options::disks("SIGSTOP").unwrap().faults.iter().map(Episode::to_string).collect();
        assert_eq!(faults, ["pause", "pause:2", "pause:all"]);
        assert!(Options::disks("flood").unwrap_err().to_string().contains("matches none of the faults"));
    }

    #[test]
    fn every_preset_has_a_plan() {
        for preset in Preset::value_variants() {
            let plans = plans(&format!("{} --workloads probe", crate::harness::name(preset))).unwrap();
            assert!(!plans[0].schedule.episodes.is_empty(), "{preset:?}");
        }
    }

    #[test]
    fn a_round_of_a_long_run_is_repeated_by_its_command() {
        let rounds = plans("long --random-for 10m --workloads bulk,probe --rate 7 --seed 40 --rootless").unwrap();
        assert_eq!(rounds.iter().map(|plan| (plan.nodes, plan.seed)).collect::<Vec<_>>(), [(3, 40), (5, 41), (3, 42)]);
        let played = ["kill+ring".parse().unwrap(), "pause".parse().unwrap()];
        let command = rounds[1].command(&played);
        let [again] = &plans(command.strip_prefix("braid-jepsen run ").unwrap()).unwrap()[..] else {
            panic!("{command} has several rounds");
        };
        assert_eq!((again.nodes, again.seed, again.rate, again.rootless), (5, 41, 7, true));
        assert_eq!((&again.schedule.episodes[..], again.schedule.random_for), (&played[..], None));
    }
}
