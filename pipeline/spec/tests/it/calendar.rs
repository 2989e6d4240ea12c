//! Windows that are calendar weeks or months.

use braid_pipeline::{Kind, Message, Query, Session, Spec, SpecError, Window};
use braid_stream::Level;

const DAY_MS: u64 = 86_400_000;

fn calendar(unit: &str) -> Window {
    Window { calendar: unit.into(), ..Window::default() }
}

fn complete(window: Window) -> Result<Query, SpecError> {
    let mut spec = Query {
        stream: "s".into(),
        sql: "FROM s".into(),
        output_stream: "o".into(),
        window: Some(window),
        ..Query::default()
    };
    spec.complete(7)?;
    Ok(spec)
}

#[test]
fn calendar_windows_keep_their_bytes_and_need_their_level() {
    let week = b"\x08\x80\x88\xb2\xa0\x02\x10\x80\x88\xb2\xa0\x02\x20\x88\x27\x4a\x04week";
    let month = b"\x08\x80\xc8\x94\xfd\x09\x10\x80\xc8\x94\xfd\x09\x20\x88\x27\x4a\x05month";
    for (unit, golden) in [(Window::WEEK, &week[..]), (Window::MONTH, &month[..])] {
        let spec = complete(calendar(unit)).unwrap();
        assert_eq!(Kind::named("query").unwrap().level(&spec.encode_to_vec()), Level::ALERTS);
        let window = spec.window.clone().unwrap();
        assert_eq!(window.encode_to_vec(), golden);
        assert_eq!(complete(window).unwrap(), spec);
    }
}

#[test]
fn a_record_is_needed_for_the_longest_month_and_a_change_of_the_clock() {
    let window = Window { time_zone: "Europe/Berlin".into(), late_ms: Some(0), ..calendar(Window::MONTH) };
    assert_eq!(complete(window).unwrap().window.unwrap().reach_ms(), 31 * DAY_MS + 3_600_000);
}

#[test]
fn calendar_windows_tumble_and_cannot_be_changed() {
    let session = Some(Session { gap_ms: 1_000, ..Session::default() });
    for (window, field) in [
        (calendar("year"), "calendar"),
        (Window { size_ms: DAY_MS, ..calendar(Window::WEEK) }, "size_ms"),
        (Window { hop_ms: Some(DAY_MS), ..calendar(Window::WEEK) }, "calendar"),
        (Window { lookback: true, ..calendar(Window::WEEK) }, "calendar"),
        (Window { session, ..calendar(Window::MONTH) }, "calendar"),
        (Window { size_ms: 31 * DAY_MS, ..Window::default() }, "size_ms"),
    ] {
        assert_eq!(complete(window.clone()).unwrap_err().field, field, "{window:?}");
    }
    let seven_days = complete(Window { size_ms: 7 * DAY_MS, ..Window::default() }).unwrap();
    let week = complete(calendar(Window::WEEK)).unwrap();
    assert_eq!(week.check_update(&seven_days).unwrap_err().field, "window");
}
