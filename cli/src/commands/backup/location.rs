//! The arguments that say where backups are: a directory, or a bucket and how to reach it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use braid_backup::Store;
use braid_pipeline::secret::{S3_ACCESS_KEY_ID, S3_SECRET_ACCESS_KEY};
use braid_s3::{Address, Credentials, Http, Limits, Options, S3};

use crate::commands::resource::secrets::Source;
use crate::exit::Failure;

/// A failed request ends a backup or a restore, so the client waits out short outages.
const RETRIES: usize = 10;
const RETRY_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(clap::Args)]
pub struct Location {
    /// A directory, or s3://BUCKET/PATH
    location: PathBuf,
    /// The bucket's server, such as `https://s3.eu-west-1.amazonaws.com`
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// The bucket's region [default: us-east-1]
    #[arg(long, value_name = "REGION")]
    s3_region: Option<String>,
    /// A file with the S3 access key, ID:SECRET
    #[arg(long, value_name = "FILE", conflicts_with = "s3_key_env")]
    s3_key_file: Option<PathBuf>,
    /// The environment variable with that key
    #[arg(long, value_name = "VARIABLE")]
    s3_key_env: Option<String>,
    /// Instead of a key, use the AWS_* variables, or the role of this pod, container or EC2 instance
    #[arg(long, conflicts_with_all = ["s3_key_file", "s3_key_env"])]
    s3_ambient_credentials: bool,
    /// A PEM file with the CAs of the bucket's server, trusted beside the system's
    #[arg(long, value_name = "FILE")]
    s3_ca_file: Option<PathBuf>,
    /// Send requests to BUCKET.HOST instead of HOST/BUCKET
    #[arg(long)]
    s3_virtual_hosted: bool,
}

// The flags of the commands that write a backup. A doc comment would replace their help.
#[derive(clap::Args, Default)]
pub struct UploadArgs {
    /// Send no checksum with each file, for an S3 server that refuses it; Object Lock needs one
    #[arg(long)]
    s3_no_checksums: bool,
    /// Have the S3 server encrypt each file with this KMS key: its id, alias or ARN
    #[arg(long, value_name = "KEY")]
    s3_kms_key_id: Option<String>,
}

/// A flag that was given, and its value unless it is a switch.
type Flag = (&'static str, Option<String>);

impl Location {
    /// Sends no request yet.
    pub fn open(&self) -> Result<Store, Failure> {
        self.open_for_upload(&UploadArgs::default())
    }

    pub fn open_for_upload(&self, upload: &UploadArgs) -> Result<Store, Failure> {
        let s3_flag = self.s3_flags().chain(upload.flags()).next();
        match (self.location.to_string_lossy().split_once("://"), s3_flag) {
            (Some(("s3", bucket_and_path)), _) => {
                Ok(Store::in_bucket(self.bucket(bucket_and_path, upload)?, &self.location))
            }
            (Some((scheme, _)), _) if !scheme.contains('/') => {
                Err(Failure::usage(format!("{scheme}:// is not supported: give a directory or s3://BUCKET/PATH")))
            }
            (_, Some((flag, _))) => Err(Failure::usage(format!("{flag} applies only to s3://BUCKET/PATH"))),
            (_, None) => Ok(Store::at(&self.location)),
        }
    }

    /// Whether this is the local directory `dir`, or one below it.
    pub fn is_inside(&self, dir: &Path) -> bool {
        let existing = Path::new(".").join(&self.location).ancestors().find_map(|path| path.canonicalize().ok());
        self.s3_endpoint.is_none()
            && existing.zip(dir.canonicalize().ok()).is_some_and(|(path, dir)| path.starts_with(dir))
    }

    /// These arguments, for a shell.
    pub fn arguments(&self) -> String {
        let mut words = vec![shell_word(&self.location.to_string_lossy())];
        for (flag, value) in self.s3_flags() {
            words.push(flag.to_owned());
            words.extend(value.as_deref().map(shell_word));
        }
        words.join(" ")
    }

    fn bucket(&self, bucket_and_path: &str, upload: &UploadArgs) -> Result<S3, Failure> {
        let address = Address {
            bucket_and_path,
            endpoint: self.s3_endpoint.as_ref().ok_or_else(|| Failure::usage("an s3:// URL needs --s3-endpoint"))?,
            allows_endpoint_path: false,
            region: self.s3_region.as_deref().unwrap_or("us-east-1"),
            setting_prefix: "--s3-",
        };
        let options = Options {
            credentials: self.credentials()?,
            http: Http::Own { ca_file: self.s3_ca_file.clone() },
            is_virtual_hosted: self.s3_virtual_hosted,
            has_checksums: !upload.s3_no_checksums,
            kms_key_id: upload.s3_kms_key_id.clone(),
            limits: Limits { retries: RETRIES, retry_timeout: RETRY_TIMEOUT, ..Limits::default() },
        };
        S3::new(&address, options).map_err(Failure::usage)
    }

    fn credentials(&self) -> Result<Credentials, Failure> {
        if self.s3_ambient_credentials {
            return Ok(Credentials::Ambient);
        }
        let names = [S3_ACCESS_KEY_ID, S3_SECRET_ACCESS_KEY];
        let mut secrets =
            Source { stem: "s3-key", file: &self.s3_key_file, variable: &self.s3_key_env }.read(&names)?;
        let [Some(id), Some(secret)] = names.map(|name| secrets.remove(name)) else {
            return Err(Failure::usage("an s3:// URL needs --s3-key-file, --s3-key-env or --s3-ambient-credentials"));
        };
        Ok(Credentials::Key { id, secret })
    }

    fn s3_flags(&self) -> impl Iterator<Item = Flag> {
        let flags = [
            with_value("--s3-endpoint", self.s3_endpoint.as_ref()),
            with_value("--s3-region", self.s3_region.as_ref()),
            with_value("--s3-key-file", self.s3_key_file.as_deref().map(Path::display)),
            with_value("--s3-key-env", self.s3_key_env.as_ref()),
            switch("--s3-ambient-credentials", self.s3_ambient_credentials),
            with_value("--s3-ca-file", self.s3_ca_file.as_deref().map(Path::display)),
            switch("--s3-virtual-hosted", self.s3_virtual_hosted),
        ];
        flags.into_iter().flatten()
    }
}

impl UploadArgs {
    fn flags(&self) -> impl Iterator<Item = Flag> {
        let flags = [
            switch("--s3-no-checksums", self.s3_no_checksums),
            with_value("--s3-kms-key-id", self.s3_kms_key_id.as_ref()),
        ];
        flags.into_iter().flatten()
    }
}

fn with_value(flag: &'static str, value: Option<impl ToString>) -> Option<Flag> {
    Some((flag, Some(value?.to_string())))
}

fn switch(flag: &'static str, is_given: bool) -> Option<Flag> {
    is_given.then_some((flag, None))
}

pub fn shell_word(text: &str) -> String {
    let plain = text.chars().all(|character| character.is_alphanumeric() || "/:._-".contains(character));
    if plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
