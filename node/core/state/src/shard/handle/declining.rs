//! A replica that declines records because its disk is nearly full.

use super::Handle;

impl Handle {
    /// Lets this replica purge up to `index`, because another replica has applied a trim up to
    /// there.
    pub fn trimmed_elsewhere(&self, index: u64) {
        self.inner.group.trimmed_elsewhere(index);
    }

    /// Whether readers should ask another replica, because this one has had no disk space for the
    /// newest records.
    pub fn is_left_behind(&self) -> bool {
        self.inner.group.is_left_behind()
    }

    /// Resolves soon after [`Handle::is_left_behind`] has become true.
    pub async fn left_behind(&self) {
        self.inner.group.left_behind().await;
    }
}
