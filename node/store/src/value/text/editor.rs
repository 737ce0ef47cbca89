//! Converts a program's splices of a text into stored edits.

use super::edit::{Character, CharacterId, TextEdit, edits};
use super::{base, generation, merge};
use crate::value::Children;

/// Maximum size in bytes of an insertion that further typing still extends.
const TYPED_BYTES_MAX: usize = 512;

/// The replacement of `removed` characters from the character at `start`.
#[derive(Debug, Clone)]
pub(crate) struct Splice {
    pub(crate) start: usize,
    pub(crate) removed: usize,
    pub(crate) inserted: String,
}

/// Turns splices of a text as it was read into edits of the text as it is stored now.
pub(crate) struct Editor {
    characters: Vec<Character>,
    generation: String,
    next: CharacterId,
    /// The writer's latest stored edit, if the text as it was read has all of it.
    latest: Option<TextEdit>,
    edits: Vec<TextEdit>,
}

impl Editor {
    /// Creates an editor. Returns `None` if `read` and `stored` are of different generations.
    pub(crate) fn new(read: &Children, stored: &Children, writer: &str) -> Option<Self> {
        let generation = Some(generation(stored)).filter(|_| base(read) == base(stored))?;
        let mut known = edits(stored);
        let counter = known.iter().map(|edit| edit.id.counter + edit.length).max()?;
        let is_read = |edit: &TextEdit| {
            let (key, node) = edit.stored(&generation);
            read.get(&key) == Some(&node)
        };
        let latest = known.pop().filter(|edit| *edit.id.writer == *writer && is_read(edit));
        let next = CharacterId { counter, writer: writer.into() };
        Some(Self { characters: merge::characters(read), generation, next, latest, edits: vec![] })
    }

    pub(crate) fn string(&self) -> String {
        self.characters.iter().map(|character| character.value).collect()
    }

    pub(crate) fn splice(&mut self, splice: &Splice) {
        let start = splice.start.min(self.characters.len());
        let end = (start + splice.removed).min(self.characters.len());
        let removed: Vec<Character> = self.characters.drain(start..end).collect();
        for run in removed.chunk_by(|a, b| a.id.plus(1) == b.id) {
            let length = run.len() as u64;
            self.edits.push(TextEdit {
                id: self.next.clone(),
                target: run[0].id.clone(),
                length,
                inserted: None,
            });
            self.next.counter += length;
        }
        if splice.inserted.is_empty() {
            return;
        }
        let target =
            start.checked_sub(1).map_or_else(CharacterId::start, |before| self.characters[before].id.clone());
        let edit = TextEdit::insertion(self.next.clone(), target, &splice.inserted);
        let character = |(value, index)| Character { id: edit.id.plus(index), value };
        self.characters.splice(start..start, splice.inserted.chars().zip(0..).map(character));
        self.next.counter += edit.length;
        self.insert(edit);
    }

    /// Adds an insertion. One that continues the writer's last insertion extends its register.
    fn insert(&mut self, edit: TextEdit) {
        let is_continued = |last: &mut TextEdit| {
            last.inserted.as_ref().is_some_and(|typed| typed.len() < TYPED_BYTES_MAX)
                && last.id.plus(last.length) == edit.id
                && last.id.plus(last.length - 1) == edit.target
        };
        let last = self.edits.pop_if(is_continued).or_else(|| self.latest.take_if(is_continued));
        self.edits.push(match last {
            Some(last) => {
                let typed = last.inserted.into_iter().chain(edit.inserted).collect::<String>();
                TextEdit::insertion(last.id, last.target, &typed)
            }
            None => edit,
        });
    }

    pub(crate) fn into_edits(self) -> Children {
        self.edits.iter().map(|edit| edit.stored(&self.generation)).collect()
    }
}
