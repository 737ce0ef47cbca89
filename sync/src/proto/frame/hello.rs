//! The greeting, as it stands on the wire.

use driftless_core::event::codec::{DecodeError, Reader, Writer};
use driftless_core::ids::{Boot, FleetId};

use super::{Held, Hello, Holdings, decode_scope};
use crate::proto::interest::{INTEREST_SCOPES_MAX, Interest};

pub(super) fn encode(body: &mut Writer, hello: &Hello) {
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
        Holdings::Root(digest) => {
            body.byte(0);
            body.fixed(digest);
        }
        Holdings::Scopes(scopes) => {
            body.byte(1);
            body.varint(scopes.len() as u64);
            scopes.iter().for_each(|held| held.encode(body));
        }
    }
    // Nodes of the first release skip what follows here.
    let capabilities = [hello.knows_entries, hello.offers_blobs, hello.knows_watermarks];
    let length = capabilities.iter().rposition(|has| *has).map_or(0, |last| last + 1);
    capabilities[..length].iter().for_each(|has| body.byte((*has).into()));
}

pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Hello, DecodeError> {
    let mut version =
        || u32::try_from(reader.varint("version")?).map_err(|_| DecodeError { what: "version", at: 0 });
    let protocol = (version()?, version()?);
    let schema = (version()?, version()?);
    let fleet = FleetId(reader.fixed("hello fleet")?);
    let boot = Boot(reader.fixed("hello boot")?);
    let interest = match reader.byte("hello interest")? {
        0 => Interest::All,
        1 => {
            let count = reader.count(INTEREST_SCOPES_MAX, "hello interest")?;
            Interest::Scopes((0..count).map(|_| decode_scope(reader)).collect::<Result<_, _>>()?)
        }
        _ => return Err(reader.fault("hello interest")),
    };
    let holdings = match reader.byte("hello digests")? {
        0 => Holdings::Root(reader.fixed("hello root")?),
        1 => {
            let count = reader.count(INTEREST_SCOPES_MAX, "hello digests")?;
            Holdings::Scopes((0..count).map(|_| Held::decode(reader)).collect::<Result<_, _>>()?)
        }
        _ => return Err(reader.fault("hello digests")),
    };
    let knows_entries = reader.remaining() > 0 && reader.byte("hello entries")? == 1;
    let offers_blobs = reader.remaining() > 0 && reader.byte("hello blobs")? == 1;
    let knows_watermarks = reader.remaining() > 0 && reader.byte("hello watermarks")? == 1;
    Ok(Hello {
        protocol,
        schema,
        fleet,
        boot,
        interest,
        holdings,
        knows_entries,
        offers_blobs,
        knows_watermarks,
    })
}
