//! Opens a delivery's directory or bucket, within what the operator allows. [`braid_runner::sinks::files`] writes the files.

mod access;
#[cfg(test)]
mod tests;

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use braid_env::bucket::Directory;
use braid_runner::context::Secrets;
use braid_runner::sinks::files::store::{Location, Store, Volume};
use braid_s3::{Address, Http, KEY_BYTES_MAX, Limits, Options, S3};
use data_encoding::HEXLOWER;
use percent_encoding::percent_decode_str;
use sha2::{Digest, Sha256};
use url::Url;

use self::access::Access;
use crate::config::Config;
use crate::context::Worker;
use crate::stall::Stall;

const S3_TIMEOUT: Duration = Duration::from_secs(30);

/// Does no network I/O.
pub fn open_store(worker: &Worker, location: &Location, secrets: &Secrets) -> Result<Store, Stall> {
    let url = Url::parse(&location.url).map_err(|error| Stall::caused_by("the URL is malformed", &error))?;
    let store = match url.scheme() {
        "file" => open_directory(&worker.config, &url),
        "s3" => open_s3(worker, &url, Access::choose(worker, secrets, bucket_name(&url), location)?),
        other => Err(format!("files can't be written to {other}:// URLs")),
    };
    store.map_err(Stall)
}

/// Links in the URL are resolved once, to compare it with the allowed directories. No later call follows one.
fn open_directory(config: &Config, url: &Url) -> Result<Store, String> {
    let path = url.to_file_path().ok().filter(|path| path.components().all(|name| name != Component::ParentDir));
    let path = resolve(&path.ok_or_else(|| format!("{url} must be an absolute path without .."))?);
    for allowed in config.directories.iter().map(|allowed| resolve(allowed)) {
        if let Ok(below) = path.strip_prefix(&allowed) {
            let directory = Directory::confined(allowed, below.to_owned());
            return Ok(Store::new(Arc::new(directory), Volume::Disk, KEY_BYTES_MAX, format!("{path:?}")));
        }
    }
    Err(format!("the worker may not write to {path:?}: add it to `directories` in the worker's configuration"))
}

/// Resolves the links in the part of the path that exists.
fn resolve(path: &Path) -> PathBuf {
    let existing = |ancestor: &Path| {
        let mut resolved = ancestor.canonicalize().ok()?;
        resolved.extend(path.strip_prefix(ancestor).ok()?);
        Some(resolved)
    };
    path.ancestors().find_map(existing).unwrap_or_else(|| path.to_owned())
}

fn open_s3(worker: &Worker, url: &Url, access: Access) -> Result<Store, String> {
    let bucket = bucket_name(url);
    let path = percent_decode_str(url.path()).decode_utf8().map_err(|_| format!("the path of {url} is not UTF-8"))?;
    let address = Address {
        bucket_and_path: &format!("{bucket}/{path}"),
        endpoint: &access.endpoint,
        allows_endpoint_path: true,
        region: &access.region,
        setting_prefix: "the bucket's ",
    };
    let limits = Limits {
        retry_timeout: S3_TIMEOUT,
        timeout: S3_TIMEOUT,
        response_bytes_max: worker.config.memory_bytes as usize,
        ..Limits::default()
    };
    let options = Options { http: Http::Shared(worker.egress.http.clone()), limits, ..access.options };
    let s3 = S3::new(&address, options)?;
    let key_bytes_max = s3.key_bytes_max();
    let volume = Volume::Server(format!("s3-{}", HEXLOWER.encode(&Sha256::digest(&access.endpoint)[..4])));
    let description = format!("s3://{bucket} at {}", access.endpoint);
    Ok(Store::new(Arc::new(s3), volume, key_bytes_max, description))
}

fn bucket_name(url: &Url) -> &str {
    url.host_str().unwrap_or_default()
}
