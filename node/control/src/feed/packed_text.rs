//! Compresses the objects of a large feed, with one of them as the zstd dictionary.
//!
//! A feed must keep each object's last state for its `DELETED` event. Sites and machines differ in little but names and
//! labels, so the difference takes a fraction of the memory.

use std::borrow::Cow;
use std::sync::{Arc, Mutex, PoisonError};

use zstd::bulk::{Compressor, Decompressor};

/// Maximum size of a text that is compressed, in bytes. It bounds the memory of the compression context.
const PACKED_BYTES_MAX: usize = 16 << 10;

/// JSON text, possibly compressed.
pub(super) enum PackedText {
    Plain(Box<str>),
    Packed { bytes: Box<[u8]>, text_bytes: usize, packer: Arc<TextPacker> },
}

/// The zstd contexts of one feed, with its dictionary.
pub(super) struct TextPacker {
    compressor: Mutex<Compressor<'static>>,
    decompressor: Mutex<Decompressor<'static>>,
}

impl TextPacker {
    /// Creates a packer for texts that resemble `sample`.
    pub(super) fn new(sample: &str) -> Arc<Self> {
        let dictionary = &sample.as_bytes()[..sample.len().min(PACKED_BYTES_MAX)];
        let expected = "any JSON text is a raw dictionary";
        Arc::new(Self {
            compressor: Mutex::new(Compressor::with_dictionary(1, dictionary).expect(expected)),
            decompressor: Mutex::new(Decompressor::with_dictionary(dictionary).expect(expected)),
        })
    }
}

impl PackedText {
    pub(super) fn new(text: &str, packer: Option<&Arc<TextPacker>>) -> Self {
        let Some(packer) = packer.filter(|_| text.len() <= PACKED_BYTES_MAX) else {
            return Self::Plain(text.into());
        };
        let mut compressor = packer.compressor.lock().unwrap_or_else(PoisonError::into_inner);
        let bytes = compressor.compress(text.as_bytes()).expect("the buffer has the worst-case size");
        Self::Packed { bytes: bytes.as_slice().into(), text_bytes: text.len(), packer: Arc::clone(packer) }
    }

    pub(super) fn text(&self) -> Cow<'_, str> {
        match self {
            Self::Plain(text) => Cow::Borrowed(text),
            Self::Packed { bytes, text_bytes, packer } => {
                let mut decompressor = packer.decompressor.lock().unwrap_or_else(PoisonError::into_inner);
                let text = decompressor.decompress(bytes, *text_bytes).expect("this packer wrote the bytes");
                String::from_utf8(text).expect("the bytes are those of a string").into()
            }
        }
    }

    /// Returns the size in memory.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Plain(text) => text.len(),
            Self::Packed { bytes, .. } => bytes.len(),
        }
    }
}
