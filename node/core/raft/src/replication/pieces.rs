//! Splits a message with a checkpoint into pieces and joins them again, so that no limit on gRPC
//! messages applies to the state of a group.
//!
//! Invariant: a joined message has exactly the length that its first piece announced. Must not know
//! what is in a state.

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt};
use tonic::Status;
use tristream_log::PAYLOAD_BYTES_MAX;
use tristream_proto::wire::{GroupCheckpoint, GroupSnapshot};

/// The size of a piece. Entries of other groups share the connection, and wait for one piece at
/// most.
pub(crate) const PIECE_BYTES: usize = 1 << 20;

/// A message with a state.
pub(crate) trait Carrier: Default + Send + 'static {
    /// The state, or a piece of it, and the announced length of the whole.
    fn state(&mut self) -> (&mut Bytes, &mut u64);
}

impl Carrier for GroupSnapshot {
    fn state(&mut self) -> (&mut Bytes, &mut u64) {
        (&mut self.state, &mut self.state_bytes)
    }
}

impl Carrier for GroupCheckpoint {
    fn state(&mut self) -> (&mut Bytes, &mut u64) {
        (&mut self.state, &mut self.state_bytes)
    }
}

/// The pieces of a message. They share its memory.
pub(crate) fn split<M: Carrier>(mut first: M) -> impl Stream<Item = M> + Send + 'static {
    let (state, announced) = first.state();
    *announced = state.len() as u64;
    let mut rest = state.split_off(state.len().min(PIECE_BYTES));
    let others = std::iter::from_fn(move || {
        let mut piece = M::default();
        *piece.state().0 = rest.split_to(rest.len().min(PIECE_BYTES));
        (!piece.state().0.is_empty()).then_some(piece)
    });
    futures::stream::iter(std::iter::once(first).chain(others))
}

/// The message that these pieces were split from.
///
/// # Errors
/// The stream broke, or does not have the announced length.
pub(crate) async fn join<M: Carrier>(
    mut pieces: impl Stream<Item = Result<M, Status>> + Unpin,
) -> Result<M, Status> {
    let unfinished = || Status::aborted("the checkpoint ended before its last piece");
    let mut first = pieces.next().await.ok_or_else(unfinished)??;
    let (state, announced) = first.state();
    let length = usize::try_from(*announced).ok().filter(|length| *length <= PAYLOAD_BYTES_MAX);
    let length = length
        .ok_or_else(|| Status::invalid_argument("the checkpoint is too large for the log"))?;
    let mut whole = BytesMut::with_capacity(length);
    whole.extend_from_slice(state);
    while whole.len() < length {
        let mut piece = pieces.next().await.ok_or_else(unfinished)??;
        whole.extend_from_slice(piece.state().0);
    }
    if whole.len() > length {
        return Err(Status::invalid_argument("the checkpoint is longer than was announced"));
    }
    *state = whole.freeze();
    *announced = 0;
    Ok(first)
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use tonic::Code;

    use super::*;

    fn snapshot(bytes: usize) -> GroupSnapshot {
        let state = (0..=250).cycle().take(bytes).collect::<Vec<u8>>().into();
        GroupSnapshot { group: 7, state, ..Default::default() }
    }

    fn pieces(bytes: usize) -> Vec<GroupSnapshot> {
        block_on(split(snapshot(bytes)).collect())
    }

    fn joined(pieces: Vec<GroupSnapshot>) -> Result<GroupSnapshot, Code> {
        block_on(join(futures::stream::iter(pieces).map(Ok))).map_err(|status| status.code())
    }

    #[test]
    fn a_message_survives_at_every_border_of_a_piece() {
        for bytes in [0, 1, PIECE_BYTES - 1, PIECE_BYTES, PIECE_BYTES + 1, 2 * PIECE_BYTES] {
            let pieces = pieces(bytes);
            assert_eq!(pieces.len(), bytes.div_ceil(PIECE_BYTES).max(1));
            assert!(joined(pieces) == Ok(snapshot(bytes)), "{bytes} bytes");
        }
    }

    #[test]
    fn a_state_of_another_length_than_announced_is_refused() {
        let whole = pieces(PIECE_BYTES + 9);
        let announcing = |state_bytes| {
            let first = GroupSnapshot { state_bytes, ..whole[0].clone() };
            joined(vec![first, whole[1].clone()]).err()
        };
        assert_eq!(joined(vec![]).err(), Some(Code::Aborted));
        assert_eq!(joined(whole[..1].to_vec()).err(), Some(Code::Aborted));
        assert_eq!(announcing(PIECE_BYTES as u64 + 8), Some(Code::InvalidArgument));
        assert_eq!(announcing(u64::MAX), Some(Code::InvalidArgument));
    }
}
