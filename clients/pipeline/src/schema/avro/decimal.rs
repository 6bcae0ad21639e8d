//! Converts decimals to text and back without rounding.

use bigdecimal::BigDecimal;
use bigdecimal::num_bigint::BigInt;

use crate::limits::DECIMAL_DIGITS_MAX;

/// Each decimal digit takes fewer bits than this.
const BITS_PER_DIGIT: u64 = 4;

/// Writes a decimal as a JSON number, and keeps its trailing zeros. `None` if it has too many digits.
pub(super) fn to_text(decimal: &BigDecimal) -> Option<String> {
    let scale = decimal.fractional_digit_count().max(0);
    is_short(decimal).then(|| decimal.with_scale(scale).to_plain_string())
}

pub(super) fn parse(text: &str) -> Option<BigDecimal> {
    // Check the length first, because parsing takes quadratic time.
    let text = Some(text).filter(|text| text.len() as u64 <= 2 * DECIMAL_DIGITS_MAX)?;
    text.parse().ok().filter(is_short)
}

/// Multiplies the number by 10^`scale`. Returns `None` unless the result is an integer of at most `precision` digits.
pub(super) fn unscaled(text: &str, precision: usize, scale: usize) -> Option<BigInt> {
    let scale = i64::try_from(scale).ok();
    let scale = scale.filter(|scale| scale.unsigned_abs() <= DECIMAL_DIGITS_MAX)?;
    let decimal = parse(text)?;
    let scaled = decimal.with_scale(scale);
    let fits = scaled == decimal && scaled.digits() <= precision as u64;
    fits.then(|| scaled.into_bigint_and_exponent().0)
}

fn is_short(decimal: &BigDecimal) -> bool {
    let (digits, scale) = decimal.as_bigint_and_scale();
    scale.unsigned_abs() <= DECIMAL_DIGITS_MAX
        && digits.bits() <= DECIMAL_DIGITS_MAX * BITS_PER_DIGIT
        && decimal.digits() <= DECIMAL_DIGITS_MAX
}
