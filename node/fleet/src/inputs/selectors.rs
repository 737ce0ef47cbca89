//! Determines which sites a change to a namespace's objects may affect.

use driftless_core::name::{Document, Kind};
use driftless_core::resolve::{Inputs, SelectorReach, SiteAttributes};

use super::NamespaceInputs;

/// The sites that a set of changed objects may affect, according to their selectors before and after the change.
#[derive(Debug, Default)]
pub struct AffectedSites<'a> {
    is_every: bool,
    some: Vec<SelectorReach<'a>>,
}

impl<'a> AffectedSites<'a> {
    /// Reads the selectors of the objects, before and after the change.
    pub fn of(before: &'a NamespaceInputs, after: &'a NamespaceInputs, objects: &'a [Document]) -> Self {
        let mut reaches = Self::default();
        for document in objects {
            for spec in [before, after].into_iter().flat_map(|inputs| inputs.specs(document)) {
                match document.kind() {
                    Kind::Profile => reaches.some.push(SelectorReach::of_profile(spec)),
                    Kind::Override => reaches.some.push(SelectorReach::of_override(document.name(), spec)),
                    // Any site may run the app.
                    Kind::App | Kind::Release => reaches.is_every = true,
                    _ => {}
                }
            }
        }
        reaches
    }

    /// Returns whether the change may affect a site. If not, its resolution is the same before and after.
    pub fn include(&self, site: &Inputs<'_>) -> bool {
        if self.is_every || self.some.is_empty() {
            return self.is_every;
        }
        // If the site's labels or spec are invalid, any object may affect it.
        let subject = SiteAttributes::of(site);
        subject.as_ref().is_none_or(|subject| self.some.iter().any(|reach| reach.includes(subject)))
    }
}
