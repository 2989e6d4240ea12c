//! Lists the items of a kind, from one partition or from all of them.

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use serde_json::{Value, json};

use super::layout::Partition;
use super::{Document, Listing, Stored, Table, TableError};

const QUERIES_AT_ONCE: usize = 16;

impl Table {
    /// All documents whose names begin with `prefix`, sorted by name. A prefix with a slash reads only one partition.
    pub async fn list_each<D: Document>(&self, prefix: &str) -> Result<Listing<D>, TableError> {
        let mut all = Listing::default();
        self.visit(prefix, |page| {
            all.readable.extend(page.readable);
            all.unreadable.extend(page.unreadable);
            Ok::<_, TableError>(())
        })
        .await?;
        all.readable.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    /// The same, but it fails if one is unreadable.
    pub async fn list<D: Document>(&self, prefix: &str) -> Result<Vec<Stored<D>>, TableError> {
        let Listing { readable, unreadable } = self.list_each(prefix).await?;
        unreadable.first().map_or(Ok(readable), |first| Err(TableError::Refused(first.to_string())))
    }

    /// The same documents in bounded memory: page by page, in no order.
    pub async fn visit<D: Document, E: From<TableError>>(
        &self,
        prefix: &str,
        mut visit: impl FnMut(Listing<D>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut pages = self.pages(D::KIND, prefix).await?;
        while let Some(items) = pages.try_next().await? {
            visit(Listing::default().with(&items))?;
        }
        Ok(())
    }

    pub(crate) async fn pages(
        &self,
        kind: &str,
        prefix: &str,
    ) -> Result<BoxStream<'_, Result<Value, TableError>>, TableError> {
        let partitions = Partition::with_prefix(self.is_partitioned(kind).await?, kind, prefix);
        let next = move |request: Option<Value>| async move {
            let Some(mut request) = request else { return Ok(None) };
            let mut page = self.call("Query", request.clone()).await?;
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"].take();
            Ok(Some((page["Items"].take(), (!request["ExclusiveStartKey"].is_null()).then_some(request))))
        };
        let queries =
            partitions.iter().map(|partition| stream::try_unfold(Some(partition.query(prefix)), next).boxed());
        Ok(stream::iter(Vec::from_iter(queries)).flatten_unordered(QUERIES_AT_ONCE).boxed())
    }

    /// The first `most` documents whose names begin with `prefix`.
    pub async fn list_first<D: Document>(&self, prefix: &str, most: usize) -> Result<Listing<D>, TableError> {
        self.list_range(prefix, None, most).await
    }

    /// The first `most` documents whose names follow `after`. Fewer, with the unreadable ones, means that no more follow.
    pub async fn page<D: Document>(&self, after: Option<&str>, most: usize) -> Result<Listing<D>, TableError> {
        self.list_range("", after.filter(|after| !after.is_empty()), most).await
    }

    /// Reads a small share from each partition, and then more from those that may have earlier names than the last one found.
    async fn list_range<D: Document>(
        &self,
        prefix: &str,
        after: Option<&str>,
        most: usize,
    ) -> Result<Listing<D>, TableError> {
        let partitions = Partition::with_prefix(self.is_partitioned(D::KIND).await?, D::KIND, prefix);
        let (mut limit, mut items) = (most / partitions.len() + 2, Vec::<Value>::new());
        let mut requests = Vec::from_iter(partitions.iter().map(|partition| {
            let mut request = partition.query(prefix);
            after.inspect(|after| request["ExclusiveStartKey"] = partition.key(after));
            request
        }));
        while !requests.is_empty() {
            let query = move |mut request: Value| async move {
                request["Limit"] = json!(limit);
                self.call("Query", request.clone()).await.map(|page| (request, page))
            };
            let mut pages = stream::iter(std::mem::take(&mut requests)).map(query).buffer_unordered(QUERIES_AT_ONCE);
            while let Some((mut request, mut page)) = pages.try_next().await? {
                items.extend(page["Items"].as_array_mut().into_iter().flat_map(std::mem::take).filter(super::is_live));
                items.sort_by(|a, b| name(a).cmp(&name(b)));
                items.truncate(most);
                request["ExclusiveStartKey"] = page["LastEvaluatedKey"].take();
                requests.push(request);
            }
            let may_have_earlier = |read_to: &str| items.len() < most || Some(read_to) < items.last().and_then(name);
            requests.retain(|request| name(&request["ExclusiveStartKey"]).is_some_and(may_have_earlier));
            limit = (4 * limit).min(most.max(1));
        }
        Ok(Listing::default().with(&items.into()))
    }
}

impl<D> Listing<D> {
    /// For a [page](Table::page) of this size: its last name, if more may follow.
    pub fn continues_after(&self, most: usize) -> Option<String> {
        let last = self.readable.last().map(|item| &item.name).max(self.unreadable.last().map(|item| &item.name));
        last.filter(|_| self.readable.len() + self.unreadable.len() >= most).cloned()
    }
}

fn name(item: &Value) -> Option<&str> {
    item["n"]["S"].as_str()
}
