//! Creates and edits deliveries and queries, and previews them on stored records. Creates triggers.
//!
//! Invariant: a draft has the settings that the user has changed, by the names of their flags. All others stay as they are.

use std::collections::BTreeMap;

use axum::extract::State;
use braid_admin::drafts;
use braid_admin::options::{self, DeliveryOptions, NewQueryOptions, QueryOptions, Reset};
use braid_client::{Client, NewResource, ResourceUpdate, Secrets};
use braid_pipeline::{Delivery, Handler, Message, Query, Spec, Trigger, secret};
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
        if draft.kind == Trigger::KIND && draft.version.is_none() {
            let secrets = draft.settings.secrets()?;
            return Ok((draft.settings.new_trigger()?.encode_to_vec(), secrets, Vec::new()));
        }
        if draft.kind != Query::KIND {
            let (spec, secrets) = draft.delivery(&client).await?;
            drafts::try_delivery(&client, &spec).await?;
            return Ok((spec.encode_to_vec(), secrets, Vec::new()));
        }
        let mut spec = draft.query(&client).await?;
        let outcome = drafts::try_query(&client, &mut spec, false).await?;
        Ok((spec.encode_to_vec(), Secrets::new(), drafts::create_output(&client, &spec, &outcome).await?))
    });
    let (spec, secrets, notes) = checked.await?;
    let resources = client.resources(&draft.kind);
    if let Some(version) = draft.version {
        resources.update(&draft.name, ResourceUpdate::new(version, spec).secrets(secrets).refuse_harm(true)).await?;
    } else {
        resources.create(&draft.name, NewResource::new(spec).secrets(secrets).refuse_harm(true)).await?;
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
        let mut spec = self.stored::<Query>(client).await?;
        let is_new = self.version.is_none();
        let options = self.settings.apply_to_query(&mut spec, is_new)?;
        options.resolve(&mut spec, client, is_new).await?;
        Ok(spec)
    }

    async fn delivery(&mut self, client: &Client) -> Result<(Delivery, Secrets), ApiError> {
        let mut spec = self.stored::<Delivery>(client).await?;
        let is_new = self.version.is_none();
        let secrets = self.settings.secrets()?;
        let options = self.settings.apply_to_delivery(&mut spec, is_new)?;
        options.resolve(&mut spec, client, is_new).await?;
        Ok((spec, secrets))
    }
}

impl Settings {
    fn apply_to_query(&mut self, spec: &mut Query, is_new: bool) -> Result<QueryOptions, ApiError> {
        let sql = self.0.remove("sql");
        let unset = self.take_unset(QueryOptions::RESETS);
        let mut options = if is_new {
            spec.stream = self.0.remove("stream").unwrap_or_default();
            spec.output_stream = self.0.remove("into").unwrap_or_default();
            spec.start_ms = self.start_ms()?;
            let NewQueryOptions { window, query } = options::parse(&self.to_options())?;
            spec.window = window.window(sql.as_deref().unwrap_or_default())?;
            query
        } else {
            options::unset(spec, QueryOptions::RESETS, &unset)?;
            options::parse(&self.to_options())?
        };
        options.sql = sql;
        options.apply(spec)?;
        options::check(spec, QueryOptions::FLAGS)?;
        Ok(options)
    }

    fn apply_to_delivery(&mut self, spec: &mut Delivery, is_new: bool) -> Result<DeliveryOptions, ApiError> {
        let unset = self.take_unset(DeliveryOptions::RESETS);
        if is_new {
            spec.stream = self.0.remove("stream").unwrap_or_default();
            spec.start_ms = self.start_ms()?;
        } else {
            options::unset(spec, DeliveryOptions::RESETS, &unset)?;
        }
        let options: DeliveryOptions = options::parse(&self.to_options())?;
        options.apply(spec)?;
        options::check(spec, DeliveryOptions::FLAGS)?;
        Ok(options)
    }

    fn new_trigger(&mut self) -> Result<Trigger, ApiError> {
        let handler = match (self.0.remove("function"), self.0.remove("webhook")) {
            (Some(function), None) => Handler::Function(function),
            (None, Some(url)) => Handler::Webhook(url),
            _ => return Err(ApiError::invalid("give either a function or a webhook")),
        };
        let spec = Trigger {
            stream: self.0.remove("stream").unwrap_or_default(),
            start_ms: if self.0.contains_key("from") { self.start_ms()? } else { None },
            handler: Some(handler),
            filters: Vec::from_iter(self.0.remove("filter")),
            ..Trigger::default()
        };
        if let Some(name) = self.0.keys().next() {
            return Err(ApiError::invalid(format!("{name}: the console has no such setting for a trigger")));
        }
        options::check(&spec, &[("handler", "function or --webhook"), ("filters", "filter")])?;
        Ok(spec)
    }

    /// Removes the settings that the user has emptied, and returns their names. An empty text means the default.
    fn take_unset<S>(&mut self, resets: &[(&str, Reset<S>)]) -> Vec<String> {
        let mut names = Vec::new();
        for (name, _) in resets {
            if self.0.get(*name).is_some_and(String::is_empty) {
                self.0.remove(*name);
                names.push(name.to_string());
            }
        }
        names
    }

    fn to_options(&self) -> Vec<String> {
        self.0.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    fn start_ms(&mut self) -> Result<Option<u64>, ApiError> {
        match self.0.remove("from").as_deref() {
            None | Some("trim-horizon") => Ok(Some(0)),
            Some("latest") => Ok(None),
            Some(_) => Err(ApiError::invalid("from: must be trim-horizon or latest")),
        }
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
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn settings(values: Value) -> Settings {
        serde_json::from_value(values).unwrap()
    }

    fn refusal<T>(result: Result<T, ApiError>) -> String {
        json!(result.err().unwrap())["message"].as_str().unwrap().to_owned()
    }

    #[test]
    fn a_form_changes_a_delivery_as_flags_do() {
        let mut spec = Delivery::default();
        let form = json!({ "stream": "s", "to": "s3://lake", "format": "parquet", "every": "1.5m", "jq": "-.a" });
        settings(form).apply_to_delivery(&mut spec, true).unwrap();
        assert_eq!((spec.interval_ms, &*spec.jq, spec.start_ms), (Some(90_000), "-.a", Some(0)));
        let created = spec.clone();
        settings(json!({ "every": "", "jq": "" })).apply_to_delivery(&mut spec, false).unwrap();
        assert_eq!(spec, Delivery { interval_ms: None, jq: String::new(), ..created });
        for (name, value, says) in [
            ("every", "1h", "every: must be 0 to 900000"),
            ("table", "t", "table applies only to postgres://"),
            ("stream", "other", "unexpected argument"),
            ("password-file", "secret.txt", "unexpected argument"),
        ] {
            let message = refusal(settings(json!({ name: value })).apply_to_delivery(&mut spec.clone(), false));
            assert!(message.starts_with(says), "{message}");
        }
    }

    #[test]
    fn a_form_changes_a_query_as_flags_do() {
        let mut spec = Query::default();
        let sql = "SELECT _time AS _emit_at FROM s";
        let form = json!({ "stream": "s", "into": "t", "sql": sql, "lookback": "10m", "late": "2s", "key": "" });
        settings(form).apply_to_query(&mut spec, true).unwrap();
        let window = spec.window.clone().unwrap();
        assert_eq!((window.lookback, window.size_ms, window.late_ms), (true, 600_000, Some(2_000)));
        settings(json!({ "late": "" })).apply_to_query(&mut spec, false).unwrap();
        assert_eq!((spec.window.as_ref().unwrap().late_ms, &*spec.sql), (None, sql));
        for (name, value, says) in [
            ("sql", "FROM s", "another _emit_at"),
            ("tumble", "1m", "unexpected argument"),
            ("file", "query.sql", "unexpected argument"),
        ] {
            let message = refusal(settings(json!({ name: value })).apply_to_query(&mut spec.clone(), false));
            assert!(message.starts_with(says), "{message}");
        }
    }
}
