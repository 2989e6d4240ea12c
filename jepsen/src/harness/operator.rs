//! An operator who watches `braid cluster health`, and pastes the commands that `braid doctor` prints.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::history::Look;
use super::testbed::{Testbed, execute, retry};

/// The time between two looks. Each starts a process, which calls every node.
const PAUSE: Duration = Duration::from_secs(2);

/// The exit code with which no node has answered.
const UNREACHABLE: i32 = 6;

/// A part of `braid cluster health -o json`, or of `braid doctor -o json`.
#[derive(Deserialize)]
struct Report {
    #[serde(alias = "problems")]
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
struct Finding {
    what: String,
    #[serde(default)]
    mend: Vec<Step>,
}

#[derive(Deserialize)]
struct Step {
    command: Option<String>,
}

/// Records the cluster's verdict again and again. Returns only if the command fails.
pub async fn watch(testbed: &Testbed) -> Result<()> {
    loop {
        look(testbed).await?;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Waits until the cluster is called healthy.
pub async fn wait_until_well(testbed: &Testbed) -> Result<()> {
    retry("`braid cluster health` to succeed", || async {
        let problems = look(testbed).await?;
        ensure!(problems.is_empty(), "it says: {}", problems.join(" "));
        Ok(())
    })
    .await
}

/// Pastes the `braid` commands of the doctor's finding that begins with `words`, until that finding is gone. Returns how many
/// have succeeded.
pub async fn follow_advice(testbed: &Testbed, words: &str) -> Result<u64> {
    let pasted = std::cell::Cell::new(0);
    retry("the doctor's advice to help", || async {
        let report: Report = ask(testbed, &["doctor"]).await?.context("no node answers")?;
        let Some(finding) = report.findings.iter().find(|finding| finding.what.starts_with(words)) else {
            return Ok(pasted.get());
        };
        let mut commands = finding.mend.iter().filter_map(|step| step.command.as_ref()?.strip_prefix("braid "));
        let command = commands.next().with_context(|| format!("it has no command for: {}", finding.what))?;
        let arguments = shlex::split(command).with_context(|| format!("a shell can't read `braid {command}`"))?;
        execute(testbed.tool(&testbed.plan.braid).args(arguments)).await?;
        pasted.set(pasted.get() + 1);
        anyhow::bail!("after `braid {command}`, it may still say: {}", finding.what)
    })
    .await
}

/// Records one verdict, and returns its problems.
async fn look(testbed: &Testbed) -> Result<Vec<String>> {
    let invoked = testbed.recorder.now();
    let problems = match ask::<Report>(testbed, &["cluster", "health"]).await? {
        Some(report) => report.findings.into_iter().map(|finding| finding.what).collect(),
        None => vec!["No node answers.".to_owned()],
    };
    let look = Look { invoked, completed: testbed.recorder.now(), problems: problems.clone() };
    testbed.recorder.history().looks.push(look);
    Ok(problems)
}

/// The JSON output of a command. `None` if no node answers.
async fn ask<T: DeserializeOwned>(testbed: &Testbed, command: &[&str]) -> Result<Option<T>> {
    let output = testbed.tool(&testbed.plan.braid).args(command).args(["-o", "json"]).output().await?;
    if output.status.code() == Some(UNREACHABLE) {
        return Ok(None);
    }
    let failure = || format!("`braid {}` failed: {}", command.join(" "), String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).map(Some).with_context(failure)
}
