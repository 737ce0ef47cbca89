//! Detects centrally configured values that a site's local override masks.
//!
//! The two writes go to different documents, so they are not a CRDT conflict, but the site and the central operators
//! both need to be told.

use driftless_core::name::{Document, Kind};
use driftless_core::resolve::{Inputs, PathChange, explain, impact_unmasked};
use driftless_core::store::StoreError;
use driftless_fleet::inputs::SiteFacts;
use driftless_fleet::node_replica::NodeReplica;
use serde_json::Value;

use crate::Control;

/// Type of the condition that reports masked values on sites and profiles.
pub(crate) const MASKED: &str = "Masked";
/// Maximum number of masked values reported per site, because each needs a call to `explain`.
const MASKS_MAX: usize = 16;
/// Maximum length of a value in a message, in characters.
const VALUE_CHARS_MAX: usize = 40;

/// Path at which a site's local override masks the centrally configured value.
#[derive(Debug, PartialEq, Eq)]
pub struct MaskedValue {
    /// The masked path.
    pub path: String,
    /// The value of the local override; `None` if it removes the path.
    pub local: Option<Value>,
    /// The value that the site would run without its local override.
    pub hidden: Value,
    /// The source of the hidden value, such as `profile/store-base`.
    pub object: String,
}

impl MaskedValue {
    /// Returns the values that the site's local override masks. Skips resolution if the site has no local override.
    pub fn all(inputs: &Inputs<'_>) -> Vec<Self> {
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

    fn describe(&self) -> String {
        let hidden: String = self.hidden.to_string().chars().take(VALUE_CHARS_MAX).collect();
        format!("{}={hidden} of {}", self.path, self.object)
    }
}

/// Returns a message that lists the masked values, or `None` if there are none.
pub fn message(masks: &[MaskedValue]) -> Option<String> {
    let all: Vec<String> = masks.iter().map(MaskedValue::describe).collect();
    (!all.is_empty()).then(|| format!("the local override hides {}", all.join(", ")))
}

/// Returns a warning if the override being written masks central values (a local override), or is itself masked by the
/// site's local override.
pub fn warning(
    control: &Control,
    held: &NodeReplica,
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
    let present = control.inputs(held, document.namespace())?;
    let planned = control.inputs_with(held, &present, [(document.clone(), Some(resource.clone()))])?;
    let mut masks = MaskedValue::all(&planned.inputs(&facts));
    masks.retain(|mask| *document == local || mask.object.strip_prefix("override/") == Some(document.name()));
    Ok(message(&masks))
}
