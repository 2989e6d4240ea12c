//! The cluster's key: a secret that all nodes share. The secrets of access keys in the catalog are computed with it, and
//! the keys of encrypted streams are sealed with it. So neither the catalog nor a backup gives them away.
//!
//! ```text
//!  the file    one key per line, 32 random bytes as base64, the newest first; lines that begin with # are comments
//! ```
//! Invariant: no text and no other node gets it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use braid_env::{random, text};
use braid_stream::catalog::ClusterKeyName;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// More are never needed: a former key is removed once nothing was made with it.
const KEYS_MAX: usize = 16;

/// Begins a signature at the end of a JSON object.
const SIGNATURE: &str = ",\"signature\":\"";

/// A cluster's key, and its former ones. Cheap to clone.
#[derive(Clone)]
pub struct ClusterKeys(Arc<Vec<(ClusterKeyName, Hmac<Sha256>)>>);

/// Why a file has no usable key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cluster_key {}: {}", self.path.display(), self.why)]
pub struct ClusterKeyError {
    path: PathBuf,
    why: String,
}

impl ClusterKeys {
    /// A new key, as a line of the file.
    pub fn create() -> String {
        let mut key = [0; 32];
        random::fill(&mut key);
        BASE64_STANDARD.encode(key)
    }

    /// Reads the file at `path`.
    pub async fn open(path: &Path) -> Result<ClusterKeys, ClusterKeyError> {
        let failed = |why: String| ClusterKeyError { path: path.to_path_buf(), why };
        let bytes = text::read_bytes(path).await.map_err(|e| failed(e.to_string()))?;
        ClusterKeys::parse(&String::from_utf8_lossy(&bytes)).map_err(failed)
    }

    /// Parses the content of the file.
    ///
    /// # Errors
    /// Say which line is wrong, but not what is in it.
    pub fn parse(text: &str) -> Result<ClusterKeys, String> {
        let mut keys = Vec::new();
        for (line, nth) in text.lines().zip(1..) {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let key = BASE64_STANDARD.decode(line).ok().filter(|key| key.len() == 32);
            let key = key.ok_or_else(|| format!("line {nth} is not 32 bytes as base64"))?;
            let mac = Hmac::<Sha256>::new_from_slice(&key).expect("any length is a key");
            let name: [u8; 32] = mac.clone().chain_update("name").finalize().into_bytes().into();
            keys.push((ClusterKeyName([name[0], name[1], name[2], name[3]]), mac));
        }
        match keys.len() {
            0 => Err("it has no key".into()),
            1..=KEYS_MAX => Ok(ClusterKeys(Arc::new(keys))),
            more => Err(format!("it has {more} keys: at most {KEYS_MAX} are allowed")),
        }
    }

    /// The first key of the file.
    pub fn newest(&self) -> ClusterKeyName {
        self.0[0].0
    }

    /// The key to make new secrets with: the catalog's `active` one, because other nodes may lack the newest.
    pub fn current(&self, active: Option<ClusterKeyName>) -> ClusterKeyName {
        active.unwrap_or_else(|| self.newest())
    }

    /// The keys' names, in the order of the file.
    pub fn names(&self) -> Vec<ClusterKeyName> {
        self.0.iter().map(|(name, _)| *name).collect()
    }

    /// Whether this is one of the keys.
    pub fn has(&self, name: ClusterKeyName) -> bool {
        self.0.iter().any(|(known, _)| *known == name)
    }

    /// Adds a signature to the text of a JSON object.
    pub fn signed(&self, object: &str) -> String {
        let open = object.strip_suffix('}').expect("the text of an object");
        let mac = self.0[0].1.clone().chain_update("signature ").chain_update(open).finalize().into_bytes();
        format!("{open}{SIGNATURE}{}\"}}", BASE64_URL_SAFE_NO_PAD.encode(mac))
    }

    /// Whether a node of this cluster has added the signature at the end of `text`.
    pub fn has_signed(&self, text: &str) -> bool {
        let parts = text.strip_suffix("\"}").and_then(|text| text.rsplit_once(SIGNATURE));
        let Some((open, mac)) = parts.and_then(|(open, mac)| Some((open, BASE64_URL_SAFE_NO_PAD.decode(mac).ok()?)))
        else {
            return false;
        };
        let signs = |key: &Hmac<Sha256>| key.clone().chain_update("signature ").chain_update(open).verify_slice(&mac);
        self.0.iter().any(|(_, key)| signs(key).is_ok())
    }

    /// The secret of the access key `id`. `None`: this node does not have the cluster key that it was made with.
    pub fn access_secret(&self, made_with: ClusterKeyName, id: &str) -> Option<String> {
        let secret = self.key(made_with)?.chain_update("access key ").chain_update(id).finalize();
        Some(BASE64_URL_SAFE_NO_PAD.encode(secret.into_bytes()))
    }

    /// The key that seals streams' keys. `None`: this node does not have this cluster key.
    pub fn stream_key(&self, sealed_with: ClusterKeyName) -> Option<[u8; 32]> {
        Some(self.key(sealed_with)?.chain_update("stream keys").finalize().into_bytes().into())
    }

    /// The key that encrypts resources' secrets. `None`: this node does not have this cluster key.
    pub fn secrets_key(&self, name: ClusterKeyName) -> Option<[u8; 32]> {
        Some(self.key(name)?.chain_update("resource secrets").finalize().into_bytes().into())
    }

    fn key(&self, name: ClusterKeyName) -> Option<Hmac<Sha256>> {
        self.0.iter().find(|(known, _)| *known == name).map(|(_, key)| key.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_key_still_computes_its_secrets() {
        let (old, new) = (ClusterKeys::create(), ClusterKeys::create());
        let before = ClusterKeys::parse(&old).unwrap();
        let secret = before.access_secret(before.newest(), "AKID").unwrap();
        let both = ClusterKeys::parse(&format!("# since December\n{new}\n\n{old}\n")).unwrap();
        assert_ne!(both.newest(), before.newest());
        assert_eq!(both.access_secret(before.newest(), "AKID"), Some(secret.clone()));
        assert_ne!(both.access_secret(both.newest(), "AKID"), Some(secret.clone()));
        assert_ne!(before.access_secret(before.newest(), "AKIE"), Some(secret));
        assert_eq!(ClusterKeys::parse(&new).unwrap().access_secret(before.newest(), "AKID"), None);
    }

    #[test]
    fn a_file_that_is_wrong_is_refused_without_showing_it() {
        let good = ClusterKeys::create();
        for (text, says) in [
            ("", "no key"),
            ("# a comment", "no key"),
            (&format!("{good}\nhush"), "line 2"),
            (&good[4..], "line 1"),
            (&[good.as_str(); 17].join("\n"), "17 keys"),
        ] {
            let why = ClusterKeys::parse(text).err().unwrap();
            assert!(why.contains(says) && !why.contains("hush"), "{why}");
        }
    }
}
