//! The arguments that say where backups are: a directory, or a bucket and how to reach it.

use std::path::{Path, PathBuf};

use braid_backup::Store;
use braid_pipeline::secret::{S3_ACCESS_KEY_ID, S3_SECRET_ACCESS_KEY};
use object_store::aws::AwsCredential;

use super::s3::Bucket;
use crate::commands::resource::secrets::Source;
use crate::exit::Failure;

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
}

impl Location {
    /// Sends no request yet.
    pub fn open(&self) -> Result<Store, Failure> {
        self.open_with_checksums(true)
    }

    pub fn open_with_checksums(&self, checksums: bool) -> Result<Store, Failure> {
        let s3_flag = self.s3_flags().map(|(flag, _)| flag).chain((!checksums).then_some("--s3-no-checksums")).next();
        match (self.location.to_string_lossy().split_once("://"), s3_flag) {
            (Some(("s3", bucket_and_path)), _) => self.bucket(bucket_and_path, checksums).map(Store::new),
            (Some((scheme, _)), _) if !scheme.contains('/') => {
                Err(Failure::usage(format!("{scheme}:// is not supported: give a directory or s3://BUCKET/PATH")))
            }
            (_, Some(flag)) => Err(Failure::usage(format!("{flag} applies only to s3://BUCKET/PATH"))),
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
        let flags = self.s3_flags().map(|(flag, value)| format!(" {flag} {}", shell_word(&value)));
        shell_word(&self.location.to_string_lossy()) + &flags.collect::<String>()
    }

    fn bucket(&self, bucket_and_path: &str, checksums: bool) -> Result<Bucket, Failure> {
        let missing = |flag| Failure::usage(format!("an s3:// URL needs {flag}"));
        let endpoint = self.s3_endpoint.as_ref().ok_or_else(|| missing("--s3-endpoint"))?;
        let names = [S3_ACCESS_KEY_ID, S3_SECRET_ACCESS_KEY];
        let mut secrets =
            Source { stem: "s3-key", file: &self.s3_key_file, variable: &self.s3_key_env }.read(&names)?;
        let [Some(key_id), Some(secret_key)] = names.map(|name| secrets.remove(name)) else {
            return Err(missing("--s3-key-file or --s3-key-env"));
        };
        let region = self.s3_region.as_deref().unwrap_or("us-east-1");
        Bucket::new(bucket_and_path, endpoint, region, AwsCredential { key_id, secret_key, token: None }, checksums)
    }

    fn s3_flags(&self) -> impl Iterator<Item = (&'static str, String)> {
        let flags = [
            ("--s3-endpoint", self.s3_endpoint.clone()),
            ("--s3-region", self.s3_region.clone()),
            ("--s3-key-file", self.s3_key_file.as_ref().map(|file| file.display().to_string())),
            ("--s3-key-env", self.s3_key_env.clone()),
        ];
        flags.into_iter().filter_map(|(flag, value)| Some((flag, value?)))
    }
}

pub fn shell_word(text: &str) -> String {
    let plain = text.chars().all(|character| character.is_alphanumeric() || "/:._-".contains(character));
    if plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
