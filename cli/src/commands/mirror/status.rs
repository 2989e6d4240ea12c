//! `braid mirror status` and `list`.

use braid_admin::mirrors::MirrorStatus;
use braid_admin::resources::State;
use braid_admin::text::{age_text, counted};
use serde_json::{Value, json};

use crate::commands::resource::Admin;
use crate::exit::Failure;
use crate::output::record::escaped;
use crate::output::watch::Watch;
use crate::output::{Format, note, print_json, print_line, print_table, table};
use crate::units::time::utc;

pub async fn list(admin: &Admin) -> Result<(), Failure> {
    let mut rows = table(&["mirror", "from", "streams", "lag", "state"]);
    let mut all = Vec::new();
    for resource in admin.resources.list().await? {
        if State::new(&resource) == State::Hidden {
            rows.add_row([&resource.name, "", "", "", "hidden"]);
            all.push(json!({ "name": resource.name, "state": "hidden" }));
            continue;
        }
        let status = MirrorStatus::fetch(&admin.client, resource).await?;
        let streams = status.spec.streams.join(", ");
        rows.add_row([&status.resource.name, &endpoints(&status), &streams, &lag_text(&status), &state_text(&status)]);
        all.push(to_json(&status));
    }
    match admin.format {
        Format::Json => print_json(&all.into())?,
        Format::Table if all.is_empty() => note(admin.format, "No mirror found."),
        Format::Table => print_table(&rows)?,
    }
    Ok(())
}

pub async fn show(admin: &Admin, name: &str, watch: Watch) -> Result<(), Failure> {
    let status = MirrorStatus::fetch(&admin.client, admin.fetch(name).await?).await?;
    watch.clear(admin.format)?;
    if admin.format == Format::Json {
        return Ok(print_json(&to_json(&status))?);
    }
    print_line(&format!("mirror {name}: {}\n", state_text(&status)))?;
    let progress = &status.progress;
    let mut rows = Vec::new();
    if !status.is_promoted() {
        rows.extend(status.state.advice(&status.resource).map(|advice| ("next", advice)));
        rows.push(("lag", lag_text(&status)));
        rows.extend((progress.complete_ms > 0).then(|| ("complete up to", utc(progress.complete_ms))));
        rows.extend((progress.streams > 1).then(|| ("slowest", progress.slowest.clone())));
    }
    rows.push(("copied", counted(progress.records, "record")));
    rows.push(("from", endpoints(&status)));
    rows.push(("selects", status.spec.streams.join(", ")));
    rows.extend(
        status.spec.kcl_applications.iter().map(|(name, stream)| ("KCL", format!("{name}, which reads {stream}"))),
    );
    rows.extend(status.streams.iter().map(|(stream, role)| ("stream", format!("{stream}: {}", role.name()))));
    rows.extend(
        status.deleted().into_iter().map(|stream| ("stream", format!("{stream}: deleted, and not copied again"))),
    );
    for (label, text) in rows {
        print_line(&escaped(&format!("  {label:14}  {text}")))?;
    }
    Ok(())
}

fn endpoints(status: &MirrorStatus) -> String {
    status.spec.source.as_ref().map(|source| source.endpoints.join(",")).unwrap_or_default()
}

fn state_text(status: &MirrorStatus) -> String {
    match &status.spec.promotion {
        None => status.state.to_string(),
        Some(_) if status.is_promoted() => state_name(status).to_owned(),
        Some(_) => format!("promoting, {}", status.state),
    }
}

fn state_name(status: &MirrorStatus) -> &'static str {
    if !status.is_promoted() {
        status.state.name()
    } else if status.deleted().is_empty() {
        "promoted"
    } else {
        "ended"
    }
}

fn lag_text(status: &MirrorStatus) -> String {
    match status.lag() {
        None => String::new(),
        Some(_) if status.progress.complete_ms == 0 => "unknown: no stream is copied yet".to_owned(),
        Some(lag) if lag.as_secs() < 10 => format!("{:.1}s", lag.as_secs_f64()),
        Some(lag) => age_text(lag),
    }
}

fn to_json(status: &MirrorStatus) -> Value {
    let progress = &status.progress;
    let streams = status.streams.iter().map(|(name, role)| json!({ "name": name, "role": role.name() }));
    json!({
        "name": status.resource.name,
        "state": state_name(status),
        "reason": status.state.reason(),
        "promoting": status.spec.promotion.is_some() && !status.is_promoted(),
        "lag_seconds": status.lag().map(|lag| lag.as_secs_f64()),
        "complete_ms": (progress.complete_ms > 0).then_some(progress.complete_ms),
        "records": progress.records,
        "readers_ahead": progress.readers_ahead,
        "streams": Vec::from_iter(streams),
        "spec": status.spec,
    })
}
