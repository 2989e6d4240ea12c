//! IoT's arithmetic. Two Ints give an Int, also in a division. All else is computed in decimal, so `0.1 + 0.2` is 0.3, and
//! then rounded to a double.

use bigdecimal::{BigDecimal, Zero};
use serde_json::{Number, Value};

use super::expr::number;

#[derive(Copy, Clone, PartialEq, Eq)]
pub enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

impl Arithmetic {
    /// Undefined for a division by zero, and beyond the range of a double.
    pub fn apply(self, left: &Value, right: &Value) -> Option<Number> {
        // A string converts to a Decimal, so its quotient keeps its fraction.
        let is_decimal = self == Arithmetic::Divide && (left.is_string() || right.is_string());
        let (left, right) = (number(left)?, number(right)?);
        let ints = left.as_i128().zip(right.as_i128()).filter(|_| !is_decimal);
        ints.and_then(|(left, right)| self.on_ints(left, right)).or_else(|| self.on_decimals(&left, &right))
    }

    /// `None` also if the result doesn't fit 64 bits.
    fn on_ints(self, left: i128, right: i128) -> Option<Number> {
        Number::from_i128(match self {
            Arithmetic::Add => left.checked_add(right),
            Arithmetic::Subtract => left.checked_sub(right),
            Arithmetic::Multiply => left.checked_mul(right),
            Arithmetic::Divide => left.checked_div(right),
            Arithmetic::Remainder => left.checked_rem(right),
        }?)
    }

    fn on_decimals(self, left: &Number, right: &Number) -> Option<Number> {
        // A double's shortest text is the number that the device wrote.
        let decimal = |number: &Number| number.to_string().parse::<BigDecimal>().ok();
        let (left, right) = (decimal(left)?, decimal(right)?);
        let result = match self {
            Arithmetic::Divide | Arithmetic::Remainder if right.is_zero() => return None,
            Arithmetic::Add => left + right,
            Arithmetic::Subtract => left - right,
            Arithmetic::Multiply => left * right,
            Arithmetic::Divide => left / right,
            Arithmetic::Remainder => left % right,
        };
        Number::from_f64(result.to_scientific_notation().parse().ok()?)
    }
}
