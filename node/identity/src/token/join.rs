//! Join tokens, which a new node presents to a hub to enrol, and the hub's records of them.
//!
//! A token is one line: `driftless-token:v1:`, followed by these fields in base64url:
//!
//! - the length of the body (4 bytes, big-endian)
//! - the body (JSON)
//! - the issuing hub's signature
//!
//! The signature lets a node detect a truncated or edited token before it connects. Whether the token is still valid is
//! decided by the [`TokenRecord`] on the issuing hub.

mod record;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use driftless_core::ids::{Author, FleetId};
use driftless_core::name::is_label;
use serde::{Deserialize, Serialize};

use crate::key::{self, SIGNATURE_BYTES, hex_text};
use crate::{NodeIdentity, NodeRole};

pub use record::{TokenRecord, TokenRecordError};

const PREFIX: &str = "driftless-token:";
const VERSION: &str = "v1";
const SIGNATURE_DOMAIN: &[u8] = b"driftless token v1\0";
/// Maximum length of a token, in characters.
const TOKEN_CHARS_MAX: usize = 8 * 1_024;
/// Maximum length of a body, in bytes. It bounds labels and addresses together.
const BODY_BYTES_MAX: usize = 4 * 1_024;
/// Maximum number of joins with one token. It bounds the hub's record of the token.
pub const JOIN_USES_MAX: u32 = 1_000;
/// Maximum number of addresses in a token.
const ADDRESSES_MAX: usize = 16;

/// A random 128-bit token id. It is not secret, because a token also needs the hub's signature.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenId(pub [u8; 16]);

/// What a join token permits, as requested by the operator who creates it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TokenSpec {
    /// Kind of node that may join.
    pub purpose: TokenPurpose,
    /// The region of the new node.
    pub region: String,
    /// Addresses of the minting hub, `host:port`.
    pub addresses: Vec<String>,
    /// Number of different nodes that may join.
    pub uses: u32,
    /// Expiry time, in Unix seconds.
    pub expires: u64,
}

/// Kind of node that may join with a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum TokenPurpose {
    /// Nodes of a site.
    Edge {
        /// Namespace of the site.
        namespace: String,
        /// Name or pattern of the site.
        site: SitePattern,
        /// Labels of the site, if the join creates it.
        #[serde(default)]
        labels: BTreeMap<String, String>,
    },
    /// A hub.
    Hub,
}

/// Sites that a token is valid for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SitePattern {
    /// One site, new or existing.
    Named(String),
    /// Sites that do not exist yet and match this pattern, in which `*` matches one or more characters.
    New(String),
}

/// A join token that was minted locally, or parsed and found to have a valid signature.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    body: JoinTokenBody,
    text: String,
}

/// Error from minting a join token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MintError {
    /// Only hubs mint tokens.
    #[error("only a hub mints tokens")]
    NotAHub,
    /// A field of the specification is invalid.
    #[error("{what} {value:?}: {rule}")]
    Invalid {
        /// Name of the field.
        what: &'static str,
        /// Value that was given.
        value: String,
        /// Rule that the value breaks.
        rule: &'static str,
    },
    /// Labels and addresses together are too long.
    #[error("token of {0} bytes, at most {BODY_BYTES_MAX} are allowed: use fewer labels or addresses")]
    TooLong(usize),
}

/// Error from parsing a join token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseTokenError {
    /// The string lacks the join token prefix.
    #[error("not a join token: one begins with \"{PREFIX}\" and is printed by `driftless token create`")]
    NotAToken,
    /// The string contains whitespace: it was wrapped over lines, or contains several tokens.
    #[error("token has white space in it: pass it as one line, for example --join @FILE")]
    WhiteSpace,
    /// The token has an unsupported format version.
    #[error(
        "token of version {0:?}, this software reads {VERSION}: create it with a hub of the same release, or update this node"
    )]
    Version(String),
    /// The end of the token is missing.
    #[error("token is cut short: copy the whole line")]
    Truncated,
    /// The encoding or the signature is invalid.
    #[error("token is damaged: copy it again, or create a new one")]
    Damaged,
    /// The text is longer than a token may be.
    #[error("token is longer than {TOKEN_CHARS_MAX} characters: pass one token")]
    TooLong,
}

/// Reason why a well-formed join token is no longer valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token has expired.
    #[error(
        "token expired {seconds} seconds ago: create a new one with `driftless token create` on hub {hub}"
    )]
    Expired {
        /// Seconds since the token expired.
        seconds: u64,
        /// Name of the hub that minted the token.
        hub: String,
    },
}

impl JoinToken {
    /// Mints a join token with `random` as its id, together with the record for the hub to store.
    ///
    /// The caller must persist the record before handing out the token.
    pub fn mint(
        hub: &NodeIdentity,
        spec: TokenSpec,
        now: u64,
        random: [u8; 16],
    ) -> Result<(Self, TokenRecord), MintError> {
        let NodeRole::Hub { name, .. } = &hub.role else {
            return Err(MintError::NotAHub);
        };
        check_spec(&spec, now)?;
        let id = TokenId(random);
        let body = JoinTokenBody { id, fleet: hub.fleet, hub: name.clone(), hub_key: hub.author(), spec };
        let bytes = body.to_bytes();
        if bytes.len() > BODY_BYTES_MAX {
            return Err(MintError::TooLong(bytes.len()));
        }
        let length = u32::try_from(bytes.len()).expect("BODY_BYTES_MAX fits into 32 bits");
        let signature = hub.key.sign(&signed_message(&bytes));
        let packed = [&length.to_be_bytes()[..], &bytes, &signature].concat();
        let text = format!("{PREFIX}{VERSION}:{}", URL_SAFE_NO_PAD.encode(packed));
        let record = TokenRecord::new(id, body.spec.clone(), now);
        Ok((Self { body, text }, record))
    }

    /// Parses a join token and verifies its signature. Expiry is checked by [`JoinToken::verify`]; revocation and
    /// remaining uses are checked by the hub.
    pub fn parse(text: &str) -> Result<Self, ParseTokenError> {
        let text = text.trim();
        let rest = text.strip_prefix(PREFIX).ok_or(ParseTokenError::NotAToken)?;
        if text.len() > TOKEN_CHARS_MAX {
            return Err(ParseTokenError::TooLong);
        }
        if text.contains(char::is_whitespace) {
            return Err(ParseTokenError::WhiteSpace);
        }
        let (version, packed) = rest.split_once(':').ok_or(ParseTokenError::Truncated)?;
        if version != VERSION {
            return Err(ParseTokenError::Version(version.chars().take(20).collect()));
        }
        let body = unpack(packed)?;
        Ok(Self { body, text: text.to_owned() })
    }

    /// Checks that the token has not expired at `now`.
    pub fn verify(&self, now: u64) -> Result<(), TokenError> {
        match now.checked_sub(self.spec().expires) {
            Some(seconds) => Err(TokenError::Expired { seconds, hub: self.hub().to_owned() }),
            None => Ok(()),
        }
    }

    /// Returns the id of the token.
    pub fn id(&self) -> TokenId {
        self.body.id
    }

    /// Returns the id of the fleet to join. It is the root public key to which the hub's certificate must chain.
    pub fn fleet(&self) -> FleetId {
        self.body.fleet
    }

    /// Returns the name of the minting hub. Only that hub can accept the token.
    pub fn hub(&self) -> &str {
        &self.body.hub
    }

    /// Returns the node key of the minting hub.
    pub fn hub_key(&self) -> Author {
        self.body.hub_key
    }

    /// Returns what the token permits.
    pub fn spec(&self) -> &TokenSpec {
        &self.body.spec
    }

    /// Returns the encoded token, which is a secret.
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({}, {:?})", self.body.id, self.body.spec.purpose)
    }
}

impl SitePattern {
    /// Returns whether the token is valid for a site of this name.
    pub fn allows(&self, site: &str) -> bool {
        match self {
            Self::Named(name) => name == site,
            Self::New(pattern) => {
                is_label(site)
                    && match pattern.split_once('*') {
                        None => pattern == site,
                        Some((start, end)) => {
                            site.len() > start.len() + end.len()
                                && site.starts_with(start)
                                && site.ends_with(end)
                        }
                    }
            }
        }
    }

    fn is_valid(&self) -> bool {
        match self {
            Self::Named(name) => is_label(name),
            // Allow only one `*`, because the matches of `a*b*c` would be hard to predict.
            Self::New(pattern) => is_label(&pattern.replacen('*', "x", 1)),
        }
    }
}

impl fmt::Display for SitePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Named(name) | Self::New(name) => f.write_str(name),
        }
    }
}

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&driftless_core::ids::hex(&self.0))
    }
}

impl fmt::Debug for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenId({self})")
    }
}

/// Error for a token id that is not 32 hex characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a token id is 32 hex characters")]
pub struct ParseTokenIdError;

impl FromStr for TokenId {
    type Err = ParseTokenIdError;

    fn from_str(text: &str) -> Result<Self, ParseTokenIdError> {
        if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(ParseTokenIdError);
        }
        let number = u128::from_str_radix(text, 16).map_err(|_| ParseTokenIdError)?;
        Ok(Self(number.to_be_bytes()))
    }
}

/// The part of a token that the hub signs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct JoinTokenBody {
    #[serde(with = "hex_text")]
    id: TokenId,
    #[serde(with = "hex_text")]
    fleet: FleetId,
    hub: String,
    #[serde(with = "hex_text")]
    hub_key: Author,
    spec: TokenSpec,
}

impl JoinTokenBody {
    fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and numbers always serialise to JSON")
    }
}

fn unpack(packed: &str) -> Result<JoinTokenBody, ParseTokenError> {
    // An invalid base64 length or final symbol indicates truncation.
    let bytes = URL_SAFE_NO_PAD.decode(packed).map_err(|error| match error {
        base64::DecodeError::InvalidLastSymbol { .. } | base64::DecodeError::InvalidLength(_) => {
            ParseTokenError::Truncated
        }
        _ => ParseTokenError::Damaged,
    })?;
    let (length, rest) = bytes.split_first_chunk::<4>().ok_or(ParseTokenError::Truncated)?;
    let length = u32::from_be_bytes(*length) as usize;
    if length > BODY_BYTES_MAX {
        return Err(ParseTokenError::Damaged);
    }
    match rest.len().cmp(&(length + SIGNATURE_BYTES)) {
        std::cmp::Ordering::Less => return Err(ParseTokenError::Truncated),
        std::cmp::Ordering::Equal => {}
        std::cmp::Ordering::Greater => return Err(ParseTokenError::Damaged),
    }
    let (bytes, signature) = rest.split_at(length);
    let body: JoinTokenBody = serde_json::from_slice(bytes).map_err(|_| ParseTokenError::Damaged)?;
    key::verify(&body.hub_key.0, &signed_message(bytes), signature).map_err(|_| ParseTokenError::Damaged)?;
    Ok(body)
}

fn signed_message(body: &[u8]) -> Vec<u8> {
    [SIGNATURE_DOMAIN, body].concat()
}

fn check_spec(spec: &TokenSpec, now: u64) -> Result<(), MintError> {
    const LABEL: &str = "lower-case letters, digits and '-', at most 63 characters";
    let check = |holds: bool, what: &'static str, value: &dyn fmt::Display, rule: &'static str| {
        if holds {
            Ok(())
        } else {
            Err(MintError::Invalid { what, value: value.to_string().chars().take(80).collect(), rule })
        }
    };
    check(is_label(&spec.region), "region", &spec.region, LABEL)?;
    check((1..=JOIN_USES_MAX).contains(&spec.uses), "uses", &spec.uses, "1 to 1000")?;
    check(spec.expires > now, "expiry", &spec.expires, "later than now")?;
    let count = spec.addresses.len();
    check((1..=ADDRESSES_MAX).contains(&count), "number of addresses", &count, "1 to 16")?;
    for address in &spec.addresses {
        check(is_address(address), "address", address, "host:port, an IPv6 address in brackets")?;
    }
    let TokenPurpose::Edge { namespace, site, labels } = &spec.purpose else {
        return Ok(());
    };
    check(is_label(namespace), "namespace", namespace, LABEL)?;
    check(
        site.is_valid(),
        "site",
        site,
        "lower-case letters, digits and '-', 63 at most; a pattern also has one '*'",
    )?;
    for (key, value) in labels {
        check(is_label_key(key), "label", key, "[DNS name/]name, as in Kubernetes")?;
        check(
            value.is_empty() || is_label_part(value),
            "label value",
            value,
            "at most 63 letters, digits, '-', '_' and '.', as in Kubernetes",
        )?;
    }
    Ok(())
}

/// Returns whether `text` is `host:port`, with a host name, an IPv4 address or an IPv6 address in brackets.
pub fn is_address(text: &str) -> bool {
    if text.parse::<std::net::SocketAddr>().is_ok_and(|address| address.port() != 0) {
        return true;
    }
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    driftless_core::name::is_name(&host.to_ascii_lowercase())
        && port.parse::<u16>().is_ok_and(|port| port != 0)
}

fn is_label_key(key: &str) -> bool {
    match key.split_once('/') {
        Some((prefix, name)) => driftless_core::name::is_name(prefix) && is_label_part(name),
        None => is_label_part(key),
    }
}

fn is_label_part(text: &str) -> bool {
    let ends = |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_alphanumeric());
    text.len() <= 63
        && ends(text.bytes().next())
        && ends(text.bytes().next_back())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

#[cfg(test)]
mod tests;
