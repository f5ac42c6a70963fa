//! The form of a `.deb`: an `ar` of `debian-binary`, `control.tar.gz` and `data.tar.gz`.

use std::env::consts::ARCH;

use ar::{Builder, Header};

use super::archive::{File, tar_gz};
use super::read;

/// Where the node's settings are; dpkg keeps what a person changed in them.
pub(super) const SETTINGS: &str = "etc/tristream/node.toml";

/// What is said of the package beyond `packaging/debian/control`.
pub(super) struct Control<'a> {
    pub(super) version: &'a str,
    pub(super) architecture: &'a str,
    pub(super) program: &'a [u8],
}

/// Debian's name of this machine's architecture.
pub(super) fn architecture() -> &'static str {
    match ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        same => same,
    }
}

/// `1.0.0-rc.1` comes before `1.0.0`, which Debian writes with a tilde.
pub(super) fn version(version: &str) -> String {
    version.replacen('-', "~", 1)
}

pub(super) fn package(control: &Control<'_>, files: &[File]) -> anyhow::Result<Vec<u8>> {
    let mut about = vec![
        File::plain("control", control.text(files)?.as_bytes()),
        File::plain("conffiles", format!("/{SETTINGS}\n").as_bytes()),
    ];
    for script in ["postinst", "prerm", "postrm"] {
        about.push(File::program(script, &read(&format!("packaging/debian/{script}"))?));
    }
    let members = [
        ("debian-binary", b"2.0\n".to_vec()),
        ("control.tar.gz", tar_gz(&about)?),
        ("data.tar.gz", tar_gz(files)?),
    ];
    let mut package = Builder::new(Vec::new());
    for (name, data) in members {
        let mut header = Header::new(name.into(), data.len() as u64);
        header.set_mode(0o100_644);
        package.append(&header, data.as_slice())?;
    }
    Ok(package.into_inner()?)
}

impl Control<'_> {
    fn text(&self, files: &[File]) -> anyhow::Result<String> {
        let bytes: usize = files.iter().map(File::len).sum();
        let text = String::from_utf8(read("packaging/debian/control")?)?;
        Ok(text
            .replace("@VERSION@", self.version)
            .replace("@ARCHITECTURE@", self.architecture)
            .replace("@KIBIBYTES@", &bytes.div_ceil(1024).to_string())
            .replace("@DEPENDS@", &dependencies(self.program)))
    }
}

/// The packages of the libraries that a program names, with the oldest C library that has all it
/// uses.
fn dependencies(program: &[u8]) -> String {
    // `useradd`, for the script that runs after the installation.
    let mut packages = vec!["passwd".to_owned()];
    let strings = || program.split(|byte| *byte == 0);
    let glibc = strings().filter_map(|name| {
        let version = std::str::from_utf8(name.strip_prefix(b"GLIBC_")?).ok()?;
        let (major, minor) = version.split_once('.')?;
        Some((major.parse::<u32>().ok()?, minor.split('.').next()?.parse::<u32>().ok()?))
    });
    if let Some((major, minor)) = glibc.max() {
        packages.push(format!("libc6 (>= {major}.{minor})"));
    }
    if strings().any(|name| name == b"libgcc_s.so.1") {
        packages.push("libgcc-s1".to_owned());
    }
    packages.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_symbol_says_which_c_library() {
        let program =
            b"\x7fELF\0libgcc_s.so.1\0GLIBC_2.9\0GLIBC_2.34\0GLIBC_2.2.5\0GLIBC_PRIVATE\0";
        assert_eq!(dependencies(program), "passwd, libc6 (>= 2.34), libgcc-s1");
        assert_eq!(dependencies(b"static"), "passwd");
    }

    #[test]
    fn a_package_has_its_three_members_in_order() {
        let control = Control { version: "1.0.0", architecture: "amd64", program: b"" };
        let packed = package(&control, &[File::plain("usr/a", &[0; 1025])]).unwrap();
        assert!(control.text(&[File::plain("a", &[0; 1025])]).unwrap().contains("Size: 2\n"));
        let mut archive = ar::Archive::new(packed.as_slice());
        let mut names = Vec::new();
        while let Some(member) = archive.next_entry() {
            names.push(String::from_utf8(member.unwrap().header().identifier().to_vec()).unwrap());
        }
        assert_eq!(names, ["debian-binary", "control.tar.gz", "data.tar.gz"]);
        assert!(!control.text(&[]).unwrap().contains('@'), "a placeholder is left");
    }
}
