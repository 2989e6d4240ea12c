//! Appends a job's file to what is on disk already, and checks the whole.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use braid_remote::dial::{Address, Dialer};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use ring::digest::{Context, SHA256};
use serde::Deserialize;
use tokio::time::timeout;

const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const BUFFER_BYTES: usize = 128 << 10;

/// The member `file` of a job's document.
#[derive(Deserialize)]
pub struct JobFile {
    name: String,
    pub size: u64,
    sha256: String,
    url: String,
}

pub enum DownloadError {
    /// A retry may succeed.
    Transfer(String),
    /// The gateway serves too many other devices.
    Busy,
    Final(io::Error),
}

impl From<io::Error> for DownloadError {
    fn from(error: io::Error) -> DownloadError {
        DownloadError::Final(error)
    }
}

fn transfer(error: impl ToString) -> DownloadError {
    DownloadError::Transfer(error.to_string())
}

pub fn bytes_on_disk(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |metadata| metadata.len())
}

impl JobFile {
    /// Keeps the name, because installers look at its extension, but no character that a path or a shell would interpret.
    pub fn path_in(&self, directory: &Path) -> io::Result<PathBuf> {
        let name = self.name.replace(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c), "_");
        let name = name[name.len().saturating_sub(255)..].trim_start_matches(['.', '-']);
        fs::create_dir_all(directory.join("files"))?;
        Ok(directory.join("files").join(if name.is_empty() { "file" } else { name }))
    }

    pub async fn fetch_rest(&self, dialer: &Dialer, path: &Path) -> Result<(), DownloadError> {
        let mut file = File::options().create(true).append(true).open(path)?;
        let mut offset = file.metadata()?.len();
        if offset >= self.size {
            return Ok(());
        }
        tracing::info!("downloading from byte {offset} of {}", self.size);
        let mut response = timeout(STALL_TIMEOUT, self.get(dialer, offset)).await.map_err(transfer)??;
        match response.status() {
            StatusCode::PARTIAL_CONTENT => {}
            StatusCode::OK => {
                file.set_len(0)?;
                offset = 0;
            }
            StatusCode::TOO_MANY_REQUESTS => return Err(DownloadError::Busy),
            status => return Err(transfer(format!("the server answered {status}"))),
        }
        while offset < self.size {
            let frame = timeout(STALL_TIMEOUT, response.frame()).await.map_err(transfer)?;
            let data =
                frame.ok_or_else(|| transfer("it ended early"))?.map_err(transfer)?.into_data().unwrap_or_default();
            offset += data.len() as u64;
            if offset > self.size {
                return Err(io::Error::other("the file is larger than the document says").into());
            }
            file.write_all(&data)?;
        }
        Ok(file.sync_all()?)
    }

    async fn get(&self, dialer: &Dialer, offset: u64) -> Result<Response<Incoming>, DownloadError> {
        let parse = || {
            let url = self.url.parse::<Uri>().ok().filter(|url| url.scheme_str() == Some("https"))?;
            let address: Address = format!("{}:{}", url.host()?, url.port_u16().unwrap_or(443)).parse().ok()?;
            let request = Request::get(url.path_and_query()?.as_str()).header("host", url.authority()?.as_str());
            Some((address, request.header("range", format!("bytes={offset}-")).body(String::new()).ok()?))
        };
        let (address, request) = parse().ok_or_else(|| io::Error::other("the file has no https:// URL"))?;
        let stream = dialer.connect(&address).await.map_err(|error| transfer(format!("{address}: {error}")))?;
        let handshake = http1::Builder::new().max_buf_size(BUFFER_BYTES).handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = handshake.map_err(transfer)?;
        tokio::spawn(connection);
        sender.send_request(request).await.map_err(transfer)
    }

    /// Reads the disk, since a power cut may have corrupted an earlier part.
    pub async fn matches(&self, path: &Path) -> io::Result<bool> {
        let (mut file, mut hash, mut buffer) = (File::open(path)?, Context::new(&SHA256), vec![0; BUFFER_BYTES]);
        while let count @ 1.. = file.read(&mut buffer)? {
            hash.update(&buffer[..count]);
            tokio::task::yield_now().await;
        }
        Ok(data_encoding::HEXLOWER.encode(hash.finish().as_ref()).eq_ignore_ascii_case(&self.sha256))
    }
}
