//! A store that fails while the fault `archive_outage` is active.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tristream_base::faults::Faults;

use crate::{Error, Result, Settings, Store};

struct Faulty(Arc<dyn Store>, Faults);

impl Settings {
    /// Subjects the store to the node's faults, if it allows any.
    pub fn with_faults(self, faults: Option<&Faults>) -> Settings {
        let Some(faults) = faults else { return self };
        faults.allow_archive_outages();
        Settings { store: Arc::new(Faulty(self.store, faults.clone())), ..self }
    }
}

impl Faulty {
    fn reach(&self, key: &str) -> Result<&dyn Store> {
        if self.1.hits_archive() {
            Err(Error::Unavailable(format!("{key}: an outage was injected")))
        } else {
            Ok(&*self.0)
        }
    }
}

#[async_trait::async_trait]
impl Store for Faulty {
    async fn create(&self, key: &str, body: Bytes) -> Result<bool> {
        self.reach(key)?.create(key, body).await
    }

    async fn read(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        self.reach(key)?.read(key, range).await
    }

    async fn list(&self, dir: &str) -> Result<Vec<String>> {
        self.reach(dir)?.list(dir).await
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.reach(key)?.delete(key).await
    }

    fn with_stall_time(&self, time: Duration) -> Option<Arc<dyn Store>> {
        Some(Arc::new(Faulty(self.0.with_stall_time(time)?, self.1.clone())))
    }
}
