//! The call that asks for the receipt of a stored record. Any node responds.

use tristream_proto::domain::{SequenceNumber, StreamName};
use tristream_proto::wire;

use super::{Client, answer};
use crate::error::{Error, accepted};
use crate::retry::Policy;

impl Client {
    /// The term and index of a record and, if it is among the newest of its shard, which zones had
    /// it on disk when it was acknowledged. `None`: the stream has no record of this number.
    pub async fn record_receipt(
        &self,
        stream: &StreamName,
        number: SequenceNumber,
    ) -> Result<Option<wire::RecordReceipt>, Error> {
        let stream = stream.to_string();
        let sequence_number = number.to_string();
        let request = wire::GetReceiptRequest { stream, sequence_number };
        self.ask(Policy::Always, |mut node| {
            let request = request.clone();
            async move {
                let answer = answer(node.get_receipt(request).await)?;
                accepted(answer.refusal).map(|()| answer.receipt)
            }
        })
        .await
    }
}
