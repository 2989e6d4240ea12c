//! What a table's name means: a stream, or else a reference table.

use braid_client::{Client, Position, Reason, Shard};
use braid_duckdb::{Session, create_reference};
use braid_schema::ReferenceTable;

use crate::Error;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Relation {
    Stream(String),
    Reference(String),
}

impl Relation {
    /// Fails unless the cluster lets this client read it now.
    pub async fn authorize(client: &Client, name: &str, reader: &str) -> Result<Relation, Error> {
        let Some(shards) = shards(client, name).await? else { return Ok(Relation::Reference(name.into())) };
        let shard = shards.last().ok_or_else(|| Error::Query(format!("stream {name} has no shard yet")))?;
        client.fetch(name, shard, Position::Latest, 0, reader).await?;
        Ok(Relation::Stream(name.into()))
    }
}

/// `None` for a reference table.
pub async fn shards(client: &Client, name: &str) -> Result<Option<Vec<Shard>>, Error> {
    match client.list_shards(name).await {
        Err(error)
            if matches!(error.reason(), Some(Reason::StreamNotFound | Reason::PermissionDenied))
                && client.references().exists(name).await.unwrap_or(false) =>
        {
            Ok(None)
        }
        listed => Ok(Some(listed?)),
    }
}

/// Makes a reference table the session's, unless that has this revision. Returns the revision.
pub async fn load_reference(session: &mut Session, client: &Client, name: &str, revision: u64) -> Result<u64, Error> {
    let found = client.references().get_unless(name, revision).await?;
    let found = found.ok_or_else(|| Error::Query(format!("reference table {name} was deleted")))?;
    if found.revision != revision {
        let table = ReferenceTable::decode(&found.body).map_err(|reason| Error::Query(format!("{name}: {reason}")))?;
        session.run(&create_reference(name, &table, session.directory())?).await?;
    }
    Ok(found.revision)
}
