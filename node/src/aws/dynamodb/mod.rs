//! Tables for leases: the part of DynamoDB's API that KCL and similar libraries use, on the same port as the Kinesis API.
//!
//! ```text
//!  endpoint ─▶ sigv4 ─▶ allowed? ─▶ an operation: JSON ─▶ TableRead, TableCommand ─▶ Tables::call ─▶ JSON
//! ```
//! Invariant: an operation only translates, except in `devices.rs`, `delegation/` and `batch.rs`. If a change may have been made,
//! the answer never says that it was refused: it is an internal error, after which AWS's SDKs try again.
//!
//! Not here: what tables do (`braid_stream::tables`), and everything else that DynamoDB can. It is refused by name.

mod batch;
mod definition;
mod delegation;
mod devices;
pub(super) mod endpoint;
mod expressions;
pub(super) mod input;
pub(super) mod json;
mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use braid_env::time::Instant;
use braid_stream::device_store;
use braid_stream::tables::{
    Action, Condition, Described, Item, Scan, SettingChange, TableAnswer, TableCommand, TableError, TableRead,
    TableSettings, TableSpec, What, Write, Written,
};
use futures_util::FutureExt;
use serde_json::{Value as Json, json};

use self::definition::{check, description, index, known_types, schema, types};
use self::delegation::Delegation;
use self::input::Input;
use super::Shared;
use super::denial::denied;
use super::sigv4::{Caller, Identified};
use super::wire::fault::Fault;
use super::wire::raw;
use crate::access::Operation;
use crate::audit::{Event, Parameters};
use crate::call::{Call, Certainty, Error, Origin, Reason, TableCall, TableResult};
use crate::config::{is_account, is_region};
use crate::memory::Unread;
use crate::service::{AuthorizationError, Intent, TableTarget, Target};

/// The prefix of `X-Amz-Target`.
pub const SERVICE: &str = "DynamoDB_20120810";

/// The content type of requests and answers.
pub const JSON: &str = "application/x-amz-json-1.0";

/// The service in a signature's scope, and in the names of actions.
pub const SIGNED_FOR: &str = "dynamodb";

/// The largest request, in bytes. The command made from it has to fit into what one node forwards to another.
pub const BODY_BYTES_MAX: usize = 3 << 20;

/// A page of items, in bytes: DynamoDB's.
const PAGE_BYTES: usize = 1 << 20;

/// Items in a transaction or batch: DynamoDB's.
const ITEMS_MAX: usize = 100;

/// Table names in a page: DynamoDB's.
const NAMES_MAX: usize = 100;

/// The longest `ClientRequestToken`: DynamoDB's.
const TOKEN_CHARS_MAX: usize = 36;

/// The only members of a request that reach the audit log: no items.
const AUDITED: &[&str] = &[
    "TableName",
    "ResourceArn",
    "IndexName",
    "DeletionProtectionEnabled",
    "KeySchema",
    "BillingMode",
    "TimeToLiveSpecification",
    "GlobalSecondaryIndexUpdates",
    "TagKeys",
    "Tags",
];

/// A refusal, with DynamoDB's name for it.
#[derive(Debug)]
pub struct TableFault {
    pub status: u16,
    kind: String,
    message: String,
    /// Another field of the answer.
    more: Option<(&'static str, Json)>,
}

impl TableFault {
    fn new(kind: &str, message: impl Into<String>) -> TableFault {
        let kind = format!("com.amazonaws.dynamodb.v20120810#{kind}");
        TableFault { status: 400, kind, message: message.into(), more: None }
    }

    fn invalid(message: impl Into<String>) -> TableFault {
        let kind = "com.amazon.coral.validate#ValidationException".into();
        TableFault { status: 400, kind, message: message.into(), more: None }
    }

    /// After this, SDKs try again.
    fn internal(message: impl Into<String>) -> TableFault {
        TableFault { status: 500, ..TableFault::new("InternalServerError", message) }
    }

    /// The answer's body.
    pub fn body(&self) -> String {
        let mut body = json!({ "__type": self.kind, "message": self.message });
        if let Some((name, value)) = &self.more {
            body[*name] = value.clone();
        }
        body.to_string()
    }
}

impl From<Fault> for TableFault {
    fn from(fault: Fault) -> TableFault {
        let kind = format!("com.amazon.coral.service#{}", fault.kind.name());
        TableFault { status: fault.kind.status(), kind, message: fault.message.unwrap_or_default(), more: None }
    }
}

/// A parameter is missing or wrong.
impl From<String> for TableFault {
    fn from(why: String) -> TableFault {
        TableFault::invalid(why)
    }
}

impl From<Error> for TableFault {
    fn from(error: Error) -> TableFault {
        match (&error.certainty, &error.reason) {
            (Certainty::NotDone, Reason::Unsupported | Reason::NotPossible) => TableFault::invalid(error.message),
            _ => TableFault::internal(error.message),
        }
    }
}

impl From<AuthorizationError> for TableFault {
    fn from(error: AuthorizationError) -> TableFault {
        match error {
            AuthorizationError::Denied { denied: why, .. } => denied(*why).into(),
            AuthorizationError::Unresolved(error) => error.into(),
        }
    }
}

impl From<TableError> for TableFault {
    fn from(error: TableError) -> TableFault {
        let local = |table: &str| table.split_once('/').map_or(table, |(_, name)| name).to_string();
        match error {
            TableError::NoTable(table) => {
                let text = format!("Requested resource not found: Table: {} not found", local(&table));
                TableFault::new("ResourceNotFoundException", text)
            }
            TableError::Exists(table) => {
                TableFault::new("ResourceInUseException", format!("Table already exists: {}", local(&table)))
            }
            TableError::Protected(table) => {
                let text = "Resource cannot be deleted as it is currently protected against deletion. Disable deletion \
                            protection first.";
                TableFault::invalid(format!("{text} Table: {}", local(&table)))
            }
            TableError::Invalid(why) => TableFault::invalid(why),
            TableError::Full(why) => TableFault::new("LimitExceededException", why),
            TableError::Conditions(_) => TableFault::new("ConditionalCheckFailedException", FAILED),
            TableError::TokenReused => TableFault::new("IdempotentParameterMismatchException", error.to_string()),
        }
    }
}

const FAILED: &str = "The conditional request failed";

/// One call.
struct TableRequest<'a> {
    api: &'a Shared,
    caller: Caller,
    call: Call,
    /// Set if the caller lacks this call's right on the devices' table, and may only use some of its items.
    delegation: OnceLock<Delegation>,
}

/// What an operation returns: a JSON object, or a refusal.
type Answer = Result<Json, TableFault>;

impl Shared {
    /// Serves a call of `operation`, which is the end of `X-Amz-Target`.
    pub(super) async fn serve_tables(
        &self,
        operation: &str,
        Identified { caller, principal, .. }: Identified,
        body: &[u8],
        deadline: Instant,
    ) -> Answer {
        let call = Call { principal, origin: Origin::Client, deadline, unread: Unread::default() };
        let raw = raw::of_json(body).ok_or_else(Fault::unreadable)?;
        let asked = TableRequest { api: self, caller, call, delegation: OnceLock::new() };
        // Boxed as `dyn`: otherwise, the type of the caller's future is nested too deeply for the compiler, which only a build
        // with optimization shows.
        let answer = asked.carry_out(operation, Input::of(&raw)?).boxed().await;
        let is_denied = answer.as_ref().is_err_and(|fault| fault.kind.ends_with("AccessDeniedException"));
        let row = Operation::find(SIGNED_FOR, operation);
        if let Some(row) = row.filter(|row| self.service.audit.audits(&asked.call, row, is_denied)) {
            let event = Event::new(&asked.call.principal, row, Parameters::from_json(body, AUDITED));
            // A transaction has no action of its own.
            let event = Event { action: row.id.into(), ..event };
            self.service.audit.note_event(match &answer {
                Ok(_) => event,
                Err(fault) => event.failed(&fault.kind, &fault.message),
            });
        }
        answer
    }
}

impl TableRequest<'_> {
    #[rustfmt::skip] // one line per operation
    async fn carry_out(&self, operation: &str, input: Input<'_>) -> Answer {
        match operation {
            "BatchGetItem" => self.batch_get(input).await,
            "BatchWriteItem" => self.batch_write(input).await,
            "CreateTable" => self.create(input).await,
            "DeleteItem" => self.write_one(operation, input, |key, _| Ok(What::Delete(key))).await,
            "DeleteTable" => self.delete(input).await,
            "DescribeContinuousBackups" | "UpdateContinuousBackups" => self.backups(operation, input).await,
            "DescribeTable" => self.describe(input).await,
            "DescribeTimeToLive" => self.describe_ttl(input).await,
            "GetItem" => self.get(input).await,
            "ListTables" => self.list(input).await,
            "ListTagsOfResource" => self.tags(operation, input).await,
            "PutItem" => self.write_one(operation, input, |item, _| Ok(What::Put(item))).await,
            "Query" => self.scan(operation, input).await,
            "Scan" => self.scan(operation, input).await,
            "TagResource" | "UntagResource" => self.tags(operation, input).await,
            "TransactWriteItems" => self.transact(input).await,
            "UpdateItem" => self.write_one(operation, input, |key, input| Ok(What::Update(key, input.actions()?))).await,
            "UpdateTable" => self.update(input).await,
            "UpdateTimeToLive" => self.update_ttl(input).await,
            _ => Err(TableFault {
                kind: "com.amazon.coral.service#UnknownOperationException".into(),
                ..TableFault::invalid(format!(
                    "{operation} is not served here: Braid has tables for the leases of consumer libraries such as KCL, not \
                     all of DynamoDB"
                ))
            }),
        }
    }

    /// The cluster's name for a table that a request names, by name or by ARN, if the caller may do this to it.
    async fn table(&self, operation: &str, name: Option<&str>) -> Result<String, TableFault> {
        Ok(self.indexed_table(operation, name, None).await?.qualified_name())
    }

    /// The same table as policies see it, for a request that may read one of its indexes.
    async fn indexed_table(
        &self,
        operation: &str,
        name: Option<&str>,
        index: Option<&str>,
    ) -> Result<TableTarget, TableFault> {
        let name = Input::required("TableName", name)?;
        let Caller { account, region } = &self.caller;
        let (region, account, name) = match name.strip_prefix("arn:") {
            None => (region.as_str(), account.as_str(), name),
            Some(rest) => match rest.split(':').collect::<Vec<_>>()[..] {
                [_, SIGNED_FOR, region, account, table] if is_region(region) && is_account(account) => {
                    (region, account, table.strip_prefix("table/").unwrap_or_default())
                }
                _ => return Err(TableFault::invalid(format!("Invalid table ARN: {name}"))),
            },
        };
        if name == device_store::TABLE {
            if !operation.ends_with("Item") && !["Query", "Scan"].contains(&operation) {
                return Err(TableFault::invalid(format!(
                    "{name} is built in, and takes only calls for items: not {operation}"
                )));
            }
            // Policies see it as a part of the devices' table.
            self.allows(operation, TableTarget::new(account, region, braid_stream::tables::devices::TABLE, None))
                .await?;
            return Ok(TableTarget::new(account, region, name, index));
        }
        let is_sound = (3..=255).contains(&name.len())
            && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"_.-".contains(&it));
        if !is_sound {
            let text = "TableName must be at least 3 characters long and at most 255 characters long, of a-z, A-Z, 0-9, _, - and .";
            return Err(TableFault::invalid(text));
        }
        let table = TableTarget::new(account, region, name, index);
        self.allows(operation, table.clone()).await?;
        Ok(table)
    }

    async fn allows(&self, operation: &str, table: TableTarget) -> Result<(), TableFault> {
        let operation = Operation::find(SIGNED_FOR, operation).expect("every served operation has a row");
        match self.api.service.access.authorize(&self.call, operation, Intent::On(Target::Table(table.clone()))).await {
            Err(AuthorizationError::Denied { denied, .. }) => self.delegate(operation, table, *denied),
            authorized => Ok(authorized?),
        }
    }

    async fn read(&self, read: TableRead) -> Result<TableAnswer, TableFault> {
        match self.delegation.get() {
            Some(delegation) => delegation.read(self, read).boxed().await,
            None => self.read_all(read).await,
        }
    }

    /// Also the items that the caller may not see.
    async fn read_all(&self, read: TableRead) -> Result<TableAnswer, TableFault> {
        match self.api.service.tables.call(&self.call, &TableCall::Read(read)).await?? {
            TableResult::Read(answer) => Ok(answer),
            TableResult::Written(_) => Err(TableFault::internal("a question was answered as a change")),
        }
    }

    async fn change(&self, mut change: TableCommand) -> Result<Result<Vec<Written>, TableError>, TableFault> {
        if let TableCommand::Write(writes) | TableCommand::WriteOnce { writes, .. } = &mut change {
            self.guard(writes).boxed().await?;
        }
        match self.delegation.get() {
            Some(delegation) => delegation.change(self, change).boxed().await,
            None => self.propose(change).await,
        }
    }

    async fn propose(&self, change: TableCommand) -> Result<Result<Vec<Written>, TableError>, TableFault> {
        match self.api.service.tables.call(&self.call, &TableCall::Change(change)).await? {
            Ok(TableResult::Written(written)) => Ok(Ok(written)),
            Ok(TableResult::Read(_)) => Err(TableFault::internal("a change was answered as a question")),
            Err(refused) => Ok(Err(refused)),
        }
    }

    async fn described(&self, table: &str) -> Result<(Described, TableSettings), TableFault> {
        match self.read(TableRead::DescribeWithSettings(table.into())).await? {
            TableAnswer::TableWithSettings(described, settings) => Ok((described, *settings)),
            // The cluster's feature level has no settings yet.
            TableAnswer::Table(described) => Ok((described, TableSettings::default())),
            _ => Err(TableFault::internal("a table was described as something else")),
        }
    }

    async fn description(&self, table: &str) -> Answer {
        let (described, settings) = self.described(table).await?;
        Ok(description(table, &described, &settings))
    }

    async fn create(&self, input: Input<'_>) -> Answer {
        let table = self.table("CreateTable", input.text("TableName")?).await?;
        if !input.list("Tags")?.is_empty() {
            self.table("TagResource", input.text("TableName")?).await?;
        }
        let types = types(input, &BTreeMap::new())?;
        let schema = schema(input, &types)?;
        let mut indexes = BTreeMap::new();
        for list in ["GlobalSecondaryIndexes", "LocalSecondaryIndexes"] {
            for it in input.list(list)? {
                let (name, index) = index(Input::of(it)?, &types)?;
                indexes.insert(name, index);
            }
        }
        let settings = settings::from_create(input)?;
        let is_protected = input.flag("DeletionProtectionEnabled")?.unwrap_or(false);
        let spec = TableSpec { schema, indexes, is_protected };
        check(&spec)?;
        self.change(TableCommand::CreateWithSettings { at_ms: 0, table: table.clone(), spec, settings }).await??;
        Ok(json!({ "TableDescription": self.description(&table).await? }))
    }

    async fn delete(&self, input: Input<'_>) -> Answer {
        let table = self.table("DeleteTable", input.text("TableName")?).await?;
        let mut was = self.description(&table).await?;
        self.change(TableCommand::Delete { table }).await??;
        was["TableStatus"] = "DELETING".into();
        Ok(json!({ "TableDescription": was }))
    }

    async fn describe(&self, input: Input<'_>) -> Answer {
        let table = self.table("DescribeTable", input.text("TableName")?).await?;
        Ok(json!({ "Table": self.description(&table).await? }))
    }

    async fn update(&self, input: Input<'_>) -> Answer {
        let table = self.table("UpdateTable", input.text("TableName")?).await?;
        let mut spec = self.described(&table).await?.0.spec;
        let settings = settings::from_update(input)?;
        let types = types(input, &known_types(&spec))?;
        let (mut add, mut remove) = (BTreeMap::new(), Vec::new());
        for change in input.list("GlobalSecondaryIndexUpdates")? {
            let change = Input::of(change)?;
            if let Some(it) = change.object("Create")? {
                let (name, index) = index(it, &types)?;
                add.insert(name, index);
            }
            if let Some(it) = change.object("Delete")? {
                remove.push(Input::required("IndexName", it.text("IndexName")?)?.to_string());
            }
        }
        let protect = input.flag("DeletionProtectionEnabled")?;
        spec.indexes.retain(|name, _| !remove.contains(name));
        spec.indexes.extend(add.clone());
        if !add.is_empty() {
            check(&spec)?;
        }
        self.change(TableCommand::ChangeWithSettings { table: table.clone(), add, remove, protect, settings })
            .await??;
        Ok(json!({ "TableDescription": self.description(&table).await? }))
    }

    async fn list(&self, input: Input<'_>) -> Answer {
        let Caller { account, region } = &self.caller;
        self.allows("ListTables", TableTarget::new(account, region, "*", None)).await?;
        let prefix = format!("{account}.{region}/");
        let after = input.text("ExclusiveStartTableName")?.map(|name| format!("{prefix}{name}"));
        let limit = input.count("Limit")?.unwrap_or(NAMES_MAX).clamp(1, NAMES_MAX);
        let list = TableRead::List { prefix: prefix.clone(), after, limit };
        let TableAnswer::Names(names, more) = self.read(list).await? else {
            return Err(TableFault::internal("names were answered as something else"));
        };
        let names: Vec<&str> = names.iter().map(|it| &it[prefix.len()..]).collect();
        let mut answer = json!({ "TableNames": names });
        if let Some(last) = names.last().filter(|_| more) {
            answer["LastEvaluatedTableName"] = (*last).into();
        }
        Ok(answer)
    }

    /// These tables are replicated, and have no backups of their own.
    async fn backups(&self, operation: &str, input: Input<'_>) -> Answer {
        let table = self.table(operation, input.text("TableName")?).await?;
        self.described(&table).await?;
        if let Some(recovery) = input.object("PointInTimeRecoverySpecification")?
            && recovery.flag("PointInTimeRecoveryEnabled")? == Some(true)
        {
            let text = "Point-in-time recovery is not supported by Braid's lease tables; `braid backup` includes them";
            return Err(TableFault::invalid(text));
        }
        let recovery = json!({ "PointInTimeRecoveryStatus": "DISABLED" });
        Ok(json!({ "ContinuousBackupsDescription": {
            "ContinuousBackupsStatus": "DISABLED", "PointInTimeRecoveryDescription": recovery,
        }}))
    }

    async fn configure(&self, table: String, settings: Vec<SettingChange>) -> Result<(), TableFault> {
        let (add, remove) = (BTreeMap::new(), Vec::new());
        self.change(TableCommand::ChangeWithSettings { table, add, remove, protect: None, settings }).await??;
        Ok(())
    }

    /// TagResource, UntagResource or ListTagsOfResource.
    async fn tags(&self, operation: &str, input: Input<'_>) -> Answer {
        let arn = Input::required("ResourceArn", input.text("ResourceArn")?)?;
        let table = self.table(operation, Some(arn)).await?;
        let changes = match operation {
            "TagResource" => settings::added_tags(input)?,
            "UntagResource" => settings::removed_tags(input)?,
            _ => {
                let (_, TableSettings { tags, .. }) = self.described(&table).await?;
                let tags: Json = tags.iter().map(|(key, value)| json!({ "Key": key, "Value": value })).collect();
                return Ok(json!({ "Tags": tags }));
            }
        };
        self.configure(table, changes).await?;
        Ok(json!({}))
    }

    async fn describe_ttl(&self, input: Input<'_>) -> Answer {
        let table = self.table("DescribeTimeToLive", input.text("TableName")?).await?;
        let ttl = match self.described(&table).await?.1.ttl_attribute {
            Some(attribute) => json!({ "TimeToLiveStatus": "ENABLED", "AttributeName": attribute }),
            None => json!({ "TimeToLiveStatus": "DISABLED" }),
        };
        Ok(json!({ "TimeToLiveDescription": ttl }))
    }

    async fn update_ttl(&self, input: Input<'_>) -> Answer {
        let table = self.table("UpdateTimeToLive", input.text("TableName")?).await?;
        let (enabled, attribute) = settings::time_to_live(input)?;
        self.configure(table, vec![SettingChange::TimeToLive(enabled.then(|| attribute.into()))]).await?;
        Ok(json!({ "TimeToLiveSpecification": { "Enabled": enabled, "AttributeName": attribute } }))
    }

    async fn items(&self, keys: Vec<(String, Item)>) -> Result<Vec<Option<Item>>, TableFault> {
        match self.read(TableRead::Get(keys)).await? {
            TableAnswer::Items(items) => Ok(items),
            _ => Err(TableFault::internal("items were answered as something else")),
        }
    }

    async fn get(&self, input: Input<'_>) -> Answer {
        let table = self.indexed_table("GetItem", input.text("TableName")?, None).await?;
        let key = Input::required("Key", input.item("Key")?)?;
        let projection = input.projection()?;
        let mut found = self.items(vec![(table.qualified_name(), key)]).await?.pop().flatten();
        if let Some(item) = &mut found {
            self.reveal_key(table, item).boxed().await?;
        }
        let shown = found.map(|item| json::of_item(&projected(item, projection.as_deref())));
        Ok(shown.map_or(json!({}), |item| json!({ "Item": item })))
    }

    async fn batch_get(&self, input: Input<'_>) -> Answer {
        let asked = Input::required("RequestItems", input.object("RequestItems")?)?;
        let (mut keys, mut shown) = (Vec::new(), Vec::new());
        for (name, of) in asked.fields() {
            let (table, of) = (self.table("BatchGetItem", Some(name)).await?, Input::of(of)?);
            let projection = of.projection()?;
            for key in of.list("Keys")? {
                keys.push((table.clone(), json::item(key)?));
                shown.push((name, projection.clone()));
            }
        }
        at_most(keys.len())?;
        let mut responses: BTreeMap<&str, Vec<Json>> =
            asked.fields().iter().map(|(name, _)| (&name[..], vec![])).collect();
        for ((name, projection), item) in shown.into_iter().zip(self.items(keys).await?) {
            let item = item.map(|item| json::of_item(&projected(item, projection.as_deref())));
            responses.entry(name).or_default().extend(item);
        }
        Ok(json!({ "Responses": responses, "UnprocessedKeys": {} }))
    }

    /// PutItem, UpdateItem or DeleteItem.
    async fn write_one(
        &self,
        operation: &str,
        input: Input<'_>,
        what: impl Fn(Item, Input<'_>) -> Result<What, String>,
    ) -> Answer {
        let table = self.table(operation, input.text("TableName")?).await?;
        let name = if operation == "PutItem" { "Item" } else { "Key" };
        let what = what(Input::required(name, input.item(name)?)?, input)?;
        let touched = match &what {
            What::Update(_, actions) => actions.iter().map(|it| attribute(it).to_string()).collect(),
            _ => BTreeSet::new(),
        };
        let returns = input.text("ReturnValues")?.unwrap_or("NONE");
        let allowed = if operation == "UpdateItem" { &RETURNS[..] } else { &RETURNS[..2] };
        if !allowed.contains(&returns) {
            return Err(TableFault::invalid(format!("ReturnValues {returns}: allowed are {}", allowed.join(", "))));
        }
        let write = Write { table, what, condition: input.condition()? };
        let written = match self.change(TableCommand::Write(vec![write])).await? {
            Ok(written) => written.into_iter().next().unwrap_or_default(),
            Err(TableError::Conditions(found)) => {
                let old = found.into_iter().next().and_then(Result::err).flatten();
                let wanted = input.text("ReturnValuesOnConditionCheckFailure")? == Some("ALL_OLD");
                let more = old.filter(|_| wanted).map(|item| ("Item", json::of_item(&item)));
                return Err(TableFault { more, ..TableFault::new("ConditionalCheckFailedException", FAILED) });
            }
            Err(refused) => return Err(refused.into()),
        };
        let Written { before, after } = written;
        let item = match returns {
            "ALL_OLD" => before,
            "ALL_NEW" => after,
            "UPDATED_OLD" => before.map(|it| only(it, &touched)),
            "UPDATED_NEW" => after.map(|it| only(it, &touched)),
            _ => None,
        };
        Ok(item.map_or(json!({}), |item| json!({ "Attributes": json::of_item(&item) })))
    }

    async fn batch_write(&self, input: Input<'_>) -> Answer {
        let asked = Input::required("RequestItems", input.object("RequestItems")?)?;
        let mut writes = Vec::new();
        for (name, requests) in asked.fields() {
            let table = self.table("BatchWriteItem", Some(name)).await?;
            let raw::Raw::List(requests) = requests else {
                return Err(TableFault::invalid(format!("RequestItems: {name} is a list")));
            };
            for request in requests {
                let request = Input::of(request)?;
                let what = match (request.object("PutRequest")?, request.object("DeleteRequest")?) {
                    (Some(it), None) => What::Put(Input::required("Item", it.item("Item")?)?),
                    (None, Some(it)) => What::Delete(Input::required("Key", it.item("Key")?)?),
                    _ => return Err(TableFault::invalid("a request is either a PutRequest or a DeleteRequest")),
                };
                writes.push((&name[..], Write { table: table.clone(), what, condition: Condition::All(Vec::new()) }));
            }
        }
        at_most(writes.len())?;
        self.write_batch(writes).await
    }

    async fn transact(&self, input: Input<'_>) -> Answer {
        let (mut writes, mut returns_item) = (Vec::new(), Vec::new());
        for it in input.list("TransactItems")? {
            let it = Input::of(it)?;
            let [(kind, of)] = it.fields() else {
                return Err(TableFault::invalid("TransactItems can only contain one of Check, Put, Update or Delete"));
            };
            let of = Input::of(of)?;
            let key = |name: &str| Input::required(name, of.item(name)?);
            let (operation, what) = match kind.as_str() {
                "Put" => ("PutItem", What::Put(key("Item")?)),
                "Update" => ("UpdateItem", What::Update(key("Key")?, of.actions()?)),
                "Delete" => ("DeleteItem", What::Delete(key("Key")?)),
                "ConditionCheck" => ("ConditionCheckItem", What::Check(key("Key")?)),
                _ => return Err(TableFault::invalid(format!("TransactItems: {kind} is not known"))),
            };
            let table = self.table(operation, of.text("TableName")?).await?;
            writes.push(Write { table, what, condition: of.condition()? });
            returns_item.push(of.text("ReturnValuesOnConditionCheckFailure")? == Some("ALL_OLD"));
        }
        at_most(writes.len())?;
        let command = match input.text("ClientRequestToken")? {
            None => TableCommand::Write(writes),
            Some(token) if (1..=TOKEN_CHARS_MAX).contains(&token.chars().count()) => {
                let Caller { account, region } = &self.caller;
                TableCommand::WriteOnce { at_ms: 0, token: format!("{account}.{region}/{token}"), writes }
            }
            Some(_) => return Err(format!("ClientRequestToken has 1 to {TOKEN_CHARS_MAX} characters").into()),
        };
        let found = match self.change(command).await? {
            Ok(_) => return Ok(json!({})),
            Err(TableError::Conditions(found)) => found,
            Err(refused) => return Err(refused.into()),
        };
        let reason = |(outcome, returns_item): (&Result<(), Option<Item>>, bool)| match outcome {
            Ok(()) => json!({ "Code": "None" }),
            Err(Some(item)) if returns_item => {
                json!({ "Code": "ConditionalCheckFailed", "Message": FAILED, "Item": json::of_item(item) })
            }
            Err(_) => json!({ "Code": "ConditionalCheckFailed", "Message": FAILED }),
        };
        let codes: Vec<&str> =
            found.iter().map(|it| if it.is_ok() { "None" } else { "ConditionalCheckFailed" }).collect();
        let text = format!(
            "Transaction cancelled, please refer cancellation reasons for specific reasons [{}]",
            codes.join(", ")
        );
        let more = Some(("CancellationReasons", found.iter().zip(returns_item).map(reason).collect()));
        Err(TableFault { more, ..TableFault::new("TransactionCanceledException", text) })
    }

    async fn scan(&self, operation: &str, input: Input<'_>) -> Answer {
        let table = self.indexed_table(operation, input.text("TableName")?, input.text("IndexName")?).await?;
        // All items are in the first segment of a parallel scan: the others are empty.
        if operation == "Scan" && input.segment()? > 0 {
            return Ok(json!({ "Items": [], "Count": 0, "ScannedCount": 0 }));
        }
        let is_query = operation == "Query";
        let keys = is_query.then(|| input.either("KeyConditionExpression", "KeyConditions")).transpose()?;
        if keys.as_ref().is_some_and(|it| *it == Condition::All(Vec::new())) {
            return Err(TableFault::invalid(
                "Either the KeyConditions or KeyConditionExpression parameter must be specified in the request.",
            ));
        }
        let limit = input.count("Limit")?;
        if limit == Some(0) {
            return Err(TableFault::invalid("Limit must be greater than or equal to 1"));
        }
        let scan = Scan {
            table: table.qualified_name(),
            index: input.text("IndexName")?.map(str::to_string),
            keys,
            filter: input.either("FilterExpression", if is_query { "QueryFilter" } else { "ScanFilter" })?,
            after: input.item("ExclusiveStartKey")?,
            limit: limit.unwrap_or(usize::MAX),
            bytes: PAGE_BYTES,
            backwards: is_query && input.flag("ScanIndexForward")? == Some(false),
        };
        let projection = input.projection()?;
        let TableAnswer::Page { items, seen, last } = self.read(TableRead::Scan(Box::new(scan))).await? else {
            return Err(TableFault::internal("a page was answered as something else"));
        };
        let mut answer = json!({ "Count": items.len(), "ScannedCount": seen });
        if input.text("Select")? != Some("COUNT") {
            let shown = items.into_iter().map(|item| json::of_item(&projected(item, projection.as_deref())));
            answer["Items"] = shown.collect();
        }
        if let Some(last) = last {
            answer["LastEvaluatedKey"] = json::of_item(&last);
        }
        Ok(answer)
    }
}

/// What a write can return. All but the first two only make sense for an update.
const RETURNS: [&str; 5] = ["NONE", "ALL_OLD", "ALL_NEW", "UPDATED_OLD", "UPDATED_NEW"];

fn at_most(items: usize) -> Result<(), TableFault> {
    match items {
        1..=ITEMS_MAX => Ok(()),
        _ => Err(TableFault::invalid(format!("{items} items: a request has 1 to {ITEMS_MAX}"))),
    }
}

/// The attribute that an action changes.
fn attribute(action: &Action) -> &str {
    let (Action::Set(path, _) | Action::Remove(path) | Action::Add(path, _) | Action::Delete(path, _)) = action;
    &path.attribute
}

fn only(item: Item, names: &BTreeSet<String>) -> Item {
    item.into_iter().filter(|(name, _)| names.contains(name)).collect()
}

fn projected(item: Item, names: Option<&[String]>) -> Item {
    match names {
        Some(names) => item.into_iter().filter(|(name, _)| names.contains(name)).collect(),
        None => item,
    }
}
