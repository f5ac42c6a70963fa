//! DynamoDB's numbers: exact decimals of up to 38 significant digits, with magnitudes from 1E-130
//! to below 1E+126.
//!
//! A number is held in its stored form (see `layout`), which is unique and sorts as the values do.
//! Literals are checked in one pass over their text, so no arithmetic ever meets a huge one.

use std::fmt;

use bigdecimal::BigDecimal;

const DIGITS_MAX: usize = 38;
/// The lowest power of ten of a first digit. The 256 powers from here fit one byte.
const EXPONENT_MIN: i64 = -130;

const NEGATIVE: u8 = 1;
const ZERO: u8 = 2;
const POSITIVE: u8 = 3;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Number(Vec<u8>);

impl Number {
    /// Parses a literal such as `-1.5e3`. The error is DynamoDB's message.
    pub(crate) fn parse(text: &str) -> Result<Number, String> {
        let (mantissa, power) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let unsigned = mantissa.strip_prefix(['-', '+']).unwrap_or(mantissa);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let all = [whole, fraction].concat();
        let is_decimal = !all.is_empty() && all.bytes().all(|byte| byte.is_ascii_digit());
        let (true, Ok(power)) = (is_decimal, power.parse::<i32>()) else {
            return Err(format!("The parameter cannot be converted to a numeric value: {text}"));
        };
        let significant = all.trim_start_matches('0');
        let digits = significant.trim_end_matches('0').as_bytes();
        if digits.is_empty() {
            return Ok(Number(vec![ZERO]));
        }
        if digits.len() > DIGITS_MAX {
            return Err("Attempting to store more than 38 significant digits in a Number".into());
        }
        let exponent = i64::from(power) + significant.len() as i64 - fraction.len() as i64 - 1;
        let Ok(exponent) = u8::try_from(exponent - EXPONENT_MIN) else {
            let (flow, than) = if exponent > 0 { ("over", "larger") } else { ("under", "smaller") };
            return Err(format!(
                "Number {flow}flow. Attempting to store a number with magnitude {than} than \
                 supported range"
            ));
        };
        let (sign, mask) = if text.starts_with('-') { (NEGATIVE, 0xff) } else { (POSITIVE, 0) };
        let pair = |two: &[u8]| (two[0] - b'0') * 10 + two.get(1).map_or(0, |low| low - b'0') + 1;
        let rest = [exponent].into_iter().chain(digits.chunks(2).map(pair)).chain([0]);
        Ok(Number([sign].into_iter().chain(rest.map(|byte| byte ^ mask)).collect()))
    }

    /// Takes a stored number from the front of `bytes`, unless it is damaged.
    pub(crate) fn take(bytes: &mut &[u8]) -> Option<Number> {
        let length = match **bytes {
            [ZERO, ..] => 1,
            [sign @ (NEGATIVE | POSITIVE), _, ref rest @ ..] => {
                let mask = if sign == NEGATIVE { 0xff } else { 0 };
                let pairs = rest.iter().position(|byte| !(1..=100).contains(&(byte ^ mask)))?;
                let is_sound = (1..=DIGITS_MAX / 2).contains(&pairs) && rest[pairs] == mask;
                is_sound.then_some(pairs + 3)?
            }
            _ => return None,
        };
        bytes.split_off(..length).map(|number| Number(number.to_vec()))
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The bytes that count toward the size of an item: one, and one for every two digits.
    pub(crate) fn size(&self) -> usize {
        self.0.len().saturating_sub(2).max(1)
    }

    /// The exact sum or difference. It is an error if that is not a valid number.
    pub(crate) fn add(&self, other: &Number, subtract: bool) -> Result<Number, String> {
        let decimal = |n: &Number| n.to_string().parse::<BigDecimal>().map_err(|e| e.to_string());
        let left = decimal(self)?;
        let right = decimal(other)?;
        let result = if subtract { left - right } else { left + right };
        let (digits, scale) = result.into_bigint_and_exponent();
        Number::parse(&format!("{digits}e{}", -scale))
    }

    /// The part before the decimal point, if it is in the range of `u64`.
    pub(crate) fn whole(&self) -> Option<u64> {
        self.to_string().split('.').next()?.parse().ok()
    }
}

/// Writes plain notation without redundant zeros, as DynamoDB does.
impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [sign, exponent, ref pairs @ .., _] = self.0[..] else { return f.write_str("0") };
        let (sign, mask) = if sign == NEGATIVE { ("-", 0xff) } else { ("", 0) };
        let pairs = pairs.iter().map(|pair| (pair ^ mask) - 1);
        let digits: String =
            pairs.flat_map(|pair| [pair / 10, pair % 10]).map(|d| char::from(b'0' + d)).collect();
        let digits = digits.trim_end_matches('0');
        let point = i64::from(exponent ^ mask) + EXPONENT_MIN + 1;
        let places = point.unsigned_abs() as usize;
        if point <= 0 {
            write!(f, "{sign}0.{:0<places$}{digits}", "")
        } else if places >= digits.len() {
            write!(f, "{sign}{digits:0<places$}")
        } else {
            write!(f, "{sign}{}.{}", &digits[..places], &digits[places..])
        }
    }
}
