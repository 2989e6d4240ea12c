//! The keys for which an alert fires.

use axum::extract::State;
use braid_pipeline::{Alert, Spec, Transition};
use serde::Serialize;
use ts_rs::TS;

use super::extract::{Named, Query, User};
use super::{App, Json, Reply};

/// A page shows those that fired last.
const KEYS_MAX: usize = 200;
/// Keys and values come from records.
const TEXT_CHARS_MAX: usize = 500;

#[derive(Serialize, TS)]
pub struct Firing {
    keys: Vec<FiringKey>,
    total: usize,
}

#[derive(Serialize, TS)]
struct FiringKey {
    key: String,
    since_ms: i64,
    /// As text: a browser would round a large number.
    value: String,
}

pub async fn firing(State(app): App, User(client): User, Query(Named { name }): Query<Named>) -> Reply<Firing> {
    let resource = client.resources(Alert::KIND).describe(&name).await?;
    let _permit = app.reads.acquire().await.expect("never closed");
    let transitions = braid_admin::alerts::firing(&client, &resource).await?;
    let keys = transitions.iter().take(KEYS_MAX).map(FiringKey::new).collect();
    Ok(Json(Firing { keys, total: transitions.len() }))
}

impl FiringKey {
    fn new(transition: &Transition) -> FiringKey {
        FiringKey {
            key: shortened(transition.key_words()),
            since_ms: transition.since,
            value: shortened(transition.value_words()),
        }
    }
}

fn shortened(text: String) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
