//! Pages of sites with their presence, as they stand on the wire.

use driftless_core::event::codec::{DecodeError, Reader, Writer};
use driftless_core::name::{Scope, ScopeKind};

use super::SCOPE_BYTES_MAX;

/// Most sites that one frame tells of.
pub const PAGE_SITES_MAX: usize = 1_024;
/// Most sites that a hub names as behind. So many of the longest names fit a frame.
pub(crate) const BEHIND_SITES_MAX: usize = 4_096;

/// What a site's scope begins with, which is not sent.
pub(in crate::proto) const SITES: &str = "sites/";

/// What a hub tells of one site in a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Told {
    /// The site's scope.
    pub site: Scope,
    /// How long ago it was heard, in milliseconds; `None` while it is connected.
    pub silent_ms: Option<u64>,
}

/// Writes a page.
pub(crate) fn encode(body: &mut Writer, page: &[Told]) {
    body.varint(page.len() as u64);
    let mut before = SITES;
    for Told { site, silent_ms } in page {
        encode_site(body, site, before);
        body.varint(silent_ms.map_or(0, |silent_ms| silent_ms.saturating_add(1)));
        before = site.as_str();
    }
}

/// Reads a page.
pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Vec<Told>, DecodeError> {
    let count = reader.count(PAGE_SITES_MAX, "present sites")?;
    let mut page: Vec<Told> = Vec::with_capacity(count);
    for _ in 0..count {
        let site = decode_site(reader, page.last().map(|told| &told.site))?;
        let silent_ms = reader.varint("silence of a site")?.checked_sub(1);
        page.push(Told { site, silent_ms });
    }
    Ok(page)
}

/// Writes the sites that are behind: their number plus one, or 0 for too many, and then their names.
pub(crate) fn encode_behind(body: &mut Writer, sites: Option<&[Scope]>) {
    body.varint(sites.map_or(0, |sites| sites.len() as u64 + 1));
    let mut before = SITES;
    for site in sites.unwrap_or_default() {
        encode_site(body, site, before);
        before = site.as_str();
    }
}

/// Reads the sites that are behind.
pub(crate) fn decode_behind(reader: &mut Reader<'_>) -> Result<Option<Vec<Scope>>, DecodeError> {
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

/// Writes the name of a site without what it shares with the one before.
fn encode_site(body: &mut Writer, site: &Scope, before: &str) {
    let (name, before) = (&site.as_str()[SITES.len()..], &before[SITES.len()..]);
    let shared = name.bytes().zip(before.bytes()).take_while(|(a, b)| a == b).count();
    body.varint(shared as u64);
    body.text(&name[shared..]);
}

fn decode_site(reader: &mut Reader<'_>, before: Option<&Scope>) -> Result<Scope, DecodeError> {
    let before = before.map_or(SITES, Scope::as_str);
    let shared = usize::try_from(reader.varint("shared start of a site")?).ok();
    let kept = shared.and_then(|shared| before.get(..SITES.len().checked_add(shared)?));
    let kept = kept.ok_or_else(|| reader.fault("shared start of a site"))?;
    let rest = reader.text(SCOPE_BYTES_MAX, "site")?;
    let site = format!("{kept}{rest}").parse().ok();
    site.filter(|scope: &Scope| matches!(scope.kind(), ScopeKind::Site { .. }))
        .ok_or_else(|| reader.fault("site"))
}
