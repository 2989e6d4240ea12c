//! The tags of a delivery stream.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use braid_stream::limits::TAGS_MAX;
use serde_json::{Value, json};

use super::FirehoseCall;
use crate::aws::names::is_tag_text;
use crate::aws::wire::fault::Fault;
use crate::aws::wire::members::Member;
use crate::call::Freshness;

const KEY_CHARS: RangeInclusive<usize> = 1..=128;

impl FirehoseCall<'_> {
    pub(super) async fn tag(&self) -> Result<Value, Fault> {
        let tags = self.read(|request| read(&request.get("Tags").required()?))?;
        self.change_tags(tags, BTreeSet::new()).await
    }

    pub(super) async fn untag(&self) -> Result<Value, Fault> {
        let keys = self.read(|request| {
            let keys = request.get("TagKeys").required()?.list(1..=TAGS_MAX)?;
            keys.iter().map(|key| key.required_text(KEY_CHARS).map(str::to_owned)).collect()
        })?;
        self.change_tags(BTreeMap::new(), keys).await
    }

    async fn change_tags(&self, set: BTreeMap<String, String>, remove: BTreeSet<String>) -> Result<Value, Fault> {
        self.api
            .service
            .resources
            .tag_resource(&self.call, &self.key()?, set, remove)
            .await
            .map_err(|error| self.fault(error))?;
        Ok(json!({}))
    }

    pub(super) async fn list_tags(&self) -> Result<Value, Fault> {
        let tags = self.resource(Freshness::Fresh).await?.tags;
        self.read(|request| {
            let after = request.get("ExclusiveStartTagKey").text(KEY_CHARS)?.unwrap_or_default();
            let limit = request.get("Limit").integer(1..=TAGS_MAX as u64)?.map_or(TAGS_MAX, |limit| limit as usize);
            let mut later = tags.iter().filter(|(key, _)| key.as_str() > after);
            let page: Value =
                later.by_ref().take(limit).map(|(key, value)| json!({"Key": key, "Value": value})).collect();
            Ok(json!({"Tags": page, "HasMoreTags": later.next().is_some()}))
        })
    }
}

pub(super) fn read(tags: &Member) -> Result<BTreeMap<String, String>, Fault> {
    let pair = |tag: &Member| {
        let (key, value) =
            (tag.get("Key").required_text(KEY_CHARS)?, tag.get("Value").text(0..=256)?.unwrap_or_default());
        if key.starts_with("aws:") || !is_tag_text(key) || !is_tag_text(value) {
            return Err(
                tag.malformed("must have only letters, digits, spaces and _.:/=+-%@, and not begin with \"aws:\"")
            );
        }
        Ok((key.to_owned(), value.to_owned()))
    };
    tags.list(0..=TAGS_MAX)?.iter().map(pair).collect()
}
