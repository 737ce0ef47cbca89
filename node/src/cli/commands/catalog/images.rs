//! What registries and saved images have in common.

use std::io::Read;

use driftless_content::oci::Descriptor;

use crate::cli::failure::Failure;

/// The bytes of a blob, as they come from its source.
pub(super) type Bytes = Box<dyn Read + Send>;

/// A place that has the blobs of images.
pub(super) trait Images: Send + Sync {
    fn open(&self, blob: &Descriptor) -> Result<Bytes, Failure>;
}
