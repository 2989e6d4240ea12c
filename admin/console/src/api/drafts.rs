//! Creates and edits deliveries and queries, and previews them on stored records.
//!
//! Invariant: a draft has the settings that the user has changed, by the names of their flags. All others stay as they are.

use std::collections::BTreeMap;

use axum::extract::State;
use braid_admin::drafts;
use braid_admin::schemas::Version;
use braid_client::{Client, NewResource, ResourceUpdate, Secrets};
use braid_env::time::wall_ms;
use braid_pipeline::{Delivery, Destination, Format, Message, Query, Spec, Window, secret};
use braid_sql::{Analytics, check_emit_times};
use serde::{Deserialize, Serialize};
use ts_rs::TS;

use super::extract::User;
use super::{App, Json, Reply, sql};
use crate::error::ApiError;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Draft {
    kind: String,
    name: String,
    /// The version that the user has edited. `None` for a new resource.
    version: Option<u64>,
    settings: Settings,
}

#[derive(Deserialize)]
struct Settings(BTreeMap<String, String>);

#[derive(Serialize, TS)]
pub struct Preview {
    rows: Vec<String>,
    failures: Vec<String>,
    warnings: Vec<String>,
}

pub async fn preview(State(app): App, User(client): User, Json(mut draft): Json<Draft>) -> Reply<Preview> {
    let outcome = sql::limited(&app, async {
        Ok(if draft.kind == Query::KIND {
            drafts::try_query(&client, &mut draft.query(&client).await?, true).await?
        } else {
            drafts::try_delivery(&client, &draft.delivery(&client).await?.0).await?
        })
    });
    let outcome = outcome.await?;
    Ok(Json(Preview { rows: outcome.rows, failures: outcome.failures, warnings: outcome.warnings }))
}

/// Returns notes for the user.
pub async fn save(State(app): App, User(client): User, Json(mut draft): Json<Draft>) -> Reply<Vec<String>> {
    braid_stream::StreamName::parse(&draft.name).map_err(|error| ApiError::invalid(format!("name: {error}")))?;
    let checked = sql::limited(&app, async {
        if draft.kind != Query::KIND {
            let (spec, secrets) = draft.delivery(&client).await?;
            drafts::try_delivery(&client, &spec).await?;
            return Ok((spec.encode_to_vec(), secrets, Vec::new()));
        }
        let mut spec = draft.query(&client).await?;
        let outcome = drafts::try_query(&client, &mut spec, false).await?;
        Ok((spec.encode_to_vec(), Secrets::new(), drafts::create_output(&client, &spec, &outcome).await?))
    });
    let ((spec, secrets, notes), resources) = (checked.await?, client.resources(&draft.kind));
    if let Some(version) = draft.version {
        let mut update = ResourceUpdate::new(version, spec);
        update.secrets = secrets;
        resources.update(&draft.name, update).await?;
    } else {
        let mut new = NewResource::new(spec);
        new.secrets = secrets;
        resources.create(&draft.name, new).await?;
    }
    Ok(Json(notes))
}

impl Draft {
    async fn stored<S: Spec>(&self, client: &Client) -> Result<S, ApiError> {
        if self.kind != S::KIND {
            return Err(ApiError::invalid("the console edits only deliveries and queries"));
        }
        let Some(_) = self.version else { return Ok(S::default()) };
        S::from_bytes(&client.resources(S::KIND).describe(&self.name).await?.spec).map_err(ApiError::invalid)
    }

    async fn query(&mut self, client: &Client) -> Result<Query, ApiError> {
        let (mut spec, is_new, settings) =
            (self.stored::<Query>(client).await?, self.version.is_none(), &mut self.settings);
        let old_sql = spec.sql.clone();
        settings.texts([("sql", &mut spec.sql), ("schema", &mut spec.schema), ("key", &mut spec.key_column)]);
        if is_new {
            settings.texts([("stream", &mut spec.stream), ("into", &mut spec.output_stream)]);
            (spec.start_ms, spec.window) = (settings.start_ms()?, settings.window(&spec.sql)?);
        }
        if let Some(window) = &mut spec.window {
            if window.lookback && !is_new {
                check_emit_times(&old_sql, &spec.sql).map_err(ApiError::invalid)?;
            }
            settings.duration("late", &mut window.late_ms)?;
        }
        let version = settings.finish(&spec)?;
        drafts::resolve_query(client, &mut spec, version, is_new).await?;
        Ok(spec)
    }

    async fn delivery(&mut self, client: &Client) -> Result<(Delivery, Secrets), ApiError> {
        let (mut spec, is_new, settings) =
            (self.stored::<Delivery>(client).await?, self.version.is_none(), &mut self.settings);
        if is_new {
            settings.texts([("stream", &mut spec.stream)]);
            spec.start_ms = settings.start_ms()?;
        }
        settings.0.remove("to").map(|url| spec.set_url(&url)).transpose().map_err(ApiError::invalid)?;
        settings.texts([("jq", &mut spec.jq)]);
        settings.duration("every", &mut spec.interval_ms)?;
        match &mut spec.destination {
            Some(Destination::Files(files)) => {
                settings.texts([
                    ("schema", &mut files.schema),
                    ("s3-endpoint", &mut files.endpoint),
                    ("s3-region", &mut files.region),
                ]);
                if let Some(name) = settings.0.remove("format") {
                    let format = Format::from_str_name(&format!("FORMAT_{}", name.to_ascii_uppercase()));
                    files.set_format(format.ok_or_else(|| ApiError::invalid(format!("there is no format {name:?}")))?);
                    files.omit_partition_columns &= files.format() == Format::Parquet;
                }
            }
            Some(Destination::Postgres(postgres)) => settings.texts([("table", &mut postgres.table)]),
            Some(Destination::OpenSearch(search)) => settings.texts([("user", &mut search.user)]),
            Some(Destination::Http(_)) | None => {}
        }
        let (secrets, version) = (settings.secrets()?, settings.finish(&spec)?);
        drafts::type_delivery(client, &mut spec, version, is_new).await?;
        Ok((spec, secrets))
    }
}

impl Settings {
    fn texts<const N: usize>(&mut self, fields: [(&str, &mut String); N]) {
        for (name, field) in fields {
            if let Some(value) = self.0.remove(name) {
                *field = value;
            }
        }
    }

    /// An empty text means the default.
    fn duration(&mut self, name: &str, field: &mut Option<u64>) -> Result<(), ApiError> {
        let Some(text) = self.0.remove(name) else { return Ok(()) };
        let parsed = humantime::parse_duration(&text).ok().and_then(|duration| duration.as_millis().try_into().ok());
        if parsed.is_none() && !text.is_empty() {
            return Err(ApiError::invalid(format!("{name}: {text:?} is no duration such as 10s or 5m")));
        }
        *field = parsed;
        Ok(())
    }

    fn start_ms(&mut self) -> Result<Option<u64>, ApiError> {
        match self.0.remove("from").as_deref() {
            None | Some("trim-horizon") => Ok(Some(0)),
            Some("latest") => Ok(None),
            Some(_) => Err(ApiError::invalid("from: must be trim-horizon or latest")),
        }
    }

    /// Defaults to the window that SQL in Kinesis Analytics' dialect implies.
    fn window(&mut self, sql: &str) -> Result<Option<Window>, ApiError> {
        let analytics = Analytics::new(sql, self.0.get("time-field").map_or("", String::as_str)).ok();
        let (mut tumble, mut lookback) =
            analytics.map_or((None, None), |analytics| (analytics.step_ms, analytics.lookback_ms));
        self.duration("tumble", &mut tumble)?;
        if tumble.is_none() {
            self.duration("lookback", &mut lookback)?;
        }
        Ok(tumble.or(lookback).map(|size_ms| {
            let mut window = Window { size_ms, lookback: tumble.is_none(), ..Window::default() };
            self.texts([("time-field", &mut window.time_field), ("time-zone", &mut window.time_zone)]);
            window
        }))
    }

    fn secrets(&mut self) -> Result<Secrets, ApiError> {
        let single = [("password", secret::PASSWORD), ("token", secret::TOKEN)].into_iter();
        let mut secrets =
            Secrets::from_iter(single.filter_map(|(setting, name)| Some((name.into(), self.0.remove(setting)?))));
        if let Some(key) = self.0.remove("s3-key") {
            let (id, key) =
                key.trim().split_once(':').ok_or_else(|| ApiError::invalid("the S3 key must be ID:SECRET"))?;
            secrets.extend([
                (secret::S3_ACCESS_KEY_ID.into(), id.into()),
                (secret::S3_SECRET_ACCESS_KEY.into(), key.into()),
            ]);
        }
        Ok(secrets)
    }

    /// Checks the spec, and refuses the settings that it has not taken. Returns the version of the schema, if one was chosen.
    fn finish<S: Spec + Clone>(&mut self, spec: &S) -> Result<Option<Version>, ApiError> {
        let version = self
            .0
            .remove("schema-version")
            .map(|text| text.parse())
            .transpose()
            .map_err(|reason| ApiError::invalid(format!("schema version: {reason}")))?;
        spec.clone().complete(wall_ms()).map_err(ApiError::invalid)?;
        self.0
            .keys()
            .next()
            .map_or(Ok(version), |name| Err(ApiError::invalid(format!("{name} does not apply to this {}", S::KIND))))
    }
}
