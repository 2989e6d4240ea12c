//! Fetches the reference tables that a query joins.
//!
//! Invariant: a repeated step gets the versions that its first attempt had.

use braid_client::{Client, Document};
use braid_pipeline::ReferenceMark;
use braid_schema::ReferenceTable;
use tokio::task::block_in_place;

use crate::stall::Stall;

pub struct Reference {
    pub mark: ReferenceMark,
    pub table: ReferenceTable,
}

impl Reference {
    pub fn new(mark: ReferenceMark, body: &[u8]) -> Result<Reference, Stall> {
        let table =
            ReferenceTable::decode(body).map_err(|reason| Stall(format!("reference table {}: {reason}", mark.name)))?;
        Ok(Reference { mark, table })
    }

    /// The newest version, unless it has this revision.
    pub async fn fetch_unless(client: &Client, name: &str, revision: u64) -> Result<Option<Reference>, Stall> {
        let found = client.references().get_unless(name, revision).await?;
        let found = found
            .ok_or_else(|| Stall(format!("there is no reference table {name}: `braid reference set` stores one")))?;
        (found.revision != revision).then(|| Reference::from_document(name, found)).transpose()
    }

    /// The versions in `marks`, and otherwise the newest. `is_updated`: a user has changed the query since those.
    pub async fn fetch_all(
        client: &Client,
        names: &[String],
        marks: &[ReferenceMark],
        is_updated: bool,
    ) -> Result<Vec<Reference>, Stall> {
        let mut references = Vec::new();
        for name in names {
            if let Some(ReferenceMark { version, revision, .. }) = marks.iter().find(|mark| mark.name == *name) {
                if let Some(kept) =
                    client.references().version(name, *version).await?.filter(|kept| kept.revision == *revision)
                {
                    references.push(Reference::from_document(name, kept)?);
                    continue;
                }
                if !is_updated {
                    return Err(Stall(format!(
                        "an unfinished step needs version {version} of reference table {name}, which is gone. After any \
                         update, the query goes on with the newest, and may lose or repeat rows of that step"
                    )));
                }
            }
            references.extend(Reference::fetch_unless(client, name, 0).await?);
        }
        Ok(references)
    }

    fn from_document(name: &str, Document { version, revision, body, .. }: Document) -> Result<Reference, Stall> {
        block_in_place(|| Reference::new(ReferenceMark { name: name.into(), version, revision }, &body))
    }
}
