//! The operations on event source mappings.

use std::collections::{BTreeMap, BTreeSet};

use braid_env::random;
use braid_pipeline::{Message, Spec, Trigger};
use braid_stream::catalog::ResourceKey;
use serde_json::{Value, json};

use super::{fault, mapping};
use crate::access::Operation;
use crate::audit::{Event, Parameters};
use crate::aws::deliveries::Listing;
use crate::aws::denial::denied;
use crate::aws::sigv4::Caller;
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::aws::wire::members::{Member, consume};
use crate::aws::{Shared, wire};
use crate::call::Call;
use crate::service::{AuthorizationError, Intent, NewResource, ResourceUpdate, ResourceView, Target};

/// Lambda returns no more, whatever a call asks for.
const PAGE: usize = 100;

/// One call, from an identified caller.
pub(super) struct LambdaCall<'a> {
    pub api: &'a Shared,
    pub caller: Caller,
    pub call: Call,
    /// The UUID or ARN in the path.
    pub subject: String,
    pub query: Vec<(&'a str, String)>,
    pub input: Value,
}

impl LambdaCall<'_> {
    pub async fn serve(&self, operation: &'static Operation) -> Result<Value, Fault> {
        let result = self.run(operation).await;
        let is_denied = result.as_ref().is_err_and(|fault| fault.kind == FaultKind::AccessDenied);
        if self.api.service.audit.audits(&self.call, operation, is_denied) {
            let uuid = result.as_ref().ok().and_then(|output| output["UUID"].as_str()).unwrap_or(&self.subject);
            let event = Event::new(
                &self.call.principal,
                operation,
                Parameters::new().with("UUID", uuid).with("request", &self.input),
            );
            self.api.service.audit.note_event(match &result {
                Ok(_) => event,
                Err(fault) => event.failed(fault.kind.name(), fault.message.as_deref().unwrap_or_default()),
            });
        }
        result
    }

    async fn run(&self, operation: &Operation) -> Result<Value, Fault> {
        let view = match operation.name() {
            "CreateTrigger" => return self.create(operation).await,
            "ListTriggers" => return self.list(operation).await,
            _ => self.find().await?,
        };
        self.authorize(operation, Intent::On(Target::Resource(view.key.clone()))).await?;
        let tag = |set, remove| self.api.service.resources.tag_resource(&self.call, &view.key, set, remove);
        let tagged = match operation.name() {
            "DescribeTrigger" => return self.describe(&view),
            "UpdateTrigger" => return self.update(view.clone()).await,
            "DeleteTrigger" => return self.delete(&view).await,
            "ListTagsForTrigger" => return Ok(json!({"Tags": view.resource.tags})),
            "TagTrigger" => tag(consume(&self.input, read_tags)?, BTreeSet::new()),
            _ => tag(BTreeMap::new(), self.parameters("tagKeys").map(str::to_owned).collect()),
        };
        tagged.await.map(|()| Value::Null).map_err(fault)
    }

    async fn create(&self, operation: &Operation) -> Result<Value, Fault> {
        let mut id = [0; 16];
        random::fill(&mut id);
        let name = self.api.home.name(&self.caller.account, &self.caller.region, &wire::uuid(id))?.name;
        let key = ResourceKey::new(Trigger::KIND, name);
        self.authorize(
            operation,
            Intent::CreateResource { key: key.clone(), is_tagged: !self.input["Tags"].is_null() },
        )
        .await?;
        let (spec, tags, enabled) = consume(&self.input, |request| {
            Ok((mapping::create(request, &self.api.home)?, read_tags(request)?, request.get("Enabled").flag()?))
        })?;
        // The call has no idempotency token, so this is what keeps a retry from doubling the invocations.
        let is_twin = |view: &ResourceView| {
            mapping::spec(view).is_ok_and(|other| (&other.stream, &other.handler) == (&spec.stream, &spec.handler))
        };
        if let Some(twin) = self.page("", 1, is_twin).await?.0.first() {
            return Err(conflict(twin));
        }
        let new = NewResource {
            spec: spec.encode_to_vec().into(),
            tags,
            paused: enabled == Some(false),
            ..NewResource::default()
        };
        let resources = &self.api.service.resources;
        let created = resources.create_resource(&self.call, &key, new).await.map_err(fault)?;
        // Simultaneous calls all get here. The ids of error streams order those of one millisecond.
        let age = |view: &ResourceView| (view.resource.created_ms, view.resource.errors.id);
        let is_older_twin = |view: &ResourceView| view.key != key && is_twin(view) && age(view) <= age(&created);
        if let Some(twin) = self.page("", 1, is_older_twin).await?.0.first() {
            resources.delete_resource(&self.call, &key).await.map_err(fault)?;
            return Err(conflict(twin));
        }
        mapping::describe(&created, &self.caller)
    }

    async fn update(&self, mut view: ResourceView) -> Result<Value, Fault> {
        let (service, key, old) = (&self.api.service, view.key.clone(), mapping::spec(&view)?);
        let (spec, enabled) = consume(&self.input, |request| {
            Ok((mapping::update(request, &self.api.home, old.clone())?, request.get("Enabled").flag()?))
        })?;
        let paused = enabled.map(|enabled| !enabled).filter(|paused| *paused != view.resource.paused);
        if let Some(paused) = paused {
            let action = Operation::get(if paused { "braid:PauseTrigger" } else { "braid:ResumeTrigger" });
            self.authorize(action, Intent::On(Target::Resource(key.clone()))).await?;
        }
        if spec != old {
            let update = ResourceUpdate {
                if_version: view.resource.version,
                spec: spec.encode_to_vec().into(),
                ..ResourceUpdate::default()
            };
            view = service.resources.update_resource(&self.call, &key, update).await.map_err(fault)?;
        }
        if let Some(paused) = paused {
            view = service.resources.pause_resource(&self.call, &key, paused).await.map_err(fault)?;
        }
        self.describe(&view)
    }

    async fn delete(&self, view: &ResourceView) -> Result<Value, Fault> {
        let mut described = self.describe(view)?;
        self.api.service.resources.delete_resource(&self.call, &view.key).await.map_err(fault)?;
        described["State"] = "Deleting".into();
        Ok(described)
    }

    async fn list(&self, operation: &Operation) -> Result<Value, Fault> {
        self.authorize(operation, self.listing().intent()).await?;
        let [stream, function, marker, limit] =
            ["EventSourceArn", "FunctionName", "Marker", "MaxItems"].map(|name| self.parameters(name).next());
        let limit = limit.map_or(Ok(PAGE), str::parse).ok().filter(|limit| *limit > 0);
        let limit = limit.ok_or_else(|| Fault::validation("MaxItems must be a positive integer."))?.min(PAGE);
        let function = function.map(mapping::function_name).transpose()?;
        let matches = |view: &ResourceView| {
            stream.is_none_or(|arn| arn == view.source_arn)
                && (function.is_none() || function == view.resource.definition.function)
        };
        let (views, has_more) = self.page(marker.unwrap_or_default(), limit, matches).await?;
        let mappings = views.iter().map(|view| self.describe(view)).collect::<Result<Vec<_>, _>>()?;
        Ok(
            json!({"EventSourceMappings": mappings, "NextMarker": views.last().filter(|_| has_more).map(|view| view.key.name.local())}),
        )
    }

    /// A caller who may not describe the trigger sees only its UUID.
    fn describe(&self, view: &ResourceView) -> Result<Value, Fault> {
        match self.api.service.access.resource_visibility(&self.call, &view.key) {
            Ok(_) => mapping::describe(view, &self.caller),
            Err(_) => Ok(json!({"UUID": mapping::uuid(view)})),
        }
    }

    async fn find(&self) -> Result<ResourceView, Fault> {
        let is_named =
            |view: &ResourceView| [mapping::uuid(view), mapping::arn(view, &self.caller)].contains(&self.subject);
        let missing = || Fault::new(FaultKind::ResourceNotFound, "There is no such event source mapping.");
        self.page("", 1, is_named).await?.0.pop().ok_or_else(missing)
    }

    /// Triggers with a webhook are no mappings.
    async fn page(
        &self,
        after: &str,
        limit: usize,
        filter: impl Fn(&ResourceView) -> bool,
    ) -> Result<(Vec<ResourceView>, bool), Fault> {
        let filter = |view: &ResourceView| view.resource.definition.function.is_some() && filter(view);
        self.listing().page(&self.call, after, limit, filter).await.map_err(fault)
    }

    fn listing(&self) -> Listing<'_> {
        Listing::new(self.api, &self.caller, Trigger::KIND)
    }

    fn parameters(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.query.iter().filter(move |(given, _)| *given == name).map(|(_, value)| value.as_str())
    }

    async fn authorize(&self, operation: &Operation, intent: Intent) -> Result<(), Fault> {
        self.api.service.access.authorize(&self.call, operation, intent).await.map_err(|error| match error {
            AuthorizationError::Denied { denied: why, .. } => denied(*why),
            AuthorizationError::Unresolved(error) => fault(error),
        })
    }
}

fn conflict(twin: &ResourceView) -> Fault {
    let text = format!("This stream and function already have the mapping with UUID {}.", mapping::uuid(twin));
    Fault::new(FaultKind::ConcurrentModification, text)
}

fn read_tags(request: &Member) -> Result<BTreeMap<String, String>, Fault> {
    let tags = request.get("Tags").map(0..=50)?;
    tags.into_iter().map(|(key, value)| Ok((key.to_owned(), value.required_text(0..=256)?.to_owned()))).collect()
}
