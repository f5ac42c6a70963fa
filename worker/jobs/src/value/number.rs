//! Decimal numbers of any size, and the test of whether a binary floating-point type holds one.
//!
//! Invariant: time and memory depend on the length of a number's text, not on its exponent.

use std::cmp::Ordering;
use std::fmt::LowerExp;
use std::str::FromStr;

use super::Misfit;

/// The number `sign * 0.DIGITS * 10^point`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Number {
    sign: i8,
    point: i64,
    /// Has neither leading nor trailing zeros.
    digits: String,
}

impl Number {
    /// Reads a JSON number, and also forms such as `+1`, `007` and `.5`.
    pub(crate) fn parse(text: &str) -> Option<Number> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole, fraction].concat();
        if !is_digits(&all) || !is_digits(exponent.strip_prefix(['-', '+']).unwrap_or(exponent)) {
            return None;
        }
        let extreme = if exponent.starts_with('-') { i32::MIN } else { i32::MAX };
        let exponent = i64::from(exponent.parse::<i32>().unwrap_or(extreme));
        Some(match all.trim_start_matches('0') {
            "" => Number::default(),
            digits => Number {
                sign: if text.starts_with('-') { -1 } else { 1 },
                point: digits.len() as i64 - fraction.len() as i64 + exponent,
                digits: digits.trim_end_matches('0').to_owned(),
            },
        })
    }

    /// Whether its magnitude is less than `10^exponent`.
    pub(super) fn is_below(&self, exponent: i64) -> bool {
        self.sign == 0 || self.point <= exponent
    }

    /// The number without an exponent, if SQL's `DECIMAL(precision, scale)` holds it.
    pub(super) fn decimal(&self, precision: u16, scale: i16) -> Result<String, Misfit> {
        let Number { sign, point, digits } = self;
        let minus = if *sign < 0 { "-" } else { "" };
        let width = point.unsigned_abs() as usize;
        match digits.len() as i64 - point {
            _ if *sign == 0 => Ok("0".to_owned()),
            _ if !self.is_below(i64::from(precision) - i64::from(scale)) => Err(Misfit::Range),
            places if places > i64::from(scale) => Err(Misfit::Rounded),
            ..=0 => Ok(format!("{minus}{digits:0<width$}")),
            _ if *point > 0 => Ok(format!("{minus}{}.{}", &digits[..width], &digits[width..])),
            _ => Ok(format!("{minus}0.{}{digits}", "0".repeat(width))),
        }
    }

    /// The number times `10^exponent`, if that is an integer.
    pub(super) fn scaled(mut self, exponent: i64) -> Result<i128, Misfit> {
        self.point += exponent;
        self.decimal(39, 0)?.parse().map_err(|_| Misfit::Range)
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Number) -> Option<Ordering> {
        let size = (self.point, &self.digits).cmp(&(other.point, &other.digits));
        Some(self.sign.cmp(&other.sign).then(if self.sign < 0 { size.reverse() } else { size }))
    }
}

/// The nearest `F`, if printing it gives the same number again, either in its shortest form or with
/// as many digits as were written. So a double holds `0.1` and `0.10000000000000001`, but not
/// `9007199254740993`.
pub(crate) fn real<F: FromStr + LowerExp + Into<f64> + Copy>(text: &str) -> Result<f64, Misfit> {
    /// No double has more significant digits.
    const DIGITS_MAX: usize = 767;
    let nearest: F = text.parse().map_err(|_| Misfit::Form)?;
    let wide: f64 = nearest.into();
    // The words for infinity and NaN are no decimal numbers.
    let Some(number) = Number::parse(text) else { return Ok(wide) };
    let is_same = |printed: String| Number::parse(&printed).as_ref() == Some(&number);
    // The trailing zeros of an integer are significant.
    let digits = if text.contains(['.', 'e', 'E']) { number.digits.len() } else { text.len() };
    let places = digits.clamp(1, DIGITS_MAX) - 1;
    if is_same(format!("{nearest:e}")) || is_same(format!("{nearest:.places$e}")) {
        return Ok(wide);
    }
    Err(if wide.is_finite() { Misfit::Rounded } else { Misfit::Range })
}

pub(super) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}
