//! Calls about schemas, reference tables and dashboards. Their operation depends on the kind.

use braid_pipeline::DocumentActions;
use braid_proto::v1;
use braid_stream::StreamName;
use braid_stream::catalog::{DocumentKey, DocumentKind, DocumentVersion, ResourceKey};

use super::requests::ApiRequest;
use crate::access::Operation;
use crate::audit::Parameters;
use crate::call::{Call, Error};
use crate::service::{Intent, Service, Target};

pub async fn change(
    service: &Service,
    call: &Call,
    message: v1::ChangeDocumentRequest,
) -> Result<v1::ChangeDocumentResponse, Error> {
    let v1::ChangeDocumentRequest { kind, name, if_revision, body, refuse_harm } = message;
    let harms = service
        .documents
        .change_document(call, key(&kind, &name)?, if_revision, body.map(Vec::from), refuse_harm)
        .await?;
    Ok(v1::ChangeDocumentResponse { harms })
}

pub async fn get(
    service: &Service,
    call: &Call,
    message: v1::GetDocumentRequest,
) -> Result<v1::GetDocumentResponse, Error> {
    let v1::GetDocumentRequest { kind, name, version, known_revision } = message;
    let versions = service.documents.document(call, key(&kind, &name)?, version, known_revision).await?;
    let to_wire = |DocumentVersion { version, revision, created_ms, body }| v1::DocumentVersion {
        version,
        revision,
        created_ms,
        body,
    };
    Ok(v1::GetDocumentResponse { versions: versions.into_iter().map(to_wire).collect() })
}

pub async fn list(
    service: &Service,
    call: &Call,
    message: v1::ListDocumentsRequest,
) -> Result<v1::ListDocumentsResponse, Error> {
    let kind = parse_kind(&message.kind)?;
    let names =
        service.documents.document_names(call, kind, Operation::get(DocumentActions::new(kind).list).action).await?;
    Ok(v1::ListDocumentsResponse { names: names.into_iter().map(String::from).collect() })
}

impl ApiRequest for v1::ChangeDocumentRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        key(&self.kind, &self.name).map(intent)
    }

    fn parameters(&self) -> Parameters {
        Parameters::new().with("name", &self.name).with("if_revision", self.if_revision)
    }

    fn specific_operation(&self) -> Option<&'static Operation> {
        operation(&self.kind, |actions| if self.body.is_some() { actions.put } else { actions.delete })
    }
}

impl ApiRequest for v1::GetDocumentRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        key(&self.kind, &self.name).map(intent)
    }

    fn parameters(&self) -> Parameters {
        Parameters::new().with("name", &self.name)
    }

    fn specific_operation(&self) -> Option<&'static Operation> {
        operation(&self.kind, |actions| actions.get)
    }
}

impl ApiRequest for v1::ListDocumentsRequest {
    fn intent(&self, _: &Service) -> Result<Intent, Error> {
        Ok(match parse_kind(&self.kind)? {
            DocumentKind::Schema => Intent::ListStreams(None),
            kind => Intent::ListResources { kind: kind.name().into(), namespace: None },
        })
    }

    fn parameters(&self) -> Parameters {
        Parameters::new()
    }

    fn specific_operation(&self) -> Option<&'static Operation> {
        operation(&self.kind, |actions| actions.list)
    }
}

fn intent(DocumentKey { kind, name }: DocumentKey) -> Intent {
    Intent::On(if kind == DocumentKind::Schema {
        Target::Stream(name)
    } else {
        Target::Resource(ResourceKey::new(kind.name(), name))
    })
}

fn operation(kind: &str, verb: impl Fn(DocumentActions) -> &'static str) -> Option<&'static Operation> {
    Some(Operation::get(verb(DocumentActions::new(parse_kind(kind).ok()?))))
}

fn parse_kind(text: &str) -> Result<DocumentKind, Error> {
    let found = DocumentKind::ALL.into_iter().find(|kind| kind.name() == text);
    found.ok_or_else(|| Error::invalid("kind", "must be schema, reference or dashboard"))
}

fn key(kind: &str, name: &str) -> Result<DocumentKey, Error> {
    let kind = parse_kind(kind)?;
    let malformed = |error| Error::invalid("name", format!("a {kind} is named like a stream, and {error}"));
    Ok(DocumentKey { kind, name: StreamName::parse(name).map_err(malformed)? })
}
