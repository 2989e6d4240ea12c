//! Runs `boto3_client.py`: an unchanged AWS SDK.

use std::error::Error;
use std::path::PathBuf;
use std::process::Stdio;

use braid_jepsen::cluster::KEY;
use bytes::Bytes;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

const SCRIPT: &str = include_str!("boto3_client.py");

pub struct Boto3 {
    /// A Python that has boto3.
    pub python: PathBuf,
}

impl Boto3 {
    /// Fails if boto3 can't be imported.
    pub fn version(&self) -> Result<String, Box<dyn Error>> {
        let python = self.python.display();
        let mut command = std::process::Command::new(&self.python);
        let output = command.args(["-c", "import boto3; print(boto3.__version__)"]).stderr(Stdio::inherit()).output();
        let output = output.map_err(|error| format!("{python} does not run: {error}"))?;
        if !output.status.success() {
            return Err(format!("{python} has no boto3: try --python scripts/python-run").into());
        }
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Sends PutRecords calls of 500 records to the endpoints in turn.
    pub(super) async fn write(&self, endpoints: &[String], stream: &str, lines: &[Bytes]) {
        self.run(&["write", &endpoints.join(","), stream], &lines.join(&b'\n')).await;
    }

    /// Reads all `records` of the stream from each endpoint.
    pub(super) async fn read(&self, endpoints: &[String], stream: &str, records: usize) {
        self.run(&["read", &endpoints.join(","), stream, &records.to_string()], &[]).await;
    }

    async fn run(&self, arguments: &[&str], input: &[u8]) {
        let mut command = Command::new(&self.python);
        command.args(["-c", SCRIPT]).args(arguments).stdin(Stdio::piped()).kill_on_drop(true);
        // The user's own AWS settings must not reach this client.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"AWS_")) {
            command.env_remove(name);
        }
        let (key_id, secret) = KEY.split_once(':').expect("ID:SECRET");
        command.envs([
            ("AWS_ACCESS_KEY_ID", key_id),
            ("AWS_SECRET_ACCESS_KEY", secret),
            ("AWS_CONFIG_FILE", "/dev/null"),
            ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_CSM_ENABLED", "false"),
        ]);
        let mut child = command.spawn().expect("Python runs");
        child.stdin.take().expect("a pipe").write_all(input).await.expect("boto3 reads its input");
        assert!(child.wait().await.expect("our own child").success(), "boto3 failed");
    }
}
