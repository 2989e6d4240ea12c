//! The specs of alerts, their templates, and what they store.

use braid_pipeline::alert::{AlertState, Cause, Latest, Recipient, Template};
use braid_pipeline::{Alert, AlertProgress, Kind, Message, Progress, Spec, Transition};
use braid_stream::Level;
use serde_json::{Value, json};

fn hot() -> Alert {
    Alert {
        stream: "s".into(),
        output_stream: "o".into(),
        by: vec!["device".into()],
        when: "temp > 30".into(),
        to: "https://example.com/".into(),
        ..Alert::default()
    }
}

fn transition(device: &str, time: i64, state: AlertState) -> Transition {
    Transition {
        alert: "hot".into(),
        state,
        key: [("device".into(), device.into())].into(),
        time,
        since: 1_000,
        value: json!(35.5),
        cause: Cause::Record { shard: 1, offset: 2, part: 3 },
        id: "i".into(),
        resource: "u".into(),
    }
}

#[test]
fn a_spec_and_a_checkpoint_have_golden_bytes() {
    let spec = Alert {
        start_ms: Some(1),
        by: vec!["b".into()],
        when: "w".into(),
        silent_ms: Some(2),
        filter: "f".into(),
        value: "v".into(),
        window_ms: Some(3),
        hop_ms: Some(4),
        for_ms: 5,
        resolve_after_ms: 6,
        forget_ms: Some(7),
        late_ms: Some(8),
        schema: "c".into(),
        declared: Some(Default::default()),
        to: "t".into(),
        template: "p".into(),
        labels: [("k".into(), "l".into())].into(),
        group_wait_ms: Some(9),
        signed: true,
        ..hot()
    };
    let golden = b"\x0a\x01s\x10\x01\x1a\x01o\x22\x01b\x2a\x01w\x30\x02\x3a\x01f\x42\x01v\x48\x03\x50\x04\x58\x05\x60\x06\
                   \x68\x07\x70\x08\x7a\x01c\x82\x01\x00\x8a\x01\x01t\x92\x01\x01p\x9a\x01\x06\x0a\x01k\x12\x01l\xa0\x01\x09\
                   \xa8\x01\x01";
    assert_eq!(spec.encode_to_vec(), golden);
    assert_eq!(Kind::named("alert").unwrap().level(golden), Level::ALERTS);
    let alert =
        Some(AlertProgress { snapshot_ms: 1, snapshot_parts: 2, firing: 3, keys: 4, untracked: 5, reread_ms: 6 });
    assert_eq!(
        Progress { alert, ..Progress::default() }.encode_to_vec(),
        b"\x32\x0c\x08\x01\x10\x02\x18\x03\x20\x04\x28\x05\x30\x06"
    );
}

#[test]
fn a_transition_and_a_snapshot_have_golden_text() {
    let golden = concat!(
        r#"{"alert":"hot","state":"firing","key":{"device":"a"},"time":"1970-01-01T00:00:02.000Z","#,
        r#""since":"1970-01-01T00:00:01.000Z","value":35.5,"cause":{"type":"record","shard":1,"offset":2,"part":3},"#,
        r#""id":"i","resource":"u"}"#,
    );
    let fired = transition("a", 2_000, AlertState::Firing);
    assert_eq!(fired.to_json(), golden.as_bytes());
    assert_eq!(Transition::parse("u", golden.as_bytes()).as_ref(), Some(&fired));
    assert_eq!(Transition::parse("namesake", golden.as_bytes()), None);
    let causes = json!([Cause::Window, Cause::Timer, Cause::Forgotten]);
    assert_eq!(causes, json!([{ "type": "window" }, { "type": "timer" }, { "type": "forgotten" }]));
    let mut latest = Latest::new("u", &AlertProgress::default());
    latest.insert(fired);
    assert_eq!(
        latest.snapshot(7),
        [format!(r#"{{"resource":"u","snapshot":7,"part":0,"transitions":[{golden}]}}"#).into_bytes()]
    );
}

#[test]
fn a_snapshot_and_later_transitions_give_the_firing_keys_in_any_order() {
    let mut written = Latest::new("u", &AlertProgress::default());
    (0..5_000).for_each(|device| written.insert(transition(&device.to_string(), 2_000, AlertState::Firing)));
    let parts = written.snapshot(7);
    assert!(parts.len() > 1 && parts.iter().all(|part| part.len() < 1 << 20));
    let progress = AlertProgress { snapshot_ms: 7, snapshot_parts: parts.len() as u32, ..Default::default() };
    let mut latest = Latest::new("u", &progress);
    latest.read(&transition("9", 3_000, AlertState::Resolved).to_json());
    written.snapshot(6).iter().for_each(|older| latest.read(older));
    for part in parts.iter().rev() {
        assert!(!latest.has_snapshot());
        latest.read(part);
    }
    assert!(latest.has_snapshot());
    assert_eq!(latest.firing().count(), 4_999);
}

#[test]
fn an_option_that_does_not_apply_is_refused() {
    let silent = || Alert { when: String::new(), silent_ms: Some(60_000), ..hot() };
    let mail = || Alert { to: "mailto:ops@example.com".into(), ..hot() };
    for (mut spec, field) in [
        (Alert { when: " ".into(), ..hot() }, "when"),
        (Alert { silent_ms: Some(60_000), ..hot() }, "when"),
        (Alert { for_ms: 1, ..silent() }, "for_ms"),
        (Alert { window_ms: Some(1_000), ..silent() }, "window_ms"),
        (Alert { forget_ms: Some(1_000), ..hot() }, "forget_ms"),
        (Alert { forget_ms: Some(1_000), resolve_after_ms: 1, ..silent() }, "forget_ms"),
        (Alert { hop_ms: Some(1_000), ..hot() }, "hop_ms"),
        (Alert { window_ms: Some(5_000), hop_ms: Some(2_000), ..hot() }, "hop_ms"),
        (Alert { for_ms: u64::MAX, ..hot() }, "for_ms"),
        (Alert { output_stream: "s".into(), ..hot() }, "output_stream"),
        (Alert { by: vec!["a.b".into(), "a_b".into()], ..hot() }, "by"),
        (Alert { labels: [("device".into(), "x".into())].into(), ..hot() }, "labels"),
        (Alert { labels: [("a-b".into(), "x".into())].into(), ..hot() }, "labels"),
        (Alert { template: "{{text}}".into(), ..mail() }, "template"),
        (Alert { signed: true, ..mail() }, "signed"),
        (Alert { to: String::new(), group_wait_ms: Some(1), ..hot() }, "group_wait_ms"),
        (Alert { to: "mailto:a@example.com\r\nBcc: b@example.com".into(), ..hot() }, "to"),
        (Alert { to: "mailto:a@example.com?subject=x".into(), ..hot() }, "to"),
        (Alert { to: "ops@example.com".into(), ..hot() }, "to"),
        (Alert { template: r#"{"text": {{text}}}"#.into(), ..hot() }, "template"),
        (Alert { template: "{{key.room}}".into(), ..hot() }, "template"),
    ] {
        assert_eq!(spec.complete(1_000_000).map_err(|error| error.field).err(), Some(field), "{spec:?}");
    }
    assert_eq!(silent().complete(1_000_000).unwrap().start_ms, 930_000);
    assert_eq!(Alert { by: Vec::new(), ..hot() }.check_update(&hot()).unwrap_err().field, "by");
    assert_eq!(Alert { window_ms: Some(1_000), ..mail() }.check_update(&hot()), Ok(()));
}

#[test]
fn alertmanagers_url_may_have_a_prefix() {
    for to in ["alertmanager+http://h:9093/am", "alertmanager+http://h:9093/am/api/v2/alerts/"] {
        assert_eq!(Recipient::parse(to), Ok(Recipient::Alertmanager("http://h:9093/am/api/v2/alerts".into())));
    }
}

#[test]
fn a_value_stays_text_in_a_template() {
    let template = |text: &str| Template::parse(&Alert { template: text.into(), ..hot() }).unwrap();
    let hostile = "\"}, \"to\": \"{{alert}}\n";
    let chat = template(r#"{"blocks": [{"text": "{{ key.device }}!"}], "n": 1}"#);
    assert!(chat.is_json && chat.is_per_transition);
    let body: Value = serde_json::from_str(&chat.render(|_| hostile.into())).unwrap();
    assert_eq!(body, json!({ "blocks": [{ "text": format!("{hostile}!") }], "n": 1 }));
    let push = template("[{{count}}] {{title}}");
    assert!(!push.is_json && !push.is_per_transition);
    assert_eq!(push.render(str::to_uppercase), "[COUNT] TITLE");
}
