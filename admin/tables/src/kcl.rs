//! The leases of a Kinesis Client Library application: which worker has a shard, and its checkpoint. Resets them.
//!
//! The attributes are those of `DynamoDBLeaseSerializer` in KCL 2 and 3. Every write of a worker is conditional on a lease's
//! counter. So a reset that raises the counter fences the lease's owner, and no old checkpoint can overwrite the new one.

use std::collections::BTreeSet;

use braid_client::{Client, Position, SequenceNumber, Shard, ShardId};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use serde_json::{Value, json};
use ts_rs::TS;

use crate::{BATCH_MAX, CallError, Tables};

const READER: &str = "braid-kcl-reset";
const FETCHES_AT_ONCE: usize = 16;

/// The checkpoint of a shard that is processed to its end.
const SHARD_END: &str = "SHARD_END";

#[derive(Debug, thiserror::Error)]
pub enum KclError {
    #[error(
        "there is no lease table {0:?}; KCL names it after the application, unless its configuration says otherwise"
    )]
    NoTable(String),
    #[error("table {table:?} does not hold KCL's leases for stream {stream} alone: {why}")]
    Foreign { table: String, stream: String, why: String },
    #[error("workers hold {0} of the leases; stop them first, or force the reset")]
    Held(usize),
    #[error("a KCL application begins at the oldest record, the newest one or a time")]
    Position,
    /// The outcome is unknown for the next [`BATCH_MAX`] leases.
    #[error("{done} leases are reset, and the others may not be; reset the application again: {cause}")]
    Partial { done: usize, cause: CallError },
    #[error(transparent)]
    Table(#[from] CallError),
    #[error(transparent)]
    Stream(#[from] braid_client::Error),
}

pub struct Lease {
    pub shard: ShardId,
    /// The worker that took it last. KCL leaves the name in place when a worker dies.
    pub owner: Option<String>,
    /// A sequence number, `TRIM_HORIZON`, `LATEST`, `AT_TIMESTAMP` or `SHARD_END`.
    pub checkpoint: String,
}

pub struct Application {
    client: Client,
    tables: Tables,
    stream: String,
    /// The table's ARN, or its name if the stream has no ARN.
    table: String,
    shards: Vec<Shard>,
    /// By shard.
    pub leases: Vec<Lease>,
}

/// What the `braid` command and the console show.
#[derive(Serialize, TS)]
#[ts(rename = "KclApplication")]
pub struct ApplicationSummary {
    workers: Vec<String>,
    leases: Vec<LeaseSummary>,
}

#[derive(Serialize, TS)]
struct LeaseSummary {
    shard: String,
    worker: Option<String>,
    checkpoint: String,
    checkpoint_arrival_ms: Option<u64>,
}

impl Application {
    /// Reads the table `name` in the stream's account and region.
    pub async fn read(client: &Client, stream: &str, name: &str) -> Result<Application, KclError> {
        let (described, shards) = tokio::try_join!(client.describe_stream(stream), client.list_shards(stream))?;
        let table = described.arn.as_deref().and_then(|arn| table_arn(arn, name)).unwrap_or_else(|| name.to_owned());
        let tables = Tables::new(client)?;
        let items = match tables.items("Scan", json!({ "TableName": table, "ConsistentRead": true })).await {
            Err(error) if error.is("ResourceNotFoundException") => return Err(KclError::NoTable(name.into())),
            items => items?,
        };
        let foreign = |why| KclError::Foreign { table: name.into(), stream: stream.into(), why };
        let mut leases = items.iter().map(Lease::from_item).collect::<Result<Vec<_>, _>>().map_err(foreign)?;
        leases.sort_by_key(|lease| lease.shard);
        for shard in &shards {
            let index = leases.binary_search_by_key(&shard.id, |lease| lease.shard).ok();
            let number = index.and_then(|index| leases[index].sequence_number());
            if number.is_some_and(|number| number.created_s != shard.starting_number.created_s) {
                return Err(foreign(format!("its checkpoint in {} is from another stream", shard.id)));
            }
        }
        Ok(Application { client: client.clone(), tables, stream: stream.into(), table, shards, leases })
    }

    /// The owners of the leases that are not finished.
    pub fn workers(&self) -> BTreeSet<&str> {
        self.leases.iter().filter_map(Lease::worker).collect()
    }

    pub fn summary(&self) -> ApplicationSummary {
        let lease = |lease: &Lease| LeaseSummary {
            shard: lease.shard.to_string(),
            worker: lease.worker().map(String::from),
            checkpoint: lease.checkpoint.clone(),
            checkpoint_arrival_ms: lease.sequence_number().map(|number| number.arrival_s * 1_000),
        };
        let workers = self.workers().into_iter().map(String::from).collect();
        ApplicationSummary { workers, leases: self.leases.iter().map(lease).collect() }
    }

    pub fn to_json(&self) -> Value {
        json!(self.summary())
    }

    /// Gives every shard of the stream a lease at `to`, without an owner. That includes closed shards whose leases KCL has
    /// deleted. Parents come first, so a child never starts before them.
    pub async fn reset(&self, to: Position, force: bool) -> Result<(), KclError> {
        if matches!(to, Position::AtSequence(_) | Position::AfterSequence(_)) {
            return Err(KclError::Position);
        }
        let held = self.leases.iter().filter_map(Lease::worker).count();
        if held > 0 && !force {
            return Err(KclError::Held(held));
        }
        let updates: Vec<_> = self.shards.iter().map(|shard| self.update(shard, to)).collect();
        let updates: Vec<Value> = stream::iter(updates).buffered(FETCHES_AT_ONCE).try_collect().await?;
        for (index, batch) in updates.chunks(BATCH_MAX).enumerate() {
            match self.tables.transact(batch).await {
                Ok(()) => {}
                Err(cause @ CallError::Refused { .. }) if index == 0 => return Err(cause.into()),
                Err(cause) => return Err(KclError::Partial { done: index * BATCH_MAX, cause }),
            }
        }
        Ok(())
    }

    async fn update(&self, shard: &Shard, to: Position) -> Result<Value, braid_client::Error> {
        let start = self.client.fetch(&self.stream, shard, to, 0, READER).await?;
        let last = start.continuation.filter(|number| !number.is_beginning());
        // After a record means after all the records that an aggregate may hold.
        let (checkpoint, within) = match last {
            _ if start.end_of_shard => (SHARD_END.to_owned(), 0),
            Some(number) if to != Position::TrimHorizon => (number.to_string(), i64::MAX),
            _ => ("TRIM_HORIZON".to_owned(), 0),
        };
        let mut set =
            "#checkpoint = :checkpoint, checkpointSubSequenceNumber = :within, ownerSwitchesSinceCheckpoint = :zero, \
                       startingHashKey = :first, endingHashKey = :last"
                .to_owned();
        let mut values = json!({
            ":checkpoint": { "S": checkpoint },
            ":within": { "N": within.to_string() },
            ":zero": { "N": "0" },
            ":one": { "N": "1" },
            ":first": { "S": shard.keys.start().to_string() },
            ":last": { "S": shard.keys.end().to_string() },
        });
        if !shard.parents.is_empty() {
            set += ", parentShardId = :parents";
            values[":parents"] = json!({ "SS": shard.parents.iter().map(ShardId::to_string).collect::<Vec<_>>() });
        }
        let removed = "leaseOwner, checkpointOwner, pendingCheckpoint, pendingCheckpointSubSequenceNumber, pendingCheckpointState";
        Ok(json!({ "Update": {
            "TableName": self.table,
            "Key": { "leaseKey": { "S": shard.id.to_string() } },
            "UpdateExpression": format!("SET {set} ADD leaseCounter :one REMOVE {removed}"),
            "ExpressionAttributeNames": { "#checkpoint": "checkpoint" },
            "ExpressionAttributeValues": values,
        } }))
    }
}

impl Lease {
    /// `None` if the checkpoint is a word.
    pub fn sequence_number(&self) -> Option<SequenceNumber> {
        SequenceNumber::parse(&self.checkpoint).ok()
    }

    /// Its owner, unless the shard is finished.
    pub fn worker(&self) -> Option<&str> {
        self.owner.as_deref().filter(|_| self.checkpoint != SHARD_END)
    }

    fn from_item(item: &Value) -> Result<Lease, String> {
        let text = |name: &str| item[name]["S"].as_str();
        let key = text("leaseKey").ok_or("an item has no leaseKey")?;
        // An application that reads several streams has keys such as ACCOUNT:STREAM:EPOCH:SHARD.
        let index = key.strip_prefix("shardId-").and_then(|index| index.parse().ok());
        Ok(Lease {
            shard: ShardId(index.ok_or_else(|| format!("the lease {key:?} is not named after a shard"))?),
            owner: text("leaseOwner").map(str::to_owned),
            checkpoint: text("checkpoint").ok_or_else(|| format!("the lease {key:?} has no checkpoint"))?.to_owned(),
        })
    }
}

fn table_arn(stream_arn: &str, table: &str) -> Option<String> {
    let [_, partition, _, region, account, _] = stream_arn.split(':').collect::<Vec<_>>()[..] else { return None };
    Some(format!("arn:{partition}:dynamodb:{region}:{account}:table/{table}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(key: &str, checkpoint: &str) -> Value {
        json!({ "leaseKey": { "S": key }, "leaseOwner": { "S": "w1" }, "checkpoint": { "S": checkpoint } })
    }

    #[test]
    fn a_finished_lease_has_no_worker() {
        let lease = |checkpoint| Lease::from_item(&item("shardId-000000000007", checkpoint)).unwrap();
        assert_eq!((lease("LATEST").shard, lease("LATEST").worker()), (ShardId(7), Some("w1")));
        assert_eq!(lease(SHARD_END).worker(), None);
    }

    #[test]
    fn other_tables_are_refused() {
        let several_streams = item("000000000000:orders:1:shardId-000000000007", "LATEST");
        assert!(Lease::from_item(&several_streams).is_err_and(|why| why.contains("not named after a shard")));
        assert!(Lease::from_item(&json!({ "id": { "S": "1" } })).is_err_and(|why| why.contains("no leaseKey")));
    }

    #[test]
    fn a_table_is_in_the_account_and_region_of_its_stream() {
        let arn = table_arn("arn:aws:kinesis:eu-west-1:123456789012:stream/orders", "billing");
        assert_eq!(arn.as_deref(), Some("arn:aws:dynamodb:eu-west-1:123456789012:table/billing"));
    }
}
