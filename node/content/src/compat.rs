//! Names that earlier releases exported, kept so that existing programs still compile.
//!
//! Each module here is re-exported, hidden from the docs, by the module whose path it is named after. Nothing in the
//! workspace uses these names.

use crate::BlobId;
use crate::blobs::{BlobError, BlobStore};

pub(crate) mod blobs {
    pub use crate::blobs::{
        BlobLimits as Limits, BlobStore as Blobs, DiskSpace as Disk, RetentionPriority as Claim,
        UNREFERENCED_GRACE_MS as UNNAMED_STAY_MS,
    };
}

pub(crate) mod root {
    pub use crate::ContentStore as Content;
}

pub(crate) mod oci {
    pub use crate::oci::OciManifest as Manifest;
}

pub(crate) mod plan {
    pub use crate::plan::{
        PlanInputs as Wishes, ReleaseBlob as Covered, ReleaseContentStatus as Holding, ReleaseNeed as Need,
    };
}

pub(crate) mod registry {
    pub use crate::registry::{
        ChildDescriptor as Child, RegistryManifest as Outline, ReleaseRepositories as Released,
        RepositoryChange as Change, RepositoryKey as Key, RepositoryLink as Link, RepositoryName as Name,
    };
}

pub(crate) mod registry_tags {
    pub use crate::registry::tags::{cosign_tags as beside, matches_any_pattern as is_chosen};
}

pub(crate) mod release {
    pub use crate::release::{AppVersion as Version, ReleaseContent as Release};
}

pub(crate) mod signatures {
    pub use crate::signatures::{SignatureVerdict as Verdict, TrustedSigningKeys as Keys};
}

pub(crate) mod transfer {
    pub use crate::transfer::{BlobFetcher as Source, BlobPeer as Client, BlobTraffic as Traffic};
}

#[doc(hidden)]
impl BlobStore {
    pub fn doubt(&self, id: &BlobId, since_ms: u64, now_ms: u64) -> Result<(), BlobError> {
        self.reverify(id, since_ms, now_ms)
    }
}
