//! Wire format of the site lists in presence and lag frames.

use driftless_core::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use driftless_core::name::{Scope, ScopeKind};

use super::SCOPE_BYTES_MAX;

/// Maximum number of sites in one presence frame.
pub const PAGE_SITES_MAX: usize = 1_024;
/// Maximum number of sites that a hub reports as lagging. This many names of maximum length fit into a frame.
pub(crate) const BEHIND_SITES_MAX: usize = 4_096;

/// Common prefix of all site scopes, which is omitted on the wire.
pub(in crate::proto) const SITES: &str = "sites/";

/// A hub's report of when it last saw one site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SitePresenceReport {
    /// The site's scope.
    pub site: Scope,
    /// Time since the site was last seen, in milliseconds; `None` while it is connected.
    pub silent_ms: Option<u64>,
}

/// Encodes a page of presence reports.
pub(crate) fn encode(body: &mut BinaryWriter, page: &[SitePresenceReport]) {
    body.varint(page.len() as u64);
    let mut before = SITES;
    for SitePresenceReport { site, silent_ms } in page {
        encode_site(body, site, before);
        body.varint(silent_ms.map_or(0, |silent_ms| silent_ms.saturating_add(1)));
        before = site.as_str();
    }
}

/// Decodes a page of presence reports.
pub(crate) fn decode(reader: &mut BinaryReader<'_>) -> Result<Vec<SitePresenceReport>, DecodeError> {
    let count = reader.count(PAGE_SITES_MAX, "present sites")?;
    let mut page: Vec<SitePresenceReport> = Vec::with_capacity(count);
    for _ in 0..count {
        let site = decode_site(reader, page.last().map(|report| &report.site))?;
        let silent_ms = reader.varint("silence of a site")?.checked_sub(1);
        page.push(SitePresenceReport { site, silent_ms });
    }
    Ok(page)
}

/// Encodes the lagging sites: their number plus one, or 0 for too many, and then their names.
pub(crate) fn encode_behind(body: &mut BinaryWriter, sites: Option<&[Scope]>) {
    body.varint(sites.map_or(0, |sites| sites.len() as u64 + 1));
    let mut before = SITES;
    for site in sites.unwrap_or_default() {
        encode_site(body, site, before);
        before = site.as_str();
    }
}

/// Decodes the lagging sites. Returns `None` if the sender had too many to list.
pub(crate) fn decode_behind(reader: &mut BinaryReader<'_>) -> Result<Option<Vec<Scope>>, DecodeError> {
    let Some(count) = reader.varint("sites behind")?.checked_sub(1) else { return Ok(None) };
    if count > BEHIND_SITES_MAX as u64 {
        return Err(reader.fault("sites behind"));
    }
    let mut sites = vec![];
    for _ in 0..count {
        sites.push(decode_site(reader, sites.last())?);
    }
    Ok(Some(sites))
}

/// Encodes a site's name with front coding: the length of the prefix shared with the previous name, then the rest.
fn encode_site(body: &mut BinaryWriter, site: &Scope, before: &str) {
    let (name, before) = (&site.as_str()[SITES.len()..], &before[SITES.len()..]);
    let shared = name.bytes().zip(before.bytes()).take_while(|(a, b)| a == b).count();
    body.varint(shared as u64);
    body.text(&name[shared..]);
}

fn decode_site(reader: &mut BinaryReader<'_>, before: Option<&Scope>) -> Result<Scope, DecodeError> {
    let before = before.map_or(SITES, Scope::as_str);
    let shared = usize::try_from(reader.varint("shared start of a site")?).ok();
    let kept = shared.and_then(|shared| before.get(..SITES.len().checked_add(shared)?));
    let kept = kept.ok_or_else(|| reader.fault("shared start of a site"))?;
    let rest = reader.text(SCOPE_BYTES_MAX, "site")?;
    let site = format!("{kept}{rest}").parse().ok();
    site.filter(|scope: &Scope| matches!(scope.kind(), ScopeKind::Site { .. }))
        .ok_or_else(|| reader.fault("site"))
}
