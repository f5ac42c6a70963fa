//! Where a reader begins, as a person types it.

use std::str::FromStr;
use std::time::Duration;

use tristream_client::{Client, Error, Start};
use tristream_proto::domain::SequenceNumber;

use crate::when::Moment;

/// The value of `--from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartArg {
    /// A position that is the same whenever it is read.
    Fixed(Start),
    /// This long before the cluster's time.
    Ago(Duration),
}

impl StartArg {
    /// The position in the cluster of `client`. Only an age needs a call.
    pub async fn resolve(self, client: &Client) -> Result<Start, Error> {
        match self {
            StartArg::Fixed(start) => Ok(start),
            StartArg::Ago(age) => Moment::Ago(age).resolve(client).await.map(Start::Timestamp),
        }
    }

    /// Whether it is a sequence number, which belongs to one shard.
    pub fn is_in_one_shard(self) -> bool {
        matches!(self, StartArg::Fixed(Start::At(_) | Start::After(_)))
    }
}

impl From<Moment> for StartArg {
    fn from(moment: Moment) -> StartArg {
        match moment {
            Moment::At(time) => StartArg::Fixed(Start::Timestamp(time)),
            Moment::Ago(age) => StartArg::Ago(age),
        }
    }
}

impl FromStr for StartArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse::<SequenceNumber>().map_err(|e| e.to_string());
        if let Some(at) = text.strip_prefix("at:") {
            return Ok(StartArg::Fixed(Start::At(number(at)?)));
        }
        if let Some(after) = text.strip_prefix("after:") {
            return Ok(StartArg::Fixed(Start::After(number(after)?)));
        }

        let expected = "expected latest, trim-horizon, at:NUMBER, after:NUMBER or a time";
        match text.to_ascii_lowercase().replace('_', "-").as_str() {
            "trim-horizon" => Ok(StartArg::Fixed(Start::TrimHorizon)),
            "latest" => Ok(StartArg::Fixed(Start::Latest)),
            _ => Moment::parse(text).map(StartArg::from).ok_or_else(|| expected.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use tristream_proto::domain::{ShardId, Timestamp};

    use super::*;

    #[test]
    fn places_to_begin_are_read() {
        let number = SequenceNumber::start_of(ShardId::from(0), 1_790_000_000);
        for (from, start) in [
            ("latest".to_owned(), Start::Latest),
            ("TRIM_HORIZON".to_owned(), Start::TrimHorizon),
            ("1795255200".to_owned(), Start::Timestamp(Timestamp(1_795_255_200_000))),
            (format!("at:{number}"), Start::At(number)),
            (format!("after:{number}"), Start::After(number)),
        ] {
            assert_eq!(from.parse(), Ok(StartArg::Fixed(start)), "{from}");
        }
        assert_eq!("5m".parse(), Ok(StartArg::Ago(Duration::from_secs(300))));
        assert!("yesterday".parse::<StartArg>().is_err());
        assert!("at:7".parse::<StartArg>().is_err());
    }
}
