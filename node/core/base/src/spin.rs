//! Finds a task that spins: one that runs again and again while simulated time stands still.
//!
//! Invariant: only a thread that has called `watch` counts anything, and without the feature
//! `planted` nothing of it is compiled. Must not know what a task does.

#[cfg(feature = "planted")]
pub use counting::{SPINS, watch};

/// The future of a task, which panics in a simulation if it spins. The message names it by `kind`
/// and by the place of this call.
#[track_caller]
#[inline]
pub fn guarded<F: Future>(kind: impl std::fmt::Debug, work: F) -> impl Future<Output = F::Output> {
    cfg_select! {
        feature = "planted" => counting::counted(kind, std::panic::Location::caller(), work),
        _ => {
            drop(kind);
            work
        }
    }
}

#[cfg(feature = "planted")]
mod counting {
    use std::cell::{Cell, RefCell};
    use std::fmt::Debug;
    use std::future::poll_fn;
    use std::panic::Location;

    use tokio::time::Instant;

    /// The words by which the panic of a spinning task is recognized.
    pub const SPINS: &str = "a task spins";

    /// A task that runs this often in one instant spins. That takes a few real seconds.
    const RUNS_MAX: u32 = 100_000;
    /// A task that runs this often takes part in the spin, and may be the one that drives it.
    const RUNS_BUSY: u32 = RUNS_MAX / 10;

    thread_local! {
        static IS_WATCHED: Cell<bool> = const { Cell::new(false) };
        /// The names of the tasks that were busy, each with its instant.
        static BUSY: RefCell<Vec<(Instant, String)>> = const { RefCell::new(Vec::new()) };
    }

    /// From now on, the tasks on this thread panic if they spin.
    pub fn watch() {
        IS_WATCHED.set(true);
    }

    pub(super) fn counted<F: Future>(
        kind: impl Debug,
        place: &'static Location<'static>,
        work: F,
    ) -> impl Future<Output = F::Output> {
        let mut work = Box::pin(work);
        let mut runs = Runs::default();
        poll_fn(move |context| {
            if IS_WATCHED.get() {
                runs.count(|| format!("{kind:?} from {}:{}", place.file(), place.line()));
            }
            work.as_mut().poll(context)
        })
    }

    /// How often a task has run in the latest instant.
    #[derive(Default)]
    struct Runs {
        instant: Option<Instant>,
        count: u32,
    }

    impl Runs {
        fn count(&mut self, name: impl Fn() -> String) {
            let now = Instant::now();
            if self.instant != Some(now) {
                *self = Runs { instant: Some(now), count: 0 };
            }
            self.count += 1;

            if self.count == RUNS_BUSY {
                BUSY.with_borrow_mut(|busy| busy.push((now, name())));
            }
            assert!(
                self.count < RUNS_MAX,
                "{SPINS}: {} ran {RUNS_MAX} times while time stood still. The busy tasks are: {}",
                name(),
                take_busy(now).join("; ")
            );
        }
    }

    fn take_busy(now: Instant) -> Vec<String> {
        let busy = BUSY.take().into_iter();
        busy.filter(|(instant, _)| *instant == now).map(|(_, name)| name).collect()
    }
}
