//! The values of attributes.
//!
//! Invariant: equal values have the same encoding, so all replicas store the same bytes. That is why a number is kept in one
//! normal form, and why sets and maps are sorted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use bigdecimal::{BigDecimal, ToPrimitive};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Significant digits of a number, and the bounds of its decimal exponent: DynamoDB's.
const DIGITS_MAX: u64 = 38;
const EXPONENTS: std::ops::RangeInclusive<i64> = -130..=125;

/// An item: its attributes by name.
pub type Item = BTreeMap<String, Value>;

/// An attribute's value, named as in DynamoDB's data types.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[allow(missing_docs)] // they are DynamoDB's names
pub enum Value {
    S(String),
    N(Number),
    B(Vec<u8>),
    Bool(bool),
    Null,
    L(Vec<Value>),
    M(Item),
    Ss(BTreeSet<String>),
    Ns(BTreeSet<Number>),
    Bs(BTreeSet<Vec<u8>>),
}

impl Value {
    /// The name of its type, as requests write it.
    pub fn kind(&self) -> &'static str {
        match self {
            Value::S(_) => "S",
            Value::N(_) => "N",
            Value::B(_) => "B",
            Value::Bool(_) => "BOOL",
            Value::Null => "NULL",
            Value::L(_) => "L",
            Value::M(_) => "M",
            Value::Ss(_) => "SS",
            Value::Ns(_) => "NS",
            Value::Bs(_) => "BS",
        }
    }

    /// Its part of an item's size, in bytes.
    pub fn bytes(&self) -> usize {
        /// For each value in a list or map.
        const OVERHEAD: usize = 1;
        match self {
            Value::S(it) => it.len(),
            Value::N(it) => it.bytes(),
            Value::B(it) => it.len(),
            Value::Bool(_) | Value::Null => 1,
            Value::L(it) => 3 + it.iter().map(|value| OVERHEAD + value.bytes()).sum::<usize>(),
            Value::M(it) => 3 + OVERHEAD * it.len() + item_bytes(it),
            Value::Ss(it) => it.iter().map(String::len).sum(),
            Value::Ns(it) => it.iter().map(Number::bytes).sum(),
            Value::Bs(it) => it.iter().map(Vec::len).sum(),
        }
    }

    /// The number of its elements or bytes, for the function `size`; `None` for types that have no size.
    pub fn size(&self) -> Option<usize> {
        Some(match self {
            Value::S(it) => it.chars().count(),
            Value::B(it) => it.len(),
            Value::L(it) => it.len(),
            Value::M(it) => it.len(),
            Value::Ss(it) => it.len(),
            Value::Ns(it) => it.len(),
            Value::Bs(it) => it.len(),
            Value::N(_) | Value::Bool(_) | Value::Null => return None,
        })
    }
}

/// The size of an item: the names and values of its attributes, in bytes.
pub fn item_bytes(item: &Item) -> usize {
    item.iter().map(|(name, value)| name.len() + value.bytes()).sum()
}

/// A decimal number with up to 38 digits.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Number(BigDecimal);

impl Number {
    fn checked(number: BigDecimal) -> Result<Number, NotANumber> {
        let normal = number.normalized();
        let (digits, exponent) = (normal.digits(), -normal.fractional_digit_count());
        let magnitude = exponent + digits as i64 - 1;
        let fits = digits <= DIGITS_MAX && EXPONENTS.contains(&magnitude) || normal == BigDecimal::default();
        if fits { Ok(Number(normal)) } else { Err(NotANumber) }
    }

    /// The sum, if it has few enough digits.
    pub fn plus(&self, other: &Number) -> Result<Number, NotANumber> {
        Number::checked(&self.0 + &other.0)
    }

    /// The difference, if it has few enough digits.
    pub fn minus(&self, other: &Number) -> Result<Number, NotANumber> {
        Number::checked(&self.0 - &other.0)
    }

    /// Rounded down; `None` if it is negative or too large.
    pub(crate) fn whole(&self) -> Option<u64> {
        self.0.to_u64()
    }

    /// About half a byte for each digit.
    fn bytes(&self) -> usize {
        self.0.digits() as usize / 2 + 1
    }
}

impl From<usize> for Number {
    fn from(number: usize) -> Number {
        Number(BigDecimal::from(number as u64).normalized())
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.to_plain_string())
    }
}

/// The text is not a number, or the number has more than 38 digits or too large an exponent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NotANumber;

impl FromStr for Number {
    type Err = NotANumber;

    fn from_str(text: &str) -> Result<Number, NotANumber> {
        // The bound comes first: an exponent can make a short text a very long number.
        let exponent = text.split_once(['e', 'E']).map_or(Ok(0), |(_, exponent)| exponent.parse::<i32>());
        let is_sound = text.len() <= 200 && exponent.is_ok_and(|it| it.abs() <= 400);
        let number = if is_sound { BigDecimal::from_str(text).ok() } else { None };
        Number::checked(number.ok_or(NotANumber)?)
    }
}

impl Serialize for Number {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Number, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(|NotANumber| D::Error::custom("not a number"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_one_form() {
        for (text, form) in [
            ("1", "1"),
            ("1.0", "1"),
            ("-0", "0"),
            ("0e50", "0"),
            ("100", "100"),
            ("1e3", "1000"),
            ("0.10", "0.1"),
            ("-12.50", "-12.5"),
            ("12345678901234567890123456789012345678", "12345678901234567890123456789012345678"),
        ] {
            let number: Number = text.parse().unwrap();
            assert_eq!(number.to_string(), form, "{text}");
            assert_eq!(form.parse(), Ok(number));
        }
        for text in ["", "x", "1e126", "1e-131", "1e999999999", "123456789012345678901234567890123456789", "NaN", "1 "]
        {
            assert_eq!(text.parse::<Number>(), Err(NotANumber), "{text}");
        }
    }

    #[test]
    fn numbers_are_compared_and_added_as_numbers() {
        let number = |text: &str| text.parse::<Number>().unwrap();
        assert!(number("9") < number("10") && number("-1") < number("0.5"));
        assert_eq!(number("0.1").plus(&number("0.2")), Ok(number("0.3")));
        assert_eq!(number("1").minus(&number("3")), Ok(number("-2")));
        assert_eq!(number("1e37").plus(&number("0.1")), Err(NotANumber));
    }
}
