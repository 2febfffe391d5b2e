//! Exchanges reports with the other nodes, as JSON.

use std::collections::BTreeMap;

use quorate_node::{Command, Reply};
use quorate_record::NodeId;
use quorate_runtime::{Handle, Principal};
use serde::{Serialize, de::DeserializeOwned};

pub trait Report: Serialize + DeserializeOwned {
    /// The number of this type in the peer protocol.
    const KIND: u8;

    /// Makes this the report that peers get. It sends no message.
    fn publish(&self, handle: &Handle) {
        let report = serde_json::to_vec(self).expect("its keys are strings").into();
        drop(
            handle.execute(&Principal::operator(), Command::SetReport { kind: Self::KIND, report }),
        );
    }

    /// The reports of the nodes that respond, including this one.
    #[expect(async_fn_in_trait, reason = "it is called only for concrete types")]
    async fn collect(handle: &Handle) -> BTreeMap<NodeId, Self> {
        let reply =
            handle.execute(&Principal::operator(), Command::CollectReports { kind: Self::KIND });
        let Ok(Reply::Reports(reports)) = reply.await else { return BTreeMap::new() };
        reports
            .iter()
            .filter_map(|(node, json)| Some((*node, serde_json::from_slice(json).ok()?)))
            .collect()
    }
}
