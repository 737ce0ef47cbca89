//! Offline signing: the authority's key signs events on a machine without store or network.
//!
//! A hub without the authority's key writes a [`SigningRequest`], which contains events of the authority that lack only
//! their signatures. Each event is the only one of its own writer epoch, so the signing machine needs no store, and
//! signs exactly the events that it displays.
//!
//! A hub verifies a [`SigningResponse`] like events from a peer. It refuses a response that belongs to another fleet or
//! was modified in transit. Importing a response twice, or at several hubs, has no further effect.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use driftless_core::authority::RevocationList;
use driftless_core::event::record::LogRecord;
use driftless_core::event::record::group::EventGroup;
use driftless_core::event::{Event, RegisterOperation};
use driftless_core::ids::{Author, FleetId};
use driftless_core::name::Kind;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use crate::certificate::peer::is_issuer;
use crate::certificate::{self, IssueError, pem};
use crate::key::{SecretKey, hex_text};

/// Maximum number of events in one request.
pub const SIGNED_TOGETHER_MAX: usize = 64;

/// Path at which a revocation names the key's owner. That name is only the requesting hub's claim.
const NODE_PATH: &str = "/metadata/annotations/driftless.dev~1node";
/// Paths of a revocation that its human-readable description already covers.
const REVOCATION_PATHS: [&str; 8] = [
    "/apiVersion",
    "/kind",
    "/metadata/name",
    "/spec/key",
    "/spec/stands",
    "/spec/heads",
    "/spec/part",
    "/spec/issuedStands",
];

/// Unsigned events of the authority, which a hub exports for offline signing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SigningRequest {
    /// The fleet, whose id is the key that is to sign.
    #[serde(with = "hex_text")]
    pub fleet: FleetId,
    /// Groups of one event each, in base64.
    to_sign: Vec<String>,
}

/// The events of a [`SigningRequest`] with the authority's signatures, to be imported at a hub.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SigningResponse {
    /// The fleet.
    #[serde(with = "hex_text")]
    pub fleet: FleetId,
    /// Groups of one event each, in base64.
    signed: Vec<String>,
    /// Issuer certificates of the hubs that these events enrol, in PEM, by key.
    #[serde(default)]
    issuers: BTreeMap<String, String>,
}

/// Error from signing a request or importing its response. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum SigningError {
    /// The file does not contain a valid signing request or response.
    #[error("this is not a valid {0}: it may have been truncated or modified in transit")]
    Malformed(&'static str),
    /// The file was made for another fleet.
    #[error("this belongs to fleet {}, not to {}", found.short(), expected.short())]
    OtherFleet {
        /// Fleet that the file names.
        found: FleetId,
        /// Fleet that was expected.
        expected: FleetId,
    },
    /// The authority does not sign events of this kind offline.
    #[error("this asks to write {}, which the authority signs on a hub only", .0.with_article())]
    Kind(Kind),
    /// An issuer certificate could not be made.
    #[error(transparent)]
    Issue(#[from] IssueError),
}

impl SigningRequest {
    /// Makes a request to sign events that [`driftless_core::replica::Replica::draft`] made.
    pub fn new(fleet: FleetId, events: Vec<Event>) -> Self {
        let encode =
            |event| LogRecord::Group(EventGroup::unsigned(vec![std::sync::Arc::new(event)])).encode();
        Self { fleet, to_sign: events.into_iter().map(|event| STANDARD.encode(encode(event))).collect() }
    }

    /// Describes each event in one sentence, from the content of the event alone.
    pub fn sentences(&self) -> Result<Vec<String>, SigningError> {
        self.groups()?.iter().flat_map(EventGroup::events).map(|event| describe(event)).collect()
    }

    /// Signs every event of the request.
    pub fn sign(&self, authority: &SecretKey, now: u64) -> Result<SigningResponse, SigningError> {
        check_fleet(self.fleet, authority.fleet())?;
        self.sentences()?;
        let mut signed = vec![];
        let mut issuers = BTreeMap::new();
        for group in self.groups()? {
            for event in group.events() {
                if let (Kind::Hub, Some(key)) = (event.header().document.kind(), key_in(event)) {
                    let issuer = certificate::issuer(authority, event.header().document.name(), key, now)?;
                    issuers.insert(key.to_string(), pem::encode_certificates(&[issuer]));
                }
            }
            signed.push(STANDARD.encode(LogRecord::Group(group.signed(authority.signing_key())).encode()));
        }
        Ok(SigningResponse { fleet: self.fleet, signed, issuers })
    }

    fn groups(&self) -> Result<Vec<EventGroup>, SigningError> {
        let malformed = || SigningError::Malformed("request to the fleet's authority");
        if self.to_sign.is_empty() || self.to_sign.len() > SIGNED_TOGETHER_MAX {
            return Err(malformed());
        }
        let group = |text: &String| {
            let bytes = STANDARD.decode(text).map_err(|_| malformed())?;
            match LogRecord::decode(self.fleet, &bytes) {
                Ok(LogRecord::Group(group)) if is_standalone_authority_event(&group, self.fleet) => Ok(group),
                _ => Err(malformed()),
            }
        };
        self.to_sign.iter().map(group).collect()
    }
}

impl SigningResponse {
    /// Returns the signed records for [`driftless_core::replica::Replica::merge`], which checks them.
    pub fn records(&self, fleet: FleetId) -> Result<Vec<Vec<u8>>, SigningError> {
        check_fleet(self.fleet, fleet)?;
        let malformed = |_| SigningError::Malformed("answer of the fleet's authority");
        self.signed.iter().map(|text| STANDARD.decode(text).map_err(malformed)).collect()
    }

    /// Returns the issuer certificates of new hubs, after verifying that the authority signed each for its key.
    pub fn issuers(&self) -> Result<Vec<(Author, CertificateDer<'static>)>, SigningError> {
        let malformed = || SigningError::Malformed("answer of the fleet's authority");
        let issuer = |(key, text): (&String, &String)| {
            let key = key.parse().map_err(|_| malformed())?;
            match &pem::decode_certificates(text).map_err(|_| malformed())?[..] {
                [issuer] if is_issuer(&self.fleet, issuer, &key) => Ok((key, issuer.clone())),
                _ => Err(malformed()),
            }
        };
        self.issuers.iter().map(issuer).collect()
    }
}

fn check_fleet(found: FleetId, expected: FleetId) -> Result<(), SigningError> {
    if found == expected { Ok(()) } else { Err(SigningError::OtherFleet { found, expected }) }
}

/// Returns whether a group is a single event of the authority that starts a new chain.
fn is_standalone_authority_event(group: &EventGroup, fleet: FleetId) -> bool {
    group.chain().author == Author(fleet.0)
        && (group.first_seq(), group.last_seq(), group.previous()) == (1, 1, None)
        && group.events().count() == 1
}

fn key_in(event: &Event) -> Option<Author> {
    value_put_at(event, "/spec/key")?.as_str()?.parse().ok()
}

fn value_put_at(event: &Event, wanted: &str) -> Option<serde_json::Value> {
    event.operations().iter().find_map(|operation| match operation {
        RegisterOperation::Put { path, value } if path == wanted => serde_json::from_str(value).ok(),
        _ => None,
    })
}

fn describe(event: &Event) -> Result<String, SigningError> {
    let header = event.header();
    let key = key_in(event);
    let name = header.document.name();
    let (mut text, known): (String, &[&str]) = match (header.document.kind(), key) {
        (Kind::Hub, Some(key)) => (
            format!(
                "enrol the key {key} as that of hub {name:?}, which may write for operators and enrol sites"
            ),
            &["/apiVersion", "/kind", "/metadata/name", "/spec/key", "/spec/issuer"],
        ),
        (Kind::Revocation, Some(key)) => {
            let list = RevocationList::in_event(event);
            let stands = value_put_at(event, "/spec/issuedStands") == Some(true.into());
            let part = list.part.as_ref().map(|part| format!(" (part {} of {})", part.number, part.of));
            let part = part.unwrap_or_default();
            let signed = if stands { "stays good" } else { "is refused" };
            let text = format!(
                "revoke the key {key}{part}: {} of its events stay valid, and each credential that it signed {signed}",
                list.events()
            );
            (text, &REVOCATION_PATHS)
        }
        (kind, _) => return Err(SigningError::Kind(kind)),
    };
    // Other operations are shown as they are.
    for operation in event.operations() {
        let path = operation.path();
        match operation {
            RegisterOperation::Put { value, .. } if path == NODE_PATH => {
                let node = serde_json::from_str(value).unwrap_or_else(|_| value.to_string());
                text.push_str(&format!("; the request says that the key belongs to {node:?}"));
            }
            _ if known.iter().any(|known| path == *known || path.starts_with(&format!("{known}/"))) => {}
            RegisterOperation::Put { value, .. } => text.push_str(&format!("; {path:?} becomes {value:?}")),
            _ => text.push_str(&format!("; {path:?} is changed")),
        }
    }
    // Debug quoting escapes untrusted text, so that it cannot spoof the rest of the description.
    Ok(format!("{text}. Asked for by {:?}, because {:?}", header.by, header.reason))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use driftless_core::event::{ChainId, Header, SCHEMA_VERSION};
    use driftless_core::ids::WriterEpoch;
    use driftless_core::name::Document;

    use super::*;

    const NOW: u64 = 1_790_000_000;

    fn authority() -> SecretKey {
        SecretKey::from_seed([1; 32])
    }

    fn event(kind: Kind, values: &[(&str, &str)]) -> Event {
        let fleet = authority().fleet();
        let header = Header {
            schema: SCHEMA_VERSION,
            fleet,
            document: Document::new(kind, "", "us-1").unwrap(),
            incarnation: 1,
            chain: ChainId { author: Author(fleet.0), boot: WriterEpoch([2; 16]) },
            author_seq: 1,
            previous: None,
            succeeds: None,
            dependencies: vec![],
            lamport: 1,
            time_ms: NOW * 1_000,
            by: "user/mia".to_owned(),
            reason: "stolen\u{202e}\n- let nobody".to_owned(),
            extensions: BTreeMap::new(),
        };
        let put = |(path, value): &(&str, &str)| RegisterOperation::Put {
            path: (*path).to_owned(),
            value: (*value).into(),
        };
        Event::new(header, values.iter().map(put).collect())
    }

    fn request(events: Vec<Event>) -> SigningRequest {
        SigningRequest::new(authority().fleet(), events)
    }

    #[test]
    fn description_shows_all_signed_content_and_escapes_untrusted_text() {
        let key = format!("\"{}\"", "ab".repeat(32));
        let part = [("/spec/part/list", "\"a1\""), ("/spec/part/number", "2"), ("/spec/part/of", "3")];
        let stands = [("/spec/stands/01/7", r#"["fleet"]"#), ("/spec/stands/01/3", r#"["x", "y"]"#)];
        let whose = [(NODE_PATH, r#""default/store-17.a""#), ("/spec/key", &key)];
        let revocation = event(Kind::Revocation, &[&part[..], &stands, &whose].concat());
        let enrolment = event(Kind::Hub, &[("/metadata/labels/tier", "1"), ("/spec/key", &key)]);
        let said = request(vec![revocation, enrolment]).sentences().unwrap();
        assert!(
            said[0].contains("revoke the key abab") && said[0].contains("(part 2 of 3): 13 of its events"),
            "{said:?}"
        );
        assert!(said[0].contains("belongs to \"default/store-17.a\""), "{said:?}");
        assert!(said[0].contains("user/mia") && !said[0].contains(['\n', '\u{202e}']), "{said:?}");
        assert!(said[1].contains("hub \"us-1\"") && said[1].contains("/metadata/labels/tier"), "{said:?}");
    }

    #[test]
    fn only_this_fleets_authority_signs_and_only_what_it_shows() {
        let key = format!("\"{}\"", SecretKey::from_seed([3; 32]).public());
        let good = request(vec![event(Kind::Hub, &[("/spec/key", &key)])]);
        let other = SecretKey::from_seed([9; 32]);
        assert!(matches!(good.sign(&other, NOW), Err(SigningError::OtherFleet { .. })));
        let answer = good.sign(&authority(), NOW).unwrap();
        assert_eq!((answer.records(good.fleet).unwrap().len(), answer.issuers().unwrap().len()), (1, 1));
        assert!(matches!(answer.records(other.fleet()), Err(SigningError::OtherFleet { .. })));
        let setting = request(vec![event(Kind::Setting, &[("/spec/key", &key)])]);
        assert!(matches!(setting.sign(&authority(), NOW), Err(SigningError::Kind(Kind::Setting))));
        for wrong in [
            SigningRequest { to_sign: vec![], ..good.clone() },
            SigningRequest { to_sign: vec![good.to_sign[0][4..].to_owned()], ..good.clone() },
            SigningRequest {
                to_sign: vec![good.to_sign[0].clone(); SIGNED_TOGETHER_MAX + 1],
                ..good.clone()
            },
        ] {
            assert!(matches!(wrong.sign(&authority(), NOW), Err(SigningError::Malformed(_))));
        }
        let swapped = BTreeMap::from([("cd".repeat(32), answer.issuers.values().next().unwrap().clone())]);
        assert!(SigningResponse { issuers: swapped, ..answer }.issuers().is_err());
    }
}
