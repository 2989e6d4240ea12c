//! Tells from a number's text whether a destination's type would round it.

use std::fmt::LowerExp;
use std::str::FromStr;

/// The longest exact decimal form of a double.
const FLOAT_DIGITS_MAX: usize = 767;

/// Whether the nearest float differs in a digit that the text has. So 0.1 passes, and 2^53 + 1 does not.
pub fn loses_digits<F: FromStr + LowerExp>(text: &str) -> bool {
    let (Some(number), Ok(float)) = (Decimal::parse(text), text.trim().parse::<F>()) else { return false };
    let differs = |printed: String| Decimal::parse(&printed).as_ref() != Some(&number);
    let precision = number.digits.len().clamp(1, FLOAT_DIGITS_MAX) - 1;
    differs(format!("{float:e}")) && differs(format!("{float:.precision$e}"))
}

/// `digits` × 10^`exponent`. Unlike a big number, it takes linear time for a record full of digits.
#[derive(PartialEq, Eq, Default)]
pub struct Decimal {
    negative: bool,
    /// Without zeros at either end, so empty for 0.
    digits: String,
    exponent: i64,
}

impl Decimal {
    pub fn parse(text: &str) -> Option<Decimal> {
        let text = text.trim();
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let (all, exponent) = ([whole, fraction].concat(), exponent.parse::<i32>().ok()?);
        if all.is_empty() || !all.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let significant = all.trim_end_matches('0');
        if significant.is_empty() {
            return Some(Decimal::default());
        }
        Some(Decimal {
            negative: text.starts_with('-'),
            digits: significant.trim_start_matches('0').to_owned(),
            exponent: i64::from(exponent) + whole.len() as i64 - significant.len() as i64,
        })
    }

    pub fn exceeds_scale(&self, scale: i32) -> bool {
        !self.digits.is_empty() && -self.exponent > i64::from(scale)
    }

    /// The number times 10^`scale`, if that is an integer of at most `precision` digits.
    pub fn unscaled(mut self, precision: u8, scale: u8) -> Option<i128> {
        self.exponent += i64::from(scale);
        self.to_integer().filter(|integer| integer.unsigned_abs() < 10_u128.pow(precision.into()))
    }

    /// With exactly `scale` digits after the point, if that is exact.
    pub fn to_fixed(self, precision: u8, scale: u8) -> Option<String> {
        let (unscaled, scale) = (self.unscaled(precision, scale)?, usize::from(scale));
        let digits = format!("{:0width$}", unscaled.unsigned_abs(), width = scale + 1);
        let (whole, fraction) = digits.split_at(digits.len() - scale);
        Some([if unscaled < 0 { "-" } else { "" }, whole, if scale > 0 { "." } else { "" }, fraction].concat())
    }

    pub fn to_integer(&self) -> Option<i128> {
        let digits: i128 = if self.digits.is_empty() { 0 } else { self.digits.parse().ok()? };
        let magnitude = digits.checked_mul(10_i128.checked_pow(self.exponent.try_into().ok()?)?)?;
        Some(if self.negative { -magnitude } else { magnitude })
    }
}
