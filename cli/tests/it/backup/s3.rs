//! Backups in a bucket.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;

use braid_client::{PutRecord, StreamSettings};
use braid_jepsen::cluster::Cluster;
use serde_json::Value;
use tempfile::NamedTempFile;
use tokio::io::{self, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, oneshot};

use super::continuing::read;
use super::{BINARY, STREAM, braid};

const URL: &str = "s3://lake/nightly é";
const ENCODED_PATH: &str = "nightly%20%C3%A9";

struct Access {
    endpoint: String,
    key: NamedTempFile,
}

impl Access {
    fn new(port: u16, key: &str) -> Access {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("\u{feff}{key}\r\n")).unwrap();
        Access { endpoint: format!("http://127.0.0.1:{port}"), key: file }
    }

    fn flags(&self) -> [&str; 4] {
        ["--s3-endpoint", &self.endpoint, "--s3-key-file", self.key.path().to_str().unwrap()]
    }

    fn braid(&self, arguments: &[&str]) -> Result<Value, (String, i32)> {
        braid(&[arguments, &self.flags()].concat())
    }

    /// Looks at the bucket without Braid.
    fn curl(&self, method: &str, target: &str) -> Vec<u8> {
        let output = std::process::Command::new("curl")
            .args(["--fail", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "braid:secret"])
            .args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--request", method])
            .arg(format!("{}/lake{target}", self.endpoint))
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout
    }

    /// The keys below [`URL`].
    fn files(&self) -> BTreeSet<String> {
        let listing = String::from_utf8(self.curl("GET", "?list-type=2")).unwrap();
        listing.split("<Key>nightly é/").skip(1).map(|rest| rest.split('<').next().unwrap().to_owned()).collect()
    }
}

/// The server ends when its standard input is closed.
pub async fn start_seaweedfs() -> (Child, u16) {
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/pipeline-server"));
    let mut server = script.arg("seaweedfs").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let port = BufReader::new(server.stdout.as_mut().unwrap()).lines().next_line().await.unwrap();
    let port = port.expect("the server starts").parse().unwrap();
    (server, port)
}

/// Starts a backup through a relay, and returns when the relay holds its last PUT. The sender releases that.
async fn held_backup(port: u16, create: &[&str]) -> (Child, oneshot::Sender<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let access = Access::new(listener.local_addr().unwrap().port(), "braid:secret");
    let (hold, mut held) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, port, hold.clone()));
        }
    });
    let mut backup = Command::new(BINARY).args(create).args(access.flags()).stderr(Stdio::piped()).spawn().unwrap();
    tokio::select! {
        Some((release, has_checksum)) = held.recv() => {
            assert_eq!(has_checksum, !create.contains(&"--s3-no-checksums"));
            (backup, release)
        }
        _ = backup.wait() => panic!("{:?}", backup.wait_with_output().await),
    }
}

/// With each held PUT, `hold` learns whether it has a checksum.
async fn relay(
    client: TcpStream,
    port: u16,
    hold: mpsc::UnboundedSender<(oneshot::Sender<()>, bool)>,
) -> io::Result<()> {
    let (mut requests, mut to_client) = client.into_split();
    let (mut responses, mut to_server) = TcpStream::connect(("127.0.0.1", port)).await?.into_split();
    tokio::spawn(async move { io::copy(&mut responses, &mut to_client).await });
    let mut bytes = Vec::with_capacity(1 << 16);
    while requests.read_buf(&mut bytes).await? > 0 {
        let text = String::from_utf8_lossy(&bytes);
        if text.starts_with("PUT") && text.contains(".json HTTP") {
            let (release, released) = oneshot::channel();
            if hold.send((release, text.contains("x-amz-checksum-sha256: "))).is_ok() {
                released.await.map_err(io::Error::other)?;
            }
        }
        to_server.write_all(&bytes).await?;
        bytes.clear();
    }
    Ok(())
}

fn one_node() -> Cluster {
    let dir = tempfile::tempdir().unwrap();
    let data_dirs = vec![dir.path().join("node")];
    Cluster::configure(Path::new(BINARY), "throttle = \"off\"", dir, data_dirs)
}

#[track_caller]
fn assert_fails(result: Result<Value, (String, i32)>, code: i32, reason: &str) {
    assert!(matches!(&result, Err((why, exit)) if *exit == code && why.contains(reason)), "{result:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_in_seaweedfs_are_incremental_whole_and_restorable() {
    let (_server, port) = start_seaweedfs().await;
    let mut cluster = one_node();
    cluster.start_all().await;
    let (client, s3) = (cluster.client().await, Access::new(port, "braid:secret"));
    client.create_and_wait_active(STREAM, 1, StreamSettings::default()).await.unwrap();
    client.set_compression(STREAM, false).await.unwrap();
    client.append(STREAM, vec![PutRecord::new("k", "x".repeat(500_000))], None).await.unwrap();
    let create = ["backup", "create", URL, "--keep", "1", "--endpoint", &cluster.endpoints()[0]];

    assert_fails(Access::new(port, "braid:wrong").braid(&create), 1, "SignatureDoesNotMatch");
    assert_fails(Access::new(port, "reader:secret").braid(&create), 1, "AccessDenied");
    assert_fails(s3.braid(&["backup", "list", "s3://absent"]), 1, "NoSuchBucket");

    held_backup(port, &[&create[..], &["--s3-no-checksums"]].concat()).await.0.kill().await.unwrap();
    assert_fails(s3.braid(&["backup", "verify", URL]), 4, "has no backup");
    let leftovers = s3.files();
    assert!(s3.braid(&create).unwrap()["copied_bytes"].as_u64().unwrap() > 500_000);
    assert!(!leftovers.is_empty() && leftovers.is_disjoint(&s3.files()));

    client.append(STREAM, vec![PutRecord::new("k", "later")], None).await.unwrap();
    let (slower, release) = held_backup(port, &create).await;
    let faster = s3.braid(&create).unwrap();
    release.send(()).unwrap();
    let slower = slower.wait_with_output().await.unwrap();
    assert!(String::from_utf8_lossy(&slower.stderr).contains("another process wrote"), "{slower:?}");
    assert!(faster["copied_bytes"].as_u64().unwrap() < 500_000, "{faster}");
    assert_eq!(s3.braid(&["backup", "list", &format!("{URL}/")]).unwrap()["backup"], faster["backup"]);

    let copy = tempfile::tempdir().unwrap();
    std::fs::create_dir(copy.path().join("files")).unwrap();
    for file in s3.files() {
        std::fs::write(copy.path().join(&file), s3.curl("GET", &format!("/{ENCODED_PATH}/{file}"))).unwrap();
    }
    let contents = s3.braid(&["backup", "verify", URL]).unwrap();
    assert_eq!(contents, braid(&["backup", "verify", copy.path().to_str().unwrap()]).unwrap());

    let mut restored = one_node();
    s3.braid(&["restore", URL, "--config", restored.config(0).to_str().unwrap()]).unwrap();
    restored.start_all().await;
    assert!(read(&restored.client().await, STREAM, None).await.unwrap().0 == [&"x".repeat(500_000), "later"]);

    let expired = s3.files().into_iter().find(|file| file.ends_with(".log")).unwrap();
    s3.curl("DELETE", &format!("/{ENCODED_PATH}/{expired}"));
    assert_fails(s3.braid(&create), 1, "it is missing");
    assert_fails(s3.braid(&["backup", "verify", URL]), 1, &expired);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_redirect_and_unusable_arguments_are_refused() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let s3 = Access::new(listener.local_addr().unwrap().port(), "id:secret");
    tokio::spawn(async move {
        let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            if line.is_empty() {
                let response = b"HTTP/1.1 307 Temporary Redirect\r\nlocation: /other\r\ncontent-length: 0\r\n\r\n";
                lines.get_mut().write_all(response).await.unwrap();
            }
        }
    });
    for (location, code, reason) in [
        (URL, 1, "307"),
        ("directory", 2, "--s3-endpoint applies only to"),
        ("gs://lake", 2, "gs:// is not supported"),
        ("s3://", 2, "the bucket's name"),
        ("s3://lake/../other", 2, "the path in the bucket"),
    ] {
        assert_fails(s3.braid(&["backup", "list", location]), code, reason);
    }
    assert_fails(s3.braid(&["backup", "list", URL, "--s3-region", "a\nb"]), 2, "--s3-region must");
    assert_fails(braid(&["backup", "create", "directory", "--s3-no-checksums"]), 2, "--s3-no-checksums applies only");
    assert_fails(braid(&["backup", "list", URL]), 2, "needs --s3-endpoint");
    assert_fails(braid(&["backup", "list", URL, "--s3-endpoint", &s3.endpoint]), 2, "needs --s3-key-file");
    let with_path = Access { endpoint: format!("{}/lake", s3.endpoint), ..s3 };
    assert_fails(with_path.braid(&["backup", "list", URL]), 2, "--s3-endpoint must");
}
