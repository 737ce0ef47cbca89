//! Values of the centre that a site's local override hides.
//!
//! The two writes meet in no document, so neither is a conflict. Both sides still have to hear of it.

use driftless_core::name::{Document, Kind};
use driftless_core::resolve::{Inputs, PathChange, explain, impact_unmasked};
use driftless_core::store::StoreError;
use driftless_fleet::held::Held;
use driftless_fleet::inputs::SiteFacts;
use serde_json::Value;

use crate::Api;

/// Type of the condition, at a site and at a profile.
pub(crate) const MASKED: &str = "Masked";
/// Maximum number of masks of one site. Each costs an explanation.
const MASKS_MAX: usize = 16;
/// Maximum length of a value in a message, in characters.
const VALUE_CHARS_MAX: usize = 40;

/// A path at which a site has another value than the centre gives it.
#[derive(Debug)]
pub(crate) struct Mask {
    pub(crate) path: String,
    pub(crate) local: Option<Value>,
    pub(crate) hidden: Value,
    /// The source of the hidden value, such as `profile/store-base`.
    pub(crate) object: String,
}

impl Mask {
    /// Returns the masks of a site. Costs nothing without a local override.
    pub(crate) fn all(inputs: &Inputs<'_>) -> Vec<Self> {
        let is_local = |name: &str| name.strip_suffix(".local") == Some(inputs.site.name);
        if !inputs.overrides.iter().any(|object| is_local(object.name)) {
            return vec![];
        }
        let mut without = inputs.clone();
        without.overrides.retain(|object| !is_local(object.name));
        let mask = |PathChange { path, before, after }| {
            let (hidden, source) = (before?, explain(&without, &path).ok()?.source);
            Some(Self {
                path,
                local: after,
                hidden,
                object: format!("{}/{}", source.kind.to_lowercase(), source.name),
            })
        };
        impact_unmasked(&without, inputs).paths.into_iter().filter_map(mask).take(MASKS_MAX).collect()
    }

    fn said(&self) -> String {
        let hidden: String = self.hidden.to_string().chars().take(VALUE_CHARS_MAX).collect();
        format!("{}={hidden} of {}", self.path, self.object)
    }
}

/// Says what a site's local override hides, if anything.
pub(crate) fn message(masks: &[Mask]) -> Option<String> {
    let all: Vec<String> = masks.iter().map(Mask::said).collect();
    (!all.is_empty()).then(|| format!("the local override hides {}", all.join(", ")))
}

/// Returns a warning for the write of a local override, or of an operator's override that one hides.
pub(crate) fn warning(
    api: &Api,
    held: &Held,
    document: &Document,
    resource: &Value,
) -> Result<Option<String>, StoreError> {
    let Some(site) = document.owner().filter(|_| document.kind() == Kind::Override) else { return Ok(None) };
    let named = |kind, name: &str| Document::new(kind, document.namespace(), name).ok();
    let (Some(local), Some(site)) =
        (named(Kind::Override, &format!("{site}.local")), named(Kind::Site, site))
    else {
        return Ok(None);
    };
    if *document != local && held.get(&local)?.is_none() {
        return Ok(None);
    }
    let Some(facts) = SiteFacts::collect(held, &site)? else { return Ok(None) };
    let present = api.inputs(held, document.namespace())?;
    let planned = api.inputs_with(held, &present, [(document.clone(), Some(resource.clone()))])?;
    let mut masks = Mask::all(&planned.inputs(&facts));
    masks.retain(|mask| *document == local || mask.object.strip_prefix("override/") == Some(document.name()));
    Ok(message(&masks))
}
