//! What a node must know about a schema, a reference table or a dashboard: its actions, and whether a body is valid.

use braid_schema::{Declaration, ReferenceTable};
use braid_stream::catalog::DocumentKind;

use crate::kind::require;
use crate::{Dashboard, DeclaredSchema, SpecError};

#[derive(Copy, Clone, Debug)]
pub struct DocumentActions {
    pub get: &'static str,
    pub list: &'static str,
    pub put: &'static str,
    pub delete: &'static str,
}

impl DocumentActions {
    pub fn new(kind: DocumentKind) -> DocumentActions {
        let [get, list, put, delete] = match kind {
            DocumentKind::Schema => {
                ["braid:DescribeSchema", "braid:ListSchemas", "braid:PutSchema", "braid:DeleteSchema"]
            }
            DocumentKind::Reference => {
                ["braid:GetReference", "braid:ListReferences", "braid:PutReference", "braid:DeleteReference"]
            }
            DocumentKind::Dashboard => {
                ["braid:DescribeDashboard", "braid:ListDashboards", "braid:PutDashboard", "braid:DeleteDashboard"]
            }
        };
        DocumentActions { get, list, put, delete }
    }
}

/// A reference table's rows would take too long: its readers check them.
pub fn check_document(kind: DocumentKind, body: &[u8]) -> Result<(), String> {
    match kind {
        DocumentKind::Schema => Declaration::parse(body).map(drop),
        DocumentKind::Reference => ReferenceTable::decode_schema(body).map(drop),
        DocumentKind::Dashboard => Dashboard::parse(body).map(drop).map_err(|error| error.to_string()),
    }
}

impl DeclaredSchema {
    pub fn parse(&self) -> Result<Declaration, SpecError> {
        Declaration::parse(self.declaration.as_bytes()).map_err(|reason| SpecError::new("schema_version", reason))
    }
}

pub(crate) fn declaration(declared: &Option<DeclaredSchema>) -> Result<Option<Declaration>, SpecError> {
    declared.as_ref().map(DeclaredSchema::parse).transpose()
}

/// Failures and pending batches name a row by its index in its record.
pub(crate) fn keeps_framing(new: &Option<DeclaredSchema>, old: &Option<DeclaredSchema>) -> Result<(), SpecError> {
    let framing = |declared| declaration(declared).map(|found| found?.framing());
    require(
        "schema_version",
        framing(new)? == framing(old)?,
        "it splits records into other rows: this needs a new delivery or query",
    )
}
