//! What the commands for schemas, reference tables and dashboards share.

use std::fs::File;
use std::io;
use std::path::Path;

use braid_client::{Document, Documents};
use braid_env::time::unix_ms;
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::output::{Format, print_json, print_result, print_table, table};
use crate::units::time::utc;

pub async fn fetch(documents: &Documents, what: &str, name: &str) -> Result<Document, Failure> {
    documents.get(name).await?.ok_or_else(|| Failure::new(Exit::NotFound, format!("there is no {what} {name}")))
}

/// Of one that the caller may not read, it shows only the name.
pub async fn list(documents: &Documents, heading: &str, format: Format) -> Result<(), Failure> {
    let (mut rows, mut objects) = (table(&[heading, "version", "stored"]), Vec::new());
    for name in documents.list().await? {
        let found = documents.get(&name).await.ok().flatten();
        let (version, stored_ms) = found.map(|found| (found.version, unix_ms(found.created))).unzip();
        objects.push(json!({ "name": name, "version": version, "stored_ms": stored_ms }));
        rows.add_row([
            name,
            version.map_or("unknown".into(), |version| version.to_string()),
            stored_ms.map(utc).unwrap_or_default(),
        ]);
    }
    Ok(if format == Format::Json { print_json(&objects.into()) } else { print_table(&rows) }?)
}

/// Returns the version.
pub async fn replace(documents: &Documents, name: &str, old: Option<Document>, body: Vec<u8>) -> Result<u64, Failure> {
    let (version, revision) = old.map_or((1, 0), |old| (old.version + u64::from(old.body != body), old.revision));
    Ok(documents.put(name, revision, body.into()).await.map(|()| version)?)
}

pub async fn delete(documents: &Documents, what: &str, name: &str, format: Format) -> Result<(), Failure> {
    documents.delete(name, fetch(documents, what, name).await?.revision).await?;
    Ok(print_result(format, &format!("Deleted the {what} {name}."), json!({ "name": name, "deleted": true }))?)
}

/// `-` is standard input.
pub fn open(path: &Path) -> io::Result<Box<dyn io::Read>> {
    Ok(if path == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(path)?) })
}

pub fn read_text(path: &Path) -> Result<String, Failure> {
    open(path)
        .and_then(braid_env::text::read_from)
        .map_err(|error| Failure::usage(format!("can't read {}: {error}", path.display())))
}
