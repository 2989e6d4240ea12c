//! The defaults and checks of a delivery.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::ops::RangeInclusive;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_stream::Level;
use braid_stream::limits::TIME_MS_MAX;

use crate::document::{declaration, keeps_framing};
use crate::kind::{columns, function_name, require, sized, start, stream_name, unchanged, url, within};
use crate::postgres::identifier;
use crate::prefix::Prefix;
use crate::schema::check_name;
use crate::{
    Compression, Delivery, Destination, Files, Format, Http, KeyRenaming, OpenSearch, RemoteStream, Rotation, Spec,
    SpecError, Transform, Upsert, Uses, limits, secret,
};

/// From the specification of Standard Webhooks.
const SIGNING_KEY_BYTES: RangeInclusive<usize> = 24..=64;
/// The new key and the old one, during a rotation.
const SIGNING_KEYS_MAX: usize = 2;

impl Spec for Delivery {
    const KIND: &'static str = "delivery";

    fn complete(&mut self, now_ms: u64) -> Result<Uses, SpecError> {
        let mut uses = Uses {
            source: stream_name("stream", &self.stream)?,
            owns_source: self.direct_put,
            start_ms: start(&mut self.start_ms, now_ms)?,
            error_stream: None,
            output_stream: None,
            replays: self.replay_until_ms > 0,
            function: self.transform.as_mut().map(Transform::complete).transpose()?,
            targets: Vec::new(),
            secrets: Vec::new(),
        };
        let mut prefix = None;
        let is_copy = self.copy.is_some();
        match self.destination.as_mut().ok_or_else(|| SpecError::new("destination", "is missing"))? {
            Destination::Files(files) => prefix = Some(files.complete(&mut uses)?),
            Destination::Postgres(postgres) => postgres.check(is_copy, &mut uses)?,
            Destination::OpenSearch(search) => search.check(&mut uses)?,
            Destination::Http(http) => http.check(&mut uses)?,
            Destination::RemoteStream(remote) => {
                remote.check(&mut uses)?;
                self.interval_ms.get_or_insert(limits::REMOTE_INTERVAL_MS_DEFAULT);
            }
        }
        self.check_partitioning(prefix.as_ref())?;
        self.complete_upsert()?;
        self.complete_source_table()?;
        self.check_copy()?;
        self.check_catalog_table()?;
        within("accepted_failures_ms", self.accepted_failures_ms, 0..=TIME_MS_MAX)?;
        within("reset", self.reset.unwrap_or_default().to_ms, 0..=TIME_MS_MAX)?;
        for (field, files) in [("backup", &mut self.backup), ("error_files", &mut self.error_files)] {
            let Some(files) = files else { continue };
            let prefix = files.complete(&mut uses).map_err(|error| SpecError::new(field, error))?;
            // These outputs have nowhere to send a record that they reject.
            require(field, matches!(files.format(), Format::Raw | Format::Lines), "the format must be raw or lines")?;
            let by_record = prefix.uses_fields() || prefix.uses_query() || prefix.uses_function();
            require(field, !by_record, "the prefix can't use fields or partition keys")?;
            require(field, field == "error_files" || !prefix.uses_error_type(), ERROR_TYPE)?;
        }
        let bytes = if prefix.is_some() { limits::FILE_BYTES_DEFAULT } else { limits::BATCH_BYTES_DEFAULT };
        let declared = declaration(&self.declared)?.unwrap_or_default();
        require(
            "split",
            self.split.is_none() || declared.framing().is_none(),
            "the stream's schema already splits the records",
        )?;
        let bytes_max =
            if declared.envelope.is_some() { limits::PACKED_BATCH_BYTES_MAX } else { limits::BATCH_BYTES_MAX };
        let bytes = *self.batch_bytes.get_or_insert(bytes.min(bytes_max));
        within("batch_bytes", bytes, limits::BATCH_BYTES_MIN..=bytes_max)?;
        let interval_ms = *self.interval_ms.get_or_insert(limits::INTERVAL_MS_DEFAULT);
        within("interval_ms", interval_ms, 0..=limits::INTERVAL_MS_MAX)?;
        within("retry_ms", self.retry_ms(), 0..=limits::RETRY_MS_MAX)?;
        within("replay_until_ms", self.replay_until_ms, 0..=TIME_MS_MAX)?;
        within("replay_by_position_until_ms", self.replay_by_position_until_ms, 0..=self.replay_until_ms)?;
        sized("split", self.split(), limits::DELIMITER_BYTES_MAX)?;
        sized("jq", &self.jq, limits::JQ_BYTES_MAX)?;
        Ok(uses)
    }

    fn check_update(&self, old: &Delivery) -> Result<(), SpecError> {
        unchanged("stream", &self.stream, &old.stream)?;
        unchanged("start_ms", self.start_ms, old.start_ms)?;
        unchanged("direct_put", self.direct_put, old.direct_put)?;
        // These two decide what a record's id means.
        unchanged("keep_aggregates", self.keep_aggregates, old.keep_aggregates)?;
        unchanged("split", &self.split, &old.split)?;
        keeps_framing(&self.declared, &old.declared)?;
        unchanged("upsert", self.upsert_key(), old.upsert_key())?;
        if let (Some(new), Some(old)) = (&self.upsert, &old.upsert) {
            // These two decide what the versions at the destination mean.
            unchanged("version_column", &new.version_column, &old.version_column)?;
            unchanged("delete_older", new.delete_older, old.delete_older)?;
        }
        // The other stream holds the numbers that make a repetition harmless.
        unchanged("url", self.remote_stream().map(|to| &to.stream), old.remote_stream().map(|to| &to.stream))?;
        unchanged("copy", self.copied_source(), old.copied_source())?;
        let is_next = self.pass().checked_sub(old.pass()) == Some(1);
        require("reset", self.reset == old.reset || is_next, "its pass must grow by one")?;
        // The table holds the positions.
        let table =
            |spec: &Delivery| spec.iceberg().map(|(files, table)| (files.url.clone(), table.catalog.is_empty()));
        let message = "a delivery can't change to, from or between Iceberg tables: create another one";
        require("destination", table(self) == table(old), message)?;
        let same = self.destination.as_ref().map(discriminant) == old.destination.as_ref().map(discriminant);
        require("destination", same, "its type can't be changed: create another delivery")
    }
}

const ERROR_TYPE: &str = "only the prefix of error files can use !{firehose:error-output-type}";

impl Delivery {
    /// The number of its resets.
    pub fn pass(&self) -> u32 {
        self.reset.map_or(0, |reset| reset.pass)
    }

    /// Empty if it only appends.
    pub fn upsert_key(&self) -> &[String] {
        self.upsert.as_ref().map_or(&[], |upsert| &upsert.key)
    }

    /// The name of the source whose tables it copies, if it is a database copy.
    pub fn copied_source(&self) -> Option<&str> {
        self.copy.as_ref().map(|copy| copy.source.as_str())
    }

    /// Its destination, if that is another cluster's stream.
    pub fn remote_stream(&self) -> Option<&RemoteStream> {
        if let Some(Destination::RemoteStream(remote)) = &self.destination { Some(remote) } else { None }
    }

    pub(crate) fn level(&self) -> Level {
        if self.remote_stream().is_some() {
            return Level::MIRRORS;
        }
        let is_signed = matches!(&self.destination, Some(Destination::Http(http)) if http.signed);
        let has_version_column = self.upsert.as_ref().is_some_and(|upsert| !upsert.version_column.is_empty());
        if is_signed || has_version_column {
            return Level::ALERTS;
        }
        let sets_oauth =
            self.iceberg().is_some_and(|(_, table)| !table.oauth_url.is_empty() || !table.oauth_scope.is_empty());
        if self.copy.is_some() || !self.source_table.is_empty() || self.accepted_failures_ms > 0 || sets_oauth {
            return Level::COPIES;
        }
        let creates_table =
            matches!(&self.destination, Some(Destination::Postgres(table)) if !table.create_table.is_empty());
        if creates_table || self.iceberg().is_some() || self.upsert.is_some() || self.reset.is_some() {
            return Level::SOURCES;
        }
        let has_new_types = matches!(&self.destination, Some(Destination::Files(files)) if columns(&files.schema).is_ok_and(|given| given.has_decimal_or_map()));
        if has_new_types || self.declared.is_some() { Level::DOCUMENTS } else { Level::RESOURCES }
    }

    fn complete_upsert(&mut self) -> Result<(), SpecError> {
        let Some(upsert) = &mut self.upsert else { return Ok(()) };
        match &self.destination {
            Some(Destination::Postgres(table)) => {
                require("upsert", table.column.is_empty(), "needs a column for each field")?
            }
            Some(Destination::OpenSearch(index)) => {
                require("version_column", upsert.version_column.is_empty(), "applies only to PostgreSQL")?;
                require("upsert", index.rotation() == Rotation::None, "needs one index, without rotation")?
            }
            _ => return Err(SpecError::new("upsert", "applies only to PostgreSQL and OpenSearch")),
        }
        upsert.check_version()?;
        within("upsert", upsert.key.len(), 1..=limits::KEY_FIELDS_MAX)?;
        require("upsert", BTreeSet::from_iter(&upsert.key).len() == upsert.key.len(), "names a field twice")?;
        upsert.key.iter().try_for_each(|name| check_name(name)).map_err(|reason| SpecError::new("upsert", reason))
    }

    fn check_partitioning(&self, prefix: Option<&Prefix>) -> Result<(), SpecError> {
        sized("partition_query", &self.partition_query, limits::JQ_BYTES_MAX)?;
        let paired = prefix.is_some_and(Prefix::uses_query) != self.partition_query.is_empty();
        require("partition_query", paired, "it and !{partitionKeyFromQuery:NAME} in the prefix need each other")?;
        let supplied = !prefix.is_some_and(Prefix::uses_function) || self.transform.is_some();
        require("prefix", supplied, "!{partitionKeyFromLambda:NAME} needs a function")?;
        require("prefix", !prefix.is_some_and(Prefix::uses_error_type), ERROR_TYPE)
    }
}

impl Upsert {
    fn check_version(&self) -> Result<(), SpecError> {
        identifier("version_column", &self.version_column)?;
        if self.version_column.is_empty() {
            return require("delete_older", !self.delete_older, "needs a version column");
        }
        let has_effect = self.delete_older || !self.key.contains(&self.version_column);
        require("version_column", has_effect, "is in the key, so all records of a key have the same version")
    }
}

impl Transform {
    /// Returns the function's name.
    fn complete(&mut self) -> Result<String, SpecError> {
        let retries = *self.retries.get_or_insert(limits::TRANSFORM_RETRIES_DEFAULT);
        within("transform.retries", retries, 0..=limits::TRANSFORM_RETRIES_MAX)?;
        let bytes = *self.batch_bytes.get_or_insert(limits::TRANSFORM_BYTES_DEFAULT);
        within("transform.batch_bytes", bytes, limits::BATCH_BYTES_MIN..=limits::TRANSFORM_BYTES_MAX)?;
        let timeout_ms = *self.timeout_ms.get_or_insert(limits::TIMEOUT_MS_DEFAULT);
        within("transform.timeout_ms", timeout_ms, 1..=limits::TRANSFORM_TIMEOUT_MS_MAX)?;
        function_name(&self.function)
    }
}

impl Files {
    /// Compression and extension stay unset, so that their defaults follow a change of the format.
    fn complete(&mut self, uses: &mut Uses) -> Result<Prefix, SpecError> {
        let location = url("url", &self.url, &["s3", "file"])?;
        require("url", location.query().is_none(), "must not have a query: write ? as %3F")?;
        require("url", !self.url.contains("!{"), "expressions belong in the prefix")?;
        if location.scheme() == "s3" {
            require("url", location.port().is_none(), "names a bucket, not a server: give the server as the endpoint")?;
            uses.secrets.extend([secret::S3_ACCESS_KEY_ID, secret::S3_SECRET_ACCESS_KEY]);
        } else {
            require("endpoint", self.endpoint.is_empty(), "applies only to s3:// URLs")?;
            require("region", self.region.is_empty(), "applies only to s3:// URLs")?;
        }
        uses.targets.push(location.into());
        if !self.endpoint.is_empty() {
            uses.targets.push(url("endpoint", &self.endpoint, &["https", "http"])?.into());
        }
        require("region", self.region.len() <= 64 && made_of(&self.region, "-"), "must be at most 64 of [a-z0-9-]")?;
        Format::try_from(self.format).map_err(|error| SpecError::new("format", error))?;
        self.compression
            .map(Compression::try_from)
            .transpose()
            .map_err(|error| SpecError::new("compression", error))?;
        self.complete_iceberg(uses)?;
        let parquet = self.format() == Format::Parquet;
        require("compression", parquet || self.compression() != Compression::Snappy, "Snappy applies only to Parquet")?;
        if !self.schema.is_empty() {
            require("schema", parquet, "applies only to Parquet")?;
            columns(&self.schema)?;
        }
        require("omit_partition_columns", parquet || !self.omit_partition_columns, "applies only to Parquet")?;
        if let Some(renaming) = &self.key_renaming {
            require("key_renaming", parquet, "applies only to Parquet")?;
            renaming.check()?;
        }
        let extension = self.extension();
        sized("extension", extension, limits::EXTENSION_CHARS_MAX)?;
        let valid = extension.is_empty() || (extension.starts_with('.') && made_of(extension, "!-_.*'()"));
        require("extension", valid, "must be a dot, followed by [a-z0-9!_.*'()-]")?;
        let prefix = self.prefix.get_or_insert_with(|| "!{timestamp:yyyy/MM/dd/HH}/".to_owned());
        let prefix = Prefix::parse(prefix, &self.time_zone)?;
        let applies = prefix.uses_partition_keys() || !self.keep_slashes;
        require("keep_slashes", applies, "applies only to a prefix with !{partitionKeyFrom…}")?;
        Ok(prefix)
    }
}

impl KeyRenaming {
    fn check(&self) -> Result<(), SpecError> {
        const FIELD: &str = "key_renaming.mappings";
        within(FIELD, self.mappings.len(), 0..=limits::KEY_MAPPINGS_MAX)?;
        let mut keys = BTreeSet::new();
        for (column, key) in &self.mappings {
            check_name(column).map_err(|reason| SpecError::new(FIELD, reason))?;
            sized(FIELD, key, limits::MAPPED_KEY_BYTES_MAX)?;
            let is_new = keys.insert(if self.lowercase { key.to_lowercase() } else { key.clone() });
            require(FIELD, is_new, format!("two columns have the key {key:?}"))?;
        }
        Ok(())
    }
}

impl OpenSearch {
    fn check(&self, uses: &mut Uses) -> Result<(), SpecError> {
        let url = url("url", &self.url, &["https", "http"])?;
        require("url", url.query().is_none(), "must not have a query")?;
        sized("index", &self.index, limits::INDEX_CHARS_MAX)?;
        let valid = self.index.starts_with(char::is_alphanumeric) && made_of(&self.index, "._-");
        require("index", valid, "must be a lowercase letter or a digit, followed by [a-z0-9._-]")?;
        Rotation::try_from(self.rotation).map_err(|error| SpecError::new("rotation", error))?;
        require("user", !self.user.contains(':'), "must not have a colon")?;
        uses.targets.push(url.into());
        uses.secrets.extend((!self.user.is_empty()).then_some(secret::PASSWORD));
        Ok(())
    }
}

impl Http {
    /// Decodes the value of [`secret::SIGNING_SECRET`]: one or two keys, separated by a space. The error does not repeat it.
    pub fn signing_keys(secret: &str) -> Result<Vec<Vec<u8>>, &'static str> {
        let decode = |text: &str| {
            let key = BASE64_STANDARD.decode(text.strip_prefix("whsec_")?).ok()?;
            SIGNING_KEY_BYTES.contains(&key.len()).then_some(key)
        };
        match secret.split_whitespace().map(decode).collect::<Option<Vec<_>>>() {
            Some(keys) if keys.len() > SIGNING_KEYS_MAX => Err("has more than two keys"),
            Some(keys) if !keys.is_empty() => Ok(keys),
            _ => Err("must be whsec_ and the Base64 of 24 to 64 random bytes"),
        }
    }

    fn check(&self, uses: &mut Uses) -> Result<(), SpecError> {
        within("attributes", self.attributes.len(), 0..=limits::ATTRIBUTES_MAX)?;
        require("attributes", !self.attributes.contains_key(""), "a name is empty")?;
        uses.targets.push(url("url", &self.url, &["https", "http"])?.into());
        uses.secrets.push(secret::TOKEN);
        if self.signed {
            uses.secrets.push(secret::SIGNING_SECRET);
        }
        Ok(())
    }
}

/// Whether the text has only lowercase letters, digits and these `others`.
fn made_of(text: &str, others: &str) -> bool {
    text.chars().all(|character| matches!(character, 'a'..='z' | '0'..='9') || others.contains(character))
}
