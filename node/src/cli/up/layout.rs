//! The directory of a `tristream up`: the settings, files and ports of its nodes.
//!
//! Invariant: a settings file changes only where a flag asks for it or has lasted for one start,
//! and only after all new texts are known to be valid.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use tristream_base::disk::{Disk, RealDisk};
use tristream_cli::{durable, pid_file};
use tristream_server::config::{Config, NodeAddress};

use super::{arrival, settings, size};
use crate::cli::tuning::Tuning;
use crate::cli::{listen, node, tls_file};

pub(super) const PORT_DEFAULT: u16 = 4567;
const PEER_PORT_DEFAULT: u16 = 5567;
pub(super) const CONFIG_NAME: &str = "node.toml";

/// The default of `--endpoint`.
pub(super) const PEERS_DEFAULT: &str = "127.0.0.1:5567,127.0.0.1:5568,127.0.0.1:5569";

/// The directory of a cluster.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) dir: PathBuf,
    /// One for each node that is to run.
    pub(super) places: Vec<Place>,
    /// The length of each range of ports. A node that was removed keeps its ports.
    pub(super) ports: u16,
    /// The texts of the settings files that are missing or changed.
    unwritten: Vec<(Place, String)>,
    /// The flags that change an existing cluster.
    changed_by: BTreeSet<&'static str>,
    /// The flags of an earlier start that no longer apply.
    pub(super) reset: BTreeSet<&'static str>,
}

/// The directory, files and addresses of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    /// Its position in the list of nodes and in each range of ports.
    pub(super) number: u16,
    pub(super) name: String,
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
    pub(super) fn listens_at(&self) -> &String {
        self.kinesis_listen.as_ref().unwrap_or(&self.kinesis)
    }

    /// Whether a process runs the node of this directory.
    pub(super) fn is_taken(&self) -> bool {
        RealDisk.lock(&self.dir).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}

impl Layout {
    /// Reads the settings in `dir`, or chooses those of a new directory, and applies the flags.
    /// Writes nothing.
    pub(super) fn find(
        dir: &Path,
        wanted: Option<u16>,
        listen: Option<IpAddr>,
        port: Option<u16>,
        peer_port: Option<u16>,
        tuning: &Tuning,
    ) -> anyhow::Result<Layout> {
        let identity = |number| arrival::identity(&dir.join(size::name(number)));
        let removed = size::removed(&Vec::from_iter((0..size::MAX).filter_map(identity)));
        let known = read_nodes(dir, &removed)?;
        let listed = u16::try_from(known.as_ref().map_or(0, Vec::len))?;
        let is_empty = |number| identity(number).is_some_and(|it| it.founding.is_none());
        let numbers = size::choose(listed, wanted, &removed, is_empty)?;
        let ports = numbers.last().map_or(3, |last| last + 1).max(listed).max(3);
        let nodes = addresses(known, ports, listen, port, peer_port)?;

        let place = |number: u16| {
            let node = &nodes[usize::from(number)];
            let dir = dir.join(node.name());
            Place {
                number,
                name: node.name().to_owned(),
                config: dir.join(CONFIG_NAME),
                log: dir.join("node.log"),
                dir,
                kinesis: node.kinesis.clone(),
                kinesis_listen: None,
                peer: node.peer.clone(),
            }
        };
        let mut places: Vec<Place> = numbers.into_iter().map(place).collect();
        check_tls_ports(&places)?;

        // A missing file gets the settings of the first node that has one.
        let model = places.iter().find(|place| place.config.exists());
        let model = model.map(|place| node::load(&place.config)).transpose()?;
        let inherited = model.as_ref().map_or_else(|| tuning.clone(), Tuning::of);

        let mut unwritten = Vec::new();
        let mut changed_by = BTreeSet::new();
        let mut reset = BTreeSet::new();
        for place in &mut places {
            let path = place.config.display();
            let exists = place.config.exists();
            let text = if exists {
                fs::read_to_string(&place.config).with_context(|| format!("cannot read {path}"))?
            } else {
                new_settings(place.number, &nodes, &inherited)
            };

            let listen = if exists { listen } else { listen.or(model.as_ref().and_then(wildcard)) };
            let edited = settings::apply(&text, tuning, &nodes, listen)
                .with_context(|| format!("cannot apply the flags to {path}"))?;
            if !exists || !edited.flags.is_empty() || !edited.reset.is_empty() {
                unwritten.push((place.clone(), edited.text));
            }
            if exists {
                changed_by.extend(edited.flags);
            }
            reset.extend(edited.reset);
            place.kinesis_listen = edited.kinesis_listen;
        }

        Ok(Layout { dir: dir.to_owned(), places, ports, unwritten, changed_by, reset })
    }

    /// What the user must know of the durability in the nodes' settings; `None` if all have the
    /// default.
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

    /// Whether a node will have faults enabled once its settings are written.
    pub(super) fn allows_faults(&self, place: &Place) -> anyhow::Result<bool> {
        Ok(match self.unwritten.iter().find(|(it, _)| it.number == place.number) {
            Some((_, text)) => Config::parse(text)?.enable_faults,
            None => Config::load(&place.config)?.enable_faults,
        })
    }

    /// Writes the settings that are missing or that flags have changed.
    pub(super) fn write(&self) -> anyhow::Result<()> {
        self.unwritten.iter().try_for_each(|(place, text)| write_settings(place, text))
    }

    /// Tells the user which flags changed the settings of an existing cluster, apart from those
    /// that last for `one_start`; `None` if none did.
    pub(super) fn change_notice(&self, one_start: &BTreeSet<&'static str>) -> Option<String> {
        let flags = Vec::from_iter(self.changed_by.difference(one_start).copied()).join(", ");
        let files = format!("{}/az-*/{CONFIG_NAME}", self.dir.display());
        (!flags.is_empty()).then(|| format!("saved {flags} in {files}, also for later starts"))
    }

    /// Fails when nodes of this directory run already, or a port is taken.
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

    /// Fails when processes run on this directory. Names all of them, and the command that ends
    /// them.
    fn check_stopped(&self) -> anyhow::Result<()> {
        let is_taken = |place: &&Place| place.dir.is_dir() && place.is_taken();
        let nodes = self.places.iter().filter(is_taken);
        let mut running: Vec<_> =
            nodes.map(|place| (place.name.as_str(), pid_file::node(&place.dir))).collect();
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
        self.tls.iter().try_for_each(|text| durable::write(&path, text.as_bytes(), 0o666))
    }
}

/// The addresses of `count` nodes on this machine: those that the flags name, or else the `known`
/// ones and the ports after them, or else the default ones.
fn addresses(
    known: Option<Vec<NodeAddress>>,
    count: u16,
    listen: Option<IpAddr>,
    port: Option<u16>,
    peer_port: Option<u16>,
) -> anyhow::Result<Vec<NodeAddress>> {
    let known = known.unwrap_or_default();
    let node = |number: u16| -> anyhow::Result<NodeAddress> {
        // The node itself, or else the last known one, and how far this one is behind it.
        let model = (0..=number).zip(&known).next_back();
        let behind = model.map_or(number, |(at, _)| number - at);
        let address = |flag: &str,
                       first: Option<u16>,
                       known: Option<&str>,
                       default: u16,
                       ip: Option<IpAddr>| {
            let host = ip.map(|ip| listen::as_host(listen::reachable(ip)));
            let host = host.as_deref().or(known.map(listen::host)).unwrap_or("127.0.0.1");
            let port = match (first, known.and_then(listen::port)) {
                (None, Some(known)) => known.checked_add(behind),
                (first, _) => first.unwrap_or(default).checked_add(number),
            };
            port.map(|port| format!("{host}:{port}")).with_context(|| {
                format!("the ports of {count} nodes would exceed 65535: choose a lower {flag}")
            })
        };

        let peer = model.map(|(_, node)| node.peer.as_str());
        let kinesis = model.map(|(_, node)| node.kinesis.as_str());
        Ok(NodeAddress {
            az: size::zone(number).to_owned(),
            name: (number >= 3).then(|| size::name(number)),
            peer: address("--peer-port", peer_port, peer, PEER_PORT_DEFAULT, None)?,
            kinesis: address("--port", port, kinesis, PORT_DEFAULT, listen)?,
        })
    };

    let nodes = (0..count).map(node).collect::<anyhow::Result<Vec<_>>>()?;
    if let Some(both) = nodes.iter().find(|one| {
        nodes.iter().any(|other| listen::port(&one.kinesis) == listen::port(&other.peer))
    }) {
        bail!(
            "--port and --peer-port overlap at {}: each reserves {count} consecutive ports",
            both.kinesis
        );
    }
    Ok(nodes)
}

/// The nodes that the settings in the directory name, or `None` in a new one. All files must agree,
/// except that some may lack the last nodes, because a start that added them was interrupted. The
/// files of `removed` nodes are out of date.
fn read_nodes(dir: &Path, removed: &BTreeSet<u16>) -> anyhow::Result<Option<Vec<NodeAddress>>> {
    let mut known: Option<(PathBuf, Vec<NodeAddress>)> = None;
    for name in (0..size::MAX).filter(|number| !removed.contains(number)).map(size::name) {
        let path = dir.join(&name).join(CONFIG_NAME);
        if !path.try_exists().with_context(|| format!("cannot access {}", path.display()))? {
            continue;
        }

        let config = node::load(&path)?;
        if config.name() != name {
            bail!(
                "{} belongs to {}, not to {name}: restore it, or delete it",
                path.display(),
                config.name()
            );
        }

        let mut nodes = config.nodes;
        nodes.sort_by_key(|node| size::number(node.name()));
        match &known {
            Some((_, longest)) if longest.starts_with(&nodes) => {}
            Some((first, longest)) if !nodes.starts_with(longest) => bail!(
                "{} and {} name different nodes: make them agree, or delete the wrong one",
                first.display(),
                path.display()
            ),
            _ => known = Some((path, nodes)),
        }
    }

    let Some((path, nodes)) = known else { return Ok(None) };
    let is_in_place = |(number, node): (u16, &NodeAddress)| {
        size::number(node.name()) == Some(number) && node.az == size::zone(number)
    };
    if !(0..).zip(&nodes).all(is_in_place) {
        bail!(
            "{} names other AZs than {}, or nodes other than az-a-2, az-b-2 and so on: `up` did not write it",
            path.display(),
            size::ZONES.join(", ")
        );
    }
    Ok(Some(nodes))
}

/// The value of `--listen` with which a node was set to listen on all addresses.
fn wildcard(config: &Config) -> Option<IpAddr> {
    listen::parse(listen::host(config.kinesis_listen.as_ref()?)).ok().filter(IpAddr::is_unspecified)
}

/// Fails if a new address is one at which a node serves TLS.
fn check_tls_ports(places: &[Place]) -> anyhow::Result<()> {
    for place in places.iter().filter(|place| place.config.exists()) {
        let Some(tls) = node::load(&place.config)?.tls_listen else { continue };
        let is_tls = |address: &str| listen::port(address) == listen::port(&tls);
        if places.iter().any(|other| is_tls(&other.kinesis) || is_tls(&other.peer)) {
            bail!("{tls} is the TLS port of {}: choose another --port or --peer-port", place.name);
        }
    }
    Ok(())
}

fn write_settings(place: &Place, text: &str) -> anyhow::Result<()> {
    RealDisk
        .create_dir_all(&place.dir)
        .with_context(|| format!("cannot create {}", place.dir.display()))?;
    let draft = place.dir.join(format!("{CONFIG_NAME}.new"));
    // The settings may contain a token, so they are private unless the user has chosen another
    // mode.
    let written = durable::write_via(&draft, &place.config, text.as_bytes(), 0o600, |from, to| {
        if let Ok(old) = fs::metadata(to) {
            fs::set_permissions(from, old.permissions())?;
        }
        fs::rename(from, to)
    });
    written.with_context(|| format!("cannot write {}", place.config.display()))
}

/// The text of a new `node.toml`. A relative `data_dir` starts from the directory of the file, so
/// that the directory can be moved.
fn new_settings(number: u16, nodes: &[NodeAddress], tuning: &Tuning) -> String {
    let az = size::zone(number);
    let mut text = format!(
        "# A node of `tristream up`. Run it alone with `tristream node --config` and this file.\n\
         az = \"{az}\"\ndata_dir = \".\"\n"
    );
    if number >= 3 {
        text += &format!("name = \"{}\"\njoin = true\n", size::name(number));
    }
    text += &tuning.lines();
    text.extend(nodes.iter().map(settings::entry));
    text
}

#[cfg(test)]
mod tests;
