//! Members that a spec has no field for, such as RoleARN, kept so that a description can return them.
//!
//! The key is `SCOPE.MEMBER`, the value is JSON. Terraform compares a description with its request, so annotations also
//! keep how an applied member was spelled. Those are shown only while they agree with the spec.

use braid_pipeline::Delivery;
use serde_json::{Value, json};

use crate::aws::deliveries::refuse_logging;
use crate::aws::wire::fault::Fault;
use crate::aws::wire::members::Member;

/// The part of a request that a member belongs to.
#[derive(Clone, Copy)]
pub struct Scope(&'static str);

pub const SOURCE: Scope = Scope("source");
pub const DESTINATION: Scope = Scope("destination");
/// The second bucket of a destination: for source records, or for failures.
pub const BACKUP: Scope = Scope("backup");

impl Scope {
    /// Null if it was never given.
    pub fn get(self, spec: &Delivery, name: &str) -> Value {
        let text = spec.annotations.get(&format!("{}.{name}", self.0));
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    pub fn get_or(self, spec: &Delivery, name: &str, default: Value) -> Value {
        Some(self.get(spec, name)).filter(|value| !value.is_null()).unwrap_or(default)
    }

    pub fn text(self, spec: &Delivery, name: &str) -> String {
        self.get(spec, name).as_str().unwrap_or_default().to_owned()
    }

    pub fn set(self, spec: &mut Delivery, name: &str, value: &Value) {
        spec.annotations.insert(format!("{}.{name}", self.0), value.to_string());
    }

    /// Stores a member if it is present. The caller still has to read it.
    pub fn keep<'a>(self, spec: &mut Delivery, parent: &Member<'a>, name: &str) -> Member<'a> {
        let member = parent.get(name);
        if member.is_present() {
            self.set(spec, name, member.json());
        }
        member
    }

    /// Reads the two members that every destination and every bucket has.
    pub fn keep_role_and_logging(self, spec: &mut Delivery, config: &Member) -> Result<(), Fault> {
        self.keep(spec, config, "RoleARN").text(1..=512)?;
        let logging = self.keep(spec, config, "CloudWatchLoggingOptions");
        logging.get("LogGroupName").text(0..=512)?;
        logging.get("LogStreamName").text(0..=512)?;
        refuse_logging(&logging.get("Enabled"), "delivery")
    }

    pub fn describe_role_and_logging(self, spec: &Delivery, description: &mut Value) {
        description["RoleARN"] = self.get(spec, "RoleARN");
        description["CloudWatchLoggingOptions"] =
            self.get_or(spec, "CloudWatchLoggingOptions", json!({"Enabled": false}));
    }
}
