//! Passes a read to another replica when this node's disk fails or hangs.
//!
//! Invariant: only the node that a client has asked does this, so no read is forwarded twice. Must
//! not know what is read.

use std::pin::pin;

use crate::{Error, Reads};

impl Reads {
    /// Waits until this node's disk hangs while a read `needs_disk`. It uses no timer.
    pub(super) async fn disk_hangs(&self, needs_disk: impl Fn() -> bool) {
        self.inner.log.reads_hang(needs_disk).await;
    }
}

/// The result of the read `here`, or of the read `there` if the disk fails or `hangs`. If no other
/// replica responds, the read here decides after all.
pub(super) async fn here_or_there<T, There: Future<Output = Result<T, Error>>>(
    hangs: impl Future<Output = ()>,
    here: impl Future<Output = Result<T, Error>>,
    there: impl FnOnce() -> There,
) -> Result<T, Error> {
    let mut here = pin!(here);
    // A disk that is known to hang gets no further read, because each one would occupy a thread.
    let failure = tokio::select! {
        biased;
        () = hangs => None,
        result = &mut here => match result {
            Err(error @ Error::Damaged(_)) => Some(error),
            result => return result,
        },
    };

    match Box::pin(there()).await {
        Err(Error::Unavailable(_)) => {}
        forwarded => return forwarded,
    }
    match failure {
        Some(error) => Err(error),
        None => here.await,
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use std::future::ready;

    use super::*;

    type Read = Result<&'static str, Error>;

    #[tokio::test]
    async fn only_a_read_that_fails_or_hangs_is_forwarded() {
        let there = || ready(Ok("there"));
        let damaged: Read = Err(Error::Damaged("EIO".to_owned()));
        let busy: Read = Err(Error::Throttled("no memory".to_owned()));

        assert_eq!(here_or_there(pending(), ready(Ok("here")), there).await, Ok("here"));
        assert_eq!(here_or_there(pending(), ready(busy.clone()), there).await, busy);
        assert_eq!(here_or_there(pending(), ready(damaged), there).await, Ok("there"));
        assert_eq!(here_or_there(ready(()), pending(), there).await, Ok("there"));
    }

    #[tokio::test]
    async fn without_another_replica_the_read_here_decides() {
        let nobody = || ready(Err(Error::Unavailable("no replica responds".to_owned())));
        let damaged: Read = Err(Error::Damaged("EIO".to_owned()));

        assert_eq!(here_or_there(ready(()), ready(Ok("here")), nobody).await, Ok("here"));
        assert_eq!(here_or_there(pending(), ready(damaged.clone()), nobody).await, damaged);
    }
}
