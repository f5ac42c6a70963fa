//! The port of `up` that stands for all nodes: which one it is, and the key by which the nodes
//! recognize its connections.
//!
//! Invariants: `up` starts without this port if it is taken, unless the command asks for it. A
//! cluster on other ports than the default ones takes no port that it was not given, because that
//! could be the port of another cluster.

use std::path::Path;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use tristream_base::entropy::{Entropy, OsEntropy};
use tristream_base::net::{Listener, Net, TcpNet};
use tristream_base::tasks::Tasks;
use tristream_cli::{durable, screen};

use super::balancer;
use super::layout::{self, Layout, Place};
use crate::cli::{listen, node};

const PORT_DEFAULT: u16 = 4560;
const FILE: &str = "endpoint.toml";

/// The content of [`FILE`].
#[derive(Serialize, Deserialize)]
struct Saved {
    port: u16,
}

pub(super) struct Endpoint {
    /// Where this machine reaches it.
    pub(super) address: String,
    key: String,
    /// Until it serves. Earlier clients wait in the backlog.
    listener: Option<Box<dyn Listener>>,
    tasks: Tasks,
}

impl Endpoint {
    /// Binds the `wanted` port, or else the saved or default one. Port 0 means no endpoint.
    pub(super) async fn open(
        layout: &Layout,
        wanted: Option<u16>,
    ) -> anyhow::Result<Option<Endpoint>> {
        let path = layout.dir.join(FILE);
        if let Some(port) = wanted {
            let endpoint =
                Endpoint::bind(layout, port).await.context("choose another --endpoint-port")?;
            save(&path, &toml::to_string(&Saved { port })?)?;
            return Ok(endpoint);
        }
        let saved = durable::read(&path)?.map(|text| toml::from_str::<Saved>(&text)).transpose();
        let first = &layout.places[0];
        let port = match saved.with_context(|| format!("bad settings in {}", path.display()))? {
            Some(saved) => saved.port,
            None if listen::port(&first.kinesis) == Some(layout::PORT_DEFAULT + first.number) => {
                PORT_DEFAULT
            }
            None => 0,
        };
        Ok(Endpoint::bind(layout, port).await.unwrap_or_else(|error| {
            screen::say(format!(
                "tristream: the endpoint for all nodes is skipped (see --endpoint-port): {error:#}"
            ));
            None
        }))
    }

    async fn bind(layout: &Layout, port: u16) -> anyhow::Result<Option<Endpoint>> {
        if port == 0 {
            return Ok(None);
        }
        for place in &layout.places {
            let tls = node::load(&place.config)?.tls_listen;
            let mut own = [place.listens_at(), &place.peer].into_iter().chain(&tls);
            let is_free = own.all(|address| listen::port(address) != Some(port));
            ensure!(is_free, "port {port} belongs to {}", place.name);
        }
        let address = format!("{}:{port}", listen::host(layout.places[0].listens_at()));
        let listener = TcpNet.bind(&address).await;
        let saved_key = |place: &Place| durable::read(&place.dir.join(node::KEY_FILE)).ok()?;
        Ok(Some(Endpoint {
            listener: Some(listener.with_context(|| format!("cannot listen on {address}"))?),
            address: listen::reachable_address(&address),
            key: layout.places.iter().find_map(saved_key).unwrap_or_else(|| OsEntropy.uuid()),
            tasks: Tasks::new(),
        }))
    }

    /// Gives the key to a node that is about to start.
    pub(super) fn introduce(&self, place: &Place) {
        if let Err(error) = save(&place.dir.join(node::KEY_FILE), &self.key) {
            screen::say(format!("tristream: the endpoint cannot use {}: {error:#}", place.name));
        }
    }

    /// Begins to relay connections to the Kinesis ports of `nodes`, which are ready.
    pub(super) fn serve(&mut self, nodes: Vec<String>) {
        if let Some(listener) = self.listener.take() {
            node::raise_descriptors();
            balancer::start(listener, nodes, self.key.clone(), &self.tasks);
        }
    }
}

/// Writes only a change, because the disk may be full.
fn save(path: &Path, text: &str) -> anyhow::Result<()> {
    match durable::read(path)? {
        Some(saved) if saved == text => Ok(()),
        _ => durable::write(path, text.as_bytes(), 0o600),
    }
}
