//! Golden encodings: text files with the expected bytes of every type that nodes store or send.
//!
//! Each line has the name of a type, `=`, and its encoding. Text is quoted, and other bytes are hex. The part of a name
//! before `/` is its section. One test checks whole sections.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

/// How nodes use an encoding, which determines the compatibility work that changing it requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EncodingUse {
    /// Authors sign these bytes, or nodes compare their hashes.
    Signed,
    /// A node stores these bytes, and can rebuild them from its log.
    Rebuilt,
    /// A node stores these bytes and has no other copy.
    Stored,
    /// Nodes of two releases send these bytes to each other.
    Sent,
}

impl EncodingUse {
    fn change_needs(self) -> &'static str {
        match self {
            Self::Signed => {
                "Nodes sign or hash these bytes, and check them at any age. They never change: add a type beside this one."
            }
            Self::Rebuilt => {
                "A node rebuilds these bytes from its log: raise RECORD_VERSION in core/src/replica/held/catalog/scope.rs."
            }
            Self::Stored => {
                "A node has no other copy of these bytes: the new code also reads the old encoding, and a test shows that."
            }
            Self::Sent => {
                "Nodes of two releases speak with each other: raise the version, and write the old encoding for old peers."
            }
        }
    }
}

/// A golden file of expected encodings.
#[derive(Debug, Clone, Copy)]
pub struct EncodingTable {
    /// Path of the file in the repository, for messages.
    pub path: &'static str,
    /// Content of the file.
    pub text: &'static str,
}

impl EncodingTable {
    /// Compares encodings with their lines. The rows must be complete for each section that they name.
    ///
    /// # Panics
    /// If an encoding differs, or a row or a line has no counterpart. The message names each such type. It
    /// shows both encodings, the line that approves the change, and what else the change needs.
    pub fn check(&self, rows: impl IntoIterator<Item = (impl Into<String>, EncodingUse, Vec<u8>)>) {
        let lines = self.text.lines().filter_map(|line| line.split_once(" = "));
        let mut expected: BTreeMap<&str, &str> = lines.collect();
        let mut message = String::new();
        let mut sections = BTreeSet::new();
        for (name, used, bytes) in rows {
            let name = name.into();
            let found = shown(&bytes);
            sections.insert(section(&name).to_owned());
            let before = expected.remove(name.as_str());
            if before == Some(found.as_str()) {
                continue;
            }
            let before = before.unwrap_or("no line");
            let same = before.bytes().zip(found.bytes()).take_while(|(a, b)| a == b).count();
            let path = self.path;
            let needs = used.change_needs();
            let _ = writeln!(
                message,
                "\n{name}: the encoding differs from character {same} on\nexpected: {before}\nfound:    {found}\n\
                 {needs}\nSee docs/internals/storage.md#changing-an-encoding. The line for {path}:\n{name} = {found}"
            );
        }
        for name in expected.into_keys().filter(|name| sections.contains(section(name))) {
            let _ = writeln!(message, "\n{name}: {} has a line for it, and the test has no row", self.path);
        }
        assert!(message.is_empty(), "encodings changed:\n{message}");
    }
}

fn section(name: &str) -> &str {
    name.split('/').next().unwrap_or(name)
}

fn shown(bytes: &[u8]) -> String {
    let is_text = |byte: &u8| byte.is_ascii_graphic() || b" \n".contains(byte);
    match std::str::from_utf8(bytes) {
        Ok(text) if bytes.iter().all(is_text) => format!("\"{}\"", text.escape_default()),
        _ => crate::ids::hex(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: EncodingTable = EncodingTable {
        path: "types.txt",
        text: "# comment\nrecord/group = 0102\nrecord/gap = \"gap\\n\"\nframe/ack = 07\n",
    };

    fn check(group: &[u8], gap: Option<&[u8]>) -> String {
        let row = |name, bytes: &[u8]| (name, EncodingUse::Signed, bytes.to_vec());
        let rows = [row("record/group", group)].into_iter().chain(gap.map(|gap| row("record/gap", gap)));
        let rows: Vec<_> = rows.collect();
        let checked = std::panic::catch_unwind(|| TABLE.check(rows));
        checked.err().and_then(|panic| panic.downcast::<String>().ok()).map_or(String::new(), |text| *text)
    }

    #[test]
    fn a_changed_byte_names_its_type_and_shows_both_encodings() {
        assert_eq!(check(&[1, 2], Some(b"gap\n")), "");
        let message = check(&[1, 3], Some(b"gap\n"));
        for part in
            ["record/group: ", "expected: 0102", "found:    0103", "never change", "\nrecord/group = 0103"]
        {
            assert!(message.contains(part), "{message}");
        }
        assert!(!message.contains("record/gap") && !message.contains("frame/ack"), "{message}");
    }

    #[test]
    fn a_type_without_a_counterpart_is_named() {
        assert!(check(&[1, 2], None).contains("record/gap: types.txt has a line for it"));
    }
}
