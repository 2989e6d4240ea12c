//! The table `braid_positions`. It fails over and is restored together with the rows, so it says what the database has.
//!
//! ```text
//! delivery          shard                          last_offset
//! UID               SHARD                          of the shard's last batch
//! UID.databases     HASH                           0; the delivery has written to this database under that name
//! UID.tables        TABLE.PASS                     0; the delivery has created this table
//! UID.gaps.SHARD    TABLE.LAST.VERSION[.unsure]    rows after this offset and up to LAST are missing
//! ```
//! Older workers use only the first kind of row. No row is ever deleted, since the user may lack that privilege.
//!
//! The table stores no epoch. A restored cluster counts epochs from an earlier value, and would be locked out.

use std::collections::BTreeMap;

use tokio_postgres::Row;

use super::locks::lock_key;
use super::pool::Session;
use super::table::quote;
use crate::sinks::claim::Identity;
use crate::stall::Stall;

/// One delivery's rows in the table, which is in the destination's schema.
pub struct Positions<'a> {
    table: String,
    uid: &'a str,
}

/// What the database says that it has.
pub struct Stored {
    pub identity: Identity,
    /// By shard.
    pub positions: BTreeMap<String, u64>,
    /// Those of the delivery's current table that still lack rows.
    pub gaps: Vec<Gap>,
}

/// Offsets before a shard's position whose rows the database has lost.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Gap {
    /// As in [`BatchId::shard`](crate::batch::BatchId::shard).
    pub shard: String,
    pub first: u64,
    pub last: u64,
    /// The version of the resource that found it.
    pub version: u64,
    /// The table may have the rows after all: the database had lost all positions, but not all rows.
    pub unsure: bool,
}

impl<'a> Positions<'a> {
    pub fn new(schema: &str, uid: &'a str) -> Positions<'a> {
        Positions { table: format!("{}.braid_positions", quote(schema)), uid }
    }

    pub async fn exists(&self, session: &Session) -> Result<bool, Stall> {
        Ok(!session.query("SELECT 1 WHERE to_regclass($1) IS NOT NULL", &[&self.table]).await?.is_empty())
    }

    /// Creates the table, and ends the transaction with `end` in the same message, so that no worker can freeze while it
    /// holds the lock. Without the lock, concurrent creations fail in spite of `IF NOT EXISTS`.
    pub async fn create(&self, session: Session, end: &str) -> Result<(), Stall> {
        let columns = "delivery text, shard text, last_offset bigint NOT NULL, PRIMARY KEY (delivery, shard)";
        let create = format!("CREATE TABLE IF NOT EXISTS {} ({columns})", self.table);
        let statements = format!("SELECT pg_advisory_xact_lock({}); {create}; {end}", lock_key(&self.table));
        session.end(&statements).await.map_err(|stall| {
            Stall(format!("{stall}. The delivery needs SELECT, INSERT and UPDATE on this table: {create}"))
        })
    }

    /// Stores the name of the database, by which a copy of it is recognized. Commits in the same message, as `create` does.
    pub async fn register(&self, session: Session, database: u64) -> Result<(), Stall> {
        let row = format!("('{}.databases', '{database:016x}', 0)", self.uid.replace('\'', "''"));
        let insert = format!("INSERT INTO {} (delivery, shard, last_offset) VALUES {row}", self.table);
        session.end(&format!("{insert} ON CONFLICT DO NOTHING; COMMIT")).await
    }

    /// Returns `false` if the delivery has created the table before, and was not reset since.
    pub async fn register_table(&self, session: &Session, table: u64, pass: u32) -> Result<bool, Stall> {
        let row = "(delivery, shard, last_offset) VALUES ($1 || '.tables', $2, 0)";
        let insert = format!("INSERT INTO {} {row} ON CONFLICT DO NOTHING RETURNING 1", self.table);
        Ok(!session.query(&insert, &[self.uid, &format!("{table:016x}.{pass}")]).await?.is_empty())
    }

    /// Planning checks the privileges, and locks no row.
    pub async fn check(&self, session: &Session) -> Result<(), Stall> {
        session.query(&format!("EXPLAIN {}", self.upsert(0, "0")), &[self.uid, ""]).await.map(drop)
    }

    /// Adds the rows about one shard, or about all, to `stored`. The table must exist.
    pub async fn load(&self, session: &Session, shard: Option<&str>, stored: &mut Stored) -> Result<(), Stall> {
        let select = format!("SELECT delivery, shard, last_offset::bigint FROM {} WHERE", self.table);
        let rows = if let Some(shard) = shard {
            let keys = "delivery = $1 AND shard = $2 OR delivery IN ($1 || '.databases', $1 || '.gaps.' || $2)";
            session.query(&format!("{select} {keys}"), &[self.uid, shard]).await?
        } else {
            session.query(&format!("{select} starts_with(delivery, $1)"), &[self.uid]).await?
        };
        for row in &rows {
            stored.add(self.uid, row);
        }
        Ok(())
    }

    /// Moves the shard's position to `offset`, but never back.
    pub async fn advance(&self, session: &Session, shard: &str, offset: u64) -> Result<(), Stall> {
        let upsert = self.upsert(offset.cast_signed(), "greatest(stored.last_offset, excluded.last_offset)");
        self.store(session, &upsert, [self.uid, shard]).await
    }

    /// Creates a gap of this `table`, or moves its beginning. It is closed once that is past its end.
    pub async fn store_gap(&self, session: &Session, table: u64, gap: &Gap) -> Result<(), Stall> {
        let name = format!("{table:016x}.{}.{}{}", gap.last, gap.version, if gap.unsure { ".unsure" } else { "" });
        let upsert = self.upsert(gap.first.cast_signed() - 1, "excluded.last_offset");
        self.store(session, &upsert, [&format!("{}.gaps.{}", self.uid, gap.shard), &name]).await
    }

    async fn store(&self, session: &Session, upsert: &str, key: [&str; 2]) -> Result<(), Stall> {
        if session.query(upsert, &key).await?.is_empty() {
            return Err(Stall(format!("PostgreSQL did not store the position in {}", self.table)));
        }
        Ok(())
    }

    fn upsert(&self, offset: i64, update: &str) -> String {
        format!(
            "INSERT INTO {} AS stored (delivery, shard, last_offset) VALUES ($1, $2, {offset})
             ON CONFLICT (delivery, shard) DO UPDATE SET last_offset = {update}
             RETURNING 1",
            self.table
        )
    }
}

impl Stored {
    pub fn position(&self, shard: &str) -> Option<u64> {
        self.positions.get(shard).copied()
    }

    /// Passes over a row of an unknown kind, which a later version may have written.
    fn add(&mut self, uid: &str, row: &Row) -> Option<()> {
        let (delivery, name, offset): (&str, &str, Option<i64>) = (row.get(0), row.get(1), row.get(2));
        match delivery.strip_prefix(uid)? {
            "" => _ = self.positions.insert(name.to_owned(), offset?.try_into().ok()?),
            ".databases" => _ = self.identity.known_as.insert(u64::from_str_radix(name, 16).ok()?),
            kind => {
                let mut parts = name.strip_prefix(&format!("{:016x}.", self.identity.table))?.split('.');
                let gap = Gap {
                    shard: kind.strip_prefix(".gaps.")?.to_owned(),
                    first: offset?.checked_add(1)?.try_into().ok()?,
                    last: parts.next()?.parse().ok()?,
                    version: parts.next()?.parse().ok()?,
                    unsure: parts.next().is_some(),
                };
                self.gaps.extend((gap.first <= gap.last).then_some(gap));
            }
        }
        Some(())
    }
}
