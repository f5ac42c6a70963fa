//! Whether what is in a package works: unpacked outside the checkout, its program runs a cluster by
//! itself, stores records and reads them back.
//!
//! Invariant: all that is started is ended, and every wait has a limit. Talks to loopback addresses
//! only.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process};

/// How long three new nodes may take until they are ready.
const READY_SECONDS: u32 = 90;
/// How long a command may take.
const COMMAND_SECONDS: u32 = 60;
/// How long the cluster may take to end. `up` ends its nodes by force after 15 s.
const STOP_SECONDS: u32 = 25;
const RECORDS: usize = 1_000;

pub(super) fn check_tarball(package: &Path, directory: &str) -> anyhow::Result<()> {
    let place = Place::create("tar")?;
    let packed = File::open(package)?;
    tar::Archive::new(flate2::read::GzDecoder::new(packed)).unpack(&place.directory)?;
    let unpacked = place.directory.join(directory);
    check(package, &place, &unpacked.join("tristream"), &unpacked.join("node.toml"))
}

pub(super) fn check_deb(package: &Path) -> anyhow::Result<()> {
    let place = Place::create("deb")?;
    let root = place.directory.join("root");
    let mut unpack = Command::new("dpkg-deb");
    match unpack.arg("-x").arg(package).arg(&root).status() {
        Ok(status) if status.success() => {}
        Ok(status) => bail!("dpkg-deb does not unpack {}: {status}", package.display()),
        Err(error) => {
            println!("SKIPPED: {} was not installed: no dpkg-deb ({error})", package.display());
            return Ok(());
        }
    }
    check(package, &place, &root.join("usr/bin/tristream"), &root.join(super::debian::SETTINGS))
}

fn check(package: &Path, place: &Place, program: &Path, settings: &Path) -> anyhow::Result<()> {
    let started = crate::tick();
    let what = || format!("installed from {}", package.display());
    check_settings(place, program, settings).with_context(what)?;
    check_cluster(place, program).with_context(what)?;
    let seconds = (crate::tick() - started).as_secs();
    println!("x: dist: {}: {RECORDS} records stored and read ({seconds} s)", package.display());
    Ok(())
}

/// The settings lack nothing but this machine's AZ, and a node without one does not start.
fn check_settings(place: &Place, program: &Path, settings: &Path) -> anyhow::Result<()> {
    let mut command = place.command(program, "node")?;
    let mut node = Running(command.args(["node", "--config"]).arg(settings).spawn()?);
    let status = node.wait(COMMAND_SECONDS)?;
    let said = place.read("node.err")?;
    if status.is_none_or(|status| status.success()) || !said.contains("az-a, az-b, az-c") {
        bail!("a node without an AZ has to say which there are, but: {status:?} {said}");
    }
    Ok(())
}

fn check_cluster(place: &Place, program: &Path) -> anyhow::Result<()> {
    let (port, peer_port) = free_ports()?;
    let mut command = place.command(program, "up")?;
    command.args(["up", "--data-dir", "data"]);
    command.args(["--port", &port.to_string(), "--peer-port", &peer_port.to_string()]);
    let mut up = Running(command.spawn()?);
    let ready = up.until(READY_SECONDS, || Ok(place.read("up.out")?.starts_with("ready ")))?;
    if !ready {
        bail!("the cluster is not ready: {}", place.read("up.err")?);
    }
    let endpoint = format!("127.0.0.1:{peer_port}");
    let client = |words: &str, input: &str| {
        let arguments = words.split(' ').chain(["--endpoint", &endpoint]);
        place.run(program, arguments, input).with_context(|| format!("tristream {words}"))
    };
    client("stream create orders --shards 3 --wait", "")?;
    let sent: String = (0..RECORDS).map(|number| format!("order {number:04}\n")).collect();
    client("put orders -", &sent)?;
    let read = client("tail orders --from trim-horizon --no-follow --raw", "")?;
    let mut read: Vec<&str> = read.lines().collect();
    read.sort_unstable();
    if !read.iter().copied().eq(sent.lines()) {
        bail!("{RECORDS} records were stored; what was read differs ({} records)", read.len());
    }
    up.end()
}

/// A temporary directory, deleted at the end.
struct Place {
    directory: PathBuf,
}

impl Place {
    fn create(name: &str) -> anyhow::Result<Place> {
        let name = format!("tristream-dist-{}-{name}", std::process::id());
        let directory = std::env::temp_dir().join(name);
        fs::create_dir(&directory).with_context(|| directory.display().to_string())?;
        Ok(Place { directory })
    }

    /// A command that knows nothing of this checkout. Its output goes to NAME.out and NAME.err.
    fn command(&self, program: &Path, name: &str) -> anyhow::Result<Command> {
        let mut command = Command::new(program);
        command.env_clear().current_dir(&self.directory).stdin(Stdio::null());
        command.stdout(File::create(self.directory.join(format!("{name}.out")))?);
        command.stderr(File::create(self.directory.join(format!("{name}.err")))?);
        Ok(command)
    }

    /// What a command answers to `input`.
    fn run<'a>(
        &self,
        program: &Path,
        arguments: impl Iterator<Item = &'a str>,
        input: &str,
    ) -> anyhow::Result<String> {
        let path = self.directory.join("client.in");
        fs::write(&path, input)?;
        let mut command = self.command(program, "client")?;
        let mut client = Running(command.args(arguments).stdin(File::open(path)?).spawn()?);
        match client.wait(COMMAND_SECONDS)? {
            Some(status) if status.success() => self.read("client.out"),
            Some(status) => bail!("{status}: {}", self.read("client.err")?),
            None => bail!("no end after {COMMAND_SECONDS} s: {}", self.read("client.err")?),
        }
    }

    fn read(&self, name: &str) -> anyhow::Result<String> {
        Ok(fs::read_to_string(self.directory.join(name))?)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.directory) {
            println!("x: dist: {} is left: {error}", self.directory.display());
        }
    }
}

/// A process that does not outlive this value.
struct Running(Child);

impl Running {
    /// Its end, if it comes in time.
    fn wait(&mut self, seconds: u32) -> anyhow::Result<Option<ExitStatus>> {
        self.until(seconds, || Ok(false))?;
        Ok(self.0.try_wait()?)
    }

    /// Waits until `done`, but no longer than the process lives. Whether it was done.
    fn until(
        &mut self,
        seconds: u32,
        mut done: impl FnMut() -> anyhow::Result<bool>,
    ) -> anyhow::Result<bool> {
        for _ in 0..10 * seconds {
            if done()? {
                return Ok(true);
            }
            if self.0.try_wait()?.is_some() {
                return Ok(false);
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(false)
    }

    /// Asks it to end, as Ctrl-C does: `up` ends its nodes then.
    fn end(&mut self) -> anyhow::Result<()> {
        for _ in 0..2 {
            kill_process(Pid::from_child(&self.0), Signal::TERM)?;
            if let Some(status) = self.wait(STOP_SECONDS)? {
                return if status.success() { Ok(()) } else { bail!("ended with {status}") };
            }
        }
        bail!("does not end");
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Ok(None) = self.0.try_wait()
            && self.end().is_err()
        {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
}

/// Two times three neighbouring ports on which nobody listens, below those that the system hands
/// out by itself.
fn free_ports() -> anyhow::Result<(u16, u16)> {
    let free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    // Two checks at a time begin at different ports.
    let skipped = std::process::id() as usize % 3_000;
    let mut starts = (10_000..32_000).step_by(6).cycle().skip(skipped).take(3_000);
    let first = starts.find(|first| (*first..first + 6).all(free)).context("no free ports")?;
    Ok((first, first + 3))
}
