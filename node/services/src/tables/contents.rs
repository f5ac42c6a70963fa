//! Finds something that users have created in the cluster.
//!
//! Must not know why that matters.

use serde_json::json;
use tristream_boxed::boxed;
use tristream_router::Error;

use super::Tables;
use super::{internal_calls, job_table};

/// The tables of the cluster itself have this prefix.
const OWN_TABLES: &str = "tristream.";

impl Tables {
    /// Names one stream, user, policy, table or job, unless the cluster has none.
    #[boxed]
    pub async fn any_content(&self) -> Result<Option<String>, Error> {
        if let Some(found) = self.content_of_view() {
            return Ok(Some(found));
        }
        let found = self.content_of_tables().await?;
        // The view may have changed while the tables were read.
        Ok(found.or_else(|| self.content_of_view()))
    }

    fn content_of_view(&self) -> Option<String> {
        let view = self.router.view();
        let directory = &view.security.directory;
        let stream = view.streams.keys().next().map(|name| format!("the stream {name}"));
        let user = directory.users.keys().next().map(|name| format!("the user {name}"));
        let policy = directory.policies.keys().next().map(|name| format!("the policy {name}"));
        stream.or(user).or(policy)
    }

    async fn content_of_tables(&self) -> Result<Option<String>, Error> {
        if self.router.view().tables.is_none() {
            return Ok(None);
        }

        let list = internal_calls::call("", "", "ListAllTables", &json!({}));
        let all = internal_calls::run(self, list).await?.unwrap_or_default();
        let tables = all["Tables"].as_array().into_iter().flatten();
        let mut names = tables.filter_map(|table| table["TableName"].as_str());
        if let Some(name) = names.find(|name| !name.starts_with(OWN_TABLES)) {
            return Ok(Some(format!("the table {name}")));
        }

        let has_jobs = !job_table::list(self).await?.is_empty();
        Ok(has_jobs.then(|| "a delivery, a channel or a mapping".to_owned()))
    }
}
