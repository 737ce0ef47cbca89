//! Converts a Hiera hierarchy to Profiles, Sites and Overrides, such that each Puppet node's site resolves to the
//! values that Puppet would give it.
//!
//! Each data file becomes a Profile, whose selector comes from the variables in the file's path and whose priority
//! comes from its hierarchy level. Columns of the node table become site labels. Other path variables become claims,
//! which sites report about themselves.
//!
//! Profiles cannot express everything that Hiera can. The import therefore looks up every key for every node as Puppet
//! would, and compares the result with the merged profiles. The difference, and any node-specific data, goes into the
//! site's Override. A difference that depends on claims goes into Overrides that select on those claims.
//!
//! | module | owns |
//! | --- | --- |
//! | `levels`, `template` | `hiera.yaml`, and matching file names against its paths |
//! | `nodes` | the node table |
//! | `layers` | the data files, and the nodes to which each applies |
//! | `lookup`, `merge` | Puppet's lookup and merge semantics |
//! | `values` | conversion of values to the form of a Driftless layer |
//! | `resources` | the emitted resources |

mod layers;
mod levels;
mod lookup;
mod merge;
mod nodes;
mod resources;
mod specs;
mod template;
mod values;

use super::{ImportContext, ImportError};

/// Imports the hierarchy in `text`, together with its data files and the node table.
pub(super) fn import(import: &mut ImportContext<'_>, text: &str) -> Result<(), ImportError> {
    let levels = levels::read(import, text)?;
    let nodes = nodes::PuppetNodeTable::read(import, &levels)?;
    let layers = layers::Layers::read(import, levels, &nodes)?;
    resources::emit(import, &layers, &nodes)
}
