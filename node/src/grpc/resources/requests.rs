//! The intents and audited fields of requests about resources. Their operation depends on the kind.

use braid_pipeline::{IamNames, Kind};
use braid_proto::v1;

use super::key;
use crate::access::Operation;
use crate::audit::Parameters;
use crate::call::{Error, resource_kind};
use crate::grpc::requests::ApiRequest;
use crate::grpc::streams::from_tags;
use crate::service::{Intent, Service, Target};

/// Messages that do what their name says to one resource, each with its verb and its other audited fields.
macro_rules! on_a_resource {
    ($($message:ident $verb:ident($($field:ident)*))*) => {
        $(impl ApiRequest for v1::$message {
            fn intent(&self, _: &Service) -> Result<Intent, Error> {
                Ok(Intent::On(Target::Resource(key(&self.kind, &self.name)?)))
            }

            fn parameters(&self) -> Parameters {
                named(&self.kind, &self.name)$(.with(stringify!($field), &self.$field))*
            }

            fn specific_operation(&self) -> Option<&'static Operation> {
                operation(&self.kind, |names| names.$verb)
            }
        })*
    };
}

on_a_resource! {
    DeleteResourceRequest delete()
    DescribeResourceRequest describe()
    PauseResourceRequest pause()
    ResumeResourceRequest resume()
    UpdateResourceRequest update(if_version)
}

impl ApiRequest for v1::CreateResourceRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        Ok(Intent::CreateResource { key: key(&self.kind, &self.name)?, is_tagged: !self.tags.is_empty() })
    }

    fn parameters(&self) -> Parameters {
        named(&self.kind, &self.name).with("paused", self.paused).with("tags", from_tags(self.tags.clone()))
    }

    fn specific_operation(&self) -> Option<&'static Operation> {
        operation(&self.kind, |names| names.create)
    }
}

impl ApiRequest for v1::ListResourcesRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        Ok(Intent::ListResources { kind: resource_kind(&self.kind)?.name.into(), namespace: None })
    }

    fn parameters(&self) -> Parameters {
        named(&self.kind, "")
    }

    fn specific_operation(&self) -> Option<&'static Operation> {
        operation(&self.kind, |names| names.list)
    }
}

impl ApiRequest for v1::ChangeResourceTagsRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        Ok(Intent::TagResource { key: key(&self.kind, &self.name)?, removes: !self.remove.is_empty() })
    }

    fn parameters(&self) -> Parameters {
        named(&self.kind, &self.name).with("tags", from_tags(self.set.clone())).with("remove", &self.remove)
    }

    fn specific_operation(&self) -> Option<&'static Operation> {
        operation(&self.kind, |names| if self.set.is_empty() { names.untag } else { names.tag })
    }
}

pub fn created(response: &v1::CreateResourceResponse) -> Parameters {
    response.resource.as_ref().and_then(defined).unwrap_or_default()
}

pub fn updated(response: &v1::UpdateResourceResponse) -> Parameters {
    response.resource.as_ref().and_then(defined).unwrap_or_default()
}

/// What the audit log keeps of a definition: where records come from and go to. A URL's path or query may hold a token.
fn defined(resource: &v1::Resource) -> Option<Parameters> {
    let uses = (Kind::named(&resource.kind)?.check)(&resource.spec, None, resource.updated_ms).ok()?.uses;
    let identity = Parameters::new().with("uid", &resource.uid).with("version", resource.version);
    let flow =
        identity.with("source", &resource.source).with("targets", uses.origins()).with("function", uses.function);
    Some(flow.with("secretNames", &resource.secret_names))
}

fn named(kind: &str, name: &str) -> Parameters {
    Parameters::new().with("kind", kind).with("name", name)
}

fn operation(kind: &str, verb: impl Fn(&IamNames) -> &'static str) -> Option<&'static Operation> {
    Kind::named(kind).map(|kind| Operation::get(verb(&kind.iam)))
}
