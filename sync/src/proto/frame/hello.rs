//! Wire format of the handshake.

use driftless_core::capability::{Capabilities, Capability};
use driftless_core::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use driftless_core::ids::{FleetId, WriterEpoch};

use super::{HandshakeDigests, Hello, ScopeSummary, decode_scope};
use crate::proto::interest::{INTEREST_SCOPES_MAX, Interest};

impl Hello {
    /// Returns the sender's capabilities, which are inferred if it announces none.
    pub fn supported(&self) -> Capabilities {
        let is_v0_2 = self.capabilities == Capabilities::NONE && self.knows_entries;
        let capabilities = if is_v0_2 { Capabilities::V0_2 } else { self.capabilities };
        capabilities.with(Capability::Entries, self.knows_entries).with(Capability::Blobs, self.offers_blobs)
    }
}

pub(super) fn encode(body: &mut BinaryWriter, hello: &Hello) {
    for version in [hello.protocol.0, hello.protocol.1, hello.schema.0, hello.schema.1] {
        body.varint(u64::from(version));
    }
    body.fixed(&hello.fleet.0);
    body.fixed(&hello.boot.0);
    match &hello.interest {
        Interest::All => body.byte(0),
        Interest::Scopes(scopes) => {
            body.byte(1);
            body.varint(scopes.len() as u64);
            scopes.iter().for_each(|scope| body.text(scope.as_str()));
        }
    }
    match &hello.holdings {
        HandshakeDigests::Root(digest) => {
            body.byte(0);
            body.fixed(digest);
        }
        HandshakeDigests::Scopes(scopes) => {
            body.byte(1);
            body.varint(scopes.len() as u64);
            scopes.iter().for_each(|held| held.encode(body));
        }
    }
    // Release 0.1.0 ignores all of these extensions, and 0.2.0 ignores the last. Trailing zeros are omitted.
    let extensions = [hello.knows_entries.into(), hello.offers_blobs.into(), hello.capabilities.bits()];
    let length = extensions.iter().rposition(|value| *value != 0).map_or(0, |last| last + 1);
    extensions[..length].iter().for_each(|value| body.varint(*value));
}

pub(super) fn decode(reader: &mut BinaryReader<'_>) -> Result<Hello, DecodeError> {
    let mut version =
        || u32::try_from(reader.varint("version")?).map_err(|_| DecodeError { what: "version", at: 0 });
    let protocol = (version()?, version()?);
    let schema = (version()?, version()?);
    let fleet = FleetId(reader.fixed("hello fleet")?);
    let boot = WriterEpoch(reader.fixed("hello boot")?);
    let interest = match reader.byte("hello interest")? {
        0 => Interest::All,
        1 => {
            let count = reader.count(INTEREST_SCOPES_MAX, "hello interest")?;
            Interest::Scopes((0..count).map(|_| decode_scope(reader)).collect::<Result<_, _>>()?)
        }
        _ => return Err(reader.fault("hello interest")),
    };
    let holdings = match reader.byte("hello digests")? {
        0 => HandshakeDigests::Root(reader.fixed("hello root")?),
        1 => {
            let count = reader.count(INTEREST_SCOPES_MAX, "hello digests")?;
            HandshakeDigests::Scopes(
                (0..count).map(|_| ScopeSummary::decode(reader)).collect::<Result<_, _>>()?,
            )
        }
        _ => return Err(reader.fault("hello digests")),
    };
    let knows_entries = reader.remaining() > 0 && reader.byte("hello entries")? == 1;
    let offers_blobs = reader.remaining() > 0 && reader.byte("hello blobs")? == 1;
    let bits = if reader.remaining() > 0 { reader.varint("hello capabilities")? } else { 0 };
    Ok(Hello {
        protocol,
        schema,
        fleet,
        boot,
        interest,
        holdings,
        knows_entries,
        offers_blobs,
        capabilities: Capabilities::from_bits(bits),
    })
}
