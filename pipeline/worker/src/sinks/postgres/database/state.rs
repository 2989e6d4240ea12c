//! The table `braid.tables`: what a copy has of each of the source's tables. It commits together with the rows.

use std::collections::BTreeMap;

use braid_pipeline::TableName;
use braid_runner::sinks::NO_SNAPSHOT;
use serde::{Deserialize, Serialize};
use tokio_postgres::types::Type;

use super::layout::Layout;
use crate::sinks::postgres::pool::Session;
use crate::stall::Stall;

/// A stored format. `delivery` is a uid and a pass, since a reset begins anew. `source` is the source's name.
pub const COLUMNS: &str =
    "delivery text, name text, source text NOT NULL, state json NOT NULL, PRIMARY KEY (delivery, name)";

/// A stored format.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct TableState {
    /// The newest that an event has had. The events of earlier ones are passed over.
    pub generation: u64,
    /// Of the newest event with columns. Only a later one migrates the table. 0: the generation has no table yet.
    pub number: u64,
    pub beginning: Beginning,
    /// The stream has the generation's whole snapshot.
    pub is_loaded: bool,
    /// Of the table that users read. `None` if the copy has none.
    pub live: Option<Layout>,
    /// Of the table that takes this generation's rows until it has them all. They then replace the live ones at once.
    pub staged: Option<Layout>,
    /// The live table has the rows of another delivery, or from before a reset.
    pub is_inherited: bool,
    /// The source no longer has the table.
    pub is_dropped: bool,
    /// Why this generation's events are passed over.
    pub problem: Option<String>,
}

/// Whether the copy has got the first event of a generation, and so all others.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Beginning {
    /// It may wait in another shard.
    #[default]
    Awaited,
    Seen,
    Missed,
}

/// A row of [`select_states`].
#[derive(Deserialize)]
pub struct NamedState {
    pub name: String,
    pub state: TableState,
}

/// One pass of one delivery.
pub struct States {
    /// Only digits, letters and a dot.
    pub delivery: String,
    pub source: String,
}

pub fn delivery_key(uid: &str, pass: u32) -> String {
    format!("{uid}.{pass}")
}

pub fn select_states(delivery: &str) -> String {
    format!("SELECT name, state FROM braid.tables WHERE delivery = '{delivery}'")
}

impl TableState {
    /// Why the table differs from the source's until it is reloaded.
    pub fn reason(&self) -> Option<&str> {
        match &self.problem {
            _ if self.is_dropped => None,
            Some(problem) => Some(problem),
            None => (self.beginning == Beginning::Missed).then_some(NO_SNAPSHOT),
        }
    }

    /// Whether something is decided once all shards have caught up: that the beginning is missed, or that a reload is complete.
    pub fn awaits_barrier(&self) -> bool {
        let is_reloaded = self.staged.is_some() && self.is_loaded && self.beginning == Beginning::Seen;
        self.problem.is_none() && (self.beginning == Beginning::Awaited || is_reloaded)
    }
}

impl States {
    /// Those of these tables, or of all.
    pub async fn load(
        &self,
        session: &Session,
        names: Option<&[String]>,
    ) -> Result<BTreeMap<String, TableState>, Stall> {
        let select = format!(
            "SELECT name, state::text FROM ({}) AS own WHERE $1::text[] IS NULL OR name = ANY ($1)",
            select_states(&self.delivery)
        );
        let rows = session.call(session.client().query_typed(&select, &[(&names, Type::TEXT_ARRAY)])).await?;
        rows.iter().map(|row| Ok((row.get(0), parse(row.get(1))?))).collect()
    }

    pub async fn store(&self, session: &Session, states: &BTreeMap<String, TableState>) -> Result<(), Stall> {
        let names = Vec::from_iter(states.keys());
        let states = Vec::from_iter(states.values().map(|state| serde_json::to_string(state).expect("it has no map")));
        let upsert =
            "INSERT INTO braid.tables SELECT $1, name, $2, state::json FROM unnest($3, $4) AS given (name, state)
            ON CONFLICT (delivery, name) DO UPDATE SET state = excluded.state";
        let call = async {
            let delivery = &self.delivery;
            let source = &self.source;
            let parameters: [(&(dyn tokio_postgres::types::ToSql + Sync), Type); 4] =
                [(delivery, Type::TEXT), (source, Type::TEXT), (&names, Type::TEXT_ARRAY), (&states, Type::TEXT_ARRAY)];
            session.client().query_typed(upsert, &parameters).await
        };
        session.call(call).await.map(drop)
    }

    /// The other passes and deliveries that have a live table of this name.
    pub async fn owners(&self, session: &Session, name: &TableName) -> Result<Vec<(States, TableState)>, Stall> {
        let select = "SELECT delivery, source, state::text FROM braid.tables WHERE name = $1 AND delivery <> $2";
        let mut owners = Vec::new();
        for row in session.query(select, &[&name.to_string(), &self.delivery]).await? {
            owners.push((States { delivery: row.get(0), source: row.get(1) }, parse(row.get(2))?));
        }
        owners.retain(|(_, state)| state.live.is_some());
        Ok(owners)
    }
}

fn parse(json: &str) -> Result<TableState, Stall> {
    serde_json::from_str(json).map_err(|error| Stall::caused_by("a row of braid.tables is malformed", &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_has_golden_text() {
        let golden = concat!(
            r#"{"generation":5,"number":9,"beginning":"seen","is_loaded":true,"live":{"source":"u","oid":7,"reload":2,"#,
            r#""columns":[{"id":1,"name":"id","source_type":"numeric(5,2)","cast":"numeric","default":"1.00","is_dropped":false}],"#,
            r#""key":[1]},"staged":null,"is_inherited":false,"is_dropped":false,"problem":"why"}"#
        );
        assert_eq!(serde_json::to_string(&parse(golden).unwrap()).unwrap(), golden);
    }
}
