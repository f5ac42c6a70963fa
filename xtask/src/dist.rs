//! `cargo x dist`: the packages, a `.tar.gz` for any Linux and a `.deb` for Debian and its like.
//!
//! Owns which file goes where in each. Invariant: the same program and files make the same
//! packages, byte for byte.

mod archive;
mod debian;
mod install;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};

use archive::File;

/// What `cargo x dist` was told.
#[derive(Default)]
pub(crate) struct Options {
    /// A program that is built already. Otherwise one is built with the profile `dist`.
    pub(crate) program: Option<PathBuf>,
    /// Whether to install the packages in a temporary directory and to run a cluster of each.
    pub(crate) check: bool,
}

/// The name of each shell's script, in a directory of scripts for that shell.
const COMPLETIONS: [(&str, &str); 5] = [
    ("bash", "tristream.bash"),
    ("elvish", "tristream.elv"),
    ("fish", "tristream.fish"),
    ("powershell", "tristream.ps1"),
    ("zsh", "_tristream"),
];

pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let target = target_directory()?;
    let program = match &options.program {
        Some(program) => std::path::absolute(program)?,
        None => build(&target)?,
    };
    let contents = Contents::collect(&program)?;
    let directory = target.join("dist");
    fs::create_dir_all(&directory)?;

    let name = format!("tristream-{}-{}", contents.version, host()?);
    let tarball = directory.join(format!("{name}.tar.gz"));
    write(&tarball, &archive::tar_gz(&contents.portable(&name))?)?;

    let architecture = debian::architecture();
    let version = debian::version(&contents.version);
    let deb = directory.join(format!("tristream_{version}_{architecture}.deb"));
    let control = debian::Control { version: &version, architecture, program: &contents.program };
    write(&deb, &debian::package(&control, &contents.debian()?)?)?;

    if options.check {
        install::check_tarball(&tarball, &name)?;
        install::check_deb(&deb)?;
    }
    Ok(())
}

/// Everything that the packages are made of.
struct Contents {
    version: String,
    program: Vec<u8>,
    /// By shell.
    completions: Vec<(&'static str, Vec<u8>)>,
    /// README, licence and the pages below docs/, by their paths in the checkout.
    manual: Vec<(String, Vec<u8>)>,
    unit: Vec<u8>,
    settings: Vec<u8>,
}

impl Contents {
    fn collect(program: &Path) -> anyhow::Result<Contents> {
        let version = String::from_utf8(output(program, &["--version"])?)?;
        if version.contains("planted") {
            bail!(
                "{} is a test build with planted bugs, so nothing was packaged: build it with \
                 `cargo build --release`, without --workspace",
                program.display()
            );
        }
        // The commit may follow.
        let version = version.split_whitespace().nth(1);
        let version = version.context("the program says no version")?.to_owned();
        let script = |(shell, _)| Ok((shell, output(program, &["completions", shell])?));
        let completions = COMPLETIONS.into_iter().map(script).collect::<anyhow::Result<_>>()?;
        let mut manual = vec![("README.md".to_owned(), read("README.md")?)];
        if root().join("LICENSE").exists() {
            manual.push(("LICENSE".to_owned(), read("LICENSE")?));
        }
        for page in ["CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"] {
            manual.push((page.to_owned(), read(page)?));
        }
        pages("docs", &mut manual)?;
        Ok(Contents {
            version,
            program: fs::read(program).with_context(|| program.display().to_string())?,
            completions,
            manual,
            unit: read("packaging/tristream.service")?,
            settings: read("packaging/node.toml")?,
        })
    }

    /// The files of the `.tar.gz`, in one directory.
    fn portable(&self, directory: &str) -> Vec<File> {
        let mut files = vec![
            File::program("tristream", &self.program),
            File::plain("tristream.service", &self.unit),
            File::plain("node.toml", &self.settings),
        ];
        for ((_, script), (_, name)) in self.completions.iter().zip(COMPLETIONS) {
            files.push(File::plain(format!("completions/{name}"), script));
        }
        files.extend(self.manual.iter().map(|(path, page)| File::plain(path, page)));
        for file in &mut files {
            file.path = format!("{directory}/{}", file.path);
        }
        files
    }

    /// The files of the `.deb`, where Debian wants them.
    fn debian(&self) -> anyhow::Result<Vec<File>> {
        let mut files = vec![
            File::program("usr/bin/tristream", &self.program),
            File::plain("usr/lib/systemd/system/tristream.service", &self.unit),
            File::plain(debian::SETTINGS, &self.settings),
            File::plain("usr/share/doc/tristream/copyright", &read("packaging/debian/copyright")?),
        ];
        for (shell, script) in &self.completions {
            let path = match *shell {
                "bash" => "usr/share/bash-completion/completions/tristream",
                "fish" => "usr/share/fish/vendor_completions.d/tristream.fish",
                "zsh" => "usr/share/zsh/vendor-completions/_tristream",
                // The other shells have no directory in which a package can install completions.
                _ => continue,
            };
            files.push(File::plain(path, script));
        }
        let page = |(path, page): &(String, Vec<u8>)| {
            File::plain(format!("usr/share/doc/tristream/{path}"), page)
        };
        files.extend(self.manual.iter().map(page));
        Ok(files)
    }
}

/// The pages, pictures and samples in a directory of the checkout and of those in it.
fn pages(directory: &str, found: &mut Vec<(String, Vec<u8>)>) -> anyhow::Result<()> {
    for entry in fs::read_dir(root().join(directory)).with_context(|| directory.to_owned())? {
        let entry = entry?;
        let path = format!("{directory}/{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() {
            pages(&path, found)?;
        } else {
            found.push((path.clone(), read(&path)?));
        }
    }
    Ok(())
}

/// Builds the program to pack.
fn build(target: &Path) -> anyhow::Result<PathBuf> {
    const BUILD: crate::Step = (
        "program",
        &["build", "--profile", "dist", "--locked", "--package", "tristream-node"],
        None,
    );
    if !crate::run(BUILD) {
        bail!("the program was not built");
    }
    Ok(target.join("dist/tristream"))
}

fn root() -> &'static Path {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    own.parent().unwrap_or(own)
}

/// Cargo's target directory: this program is TARGET/debug/xtask.
fn target_directory() -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe()?;
    let target = own.ancestors().nth(2).context("this program is in no target folder")?;
    Ok(target.to_path_buf())
}

/// The triple of this machine, such as `x86_64-unknown-linux-gnu`.
fn host() -> anyhow::Result<String> {
    let about = String::from_utf8(output(Path::new("rustc"), &["-vV"])?)?;
    let host = about.lines().find_map(|line| line.strip_prefix("host: "));
    Ok(host.context("rustc -vV names no host")?.to_owned())
}

fn output(program: &Path, arguments: &[&str]) -> anyhow::Result<Vec<u8>> {
    let what = || format!("{} {}", program.display(), arguments.join(" "));
    let output = Command::new(program).args(arguments).output().with_context(what)?;
    if !output.status.success() {
        bail!("{}: {}", what(), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(output.stdout)
}

fn read(path: &str) -> anyhow::Result<Vec<u8>> {
    fs::read(root().join(path)).with_context(|| format!("cannot read {path}"))
}

fn write(path: &Path, package: &[u8]) -> anyhow::Result<()> {
    fs::write(path, package).with_context(|| format!("cannot write {}", path.display()))?;
    println!("x: dist: {} ({:.1} MiB)", path.display(), package.len() as f64 / f64::from(1 << 20));
    Ok(())
}
