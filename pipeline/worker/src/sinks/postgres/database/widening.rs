//! Which changes of a column's type keep all its values. Pure.

/// With the digits that their values can have.
const INTEGERS: [(&str, i64); 3] = [("smallint", 5), ("integer", 10), ("bigint", 19)];

/// A type as PostgreSQL's `format_type` spells it.
struct Type {
    /// Without the modifiers, and without the brackets of an array.
    name: String,
    /// A length or a precision, and then a scale. Empty if the type has no such limit.
    modifiers: Vec<i64>,
    is_array: bool,
}

/// Also true for the same type.
pub fn is_widening(from: &str, to: &str) -> bool {
    if from == to {
        return true;
    }
    let from = Type::parse(from);
    let to = Type::parse(to);
    let digits = |name: &str| INTEGERS.iter().find(|(integer, _)| *integer == name).map(|(_, digits)| *digits);
    let has_room = to.modifiers.is_empty() || (!from.modifiers.is_empty() && from.modifiers <= to.modifiers);
    let holds_elements = match (from.name.as_str(), to.name.as_str(), &from.modifiers[..], &to.modifiers[..]) {
        ("numeric", "numeric", [precision, scale], [more, finer]) => {
            scale <= finer && precision - scale <= more - finer
        }
        (integer, "numeric", _, [precision, scale]) => {
            digits(integer).is_some_and(|digits| digits <= precision - scale)
        }
        (name, "numeric", _, []) => name == "numeric" || digits(name).is_some(),
        ("real", "double precision", ..) | ("date", "timestamp without time zone", ..) => true,
        ("character" | "character varying" | "text", "character varying" | "text", ..) => has_room,
        ("bit", "bit", ..) => false,
        (before, after, ..) if before == after => has_room,
        (before, after, ..) => digits(before).zip(digits(after)).is_some_and(|(fewer, more)| fewer < more),
    };
    holds_elements && from.is_array == to.is_array
}

impl Type {
    fn parse(text: &str) -> Type {
        let element = text.trim_end_matches("[]");
        let (before, rest) = element.split_once('(').unwrap_or((element, ")"));
        let (modifiers, after) = rest.split_once(')').unwrap_or_default();
        Type {
            name: format!("{before}{after}"),
            modifiers: modifiers
                .split(',')
                .filter_map(|modifier| modifier.parse::<i32>().ok())
                .map(i64::from)
                .collect(),
            is_array: element != text,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_widening_has_no_way_back() {
        for (narrow, wide) in [
            ("smallint", "bigint"),
            ("integer[]", "bigint[]"),
            ("integer", "numeric(12,2)"),
            ("bigint", "numeric"),
            ("numeric(5,2)", "numeric(7,3)"),
            ("numeric(5,2)", "numeric"),
            ("real", "double precision"),
            ("character varying(5)", "character varying(50000)"),
            ("character varying(40000)", "character varying(50000)"),
            ("character(5)", "text"),
            ("timestamp(3) with time zone", "timestamp with time zone"),
        ] {
            assert!(is_widening(narrow, wide) && !is_widening(wide, narrow), "{narrow} and {wide}");
        }
    }

    #[test]
    fn other_changes_are_no_widenings() {
        for (from, to) in [
            ("numeric(5,2)", "numeric(5,3)"),
            ("integer", "numeric(10,2)"),
            ("integer", "integer[]"),
            ("integer", "text"),
            ("timestamp without time zone", "timestamp with time zone"),
        ] {
            assert!(!is_widening(from, to), "{from} to {to}");
        }
    }
}
