//! Character decoding for all user-supplied text files.
//!
//! UTF-8 and UTF-16 are detected reliably, with or without a byte order mark. Windows-1252 can only be guessed, so only
//! [`guess`] accepts it, and returns a warning. Any other input is rejected with the reason.

use std::borrow::Cow;
use std::io;

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, UTF_16BE, UTF_16LE, WINDOWS_1252};

use crate::limit::{self, FILE_BYTES_MAX};

/// Number of leading bytes examined to detect UTF-16 without a byte order mark.
const SAMPLE_BYTES: usize = 512;
/// Number of bytes fed to the encoding detector.
const DETECTOR_BYTES: usize = 1 << 20;
/// Magic numbers of common files that are not UTF-8 or UTF-16 text, with a description for the error.
const OTHER_FILES: [(&[u8], &str); 7] = [
    (b"PK\x03\x04", "a workbook or another ZIP archive, not CSV"),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook, not CSV"),
    (b"\x1f\x8b", "packed with gzip"),
    (b"%PDF-", "a PDF document"),
    (b"{\\rtf", "rich text"),
    (b"\xff\xfe\0\0", "UTF-32"),
    (b"\0\0\xfe\xff", "UTF-32"),
];

/// Error for input that cannot be decoded as text, with the position of the first problem.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {why}; save the file as UTF-8 text")]
pub struct NotText {
    /// Line, counted from 1.
    pub line: usize,
    /// Column, counted from 1 in characters.
    pub column: usize,
    /// Description of the problem.
    pub why: &'static str,
}

/// Decodes UTF-8 or UTF-16, without the byte order mark. UTF-8 costs no copy.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    if let Some((_, why)) = OTHER_FILES.iter().find(|(start, _)| bytes.starts_with(start)) {
        return Err(NotText::after_prefix("", why));
    }
    if let Some(encoding) = utf16(bytes) {
        let (text, is_damaged) = encoding.decode_with_bom_removal(bytes);
        return match text.split_once(char::REPLACEMENT_CHARACTER).filter(|_| is_damaged) {
            Some((before, _)) => Err(NotText::after_prefix(before, "UTF-16 that is cut off or damaged")),
            None => Ok(text),
        };
    }
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| {
        NotText::after_prefix(
            &String::from_utf8_lossy(&bytes[..error.valid_up_to()]),
            "a byte that is not UTF-8",
        )
    })
}

/// Reads up to [`FILE_BYTES_MAX`] bytes and decodes them like [`decode`], reporting all failures as I/O errors.
pub fn read(reader: impl io::Read) -> io::Result<String> {
    let bytes = limit::read(reader, FILE_BYTES_MAX)?;
    decode(&bytes).map(Cow::into_owned).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Reads a file as [`read`] does.
pub fn read_file(path: impl AsRef<std::path::Path>) -> io::Result<String> {
    read(std::fs::File::open(path)?)
}

/// Decodes like [`decode`], falling back to Windows-1252 if that is plausible.
///
/// After a fallback, also returns a warning for the user that quotes a non-ASCII word as it was decoded.
pub fn guess(bytes: &[u8]) -> Result<(Cow<'_, str>, Option<String>), NotText> {
    let error = match decode(bytes) {
        Ok(text) => return Ok((text, None)),
        Err(error) => error,
    };
    if bytes.contains(&0) || OTHER_FILES.iter().any(|(start, _)| bytes.starts_with(start)) {
        return Err(error);
    }
    // Reject mixed encodings, which occur when different programs wrote different rows.
    let is_utf8 = |line: &[u8]| !line.is_ascii() && std::str::from_utf8(line).is_ok();
    if bytes.split(|byte| matches!(byte, b'\n' | b'\r')).any(is_utf8)
        || bytes.starts_with("\u{feff}".as_bytes())
    {
        return Err(NotText { why: "a byte that is not UTF-8, though other lines are", ..error });
    }
    let text = WINDOWS_1252.decode_without_bom_handling(bytes).0;
    if !is_western(bytes, &text) {
        return Err(NotText { why: "a byte that is not UTF-8, in a code page that is not certain", ..error });
    }
    let mut words = text.split(|c: char| c.is_ascii() && !c.is_ascii_alphabetic());
    let word: String = words.find(|word| !word.is_ascii()).unwrap_or_default().chars().take(40).collect();
    let line = error.line;
    Ok((
        text,
        Some(format!(
            "read as Windows-1252, so line {line} has \"{word}\"; if that is wrong, save it as UTF-8"
        )),
    ))
}

/// Lossily decodes a prefix of a file, whose last character may be truncated. Invalid bytes become U+FFFD.
pub fn head(bytes: &[u8]) -> Cow<'_, str> {
    utf16(bytes).unwrap_or(encoding_rs::UTF_8).decode_with_bom_removal(bytes).0
}

impl NotText {
    fn after_prefix(before: &str, why: &'static str) -> Self {
        let last = before.rsplit('\n').next().unwrap_or_default();
        Self { line: before.matches('\n').count() + 1, column: last.chars().count() + 1, why }
    }
}

/// Detects UTF-16 by its byte order mark, or by the zero byte in each ASCII character.
fn utf16(bytes: &[u8]) -> Option<&'static Encoding> {
    let pairs = || bytes[..bytes.len().min(SAMPLE_BYTES)].chunks_exact(2);
    let is_zero =
        |at: usize| pairs().filter(|pair| pair[at] == 0 && pair[1 - at] != 0).count() * 2 > pairs().len();
    match bytes {
        [0xff, 0xfe, ..] => Some(UTF_16LE),
        [0xfe, 0xff, ..] => Some(UTF_16BE),
        _ if is_zero(1) => Some(UTF_16LE),
        _ if is_zero(0) => Some(UTF_16BE),
        _ => None,
    }
}

/// Returns whether `text`, which is `bytes` decoded as Windows-1252, is plausible.
///
/// The detector does not know DOS or classic Mac code pages. Their letters decode as symbols inside words, which is
/// checked separately.
fn is_western(bytes: &[u8], text: &str) -> bool {
    let first = bytes.iter().position(|byte| !byte.is_ascii()).unwrap_or(0);
    let sample = &bytes[first.saturating_sub(64)..bytes.len().min(first + DETECTOR_BYTES)];
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(sample, false);
    let is_sign = |c: char| {
        !c.is_ascii() && !matches!(c, 'À'..='ÿ' | 'œ' | '’' | '´' | '–' | '—' | '·' | '\u{a0}' | '\u{ad}')
    };
    let mut triples = text.chars().zip(text.chars().skip(1)).zip(text.chars().skip(2));
    // Short texts fit several code pages, which often agree on their letters.
    detector.guess(None, Utf8Detection::Deny).decode_without_bom_handling(bytes).0 == text
        && !triples.any(|((before, c), after)| is_sign(c) && before.is_alphabetic() && after.is_alphabetic())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn all_unicode_encodings_decode_equally() {
        let text = "id,city\n1,Köln\n2,東京 😀\n";
        for mark in ["", "\u{feff}"] {
            let marked = format!("{mark}{text}");
            let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [marked.as_bytes(), &little, &big] {
                assert_eq!(guess(bytes).unwrap(), (text.into(), None));
                assert!(head(&bytes[..bytes.len() - 3]).starts_with("id,city\n1,Köln"));
            }
            assert!(decode(&little[..little.len() - 1]).unwrap_err().to_string().contains("UTF-16"));
        }
    }

    #[test]
    fn only_windows_1252_is_guessed_and_with_a_warning() {
        for city in ["Köln", "Besançon", "Düsseldorf", "Málaga", "Nîmes", "Joe’s", "Gießen"] {
            let text = format!("id,city\n1,{city}\n");
            let bytes = WINDOWS_1252.encode(&text).0;
            let (read, said) = guess(&bytes).unwrap();
            assert!(read == text && said.unwrap().contains("line 2"), "{city}");
            assert!(decode(&bytes).is_err());
        }
        let others = [
            ("Казань,Москва", encoding_rs::WINDOWS_1251),
            ("Łódź,Białystok", encoding_rs::WINDOWS_1250),
            ("東京,大阪", encoding_rs::SHIFT_JIS),
            ("北京,上海", encoding_rs::GBK),
            ("Αθήνα,Πάτρα", encoding_rs::WINDOWS_1253),
            ("Köln,München", encoding_rs::MACINTOSH),
        ];
        for (cities, encoding) in others {
            let error = guess(&encoding.encode(&format!("a,b\n{cities}\n")).0).unwrap_err();
            assert!(error.line == 2 && error.to_string().ends_with("as UTF-8 text"), "{cities}: {error}");
        }
        assert!(guess(b"K\xc3\xb6ln\nK\xf6ln\n").unwrap_err().why.contains("other lines"));
        assert!(guess(b"PK\x03\x04\xff").unwrap_err().why.contains("workbook"));
    }
}
