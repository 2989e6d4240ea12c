//! The credentials file: access keys, the users they belong to, and what these users may do.
//!
//! Invariant: no error shows a secret, because errors are logged.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use braid_env::text;
use braid_program::settings;
use braid_stream::access_key::SEPARATOR;
use serde::Deserialize;

use super::policy::{Policy, Statement};
use super::{Secret, User};
use crate::config::is_account;

/// An access key of the file.
#[derive(Clone, Debug)]
pub struct FileKey {
    /// The secret that requests are signed with.
    pub secret: Secret,
    /// The user it belongs to.
    pub user: Arc<User>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    key: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    id: String,
    secret: Secret,
    account: String,
    user: String,
    policy: Option<Vec<Written>>,
}

/// A statement as the file has it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    effect: String,
    action: Vec<String>,
    resource: Vec<String>,
    /// The networks that the call must come from. Empty: it may come from everywhere.
    #[serde(default)]
    from: Vec<String>,
}

/// Why a credentials file is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("credentials {}: {}", self.path.display(), self.why)]
pub struct CredentialsError {
    path: PathBuf,
    why: String,
}

/// Reads the file at `path`: its keys by id.
pub async fn read(path: &Path) -> Result<BTreeMap<String, FileKey>, CredentialsError> {
    let failed = |why: String| CredentialsError { path: path.to_path_buf(), why };
    let text = text::read(path).await.map_err(|e| failed(e.to_string()))?;
    parse(&text).map_err(failed)
}

/// Parses a credentials file.
///
/// # Errors
///
/// Say what is wrong with the file, and what is allowed.
pub fn parse(text: &str) -> Result<BTreeMap<String, FileKey>, String> {
    let file: File = settings::from_toml(text)?;
    let mut keys = BTreeMap::new();
    for Entry { id, secret, account, user: name, policy } in file.key {
        if !is_account(&account) {
            return Err(format!("key {id:?}: account {account:?} is not allowed: 12 digits"));
        }
        if id.is_empty() || id.contains(['/', ',', ' ', ':', SEPARATOR]) || secret.reveal().is_empty() {
            return Err(format!(
                "key {id:?}: its id or secret is empty, or the id has one of / , : ~ or a space in it"
            ));
        }
        let statement = |it: Written| Statement::of_user(&it.effect, it.action, it.resource)?.called_from(&it.from);
        let statements = policy.map(|all| all.into_iter().map(statement).collect::<Result<_, _>>()).transpose();
        let policy = statements.map_err(|why| format!("key {id:?}: {why}"))?.map(|all| Arc::new(Policy::of(all)));
        let user = Arc::new(User { account, name, policy, key: id.clone(), limits: Vec::new(), session: None });
        if keys.insert(id.clone(), FileKey { secret, user }).is_some() {
            return Err(format!("key {id:?} stands twice"));
        }
    }
    Ok(keys)
}
