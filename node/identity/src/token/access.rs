//! Access tokens: bearer tokens with which service accounts authenticate to the API instead of a certificate.
//!
//! A token is one line: `driftless_v1_`, followed by these fields in base64url:
//!
//! - the public key of the issuing hub (32 bytes)
//! - the token id (16 bytes)
//! - the expiry time (8 bytes, Unix seconds, big-endian)
//! - the user name and roles as text (`ci viewer@acme,operator`)
//! - the hub's signature over these fields and the fleet id (64 bytes)
//!
//! Any node that knows the hubs' keys can verify a token offline.
//!
//! Further claims are appended as pseudo-roles: `since@1790000000` is the time of issue, and `at@hubs` restricts the
//! token to hubs. Nodes running the first release treat them as unknown roles, and so do not enforce the restriction.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use driftless_core::ids::{Author, FleetId};

use crate::caller::Caller;
use crate::certificate::{checked_name, checked_role};
use crate::key::{self, SIGNATURE_BYTES};
use crate::{IssueError, IssuedCredential, NodeIdentity, Principal, TokenId};

/// Prefix of every access token.
pub const ACCESS_PREFIX: &str = "driftless_v1_";
/// Maximum validity of an access token, in seconds: a year.
pub const ACCESS_SECONDS_MAX: u64 = 366 * 24 * 60 * 60;
/// Maximum length of a token, in characters.
const CHARS_MAX: usize = 1_024;
/// Maximum length of name and roles together, in bytes.
const HOLDER_BYTES_MAX: usize = 512;
/// Prefixes of the pseudo-roles that encode a token's claims. No real role has these names.
const SINCE: &str = "since@";
const AT: &str = "at@";
const SIGNATURE_DOMAIN: &[u8] = b"driftless access token v1\0";

/// The claims of an access token. They are untrusted until [`AccessToken::check`] succeeds.
#[derive(Clone, PartialEq, Eq)]
pub struct AccessToken {
    /// Key of the hub that the token names as its issuer.
    pub issuer: Author,
    /// Id by which operators revoke the token.
    pub id: TokenId,
    /// Expiry time, in Unix seconds.
    pub expires: u64,
    /// Name of the holder.
    pub name: String,
    /// Roles of the holder.
    pub roles: Vec<String>,
    /// Time of issue, in Unix seconds; `None` if the issuing hub ran the first release.
    pub minted: Option<u64>,
    /// Kind of node that accepts the token; `None` means all nodes.
    pub at: Option<NodeKind>,
    signature: [u8; SIGNATURE_BYTES],
}

/// Kind of node that accepts a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeKind {
    /// Only hubs accept the token.
    Hubs,
    /// Only edge nodes accept the token.
    Edges,
}

impl NodeKind {
    /// Returns the name that tokens and requests use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hubs => "hubs",
            Self::Edges => "edges",
        }
    }
}

impl FromStr for NodeKind {
    type Err = AccessError;

    fn from_str(text: &str) -> Result<Self, AccessError> {
        [Self::Hubs, Self::Edges].into_iter().find(|kind| kind.name() == text).ok_or(AccessError::NotAToken)
    }
}

/// Reason why a node rejects an access token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// The string is not a well-formed access token.
    #[error(
        "the bearer token is none of this fleet: copy the whole line that `driftless token create` printed"
    )]
    NotAToken,
    /// The issuer is not a hub that this node trusts.
    #[error(
        "the bearer token was not signed by a hub that this node trusts: the hub was revoked, or its \
         enrolment has not reached this node yet"
    )]
    Issuer,
    /// The signature is not that of the named hub.
    #[error("the bearer token was changed after it was signed")]
    Signature,
    /// The token has expired.
    #[error("the bearer token has expired: make a new one with `driftless token create --user` at a hub")]
    Expired,
    /// An operator revoked the token.
    #[error("the bearer token was revoked")]
    Revoked,
    /// The token is restricted to a different kind of node.
    #[error("the bearer token is valid at {} only, and this node is not one of them", .0.name())]
    NotHere(NodeKind),
}

impl NodeIdentity {
    /// Mints an access token that is valid for `seconds` (at most a year), with `random` as its id. Returns its claims
    /// and the encoded token.
    ///
    /// # Errors
    /// Fails if this node is not a hub, or if the name or roles would be invalid in a certificate.
    pub fn mint_access(
        &self,
        name: &str,
        roles: &[String],
        (now, seconds): (u64, u64),
        random: [u8; 16],
    ) -> Result<(AccessToken, String), IssueError> {
        self.mint_access_at(name, roles, (now, seconds), None, random)
    }

    /// Mints an access token that only one kind of node accepts; `None` means all nodes.
    pub fn mint_access_at(
        &self,
        name: &str,
        roles: &[String],
        (now, seconds): (u64, u64),
        at: Option<NodeKind>,
        random: [u8; 16],
    ) -> Result<(AccessToken, String), IssueError> {
        self.issuing_hub()?;
        if roles.is_empty() {
            return Err(IssueError::NoRole);
        }
        let name = checked_name(name)?;
        let roles = roles.iter().map(|role| checked_role(role)).collect::<Result<Vec<_>, _>>()?;
        let expires = now.saturating_add(seconds.min(ACCESS_SECONDS_MAX));
        let issuer = self.author();
        let id = TokenId(random);
        let minted = Some(now);
        let signature = [0; SIGNATURE_BYTES];
        let mut token = AccessToken { issuer, id, expires, name, roles, minted, at, signature };
        let holder_bytes = token.holder().len();
        if holder_bytes > HOLDER_BYTES_MAX {
            return Err(IssueError::TooManyRoles(holder_bytes));
        }
        token.signature = self.key.sign(&token.signed_message(&self.fleet));
        let text = format!(
            "{ACCESS_PREFIX}{}",
            URL_SAFE_NO_PAD.encode([&token.body()[..], &token.signature].concat())
        );
        Ok((token, text))
    }
}

impl AccessToken {
    /// Decodes a token without verifying its signature, so that malformed input is rejected cheaply.
    pub fn parse(text: &str) -> Result<Self, AccessError> {
        let packed = text.strip_prefix(ACCESS_PREFIX).filter(|_| text.len() <= CHARS_MAX);
        let packed = packed.and_then(|packed| URL_SAFE_NO_PAD.decode(packed).ok());
        Self::unpack(&packed.ok_or(AccessError::NotAToken)?).ok_or(AccessError::NotAToken)
    }

    /// Verifies that a trusted hub signed this token for `fleet`. Does not check expiry.
    pub fn check(&self, fleet: &FleetId, is_hub: impl Fn(&Author) -> bool) -> Result<(), AccessError> {
        if !is_hub(&self.issuer) {
            return Err(AccessError::Issuer);
        }
        key::verify(&self.issuer.0, &self.signed_message(fleet), &self.signature)
            .map_err(|_| AccessError::Signature)
    }

    /// Returns the API caller that this token authenticates.
    pub fn caller(&self) -> Caller {
        let principal = Principal::User { name: self.name.clone() };
        Caller { name: principal.to_string(), roles: self.roles.clone(), site: None }
    }

    /// Returns the record that the hub keeps of the token.
    pub fn issued(&self) -> IssuedCredential {
        let user = self.name.clone();
        let roles = self.roles.clone();
        let issued = self.minted;
        IssuedCredential { kind: "Token".to_owned(), user, roles, issued, expires: self.expires }
    }

    fn unpack(packed: &[u8]) -> Option<Self> {
        let (body, signature) = packed.split_last_chunk::<SIGNATURE_BYTES>()?;
        let (issuer, body) = body.split_first_chunk::<32>()?;
        let (id, body) = body.split_first_chunk::<16>()?;
        let (expires, holder) = body.split_first_chunk::<8>()?;
        let (name, roles) = std::str::from_utf8(holder).ok()?.split_once(' ')?;
        let mut roles = roles.split(',').map(checked_role).collect::<Result<Vec<_>, _>>().ok()?;
        let mut minted = None;
        let mut at = None;
        // A misplaced or repeated claim changes the re-encoded body, so the signature check fails.
        let mut condition =
            |name: &str| Some(roles.pop_if(|role| role.starts_with(name))?.split_off(name.len()));
        if let Some(kind) = condition(AT) {
            at = Some(kind.parse().ok()?);
        }
        if let Some(seconds) = condition(SINCE) {
            minted = Some(seconds.parse().ok()?);
        }
        Some(Self {
            minted,
            at,
            issuer: Author(*issuer),
            id: TokenId(*id),
            expires: u64::from_be_bytes(*expires),
            name: checked_name(name).ok()?,
            roles,
            signature: *signature,
        })
    }

    fn holder(&self) -> String {
        let since = self.minted.map(|minted| format!("{SINCE}{minted}"));
        let at = self.at.map(|at| format!("{AT}{}", at.name()));
        let claims: Vec<&str> = self.roles.iter().chain(&since).chain(&at).map(String::as_str).collect();
        format!("{} {}", self.name, claims.join(","))
    }

    fn body(&self) -> Vec<u8> {
        [&self.issuer.0[..], &self.id.0, &self.expires.to_be_bytes(), self.holder().as_bytes()].concat()
    }

    fn signed_message(&self, fleet: &FleetId) -> Vec<u8> {
        [SIGNATURE_DOMAIN, &fleet.0, &self.body()].concat()
    }
}

impl fmt::Debug for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AccessToken({}, of {})", self.id, self.name)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::IdentityTestFleet;

    const NOW: u64 = 1_790_000_000;

    fn minted(hub: &NodeIdentity) -> (AccessToken, String) {
        let roles = ["viewer@acme".to_owned(), "operator".to_owned()];
        hub.mint_access("ci", &roles, (NOW, 3_600), [7; 16]).unwrap()
    }

    #[test]
    fn token_is_short_and_identifies_its_user() {
        let fleet = IdentityTestFleet::start(NOW);
        let (token, text) = minted(&fleet.hub);
        assert!(text.len() < 256, "{text}");
        let read = AccessToken::parse(&text).unwrap();
        assert_eq!(read, token);
        read.check(&fleet.hub.fleet, |key| *key == fleet.hub.author()).unwrap();
        assert_eq!((read.caller().name.as_str(), read.expires), ("user/ci", NOW + 3_600));
        assert_eq!(read.caller().roles, ["viewer@acme", "operator"]);
        assert!(!format!("{read:?}").contains(&text[60..]));
    }

    #[test]
    fn token_carries_issue_time_and_node_restriction() {
        let fleet = IdentityTestFleet::start(NOW);
        let roles = ["admin".to_owned()];
        for at in [None, Some(NodeKind::Hubs), Some(NodeKind::Edges)] {
            let minted = fleet.hub.mint_access_at("ci", &roles, (NOW, 3_600), at, [7; 16]);
            let (token, text) = minted.unwrap();
            let read = AccessToken::parse(&text).unwrap();
            assert_eq!((read.minted, read.at, &read.roles[..]), (Some(NOW), at, &roles[..]));
            assert_eq!(read, token);
            read.check(&fleet.hub.fleet, |key| *key == fleet.hub.author()).unwrap();
        }
    }

    /// Hubs of the first release mint such tokens.
    #[test]
    fn token_without_restriction_is_valid_on_all_nodes() {
        let fleet = IdentityTestFleet::start(NOW);
        let (token, _) = minted(&fleet.hub);
        let mut old = AccessToken { minted: None, ..token };
        old.signature = fleet.hub.key.sign(&old.signed_message(&fleet.hub.fleet));
        let packed = URL_SAFE_NO_PAD.encode([&old.body()[..], &old.signature].concat());
        let read = AccessToken::parse(&format!("{ACCESS_PREFIX}{packed}")).unwrap();
        assert_eq!((read.minted, read.at), (None, None));
        read.check(&fleet.hub.fleet, |key| *key == fleet.hub.author()).unwrap();
    }

    #[test]
    fn any_modification_invalidates_token() {
        let fleet = IdentityTestFleet::start(NOW);
        let (_, text) = minted(&fleet.hub);
        let opens = |text: &str, fleet_id: &FleetId| {
            let token = AccessToken::parse(text)?;
            token.check(fleet_id, |key| *key == fleet.hub.author())
        };
        assert_eq!(opens(&text, &fleet.hub.fleet), Ok(()));
        assert_eq!(opens(&text, &FleetId([1; 32])), Err(AccessError::Signature));
        let packed = URL_SAFE_NO_PAD.decode(&text[ACCESS_PREFIX.len()..]).unwrap();
        for bit in 0..packed.len() * 8 {
            let mut changed = packed.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            let text = format!("{ACCESS_PREFIX}{}", URL_SAFE_NO_PAD.encode(changed));
            assert!(opens(&text, &fleet.hub.fleet).is_err(), "bit {bit}");
        }
        for end in 0..text.len() {
            assert!(opens(&text[..end], &fleet.hub.fleet).is_err(), "cut at {end}");
        }
        assert_eq!(opens(&"a".repeat(1 << 20), &fleet.hub.fleet), Err(AccessError::NotAToken));
    }

    #[test]
    fn minting_requires_hub_and_valid_name_and_roles() {
        let mut fleet = IdentityTestFleet::start(NOW);
        let edge = fleet.enrol_edge("store-17", "a", NOW);
        let mint = |node: &NodeIdentity, name: &str, roles: &[&str]| {
            let roles: Vec<_> = roles.iter().map(|role| (*role).to_owned()).collect();
            node.mint_access(name, &roles, (NOW, u64::MAX), [7; 16]).map(|(token, _)| token.expires)
        };
        assert!(matches!(mint(&edge, "ci", &["viewer"]), Err(IssueError::NotAnIssuer)));
        assert!(matches!(mint(&fleet.hub, "ci", &[]), Err(IssueError::NoRole)));
        assert!(matches!(mint(&fleet.hub, "ci viewer", &["admin"]), Err(IssueError::Name(_))));
        assert!(matches!(mint(&fleet.hub, "ci", &["viewer,admin"]), Err(IssueError::Name(_))));
        assert!(matches!(mint(&fleet.hub, "ci", &["viewer"; 100]), Err(IssueError::TooManyRoles(_))));
        assert_eq!(mint(&fleet.hub, "ci", &["viewer"]).unwrap(), NOW + ACCESS_SECONDS_MAX);
    }
}
