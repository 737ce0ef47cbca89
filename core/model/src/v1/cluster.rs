//! `/v1/cluster`: the channel between an edge and the `driftless cluster` process of its site.

use serde::{Deserialize, Serialize};

/// The response of `GET /v1/cluster`. `Goal` is the desired cluster state, which is null until the site has one.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, bound(deserialize = "Goal: Deserialize<'de> + Default"))]
pub struct DesiredClusterResponse<Goal = serde_json::Value> {
    /// The version of the desired cluster state, which the client sends as `have` in its next request.
    pub etag: Option<String>,
    /// The desired cluster state; `None` if the client already has it.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "crate::tolerant::present")]
    pub goal: Option<Goal>,
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{decode, encode};

    #[test]
    fn null_goal_differs_from_an_omitted_one() {
        let null = (json!({"etag": "none", "goal": null}), Some(Value::Null));
        for (json, goal) in [null, (json!({"etag": "none"}), None)] {
            let response: DesiredClusterResponse = decode(&json);
            assert_eq!((encode(&response), response.goal), (json, goal));
        }
    }
}
