//! Converts a Hiera hierarchy to Profiles, Sites and Overrides, so that each node's site gets what Puppet gives it.
//!
//! A data file becomes a Profile. The variables in its path form the selector, and its level sets the priority.
//! Columns of the table of nodes become labels. Other variables of paths become claims that sites report.
//!
//! Profiles cannot say all that Hiera can. So the import looks each key up as Puppet does, for each node, and compares
//! the result with what the profiles come to. The difference goes into the site's Override. So does the data of a single
//! node. A difference that depends on claims goes into Overrides that select by them.
//!
//! | module | owns |
//! | --- | --- |
//! | `levels`, `template` | `hiera.yaml`, and the file names that its paths match |
//! | `nodes` | the table of nodes |
//! | `layers` | the data files, and the nodes that read each |
//! | `lookup`, `merge` | Puppet's rules |
//! | `values` | the form of values in a layer of Driftless |
//! | `resources` | what the import hands over |

mod layers;
mod levels;
mod lookup;
mod merge;
mod nodes;
mod resources;
mod template;
mod values;

use super::{Import, ImportError};

/// Reads the hierarchy, the data beside it, and the table of nodes.
pub(super) fn import(import: &mut Import<'_>, text: &str) -> Result<(), ImportError> {
    let levels = levels::read(import, text)?;
    let nodes = nodes::Nodes::read(import, &levels)?;
    let layers = layers::Layers::read(import, levels, &nodes)?;
    resources::emit(import, &layers, &nodes)
}
