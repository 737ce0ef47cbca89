//! Wire format of propagation queries and their responses.
//!
//! ```text
//! query    = 0 | locator | 0 or 1, namespace, site | after [32]      deliveries
//!          | 1 | count, locators | after namespace, site             reach
//! response = 0 | more | count, peers                                 deliveries
//!          | 1 | more | count, sites                                 reach
//!          | 2                                                       busy
//! locator  = scope | author [32] | writer epoch [16] | seq varint
//! peer     = key [32] | kind | flags | last seen varint | delivery
//! site     = namespace | site | flags | wants | holds, unless implied by the flags
//! ```

use driftless_core::event::ChainId;
use driftless_core::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use driftless_core::ids::{Author, WriterEpoch};

use super::{
    Delivery, EventBits, EventLocator, PeerDelivery, PropagationQuery, PropagationResponse, QUERY_EVENTS_MAX,
    RESPONSE_ENTRIES_MAX, SiteReach,
};
use crate::proto::frame::{SCOPE_BYTES_MAX, clip};
use crate::proto::interest::PeerKind;

/// Maximum length of a session's close reason in a response, in bytes.
const REASON_BYTES_MAX: usize = 160;
/// Maximum length of the name of a node, site, namespace or region, in bytes.
const NAME_BYTES_MAX: usize = 253;

impl PropagationQuery {
    pub(crate) fn encode(&self, writer: &mut BinaryWriter) {
        match self {
            Self::Deliveries { place, site, after } => {
                writer.byte(0);
                encode_locator(writer, place);
                writer.byte(u8::from(site.is_some()));
                if let Some((namespace, site)) = site {
                    writer.text(namespace);
                    writer.text(site);
                }
                writer.fixed(&after.0);
            }
            Self::Reach { places, after } => {
                writer.byte(1);
                writer.varint(places.len() as u64);
                places.iter().for_each(|place| encode_locator(writer, place));
                writer.text(&after.0);
                writer.text(&after.1);
            }
        }
    }

    pub(crate) fn decode(reader: &mut BinaryReader<'_>) -> Result<Self, DecodeError> {
        match reader.byte("question")? {
            0 => {
                let place = decode_locator(reader)?;
                let site = match reader.byte("question site")? {
                    0 => None,
                    1 => Some((name(reader)?, name(reader)?)),
                    _ => return Err(reader.fault("question site")),
                };
                Ok(Self::Deliveries { place, site, after: Author(reader.fixed("question after")?) })
            }
            1 => {
                let count = reader.count(QUERY_EVENTS_MAX, "question events")?;
                let places = (0..count).map(|_| decode_locator(reader)).collect::<Result<_, _>>()?;
                Ok(Self::Reach { places, after: (name(reader)?, name(reader)?) })
            }
            _ => Err(reader.fault("question")),
        }
    }
}

impl PropagationResponse {
    pub(crate) fn encode(&self, writer: &mut BinaryWriter) {
        match self {
            Self::Deliveries { peers, more } => {
                writer.byte(0);
                writer.byte(u8::from(*more));
                writer.varint(peers.len() as u64);
                peers.iter().for_each(|peer| encode_peer(writer, peer));
            }
            Self::Reach { sites, more } => {
                writer.byte(1);
                writer.byte(u8::from(*more));
                writer.varint(sites.len() as u64);
                for reach in sites {
                    writer.text(&reach.site.0);
                    writer.text(&reach.site.1);
                    // Most sites store either all or none of the events that they want, which the flags can encode
                    // alone.
                    let both = reach.wants != reach.holds && reach.holds.any();
                    writer.byte(
                        u8::from(reach.connected) | u8::from(reach.holds.any()) << 1 | u8::from(both) << 2,
                    );
                    encode_bits(writer, &reach.wants);
                    if both {
                        encode_bits(writer, &reach.holds);
                    }
                }
            }
            Self::Busy => writer.byte(2),
        }
    }

    pub(crate) fn decode(reader: &mut BinaryReader<'_>) -> Result<Self, DecodeError> {
        match reader.byte("answer")? {
            0 => {
                let more = flag(reader)?;
                let count = reader.count(RESPONSE_ENTRIES_MAX, "answer peers")?;
                let peers = (0..count).map(|_| decode_peer(reader)).collect::<Result<_, _>>()?;
                Ok(Self::Deliveries { peers, more })
            }
            1 => {
                let more = flag(reader)?;
                let count = reader.count(RESPONSE_ENTRIES_MAX, "answer sites")?;
                let sites = (0..count).map(|_| decode_reach(reader)).collect::<Result<_, _>>()?;
                Ok(Self::Reach { sites, more })
            }
            2 => Ok(Self::Busy),
            _ => Err(reader.fault("answer")),
        }
    }
}

fn decode_reach(reader: &mut BinaryReader<'_>) -> Result<SiteReach, DecodeError> {
    let site = (name(reader)?, name(reader)?);
    let flags = reader.byte("reach flags")?;
    if flags > 7 {
        return Err(reader.fault("reach flags"));
    }
    let wants = decode_bits(reader)?;
    let holds = match (flags & 2 != 0, flags & 4 != 0) {
        (_, true) => decode_bits(reader)?,
        (true, false) => wants,
        (false, false) => EventBits::default(),
    };
    Ok(SiteReach { site, connected: flags & 1 != 0, wants, holds })
}

/// Encodes a bit set without its trailing zero bytes.
fn encode_bits(writer: &mut BinaryWriter, bits: &EventBits) {
    let end = bits.0.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    writer.blob(&bits.0[..end]);
}

fn decode_bits(reader: &mut BinaryReader<'_>) -> Result<EventBits, DecodeError> {
    let bytes = reader.blob(QUERY_EVENTS_MAX / 8, "bits")?;
    let mut bits = EventBits::default();
    bits.0[..bytes.len()].copy_from_slice(bytes);
    Ok(bits)
}

fn encode_locator(writer: &mut BinaryWriter, place: &EventLocator) {
    writer.text(place.scope.as_str());
    writer.fixed(&place.chain.author.0);
    writer.fixed(&place.chain.boot.0);
    writer.varint(place.seq);
}

fn decode_locator(reader: &mut BinaryReader<'_>) -> Result<EventLocator, DecodeError> {
    let scope = reader.text(SCOPE_BYTES_MAX, "scope")?.parse().map_err(|_| reader.fault("scope"))?;
    let author = Author(reader.fixed("event author")?);
    let chain = ChainId { author, boot: WriterEpoch(reader.fixed("event boot")?) };
    Ok(EventLocator { scope, chain, seq: reader.varint("event seq")? })
}

fn encode_peer(writer: &mut BinaryWriter, peer: &PeerDelivery) {
    writer.fixed(&peer.key.0);
    match &peer.peer {
        PeerKind::Hub { name, region } => {
            writer.byte(0);
            writer.text(name);
            writer.text(region);
        }
        PeerKind::Site { namespace, site, node } => {
            writer.byte(1);
            [namespace, site, node].into_iter().for_each(|text| writer.text(text));
        }
    }
    writer.byte(u8::from(peer.connected) | u8::from(peer.cut) << 1);
    writer.varint(peer.heard_ms);
    match &peer.delivery {
        Delivery::Durable => writer.byte(0),
        Delivery::InFlight => writer.byte(1),
        Delivery::Waiting { events, bytes } => {
            writer.byte(2);
            writer.varint(*events);
            // 0 encodes `None`, so a known size is stored plus one.
            writer.varint(bytes.map_or(0, |bytes| bytes.saturating_add(1)));
        }
        Delivery::NotHere => writer.byte(3),
        Delivery::NotConnected { for_ms, reason } => {
            writer.byte(4);
            writer.varint(*for_ms);
            writer.text(clip(reason, REASON_BYTES_MAX));
        }
        Delivery::OutsideInterest => writer.byte(5),
        Delivery::Comparing => writer.byte(6),
    }
}

fn decode_peer(reader: &mut BinaryReader<'_>) -> Result<PeerDelivery, DecodeError> {
    let key = Author(reader.fixed("peer key")?);
    let peer = match reader.byte("peer kind")? {
        0 => PeerKind::Hub { name: name(reader)?, region: name(reader)? },
        1 => PeerKind::Site { namespace: name(reader)?, site: name(reader)?, node: name(reader)? },
        _ => return Err(reader.fault("peer kind")),
    };
    let flags = reader.byte("peer flags")?;
    let heard_ms = reader.varint("peer heard")?;
    let delivery = match reader.byte("delivery")? {
        0 => Delivery::Durable,
        1 => Delivery::InFlight,
        2 => {
            let events = reader.varint("waiting events")?;
            Delivery::Waiting { events, bytes: reader.varint("waiting bytes")?.checked_sub(1) }
        }
        3 => Delivery::NotHere,
        4 => {
            let for_ms = reader.varint("not connected")?;
            let reason = reader.text(REASON_BYTES_MAX, "reason")?.to_owned();
            Delivery::NotConnected { for_ms, reason }
        }
        5 => Delivery::OutsideInterest,
        6 => Delivery::Comparing,
        _ => return Err(reader.fault("delivery")),
    };
    Ok(PeerDelivery { key, peer, connected: flags & 1 != 0, cut: flags & 2 != 0, heard_ms, delivery })
}

fn name(reader: &mut BinaryReader<'_>) -> Result<String, DecodeError> {
    reader.text(NAME_BYTES_MAX, "name").map(str::to_owned)
}

fn flag(reader: &mut BinaryReader<'_>) -> Result<bool, DecodeError> {
    match reader.byte("flag")? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(reader.fault("flag")),
    }
}
