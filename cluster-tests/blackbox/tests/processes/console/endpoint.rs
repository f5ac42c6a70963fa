//! A page that a student has opened at the endpoint for all nodes, so that any node may get any of
//! its requests.

use anyhow::{Context, ensure};
use tristream_blackbox::clients::raw_http;
use tristream_blackbox::clusters::ports;
use tristream_blackbox::clusters::processes::Cluster;

use super::logs::run;
use super::{Browser, LIMIT, start};

pub(super) struct Session {
    pub(super) cluster: Cluster,
    pub(super) page: Browser,
    url: String,
}

impl Session {
    /// Starts a cluster with faults, and opens `place`, which is the address after its `#`.
    pub(super) async fn start(flags: &[&str], place: &str) -> anyhow::Result<Session> {
        let port = ports::free(1, None)?.to_string();
        let flags = [&["--enable-faults", "--no-worker", "--endpoint-port", &port], flags].concat();
        let (cluster, page) = tokio::try_join!(start(&flags), Browser::start())?;

        let mut session = Session { cluster, page, url: format!("http://127.0.0.1:{port}") };
        session.open(place).await?;
        Ok(session)
    }

    /// Loads the page anew.
    pub(super) async fn open(&mut self, place: &str) -> anyhow::Result<()> {
        load(&mut self.page, &self.url, place).await
    }

    /// Opens the page in another browser, which shares no storage with the first.
    pub(super) async fn second_browser(&self, place: &str) -> anyhow::Result<Browser> {
        let mut page = Browser::start().await?;
        load(&mut page, &self.url, place).await?;
        Ok(page)
    }

    pub(super) async fn run(&self, line: &str) -> anyhow::Result<String> {
        run(&self.cluster, line).await
    }

    pub(super) async fn visit(&mut self, view: &str) -> anyhow::Result<()> {
        let link = format!("nav [href^='#{view}']");
        self.page.click(&link).await?;
        self.page.wait(&link, "it.ariaCurrent == 'page'").await
    }

    /// Presses the button of a form, whose order must succeed.
    pub(super) async fn submit(&mut self, form: &str) -> anyhow::Result<()> {
        self.page.click(&format!("{form} > button")).await?;
        self.succeeds(form).await
    }

    /// The same for a button that asks first.
    pub(super) async fn confirm(&mut self, button: &str) -> anyhow::Result<()> {
        self.page.confirm(button).await?;
        self.succeeds("#confirm").await
    }

    /// Waits for the end of a form's order, which must leave no error.
    pub(super) async fn succeeds(&mut self, form: &str) -> anyhow::Result<()> {
        self.page.wait("body", &format!("!it.querySelector('{form}').ariaBusy")).await?;
        let error = self.page.text(&format!("{form} output")).await?;
        ensure!(error.is_empty(), "{form}: {error}");
        Ok(())
    }
}

/// Loads the console of the node or endpoint at `url`.
pub(super) async fn load(page: &mut Browser, url: &str, place: &str) -> anyhow::Result<()> {
    page.open("about:blank").await?;
    page.open(&format!("{url}/console/#{place}")).await?;
    page.sees("#served", "az-").await
}

/// The kinds of a node's active faults.
pub(super) async fn faults_of(cluster: &Cluster, zone: &str) -> anyhow::Result<Vec<String>> {
    let listing =
        raw_http::get(&cluster.kinesis(zone)?, "/admin/v1/faults", LIMIT).await?.json()?;
    let faults = listing["faults"].as_array().with_context(|| listing.to_string())?;
    Ok(faults.iter().filter_map(|fault| fault["fault"].as_str()).map(str::to_owned).collect())
}
