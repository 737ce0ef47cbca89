//! Groups sites with equal resolutions, so that a caller resolves only one per group.

use serde_json::Value;

use super::{Inputs, Layer, select};

/// A key that is equal for sites whose resolutions are equal apart from the site's name, given the same catalog.
///
/// It identifies specs by memory address, so keys are comparable only between inputs that borrow from the same objects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResolutionKey<'a>(Vec<(&'a str, usize)>);

impl<'a> ResolutionKey<'a> {
    /// Computes the key from the objects that apply to a site, at about a tenth of the cost of a resolution.
    ///
    /// Returns `None` if the result may be site-specific: with variables, a local override, or a failed selection.
    pub fn of(inputs: &Inputs<'a>) -> Option<Self> {
        let selected = select::select(inputs).ok()?;
        if selected
            .layers
            .iter()
            .any(|layer| !layer.variables.is_empty() || layer.layer == Layer::LocalOverride)
        {
            return None;
        }
        let address = |spec: &Value| std::ptr::from_ref(spec).addr();
        let is_layer = |spec: &Value| selected.layers.iter().any(|layer| std::ptr::eq(layer.spec, spec));
        let layers = inputs.profiles.iter().chain(&inputs.overrides).filter(|object| is_layer(object.spec));
        // Rollouts give some sites another version of a channel.
        let channels = inputs.apps.iter().filter(|app| app.name.contains('/'));
        Some(Self(layers.chain(channels).map(|object| (object.name, address(object.spec))).collect()))
    }
}
