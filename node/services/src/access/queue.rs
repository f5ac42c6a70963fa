//! The ARNs of queues.
//!
//! Invariant: all spellings that name a queue print as one ARN, so that no spelling escapes a
//! policy.

use std::fmt;

use tristream_aws::partition;
use tristream_proto::domain::is_account;
use tristream_state::metadata::{Queue, View};

use super::Guard;

/// The ARN of a queue, which need not exist.
#[derive(Clone, Copy, Debug)]
pub struct QueueArn<'a> {
    /// Its owner.
    pub account: &'a str,
    /// Its region, which determines the partition.
    pub region: &'a str,
    id: &'a str,
}

impl<'a> QueueArn<'a> {
    /// Reads `arn:PARTITION:kinesis:REGION:ACCOUNT:queue/ID`.
    pub fn parse(text: &'a str) -> Option<QueueArn<'a>> {
        let rest = text.strip_prefix("arn:")?.split_once(':')?.1.strip_prefix("kinesis:")?;
        let (region, rest) = rest.split_once(':')?;
        let (account, rest) = rest.split_once(':')?;
        let id = rest.strip_prefix("queue/")?;
        is_account(account).then_some(QueueArn { account, region, id })
    }

    /// The numeric ID, if the ARN has a well-formed one.
    pub fn id(&self) -> Option<u64> {
        let is_exact = self.id.len() == 16
            && self.id.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        if is_exact { u64::from_str_radix(self.id, 16).ok() } else { None }
    }

    /// Whether it stands for a queue that is about to be created.
    pub(super) fn is_new(self) -> bool {
        self.id == "*"
    }
}

impl fmt::Display for QueueArn<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let QueueArn { account, region, id } = self;
        write!(f, "arn:{}:kinesis:{region}:{account}:queue/{id}", partition::of(region))
    }
}

impl Guard {
    /// The ARN of a queue.
    pub fn queue_arn(&self, view: &View, queue: &Queue) -> String {
        let (account, region) = self.queue_scope(view, queue);
        QueueArn { account, region, id: &format!("{:016x}", queue.id) }.to_string()
    }

    /// The queue that has this ARN.
    pub(super) fn queue<'a>(&self, view: &'a View, arn: &str) -> Option<&'a Queue> {
        let arn = QueueArn::parse(arn)?;
        let queue = &**view.queues.get(&arn.id()?)?;
        (self.queue_scope(view, queue) == (arn.account, arn.region)).then_some(queue)
    }

    /// The account and the region of a queue.
    pub(super) fn queue_scope<'a>(
        &'a self,
        view: &'a View,
        queue: &'a Queue,
    ) -> (&'a str, &'a str) {
        queue.scope.as_ref().map_or(self.home(view), |(account, region)| (account, region))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_edit_of_an_arn_names_another_queue_or_prints_as_the_original() {
        const ARN: &str = "arn:aws:kinesis:us-east-1:000000000000:queue/0123456789abcdef";
        let named = (Some(0x0123_4567_89ab_cdef), "000000000000", "us-east-1");
        assert_eq!(QueueArn::parse(ARN).unwrap().id(), named.0);
        let insertions = ('\0'..='\u{ff}').map(String::from).chain([String::new()]);
        for new in insertions {
            for (from, to) in (0..ARN.len()).flat_map(|at| [(at, at), (at, at + 1)]) {
                let text = [&ARN[..from], &new, &ARN[to..]].concat();
                let Some(arn) = QueueArn::parse(&text) else { continue };
                assert_eq!(
                    (arn.id(), arn.account, arn.region) == named,
                    arn.to_string() == ARN,
                    "{text}"
                );
            }
        }
    }
}
