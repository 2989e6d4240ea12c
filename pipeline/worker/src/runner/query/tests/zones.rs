//! Windows across changes of the clock.

use jiff::Timestamp;
use jiff::tz::TimeZone;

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
        let grid = Grid { hop_ms: hop_minutes * MINUTE_MS, zone: Some(TimeZone::get(zone).unwrap()) };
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
