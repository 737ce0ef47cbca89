//! The fields of a profile that decide which sites it selects, as a small cache key.

use serde::Serialize;
use serde_json::Value;

/// A namespace, and the lifecycle and selector of each revision of a profile that sites may run, as JSON.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ProfileSelectors {
    text: String,
    reads_claims: bool,
}

#[derive(Serialize)]
struct SelectingFields<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    lifecycle: Option<&'a Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    selector: Option<&'a Value>,
}

impl ProfileSelectors {
    pub(super) fn of<'a>(namespace: &str, specs: impl IntoIterator<Item = &'a Value>) -> Self {
        let fields = |spec: &'a Value| SelectingFields {
            lifecycle: spec.get("lifecycle"),
            selector: spec.get("selector"),
        };
        let specs: Vec<SelectingFields<'_>> = specs.into_iter().map(fields).collect();
        Self {
            reads_claims: specs
                .iter()
                .any(|spec| spec.selector.is_some_and(|found| found.get("claims").is_some())),
            text: serde_json::to_string(&(namespace, specs)).expect("values are JSON"),
        }
    }

    /// Returns whether the selection depends on the sites' reports.
    pub(super) fn reads_claims(&self) -> bool {
        self.reads_claims
    }

    /// Returns the namespace, and a spec with only the selecting fields for each revision.
    pub(super) fn parse(&self) -> (String, Vec<Value>) {
        serde_json::from_str(&self.text).expect("the text was serialised from such a pair")
    }
}
