//! What a user with delegated rights may change, and its record in the audit log.
//!
//! Invariant: a write is judged together with the item that it replaces, and is made only if that item is still the same.

use braid_stream::device_store::{self, PARTITION_KEY};
use braid_stream::tables::devices::{self, AUTHOR, DOCUMENT, KIND, NAME};
use braid_stream::tables::{
    Comparison, Condition, Item, Operand, Path, Scan, TableCommand, TableError, Value, What, Write, Written,
};
use serde_json::Value as Json;

use super::{
    CREATE_JOB, DESCRIBE_JOB, Delegation, EXECUTION, JOB, Kind, KnownJobs, OPEN_TUNNEL, REVISION, TARGETS, TUNNEL,
    document, job_name, name, partition, texts,
};
use crate::access::{Operation, User};
use crate::audit::{Event, Parameters};
use crate::aws::dynamodb::{PAGE_BYTES, TableFault, TableRequest};

const CANCEL_JOB: &str = "iot:CancelJob";
const DELETE_JOB: &str = "iot:DeleteJob";
/// The revision that wakes the scheduler.
const JOBS: &str = "jobs";
/// Beside its key, an item has its document, its tag, its attachment and its expiry. `guard` has removed a tunnel's author.
const ATTRIBUTES: [&str; 7] = [KIND, PARTITION_KEY, NAME, DOCUMENT, "t", "b", "x"];
/// `braid job create` writes 400.
const TARGETS_MAX: usize = 1_000;

/// What the audit log records: an action, and its parameters.
type Deed = Option<(&'static str, Parameters)>;

impl Delegation {
    pub async fn change(
        &self,
        request: &TableRequest<'_>,
        mut change: TableCommand,
    ) -> Result<Result<Vec<Written>, TableError>, TableFault> {
        let (TableCommand::Write(writes) | TableCommand::WriteOnce { writes, .. }) = &mut change else {
            return Err(self.refusal());
        };
        let changes_job =
            writes.iter().any(|write| self.kind(&write.table, write.what.item()) == Some(Kind::InTable(JOB)));
        let is_wakeup = |write: &Write| {
            let What::Put(item) = &write.what else { return false };
            changes_job && self.kind(&write.table, item) == Some(Kind::InTable(REVISION)) && name(item) == JOBS
        };
        let mut judged = Vec::from_iter(writes.iter_mut().filter(|write| !is_wakeup(write)));
        let keys = judged.iter().map(|write| self.key(write)).collect::<Result<_, _>>()?;
        let olds = self.get(request, keys).await?;
        let mut jobs = KnownJobs::new();
        let mut deeds = Vec::new();
        let mut is_done = true;
        for (write, old) in judged.iter_mut().zip(&olds) {
            deeds.extend(self.judge(request, &mut jobs, write, old.as_ref()).await?);
            is_done &= old.as_ref() == if let What::Put(new) = &write.what { Some(new) } else { None };
            write.condition = Condition::All(vec![write.condition.clone(), is_unchanged(old.as_ref())]);
        }
        // A retry after a lost response would have other conditions than the call that its token belongs to.
        if is_done {
            return Ok(Ok(Vec::new()));
        }
        let mut result = request.propose(change).await?;
        match &mut result {
            Ok(written) => {
                written.clear();
                for (action, parameters) in deeds {
                    let event = Event::new(&request.call.principal, Operation::get(action), parameters);
                    request.api.service.audit.note_event(event);
                }
            }
            // They may show items that the user may not see.
            Err(TableError::Conditions(found)) => {
                for item in found.iter_mut().filter_map(|outcome| outcome.as_mut().err()) {
                    *item = None;
                }
            }
            Err(_) => {}
        }
        Ok(result)
    }

    /// Refuses a write that is not a put or a deletion of a plain item.
    fn key(&self, write: &Write) -> Result<(String, Item), TableFault> {
        let (What::Put(item) | What::Delete(item)) = &write.what else { return Err(self.refusal()) };
        let is_plain = item.keys().all(|attribute| ATTRIBUTES.contains(&attribute.as_str()));
        let key = match self.kind(&write.table, item) {
            Some(Kind::InTable(kind)) if is_plain => texts([(KIND, kind), (NAME, name(item))]),
            Some(Kind::InStore(_)) if is_plain => device_store::key_of(item),
            _ => return Err(self.refusal()),
        };
        Ok((write.table.clone(), key))
    }

    async fn judge(
        &self,
        request: &TableRequest<'_>,
        jobs: &mut KnownJobs,
        write: &mut Write,
        old: Option<&Item>,
    ) -> Result<Deed, TableFault> {
        let item = write.what.item().clone();
        let kind = self.kind(&write.table, &item).ok_or_else(|| self.refusal())?;
        match (kind, &mut write.what) {
            (Kind::InTable(JOB), What::Put(new)) => self.put_job(request, new, old).await,
            (Kind::InTable(JOB), _) => {
                old.map(|old| self.check_job(request, DELETE_JOB, old)).transpose()?;
                Ok(old.map(|old| (DELETE_JOB, job_parameters(old))))
            }
            (Kind::InTable(TUNNEL), What::Put(new)) => self.put_tunnel(request, new, old).await,
            (Kind::InTable(TUNNEL), _) => match old {
                Some(old) => {
                    let terms = self.check_tunnel(request, old).await?;
                    Ok(Some((OPEN_TUNNEL, tunnel_parameters(old, terms).with("closed", true))))
                }
                None => Ok(None),
            },
            (Kind::InStore(TARGETS | EXECUTION), what) => {
                let job = self.job(request, jobs, job_name(kind, &item).ok_or_else(|| self.refusal())?).await?;
                match (what, job) {
                    (What::Delete(_), Some(job)) => self.check_job(request, DELETE_JOB, job)?,
                    (What::Put(new), None) if kind == Kind::InStore(TARGETS) => {
                        new.insert(AUTHOR.into(), author(request));
                        if old.is_some_and(|old| old != new) {
                            return Err(self.refusal());
                        }
                        self.check_targets(request, new).await?;
                    }
                    (What::Put(_), Some(_)) if kind == Kind::InStore(TARGETS) => return Err(name_is_taken()),
                    _ => return Err(self.refusal()),
                }
                Ok(None)
            }
            _ => Err(self.refusal()),
        }
    }

    async fn put_job(&self, request: &TableRequest<'_>, new: &Item, old: Option<&Item>) -> Result<Deed, TableFault> {
        let Some(old) = old else {
            self.check_job(request, CREATE_JOB, new)?;
            check_continuous(request, new)?;
            self.check_authors(request, new).await?;
            return Ok(Some((CREATE_JOB, job_parameters(new))));
        };
        if old == new {
            return self.check_job(request, DESCRIBE_JOB, old).map(|()| None); // a retry
        }
        let settings = |job: &Item| {
            let mut job = document(job)?;
            job.retain(|field, _| !["status", "is_forced", "report"].contains(&field.as_str()));
            Some(job)
        };
        let status = document(new).and_then(|mut job| job.remove("status"));
        let is_stopped = status.is_some_and(|status| status == "canceled" || status == "aborted");
        if !is_stopped || settings(new) != settings(old) {
            return Err(name_is_taken());
        }
        self.check_job(request, CANCEL_JOB, old)?;
        Ok(Some((CANCEL_JOB, job_parameters(new))))
    }

    /// A new job must not take the targets that another user's interrupted command has left.
    async fn check_authors(&self, request: &TableRequest<'_>, job: &Item) -> Result<(), TableFault> {
        let id = document(job).and_then(|mut job| Some(job.remove("id")?.as_str()?.to_owned()));
        let prefix = format!("{}/{}/", name(job), id.ok_or_else(|| self.refusal())?);
        let text = |text: String| Operand::Value(Value::S(text));
        let in_partition = Condition::Compare(
            Operand::Path(Path::of(PARTITION_KEY)),
            Comparison::Equal,
            text(partition(TARGETS, &prefix)),
        );
        let keys =
            Condition::All(vec![in_partition, Condition::BeginsWith(Operand::Path(Path::of(NAME)), text(prefix))]);
        let mut scan = Scan {
            table: self.store(),
            index: None,
            keys: Some(keys),
            filter: Condition::All(Vec::new()),
            after: None,
            limit: usize::MAX,
            bytes: PAGE_BYTES,
            backwards: false,
        };
        loop {
            let (items, last) = self.page(request, scan.clone().into()).await?;
            if items.iter().any(|targets| targets.get(AUTHOR) != Some(&author(request))) {
                return Err(self.refusal());
            }
            let Some(last) = last else { return Ok(()) };
            scan.after = Some(last);
        }
    }

    async fn check_targets(&self, request: &TableRequest<'_>, targets: &Item) -> Result<(), TableFault> {
        let names = devices::text(targets, DOCUMENT).and_then(|text| serde_json::from_str::<Vec<String>>(text).ok());
        let names = names.filter(|names| (1..=TARGETS_MAX).contains(&names.len())).ok_or_else(|| self.refusal())?;
        for thing in self.things(request, &names).await? {
            self.check_thing(request, CREATE_JOB, &thing.ok_or_else(|| self.refusal())?)?;
        }
        Ok(())
    }

    /// Opens a tunnel, or renews the lease of one that the same user has opened.
    async fn put_tunnel(
        &self,
        request: &TableRequest<'_>,
        new: &mut Item,
        old: Option<&Item>,
    ) -> Result<Deed, TableFault> {
        let terms = self.check_tunnel(request, new).await?;
        let author = author(request);
        if let Some(old) = old
            && (old.get(AUTHOR) != Some(&author) || self.terms(old)? != terms)
        {
            return Err(self.refusal());
        }
        new.insert(AUTHOR.into(), author);
        Ok(old.is_none().then(|| (OPEN_TUNNEL, tunnel_parameters(new, terms))))
    }

    /// Returns its terms.
    pub(super) async fn check_tunnel(&self, request: &TableRequest<'_>, tunnel: &Item) -> Result<Json, TableFault> {
        let terms = self.terms(tunnel)?;
        let name = terms["thing"].as_str().ok_or_else(|| self.refusal())?.to_owned();
        // The opener also closes the tunnel of a thing that was deleted.
        let thing = self.things(request, std::slice::from_ref(&name)).await?.pop().flatten();
        self.check_thing(request, OPEN_TUNNEL, &thing.unwrap_or_else(|| texts([(NAME, &name)])))?;
        Ok(terms)
    }

    /// A tunnel without its lease.
    fn terms(&self, tunnel: &Item) -> Result<Json, TableFault> {
        let mut terms = document(tunnel).ok_or_else(|| self.refusal())?;
        terms.remove("renewed_s");
        Ok(terms.into())
    }
}

fn author(request: &TableRequest) -> Value {
    Value::S(request.call.principal.user().map(User::arn).unwrap_or_default())
}

fn is_unchanged(old: Option<&Item>) -> Condition {
    match old.and_then(|old| old.get(DOCUMENT)) {
        Some(document) => {
            Condition::Compare(Operand::Path(Path::of(DOCUMENT)), Comparison::Equal, Operand::Value(document.clone()))
        }
        None => Condition::Not(Box::new(Condition::Exists(Path::of(DOCUMENT)))),
    }
}

/// A continuous job reaches things that nobody has judged, so it would get around a Deny.
fn check_continuous(request: &TableRequest, job: &Item) -> Result<(), TableFault> {
    let is_continuous = document(job).is_some_and(|job| job.get("follows").is_some_and(|follows| !follows.is_null()));
    let policy = request.call.principal.user().and_then(User::policy);
    if is_continuous && policy.is_some_and(|policy| policy.has_deny_of(Operation::get(CREATE_JOB))) {
        return Err(TableFault::invalid("a user with a Deny of iot:CreateJob can't create a continuous job"));
    }
    Ok(())
}

fn tunnel_parameters(tunnel: &Item, terms: Json) -> Parameters {
    Parameters::new().with("tunnel", format!("tunnel:{}", name(tunnel))).with("terms", terms)
}

fn job_parameters(job: &Item) -> Parameters {
    let settings = Json::from(document(job).unwrap_or_default());
    Parameters::new().with("jobId", name(job)).with("follows", &settings["follows"]).with("group", &settings["group"])
}

fn name_is_taken() -> TableFault {
    TableFault::invalid("a job of this name exists already, perhaps for other things")
}
