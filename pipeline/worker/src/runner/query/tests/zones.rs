//! Windows across changes of the clock.

use braid_pipeline::Window;
use jiff::Timestamp;

use super::super::grid::Grid;

const MINUTE_MS: i64 = 60_000;

#[test]
fn windows_begin_on_the_wall_clock() {
    for (zone, hop_minutes, start, lengths) in [
        ("America/New_York", 1_440, "2013-03-09T00:00-05", [1_440, 1_380, 1_440]),
        ("America/New_York", 1_440, "2013-11-02T00:00-04", [1_440, 1_500, 1_440]),
        ("America/New_York", 60, "2013-11-03T01:00-04", [60, 60, 60]),
        ("America/New_York", 120, "2013-03-10T00:00-05", [120, 60, 120]),
        ("Asia/Kathmandu", 60, "2026-01-01T00:00+05:45", [60, 60, 60]),
        // Midnight is skipped; midnight comes twice; a day is skipped.
        ("America/Sao_Paulo", 1_440, "2018-11-03T00:00-03", [1_440, 1_380, 1_440]),
        ("America/Havana", 1_440, "2023-11-04T00:00-04", [1_440, 1_500, 1_440]),
        ("Pacific/Apia", 720, "2011-12-29T12:00-10", [720, 720, 720]),
    ] {
        let hop_ms = Some(hop_minutes * MINUTE_MS as u64);
        let grid = Grid::new(&Window { hop_ms, time_zone: zone.into(), ..Window::default() });
        let mut start_ms = start.parse::<Timestamp>().unwrap().as_millisecond();
        for minutes in lengths {
            let end_ms = start_ms + minutes * MINUTE_MS;
            for pane in (start_ms..end_ms).step_by(600_000).chain([end_ms - 1]).map(|time_ms| grid.pane(time_ms)) {
                assert_eq!(grid.start_ms(pane)..grid.start_ms(pane + 1), start_ms..end_ms, "{zone} from {start}");
            }
            start_ms = end_ms;
        }
    }
}

#[test]
fn weeks_begin_on_monday_and_months_on_the_first() {
    let ms = |text: &str| text.parse::<Timestamp>().unwrap().as_millisecond();
    for (calendar, zone, start, end) in [
        (Window::WEEK, "", "1969-12-29T00:00Z", "1970-01-05T00:00Z"),
        (Window::WEEK, "Europe/Berlin", "2026-03-23T00:00+01", "2026-03-30T00:00+02"),
        (Window::MONTH, "", "1900-02-01T00:00Z", "1900-03-01T00:00Z"),
        (Window::MONTH, "Asia/Kathmandu", "2024-02-01T00:00+05:45", "2024-03-01T00:00+05:45"),
        (Window::MONTH, "America/New_York", "2026-12-01T00:00-05", "2027-01-01T00:00-05"),
        // The month's first midnight is skipped.
        (Window::MONTH, "America/Asuncion", "2023-10-01T01:00-03", "2023-11-01T00:00-03"),
    ] {
        let grid = Grid::new(&Window { calendar: calendar.into(), time_zone: zone.into(), ..Window::default() });
        for pane in [ms(start), ms(end) - 1].map(|time_ms| grid.pane(time_ms)) {
            assert_eq!(grid.start_ms(pane)..grid.start_ms(pane + 1), ms(start)..ms(end), "{zone} from {start}");
        }
        for time_ms in [Timestamp::MIN, Timestamp::MAX].map(Timestamp::as_millisecond) {
            assert!(grid.start_ms(grid.pane(time_ms)) <= time_ms);
        }
    }
}
