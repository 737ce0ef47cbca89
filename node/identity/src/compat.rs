//! Names that earlier releases exported, kept so that existing programs still compile.
//!
//! Each module here is re-exported, hidden from the docs, by the module whose path it is named after. Nothing in the
//! workspace uses these names.

pub(crate) mod caller {
    pub use crate::caller::{CallerCredential as Shown, CredentialOrigin as Voucher, ServingNode as Local};
}

pub(crate) mod root {
    pub use crate::{
        EnrolmentRequest as JoinAsk, EnrolmentResources as Enrolment, IssuedCredential as Issued,
        JoinToken as Token, NodeRole as Role, SigningResponse as SignedAnswer, finish_key_rotation as settle,
        spool_issued_record as leave_note, spooled_records as notes,
    };
}

pub(crate) mod principal {
    pub use crate::principal::SiteIdentity as Place;
}

pub(crate) mod quota {
    pub use crate::quota::{KeyedQuota as Shares, QuotaPermit as Share};
}
