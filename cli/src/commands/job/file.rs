//! Puts a job's file where the gateways read it. The copy is named by its SHA-256, so no later job changes it.

use std::fs::{File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use braid_devices::jobs::JobFile;
use braid_devices::registry::{GatewayReport, Registry};
use braid_env::bucket::Bucket;
use braid_s3::{Address, Credentials, Options, S3, explain};
use ring::digest::{Context, SHA256};

use crate::exit::{Exit, Failure};
use crate::output::waiting;

/// S3 takes 10,000 parts.
const PART_BYTES: u64 = 8 << 20;
const FILE_BYTES_MAX: u64 = 64 << 30;
/// Gateways start only after the cluster's first thing.
const GATEWAY_POLLS: u32 = 60;
const GATEWAY_POLL: Duration = Duration::from_millis(250);

#[derive(clap::Args)]
pub struct FileArgs {
    /// A file for the devices, or s3://BUCKET/KEY in the gateways' location
    #[arg(long)]
    pub file: Option<PathBuf>,
    /// How long each URL of the file is valid
    #[arg(long, value_name = "DURATION", default_value = "1h", requires = "file")]
    #[arg(value_parser = super::create::parse_seconds)]
    url_expires: u64,
    /// If the gateways' files are in S3: its server
    #[arg(long, value_name = "URL", requires_all = ["file", "s3_key_file"])]
    s3_endpoint: Option<String>,
    /// The bucket's region
    #[arg(long, value_name = "REGION", default_value = "us-east-1", requires = "s3_endpoint")]
    s3_region: String,
    /// A file with the S3 access key, ID:SECRET
    #[arg(long, value_name = "FILE", requires = "s3_endpoint")]
    s3_key_file: Option<PathBuf>,
}

/// A file's size and SHA-256.
type Digest = (u64, String);

impl FileArgs {
    pub async fn store(&self, registry: &Registry) -> Result<Option<JobFile>, Failure> {
        let Some(path) = &self.file else { return Ok(None) };
        let (shown, location) = (path.to_string_lossy(), location(registry).await?);
        let is_object = shown.starts_with("s3://");
        let object = shown.strip_prefix(&format!("{location}/")).filter(|_| is_object);
        if is_object && object.is_none() {
            return Err(Failure::usage(format!("the gateways serve only files in {location}")));
        }
        if !is_object && !path.is_file() {
            let why = if path.exists() { "is not a regular file" } else { "does not exist" };
            return Err(Failure::usage(format!("--file: {shown} {why}")));
        }
        let bucket = self.bucket(&location)?;
        let store = async {
            match (&bucket, object) {
                (Some(bucket), Some(key)) => {
                    digest(async |at| Ok(bucket.get(key, at..at + PART_BYTES).await?.into())).await
                }
                (Some(bucket), None) => upload(path, bucket).await,
                (None, _) => copy(path, location.as_ref()).await,
            }
        };
        let (size, sha256) = waiting(format!("Reading {shown}"), store)
            .await
            .map_err(|error| Failure::failed(format!("can't serve {shown} from {location}: {error}")))?;
        Ok(Some(JobFile {
            name: path.file_name().unwrap_or_default().to_string_lossy().into(),
            size,
            key: object.unwrap_or(&sha256).to_owned(),
            sha256,
            secret: new_secret()?,
            url_valid_s: self.url_expires,
        }))
    }

    fn bucket(&self, location: &str) -> Result<Option<S3>, Failure> {
        let remedy = match (location.strip_prefix("s3://"), self.s3_endpoint.as_ref().zip(self.s3_key_file.clone())) {
            (Some(bucket_and_path), Some((endpoint, key_file))) => {
                let address = Address {
                    bucket_and_path,
                    endpoint,
                    allows_endpoint_path: false,
                    region: &self.s3_region,
                    setting_prefix: "--s3-",
                };
                let credentials = Credentials::checked_key_file(key_file).map_err(Failure::usage)?;
                return S3::new(&address, Options::new(credentials)).map(Some).map_err(Failure::usage);
            }
            (Some(_), None) => "give --s3-endpoint and --s3-key-file",
            (None, Some(_)) => "--s3-endpoint does not apply",
            (None, None) if Path::new(location).is_dir() => return Ok(None),
            (None, None) => "run this command on a machine that has that directory",
        };
        Err(Failure::usage(format!("the gateways' files are in {location}: {remedy}")))
    }
}

/// A device may reach any gateway, so all must name the same one.
async fn location(registry: &Registry) -> Result<String, Failure> {
    let refuse = |why: String| Failure::new(Exit::Refused, why).hint("Give all gateways the same [files] location.");
    for _ in 0..GATEWAY_POLLS {
        if let [first, others @ ..] = &registry.list::<GatewayReport>().await?[..] {
            if let Some(other) = others.iter().find(|other| other.document.files != first.document.files) {
                return Err(refuse(format!("{} and {} don't serve the same files", first.title(), other.title())));
            }
            return first.document.files.clone().ok_or_else(|| refuse(format!("{} serves no files", first.title())));
        }
        tokio::time::sleep(GATEWAY_POLL).await;
    }
    Err(Failure::new(Exit::Refused, "--file needs a running gateway, which says where files belong"))
}

async fn copy(path: &Path, directory: &Path) -> io::Result<Digest> {
    let mut copy = tempfile::NamedTempFile::new_in(directory)?;
    let (size, sha256) = read_file(path, async |part| copy.write_all(part)).await?;
    // The gateways run as another user. The directory's mode decides who may read.
    copy.as_file().set_permissions(Permissions::from_mode(0o644))?;
    copy.as_file().sync_all()?;
    copy.persist(directory.join(&sha256))?;
    File::open(directory)?.sync_all()?;
    Ok((size, sha256))
}

async fn upload(path: &Path, bucket: &S3) -> io::Result<Digest> {
    let expected = read_file(path, async |_| Ok(())).await?;
    let mut upload = bucket.put_in_parts(&expected.1).await?;
    let result = match read_file(path, async |part| upload.put_part(part.to_vec().into()).await.map_err(explain)).await
    {
        Ok(sent) if sent == expected => upload.complete().await.map(|_| sent).map_err(explain),
        other => other.and(Err(io::Error::other("it has changed during the upload"))),
    };
    if result.is_err() {
        let _ = upload.abort().await;
    }
    result
}

async fn read_file(path: &Path, mut write: impl AsyncFnMut(&[u8]) -> io::Result<()>) -> io::Result<Digest> {
    let file = File::open(path)?;
    digest(async |_| {
        let mut part = Vec::new();
        if (&file).take(PART_BYTES).read_to_end(&mut part)? > 0 {
            write(&part).await?;
        }
        Ok(part)
    })
    .await
}

/// `read` returns the part at an offset. Only the last one is short.
async fn digest(mut read: impl AsyncFnMut(u64) -> io::Result<Vec<u8>>) -> io::Result<Digest> {
    let (mut size, mut hash) = (0, Context::new(&SHA256));
    loop {
        let part = read(size).await?;
        hash.update(&part);
        size += part.len() as u64;
        if !(1..=FILE_BYTES_MAX).contains(&size) {
            return Err(io::Error::other(format!("a file must have 1 byte to {} GiB", FILE_BYTES_MAX >> 30)));
        }
        if part.len() < PART_BYTES as usize {
            return Ok((size, hex(hash.finish().as_ref())));
        }
        tokio::task::yield_now().await; // for Ctrl-C
    }
}

fn new_secret() -> Result<String, Failure> {
    let random = ring::rand::generate::<[u8; 32]>(&ring::rand::SystemRandom::new());
    Ok(hex(&random.map_err(|_| Failure::failed("the system has no random numbers"))?.expose()))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
