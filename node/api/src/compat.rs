//! Names that earlier releases exported, kept so that existing programs still compile.
//!
//! Each module here is re-exported, hidden from the docs, by the module whose path it is named after. Nothing in the
//! workspace uses these names.

pub(crate) mod http_server {
    pub use crate::http::server::{
        ApiServer as Server, CredentialHolder as Holder, RequestStop as Stop,
        UNAUTHENTICATED_HEAD_TIMEOUT as STRANGER_HEAD_TIMEOUT, UNAUTHENTICATED_MAX as STRANGERS_MAX,
        UNAUTHENTICATED_PER_ADDRESS_MAX as STRANGERS_PER_ADDRESS_MAX,
    };
}

pub(crate) mod root {
    pub use driftless_control::threads;
    pub use driftless_format::time;
    pub use driftless_identity::caller;

    pub use crate::http::server;
    pub use crate::{
        BackendFuture as Pending, CallerCredential as Shown, ClusterChannel as ClusterLine,
        ClusterReports as Heard, CredentialOperation as PeopleOperation, CredentialOrigin as Voucher,
        NodeOperation as Operation, NodeReplica as Held, ReplicaCommand as Command, ReplicaQuery as Query,
        ResourceName as Named, RoutePermission as Needs, RouteRule as Rule, ServedKind as Served,
        ServingNode as Local, SitePresence as Presence, StatusCause as Cause,
    };
}

pub(crate) mod testing {
    pub use crate::testing::TestBackend as Bench;
}

#[doc(hidden)]
impl crate::testing::TestBackend {
    pub fn hear(&self, other: &Self) {
        self.merge_from(other);
    }
}

// Method calls would reach these through `Deref`, but paths such as `Api::trace` would not.
#[doc(hidden)]
impl crate::Api {
    pub async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&crate::NodeReplica) -> T + Send + 'static,
    ) -> Result<T, crate::StatusError> {
        driftless_control::Control::read(self, query).await
    }

    pub async fn trace(
        &self,
        change: &crate::ChangeName,
        namespace: Option<&str>,
        site: Option<&str>,
    ) -> Result<serde_json::Value, crate::StatusError> {
        driftless_control::Control::trace(self, change, namespace, site).await
    }
}
