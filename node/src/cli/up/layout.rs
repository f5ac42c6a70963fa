//! The folder of a `tristream up`: the settings, files and ports of its three nodes.
//!
//! Invariant: a settings file changes only where a flag asks for it, and only after all three new texts are known to be
//! valid. A start without flags uses the files as they are.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{IpAddr, TcpListener};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use tristream_cli::pid_file;

use super::settings;
use crate::cli::tuning::Tuning;
use crate::cli::{listen, node, tls_file};
use crate::config::NodeAddress;
use crate::disk::{Disk, RealDisk};

pub(super) const ZONES: [&str; 3] = ["az-a", "az-b", "az-c"];
const PORT_DEFAULT: u16 = 4567;
const PEER_PORT_DEFAULT: u16 = 5567;
const CONFIG_NAME: &str = "node.toml";

/// The default of `--endpoint`.
pub(super) const PEERS_DEFAULT: &str = "127.0.0.1:5567,127.0.0.1:5568,127.0.0.1:5569";

/// The folder of a cluster.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) dir: PathBuf,
    /// One per AZ.
    pub(super) places: Vec<Place>,
    /// The texts of the settings files that are missing or changed.
    unwritten: Vec<(Place, String)>,
    /// The flags that change an existing cluster.
    changed_by: BTreeSet<&'static str>,
}

/// The folder, files and addresses of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) az: String,
    pub(super) dir: PathBuf,
    pub(super) config: PathBuf,
    pub(super) log: PathBuf,
    pub(super) kinesis: String,
    /// The address to listen on, if the settings name one in addition to `kinesis`.
    pub(super) kinesis_listen: Option<String>,
    pub(super) peer: String,
}

impl Place {
    /// The address that the Kinesis port is bound to.
    fn listens_at(&self) -> &String {
        self.kinesis_listen.as_ref().unwrap_or(&self.kinesis)
    }

    /// Whether a process runs the node of this folder.
    pub(super) fn is_taken(&self) -> bool {
        RealDisk.lock(&self.dir).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}

impl Layout {
    /// Reads the settings in `dir`, or chooses those of a new folder, and applies the flags. Writes nothing.
    pub(super) fn find(
        dir: &Path,
        listen: Option<IpAddr>,
        port: Option<u16>,
        peer_port: Option<u16>,
        tuning: &Tuning,
    ) -> anyhow::Result<Layout> {
        let known = read_nodes(dir)?;
        let is_new = known.is_none();
        let nodes = addresses(known, listen, port, peer_port)?;
        let place = |node: &NodeAddress| Place {
            az: node.az.clone(),
            dir: dir.join(&node.az),
            config: dir.join(&node.az).join(CONFIG_NAME),
            log: dir.join(&node.az).join("node.log"),
            kinesis: node.kinesis.clone(),
            kinesis_listen: None,
            peer: node.peer.clone(),
        };
        let mut places: Vec<Place> = nodes.iter().map(place).collect();
        check_tls_ports(&places)?;
        let (mut unwritten, mut changed_by) = (Vec::new(), BTreeSet::new());
        for at in 0..places.len() {
            let place = &places[at];
            let (path, exists) = (place.config.display(), place.config.exists());
            let text = match exists {
                true => fs::read_to_string(&place.config)
                    .with_context(|| format!("cannot read {path}"))?,
                false if is_new => new_settings(&place.az, &nodes, tuning),
                false => new_settings(&place.az, &nodes, &read_tuning(&places)?),
            };
            let edited = settings::apply(&text, tuning, &nodes, listen)
                .with_context(|| format!("cannot apply the flags to {path}"))?;
            if !exists || !edited.flags.is_empty() {
                unwritten.push((place.clone(), edited.text));
            }
            changed_by.extend(edited.flags.into_iter().filter(|_| !is_new));
            places[at].kinesis_listen = edited.kinesis_listen;
        }
        Ok(Layout { dir: dir.to_owned(), places, unwritten, changed_by })
    }

    /// What the user must know of the durability in the nodes' settings; `None` if all have the default.
    pub(super) fn durability_warning(&self) -> anyhow::Result<Option<String>> {
        let levels = self.places.iter().map(|place| Ok(node::load(&place.config)?.durability));
        let levels = levels.collect::<anyhow::Result<Vec<_>>>()?;
        if levels.iter().all(|level| *level == levels[0]) {
            return Ok(levels[0].warning());
        }
        Ok(Some(format!(
            "THE NODES DISAGREE ON DURABILITY, so they use quorum-fsync: see {}/az-*/{CONFIG_NAME}",
            self.dir.display()
        )))
    }

    /// A warning if the settings let other machines reach a Kinesis or TLS port.
    pub(super) fn exposure_warning(&self) -> anyhow::Result<Option<String>> {
        let mut hosts = BTreeSet::new();
        for place in &self.places {
            let tls = node::load(&place.config)?.tls_listen;
            let ports = [Some(place.listens_at()), tls.as_ref()].into_iter().flatten();
            let exposed = ports.filter(|address| listen::is_exposed(address));
            hosts.extend(exposed.map(|address| listen::host(address).to_owned()));
        }
        Ok((!hosts.is_empty()).then(|| {
            format!(
                "warning: the nodes listen on {} without authentication, so anyone who can reach \
                 their ports can read, write and delete streams. Use --secure, a trusted network, or \
                 --listen 127.0.0.1; in a container, publish the ports on 127.0.0.1 instead.",
                Vec::from_iter(hosts).join(", ")
            )
        }))
    }

    /// Writes the settings that are missing or that flags have changed.
    pub(super) fn write(&self) -> anyhow::Result<()> {
        self.unwritten.iter().try_for_each(|(place, text)| write_settings(place, text))
    }

    /// Tells the user which flags changed the settings of an existing cluster; `None` if none did.
    pub(super) fn change_notice(&self) -> Option<String> {
        let flags = Vec::from_iter(self.changed_by.iter().copied()).join(", ");
        let files = format!("{}/az-*/{CONFIG_NAME}", self.dir.display());
        (!flags.is_empty()).then(|| format!("saved {flags} in {files}, also for later starts"))
    }

    /// Fails when nodes of this folder run already, or a port is taken.
    pub(super) fn check_free(&self) -> anyhow::Result<()> {
        self.check_stopped()?;
        for (address, flag) in self
            .places
            .iter()
            .flat_map(|place| [(place.listens_at(), "--port"), (&place.peer, "--peer-port")])
        {
            if let Err(error) = TcpListener::bind(address) {
                if error.kind() == io::ErrorKind::AddrNotAvailable {
                    bail!(
                        "cannot listen on {address}, because this machine does not have that \
                         address: choose another with --listen"
                    );
                }
                bail!(
                    "cannot listen on {address}: {error}; is another cluster running? Stop it, or \
                     choose other ports ({flag})"
                );
            }
        }
        Ok(())
    }

    /// Fails when processes run on this folder. Names all of them, and the command that ends them.
    fn check_stopped(&self) -> anyhow::Result<()> {
        let is_taken = |place: &&Place| place.dir.is_dir() && place.is_taken();
        let nodes = self.places.iter().filter(is_taken);
        let mut running: Vec<_> =
            nodes.map(|place| (place.az.as_str(), pid_file::node(&place.dir))).collect();
        if running.is_empty() {
            return Ok(());
        }
        if let Some(up) = pid_file::up(&self.dir) {
            // The first to end, because it may start its nodes again.
            running.insert(0, ("`tristream up`", Some(up)));
        }
        let names: Vec<&str> = running.iter().map(|(name, _)| *name).collect();
        let mut end = "stop them".to_owned();
        let known: Vec<String> =
            running.iter().filter_map(|(_, pid)| Some(pid.as_ref()?.to_string())).collect();
        if !known.is_empty() {
            end += &format!(" with `kill {}`", known.join(" "));
        }
        for (name, _) in running.iter().filter(|(_, pid)| pid.is_none()) {
            end += &format!(" (the process of {name} is not known)");
        }
        bail!(
            "{} is in use by {}: {end}, or choose another --data-dir, --port and --peer-port",
            self.dir.display(),
            names.join(", ")
        );
    }
}

/// The settings of a node as `up` found them, for a directory that is deleted while `up` runs.
pub(super) struct SavedSettings {
    node: String,
    tls: Option<String>,
}

impl SavedSettings {
    pub(super) fn of(place: &Place) -> anyhow::Result<SavedSettings> {
        let node = fs::read_to_string(&place.config)
            .with_context(|| format!("cannot read {}", place.config.display()))?;
        Ok(SavedSettings { node, tls: fs::read_to_string(place.dir.join(tls_file::NAME)).ok() })
    }

    /// Writes the files again if they are gone.
    pub(super) fn restore(&self, place: &Place) -> anyhow::Result<()> {
        if place.config.exists() {
            return Ok(());
        }
        write_settings(place, &self.node)?;
        let path = place.dir.join(tls_file::NAME);
        let written = self.tls.iter().try_for_each(|text| fs::write(&path, text));
        written.with_context(|| format!("cannot write {}", path.display()))
    }
}

/// The addresses of three nodes on this machine: those that the flags name, or else the `known` or default ones.
fn addresses(
    known: Option<Vec<NodeAddress>>,
    listen: Option<IpAddr>,
    port: Option<u16>,
    peer_port: Option<u16>,
) -> anyhow::Result<Vec<NodeAddress>> {
    for (flag, first) in [("--port", port), ("--peer-port", peer_port)] {
        if let Some(first) = first.filter(|first| *first > u16::MAX - 2) {
            bail!("{flag} {first}: there are not three valid ports starting at this number");
        }
    }
    let node = |(i, az): (u16, &str)| {
        let known = known.as_ref().map(|nodes| &nodes[usize::from(i)]);
        let address = |flag: Option<u16>, known: Option<&String>, default, ip: Option<IpAddr>| {
            let known = known.map(String::as_str);
            let host = ip.map(|ip| listen::as_host(listen::reachable(ip)));
            let host = host.as_deref().or(known.map(listen::host)).unwrap_or("127.0.0.1");
            let port = flag.map(|first| first + i).or(known.and_then(listen::port));
            format!("{host}:{}", port.unwrap_or(default + i))
        };
        NodeAddress {
            az: az.to_owned(),
            peer: address(peer_port, known.map(|node| &node.peer), PEER_PORT_DEFAULT, None),
            kinesis: address(port, known.map(|node| &node.kinesis), PORT_DEFAULT, listen),
        }
    };
    let nodes: Vec<NodeAddress> = (0..).zip(ZONES).map(node).collect();
    if let Some(both) = nodes.iter().find(|one| {
        nodes.iter().any(|other| listen::port(&one.kinesis) == listen::port(&other.peer))
    }) {
        bail!(
            "--port and --peer-port overlap at {}: each reserves three consecutive ports",
            both.kinesis
        );
    }
    Ok(nodes)
}

/// The nodes that the settings in the folder name; all files must agree. `None` in a new folder.
fn read_nodes(dir: &Path) -> anyhow::Result<Option<Vec<NodeAddress>>> {
    let mut known: Option<(PathBuf, Vec<NodeAddress>)> = None;
    for az in ZONES {
        let path = dir.join(az).join(CONFIG_NAME);
        if !path.try_exists().with_context(|| format!("cannot access {}", path.display()))? {
            continue;
        }
        let config = node::load(&path)?;
        if config.az != az {
            bail!(
                "{} belongs to {}, not to {az}: restore it, or delete it",
                path.display(),
                config.az
            );
        }
        match &known {
            None => known = Some((path, config.nodes)),
            Some((_, nodes)) if *nodes == config.nodes => {}
            Some((first, _)) => bail!(
                "{} and {} name different nodes: make them agree, or delete the wrong one",
                first.display(),
                path.display()
            ),
        }
    }
    let Some((path, mut nodes)) = known else { return Ok(None) };
    nodes.sort_by(|a, b| a.az.cmp(&b.az));
    if !nodes.iter().map(|node| node.az.as_str()).eq(ZONES) {
        bail!(
            "{} names other AZs than {}: `up` did not write it",
            path.display(),
            ZONES.join(", ")
        );
    }
    Ok(Some(nodes))
}

/// The settings of the first node that has a file, as flags. They replace a file that was deleted.
fn read_tuning(places: &[Place]) -> anyhow::Result<Tuning> {
    let first = places.iter().find(|place| place.config.exists());
    first.map_or(Ok(Tuning::default()), |place| Ok(Tuning::of(&node::load(&place.config)?)))
}

/// Fails if a new address is one at which a node serves TLS.
fn check_tls_ports(places: &[Place]) -> anyhow::Result<()> {
    for place in places.iter().filter(|place| place.config.exists()) {
        let Some(tls) = node::load(&place.config)?.tls_listen else { continue };
        let is_tls = |address: &str| listen::port(address) == listen::port(&tls);
        if places.iter().any(|other| is_tls(&other.kinesis) || is_tls(&other.peer)) {
            bail!("{tls} is the TLS port of {}: choose another --port or --peer-port", place.az);
        }
    }
    Ok(())
}

fn write_settings(place: &Place, text: &str) -> anyhow::Result<()> {
    RealDisk
        .create_dir_all(&place.dir)
        .with_context(|| format!("cannot create {}", place.dir.display()))?;
    // Written under another name first, so that a crash leaves no incomplete settings file.
    let draft = place.dir.join(format!("{CONFIG_NAME}.new"));
    let write = || -> io::Result<()> {
        // The settings may contain a token.
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
        if let Ok(old) = fs::metadata(&place.config) {
            file.set_permissions(old.permissions())?;
        }
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&draft, &place.config)
    };
    write().with_context(|| format!("cannot write {}", place.config.display()))
}

/// The text of a new `node.toml`. A relative `data_dir` starts from the folder of the file, so that the folder can be
/// moved.
fn new_settings(az: &str, nodes: &[NodeAddress], tuning: &Tuning) -> String {
    let mut text = format!(
        "# A node of `tristream up`. Run it alone with `tristream node --config` and this file.\n\
         az = \"{az}\"\ndata_dir = \".\"\n"
    );
    text += &tuning.lines();
    for node in nodes {
        text += &format!(
            "\n[[nodes]]\naz = \"{}\"\npeer = \"{}\"\nkinesis = \"{}\"\n",
            node.az, node.peer, node.kinesis
        );
    }
    text
}

#[cfg(test)]
mod tests;
