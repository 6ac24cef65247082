//! Reads counts such as `10_000` and `1.5M`, and sizes such as `4MiB`.
//!
//! The arithmetic is exact: no float is involved. Tests: in this file.

use super::{InvalidInput, may_be_thousands};

const COUNT_ADVICE: &str = "write a whole number, such as 2500, 2_500 or 2.5k";
const SIZE_ADVICE: &str = "write a size in bytes, or with a unit such as kB, MB, KiB, MiB or GiB";
const SEPARATOR_ADVICE: &str = "only _ separates thousands, and a point begins a fraction";

/// Reads a whole number of zero or more. `k`, `M` and `G` are powers of 1,000.
///
/// # Errors
/// An ambiguous spelling such as `500.000`, another separator than `_`, a fraction, an unknown unit, or more than 64 bits.
pub fn count(text: &str) -> Result<u64, InvalidInput> {
    let (number, unit) = split_unit(text);
    let factor = match unit {
        "" => 1,
        "k" | "K" => 1_000,
        "M" => 1_000_000,
        "G" => 1_000_000_000,
        _ => return Err(InvalidInput::new(COUNT_ADVICE)),
    };
    let product = multiply(number, factor, COUNT_ADVICE)?;
    if !product.is_exact {
        return Err(InvalidInput::new(format!("the number has a fraction; {COUNT_ADVICE}")));
    }
    Ok(product.whole)
}

/// Reads a size in bytes. `k` and `kB` are 1,000, `Ki` and `KiB` are 1,024, in any letter case. A part of a byte is dropped.
///
/// # Errors
/// As [`count`].
pub fn size(text: &str) -> Result<u64, InvalidInput> {
    let (number, unit) = split_unit(text);
    let unit = unit.to_ascii_lowercase();
    let prefix = if matches!(&*unit, "byte" | "bytes") { "" } else { unit.strip_suffix('b').unwrap_or(&unit) };
    let (letter, base) = match prefix.strip_suffix('i') {
        Some(letter) if !letter.is_empty() => (letter, 1_024),
        _ => (prefix, 1_000),
    };
    let power = match letter {
        "" => 0,
        "k" => 1,
        "m" => 2,
        "g" => 3,
        "t" => 4,
        _ => return Err(InvalidInput::new(SIZE_ADVICE)),
    };
    let product = multiply(number, u128::pow(base, power), SIZE_ADVICE)?;
    // `1.1KiB` is a usual way to write a size, but `1.1` bytes is a mistake.
    if !product.is_exact && letter.is_empty() {
        return Err(InvalidInput::new(format!("the number has a fraction; {SIZE_ADVICE}")));
    }
    Ok(product.whole)
}

/// Prints a size for people, such as `4 MiB` or `2.2 MiB`. It rounds up, so a size above a limit never prints as that limit.
pub fn bytes(size: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let Some((shift, unit)) = units.into_iter().find(|(shift, _)| size >> shift > 0) else {
        return format!("{size} bytes");
    };
    match (u128::from(size) * 10).div_ceil(1 << shift) {
        tenths if tenths % 10 == 0 => format!("{} {unit}", tenths / 10),
        tenths => format!("{}.{} {unit}", tenths / 10, tenths % 10),
    }
}

/// The number, and the letters after it.
fn split_unit(text: &str) -> (&str, &str) {
    let text = text.trim();
    let (number, unit) = text.split_at(text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic()).len());
    (number.trim_end(), unit)
}

/// A number times the factor of its unit.
struct Product {
    whole: u64,
    /// Whether no fraction was dropped.
    is_exact: bool,
}

/// Reads `number`, and multiplies it by `factor`. `form` is the advice in an error.
fn multiply(number: &str, factor: u128, form: &str) -> Result<Product, InvalidInput> {
    if number.starts_with('-') {
        return Err(InvalidInput::new(format!("the number is negative; {form}")));
    }
    let number = number.strip_prefix('+').unwrap_or(number).replace('_', "");
    let (mantissa, exponent) = match number.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, Some(exponent)),
        None => (&*number, None),
    };
    let (whole, fraction) = mantissa.split_once(['.', ',']).unwrap_or((mantissa, "0"));
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let has_comma = mantissa.contains(',');
    if !is_digits(whole) || !is_digits(fraction) {
        return Err(InvalidInput::new(format!("{form}; {SEPARATOR_ADVICE}")));
    }
    if exponent.is_none() && may_be_thousands(whole, fraction) {
        return Err(InvalidInput::ask(whole, if has_comma { ',' } else { '.' }, fraction));
    }
    if has_comma {
        let rule = format!("a comma in a number is ambiguous: {SEPARATOR_ADVICE}");
        return Err(InvalidInput { rule, ambiguous: true });
    }
    let exponent = exponent.map_or(Ok(0), str::parse::<i16>).map_err(|_| InvalidInput::new(form))?;
    let fraction = fraction.trim_end_matches('0');
    let product = || {
        let digits = format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(factor)?;
        let shift = i32::from(exponent) - i32::from(i16::try_from(fraction.len()).ok()?);
        let scale = 10_u128.checked_pow(shift.unsigned_abs())?;
        let (product, rest) =
            if shift < 0 { (digits / scale, digits % scale) } else { (digits.checked_mul(scale)?, 0) };
        Some(Product { whole: u64::try_from(product).ok()?, is_exact: rest == 0 })
    };
    product().ok_or_else(|| InvalidInput::new(format!("the number has too many digits; the limit is {}", u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_is_read_in_each_spelling() {
        for text in
            ["1500000", "+1500000", "01500000", "1_500_000", "1500000.0", "1500k", "1.5 M", "1.500E+06", " 1500000\r\n"]
        {
            assert_eq!(count(text), Ok(1_500_000), "{text}");
        }
        assert_eq!(count("18446744073709551615"), Ok(u64::MAX));
    }

    #[test]
    fn count_with_two_readings_is_a_question() {
        for (text, question) in [
            ("500.000", "is it 500000 or 500?"),
            ("1,500", "1500 or 1.5?"),
            ("2.250k", "or 2.25?"),
            ("1,5M", "a comma"),
            ("2000,000", "a comma"),
        ] {
            let error = count(text).unwrap_err();
            assert!(error.ambiguous && error.rule.contains(question), "{text}: {error}");
        }
    }

    #[test]
    fn count_refusal_names_its_cause() {
        for (text, cause) in [
            ("", "whole number"),
            ("1.5", "fraction"),
            ("-1", "negative"),
            ("10m", "whole number"),
            ("1 500", "only _ separates thousands"),
            ("1'500", "only _ separates thousands"),
            ("1,500,000", "only _ separates thousands"),
            ("1.500.000", "only _ separates thousands"),
            ("0x10", "whole number"),
            ("18446744073709551616", "limit"),
            ("1e999", "limit"),
        ] {
            let error = count(text).unwrap_err();
            assert!(!error.ambiguous && error.rule.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn size_is_read_and_printed() {
        for (text, want) in
            [("7 bytes", 7), ("512k", 512_000), ("4 MB", 4_000_000), ("4mib", 4 << 20), ("1.5Gi", 3 << 29)]
        {
            assert_eq!(size(text), Ok(want), "{text}");
        }
        for wrong in ["4 iB", "4 bits", "1.5", "MiB"] {
            assert!(size(wrong).unwrap_err().rule.contains(SIZE_ADVICE), "{wrong}");
        }
        assert_eq!([7, 4 << 20, (4 << 20) + 1].map(bytes), ["7 bytes", "4 MiB", "4.1 MiB"]);
    }
}
