//! A run from start to end: for each round, a cluster, workloads beside the nemesis, final reads, checks and a report.

use std::fs::File;
use std::io::{BufReader, BufWriter, IntoInnerError};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures_util::future::try_join_all;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::history::{History, Recorder};
use super::nemesis::{self, Episode};
use super::plan::{Options, Plan};
use super::report::{self, Totals};
use super::testbed::shim::Word;
use super::testbed::{Testbed, sandbox};
use super::{checker, operator, workload};

/// The workloads run for this time before the first fault.
const WARM_UP: Duration = Duration::from_secs(3);

/// The file in which a failed round leaves its history.
const HISTORY: &str = "history.json.zst";

/// Runs all rounds, and prints their results. Returns whether all were valid.
///
/// As root, this starts the program again in a [`sandbox`], so it must be called from `braid-jepsen run`.
pub async fn run(options: &Options, braid: &Path) -> Result<bool> {
    let plans = options.plans(braid)?;
    if sandbox::is_inside() {
        return rounds(&plans, &sandbox::enter().await?, &options.out).await;
    }
    let scratch = tempfile::Builder::new().prefix("braid-jepsen-").tempdir()?;
    let run = async {
        if plans[0].rootless {
            rounds(&plans, scratch.path(), &options.out).await
        } else {
            sandbox::run(scratch.path()).await
        }
    };
    let mut terminated = signal(SignalKind::terminate())?;
    tokio::select! {
        valid = run => valid,
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
        _ = terminated.recv() => bail!("terminated"),
    }
}

/// Checks a stored history again, and prints the result. Returns whether it is valid.
pub fn check(path: &Path) -> Result<bool> {
    let path = &if path.is_dir() { path.join(HISTORY) } else { path.to_owned() };
    let file = File::open(path).with_context(|| format!("can't open {}", path.display()))?;
    let history: History = serde_json::from_reader(BufReader::new(zstd::Decoder::new(file)?))
        .with_context(|| format!("{} is not a history, compressed with zstd", path.display()))?;
    let verdict = checker::check(&history);
    print!("{}", report::text(&history, &verdict));
    Ok(verdict.is_valid())
}

async fn rounds(plans: &[Plan], scratch: &Path, out: &Path) -> Result<bool> {
    let mut totals = Totals::default();
    for (nth, plan) in plans.iter().enumerate() {
        let out = new_directory(out, plan)?;
        let network = if plan.rootless { "behind loopback proxies" } else { "in network namespaces" };
        println!("Round {} of {}: {} nodes {network}, seed {}", nth + 1, plans.len(), plan.nodes, plan.seed);
        for (fault, need) in &plan.left_out {
            println!("Left out: {fault}, which needs {need}");
        }
        let mut played = Vec::new();
        let history = round(plan, tempfile::tempdir_in(scratch)?.path(), &out, &mut played).await?;
        let verdict = checker::check(&history);
        let (command, page) = (plan.command(&played), out.join("report.html"));
        std::fs::write(&page, report::html(plan, &command, &history, &verdict))?;
        if !verdict.is_valid() {
            let mut file = BufWriter::new(zstd::Encoder::new(File::create(out.join(HISTORY))?, 1)?);
            serde_json::to_writer(&mut file, &history)?;
            file.into_inner().map_err(IntoInnerError::into_error)?.finish()?;
        }
        println!("{}Report: {}\nRepeat: {command}\n", report::text(&history, &verdict), page.display());
        totals.add(&history, &verdict);
    }
    println!("{totals}");
    Ok(totals.invalid_rounds == 0)
}

/// Creates `PRESET-SEED` in `out`. A repeated run gets a suffix, so that it keeps the evidence of the first.
fn new_directory(out: &Path, plan: &Plan) -> Result<PathBuf> {
    let name = format!("{}-{}", super::name(&plan.preset), plan.seed);
    let names = std::iter::once(name.clone()).chain((2..).map(|nth| format!("{name}.{nth}")));
    let directory = names.map(|name| out.join(name)).find(|path| !path.exists()).expect("the suffixes never end");
    std::fs::create_dir_all(&directory).with_context(|| format!("can't create {}", directory.display()))?;
    Ok(directory)
}

async fn round(plan: &Plan, scratch: &Path, out: &Path, played: &mut Vec<Episode>) -> Result<History> {
    let recorder = Recorder::start();
    let logs = || format!("can't start the cluster; its logs are in {}", out.display());
    let testbed = Arc::new(Testbed::start(plan, scratch, out, &recorder).await.with_context(logs)?);
    let exercised = tokio::select! {
        exercised = exercise(&testbed, played) => exercised,
        () = testbed.watch_leaders() => unreachable!("it never returns"),
    };
    testbed.stop().await?;
    let mut history = std::mem::take(&mut *recorder.history());
    (history.nodes, history.workloads, history.pace) = (testbed.ids(), plan.workloads.clone(), plan.pace);
    history.aborted = exercised.err().map(|error| format!("{error:#}"));
    Ok(history)
}

async fn exercise(testbed: &Arc<Testbed>, played: &mut Vec<Episode>) -> Result<()> {
    let plan = &testbed.plan;
    testbed.prepare().await?;
    try_join_all(plan.workloads.iter().map(|workload| workload.prepare(testbed))).await?;
    if plan.skip_fsync {
        testbed.nodes.iter().try_for_each(|node| anyhow::Ok(node.shim()?.set(Word::SkipFsync, 1)?))?;
    }
    let stop = CancellationToken::new();
    let mut workloads = JoinSet::new();
    for &workload in &plan.workloads {
        let (testbed, stop) = (testbed.clone(), stop.clone());
        workloads.spawn(async move { workload.run(&testbed, &stop).await });
    }
    workload::wait_until_served(testbed).await?;
    tokio::time::sleep(WARM_UP).await;
    operator::wait_until_well(testbed).await?;
    tokio::select! {
        finished = nemesis::run(testbed, played) => finished?,
        failed = operator::watch(testbed) => failed?,
    }
    stop.cancel();
    workloads.join_all().await.into_iter().collect::<Result<()>>()?;
    workload::read_every_replica(testbed).await
}
