//! What a user with delegated rights sees: their own things, jobs and tunnels, without any secret.

use braid_stream::tables::devices::{AUTHORITY, DOCUMENT, THING};
use braid_stream::tables::{Condition, Item, Scan, TableAnswer, TableRead, Value};
use serde_json::Value as Json;

use super::{
    CREATE_JOB, DESCRIBE_JOB, Delegation, EXECUTION, JOB, Kind, KnownJobs, OPEN_TUNNEL, REVISION, TARGETS, TUNNEL,
    document, job_name,
};
use crate::aws::dynamodb::{TableFault, TableRequest};

/// A page's last key shows the name of an item that is hidden. So these are the only kinds that may be read at all.
const KINDS: [Kind; 8] = [
    Kind::InTable(AUTHORITY),
    Kind::InTable("gateway"),
    Kind::InTable(JOB),
    Kind::InTable(REVISION),
    Kind::InTable(TUNNEL),
    Kind::InStore(EXECUTION),
    Kind::InStore(TARGETS),
    Kind::InStore(THING),
];

impl Delegation {
    pub async fn read(&self, request: &TableRequest<'_>, read: TableRead) -> Result<TableAnswer, TableFault> {
        match read {
            TableRead::Get(keys) => self.read_items(request, keys).await,
            // A filter's count would tell the content of hidden items.
            TableRead::Scan(scan) if scan.index.is_none() && scan.filter == Condition::All(Vec::new()) => {
                self.read_page(request, scan).await
            }
            _ => Err(self.refusal()),
        }
    }

    async fn read_items(
        &self,
        request: &TableRequest<'_>,
        keys: Vec<(String, Item)>,
    ) -> Result<TableAnswer, TableFault> {
        keys.iter().try_for_each(|(table, key)| self.check_kind(table, key))?;
        let mut items = self.get(request, keys.clone()).await?;
        let mut jobs = KnownJobs::new();
        for ((table, _), item) in keys.iter().zip(&mut items) {
            if let Some(item) = item {
                self.show(request, &mut jobs, table, item).await??;
            }
        }
        Ok(TableAnswer::Items(items))
    }

    async fn read_page(&self, request: &TableRequest<'_>, scan: Box<Scan>) -> Result<TableAnswer, TableFault> {
        let table = scan.table.clone();
        let (items, last) = self.page(request, scan).await?;
        let mut jobs = KnownJobs::new();
        let mut shown = Vec::new();
        for mut item in items {
            self.check_kind(&table, &item)?;
            if self.show(request, &mut jobs, &table, &mut item).await?.is_ok() {
                shown.push(item);
            }
        }
        Ok(TableAnswer::Page { seen: shown.len(), items: shown, last })
    }

    fn check_kind(&self, table: &str, item: &Item) -> Result<(), TableFault> {
        if self.kind(table, item).is_none_or(|kind| KINDS.contains(&kind)) { Ok(()) } else { Err(self.refusal()) }
    }

    /// Removes the item's secrets. The inner error says why the user may not see it.
    async fn show(
        &self,
        request: &TableRequest<'_>,
        jobs: &mut KnownJobs,
        table: &str,
        item: &mut Item,
    ) -> Result<Result<(), TableFault>, TableFault> {
        let Some(kind) = self.kind(table, item) else { return Ok(Ok(())) };
        Ok(match kind {
            Kind::InTable(AUTHORITY) => self.blank(item, "key"),
            Kind::InStore(THING) => {
                let check = |action| self.check_thing(request, action, item);
                check(CREATE_JOB).or_else(|_| check(OPEN_TUNNEL)).and_then(|()| self.blank(item, "cert"))
            }
            Kind::InTable(JOB) => self.check_job(request, DESCRIBE_JOB, item),
            Kind::InTable(TUNNEL) => self.check_tunnel(request, item).await.map(drop),
            Kind::InStore(_) => {
                let job = match job_name(kind, item) {
                    Some(name) => self.job(request, jobs, name).await?,
                    None => None,
                };
                job.map_or_else(|| Err(self.refusal()), |job| self.check_job(request, DESCRIBE_JOB, job))
            }
            Kind::InTable(_) => Ok(()),
        })
    }

    /// Empties a text of the item's document. A null stays, because it says that a thing is revoked. So do the ids of registered
    /// certificates, without which `braid` would report a wrong state.
    fn blank(&self, item: &mut Item, field: &str) -> Result<(), TableFault> {
        let mut document = document(item).ok_or_else(|| self.refusal())?;
        if let Some(secret) = document.get_mut(field).filter(|secret| !secret.is_null()) {
            let words = secret.as_str().unwrap_or_default().split_whitespace();
            *secret = Vec::from_iter(words.filter(|word| word.starts_with("registered:"))).join(" ").into();
        }
        item.insert(DOCUMENT.into(), Value::S(Json::from(document).to_string()));
        Ok(())
    }
}
