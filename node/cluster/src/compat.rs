//! Names that earlier releases exported, kept so that existing programs still compile.
//!
//! Each module here is re-exported, hidden from the docs, by the module whose path it is named after. Nothing in the
//! workspace uses these names.

pub(crate) mod kubernetes {
    pub use crate::kubernetes::{
        ClusterUnavailable as Lost, KubeClient as Client, KubeRejection as Refusal, KubeResult as Answer,
        KubeWatchStream as Events,
    };
}

pub(crate) mod root {
    pub use crate::{
        BlobReader as Content, ClusterFuture as Pending, ClusterOptions as Options, ClusterReport as Report,
        DesiredClusterState as Goal, EdgeChannels as Edge,
    };
}
