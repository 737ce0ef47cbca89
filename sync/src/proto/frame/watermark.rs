//! The frames with which a node learns the complete state of a peer.
//!
//! ```text
//! body = 0 | last u8 | watermark      a request
//!      | 1 | last u8 | watermark      a response
//!      | 2                            unavailable
//!      | 3                            advanced
//! ```

use driftless_core::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use driftless_core::event::watermark::Watermark;

/// Maximum number of chains in one frame. Even with the longest scope names, they fit into 1 MiB.
const PAGE_CHAINS_MAX: usize = 4_096;

/// A message about watermarks. Only peers whose `Hello` has the capability send or receive one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatermarkFrame {
    /// Asks for the receiver's complete state, and lists the heads of the sender's provisional chains.
    Request(WatermarkPage),
    /// The sender's complete state at one moment. It lists the requested chains, and every chain of which the
    /// receiver may lack something.
    Response(WatermarkPage),
    /// The sender cannot respond yet, because set reconciliation between the two hubs is still running.
    Unavailable,
    /// The sender's complete state has grown since a response that did not cover the whole request.
    Advanced,
}

/// A part of a watermark. The pages of one watermark are sent without other frames in between.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatermarkPage {
    /// The chains of this page.
    pub chains: Watermark,
    /// Whether this page ends the watermark.
    pub is_last: bool,
}

impl WatermarkPage {
    /// Splits a watermark into at least one page.
    pub(crate) fn split(watermark: &Watermark) -> Vec<Self> {
        let mut chains = watermark.iter().peekable();
        let mut pages: Vec<Self> = vec![];
        while pages.last().is_none_or(|page| !page.is_last) {
            let page = chains.by_ref().take(PAGE_CHAINS_MAX).collect();
            pages.push(Self { chains: page, is_last: chains.peek().is_none() });
        }
        pages
    }

    fn encode(&self, kind: u8, body: &mut BinaryWriter) {
        body.fixed(&[kind, self.is_last.into()]);
        self.chains.encode(body);
    }

    fn decode(reader: &mut BinaryReader<'_>) -> Result<Self, DecodeError> {
        let is_last = match reader.byte("watermark page")? {
            0 => false,
            1 => true,
            _ => return Err(reader.fault("watermark page")),
        };
        Ok(Self { chains: Watermark::decode(reader)?, is_last })
    }
}

impl WatermarkFrame {
    pub(super) fn encode(&self, body: &mut BinaryWriter) {
        match self {
            Self::Request(page) => page.encode(0, body),
            Self::Response(page) => page.encode(1, body),
            Self::Unavailable => body.byte(2),
            Self::Advanced => body.byte(3),
        }
    }

    pub(super) fn decode(reader: &mut BinaryReader<'_>) -> Result<Self, DecodeError> {
        match reader.byte("watermark frame")? {
            0 => WatermarkPage::decode(reader).map(Self::Request),
            1 => WatermarkPage::decode(reader).map(Self::Response),
            2 => Ok(Self::Unavailable),
            3 => Ok(Self::Advanced),
            _ => Err(reader.fault("watermark frame")),
        }
    }
}
