//! Turns the value of a version column into text that sorts as the values do.
//!
//! That text precedes a change's own version, which then only breaks ties. By itself, it sorts before every change with that
//! value, and after those with lower values. So it is also the version of a truncation that deletes exactly the older rows.

use braid_schema::decimal::Decimal;
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;

use crate::sinks::postgres::table::Column;
use crate::sinks::postgres::value::{Kind, Mismatch};

/// Numbers and times both count billionths, so a column keeps its order when its type is widened.
const SCALE: u8 = 9;
/// The most decimal digits that always fit into an `i128`.
const PRECISION: u8 = 38;
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

pub fn can_order(column: &Column) -> bool {
    let is_number =
        matches!(column.kind, Kind::Integer | Kind::Real | Kind::Double) || column.base_type_name == "numeric";
    (is_number || is_time(column.kind)) && !column.is_array
}

/// `text` is the column's input text. The result is 32 hex digits: a stored format.
pub fn prefix(kind: Kind, text: &str) -> Result<String, Mismatch> {
    let billionths = if is_time(kind) {
        nanoseconds(text).ok_or("is the version, and takes only a time from the years 1 to 9999")?
    } else {
        let number = Decimal::parse(text).and_then(|number| number.unscaled(PRECISION, SCALE));
        number.ok_or("is the version, and takes at most 29 digits before the point and 9 after it")?
    };
    Ok(format!("{:032x}", billionths.abs_diff(i128::MIN)))
}

fn is_time(kind: Kind) -> bool {
    matches!(kind, Kind::Date | Kind::Timestamp { .. })
}

/// Since 1970. `Kind::convert_text` has added ` +00` to a time without an offset.
fn nanoseconds(text: &str) -> Option<i128> {
    let pieces = Pieces::parse(text.strip_suffix(" +00").unwrap_or(text)).ok()?;
    let local = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let offset = pieces.to_numeric_offset().map_or(0, |offset| offset.seconds());
    Some(local.duration_since(EPOCH).as_nanos() - i128::from(offset) * 1_000_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: Kind = Kind::Timestamp { precision: 6, zoned: true };

    fn order(kind: Kind, text: &str) -> Result<String, Mismatch> {
        prefix(kind, &kind.convert_text(text.into())?)
    }

    #[test]
    fn prefixes_have_golden_text() {
        assert_eq!(order(Kind::Integer, "1").unwrap(), "8000000000000000000000003b9aca00");
        assert_eq!(order(TIME, "1969-12-31T23:59:59Z").unwrap(), "7fffffffffffffffffffffffc4653600");
    }

    #[test]
    fn prefixes_sort_as_the_values_do() {
        let numbers = ["-1e20", "-10", "-9.5", "0", "0.000000001", "9", "10", "9007199254740992", "9007199254740993"];
        let times = ["1969-12-31", "2026-02-25T14:00:00+02:00", "2026-02-25 13:00:00", "2026-02-25T13:00:00.000001Z"];
        for (kind, values) in [(Kind::Other, &numbers[..]), (TIME, &times[..])] {
            let prefixes = Vec::from_iter(values.iter().map(|text| order(kind, text).unwrap()));
            assert!(prefixes.is_sorted_by(|left, right| left < right), "{prefixes:?}");
        }
        assert_eq!(order(TIME, "2026-02-25 13:00:00+00"), order(TIME, "2026-02-25T18:45:00+05:45"));
        assert_eq!(order(TIME, "2026-02-25T00:00:00Z"), order(Kind::Date, "2026-02-25"));
    }

    #[test]
    fn a_value_without_an_exact_place_is_refused() {
        for (kind, text) in [(TIME, "infinity"), (Kind::Double, "NaN"), (Kind::Other, "1e-10"), (Kind::Other, "1e29")] {
            assert!(order(kind, text).unwrap_err().starts_with("is the version"), "{text}");
        }
    }
}
