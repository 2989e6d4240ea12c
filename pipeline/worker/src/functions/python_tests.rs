//! Functions under AWS's own Python runtime.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::process::Stdio;

use futures_util::future::join_all;
use rustix::process::{Pid, Signal};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::*;
use crate::{config, testing};

const ARN: &str = "arn:aws:lambda:us-east-1:000000000000:function:notify";
const GENEROUS: Duration = Duration::from_secs(120);

/// Its event is an expression.
const EVALUATOR: &str = r#"
import glob, os, subprocess, time

def family():
    return [os.getpid(), os.getpgrp(), subprocess.Popen(["sleep", "600"]).pid]

def meet(processes):
    open(f"{os.getpid()}.pid", "w").close()
    while len(glob.glob("*.pid")) < processes:
        time.sleep(0.01)
    return os.getpid()

def handler(event, context):
    return eval(event)
"#;

/// A configuration whose function `notify` is the `handler` in this source, and its directory.
pub fn python(source: &str) -> (Config, TempDir) {
    let directory = TempDir::new().unwrap();
    std::fs::write(directory.path().join("app.py"), source).unwrap();
    let python = testing::tool("python").join("python");
    let function = config::Function {
        command: [python.to_str().unwrap(), "-B", "-m", "awslambdaric", "app.handler"].map(Into::into).into(),
        directory: directory.path().into(),
        environment: [("AWS_REGION".into(), "eu-west-1".into())].into(),
        concurrency: NonZeroUsize::new(2),
    };
    (Config { functions: [("notify".into(), function)].into(), ..testing::config() }, directory)
}

fn function(source: &str) -> (Arc<Function>, TempDir) {
    let (config, directory) = python(source);
    (Functions::new(&config).get("notify").unwrap(), directory)
}

fn event(expression: &str) -> Bytes {
    json!(expression).to_string().into()
}

async fn evaluate(function: &Function, expression: &str) -> Result<Value, HandlerError> {
    Ok(serde_json::from_slice(&function.invoke(ARN, event(expression), GENEROUS).await.unwrap()?).unwrap())
}

async fn eventually(mut condition: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(GENEROUS, polling).await.expect("the condition never held");
}

fn is_running(pid: &Value) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

async fn family(function: &Function) -> Vec<Value> {
    let pids: Vec<Value> = serde_json::from_value(evaluate(function, "family()").await.unwrap()).unwrap();
    assert!(pids.iter().all(is_running));
    pids
}

async fn ended(pids: &[Value]) {
    eventually(async || !pids.iter().any(is_running)).await;
}

#[tokio::test]
async fn a_handler_gets_lambdas_context_and_a_clean_environment() {
    let (function, _directory) = function(EVALUATOR);
    let context = "[context.function_name, context.invoked_function_arn, context.get_remaining_time_in_millis() > 0]";
    assert_eq!(evaluate(&function, context).await.unwrap(), json!(["notify", ARN, true]));

    let environment = evaluate(&function, "dict(os.environ)").await.unwrap();
    assert_eq!(environment["AWS_DEFAULT_REGION"], "eu-west-1");
    assert_eq!(environment["AWS_EC2_METADATA_DISABLED"], "true");
    let expected = ["AWS_", "LAMBDA_", "_X_AMZN_", "PATH", "LANG", "LC_CTYPE", "TZ"];
    for name in environment.as_object().unwrap().keys() {
        assert!(expected.iter().any(|prefix| name.starts_with(prefix)), "{name} was inherited");
    }
}

#[tokio::test]
async fn a_process_stays_warm_through_errors_and_large_payloads() {
    let (function, _directory) = function(EVALUATOR);
    let pid = evaluate(&function, "os.getpid()").await.unwrap();
    assert_eq!(evaluate(&function, "1 / 0").await, Err(HandlerError::new("ZeroDivisionError", "division by zero")));
    let long = evaluate(&function, "{}['x' * 600_000]").await.unwrap_err();
    assert!(long.code == "KeyError" && long.message.len() < 1_000, "{long}");

    let most = PAYLOAD_BYTES_MAX as usize - r#""""#.len();
    assert!(function.invoke(ARN, event(&format!("'x' * {most}")), GENEROUS).await.unwrap().is_ok());
    assert_eq!(evaluate(&function, &format!("'x' * {most} + 'x'")).await, Err(HandlerError::response_too_large()));
    let large = function.invoke(ARN, vec![b' '; PAYLOAD_BYTES_MAX as usize + 1].into(), GENEROUS).await;
    assert_eq!(large, Ok(Err(HandlerError::event_too_large())));
    assert_eq!(evaluate(&function, "print('x' * 1_000_000) or os.getpid()").await.unwrap(), pid);
}

#[tokio::test]
async fn a_timeout_an_exit_a_cancellation_and_a_drop_each_end_the_process_group() {
    let (function, directory) = function(EVALUATOR);
    let (pids, timeout) = (family(&function).await, Duration::from_millis(50));
    assert_eq!(
        function.invoke(ARN, event("time.sleep(600)"), timeout).await,
        Ok(Err(HandlerError::timed_out(timeout)))
    );
    ended(&pids).await;

    let pids = family(&function).await;
    let exited = evaluate(&function, "os._exit(3)").await.unwrap_err();
    assert_eq!(exited.to_string(), "Runtime.ExitError: the process ended with exit status: 3");
    ended(&pids).await;

    let pids = family(&function).await;
    tokio::select! {
        result = evaluate(&function, "meet(2)") => panic!("{result:?}"),
        () = eventually(async || directory.path().join(format!("{}.pid", pids[0])).exists()) => {}
    }
    ended(&pids).await;

    let pids = family(&function).await;
    drop(function);
    ended(&pids).await;
}

/// The test runs itself as the worker.
#[tokio::test]
async fn no_process_outlives_a_killed_worker() {
    const AS_WORKER: &str = "BRAID_TEST_AS_WORKER";
    if std::env::var_os(AS_WORKER).is_some() {
        let (function, _directory) = function(EVALUATOR);
        eprintln!("{}", json!(family(&function).await));
        return tokio::time::sleep(GENEROUS).await;
    }
    let temporary = TempDir::new().unwrap();
    let mut command = tokio::process::Command::new(std::env::current_exe().unwrap());
    command.args(["no_process_outlives_a_killed_worker", "--nocapture"]).env(AS_WORKER, "1");
    command.env("TMPDIR", temporary.path()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut worker = command.kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(worker.stderr.take().unwrap()).lines();
    let pids: Vec<Value> = loop {
        if let Ok(pids) = serde_json::from_str(&lines.next_line().await.unwrap().expect("the worker failed")) {
            break pids;
        }
    };
    worker.kill().await.unwrap();
    ended(&pids).await;
}

#[tokio::test]
async fn a_process_that_died_while_idle_costs_no_attempt() {
    let (function, _directory) = function(EVALUATOR);
    let pids = family(&function).await;
    function.check().await.unwrap();
    rustix::process::kill_process(Pid::from_raw(pids[0].as_i64().unwrap() as i32).unwrap(), Signal::KILL).unwrap();
    ended(&pids[..1]).await;
    assert_ne!(evaluate(&function, "os.getpid()").await.unwrap(), pids[0]);
}

#[tokio::test]
async fn the_pool_grows_to_its_concurrency_and_shrinks_to_one() {
    let (function, _directory) = function(EVALUATOR);
    let results = join_all((0..20).map(|_| evaluate(&function, "meet(2)"))).await;
    let pids: BTreeSet<u64> = results.into_iter().map(|pid| pid.unwrap().as_u64().unwrap()).collect();
    assert_eq!(pids.len(), 2);

    tokio::time::pause();
    tokio::time::sleep(3 * pool::IDLE_TIMEOUT).await;
    tokio::time::resume();
    eventually(async || pids.iter().filter(|pid| is_running(&json!(pid))).count() == 1).await;
    assert!(pids.contains(&evaluate(&function, "os.getpid()").await.unwrap().as_u64().unwrap()));
}

#[tokio::test]
async fn an_init_error_stalls_until_the_code_is_fixed() {
    let (function, directory) = function("open('starts', 'a').write('.')\nimport absent");
    for result in join_all((0..50).map(|_| function.invoke(ARN, event("1"), GENEROUS))).await {
        let stall = result.unwrap_err().0;
        assert!(
            stall.contains("notify can't start: Runtime.ImportModuleError") && stall.contains("'absent'"),
            "{stall}"
        );
    }
    assert!(std::fs::read(directory.path().join("starts")).unwrap().len() <= 2, "callers share a failed start");
    std::fs::write(directory.path().join("app.py"), EVALUATOR).unwrap();
    eventually(async || function.check().await.is_ok()).await;
    assert_eq!(evaluate(&function, "1 + 1").await.unwrap(), 2);
}

#[tokio::test]
async fn a_wrong_configuration_stalls_with_its_cause() {
    let running = |command: &[&str]| config::Function {
        command: command.iter().map(ToString::to_string).collect(),
        ..Default::default()
    };
    let environment = [("AWS_LAMBDA_RUNTIME_API".into(), String::new())].into();
    for (function, cause) in [
        (running(&["./absent"]), r#"can't run "./absent": No such file"#),
        (running(&["sh", "-c", "echo no module >&2; exit 7"]), "exit status: 7; its last output: no module"),
        (config::Function { directory: "absent".into(), ..running(&["sh"]) }, r#"its directory "absent": No such"#),
        (config::Function { environment, ..running(&["sh"]) }, "must not set AWS_LAMBDA_RUNTIME_API"),
    ] {
        let functions =
            Functions::new(&Config { functions: [("notify".into(), function)].into(), ..Config::default() });
        let stall = functions.get("notify").unwrap().check().await.unwrap_err();
        assert!(stall.0.contains(cause), "{stall}");
        assert!(functions.get("other").is_err_and(|stall| stall.0.contains("add [functions.other]")));
    }
}
