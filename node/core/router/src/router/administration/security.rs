//! Changes what the metadata holds about security, and asks the other nodes for their security
//! state.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;
use tristream_boxed::boxed;
use tristream_proto::wire;
use tristream_state::metadata::{Command, Outcome};

use crate::router::{Error, Router};

/// How long a node may take to apply the entry that it is asked about, and to respond.
const APPLY_TIME: Duration = Duration::from_secs(1);
const RESPONSE_TIME: Duration = Duration::from_secs(2);

impl Router {
    /// Commits a command that concerns no stream, and waits until this node's view has it. Returns
    /// its index.
    #[boxed]
    pub async fn commit(&self, command: &Command, deadline: Duration) -> Result<u64, Error> {
        let until = Instant::now() + deadline;
        match self.proposed(command, until).await? {
            (index, Outcome::Done) => {
                self.applied(index, until).await;
                Ok(index)
            }
            (_, Outcome::Invalid { reason }) => Err(Error::Invalid(reason)),
            (_, refused) => Err(Error::Invalid(format!("refused: {refused:?}"))),
        }
    }

    /// The last entry of the metadata that this node has applied, after a short wait for `index`.
    #[boxed]
    pub async fn applied_soon(&self, index: u64) -> u64 {
        self.applied(index, Instant::now() + APPLY_TIME).await;
        self.view().applied
    }

    /// The posture of each other node, whether it responds or not.
    #[boxed]
    pub async fn postures(&self, request: wire::GetPostureRequest) -> Vec<wire::Posture> {
        let members = self.members();
        let ask = members.others().cloned().map(|member| async move {
            let response = self.inner.forward.posture(member.node, request, RESPONSE_TIME).await;
            let az = member.name;
            let peer = member.peer;
            let kinesis = member.kinesis;
            wire::Posture { az, peer, kinesis, ..response.unwrap_or_default() }
        });
        join_all(ask).await
    }
}
