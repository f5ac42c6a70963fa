//! Lets the console of a node pause, kill and wipe the nodes of its `tristream up`, through the
//! code of `tristream fault`.

use std::path::Path;
use std::time::Duration;

use futures::future::BoxFuture;
use tristream_proto::processes::{Halt, Halted, Processes};

use super::halt_end;
use crate::Siblings;

impl Processes for Siblings {
    fn folder(&self) -> &Path {
        Siblings::folder(self)
    }

    fn halted(&self, zone: &str) -> Option<Halted> {
        let is_paused = Siblings::halted(self, zone)? == crate::Halt::Pause;
        let how = if is_paused { Halt::Pause } else { Halt::Kill };
        Some(Halted { how, heals_in: halt_end::time_left(Siblings::folder(self), zone) })
    }

    fn halt<'a>(
        &'a self,
        order: &'a str,
        zone: &'a str,
        how: Halt,
        last: Option<Duration>,
    ) -> BoxFuture<'a, anyhow::Result<()>> {
        let how = match how {
            Halt::Pause => crate::Halt::Pause,
            Halt::Kill => crate::Halt::Kill,
        };
        Box::pin(Siblings::halt(self, order, zone, how, last))
    }

    fn wipe<'a>(
        &'a self,
        order: &'a str,
        zone: &'a str,
        endpoint: &'a str,
    ) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(Siblings::wipe(self, order, zone, endpoint))
    }

    fn heal<'a>(&'a self, order: &'a str, zone: &'a str) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(Siblings::heal(self, order, zone))
    }
}
