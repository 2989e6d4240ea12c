//! Reads secrets from the files and variables that the user names.
//!
//! Invariant: a secret is never an argument, which other users of the machine could see, and never in a message.

use std::path::PathBuf;

use braid_client::Secrets;
use braid_pipeline::{Http, secret};

use crate::exit::Failure;

/// The stem of each pair of flags, and the secrets that it holds, separated by colons.
const FLAGS: [(&str, &[&str]); 6] = [
    ("s3-key", &[secret::S3_ACCESS_KEY_ID, secret::S3_SECRET_ACCESS_KEY]),
    ("remote-key", &[secret::REMOTE_ACCESS_KEY_ID, secret::REMOTE_SECRET_ACCESS_KEY]),
    ("password", &[secret::PASSWORD]),
    ("token", &[secret::TOKEN]),
    ("signing-secret", &[secret::SIGNING_SECRET]),
    ("oauth", &[secret::OAUTH_CLIENT_ID, secret::OAUTH_CLIENT_SECRET]),
];

/// The values of `--STEM-file` and `--STEM-env`.
pub struct Source<'a> {
    pub stem: &'static str,
    pub file: &'a Option<PathBuf>,
    pub variable: &'a Option<String>,
}

// The flags of alerts, deliveries and triggers. A doc comment would replace the command's help.
#[derive(clap::Args)]
pub struct SigningSecret {
    /// A file with the secret that signs HTTP requests by Standard Webhooks: whsec_BASE64, or two during a rotation
    #[arg(long, value_name = "FILE", conflicts_with = "signing_secret_env")]
    signing_secret_file: Option<PathBuf>,
    /// The environment variable with that secret
    #[arg(long, value_name = "VARIABLE")]
    signing_secret_env: Option<String>,
}

impl SigningSecret {
    pub fn is_given(&self) -> bool {
        self.signing_secret_file.is_some() || self.signing_secret_env.is_some()
    }

    pub fn source(&self) -> Source<'_> {
        Source { stem: "signing-secret", file: &self.signing_secret_file, variable: &self.signing_secret_env }
    }
}

/// The secrets of a pair of flags; none for any other flag.
pub fn names(stem: &str) -> &'static [&'static str] {
    FLAGS.iter().find(|(known, _)| *known == stem).map_or(&[], |(_, names)| names)
}

impl Source<'_> {
    /// Refuses a secret that is not `usable`.
    pub fn read(&self, usable: &[&str]) -> Result<Secrets, Failure> {
        // The errors don't repeat the flag's value: the user may have typed the secret there.
        let (suffix, text) = match (self.file, self.variable) {
            (Some(file), _) => ("file", braid_env::text::read_blocking(file).map_err(|error| error.to_string())),
            (_, Some(name)) => ("env", std::env::var(name).map_err(|_| "no variable of that name holds text".into())),
            (None, None) => return Ok(Secrets::new()),
        };
        let refused = |why: String| Failure::usage(format!("--{}-{suffix}: {why}", self.stem));
        let names = names(self.stem);
        if !names.iter().all(|name| usable.contains(name)) {
            return Err(refused("does not apply to this destination; see --help".into()));
        }
        text.and_then(|text| parse(&text, names)).map_err(refused)
    }
}

fn parse(text: &str, names: &[&str]) -> Result<Secrets, String> {
    // Only a password may begin or end with a space.
    let text = if names == [secret::PASSWORD] { text.trim_matches(['\r', '\n']) } else { text.trim() };
    let parts: Vec<&str> = text.splitn(names.len(), ':').collect();
    if text.contains(char::is_control) || parts.len() < names.len() || parts.contains(&"") {
        return Err(format!("must hold one line with {}", if names.len() > 1 { "ID:SECRET" } else { "the secret" }));
    }
    if names == [secret::SIGNING_SECRET] {
        Http::signing_keys(text)?;
    }
    Ok(names.iter().zip(parts).map(|(name, part)| (name.to_string(), part.to_owned())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_one_line() {
        let values = |text, stem| parse(text, names(stem)).map(|secrets| Vec::from_iter(secrets.into_values()));
        assert_eq!(values("id:a:b \r\n", "s3-key").unwrap(), ["id", "a:b"]);
        assert_eq!(values(" a:b \r\n\n", "password").unwrap(), [" a:b "]);
        for (text, stem) in [("hunter2", "s3-key"), (":hunter2", "s3-key"), ("\n", "token"), ("a\nhunter2", "token")] {
            assert!(!values(text, stem).unwrap_err().contains("hunter2"));
        }
    }
}
