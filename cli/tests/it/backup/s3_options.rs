//! A private CA, role credentials, address styles, checksums and KMS keys, for backups and for tiered storage.

use std::path::PathBuf;
use std::process::Output;
use std::sync::{Arc, Mutex};

use braid_node::config::NodeConfig;
use braid_node::tier::ObjectStore;
use braid_stream::ClusterId;
use tempfile::TempDir;
use tokio::io::{self, AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::{ServerConfig, crypto};

use super::BINARY;
use super::continuing::one_node;
use super::salvage::file;

const ROLE: &str =
    r#"{"AccessKeyId":"ROLEKEY","SecretAccessKey":"secret","Token":"role-token","Expiration":"2999-01-01T00:00:00Z"}"#;

/// An empty bucket behind TLS that refuses uploads, and the services for the roles of an EC2 instance and of a container.
struct Mock {
    endpoint: String,
    metadata_endpoint: String,
    home: TempDir,
    /// The heads of the requests to both.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Mock {
    async fn start() -> Mock {
        let home = tempfile::tempdir().unwrap();
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        std::fs::write(home.path().join("ca.pem"), identity.cert.pem()).unwrap();
        std::fs::write(home.path().join("s3.key"), "FILEKEY:secret").unwrap();
        let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
        #[expect(deprecated, reason = "ring has no post-quantum key exchange (docs/operate/security.md)")]
        let tls = ServerConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()));
        let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let tls = TlsAcceptor::from(Arc::new(tls.with_single_cert(vec![identity.cert.der().clone()], key).unwrap()));
        let requests = Arc::default();
        let endpoint = format!("https://127.0.0.1:{}", listen(Some(tls), &requests).await);
        let metadata_endpoint = format!("http://127.0.0.1:{}", listen(None, &requests).await);
        Mock { endpoint, metadata_endpoint, home, requests }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Runs `braid` beside the mock's files, with the mock as its only source of ambient credentials.
    async fn braid(&self, arguments: &str) -> Output {
        self.braid_with(&[], arguments).await
    }

    async fn braid_with(&self, variables: &[(&str, &str)], arguments: &str) -> Output {
        let mut command = Command::new(BINARY);
        command.env_clear().env("AWS_METADATA_ENDPOINT", &self.metadata_endpoint).current_dir(&self.home);
        command.envs(variables.iter().copied());
        command.args(arguments.split_whitespace()).output().await.unwrap()
    }

    async fn assert_fails(&self, arguments: &str, cause: &str) {
        let output = self.braid(arguments).await;
        assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(cause), "{output:?}");
    }

    /// Asserts that the last request has all these texts. Returns all requests since the last call.
    #[track_caller]
    fn assert_last_request(&self, texts: &[&str]) -> String {
        let requests = std::mem::take(&mut *self.requests.lock().unwrap());
        let last = requests.last().expect("a request");
        assert!(texts.iter().all(|text| last.contains(text)), "{last}");
        requests.concat()
    }
}

async fn listen(tls: Option<TlsAcceptor>, requests: &Arc<Mutex<Vec<String>>>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let requests = requests.clone();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            // A client that does not trust the certificate hangs up.
            let _ = match &tls {
                Some(tls) => async { respond(tls.accept(socket).await?, &requests).await }.await,
                None => respond(socket, &requests).await,
            };
        }
    });
    port
}

async fn respond(socket: impl AsyncRead + AsyncWrite + Unpin, requests: &Mutex<Vec<String>>) -> io::Result<()> {
    let mut socket = BufReader::new(socket);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && socket.read_line(&mut head).await? > 0 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    socket.read_exact(&mut vec![0; length.unwrap_or(0)]).await?;
    let (status, body) = match head.split(' ').nth(1).unwrap_or_default() {
        "/latest/api/token" => (200, "token"),
        "/latest/meta-data/iam/security-credentials/" => (200, "role"),
        "/latest/meta-data/iam/security-credentials/role" | "/container" => (200, ROLE),
        target if target.contains("list-type=2") => (200, "<ListBucketResult></ListBucketResult>"),
        _ if head.starts_with("PUT") => (400, "<Error><Code>KMS.DisabledException</Code></Error>"),
        _ => (404, ""),
    };
    requests.lock().unwrap().push(head);
    let response = format!("HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    socket.write_all(response.as_bytes()).await?;
    socket.shutdown().await
}

const WITH_ROLE: &[&str] = &["Credential=ROLEKEY/", "x-amz-security-token: role-token"];
const WITH_KMS_KEY: &[&str] = &[
    "x-amz-server-side-encryption: aws:kms",
    "x-amz-server-side-encryption-aws-kms-key-id: alias/braid",
    "x-amz-checksum-sha256: ",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_applies_or_refuses_each_option() {
    let mock = Mock::start().await;
    let bucket = format!("s3://lake --s3-endpoint {} --s3-ca-file ca.pem", mock.endpoint);
    let output = mock.braid(&format!("backup list {bucket} --s3-ambient-credentials")).await;
    assert!(output.status.success(), "{output:?}");
    mock.assert_last_request(WITH_ROLE);

    let mut cluster = one_node("");
    cluster.start_all().await;
    let create = format!("backup create {bucket} --s3-key-file s3.key --endpoint {}", cluster.endpoints()[0]);
    mock.assert_fails(&format!("{create} --s3-kms-key-id alias/braid"), "the server can't use the KMS key").await;
    let requests = mock.assert_last_request(&[WITH_KMS_KEY, &["if-none-match: *", "Credential=FILEKEY/"]].concat());
    assert!(!requests.contains("/latest/"), "{requests}");

    mock.assert_fails(&format!("{create} --s3-virtual-hosted"), "--s3-virtual-hosted needs an endpoint").await;
    mock.assert_fails(&format!("{create} --s3-ambient-credentials"), "cannot be used with").await;
    for flag in ["--s3-ambient-credentials", "--s3-ca-file=ca.pem", "--s3-virtual-hosted", "--s3-kms-key-id=key"] {
        let name = flag.split('=').next().unwrap();
        mock.assert_fails(&format!("backup create directory {flag}"), &format!("{name} applies only to s3://")).await;
    }
    mock.assert_fails("backup list directory", "there is no such directory").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ambient_credentials_follow_the_variables_of_the_sdks() {
    let mock = Mock::start().await;
    let list =
        format!("backup list s3://lake --s3-endpoint {} --s3-ca-file ca.pem --s3-ambient-credentials", mock.endpoint);
    let uri = format!("{}/container", mock.metadata_endpoint);
    let container = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", uri.as_str());
    std::fs::write(mock.path("token"), "sesame\r\n").unwrap();
    for token in [("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "token"), ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "sesame")]
    {
        let output = mock.braid_with(&[container, token], &list).await;
        assert!(output.status.success(), "{output:?}");
        let requests = mock.assert_last_request(WITH_ROLE);
        assert!(requests.contains("authorization: sesame\r\n") && !requests.contains("/latest/"), "{requests}");
    }

    let endpoint = format!("{}/other/", mock.metadata_endpoint);
    mock.braid_with(&[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &endpoint)], &list).await;
    mock.assert_last_request(&["/other/latest/api/token"]);

    let session = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret"), ("AWS_SESSION_TOKEN", "sesame\r")];
    for (variables, cause) in [
        (&session[..], "the session token must be"),
        (&[container, ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "sesame\nsesame")], "the container's token must be"),
        (&[container, ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "absent")], "the token file absent"),
        (&[("AWS_EC2_METADATA_DISABLED", "true")], "AWS_EC2_METADATA_DISABLED"),
    ] {
        let error = String::from_utf8(mock.braid_with(variables, &list).await.stderr).unwrap();
        assert!(error.contains(cause) && !error.contains("sesame"), "{error}");
    }
    assert_eq!(*mock.requests.lock().unwrap(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tiered_storage_applies_or_refuses_each_option() {
    let mock = Mock::start().await;
    let bucket = format!("object_store = 's3://lake'\nobject_store_endpoint = '{}'\n", mock.endpoint);
    let ca_file = format!("object_store_ca_file = {:?}\n", mock.path("ca.pem"));
    let mut cluster = one_node(&bucket);
    let config = file(&cluster, "node-1.toml");
    let check = format!("node --check --online --config {config} --object-store-ca-file ca.pem");
    mock.assert_fails(&check, "either object_store_key_file or object_store_ambient_credentials").await;
    mock.braid(&format!("{check} --object-store-ambient-credentials on")).await;
    mock.assert_last_request(WITH_ROLE);

    cluster = one_node(&format!("{bucket}object_store_key_file = {:?}", mock.path("s3.key")));
    let base = std::fs::read_to_string(cluster.config(0)).unwrap();
    let error_of_upload = async |settings: &str| {
        let text = format!("{settings}\n{base}");
        let config = NodeConfig::from_sources(Some(("node.toml".as_ref(), &text)), [], []).unwrap();
        match ObjectStore::open(&config.object_store_config().unwrap()).await {
            Ok(store) => store.write_marker(ClusterId([7; 16])).await.unwrap_err().to_string(),
            Err(why) => why,
        }
    };
    assert!(error_of_upload("").await.contains("no trusted CA has issued"));
    assert!(error_of_upload("object_store_virtual_hosted = 'on'").await.contains("object_store_virtual_hosted needs"));
    error_of_upload(&ca_file).await;
    let plain = mock.assert_last_request(&["PUT /lake/", "Credential=FILEKEY/"]);
    assert!(!plain.contains("checksum") && !plain.contains("encryption") && !plain.contains("/latest/"), "{plain}");
    let all = format!("{ca_file}object_store_checksums = 'on'\nobject_store_kms_key_id = 'alias/braid'");
    assert!(error_of_upload(&all).await.contains("the server can't use the KMS key"));
    mock.assert_last_request(WITH_KMS_KEY);

    let flags =
        format!("--object-store s3://lake --object-store-endpoint {} --object-store-key-file s3.key", mock.endpoint);
    let salvage = format!("node salvage --data-dir data --to salvaged {flags} --object-store-checksums on");
    mock.assert_fails(&salvage, "a salvage only reads the object store").await;
    mock.assert_fails(&format!("dev --throwaway {flags}"), "cannot be used with").await;
}
