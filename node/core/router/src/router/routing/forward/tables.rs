//! Forwards a call to the lease tables.

use std::time::Duration;

use bytes::Bytes;
use tristream_proto::domain::{FirstAttempt, NodeId};
use tristream_proto::wire;
use tristream_state::table_group::Attempt;
use tristream_tables::{Call, Response};

use super::{AttemptError, Forward, bounded, leader_deadline_ms, once, refused};

impl Forward {
    pub(crate) async fn call_tables(
        &self,
        node: NodeId,
        call: &Call,
        attempt: Attempt,
        left: Duration,
    ) -> Result<Response, AttemptError> {
        let Call { account, region, operation, body, is_internal } = call.clone();
        let id = Bytes::copy_from_slice(&attempt.call.0);
        let deadline_ms = leader_deadline_ms(left);
        let request = wire::CallTablesRequest {
            account,
            region,
            operation,
            body,
            is_internal,
            id,
            deadline_ms,
            first_attempt: FirstAttempt::encode(attempt.first_attempt),
        };
        let mut client = self.peer(node)?;
        let sent = Box::pin(client.call_tables(bounded(request, left)));
        let wire::CallTablesResponse { status, body, refusal } =
            once(self.zone(node), sent, left).await?;
        refused(refusal)?;
        Ok(Response { status: status as u16, body })
    }
}
