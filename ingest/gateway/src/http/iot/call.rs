//! One call's parameters, and the ARNs and pages of its response.

use braid_aws::sigv4::Signature;
use braid_devices::registry::Registry;
use braid_devices::table::{Document, Stored};
use braid_devices::topic::check_name;
use hyper::http::request::Parts;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::gateway::Gateway;
use crate::http::{HttpError, header, invalid};

/// AWS's limit.
const PAGE_SIZE_MAX: usize = 250;
/// A gateway has one registry, so the account and region of an ARN mean nothing.
pub const ACCOUNT: &str = "000000000000";

pub struct Call<'a> {
    pub gateway: &'a Gateway,
    pub registry: &'a Registry,
    /// From the path.
    pub name: String,
    pub parameters: Value,
    head: &'a Parts,
    region: String,
}

impl<'a> Call<'a> {
    pub fn new(
        gateway: &'a Gateway,
        name: &str,
        head: &'a Parts,
        body: &[u8],
        supported: &str,
    ) -> Result<Call<'a>, HttpError> {
        let mut parameters: Map<String, Value> = serde_json::from_slice(if body.is_empty() { b"{}" } else { body })
            .map_err(|error| invalid(format!("the body: {error}")))?;
        for (name, text) in crate::http::query::<Vec<(String, String)>>(head)? {
            parameters.insert(name, text.into());
        }
        parameters.extend(header(head, "x-amz-tagging").map(|tags| ("tags".into(), tags.into())));
        let parameters = Value::Object(parameters);
        only(&parameters, supported)?;
        let region = Signature::parse(head).map_or("us-east-1".into(), |signature| signature.region);
        let name = percent_decode_str(name).decode_utf8_lossy().into_owned();
        Ok(Call { gateway, registry: &gateway.registry, name, parameters, head, region })
    }

    pub fn optional<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, HttpError> {
        let value = &self.parameters[name];
        // In the query, numbers and booleans are text.
        let from_text = |error| value.as_str().and_then(|text| serde_json::from_str(text).ok()).ok_or(error);
        serde_json::from_value(value.clone()).or_else(from_text).map_err(|error| invalid(format!("{name}: {error}")))
    }

    pub fn required<T: DeserializeOwned>(&self, name: &str) -> Result<T, HttpError> {
        self.optional(name)?.ok_or_else(|| invalid(format!("{name} is missing")))
    }

    pub fn flag(&self, name: &str) -> Result<bool, HttpError> {
        Ok(self.optional(name)?.unwrap_or(false))
    }

    /// A certificate's id.
    pub fn principal(&self) -> Result<String, HttpError> {
        certificate_id(header(self.head, "x-amzn-principal").unwrap_or_default())
    }

    pub fn arn(&self, kind: &str, name: &str) -> String {
        format!("arn:aws:iot:{}:{ACCOUNT}:{kind}/{name}", self.region)
    }

    /// The page that the call asks for, and the token of the next one.
    pub async fn page<D: Document>(&self) -> Result<(Vec<Stored<D>>, Option<String>), HttpError> {
        let (after, size) = self.paging()?;
        let page = self.registry.table.page::<D>(after.as_deref(), size).await?;
        let next = page.continues_after(size);
        Ok((page.readable, next))
    }

    /// The same for a few names.
    pub fn page_of(&self, names: impl IntoIterator<Item = String>) -> Result<(Vec<String>, Option<String>), HttpError> {
        let (after, size) = self.paging()?;
        let mut names = Vec::from_iter(names.into_iter().filter(|name| Some(name) > after.as_ref()));
        names.sort();
        let next = (names.len() > size).then(|| names[size - 1].clone());
        names.truncate(size);
        Ok((names, next))
    }

    fn paging(&self) -> Result<(Option<String>, usize), HttpError> {
        let size = self.optional("maxResults")?.or(self.optional("pageSize")?).unwrap_or(PAGE_SIZE_MAX);
        let after = self.optional::<String>("nextToken")?.or(self.optional("marker")?).filter(|name| !name.is_empty());
        if size == 0 || after.as_ref().is_some_and(|name| check_name(name).is_err()) {
            return Err(invalid("the page's size or token is not valid"));
        }
        Ok((after, size.min(PAGE_SIZE_MAX)))
    }
}

pub fn certificate_id(arn: &str) -> Result<String, HttpError> {
    let id = arn.split_once(":cert/").map(|(_, id)| id.to_owned());
    id.ok_or_else(|| invalid("a principal or target must be a certificate's ARN"))
}

/// Refuses an object's other members, unless they are empty or false: OpenTofu sends those for what is not set.
pub fn only(object: &Value, supported: &str) -> Result<(), HttpError> {
    for (name, value) in object.as_object().ok_or_else(|| invalid(format!("expected an object with {supported}")))? {
        let is_unset = ["null", "false", "\"false\"", "\"\"", "[]", "{}"].contains(&value.to_string().as_str());
        if !is_unset && !supported.split_whitespace().any(|known| known == name) {
            return Err(invalid(format!("{name:.130} is not supported")));
        }
    }
    Ok(())
}
