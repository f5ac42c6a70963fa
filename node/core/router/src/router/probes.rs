//! Asks all other nodes about themselves at once. No Raft group is involved.

use std::time::Duration;

use futures::future::join_all;
use tristream_base::members::Member;
use tristream_boxed::boxed;
use tristream_proto::wire;

use crate::Router;

const PROBE_TIME: Duration = Duration::from_secs(1);
/// Longer, because the node may first wait for the entry that it is asked about.
const POSTURE_TIME: Duration = Duration::from_secs(2);

impl Router {
    /// Each other node, and its response if it responds as a node of this cluster.
    #[boxed]
    pub async fn probe_others(&self) -> Vec<(Member, Option<wire::ProbeResponse>)> {
        let members = &*self.members();
        let own_az = members.get(members.me).map(|me| me.az.clone()).unwrap_or_default();
        let ask = members.others().map(|member| {
            let answer = self.inner.forward.probe(member.node, own_az.clone(), PROBE_TIME);
            async move {
                let answer = answer.await.ok();
                (
                    member.clone(),
                    answer.filter(|it| it.cluster == members.cluster && it.az == member.az),
                )
            }
        });
        join_all(ask).await
    }

    /// The posture of each other node, whether it responds or not.
    #[boxed]
    pub async fn postures(&self, request: wire::GetPostureRequest) -> Vec<wire::Posture> {
        let members = self.members();
        let ask = members.others().cloned().map(|member| async move {
            let response = self.inner.forward.posture(member.node, request, POSTURE_TIME).await;
            let az = member.name;
            let peer = member.peer;
            let kinesis = member.kinesis;
            wire::Posture { az, peer, kinesis, ..response.unwrap_or_default() }
        });
        join_all(ask).await
    }
}
