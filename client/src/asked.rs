//! Collects the error of each node during one call, so that the call's error can name all of them.
//!
//! Must not know whether a call is retried.

use crate::error::Error;

/// The latest error of each node that a call has tried.
#[derive(Clone, Debug, Default)]
pub(crate) struct Asked {
    words: Vec<(String, Error)>,
}

impl Asked {
    /// Records the error that `node` returned, or the failure to reach it.
    pub(crate) fn note(&mut self, node: String, error: &Error) {
        self.words.retain(|(other, _)| *other != node);
        self.words.push((node, error.clone()));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Builds the error of a call whose last attempt failed with `last`. If the cluster was
    /// unavailable or the outcome is unknown, the text lists each node's error. An error about the
    /// request itself is returned unchanged.
    pub(crate) fn conclude(&self, last: Error) -> Error {
        let text = self.text();
        // Prefer `StorageFull`, because only the leader reports it. The other nodes merely name the
        // leader.
        let full = self.words.iter().find(|(_, error)| matches!(error, Error::StorageFull(_)));
        let is_unavailable = matches!(
            last,
            Error::Unavailable(_) | Error::Unreachable { .. } | Error::NotLeader { .. }
        );
        if is_unavailable && let Some((_, full)) = full {
            return full.clone();
        }
        match last {
            Error::Unavailable(_) | Error::Unreachable { .. } if !self.is_any_reached() => {
                Error::Unreachable { why: text, is_untrusted: self.is_any_untrusted() }
            }
            _ if is_unavailable => Error::Unavailable(text),
            Error::Unknown(_) => Error::Unknown(text),
            about_the_request => about_the_request,
        }
    }

    fn is_any_untrusted(&self) -> bool {
        let mut errors = self.words.iter().map(|(_, error)| error);
        errors.any(|error| matches!(error, Error::Unreachable { is_untrusted: true, .. }))
    }

    fn is_any_reached(&self) -> bool {
        self.words.iter().any(|(_, error)| !error.is_unreachable())
    }

    /// Formats the errors as `A: error; B and C: shared error`. Nodes that responded come first.
    fn text(&self) -> String {
        let mut said: Vec<(String, Vec<&str>)> = vec![];
        let (reached, silent): (Vec<_>, Vec<_>) =
            self.words.iter().partition(|(_, error)| !error.is_unreachable());
        for (node, error) in reached.into_iter().chain(silent) {
            let what = error.what();
            match said.iter_mut().find(|(known, _)| *known == what) {
                Some((_, nodes)) => nodes.push(node),
                None => said.push((what, vec![node])),
            }
        }
        let parts = said.iter().map(|(what, nodes)| format!("{}: {what}", nodes.join(" and ")));
        parts.collect::<Vec<_>>().join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused() -> Error {
        Error::unreachable("no connection (connection refused)")
    }

    #[test]
    fn an_error_names_every_node_and_the_one_that_answers_first() {
        let mut asked = Asked::default();
        asked.note("az-b".to_owned(), &refused());
        asked.note("az-a".to_owned(), &Error::Unavailable("starting".to_owned()));
        asked.note("az-a".to_owned(), &Error::Unavailable("no majority".to_owned()));
        asked.note("az-c".to_owned(), &refused());
        let text = "az-a: no majority; az-b and az-c: no connection (connection refused)";
        let error = asked.conclude(refused());
        assert_eq!(error, Error::Unavailable(text.to_owned()), "one was reached");
        let error = asked.conclude(Error::Unknown("cut off".to_owned()));
        assert_eq!(error, Error::Unknown(text.to_owned()));
        let about_the_request = Error::StreamNotFound("orders".to_owned());
        assert_eq!(asked.conclude(about_the_request.clone()), about_the_request);
    }

    #[test]
    fn a_cluster_is_unreachable_only_if_all_its_nodes_are() {
        let mut asked = Asked::default();
        asked.note("a:1".to_owned(), &refused());
        asked.note("b:1".to_owned(), &refused());
        let error = asked.conclude(refused());
        let text = "a:1 and b:1: no connection (connection refused)";
        assert_eq!(error, Error::unreachable(text));
        assert!(error.is_unreachable());
        assert!(!Error::Unavailable(text.to_owned()).is_unreachable());
    }
}
