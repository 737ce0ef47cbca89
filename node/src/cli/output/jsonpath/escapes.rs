//! Go-style escape sequences in quoted strings: `\n`, `\x41`, `\101`, `\u00e9`, `\U0001F600`.

/// Decodes the contents of a quoted string. Returns `None` if an escape is invalid or the result is not UTF-8.
pub(super) fn unescape(text: &str, quote: char) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('\\') {
        bytes.extend(rest[..at].bytes());
        let escape = rest[at + 1..].chars().next()?;
        rest = &rest[at + 1 + escape.len_utf8()..];
        let simple = match escape {
            'a' => 0x07,
            'b' => 0x08,
            'f' => 0x0C,
            'n' => b'\n',
            'r' => b'\r',
            't' => b'\t',
            'v' => 0x0B,
            '\\' => b'\\',
            '\'' | '"' if escape == quote => u8::try_from(quote).ok()?,
            'x' => u8::try_from(digits(&mut rest, 2, 16)?).ok()?,
            '0'..='7' => {
                let high = escape.to_digit(8)?;
                u8::try_from(high * 64 + digits(&mut rest, 2, 8)?).ok()?
            }
            'u' | 'U' => {
                let length = if escape == 'u' { 4 } else { 8 };
                let character = char::from_u32(digits(&mut rest, length, 16)?)?;
                bytes.extend(character.to_string().bytes());
                continue;
            }
            _ => return None,
        };
        bytes.push(simple);
    }
    bytes.extend(rest.bytes());
    String::from_utf8(bytes).ok()
}

/// Consumes `length` digits in `radix` from the start of `rest`, and returns their value.
fn digits(rest: &mut &str, length: usize, radix: u32) -> Option<u32> {
    let (number, behind) = rest.split_at_checked(length)?;
    *rest = behind;
    number.chars().try_fold(0u32, |sum, digit| sum.checked_mul(radix)?.checked_add(digit.to_digit(radix)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_match_go() {
        for (text, expected) in [
            (r"plain é", Some("plain é")),
            (r"\u00e9\U0001F600\x41\101\t", Some("é😀AA\t")),
            (r"\xc3\xa9", Some("é")),
            (r#"\""#, Some("\"")),
            (r"\'", None),
            (r"\q", None),
            (r"\xff", None),
            (r"\ud800", None),
            (r"\u00é", None),
            (r"\400", None),
            ("\\", None),
        ] {
            assert_eq!(unescape(text, '"').as_deref(), expected, "{text}");
        }
    }
}
